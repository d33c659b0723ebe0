//! The Prometheus metrics.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use ha_core::model::records::backups::{BackupJob, BackupState, ContainerBackup};
use ha_failover::agent::Health;
use ha_failover::exit;
use ha_failover::facts::{Disk, Drbd, Facts, Link, PeerFacts, Role};
use ha_failover::watch::{Counters, Durations, Resync, Snapshot, Store};
use ha_node::node::ContainerUsage;

use crate::feed::FeedState;

/// The classic text format, or OpenMetrics if `open`.
pub(crate) fn metrics(feed: &FeedState, open: bool) -> String {
    let mut text = Text::default();
    let fresh = feed.stale().is_none();
    let age = feed.updated_at.map_or(f64::INFINITY, |updated_at| {
        updated_at.elapsed().as_secs_f64()
    });
    text.gauge(
        "build_info",
        "The version of failover-statusd.",
        &[("version", env!("CARGO_PKG_VERSION"))],
        1.0,
    );
    text.gauge("model_age_seconds", "Age of the latest status.", &[], age);
    text.gauge(
        "up",
        "Whether the status of this node is current.",
        &[],
        fresh,
    );
    let changes = feed.changes;
    text.counter("events", "Observed state changes.", &[], changes);
    for of in &feed.deliveries {
        let labels = [("receiver", of.receiver.as_str())];
        let help = "Notifications that a receiver accepted.";
        text.counter(
            "notifications_delivered",
            help,
            &labels,
            of.delivered.load(Relaxed),
        );
        let help = "Notifications that were given up or dropped.";
        text.counter(
            "notifications_failed",
            help,
            &labels,
            of.failed.load(Relaxed),
        );
    }
    let mut steps: BTreeMap<&str, Durations> = BTreeMap::new();
    // A stale snapshot could show this node as active after a failover.
    for store in feed.snapshot.stores.iter().filter(|_| fresh) {
        of_store(&mut text, &feed.snapshot, store);
        if let Some(facts) = &store.facts {
            of_facts(&mut text, &store.overview.resource, facts);
        }
        if let Some(figures) = &store.figures {
            of_figures(&mut text, &store.overview.resource, figures);
            for (step, times) in &figures.operations.steps {
                steps.entry(step).or_default().merge(times);
            }
        }
    }
    for (step, times) in &steps {
        let help = "Duration of operation steps on this node.";
        text.histogram("step_duration_seconds", help, ("step", step), times);
    }
    text.render(open)
}

const STATES: [(&str, u8); 5] = [
    ("well", exit::DONE),
    ("degraded", exit::DEGRADED),
    ("nobody-serves", exit::NOBODY_SERVES),
    ("split-brain", exit::SPLIT_BRAIN),
    ("cannot-tell", exit::CANNOT_TELL),
];

fn of_store(text: &mut Text, snapshot: &Snapshot, store: &Store) {
    let of = &store.overview;
    let name = of.resource.as_str();
    for (state, exit) in STATES {
        let labels = [("resource", name), ("state", state)];
        let help = "State according to `failover status`; 1 for the current one.";
        text.gauge("resource_state", help, &labels, of.exit == exit);
    }
    let here = of.nodes.get(&snapshot.node);
    let serves = here.is_some_and(|view| view.serves);
    let labels = [("resource", name)];
    text.gauge("serving", "Whether this node is active.", &labels, serves);
    let ready = here.is_some_and(ha_failover::status::View::could_serve);
    text.gauge(
        "standby_ready",
        "Whether this node is ready to take over.",
        &labels,
        ready,
    );
    let standbys = of.nodes.values().filter(|view| view.could_serve());
    let help = "Standbys that are ready to take over, as seen from this node.";
    text.gauge("standbys", help, &labels, standbys.count() as f64);
    for (node, view) in of.nodes.iter().filter(|(node, _)| **node != snapshot.node) {
        let labels = [("resource", name), ("peer", node)];
        let help = "Whether the peer reports its status.";
        text.gauge("peer_answers", help, &labels, view.unknown.is_none());
    }
    let help = "Whether an operation is running.";
    text.gauge("operation_running", help, &labels, store.working.is_some());
    for code in &store.findings {
        let help = "A finding that keeps this node from taking over; see `failover explain CODE`.";
        text.gauge("finding", help, &[("resource", name), ("code", code)], true);
    }
    if let Some(agent) = &store.agent {
        of_agent(text, name, agent);
    }
    for job in &store.jobs {
        let kind = job.kind.to_string();
        let labels = [("resource", name), ("kind", kind.as_str())];
        let help = "Progress of a verify, scrub or balance.";
        text.gauge("job_ratio", help, &labels, job.percent() as f64 / 100.0);
    }
    for sync in &store.syncs {
        let volume = sync.volume.to_string();
        let peer = if sync.from == snapshot.node {
            &sync.to
        } else {
            &sync.from
        };
        let labels = [("resource", name), ("peer", peer), ("volume", &volume)];
        text.gauge(
            "sync_ratio",
            "Fraction of the volume that is in sync.",
            &labels,
            ratio(sync),
        );
        if let Some(seconds) = sync.seconds() {
            let help = "Remaining resync time at the current rate.";
            text.gauge("sync_remaining_seconds", help, &labels, seconds as f64);
        }
    }
}

