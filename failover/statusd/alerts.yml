# Prometheus alerting rules for the metrics of failover-statusd.
groups:
  - name: ha-failover
    rules:
      - alert: TwoNodesServe
        expr: sum by (resource) (ha_failover_serving) > 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }} is active on two nodes, whose replicas are diverging. Run `failover stop {{ $labels.resource }}` on one of them."
      - alert: SplitBrain
        expr: max by (resource) (ha_failover_resource_state{state="split-brain"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: split brain. See `failover status` for the recovery steps."
      - alert: NobodyServes
        # The standby may see an active node whose own metrics are missing.
        expr: max by (resource) (ha_failover_serving) == 0 unless on (resource) ha_failover_resource_state{state=~"well|degraded"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }} has no active node. See `failover status`."
      - alert: WritesHeld
        expr: max by (resource) (ha_failover_io_suspended) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: DRBD has suspended I/O. See `failover status` for how to resume it."
      - alert: StoreReadOnly
        expr: ha_failover_store_read_only == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: the file system is read-only on {{ $labels.instance }}."
      - alert: NoStandby
        expr: max by (resource) (ha_failover_standbys) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: no standby can take over. See `failover why {{ $labels.resource }} NODE`."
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
          summary: "{{ $labels.resource }} is active but degraded. See `failover status`."
      - alert: ContainerDown
        expr: ha_failover_container_running == 0 unless ha_failover_container_kept_stopped
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: container {{ $labels.container }} is not running."
      - alert: ResyncStuck
        expr: ha_failover_peer_device_out_of_sync_bytes > 0 and ha_failover_peer_device_out_of_sync_bytes >= ha_failover_peer_device_out_of_sync_bytes offset 15m
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: the replica on {{ $labels.peer }} is out of sync and has made no progress for 15 minutes."
      - alert: CommandInterrupted
        expr: ha_failover_open_operation == 1 and ha_failover_operation_running == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: a command was interrupted on {{ $labels.instance }}. See `failover status` for how to resume it."
      - alert: StoreFull
        expr: ha_failover_store_free_bytes / ha_failover_store_size_bytes < 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: less than 5 % of its file system is free."
      - alert: ContainerDiskFull
        expr: ha_failover_container_disk_bytes / ha_failover_container_disk_limit_bytes >= 0.9 unless ha_failover_container_kept_stopped
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: container {{ $labels.container }} has used 90 % of its disk limit."
      - alert: StoreDeviceErrors
        expr: ha_failover_store_device_errors == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: Btrfs has recorded device errors."
      - alert: StateUnknown
        expr: ha_failover_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no current status. Check ha-failover-watch.service there."
      - alert: TargetMissing
        expr: up{job="ha-failover"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped. Check the node and its ha-failover-statusd.service."
      - alert: NoTargets
        expr: absent(ha_failover_up)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No node exports metrics, so no store alert can fire. Check the Prometheus job ha-failover."
      - alert: AgentDown
        expr: ha_failover_agent_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: failover-agent is not responding on {{ $labels.instance }}, so there is no automatic failover to that node."
      - alert: EngineDown
        expr: ha_failover_engine_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.instance }} cannot reach etcd, so there is no automatic failover to that node."
      - alert: LongDisarmed
        expr: max by (resource) (ha_failover_mode{mode="disarmed"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: automatic failover has been paused for an hour. `failover arm` enables it."
      - alert: NoWatchdog
        expr: ha_failover_watchdog_armed == 0 and ha_failover_watchdog_required == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.instance }} lacks the watchdog that the placement requires. See `failover-agent status` there."
      - alert: QuorumLost
        expr: ha_failover_quorum == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.instance }} has lost quorum and cannot write. `failover status` there lists the disconnected peers."
      - alert: Held
        expr: ha_failover_mode{mode="held"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: automatic recovery keeps failing on {{ $labels.instance }}. `failover status` has the cause."
      - alert: ContainerNotReady
        expr: ha_failover_container_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: container {{ $labels.container }} fails its health check."
      - alert: FencingFailed
        expr: ha_failover_fencing_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.instance }} could not fence a failed node. `failover status` there shows the fence agent's output."
      - alert: NotificationsFail
        expr: increase(ha_failover_notifications_failed_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot notify {{ $labels.receiver }}. `journalctl -u ha-failover-statusd` there has the reason."
      - alert: LeaseShort
        expr: ha_failover_lease_remaining_seconds < max_over_time(ha_failover_lease_remaining_seconds[1d]) / 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: {{ $labels.instance }} renews its lease late. Check etcd and the node's load."
      - alert: BackupOld
        # From `backup status --metrics`. Backups that have vanished count for three days.
        expr: time() - max by (container, target) (max_over_time(ha_failover_backup_last_success_timestamp_seconds[3d])) > 26 * 3600 unless on (container, target) ha_failover_backup_container_removed
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.container }}: the newest backup in {{ $labels.target }} is older than 26 hours."
      - alert: BackupFailed
        expr: ha_failover_backup_job_failed == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: backup job {{ $labels.kind }} of {{ $labels.settings }} has failed. `failover status {{ $labels.resource }}` shows why."
      - alert: BackupOverdue
        expr: ha_failover_backup_job_overdue == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: backup job {{ $labels.kind }} of {{ $labels.settings }} is overdue. Check its timer on {{ $labels.instance }}."
      - alert: IntegrityCheckFailed
        expr: ha_failover_last_check_clean == 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }}: the last {{ $labels.kind }} found bad blocks. `failover {{ $labels.kind }} {{ $labels.resource }} --last` lists the files."
      - alert: IntegrityCheckOld
        expr: time() - ha_failover_last_check_timestamp_seconds > 45 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }}: no {{ $labels.kind }} has completed for 45 days. See `journalctl -u ha-failover-{{ $labels.kind }}`."
      - alert: LongMaintenance
        expr: ha_failover_maintenance == 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has been in maintenance for a day: `failover maintenance NODE off` ends it."
