//! Crates and features, exit statuses, codes, metrics, alerts, routes and the OCF agent, one fact per line of `interface.txt`.
//!
//! The same function describes a release and the current build. Lines may be added, but none may disappear.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::build::{Build, assert_no_breaks, frozen, last_release, read};
use crate::statusd;

const REFERENCE: [&str; 1] = ["docs/reference"];

pub(crate) fn describe(build: &Build) -> BTreeSet<String> {
    let mut lines = statusd::describe(
        build,
        &read(frozen(last_release()).join("stored/watch.json")),
    );
    for command in [
        "failover",
        "failover status",
        "failover-agent",
        "backup",
        "doctor",
    ] {
        let mut help = build.stdout(&format!("{command} --help"));
        if help.contains("help all") {
            help = build.stdout(&format!("{command} help all"));
        }
        let section = help
            .lines()
            .skip_while(|line| !line.starts_with("Exit status"));
        let statuses =
            section.filter_map(|line| line.trim().split_once("  ")?.0.parse::<u8>().ok());
        lines.extend(statuses.map(|status| format!("exit {command} {status}")));
    }
    // Other tests keep these two tables equal to the code.
    for row in rows(&build.source_file(&REFERENCE, "codes.md")) {
        lines.insert(format!("code {}", row[0]));
    }
    for row in rows(&build.source_file(&REFERENCE, "metrics.md")) {
        lines.insert(format!("metric {} {} {{{}}}", row[0], row[1], row[2]));
    }
    for line in build
        .source_file(&["failover/statusd"], "alerts.yml")
        .lines()
    {
        lines.extend(
            line.split_once("- alert: ")
                .map(|(_, name)| format!("alert {name}")),
        );
    }
    for line in build.stdout("failover ocf meta-data").lines() {
        if let Some((kind @ ("<parameter" | "<action"), rest)) = line.trim().split_once(" name=\"")
        {
            lines.insert(format!(
                "ocf {} {}",
                &kind[1..],
                rest.split('"').next().unwrap()
            ));
        }
    }
    lines.extend(crates(build));
    lines
}

/// The name and the features of each library, which a dependency by git URL names.
fn crates(build: &Build) -> Vec<String> {
    let manifest = |folder: &str| -> toml::Table {
        read(build.source.join(folder).join("Cargo.toml"))
            .parse()
            .unwrap()
    };
    let workspace = manifest(".");
    let dependencies = workspace["workspace"]["dependencies"].as_table().unwrap();
    let folders = dependencies
        .values()
        .filter_map(|one| one.get("path")?.as_str());
    let mut lines = Vec::new();
    for folder in folders.chain(["failover/tools"]) {
        let manifest = manifest(folder);
        let name = manifest["package"]["name"].as_str().unwrap();
        lines.push(format!("crate {name}"));
        let features = manifest.get("features").and_then(toml::Value::as_table);
        let features = features.into_iter().flat_map(toml::Table::keys);
        let stable = features.filter(|feature| !feature.starts_with("unstable-"));
        lines.extend(stable.map(|feature| format!("feature {name}/{feature}")));
    }
    lines
}

/// The cells of the table rows that start with a name in code style.
fn rows(page: &str) -> impl Iterator<Item = Vec<String>> {
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
    rows.map(|row| {
        row.split('|')
            .map(|cell| cell.trim().replace('`', ""))
            .collect()
    })
}

/// Adds the path and type of every field of a document.
pub(crate) fn describe_fields(path: &str, value: &Value, lines: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                describe_fields(&format!("{path}.{name}"), field, lines);
            }
        }
        Value::Array(items) => {
            for item in items {
                describe_fields(&format!("{path}[]"), item, lines);
            }
        }
        scalar => {
            lines.insert(format!("{path} {}", crate::schema::type_of(scalar)));
        }
    }
}

pub(crate) fn missing(released: &str, current: &BTreeSet<String>) -> Vec<String> {
    assert!(!released.is_empty());
    let lines = released.lines().filter(|line| !current.contains(*line));
    lines.map(str::to_owned).collect()
}

#[test]
fn released_crates_codes_metrics_and_routes_still_exist() {
    let released = read(frozen(last_release()).join("interface.txt"));
    let current = describe(&Build::current());
    assert_no_breaks(last_release(), &missing(&released, &current));
}

#[test]
fn gate_detects_a_changed_interface_line_of_each_kind() {
    let released = read(frozen(last_release()).join("interface.txt"));
    let current = describe(&Build::current());
    for (from, to) in [
        ("crate ha-admin", "crate admin"),
        ("feature ha-agent/dlopen", "feature ha-agent/dynamic"),
        ("exit backup 6", "exit backup 7"),
        ("code no-disk", "code diskless"),
        (
            "metric ha_failover_epoch gauge",
            "metric ha_failover_epoch counter",
        ),
        (
            "series ha_failover_epoch{resource=",
            "series ha_failover_epoch{store=",
        ),
        ("alert SplitBrain", "alert Diverged"),
        ("route /livez 200", "route /livez 404"),
        ("ocf action promote", "ocf action master"),
    ] {
        let changed = current.iter().map(|line| line.replace(from, to)).collect();
        let breaks = missing(&released, &changed);
        assert!(breaks.iter().any(|line| line.starts_with(from)), "{from}");
    }
}