fn of_agent(text: &mut Text, name: &str, agent: &Health) {
    let labels = [("resource", name)];
    let help = "Whether failover-agent responds; only on nodes that need one.";
    text.gauge("agent_up", help, &labels, agent.runs);
    if !agent.runs {
        return;
    }
    let help = "Whether the agent reaches etcd; always 1 with the quorum engine.";
    text.gauge("engine_up", help, &labels, agent.engine.is_none());
    for mode in ["auto", "held", "disarmed"] {
        let help = "Automatic failover is enabled (`auto`), blocked (`held`) or paused (`disarmed`); 1 for the current mode.";
        let is = agent.mode() == mode;
        text.gauge("mode", help, &[("resource", name), ("mode", mode)], is);
    }
    if let Some(left) = agent.lease_left_s {
        let help = "Time until the etcd lease expires; only on the active node.";
        text.gauge("lease_remaining_seconds", help, &labels, left as f64);
    }
    let help = "Whether fencing of a peer has failed.";
    text.gauge(
        "fencing_failed",
        help,
        &labels,
        agent.fencing_failed.is_some(),
    );
    for (container, ready) in &agent.ready {
        let labels = [("resource", name), ("container", container)];
        let help = "Whether the container passed its last health check.";
        text.gauge("container_ready", help, &labels, *ready);
    }
    let help = "Whether the placement requires a watchdog.";
    text.gauge("watchdog_required", help, &labels, agent.needs_watchdog);
    if let Some(armed) = agent.watchdog {
        let help = "Whether the agent has a watchdog; only after it has needed one.";
        text.gauge("watchdog_armed", help, &labels, armed);
    }
}

fn of_figures(text: &mut Text, name: &str, figures: &Counters) {
    let resource = ("resource", name);
    if let Some(score) = figures.promotion_score {
        let help = "DRBD's promotion score; 0 if this node cannot be promoted.";
        text.gauge("promotion_score", help, &[resource], f64::from(score));
    }
    if let Some(bytes) = figures.unallocated {
        let help = "Unallocated Btrfs space, which metadata needs to grow.";
        text.gauge("store_unallocated_bytes", help, &[resource], bytes as f64);
    }
    for (container, usage) in &figures.containers {
        of_container_usage(text, &[resource, ("container", container)], usage);
    }
    for (volume, [read, written]) in &figures.disks {
        let labels = [resource, ("volume", &volume.to_string())];
        text.counter(
            "device_read_bytes",
            "Read from this node's disk.",
            &labels,
            *read,
        );
        text.counter(
            "device_written_bytes",
            "Written to this node's disk.",
            &labels,
            *written,
        );
    }
    for (peer, volumes) in &figures.peers {
        for (volume, [received, sent]) in volumes {
            let labels = [resource, ("peer", peer), ("volume", &volume.to_string())];
            let help = "Received from the peer.";
            text.counter("peer_device_received_bytes", help, &labels, *received);
            let help = "Sent to the peer.";
            text.counter("peer_device_sent_bytes", help, &labels, *sent);
        }
    }
    for (request, outcomes) in &figures.operations.ended {
        for (outcome, count) in outcomes {
            let labels = [resource, ("request", request), ("outcome", outcome)];
            let help = "Finished operations on this node.";
            text.counter("operations", help, &labels, *count);
        }
    }
    for last in &figures.operations.last {
        let labels = [resource, ("request", &last.request)];
        if let Ok(began) = last.began.parse::<jiff::Timestamp>() {
            let help = "When the last such operation began on this node.";
            let at = began.as_second() as f64;
            text.gauge("last_operation_timestamp_seconds", help, &labels, at);
        }
        if let Some(ms) = last.gap_ms {
            let help = "This node's part of the downtime in the last such operation.";
            text.gauge("last_gap_seconds", help, &labels, ms as f64 / 1000.0);
        }
    }
}

