//! Checks the page, metrics, alerts and notifications for each cluster state.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use ha_failover::watch::Snapshot;
use serde_json::{Value, json};
use testkit::states::{FAULTS, Symptom, resync, state, states};
use testkit::{golden, schema};

use crate::documents::{Failure, HealthCheck, Status};
use crate::feed::FeedState;
use crate::metrics::metrics;
use crate::notify::config::Config;
use crate::notify::debounce::Notifier;
use crate::notify::error::DeliveryError;
use crate::notify::journal;
use crate::notify::notification::Notification;
use crate::notify::program::execute;
use crate::page::page;
use crate::server::Server;

fn feed(snapshot: &Snapshot) -> FeedState {
    let mut feed = FeedState::default();
    feed.update(snapshot.clone());
    feed.deliveries.push(Default::default());
    feed
}

/// The alerts that fire when a state has lasted.
const ALERTS: [(&str, &[&str]); 39] = [
    ("well", &[]),
    (
        "backup-failed",
        &["BackupFailed", "BackupOverdue", "Degraded"],
    ),
    ("resync", &["Degraded", "NoStandby", "ResyncStuck"]),
    ("preflight-failed", &["Degraded", "NoStandby"]),
    ("hundred", &["Degraded", "NobodyServes"]),
    (
        "false-attestation",
        &["Degraded", "NoStandby", "NotConnected", "WritesHeld"],
    ),
    ("nobody-serves", &["NobodyServes"]),
    (
        "split-brain",
        &["NoStandby", "NobodyServes", "NotConnected", "SplitBrain"],
    ),
    (
        "cannot-tell",
        &["NoStandby", "NobodyServes", "NotConnected"],
    ),
    ("three-nodes", &[]),
    ("many", &["NobodyServes"]),
    ("looking", &[]),
    ("hangs", &["StateUnknown"]),
    ("calm", &[]),
    ("scrub", &[]),
    ("serves-alone", &["Degraded", "NoStandby", "NotConnected"]),
    (
        "waits-alone",
        &["NoStandby", "NobodyServes", "NotConnected", "WritesHeld"],
    ),
    ("held", &["ContainerNotReady", "Degraded", "Held"]),
    ("fencing-failed", &["Degraded", "FencingFailed"]),
    ("agent-not-able", &["Degraded", "EngineDown"]),
    ("agent-dead", &["AgentDown", "Degraded"]),
    ("disarmed", &["Degraded", "LongDisarmed"]),
    ("no-watchdog", &["Degraded", "NoWatchdog"]),
    ("owner-lost", &["NobodyServes", "NotConnected"]),
    ("writes-held", &["Degraded", "NotConnected", "WritesHeld"]),
    ("link-lost", &["Degraded", "NoStandby", "NotConnected"]),
    (
        "quorum-lost",
        &[
            "NoStandby",
            "NobodyServes",
            "NotConnected",
            "QuorumLost",
            "WritesHeld",
        ],
    ),
    ("disk-lost", &["Degraded"]),
    ("standby-disk-lost", &["Degraded", "NoStandby"]),
    (
        "resync-interrupted",
        &["Degraded", "NoStandby", "NotConnected", "ResyncStuck"],
    ),
    ("verify-found-differences", &["Degraded", "ResyncStuck"]),
    ("read-only", &["Degraded", "StoreReadOnly"]),
    ("full", &["Degraded", "StoreFull"]),
    ("disk-errors", &["Degraded", "StoreDeviceErrors"]),
    ("container-down", &["ContainerDown", "Degraded"]),
    ("container-frozen", &["ContainerDown", "Degraded"]),
    ("module-missing", &["NobodyServes"]),
    ("command-cut-short", &["CommandInterrupted", "Degraded"]),
    ("maintenance", &["LongMaintenance"]),
];

/// The same for the metrics of real nodes, from `deep_metrics_reflect_each_injected_fault` in failover/tools/tests/switch.rs.
const RECORDED: [(&str, &[&str]); 10] = [
    ("well", &[]),
    ("container-frozen", &["ContainerDown", "NobodyServes"]),
    ("full", &["Degraded", "StoreFull"]),
    ("standby-disk-lost", &["Degraded", "NoStandby"]),
    ("disk-lost", &["Degraded"]),
    (
        "link-lost",
        &["NoStandby", "NobodyServes", "NotConnected", "WritesHeld"],
    ),
    (
        "command-cut-short",
        &["CommandInterrupted", "ContainerDown", "NobodyServes"],
    ),
    ("nobody-serves", &["NobodyServes"]),
    ("owner-lost", &["NobodyServes", "NotConnected"]),
    (
        "taken-over",
        &["Degraded", "NoStandby", "NotConnected", "ResyncStuck"],
    ),
];

/// Debian's, unpacked and not installed.
fn promtool() -> Command {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    let program = PROGRAM.get_or_init(|| {
        let root = uml_lab::unpack_packages(["prometheus"]).unwrap();
        root.join("usr/bin/promtool")
    });
    Command::new(program)
}

/// Samples of the classic format as series of promtool's tests.
fn series(text: &str) -> String {
    let mut out = String::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (name, value) = line.rsplit_once(' ').unwrap();
        let name = match name.split_once('{') {
            Some((name, labels)) => format!("{name}{{instance=\"node1\",{labels}"),
            None => format!("{name}{{instance=\"node1\"}}"),
        };
        // It has no value that does not end.
        let value = if value == "+Inf" { "1000000" } else { value };
        let name = name.replace('\'', "''");
        let _ = writeln!(
            out,
            "      - series: '{name}'\n        values: '{value}x310'"
        );
    }
    out
}

