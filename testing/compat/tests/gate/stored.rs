//! Opens the files that each release wrote with the current libraries, and checks that no value is lost.

use std::error::Error;
use std::path::Path;

use ha_core::model::records::ledger::OwnerRecord;
use ha_failover::journal::{Entry, Journal};
use ha_failover::watch::Snapshot;
use ha_failover::{Maintenance, Placement};
use ha_node::state::ledger::StateDir;
use serde_json::{Map, Value, json};

use crate::build::{assert_no_breaks, frozen, host_sh, read, read_json, releases, releases_since};

/// The paths at which `opened` lacks a value of `stored`.
pub(crate) fn lost(path: &str, stored: &Value, opened: &Value) -> Vec<String> {
    match stored {
        Value::Object(fields) if opened.is_object() => fields
            .iter()
            // 0.1 wrote this field, and 0.2 drops it on purpose.
            .filter(|(name, _)| *name != "tombstone")
            .flat_map(|(name, field)| match opened.get(name) {
                Some(opened) => lost(&format!("{path}.{name}"), field, opened),
                None => vec![format!("{path}.{name}: is missing")],
            })
            .collect(),
        Value::Array(items)
            if opened
                .as_array()
                .is_some_and(|all| all.len() == items.len()) =>
        {
            (0..items.len())
                .flat_map(|n| lost(&format!("{path}[{n}]"), &items[n], &opened[n]))
                .collect()
        }
        // The arguments of a health check may be passwords, and are masked on reading.
        _ if path.contains(".ready.exec[") && opened == "***" => Vec::new(),
        _ if stored == opened => Vec::new(),
        _ => vec![format!("{path}: {stored} became {opened}")],
    }
}

/// Copies the typed fields into a default value. Ledgers and store records keep fields that they do not know, so a
/// plain round trip would hide a renamed field.
macro_rules! typed_fields {
    ($from:expr, $into:expr, $($field:ident),+) => {{
        let (from, mut into) = ($from, $into);
        $(into.$field = from.$field;)+
        json!(into)
    }};
}

fn breaks(dir: &Path) -> Result<Vec<String>, Box<dyn Error>> {
    let placement = Placement::load(dir.join("placement.toml"))?;
    let stored = read_json(dir.join("store/.ha-failover/owner.json"));
    let digest = json!(placement.resource("r0")?.digest());
    let mut breaks = lost("digest", &stored["placement_digest"], &digest);

    let record = ha_node::state::owner::read(&dir.join("store"))?.ok_or("no store record")?;
    let empty = OwnerRecord::new("", 0, Value::Null);
    let opened = typed_fields!(
        record,
        empty,
        version,
        owner,
        epoch,
        fsid,
        placement_digest,
        placement,
        reason
    );
    breaks.extend(lost("store record", &stored, &opened));

    for node in testkit::BOTH {
        let state = StateDir::at(&dir.join(node), "r0");
        let opened = typed_fields!(
            state.ledger()?,
            ha_core::model::records::ledger::Ledger::default(),
            version,
            epoch,
            owner,
            serving,
            fsid,
            claimed_in,
            current,
            outdated,
            backing
        );
        breaks.extend(lost(
            "ledger",
            &read_json(state.path().join("ledger.json")),
            &opened,
        ));

        let records = Journal::in_dir(state.path()).read()?.records;
        let lines = read(state.path().join("journal.jsonl"));
        assert!(!lines.is_empty());
        for (n, line) in lines.lines().enumerate() {
            let known = records
                .get(n)
                .filter(|record| !matches!(record.entry, Entry::Other(_)));
            let mut stored: Map<String, Value> = serde_json::from_str(line)?;
            // Tells the reader that the line has no secrets. It is not part of the record.
            stored.remove("redacted");
            breaks.extend(lost(
                &format!("journal of {node}:{}", n + 1),
                &stored.into(),
                &json!(known),
            ));
        }
    }
    Ok(breaks)
}

#[test]
fn released_state_files_are_read_without_losing_a_field() {
    for version in releases() {
        assert_no_breaks(version, &breaks(&frozen(version).join("stored")).unwrap());
    }
    for version in releases_since("0.2") {
        let dir = frozen(version).join("stored/node2");
        let opened = json!(Maintenance::read(&dir).unwrap());
        assert_no_breaks(
            version,
            &lost(
                "maintenance",
                &read_json(dir.join("maintenance.json")),
                &opened,
            ),
        );
    }
}

/// Covers `facts` and `figures`, which the schemas leave open.
#[test]
fn released_watch_recording_is_read_without_losing_a_field() {
    for version in releases_since("0.2") {
        let stored = read_json(frozen(version).join("stored/watch.json"));
        assert!(stored["stores"][0]["facts"].is_object());
        let opened: Snapshot = serde_json::from_value(stored.clone()).unwrap();
        assert_no_breaks(version, &lost("recording", &stored, &json!(opened)));
    }
}

#[test]
fn gate_detects_a_changed_state_file_format() {
    for (file, from, to, expected) in [
        ("placement.toml", "stop_deadline = \"10s\"", "", "digest"),
        (
            "node1/r0/ledger.json",
            "\"fsid\"",
            "\"renamed\"",
            "ledger.renamed",
        ),
        (
            "store/.ha-failover/owner.json",
            "\"fsid\"",
            "\"renamed\"",
            "store record.renamed",
        ),
        (
            "node1/r0/journal.jsonl",
            "\"demote\"",
            "\"renamed\"",
            "journal",
        ),
        (
            "node1/r0/journal.jsonl",
            "\"note\"",
            "\"renamed\"",
            "journal",
        ),
    ] {
        let copy = tempfile::tempdir().unwrap();
        host_sh(
            r#"cp -r "$1/." "$2""#,
            &[&frozen("0.2/stored"), copy.path()],
        );
        let path = copy.path().join(file);
        std::fs::write(&path, read(&path).replace(from, to)).unwrap();
        let found = breaks(copy.path()).unwrap();
        assert!(
            found.iter().any(|line| line.starts_with(expected)),
            "{file}: {from}: {found:#?}"
        );
    }
}
