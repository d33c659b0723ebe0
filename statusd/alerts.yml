# Alerts for Prometheus about what failover-statusd tells of each node.
groups:
  - name: ha-failover
    rules:
      - alert: TwoNodesServe
        expr: sum by (resource) (ha_failover_serving) > 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: two nodes serve it and write to different copies. Stop it on one of them: `failover stop {{ $labels.resource }}`."
      - alert: SplitBrain
        expr: max by (resource) (ha_failover_resource_state{state="split-brain"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: two nodes have written on their own. `failover status` says what to do."
      - alert: NobodyServes
        # The standby may know that a node serves whose own metrics are missing.
        expr: max by (resource) (ha_failover_serving) == 0 unless on (resource) ha_failover_resource_state{state=~"well|degraded"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: no node serves it. `failover status` says why, and what to run."
      - alert: WritesHeld
        expr: max by (resource) (ha_failover_io_suspended) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: DRBD holds the writes of its containers. `failover status` says what ends that."
      - alert: StoreReadOnly
        expr: ha_failover_store_read_only == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: its file system takes no writes on {{ $labels.instance }}."
      - alert: NoStandby
        expr: max by (resource) (ha_failover_standbys) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: no other node could take it over. `failover why {{ $labels.resource }}` says why."
      - alert: NotConnected
        expr: ha_failover_connection_state{state="Connected"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.instance }} has no connection to {{ $labels.peer }}."
      - alert: Degraded
        expr: max by (resource) (ha_failover_resource_state{state="degraded"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }} is served, and something is wrong: see `failover status`."
      - alert: ContainerDown
        expr: ha_failover_container_running == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the container {{ $labels.container }} does not run."
      - alert: ResyncStuck
        expr: ha_failover_peer_device_out_of_sync_bytes > 0 and ha_failover_peer_device_out_of_sync_bytes >= ha_failover_peer_device_out_of_sync_bytes offset 15m
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the copy on {{ $labels.peer }} has not come closer for 15 minutes."
      - alert: CommandInterrupted
        expr: ha_failover_open_operation == 1 and ha_failover_operation_running == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: a command was cut short on {{ $labels.instance }}. `failover status` says how to carry it on."
      - alert: StoreFull
        expr: ha_failover_store_free_bytes / ha_failover_store_size_bytes < 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: less than 5 % of its file system is free."
      - alert: StoreDeviceErrors
        expr: ha_failover_store_device_errors == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: its file system has counted errors of its device."
      - alert: StateUnknown
        expr: ha_failover_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not know the state of its stores: does ha-failover-watch.service run there?"
      - alert: TargetMissing
        expr: up{job="ha-failover"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus: is the node up, and does ha-failover-statusd.service run there?"
      - alert: NoTargets
        expr: absent(ha_failover_up)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus has metrics of no node, so no alert about a store can fire. Look at its job ha-failover."
      - alert: AgentDown
        expr: ha_failover_agent_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: failover-agent does not answer on {{ $labels.instance }}. That node takes nothing over by itself."
      - alert: EngineDown
        expr: ha_failover_engine_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: etcd does not answer {{ $labels.instance }}. That node takes nothing over until it does."
      - alert: LongDisarmed
        expr: max by (resource) (ha_failover_mode{mode="disarmed"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: its agents have been disarmed for an hour. `failover arm` ends that."
      - alert: NoWatchdog
        expr: ha_failover_watchdog_armed == 0 and ha_failover_watchdog_required == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.instance }} has no watchdog, and the placement requires one. `failover-agent status` there says why."
      - alert: QuorumLost
        expr: ha_failover_quorum == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.instance }} has no quorum, and cannot write. `failover status` there names the nodes that it has lost."
      - alert: Held
        expr: ha_failover_mode{mode="held"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: failover-agent has stopped trying on {{ $labels.instance }}. `failover status` says why; `failover resume {{ $labels.resource }}` tries again."
      - alert: ContainerNotReady
        expr: ha_failover_container_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the container {{ $labels.container }} does not pass its probe."
      - alert: FencingFailed
        expr: ha_failover_fencing_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.instance }} could not switch a lost node off. `failover status` there has the answer of the fence agent."
      - alert: LeaseShort
        expr: ha_failover_lease_remaining_seconds < max_over_time(ha_failover_lease_remaining_seconds[1d]) / 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.instance }} renews its lease late. Look at etcd, and at the load of that node."
      - alert: BackupOld
        # From `backup status --metrics`. Copies that have vanished count for three days.
        expr: time() - max by (container, target) (max_over_time(ha_failover_backup_last_success_timestamp_seconds[3d])) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.container }}: its newest copy in {{ $labels.target }} is older than 26 hours."
      - alert: LongMaintenance
        expr: ha_failover_maintenance == 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has been in maintenance for a day: `failover maintenance NODE off` ends it."