fn ratio(sync: &Resync) -> f64 {
    if sync.size_kib == 0 {
        return 1.0;
    }
    1.0 - (sync.left_kib.min(sync.size_kib) as f64 / sync.size_kib as f64)
}

fn of_facts(text: &mut Text, name: &str, facts: &Facts) {
    let labels = [("resource", name)];
    let owner = facts.ledger.owner.as_deref().unwrap_or_default();
    let protocol = facts.conf.protocol.as_deref().unwrap_or_default();
    let fencing = facts.conf.fencing.as_deref().unwrap_or_default();
    text.gauge(
        "resource_info",
        "Recorded owner, DRBD protocol and fencing policy.",
        &[
            ("resource", name),
            ("owner", owner),
            ("protocol", protocol),
            ("fencing", fencing),
        ],
        1.0,
    );
    text.gauge(
        "epoch",
        "Ownership epoch.",
        &labels,
        facts.ledger.epoch as f64,
    );
    let help = "Whether a command is running or was interrupted.";
    text.gauge("open_operation", help, &labels, facts.open.is_some());
    text.gauge(
        "maintenance",
        "Whether this node is in maintenance.",
        &labels,
        facts.maintenance.is_some(),
    );
    let help = "Whether DRBD has detected a split brain.";
    text.gauge("split_brain", help, &labels, facts.split_brain.is_some());
    if let Some(drbd) = &facts.drbd {
        of_drbd(text, name, drbd);
    }
    for check in &facts.checks {
        let labels = [("resource", name), ("kind", &check.kind.to_string())];
        let help = "When the last verify or scrub completed; only on the active node.";
        text.gauge(
            "last_check_timestamp_seconds",
            help,
            &labels,
            check.finished as f64,
        );
        let help = "Whether the last verify or scrub found no differences or damage.";
        text.gauge("last_check_clean", help, &labels, check.clean);
    }
    for job in &facts.backups {
        of_backup_job(text, name, job);
    }
    for backup in &facts.container_backups {
        of_container_backup(text, name, backup);
    }
    if let Some(store) = &facts.mount.store {
        text.gauge(
            "store_read_only",
            "Whether the file system is read-only.",
            &labels,
            store.read_only,
        );
        let help = "Whether Btrfs has recorded device errors.";
        text.gauge(
            "store_device_errors",
            help,
            &labels,
            !store.device_errors.is_empty(),
        );
        if let Some(size) = store.size {
            text.gauge(
                "store_size_bytes",
                "Size of the file system.",
                &labels,
                size as f64,
            );
        }
        if let Some(free) = store.free {
            text.gauge("store_free_bytes", "Free space.", &labels, free as f64);
        }
        for (container, facts) in &facts.containers {
            let running = facts.running();
            let labels = [("resource", name), ("container", container)];
            text.gauge(
                "container_running",
                "Whether the container is running.",
                &labels,
                running,
            );
            if facts.kept_stopped && !facts.start_overdue {
                let help = "Present while an operator keeps the container stopped.";
                text.gauge("container_kept_stopped", help, &labels, true);
            }
        }
    }
}

