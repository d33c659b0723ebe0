//! Each state of the stores as the page, the metrics, the alerts and the notices tell it.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

#[path = "../../tools/tests/common/schema.rs"]
mod schema;
#[path = "../../tools/tests/common/states.rs"]
mod states;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use ha_failover::watch::Picture;
use serde_json::{Value, json};

use crate::feed::Known;
use crate::metrics::metrics;
use crate::notify::{Config, Notice, Teller, post, start};
use crate::page::page;
use crate::server::Server;
use states::{FAULTS, Told, states};

fn known(picture: &Picture) -> Known {
    let mut known = Known::default();
    known.hear(picture.clone());
    known
}

fn state(name: &str) -> Picture {
    states().into_iter().find(|(n, _)| n == name).unwrap().1
}

/// The alerts that fire when a state has lasted.
const ALERTS: [(&str, &[&str]); 36] = [
    ("well", &[]),
    ("resync", &["Degraded", "NoStandby"]),
    ("standby-lost", &["Degraded", "NoStandby"]),
    ("nobody-serves", &["NobodyServes"]),
    ("split-brain", &["NoStandby", "NobodyServes", "SplitBrain"]),
    ("cannot-tell", &["NobodyServes"]),
    ("three-nodes", &["Degraded"]),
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

/// The same for the metrics of real nodes, from `deep_metrics_of_faults` in tools/tests/switch.rs.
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
fn each_state_fires_its_alerts() {
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("alerts.yml");
    let mut tests = format!(
        "rule_files: [{}]\nevaluation_interval: 5m\ntests:\n",
        rules.display()
    );
    let states = states();
    let named: Vec<_> = states.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(named.len(), ALERTS.len(), "{named:?}");
    let mut cases = Vec::new();
    for (name, picture) in &states {
        let (_, alerts) = ALERTS.iter().find(|(state, _)| state == name).unwrap();
        cases.push((name.as_str(), metrics(&known(picture), false), *alerts));
    }
    for (name, alerts) in RECORDED {
        let file = rules.with_file_name(format!("recorded/{name}.prom"));
        cases.push((name, std::fs::read_to_string(file).unwrap(), alerts));
    }
    let missing = "up{job=\"ha-failover\"} 0\n";
    let mut standby = state("well");
    standby.node = "node2".into();
    let standby = metrics(&known(&standby), false) + missing;
    cases.push(("only the standby answers", standby, &["TargetMissing"]));
    cases.push((
        "no node answers",
        missing.into(),
        &["NoTargets", "TargetMissing"],
    ));
    let with = |sample: &str| format!("ha_failover_up 1\nha_failover_{sample}\n");
    let backup = |at: i64| with(&format!("backup_last_success_timestamp_seconds {at}"));
    cases.push(("a backup of 25 hours", backup(-23 * 3600), &[]));
    cases.push(("a backup of 27 hours", backup(-25 * 3600), &["BackupOld"]));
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
fn metrics_are_as_prometheus_wants_them() {
    // All stores in one picture: promtool is slow to start.
    let mut all = state("calm");
    all.stores = states().into_iter().flat_map(|(_, p)| p.stores).collect();
    for (n, store) in all.stores.iter_mut().enumerate() {
        store.overview.resource = format!("a \"b\" \\ c\n{n}");
    }
    for (name, picture) in [("all", all), ("hangs", state("hangs"))] {
        let text = metrics(&known(&picture), false);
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
        assert!(metrics(&known(&picture), true).ends_with("# EOF\n"));
    }
    let nothing = metrics(&Known::default(), false);
    assert!(nothing.contains("\nha_failover_up 0\n"), "{nothing}");
}

/// What is told of a state that lasts, after all was well.
fn notices(picture: &Picture) -> Vec<Notice> {
    let well = states()
        .into_iter()
        .find(|(name, _)| name == "well")
        .unwrap()
        .1;
    let second = Duration::from_secs(1);
    let mut teller = Teller::new(second, second);
    let begun = Instant::now();
    for at in 0..3 {
        assert_eq!(teller.look(begun + at * second, &well), []);
    }
    let mut all = Vec::new();
    for at in 3..9 {
        let notices = match known(picture).stale() {
            None => teller.look(begun + at * second, picture),
            Some(why) => teller
                .silence(begun + at * second, picture, &why)
                .into_iter()
                .collect(),
        };
        all.extend(notices);
    }
    all
}

#[test]
fn documents_are_as_their_schema_says() {
    for (_, picture) in states() {
        let notices = notices(&picture);
        let mut all: Vec<Value> = notices.iter().map(|notice| json!(notice)).collect();
        all.push(serde_json::from_str(&known(&picture).document).unwrap());
        schema::assert_fit(
            include_str!("../../tools/schema/failover-statusd.json"),
            &all,
        );
    }
}

#[test]
fn the_manual_page_has_every_option() {
    let page = include_str!("../../tools/man/failover-statusd.8");
    assert!(page.contains(".Sh EXIT STATUS") && page.contains(".Sh EXAMPLES"));
    let command = <crate::Cli as clap::CommandFactory>::command();
    for option in command.get_arguments().filter_map(clap::Arg::get_long) {
        assert!(page.contains(&format!(".It Fl Fl {option}")), "{option}");
    }
}

/// Compares the part of a page between two marks with what the code says, or writes it.
fn generated(page: &str, mark: &str, wanted: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs")
        .join(page);
    let text = std::fs::read_to_string(&file).unwrap();
    let [begin, end] = ["begin", "end"].map(|at| format!("<!-- {mark}: {at} -->\n"));
    let (head, rest) = text.split_once(&begin).unwrap();
    let (_, tail) = rest.split_once(&end).unwrap();
    let wanted = format!("{head}{begin}{wanted}{end}{tail}");
    if std::env::var_os("STATES_TABLE").is_some() {
        std::fs::write(&file, wanted).unwrap();
    } else {
        assert!(
            text == wanted,
            "docs/{page} is old: run this test with STATES_TABLE=write"
        );
    }
}

/// What a state says first, and what is wrong with it.
fn sentence(picture: &Picture) -> String {
    let of = &picture.stores[0].overview;
    let first = |text: &str| {
        let end = text.find([';', '(']).unwrap_or(text.len());
        let end = text[..end].find(". ").unwrap_or(end);
        text[..end].trim().trim_end_matches('.').to_owned()
    };
    let standby = of.summary.split_once("NO STANDBY: ");
    let said = picture.trouble.as_deref().into_iter();
    let said = said.chain([of.summary.as_str()]);
    let said = said.chain(standby.map(|(_, why)| why));
    let said: Vec<_> = said
        .chain(of.degraded.iter().map(String::as_str))
        .take(3)
        .map(first)
        .collect();
    said.join(". ").replace('|', "\\|")
}

/// The line of `failover watch` for the store, from the screens that its own test compares.
fn screen(state: &str) -> String {
    let file = format!("../tools/src/bin/failover/watch/screens/{state}.txt");
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    let text = std::fs::read_to_string(&file).unwrap();
    let row = text
        .lines()
        .find_map(|line| line.strip_prefix("> r"))
        .unwrap();
    let cells = row.split("  ").skip(1).map(str::trim);
    cells
        .filter(|cell| !cell.is_empty())
        .collect::<Vec<_>>()
        .join(" / ")
}

/// The metrics that have other values than when all is well.
fn moved(picture: &Picture) -> String {
    let calm = if picture.stores[0].facts.is_some() {
        "calm"
    } else {
        "well"
    };
    let calm = states()
        .into_iter()
        .find(|(name, _)| name == calm)
        .unwrap()
        .1;
    let calm = metrics(&known(&calm), false);
    let calm: BTreeSet<&str> = calm.lines().collect();
    let text = metrics(&known(picture), false);
    let moved = text.lines().filter(|line| {
        !line.starts_with('#') && !line.contains("age_seconds") && !calm.contains(line)
    });
    let names =
        moved.filter_map(|line| line.split(['{', ' ']).next()?.strip_prefix("ha_failover_"));
    let names: BTreeSet<_> = names.map(|name| format!("`{name}`")).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

/// Each fault of docs/internals/faults.md, and how people hear of it.
#[test]
fn the_table_of_what_is_told() {
    let page = include_str!("../../docs/internals/faults.md");
    let (_, rows) = page.split_once("\n|---|---|---|---|\n").unwrap();
    let rows: Vec<_> = rows
        .lines()
        .take_while(|line| line.starts_with('|'))
        .collect();
    assert_eq!(
        rows.len(),
        FAULTS.len(),
        "docs/internals/faults.md and FAULTS have a row for each fault"
    );
    for (row, (begin, ..)) in rows.iter().zip(FAULTS) {
        assert!(
            row.starts_with(&format!("| {begin}")),
            "FAULTS has {begin} for {row}"
        );
    }
    let mut table = String::from(
        "| fault | what is said | `failover watch` | metrics that move | alerts | notice |\n|---|---|---|---|---|---|\n",
    );
    let mut left: BTreeSet<_> = FAULTS
        .iter()
        .filter_map(|(.., told)| match told {
            Told::State(state) => Some(*state),
            _ => None,
        })
        .collect();
    for (name, picture) in states() {
        if picture.stores.len() != 1 || ["well", "calm", "scrub"].contains(&name.as_str()) {
            continue;
        }
        left.remove(name.as_str());
        let of = |told: &Told| matches!(told, Told::State(state) if *state == name);
        let faults: Vec<_> = FAULTS
            .iter()
            .filter(|(.., told)| of(told))
            .map(|(_, fault, _)| *fault)
            .collect();
        let faults = if faults.is_empty() {
            name.replace('-', " ")
        } else {
            faults.join("; ")
        };
        let (_, alerts) = ALERTS.iter().find(|(state, _)| *state == name).unwrap();
        let told: Vec<_> = notices(&picture)
            .iter()
            .map(|n| format!("{} ({})", n.event, n.severity))
            .collect();
        // People want it so, and know.
        assert!(
            name == "maintenance" || !told.is_empty(),
            "{name}: no notice tells of it"
        );
        let moved = moved(&picture);
        assert!(!moved.is_empty(), "{name}: no metric tells of it");
        assert!(!alerts.is_empty(), "{name}: no alert tells of it");
        let _ = writeln!(
            table,
            "| {faults} | {} | {} | {moved} | {} | {} |",
            sentence(&picture),
            screen(&name),
            alerts.join(", "),
            told.join(", "),
        );
    }
    assert!(left.is_empty(), "no such states: {left:?}");
    generated("monitoring.md", "states", &table);

    let mut table = String::from("| fault | who says it |\n|---|---|\n");
    for (_, fault, told) in FAULTS {
        let by = match told {
            Told::State(_) => continue,
            Told::Code(code) => {
                let code = ha_failover::Code::ALL
                    .iter()
                    .find(|c| c.to_string() == code)
                    .unwrap();
                format!("the command that meets it, before it does anything: [`{code}`](codes.md)")
            }
            Told::Says(by) => by.to_owned(),
            Told::Nothing => "nobody: it has no effect".to_owned(),
        };
        let _ = writeln!(table, "| {fault} | {by} |");
    }
    generated("monitoring.md", "other faults", &table);
}

/// All metrics that any state has, and all alerts.
#[test]
fn the_reference_of_metrics() {
    let mut all: BTreeMap<String, (String, String, BTreeSet<String>)> = BTreeMap::new();
    for (_, picture) in states() {
        let mut family = String::new();
        for line in metrics(&known(&picture), true).lines() {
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
    let mut table = String::from("| metric | type | labels | |\n|---|---|---|---|\n");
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
    generated("metrics.md", "metrics", &table);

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
    generated("metrics.md", "alerts", &table);
}

#[test]
fn what_lasts_is_told_once() {
    let states: BTreeMap<_, _> = states().into_iter().collect();
    let (well, nobody, split) = (
        &states["well"],
        &states["nobody-serves"],
        &states["split-brain"],
    );
    let begun = Instant::now();
    let at = |seconds| begun + Duration::from_secs(seconds);
    let events = |notices: Vec<Notice>| notices.iter().map(|n| n.event).collect::<Vec<_>>();
    let mut teller = Teller::new(Duration::from_secs(5), Duration::from_secs(60));
    assert_eq!(events(teller.look(at(0), well)), [""; 0]);
    assert_eq!(events(teller.look(at(6), well)), [""; 0]);
    // A planned move: nobody serves for a moment.
    assert_eq!(events(teller.look(at(7), nobody)), [""; 0]);
    let mut moved = well.clone();
    let nodes = &mut moved.stores[0].overview.nodes;
    let (one, two) = (nodes["node1"].clone(), nodes["node2"].clone());
    nodes.insert("node1".into(), two);
    nodes.insert("node2".into(), one);
    assert_eq!(events(teller.look(at(9), &moved)), [""; 0]);
    let told = teller.look(at(15), &moved);
    assert_eq!(
        (told[0].from.as_deref(), told[0].to.as_deref()),
        (Some("node1"), Some("node2"))
    );
    assert_eq!(events(told), ["moved"]);
    // What is critical does not wait behind it.
    assert_eq!(events(teller.look(at(16), nobody)), [""; 0]);
    assert_eq!(events(teller.look(at(21), nobody)), ["nobody-serves"]);
    // This one need not even last.
    assert_eq!(events(teller.look(at(22), split)), ["split-brain"]);
    // The rest waits, and is not forgotten.
    assert_eq!(events(teller.look(at(23), &moved)), [""; 0]);
    assert_eq!(events(teller.look(at(30), &moved)), [""; 0]);
    assert_eq!(events(teller.look(at(82), &moved)), ["well"]);
    assert_eq!(events(teller.look(at(200), &moved)), [""; 0]);
}

/// What is told when each picture is seen for so many seconds.
fn told(pictures: &[(&Picture, usize)]) -> Vec<Notice> {
    let mut teller = Teller::new(Duration::from_secs(5), Duration::from_secs(60));
    let (mut now, mut all) = (Instant::now(), Vec::new());
    for picture in pictures.iter().flat_map(|(p, seconds)| vec![*p; *seconds]) {
        now += Duration::from_secs(1);
        match &picture.trouble {
            None => all.extend(teller.look(now, picture)),
            Some(why) => all.extend(teller.silence(now, picture, why)),
        }
    }
    let documents: Vec<_> = all.iter().map(|notice| json!(notice)).collect();
    schema::assert_fit(
        include_str!("../../tools/schema/failover-statusd.json"),
        &documents,
    );
    all
}

fn events(notices: &[Notice]) -> Vec<&str> {
    notices.iter().map(|notice| notice.event).collect()
}

#[test]
fn a_takeover_is_a_move() {
    let mut taken = state("standby-lost");
    let nodes = &mut taken.stores[0].overview.nodes;
    let (one, two) = (nodes["node1"].clone(), nodes["node2"].clone());
    nodes.extend([("node1".into(), two), ("node2".into(), one)]);
    let all = told(&[
        (&state("well"), 10),
        (&state("owner-lost"), 20),
        (&taken, 10),
    ]);
    assert_eq!(events(&all), ["cannot-tell", "moved", "no-standby"]);
    let record = String::from_utf8(all[1].record()).unwrap();
    for field in [
        "MESSAGE_ID=7c1e52b09a6d4f38b4e7d2a5c8630401",
        "FAILOVER_FROM=node1",
        "FAILOVER_TO=node2",
    ] {
        assert!(record.lines().any(|line| line == field), "{record}");
    }
}

#[test]
fn an_operation_is_told_once_with_its_reason() {
    let calm = state("calm");
    let takeover = |outcome: Option<&str>| {
        let mut picture = calm.clone();
        let one = json!({"began": "now", "request": "takeover", "reason": "Ann: fire", "outcome": outcome});
        let figures = picture.stores[0].figures.as_mut().unwrap();
        figures
            .operations
            .last
            .push(serde_json::from_value(one).unwrap());
        picture
    };
    let (begun, undone) = (takeover(None), takeover(Some("undone")));
    let all = told(&[(&calm, 10), (&begun, 3), (&undone, 200)]);
    assert_eq!(events(&all), ["takeover-begun", "operation-failed"]);
    assert_eq!(all[1].reason.as_deref(), Some("Ann: fire"));
    assert_eq!(all[1].epoch, Some(2));
    assert_eq!(told(&[(&undone, 200)]), [], "from before the start");
    assert_eq!(
        told(&[(&state("well"), 9), (&undone, 99)]),
        [],
        "an upgrade"
    );
    assert_eq!(
        told(&[(&calm, 9), (&state("quorum-lost"), 2), (&calm, 9)]),
        []
    );
}

#[test]
fn ready_needs_the_engine() {
    for (name, status) in [("calm", 200), ("agent-dead", 503), ("agent-not-able", 503)] {
        let server = Server::new(
            tokio::sync::watch::channel(known(&state(name))).1,
            Vec::new(),
        );
        let request = hyper::Request::get("/readyz?verbose").body(()).unwrap();
        assert_eq!(server.answer(&request).status(), status, "{name}");
    }
}

#[test]
fn the_dashboard_asks_for_what_there_is() {
    let all: String = states()
        .iter()
        .map(|(_, p)| metrics(&known(p), false))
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
fn a_second_fault_is_told_and_a_counter_is_not() {
    let one = state("container-down");
    let [two, later] = [900, 80].map(|kib| {
        let mut picture = one.clone();
        picture.stores[0]
            .overview
            .degrade(format!("a resync runs, {kib} KiB left"));
        picture
    });
    let all = told(&[(&one, 100), (&two, 100), (&later, 100), (&one, 100)]);
    assert_eq!(events(&all), ["degraded", "degraded"]);
    assert_eq!(all[1].findings.len(), 2);
    assert_eq!(told(&[(&one, 100), (&two, 2), (&one, 100)]).len(), 1);
}

#[test]
fn what_comes_and_goes_is_no_flood() {
    let well = state("well");
    for (fault, wanted) in [
        ("hangs", ["no-news", "news-again"]),
        ("nobody-serves", ["nobody-serves", "well"]),
    ] {
        let fault = state(fault);
        let mut pictures = [(&well, 7), (&fault, 7)].repeat(4);
        pictures.push((&well, 100));
        assert_eq!(events(&told(&pictures)), wanted);
    }
}

#[test]
fn no_secret_of_an_address_is_logged() {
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
            Err(why) => assert!(!why.contains("secret"), "{why}"),
        }
    }
}

#[test]
fn an_old_picture_is_not_passed_off_as_new() {
    let mut old = known(&state("calm"));
    old.heard = Instant::now().checked_sub(Duration::from_secs(16));
    let text = metrics(&old, false);
    assert!(
        text.contains("ha_failover_up 0") && !text.contains("r0"),
        "{text}"
    );
    assert!(old.last_document().contains("\"trouble\":\"no news for"));
    let server = Server::new(tokio::sync::watch::channel(old).1, Vec::new());
    for path in ["/api/v1/status", "/readyz", "/resource/r0/serving"] {
        for method in ["GET", "HEAD", "OPTIONS"] {
            let request = hyper::Request::get(path).method(method).body(()).unwrap();
            assert_eq!(server.answer(&request).status(), 503, "{method} {path}");
        }
    }
}

#[test]
fn the_target_in_the_book_is_answered() {
    let page = include_str!("../../docs/operations/monitoring.md");
    let between = |begin, end| page.split_once(begin).unwrap().1.split(end).next().unwrap();
    let cli: crate::Cli = clap::Parser::parse_from(between("ExecStart=/", '\n').split(' '));
    assert!(!cli.listen.ip().is_loopback());
    let server = Server::new(tokio::sync::watch::channel(Known::default()).1, cli.host);
    let request = hyper::Request::get("/metrics").header("host", between("targets: [\"", '"'));
    assert_eq!(server.answer(&request.body(()).unwrap()).status(), 200);
}

#[test]
fn receivers_get_the_notice() {
    let states: BTreeMap<_, _> = states().into_iter().collect();
    let notice = notices(&states["split-brain"]).remove(0);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("told");
    let run = [
        "/bin/sh".to_owned(),
        "-c".into(),
        format!("echo \"$1\" >{0}; cat >>{0}", file.display()),
        "page".into(),
        "{event} of {resource} {other".into(),
    ];
    start(&run, &notice, Duration::from_secs(60)).unwrap();
    let told = std::fs::read_to_string(&file).unwrap();
    let (first, rest) = told.split_once('\n').unwrap();
    assert_eq!(first, "split-brain of r0 {other");
    assert_eq!(serde_json::from_str::<Value>(rest).unwrap(), json!(notice));
    let failed = [
        "/bin/sh".to_owned(),
        "-c".into(),
        "echo no >&2; exit 3".into(),
    ];
    let why = start(&failed, &notice, Duration::from_secs(60)).unwrap_err();
    assert!(why.contains("no") && why.contains('3'), "{why}");

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}/hook", listener.local_addr().unwrap());
    let hook = std::thread::spawn(move || {
        let mut bodies = Vec::new();
        for status in ["200 OK", "403 Forbidden"] {
            let (mut stream, _) = listener.accept().unwrap();
            let mut reader = BufReader::new(stream.try_clone().unwrap());
            let mut length = 0;
            loop {
                let mut line = String::new();
                reader.read_line(&mut line).unwrap();
                let line = line.trim().to_ascii_lowercase();
                if let Some(value) = line.strip_prefix("content-length: ") {
                    length = value.parse().unwrap();
                }
                if line.is_empty() {
                    break;
                }
            }
            let mut body = vec![0; length];
            reader.read_exact(&mut body).unwrap();
            bodies.push(serde_json::from_slice::<Value>(&body).unwrap());
            let answer =
                format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            stream.write_all(answer.as_bytes()).unwrap();
        }
        bodies
    });
    post(&address, &notice, Duration::from_secs(60)).unwrap();
    let why = post(&address, &notice, Duration::from_secs(60)).unwrap_err();
    assert!(why.contains("403"), "{why}");
    assert_eq!(hook.join().unwrap(), [json!(notice), json!(notice)]);
}

#[test]
fn a_wrong_file_of_receivers_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("notify.toml");
    assert!(
        Config::load(&file).unwrap().notify.is_empty(),
        "none is no error"
    );
    for (text, part) in [
        ("[[notify]]\n", "either `run` or `webhook`"),
        ("[[notify]]\nrun = ['page']\n", "whole path of page"),
        ("[[notify]]\nrun = []\n", "names no program"),
        ("[[notify]]\nwebhook = 'chat'\n", "no address of the web"),
        (
            "[[notify]]\nrun = ['/bin/x']\nevents = ['up']\n",
            "there is no event up",
        ),
        ("after = '5 parsecs'\n", "line 1, column 9"),
        ("afer = '5s'\n", "afer"),
    ] {
        std::fs::write(&file, text).unwrap();
        let why = Config::load(&file).unwrap_err();
        assert!(why.contains(part) && why.contains("notify.toml"), "{why}");
    }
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
fn pages_say_what_is_wrong_and_escape_it() {
    for (name, mut picture) in states() {
        if let Some(store) = picture.stores.first_mut() {
            store
                .overview
                .degraded
                .push("<script>alert(1)</script>".into());
        }
        let page = page(&known(&picture)).into_string();
        assert!(!page.contains("<script>alert"), "{name}");
        for store in &picture.stores {
            assert!(
                page.contains(&format!("store-{}", store.overview.resource)),
                "{name}"
            );
        }
        if let Some(trouble) = &picture.trouble {
            let begin: String = trouble
                .chars()
                .take_while(|c| c.is_alphanumeric() || *c == ' ')
                .collect();
            assert!(page.contains(&begin), "{name}: {page}");
        }
    }
    let page = page(&Known::default()).into_string();
    assert!(page.contains("nothing is known yet"), "{page}");
}