#[test]
fn each_cluster_state_fires_exactly_the_expected_prometheus_alerts() {
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("alerts.yml");
    let mut tests = format!(
        "rule_files: [{}]\nevaluation_interval: 5m\ntests:\n",
        rules.display()
    );
    let states = states();
    let named: Vec<_> = states.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(named.len(), ALERTS.len(), "{named:?}");
    let mut cases = Vec::new();
    for (name, snapshot) in &states {
        let (_, alerts) = ALERTS.iter().find(|(state, _)| state == name).unwrap();
        cases.push((name.as_str(), metrics(&feed(snapshot), false), *alerts));
    }
    for (name, alerts) in RECORDED {
        let file = rules.with_file_name(format!("recorded/{name}.prom"));
        cases.push((name, std::fs::read_to_string(file).unwrap(), alerts));
    }
    let missing = "up{job=\"ha-failover\"} 0\n";
    let mut standby = state("well");
    standby.node = "node2".into();
    let standby = metrics(&feed(&standby), false) + missing;
    cases.push(("only the standby answers", standby, &["TargetMissing"]));
    cases.push((
        "no node answers",
        missing.into(),
        &["NoTargets", "TargetMissing"],
    ));
    let with = |sample: &str| format!("ha_failover_up 1\nha_failover_{sample}\n");
    let backup = |at: i64| with(&format!("backup_last_success_timestamp_seconds {at}"));
    let disk = |used: u32| {
        with(&format!(
            "container_disk_bytes {used}\nha_failover_container_disk_limit_bytes 100"
        ))
    };
    cases.push(("a disk limit with room", disk(89), &[]));
    cases.push(("a nearly full disk limit", disk(90), &["ContainerDiskFull"]));
    cases.push(("a backup of 25 hours", backup(-23 * 3600), &[]));
    cases.push(("a backup of 27 hours", backup(-25 * 3600), &["BackupOld"]));
    let removed = backup(-25 * 3600) + "ha_failover_backup_container_removed 1\n";
    cases.push(("the backup of a removed container", removed, &[]));
    let fails = with("notifications_failed_total 0+1");
    cases.push(("a receiver is down", fails, &["NotificationsFail"]));
    let checked = |days: i64| with(&format!("last_check_timestamp_seconds {}", -days * 86_400));
    cases.push(("a check of 44 days", checked(44), &[]));
    cases.push(("a check of 46 days", checked(46), &["IntegrityCheckOld"]));
    cases.push((
        "a check that found damage",
        with("last_check_clean 0"),
        &["IntegrityCheckFailed"],
    ));
    let shrinks = with("lease_remaining_seconds 28-1");
    cases.push(("later and later renewals", shrinks, &["LeaseShort"]));
    for (name, text, alerts) in &cases {
        // Only one rule waits for more than an hour.
        let hours = if ["calm", "maintenance"].contains(name) {
            25
        } else {
            2
        };
        let samples: Vec<_> = alerts
            .iter()
            .map(|alert| format!("{{labels: '{{alertname=\"{alert}\"}}', value: 1}}"))
            .collect();
        let _ = write!(
            tests,
            "  - name: {name}\n    interval: 5m\n    input_series:\n{}    promql_expr_test:\n      - expr: 'group by (alertname) (ALERTS{{alertstate=\"firing\"}})'\n        eval_time: {hours}h\n        exp_samples: [{}]\n",
            series(text),
            samples.join(", "),
        );
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tests.yml");
    std::fs::write(&file, tests).unwrap();
    let output = promtool()
        .args(["test", "rules"])
        .arg(&file)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    // No rule is there that no state fires, but for the one that needs two nodes.
    let rules = std::fs::read_to_string(rules).unwrap();
    let rules = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    let fired: BTreeSet<&str> = cases
        .iter()
        .flat_map(|(.., alerts)| *alerts)
        .copied()
        .collect();
    let silent: Vec<_> = rules.filter(|rule| !fired.contains(rule)).collect();
    assert_eq!(silent, ["TwoNodesServe"]);
}

#[test]
fn metrics_pass_promtool_check() {
    // All stores in one snapshot: promtool is slow to start.
    let mut all = state("calm");
    all.stores = states().into_iter().flat_map(|(_, p)| p.stores).collect();
    for (n, store) in all.stores.iter_mut().enumerate() {
        store.overview.resource = format!("a \"b\" \\ c\n{n}");
    }
    for (name, snapshot) in [("all", all), ("hangs", state("hangs"))] {
        let text = metrics(&feed(&snapshot), false);
        let mut child = promtool()
            .args(["check", "metrics"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child
            .stdin
            .take()
            .unwrap()
            .write_all(text.as_bytes())
            .unwrap();
        let output = child.wait_with_output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        assert!(
            output.status.success() && said.is_empty(),
            "{name}: {}",
            String::from_utf8_lossy(&said)
        );
        assert!(metrics(&feed(&snapshot), true).ends_with("# EOF\n"));
    }
    let nothing = metrics(&FeedState::default(), false);
    assert!(nothing.contains("\nha_failover_up 0\n"), "{nothing}");
}

/// What is reported of a state that lasts, after all was well.
fn notifications(snapshot: &Snapshot) -> Vec<Notification> {
    let well = state("well");
    let second = Duration::from_secs(1);
    let mut notifier = Notifier::new(second, second);
    let begun = Instant::now();
    for at in 0..3 {
        assert_eq!(notifier.observe(begun + at * second, &well), []);
    }
    let mut all = Vec::new();
    for at in 3..9 {
        let notifications = match feed(snapshot).stale() {
            None => notifier.observe(begun + at * second, snapshot),
            Some(why) => notifier
                .feed_lost(begun + at * second, snapshot, &why)
                .into_iter()
                .collect(),
        };
        all.extend(notifications);
    }
    all
}

fn generated_schema() -> String {
    /// The bodies of the HTTP API, and notifications.
    #[derive(schemars::JsonSchema)]
    #[schemars(untagged, title = "failover-statusd")]
    #[allow(
        dead_code,
        clippy::large_enum_variant,
        reason = "only describes the alternatives"
    )]
    enum Document {
        Status(Status),
        Notification(Notification),
        HealthCheck(HealthCheck<'static>),
        Failure(Failure<'static>),
    }
    let settings = schemars::generate::SchemaSettings::draft2020_12().for_serialize();
    let schema = settings.into_generator().into_root_schema_for::<Document>();
    serde_json::to_string_pretty(&schema).unwrap() + "\n"
}

#[test]
fn status_documents_and_notifications_of_every_state_match_the_json_schema() {
    golden::check(
        "failover/statusd/schema/failover-statusd.json",
        generated_schema(),
    );
    for (_, snapshot) in states() {
        let notifications = notifications(&snapshot);
        let mut all: Vec<Value> = notifications
            .iter()
            .map(|notification| json!(notification))
            .collect();
        all.push(serde_json::from_str(&feed(&snapshot).document).unwrap());
        schema::assert_fit(&generated_schema(), &all);
    }
}

#[test]
fn the_manual_page_has_every_option() {
    let page = include_str!("../man/failover-statusd.8");
    assert!(page.contains(".Sh EXIT STATUS") && page.contains(".Sh EXAMPLES"));
    let command = <crate::Cli as clap::CommandFactory>::command();
    for option in command.get_arguments().filter_map(clap::Arg::get_long) {
        assert!(page.contains(&format!(".It Fl Fl {option}")), "{option}");
    }
}

fn check_table(page: &str, mark: &str, table: &str) {
    let [begin, end] = ["begin", "end"].map(|at| format!("<!-- {mark}: {at} -->\n"));
    golden::check_section(format!("docs/{page}"), &begin, &end, table);
}

/// The metrics that have other values than when all is well.
fn changed_metrics(snapshot: &Snapshot) -> String {
    let calm = state("calm");
    let calm = metrics(&feed(&calm), false);
    let calm: BTreeSet<&str> = calm.lines().collect();
    let text = metrics(&feed(snapshot), false);
    let moved = text.lines().filter(|line| {
        !line.starts_with('#') && !line.contains("age_seconds") && !calm.contains(line)
    });
    let names =
        moved.filter_map(|line| line.split(['{', ' ']).next()?.strip_prefix("ha_failover_"));
    let names: BTreeSet<_> = names.map(|name| format!("`{name}`")).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

#[test]
fn manual_lists_how_each_documented_fault_is_reported() {
    let page = include_str!("../../../docs/internals/faults.md");
    let lines = page
        .lines()
        .skip_while(|line| !line.starts_with("|---|---|---|---|"))
        .skip(1);
    assert_eq!(
        lines.take_while(|line| line.starts_with('|')).count(),
        FAULTS.len()
    );
    let mut table = String::from("| fault | reported by |\n|---|---|\n");
    for (fault, symptom) in FAULTS {
        let by = match symptom {
            Symptom::State(name) => {
                assert_eq!(state(name).stores.len(), 1);
                continue;
            }
            Symptom::Refusal(code) => {
                assert!(
                    ha_failover::Code::ALL.iter().any(|c| c.as_str() == code),
                    "{code}"
                );
                format!("refused: `{code}`")
            }
            Symptom::Message(by) => by.to_owned(),
            Symptom::Nothing => "no effect".to_owned(),
        };
        let _ = writeln!(table, "| {fault} | {by} |");
    }
    check_table("operations/monitoring.md", "other faults", &table);
}

#[test]
fn alerts_and_notifications_of_each_faulty_state_match_the_manual() {
    let mut table =
        String::from("| fault | exit status | alerts | notification |\n|---|---|---|---|\n");
    let mut wording = String::new();
    for (name, snapshot) in states() {
        if snapshot.stores.len() != 1
            || ["well", "calm", "scrub", "three-nodes"].contains(&name.as_str())
        {
            continue;
        }
        let causes = FAULTS
            .iter()
            .filter(|(_, symptom)| matches!(symptom, Symptom::State(state) if *state == name));
        let causes: BTreeSet<_> = causes.map(|(fault, _)| *fault).collect();
        let causes = if causes.is_empty() {
            name.replace('-', " ").replace("resync", "a resync stalls")
        } else {
            Vec::from_iter(causes).join("; ")
        };
        let (_, alerts) = ALERTS.iter().find(|(state, _)| *state == name).unwrap();
        let (sent, changed) = (notifications(&snapshot), changed_metrics(&snapshot));
        assert!(
            name == "maintenance" || !sent.is_empty(),
            "{name}: no notification"
        );
        assert!(
            !changed.is_empty() && !alerts.is_empty(),
            "{name}: no metric or alert"
        );
        let events: Vec<_> = sent
            .iter()
            .map(|n| format!("`{}` ({})", n.event, n.severity))
            .collect();
        let exit = if snapshot.trouble.is_some() {
            String::new()
        } else {
            snapshot.exit().to_string()
        };
        let _ = writeln!(
            table,
            "| {causes} | {exit} | {} | {} |",
            alerts.join(", "),
            events.join(", ")
        );
        let _ = writeln!(wording, "=== {name}\nmetrics: {changed}");
        for notification in sent {
            let _ = writeln!(wording, "{}: {}", notification.event, notification.summary);
        }
    }
    check_table("operations/monitoring.md", "states", &table);
    golden::check("failover/statusd/golden/notifications.txt", wording);
}

fn with_container_usage() -> Snapshot {
    let usage = json!({"memory_bytes": 1, "memory_limit_bytes": 2, "cpu_seconds": 3.0, "cpu_limit": 0.5, "disk_bytes": 5, "disk_limit_bytes": 6});
    let mut snapshot = state("calm");
    let figures = snapshot.stores[0].figures.as_mut().unwrap();
    figures
        .containers
        .insert("web".into(), serde_json::from_value(usage).unwrap());
    snapshot
}

#[test]
fn the_usage_of_a_container_is_in_the_metrics() {
    let text = metrics(&feed(&with_container_usage()), false);
    for (name, value) in [
        ("memory_bytes", "1"),
        ("memory_limit_bytes", "2"),
        ("cpu_seconds_total", "3"),
        ("cpu_limit", "0.5"),
        ("disk_bytes", "5"),
        ("disk_limit_bytes", "6"),
    ] {
        let line =
            format!("ha_failover_container_{name}{{resource=\"r0\",container=\"web\"}} {value}\n");
        assert!(text.contains(&line), "{line}{text}");
    }
}

/// All metrics that any state has, and all alerts.
#[test]
fn metrics_reference_lists_all_metrics_and_alerts() {
    let mut all: BTreeMap<String, (String, String, BTreeSet<String>)> = BTreeMap::new();
    for snapshot in states()
        .into_iter()
        .map(|it| it.1)
        .chain([with_container_usage()])
    {
        let mut family = String::new();
        for line in metrics(&feed(&snapshot), true).lines() {
            let mut words = line.splitn(4, ' ');
            match (words.next(), words.next(), words.next()) {
                (Some("#"), Some("HELP"), Some(name)) => {
                    name.clone_into(&mut family);
                    let help = words.next().unwrap_or_default().to_owned();
                    all.entry(name.to_owned()).or_default().0 = help;
                }
                (Some("#"), Some("TYPE"), Some(name)) => {
                    let kind = words.next().unwrap_or_default().to_owned();
                    all.entry(name.to_owned()).or_default().1 = kind;
                }
                (Some(sample), ..) if sample.contains('{') => {
                    let (_, labels) = line.split_once('{').unwrap();
                    let names = labels
                        .split("=\"")
                        .map(|part| part.rsplit([',', '"']).next().unwrap());
                    let names = names.filter(|name| !name.is_empty() && !name.contains('}'));
                    let labels = &mut all.get_mut(&family).unwrap().2;
                    labels.extend(names.map(|name| format!("`{name}`")));
                }
                _ => {}
            }
        }
    }
    let mut table = String::from("| metric | type | labels | meaning |\n|---|---|---|---|\n");
    for (name, (help, kind, labels)) in &all {
        let ending = if kind == "counter" { "_total" } else { "" };
        let labels: Vec<_> = labels.iter().map(String::as_str).collect();
        let _ = writeln!(
            table,
            "| `{name}{ending}` | {kind} | {} | {help} |",
            labels.join(", ")
        );
    }
    assert!(all.len() > 25, "{all:?}");
    check_table("reference/metrics.md", "metrics", &table);

    let mut table = String::from("| alert | severity | fires when |\n|---|---|---|\n");
    for rule in include_str!("../alerts.yml").split("- alert: ").skip(1) {
        let key = |key: &str| {
            let mut lines = rule.lines().map(str::trim);
            lines
                .find_map(|line| line.strip_prefix(key))
                .map(|v| v.trim().trim_matches(['{', '}']))
        };
        let name = rule.lines().next().unwrap();
        let lasts = key("for:")
            .map(|time| format!(", for {time}"))
            .unwrap_or_default();
        let severity = key("labels:").unwrap().trim_start_matches("severity: ");
        let _ = writeln!(
            table,
            "| {name} | {severity} | `{}`{lasts} |",
            key("expr:").unwrap().replace('|', "\\|")
        );
    }
    check_table("reference/metrics.md", "alerts", &table);
}

#[test]
fn lasting_state_is_notified_once_and_a_brief_one_is_not() {
    let states: BTreeMap<_, _> = states().into_iter().collect();
    let (well, nobody, split) = (
        &states["well"],
        &states["nobody-serves"],
        &states["split-brain"],
    );
    let begun = Instant::now();
    let at = |seconds| begun + Duration::from_secs(seconds);
    let events = |notifications: Vec<Notification>| {
        notifications
            .iter()
            .map(|n| n.event.to_string())
            .collect::<Vec<_>>()
    };
    let mut notifier = Notifier::new(Duration::from_secs(5), Duration::from_secs(60));
    assert_eq!(events(notifier.observe(at(0), well)), [""; 0]);
    assert_eq!(events(notifier.observe(at(6), well)), [""; 0]);
    // A planned move: nobody serves for a moment.
    assert_eq!(events(notifier.observe(at(7), nobody)), [""; 0]);
    let mut moved = well.clone();
    let nodes = &mut moved.stores[0].overview.nodes;
    let (one, two) = (nodes["node1"].clone(), nodes["node2"].clone());
    nodes.insert("node1".into(), two);
    nodes.insert("node2".into(), one);
    assert_eq!(events(notifier.observe(at(9), &moved)), [""; 0]);
    let reported = notifier.observe(at(15), &moved);
    assert_eq!(
        (reported[0].from.as_deref(), reported[0].to.as_deref()),
        (Some("node1"), Some("node2"))
    );
    assert_eq!(events(reported), ["moved"]);
    // What is critical does not wait behind it.
    assert_eq!(events(notifier.observe(at(16), nobody)), [""; 0]);
    assert_eq!(events(notifier.observe(at(21), nobody)), ["nobody-serves"]);
    // This one need not even last.
    assert_eq!(events(notifier.observe(at(22), split)), ["split-brain"]);
    // Nor does the end of a critical state.
    assert_eq!(events(notifier.observe(at(23), &moved)), [""; 0]);
    assert_eq!(events(notifier.observe(at(30), &moved)), ["well"]);
    assert_eq!(events(notifier.observe(at(200), &moved)), [""; 0]);
}

/// What is reported when each snapshot is seen for so many seconds.
fn reported(snapshots: &[(&Snapshot, usize)]) -> Vec<Notification> {
    let mut notifier = Notifier::new(Duration::from_secs(5), Duration::from_secs(60));
    let (mut now, mut all) = (Instant::now(), Vec::new());
    for snapshot in snapshots.iter().flat_map(|(p, seconds)| vec![*p; *seconds]) {
        now += Duration::from_secs(1);
        match &snapshot.trouble {
            None => all.extend(notifier.observe(now, snapshot)),
            Some(why) => all.extend(notifier.feed_lost(now, snapshot, why)),
        }
    }
    let documents: Vec<_> = all.iter().map(|notification| json!(notification)).collect();
    schema::assert_fit(&generated_schema(), &documents);
    all
}

fn events(notifications: &[Notification]) -> Vec<String> {
    notifications
        .iter()
        .map(|notification| notification.event.to_string())
        .collect()
}

#[test]
fn a_disconnected_standby_sends_no_notification_while_etcd_shows_the_peer_as_active() {
    let mut apart = state("owner-lost");
    apart.stores[0]
        .agent
        .get_or_insert_default()
        .served_elsewhere = true;
    let all = reported(&[(&state("well"), 10), (&apart, 100)]);
    assert_eq!(events(&all), [""; 0]);
}

#[test]
fn missing_standby_after_boot_is_notified_only_if_it_lasts() {
    let (well, alone) = (state("well"), state("serves-alone"));
    assert_eq!(events(&reported(&[(&alone, 30), (&well, 100)])), [""; 0]);
    let lasting = reported(&[(&alone, 70), (&well, 10)]);
    assert_eq!(events(&lasting), ["no-standby", "well"]);
}

#[test]
fn drbd_down_after_boot_is_notified_only_if_it_lasts() {
    let (well, mut down) = (state("well"), state("owner-lost"));
    down.stores[0].facts.as_mut().unwrap().drbd = None;
    assert_eq!(events(&reported(&[(&down, 30), (&well, 100)])), [""; 0]);
    assert_eq!(events(&reported(&[(&down, 70)])), ["cannot-tell"]);
}

#[test]
fn a_slow_start_on_either_node_is_reported_only_after_two_minutes() {
    let well = state("well");
    for node in ["node1", "node2"] {
        let mut starting = state("nobody-serves");
        let view = starting.stores[0].overview.nodes.get_mut(node);
        view.unwrap().in_transition = true;
        let after = |seconds| events(&reported(&[(&well, 70), (&starting, seconds)]));
        assert_eq!(after(100), [""; 0]);
        assert_eq!(after(130), ["nobody-serves"]);
    }
}

#[test]
fn containers_that_are_off_the_network_are_critical() {
    let mut isolated = state("serves-alone");
    isolated.stores[0].agent.get_or_insert_default().isolated = true;
    let all = reported(&[(&state("well"), 70), (&isolated, 10)]);
    assert_eq!(events(&all), ["writes-held"]);
}

#[test]
fn end_of_a_warning_is_notified_at_once_even_if_another_has_just_ended() {
    let (well, alone, apart) = (state("well"), state("serves-alone"), state("owner-lost"));
    let all = reported(&[
        (&well, 70),
        (&apart, 10),
        (&well, 10),
        (&apart, 10),
        (&alone, 10),
        (&well, 10),
    ]);
    assert_eq!(
        events(&all),
        ["cannot-tell", "well", "cannot-tell", "no-standby", "well"]
    );
}

#[test]
fn a_peer_that_catches_up_after_a_critical_state_is_reported_only_if_that_lasts() {
    let (well, apart, behind) = (state("well"), state("owner-lost"), resync(900));
    for (seconds, wanted) in [
        (20, vec!["cannot-tell", "well"]),
        (40, vec!["cannot-tell", "no-standby", "well"]),
    ] {
        let all = reported(&[(&well, 70), (&apart, 10), (&behind, seconds), (&well, 10)]);
        assert_eq!(events(&all), wanted);
    }
}

#[test]
fn a_connected_peer_whose_status_is_late_is_reported_only_if_that_lasts() {
    let (well, mut late) = (state("well"), state("well"));
    let peer = late.stores[0].overview.nodes.get_mut("node2").unwrap();
    *peer = Default::default();
    peer.unknown = Some("no response yet".into());
    for (seconds, wanted) in [(20, vec![]), (40, vec!["no-standby", "well"])] {
        let all = reported(&[(&well, 70), (&late, seconds), (&well, 10)]);
        assert_eq!(events(&all), wanted);
    }
}

#[test]
fn agent_unable_to_fail_over_is_notified_by_its_peer_only_if_that_lasts() {
    let (well, mut refuses) = (state("well"), state("agent-not-able"));
    let own = reported(&[(&well, 70), (&refuses, 10), (&well, 10)]);
    assert_eq!(events(&own), ["degraded", "well"]);
    // The same problem of node1, as its peer sees it.
    refuses.stores[0].facts.as_mut().unwrap().node = "node2".into();
    for (seconds, wanted) in [(10, vec![]), (40, vec!["degraded", "well"])] {
        let all = reported(&[(&well, 70), (&refuses, seconds), (&well, 10)]);
        assert_eq!(events(&all), wanted);
    }
}

#[test]
fn first_learning_the_active_node_of_a_healthy_store_sends_no_notification() {
    let mut early = state("well");
    early.stores[0].overview.nodes.clear();
    let all = reported(&[(&early, 10), (&state("well"), 100)]);
    assert_eq!(events(&all), [""; 0]);
}

#[test]
fn takeover_is_notified_as_moved_with_both_node_names() {
    let mut taken = state("serves-alone");
    let nodes = &mut taken.stores[0].overview.nodes;
    let (one, two) = (nodes["node1"].clone(), nodes["node2"].clone());
    nodes.extend([("node1".into(), two), ("node2".into(), one)]);
    let all = reported(&[
        (&state("well"), 10),
        (&state("owner-lost"), 20),
        (&taken, 70),
    ]);
    assert_eq!(events(&all), ["cannot-tell", "moved", "no-standby"]);
    let record = String::from_utf8(journal::record(&all[1])).unwrap();
    for field in [
        "MESSAGE_ID=7c1e52b09a6d4f38b4e7d2a5c8630401",
        "FAILOVER_FROM=node1",
        "FAILOVER_TO=node2",
    ] {
        assert!(record.lines().any(|line| line == field), "{record}");
    }
}

#[test]
fn a_move_soon_after_the_start_of_the_daemon_is_notified() {
    let mut moved = state("well");
    let nodes = &mut moved.stores[0].overview.nodes;
    let (one, two) = (nodes["node1"].clone(), nodes["node2"].clone());
    nodes.extend([("node1".into(), two), ("node2".into(), one)]);
    // Neither of these first states is reported.
    for (first, seconds) in [("well", 2), ("serves-alone", 30)] {
        let all = reported(&[(&state(first), seconds), (&moved, 100)]);
        assert_eq!(events(&all), ["moved"], "{first}");
    }
}

#[test]
fn takeover_is_notified_as_moved_even_if_the_former_owner_is_unknown() {
    let (mut unknown, mut taken) = (state("owner-lost"), state("calm"));
    unknown.stores[0].figures = taken.stores[0].figures.clone();
    let takeover = json!({"began": "now", "request": "takeover", "outcome": "done"});
    let operations = &mut taken.stores[0].figures.as_mut().unwrap().operations;
    operations
        .last
        .push(serde_json::from_value(takeover).unwrap());
    let all = reported(&[(&unknown, 10), (&taken, 100)]);
    assert_eq!(events(&all), ["cannot-tell", "takeover-begun", "moved"]);
}

#[test]
fn an_operation_is_reported_once_with_its_reason() {
    let calm = state("calm");
    let takeover = |outcome: Option<&str>| {
        let mut snapshot = calm.clone();
        let one = json!({"began": "now", "request": "takeover", "reason": "Ann: fire", "outcome": outcome});
        let figures = snapshot.stores[0].figures.as_mut().unwrap();
        figures
            .operations
            .last
            .push(serde_json::from_value(one).unwrap());
        snapshot
    };
    let (begun, undone) = (takeover(None), takeover(Some("undone")));
    let all = reported(&[(&calm, 10), (&begun, 3), (&undone, 200)]);
    assert_eq!(events(&all), ["takeover-begun", "operation-failed"]);
    assert_eq!(all[1].reason.as_deref(), Some("Ann: fire"));
    assert_eq!(all[1].epoch, Some(2));
    assert_eq!(reported(&[(&undone, 200)]), [], "from before the start");
    let mut without_journal = calm.clone();
    without_journal.stores[0].drop_facts();
    assert_eq!(
        reported(&[(&without_journal, 9), (&undone, 99)]),
        [],
        "an upgrade"
    );
    assert_eq!(
        reported(&[(&calm, 9), (&state("quorum-lost"), 2), (&calm, 9)]),
        []
    );
}

#[test]
fn each_restart_with_a_reason_is_reported() {
    let calm = state("calm");
    let restart = |began: &str, reason: Option<&str>, outcome: &str| {
        let mut snapshot = calm.clone();
        let one =
            json!({"began": began, "request": "restart", "reason": reason, "outcome": outcome});
        let figures = snapshot.stores[0].figures.as_mut().unwrap();
        figures.operations.last = vec![serde_json::from_value(one).unwrap()];
        snapshot
    };
    let all = reported(&[
        (&calm, 10),
        (&restart("1", Some("web hangs"), "done"), 200),
        (&restart("2", None, "done"), 200),
        (&restart("3", Some("db hangs"), "done"), 200),
        (&restart("4", Some("db hangs"), "failed"), 200),
    ]);
    assert_eq!(events(&all), ["restarted", "restarted", "operation-failed"]);
    assert!(all[0].text.contains("web hangs"), "{all:?}");
}

#[test]
fn readyz_returns_503_if_the_agent_is_dead_or_unable_to_fail_over() {
    for (name, status) in [("calm", 200), ("agent-dead", 503), ("agent-not-able", 503)] {
        let server = Server::new(
            tokio::sync::watch::channel(feed(&state(name))).1,
            Vec::new(),
        );
        let request = hyper::Request::get("/readyz?verbose").body(()).unwrap();
        assert_eq!(server.answer(&request).status(), status, "{name}");
    }
}

#[test]
fn dashboard_queries_are_valid_and_use_only_exported_metrics() {
    let all: String = states()
        .iter()
        .map(|(_, p)| metrics(&feed(p), false))
        .collect();
    let dashboard: Value = serde_json::from_str(include_str!("../dashboard.json")).unwrap();
    let mut rules = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        let expr = panel["targets"][0]["expr"].as_str().unwrap();
        for name in expr.split([' ', '(', '{']).filter(|w| w.starts_with("ha_")) {
            assert!(all.contains(&format!("\n{name}{{")), "{name}");
        }
        rules.push(json!({"record": format!("panel{}", panel["id"]), "expr": expr}));
    }
    let mut file = tempfile::NamedTempFile::new().unwrap();
    write!(
        file,
        "{}",
        json!({"groups": [{"name": "all", "rules": rules}]})
    )
    .unwrap();
    let output = promtool()
        .args(["check", "rules"])
        .arg(file.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn second_fault_is_notified_but_a_changed_progress_figure_is_not() {
    let one = state("container-down");
    let [two, later] = [900, 80].map(|kib| {
        let mut snapshot = one.clone();
        snapshot.stores[0]
            .overview
            .degrade(format!("a resync runs, {kib} KiB left"));
        snapshot
    });
    let all = reported(&[(&one, 100), (&two, 100), (&later, 100), (&one, 100)]);
    assert_eq!(events(&all), ["degraded", "degraded"]);
    assert_eq!(all[1].findings.len(), 2);
    assert_eq!(reported(&[(&one, 100), (&two, 2), (&one, 100)]).len(), 1);
    let progress = reported(&[(&resync(2 << 20), 100), (&resync(900), 100)]);
    assert_eq!(events(&progress), ["no-standby"]);
}

#[test]
fn flapping_state_causes_a_bounded_number_of_notifications() {
    let well = state("well");
    for (fault, wanted) in [
        ("hangs", vec!["no-news", "news-again"]),
        // The first end is reported at once, and the next a minute later.
        ("nobody-serves", ["nobody-serves", "well"].repeat(2)),
    ] {
        let fault = state(fault);
        let mut snapshots = [(&well, 7), (&fault, 7)].repeat(4);
        snapshots.push((&well, 100));
        assert_eq!(events(&reported(&snapshots)), wanted);
    }
}

#[test]
fn secrets_in_a_webhook_url_appear_in_no_name_or_error() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("notify.toml");
    for line in [
        "webhook = 'https://ann:secret@chat.example/secret'",
        "webhook = 'https://chat.example?token=secret'",
        "webhook = 'htps://ann:secret@chat.example'",
        "webhok = 'https://ann:secret@chat.example'",
    ] {
        std::fs::write(&file, format!("[[notify]]\n{line}\n")).unwrap();
        match Config::load(&file) {
            Ok(config) => assert_eq!(config.notify[0].name(), "chat.example"),
            Err(why) => assert!(!why.to_string().contains("secret"), "{why}"),
        }
    }
}

#[test]
fn stale_snapshot_gives_up_0_in_metrics_and_503_in_the_api() {
    let mut old = feed(&state("calm"));
    old.updated_at = Instant::now().checked_sub(Duration::from_secs(16));
    let text = metrics(&old, false);
    assert!(
        text.contains("ha_failover_up 0") && !text.contains("r0"),
        "{text}"
    );
    assert!(old.last_document().contains("\"trouble\":\""));
    let server = Server::new(tokio::sync::watch::channel(old).1, Vec::new());
    for path in ["/api/v1/status", "/readyz", "/resource/r0/serving"] {
        for method in ["GET", "HEAD", "OPTIONS"] {
            let request = hyper::Request::get(path).method(method).body(()).unwrap();
            assert_eq!(server.answer(&request).status(), 503, "{method} {path}");
        }
    }
}

#[test]
fn a_store_whose_containers_are_off_the_network_is_not_serving() {
    for (is_isolated, status) in [(false, 200), (true, 503)] {
        let mut snapshot = state("serves-alone");
        snapshot.stores[0].agent.get_or_insert_default().isolated = is_isolated;
        let server = Server::new(tokio::sync::watch::channel(feed(&snapshot)).1, Vec::new());
        let request = hyper::Request::get("/resource/r0/serving")
            .body(())
            .unwrap();
        assert_eq!(server.answer(&request).status(), status);
    }
}

#[test]
fn scrape_target_from_the_manual_gets_200() {
    let page = include_str!("../../../docs/operations/monitoring.md");
    let between = |begin, end| page.split_once(begin).unwrap().1.split(end).next().unwrap();
    let cli: crate::Cli = clap::Parser::parse_from(between("ExecStart=/", '\n').split(' '));
    assert!(!cli.listen.ip().is_loopback());
    let server = Server::new(
        tokio::sync::watch::channel(FeedState::default()).1,
        cli.host,
    );
    let request = hyper::Request::get("/metrics").header("host", between("targets: [\"", '"'));
    assert_eq!(server.answer(&request.body(()).unwrap()).status(), 200);
}

#[test]
fn receiver_program_gets_the_notification_in_arguments_and_on_stdin() {
    let states: BTreeMap<_, _> = states().into_iter().collect();
    let notification = notifications(&states["split-brain"]).remove(0);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("reported");
    let run = [
        "/bin/sh".to_owned(),
        "-c".into(),
        format!("echo \"$1\" >{0}; cat >>{0}", file.display()),
        "page".into(),
        "{event} of {resource} {other".into(),
    ];
    execute(&run, &notification, Duration::from_secs(60)).unwrap();
    let reported = std::fs::read_to_string(&file).unwrap();
    let (first, rest) = reported.split_once('\n').unwrap();
    assert_eq!(first, "split-brain of r0 {other");
    assert_eq!(
        serde_json::from_str::<Value>(rest).unwrap(),
        json!(notification)
    );
    let failed = [
        "/bin/sh".to_owned(),
        "-c".into(),
        "echo no >&2; exit 3".into(),
    ];
    let why = execute(&failed, &notification, Duration::from_secs(60)).unwrap_err();
    assert!(
        matches!(&why, DeliveryError::Failed { status, output } if status.code() == Some(3) && output.contains("no")),
        "{why}"
    );
}

#[test]
fn invalid_notify_toml_is_refused_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("notify.toml");
    assert!(
        Config::load(&file).unwrap().notify.is_empty(),
        "none is no error"
    );
    for (text, part) in [
        ("[[notify]]\n", "either `run` or `webhook`"),
        ("[[notify]]\nrun = ['page']\n", "absolute path of page"),
        ("[[notify]]\nrun = []\n", "names no program"),
        ("[[notify]]\nwebhook = 'chat'\n", "https URL"),
        (
            "[[notify]]\nrun = ['/bin/x']\nevents = ['up']\n",
            "no-standby",
        ),
        ("after = '5 parsecs'\n", "line 1, column 9"),
        (
            "[[notify]]\nrun = ['/bin/x']\nformat = 'ntfy'\n",
            "need a `webhook`",
        ),
        (
            "[[notify]]\nwebhook = 'http://a.example'\ntoken_file = 'token'\n",
            "absolute",
        ),
        (
            "[[notify]]\nwebhook = 'http://u:p/ss@a.example'\n",
            "percent",
        ),
        (
            "[[notify]]\nwebhook = 'http://a.example'\nformat = 'ntfy'\n",
            "topic",
        ),
        (
            "[[notify]]\nwebhook = 'http://u:p@a.example'\ntoken_file = '/t'\n",
            "either",
        ),
        ("after =\u{a0}'5s'\n", "non-breaking"),
        ("afer = '5s'\n", "afer"),
    ] {
        std::fs::write(&file, text).unwrap();
        let why = Config::load(&file).unwrap_err().to_string();
        assert!(why.contains(part) && why.contains("notify.toml"), "{why}");
    }
    std::fs::write(
        &file,
        "[[notify]]\nwebhook = 'http://[::1]'\ntoken_file = '/no/token'",
    )
    .unwrap();
    assert!(Config::load(&file).unwrap().notify[0].token().is_err());
    let sample = include_str!("../notify.toml");
    std::fs::write(&file, sample).unwrap();
    Config::load(&file).unwrap();
    // Also with all that stands in comments.
    let whole = sample
        .lines()
        .map(|line| line.strip_prefix("#").unwrap_or(line));
    std::fs::write(
        &file,
        whole
            .filter(|l| !l.starts_with(' '))
            .collect::<Vec<_>>()
            .join("\n"),
    )
    .unwrap();
    assert_eq!(Config::load(&file).unwrap().notify.len(), 2);
}

#[test]
fn page_shows_every_store_and_escapes_html_in_findings() {
    for (name, mut snapshot) in states() {
        if let Some(store) = snapshot.stores.first_mut() {
            store
                .overview
                .degraded
                .push("<script>alert(1)</script>".into());
        }
        let page = page(&feed(&snapshot)).into_string();
        assert!(!page.contains("<script>alert"), "{name}");
        for store in &snapshot.stores {
            assert!(
                page.contains(&format!("store-{}", store.overview.resource)),
                "{name}"
            );
        }
        if let Some(trouble) = &snapshot.trouble {
            let begin: String = trouble
                .chars()
                .take_while(|c| c.is_alphanumeric() || *c == ' ')
                .collect();
            assert!(page.contains(&begin), "{name}: {page}");
        }
    }
    let page = page(&FeedState::default()).into_string();
    assert!(page.contains("no status yet"), "{page}");
}