fn of_container_usage(text: &mut Text, labels: Labels<'_>, usage: &ContainerUsage) {
    let bytes = |bytes: Option<u64>| bytes.map(|it| it as f64);
    for (name, help, value) in [
        (
            "container_memory_bytes",
            "The container's memory, without reclaimable page cache.",
            bytes(usage.memory_bytes),
        ),
        (
            "container_memory_limit_bytes",
            "The container's memory limit, if it has one.",
            bytes(usage.memory_limit_bytes),
        ),
        (
            "container_swap_bytes",
            "The container's memory that is swapped out.",
            bytes(usage.swap_bytes),
        ),
        (
            "container_cpu_limit",
            "The CPUs that the container may keep busy, if that is limited.",
            usage.cpu_limit,
        ),
        (
            "container_disk_bytes",
            "The space that the container's root file system takes; only while Btrfs quotas count it.",
            bytes(usage.disk_bytes),
        ),
        (
            "container_disk_limit_bytes",
            "The quota of the container's root file system, if it has one.",
            bytes(usage.disk_limit_bytes),
        ),
    ] {
        value
            .into_iter()
            .for_each(|value| text.gauge(name, help, labels, value));
    }
    if let Some(seconds) = usage.cpu_seconds {
        let help = "The container's CPU time since it started.";
        text.family("container_cpu_seconds", "counter", help)
            .sample("_total", labels, seconds);
    }
}

fn of_backup_job(text: &mut Text, name: &str, job: &BackupJob) {
    // Prometheus has a label `job` of its own.
    let labels = [
        ("resource", name),
        ("settings", &job.settings),
        ("kind", &job.kind),
    ];
    let help = "Whether the last run of a scheduled backup job failed; only on the active node.";
    text.gauge("backup_job_failed", help, &labels, job.failure.is_some());
    let help = "Whether the job has not succeeded within its `MAX_AGE`.";
    text.gauge("backup_job_overdue", help, &labels, job.overdue);
    let help = "Whether the job's last run succeeded, but left something out.";
    text.gauge("backup_job_incomplete", help, &labels, job.incomplete);
    let help = "When the job last succeeded; 0 if it never has.";
    let at = job.last_success.unwrap_or_default() as f64;
    text.gauge(
        "backup_job_last_success_timestamp_seconds",
        help,
        &labels,
        at,
    );
}

fn of_container_backup(text: &mut Text, name: &str, backup: &ContainerBackup) {
    let labels = [
        ("resource", name),
        ("settings", &backup.settings),
        ("container", &backup.container),
    ];
    let help =
        "Whether the target has a recent backup with all of the container's data in the store.";
    text.gauge(
        "container_backup_current",
        help,
        &labels,
        backup.state == BackupState::Current,
    );
    let newest = backup.newest.clone().unwrap_or_default();
    let help = "When the container's newest restorable backup was taken; 0 if it has none.";
    text.gauge(
        "container_backup_timestamp_seconds",
        help,
        &labels,
        newest.taken as f64,
    );
    let help = "When a backup of the container last passed a restore test; 0 if none has.";
    let at = newest.tested.unwrap_or_default() as f64;
    text.gauge(
        "container_restore_test_timestamp_seconds",
        help,
        &labels,
        at,
    );
}

fn of_drbd(text: &mut Text, name: &str, drbd: &Drbd) {
    let help = "DRBD's role of this node; 1 for the current one.";
    for role in [Role::Primary, Role::Secondary, Role::Unknown] {
        let word = role.to_string();
        text.gauge(
            "resource_role",
            help,
            &[("resource", name), ("role", &word)],
            drbd.role == role,
        );
    }
    let help = "Whether DRBD has suspended I/O.";
    text.gauge(
        "io_suspended",
        help,
        &[("resource", name)],
        drbd.suspended.is_some(),
    );
    if let Some(quorum) = &drbd.quorum {
        let help = "Whether this node has DRBD's quorum; only if configured.";
        text.gauge("quorum", help, &[("resource", name)], quorum.held);
    }
    let disks = |text: &mut Text, metric, help, labels: &[(&'static str, &str)], disk: Disk| {
        for state in DISKS {
            let word = state.to_string();
            let mut labels = labels.to_vec();
            labels.push(("state", &word));
            text.gauge(metric, help, &labels, disk == state);
        }
    };
    for (number, volume) in &drbd.volumes {
        let number = number.to_string();
        let labels = [("resource", name), ("volume", number.as_str())];
        let help = "State of this node's disk; 1 for the current one.";
        disks(text, "device_disk_state", help, &labels, volume.disk);
    }
    for (peer, facts) in &drbd.peers {
        of_peer(text, name, peer, facts);
        for (number, volume) in &facts.volumes {
            let number = number.to_string();
            let labels = [
                ("resource", name),
                ("peer", peer.as_str()),
                ("volume", number.as_str()),
            ];
            let help = "State of the peer's disk; 1 for the current one.";
            disks(text, "peer_device_disk_state", help, &labels, volume.disk);
            if let Some(kib) = volume.out_of_sync_kib {
                let help = "Data that is out of sync with the peer.";
                text.gauge(
                    "peer_device_out_of_sync_bytes",
                    help,
                    &labels,
                    kib as f64 * 1024.0,
                );
            }
        }
    }
}

const DISKS: [Disk; 10] = [
    Disk::Diskless,
    Disk::Attaching,
    Disk::Detaching,
    Disk::Failed,
    Disk::Negotiating,
    Disk::Inconsistent,
    Disk::Outdated,
    Disk::Unknown,
    Disk::Consistent,
    Disk::UpToDate,
];

fn of_peer(text: &mut Text, name: &str, peer: &str, facts: &PeerFacts) {
    let help = "DRBD's connection to the peer; 1 for the current state.";
    for state in [Link::StandAlone, Link::Connecting, Link::Connected] {
        let word = state.to_string();
        let labels = [("resource", name), ("peer", peer), ("state", word.as_str())];
        text.gauge("connection_state", help, &labels, facts.link == Some(state));
    }
}

/// A number, or whether something is so.
struct Value(f64);

impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Value(value)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Value(f64::from(u8::from(value)))
    }
}

const PREFIX: &str = "ha_failover_";

type Labels<'a> = &'a [(&'a str, &'a str)];

struct Family {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    samples: String,
}

impl Family {
    fn sample(&mut self, ending: &str, labels: Labels<'_>, value: f64) {
        let out = &mut self.samples;
        out.extend([PREFIX, self.name, ending]);
        for (at, (label, value)) in labels.iter().enumerate() {
            out.extend([if at == 0 { "{" } else { "," }, label, "=\""]);
            for letter in value.chars() {
                match letter {
                    '\\' => out.push_str("\\\\"),
                    '"' => out.push_str("\\\""),
                    '\n' => out.push_str("\\n"),
                    letter => out.push(letter),
                }
            }
            out.push('"');
        }
        if !labels.is_empty() {
            out.push('}');
        }
        let _ = if value.is_infinite() {
            writeln!(out, " +Inf")
        } else {
            writeln!(out, " {value}")
        };
    }
}

/// Families by name: all samples of one have to stand together.
#[derive(Default)]
struct Text(BTreeMap<&'static str, Family>);

impl Text {
    fn family(
        &mut self,
        name: &'static str,
        kind: &'static str,
        help: &'static str,
    ) -> &mut Family {
        self.0.entry(name).or_insert(Family {
            name,
            kind,
            help,
            samples: String::new(),
        })
    }

    fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Labels<'_>,
        value: impl Into<Value>,
    ) {
        self.family(name, "gauge", help)
            .sample("", labels, value.into().0);
    }

    fn counter(&mut self, name: &'static str, help: &'static str, labels: Labels<'_>, value: u64) {
        self.family(name, "counter", help)
            .sample("_total", labels, value as f64);
    }

    fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: (&str, &str),
        times: &Durations,
    ) {
        let family = self.family(name, "histogram", help);
        for (ms, count) in Durations::LIMITS_MS.into_iter().zip(times.within) {
            let limit = format!("{:?}", ms as f64 / 1000.0);
            family.sample("_bucket", &[label, ("le", &limit)], count as f64);
        }
        family.sample("_bucket", &[label, ("le", "+Inf")], times.count as f64);
        family.sample("_sum", &[label], times.sum_ms as f64 / 1000.0);
        family.sample("_count", &[label], times.count as f64);
    }

    fn render(&self, open: bool) -> String {
        let mut out = String::new();
        for (name, family) in &self.0 {
            // Only OpenMetrics names a counter without its ending.
            let total = family.kind == "counter" && !open;
            let ending = if total { "_total" } else { "" };
            let _ = writeln!(out, "# HELP {PREFIX}{name}{ending} {}", family.help);
            let _ = writeln!(out, "# TYPE {PREFIX}{name}{ending} {}", family.kind);
            out.push_str(&family.samples);
        }
        if open {
            out.push_str("# EOF\n");
        }
        out
    }
}
