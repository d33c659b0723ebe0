#![allow(clippy::unwrap_used, reason = "tests")]
use super::*;
use ha_core::model::action::Action;
use serde_json::json;
use std::os::unix::fs::MetadataExt;

/// Written by version 0.1.0.
const OLD: &str = r#"{"op":"20261101T100000Z-77","mono_ms":1,"wall":"2026-11-01T10:00:00.000Z","entry":"begin","plan":{"request":{"request":"takeover","attest":"Ann: pulled both cords","declare_data_current":null,"promote_unfenced":null,"peer_power":null},"resource":"r0","node":"node1","evidence":"node2","findings":[],"steps":[{"action":{"do":"promote-fenced"},"deadline_ms":30000,"predicted_ms":616,"in_gap":true,"optional":false}],"undo":[{"action":{"do":"demote"},"deadline_ms":15000,"once_begun":0}],"running":["app","db"],"resumes":null,"boot_id":"b"},"evidence":{"node":"node2","proof":{"kind":"attested","text":"Ann: pulled both cords"}},"pid":77}
{"op":"20261101T100000Z-77","mono_ms":2,"wall":"2026-11-01T10:00:01.000Z","entry":"intent","n":1,"action":{"do":"promote-fenced"}}
{"op":"20261101T100000Z-77","mono_ms":3,"wall":"2026-11-01T10:00:02.000Z","entry":"result","n":1,"outcome":"failed","ms":5,"note":"no"}
{"op":"20261101T100000Z-77","mono_ms":4,"wall":"2026-11-01T10:00:02.000Z","entry":"intent","n":1,"action":{"do":"demote"},"undo":true}
"#;

fn record(op: &str, entry: Entry) -> Record {
    Record {
        op: op.into(),
        mono_ms: 1,
        wall: "then".into(),
        entry,
    }
}

fn begin_of(request: &str) -> Entry {
    Entry::Begin {
        plan: json!({"request": {"request": request}, "running": ["app"]}),
        evidence: None,
        reason: None,
        pid: 1,
    }
}

fn begin() -> Entry {
    begin_of("stop")
}

fn intent() -> Entry {
    Entry::Intent {
        n: 1,
        action: Action::Demote,
        undo: false,
    }
}

fn end() -> Entry {
    Entry::End {
        outcome: "done".into(),
    }
}

fn open_in(records: &[(&str, Entry)]) -> Option<OpenOperation> {
    let records: Vec<_> = records
        .iter()
        .map(|(op, entry)| record(op, entry.clone()))
        .collect();
    open_operation(&records)
}

#[test]
fn journal_of_an_older_release_is_read_and_serialized_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(FILE), OLD).unwrap();
    let journal = Journal::in_dir(dir.path());
    let all = journal.read().unwrap();
    assert_eq!(
        (all.records.len(), &all.torn[..], &all.unreadable[..]),
        (4, &[][..], &[][..])
    );
    let open = journal.open_operation().unwrap().unwrap();
    assert_eq!(open.request, "takeover");
    assert_eq!(open.id, "20261101T100000Z-77");
    assert_eq!(open.before.running, ["app", "db"]);
    assert_eq!(open.last.as_deref(), Some("undo demote (result unknown)"));
    // It is also written unchanged.
    for (line, record) in OLD.lines().zip(&all.records) {
        let was: Value = serde_json::from_str(line).unwrap();
        assert_eq!(serde_json::to_value(record).unwrap(), was);
    }
}

#[test]
fn history_names_the_source_and_target_node_of_a_move() {
    let begin = |steps: Value, evidence: Value| Entry::Begin {
        plan: json!({"request": {"request": "x"}, "node": "node1", "steps": steps}),
        evidence: Some(evidence).filter(|e| !e.is_null()),
        reason: None,
        pid: 1,
    };
    let step = |name: &str| json!([{"action": {"do": name, "node": "node2"}}]);
    let off = json!([{"node": "node2"}, {"node": "node3"}]);
    for (entry, expected) in [
        (
            begin(step("await-peer-secondary"), Value::Null),
            "then  x from node2 to node1: interrupted",
        ),
        (
            begin(step("await-peer-primary"), Value::Null),
            "then  x from node1 to node2: interrupted",
        ),
        (
            begin(step("promote-fenced"), off),
            "then  x from node2 to node1: interrupted\n    node2 was confirmed off\n    node3 was confirmed off",
        ),
        (begin(step("mount"), Value::Null), "then  x: interrupted"),
    ] {
        let all = history(&[record("a", entry)]);
        assert_eq!(all[0].to_string(), expected);
    }
}

#[test]
fn record_with_an_unknown_action_is_preserved() {
    let text = r#"{"op":"a","mono_ms":1,"wall":"then","entry":"intent","n":1,"action":{"do":"fly","to":"x"}}"#;
    let read: Record = serde_json::from_str(text).unwrap();
    assert!(matches!(read.entry, Entry::Other(_)), "{read:?}");
    let was: Value = serde_json::from_str(text).unwrap();
    assert_eq!(serde_json::to_value(&read).unwrap(), was);
    let open = open_operation(&[record("a", begin()), read]).unwrap();
    assert_eq!(open.last.as_deref(), Some("fly (result unknown)"));
}

#[test]
fn interrupted_stop_with_fail_held_writes_keeps_its_request_name() {
    let accept = ha_core::model::evidence::Attestation::new("the test: node2 serves").unwrap();
    let request = ha_core::model::request::Request::stop_failing_writes(accept);
    let mut begin = begin();
    if let Entry::Begin { plan, .. } = &mut begin {
        plan["request"] = serde_json::to_value(&request).unwrap();
    }
    let open = open_in(&[("a", begin)]).unwrap();
    assert_eq!(open.request, request.name());
}

#[test]
fn open_operation_ignores_the_records_of_other_operations() {
    let last = |records: &[(&str, Entry)]| open_in(records).map(|open| open.last);
    // The end of another operation with the same id does not end it.
    let reused = [
        ("a", begin()),
        ("a", begin_of("up")),
        ("a", intent()),
        ("a", end()),
    ];
    assert_eq!(last(&reused), Some(None));
    // An operation in between is not part of it.
    let between = [
        ("a", begin()),
        ("b", begin_of("up")),
        ("b", intent()),
        ("b", end()),
    ];
    assert_eq!(last(&between), Some(None));
    // It is ended later, when nothing is left to do.
    let closed = [&between[..], &[("a", end())]].concat();
    assert_eq!(last(&closed), None);
    // The newest one counts, and it has ended.
    let newest = [("a", begin()), ("b", begin()), ("b", end())];
    assert_eq!(last(&newest), None);
    // An undone operation has also repaired what the first one left half done,
    // unless it continued that one.
    let undone = |earlier: &str| {
        let outcome = "undone".to_owned();
        let records = [
            ("a", begin_of(earlier)),
            ("b", begin_of("release")),
            ("b", Entry::End { outcome }),
        ];
        open_in(&records).map(|open| open.request)
    };
    assert_eq!(undone("handover").as_deref(), Some("handover"));
    assert_eq!(undone("stop"), None);
}

#[test]
fn disconnect_by_an_unfinished_operation_is_remembered_until_any_operation_connects() {
    let act = |action: Action| Entry::Intent {
        n: 1,
        action,
        undo: false,
    };
    let cut = |records: &[(&str, Entry)]| open_in(records).unwrap().before.disconnected;
    let mut records = vec![("a", begin_of("takeover"))];
    assert!(!cut(&records));
    records.push((
        "a",
        act(serde_json::from_value(json!({"do": "disconnect", "from": []})).unwrap()),
    ));
    assert!(cut(&records));
    // A disconnect by another operation does not count as this one's; a connect
    // counts whoever did it.
    records.extend([
        ("b", begin_of("up")),
        ("b", act(Action::Connect)),
        ("b", end()),
    ]);
    assert!(!cut(&records));
    records.push(("c", begin_of("down")));
    records.push((
        "c",
        act(serde_json::from_value(json!({"do": "disconnect", "from": []})).unwrap()),
    ));
    assert!(!cut(&records));
    // An operation that continues another one knows what that one did.
    let plan =
        json!({"request": {"request": "takeover"}, "was_primary": false, "disconnected": true});
    let again = Entry::Begin {
        plan,
        evidence: None,
        reason: None,
        pid: 2,
    };
    records.push(("d", again));
    assert!(cut(&records));
    records.push(("d", act(Action::Connect)));
    assert!(!cut(&records));
}

// Fault 56: a torn or damaged line in the journal, a ledger or store record of a newer version | written like that | a
//   torn line is ignored; damage is reported; the newer file is refused and not changed
#[test]
fn torn_last_line_loses_no_earlier_or_later_record() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE);
    let mut journal = Journal::in_dir(dir.path());
    assert_eq!(journal.open_operation().unwrap(), None);
    journal.append(&record("a", begin())).unwrap();
    journal.append(&record("a", intent())).unwrap();
    let whole = fs::read(&path).unwrap();
    let line = line(&record("a", intent()));
    // Cut at any place; the last variant lacks only the line break.
    for cut in 1..line.len() {
        for zeros in [0, 3] {
            let complete = cut == line.len() - 1;
            if complete && zeros > 0 {
                continue;
            }
            fs::write(&path, [&whole[..], &line[..cut], &vec![0; zeros]].concat()).unwrap();
            let all = Journal::in_dir(dir.path()).read().unwrap();
            // A cut after an inner bracket looks like damage until it is
            // closed.
            let torn = all.torn.len() + all.unreadable.len();
            assert_eq!(torn, usize::from(!complete), "{cut}: {all:?}");

            let mut again = Journal::in_dir(dir.path());
            let open = again.open_operation().unwrap().unwrap();
            assert_eq!(open.last.as_deref(), Some("demote (result unknown)"));
            assert_eq!(open.before.running, ["app"]);
            again.append(&record("a", end())).unwrap();
            let all = again.read().unwrap();
            assert_eq!(all.records.len(), 3 + usize::from(complete));
            assert_eq!(all.torn.len(), usize::from(!complete), "{cut}: {all:?}");
            assert_eq!(all.unreadable, [], "{cut}");
            assert_eq!(again.open_operation().unwrap(), None);
        }
    }
}

// Fault 56
#[test]
fn damaged_line_is_reported_with_its_path_and_line_number() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE);
    let mut journal = Journal::in_dir(dir.path());
    for entry in [begin(), intent(), end()] {
        journal.append(&record("a", entry)).unwrap();
    }
    let text = fs::read_to_string(&path).unwrap();
    fs::write(
        &path,
        text.replacen("\"entry\":\"intent", "\"entry\"intent", 1),
    )
    .unwrap();
    let all = journal.read().unwrap();
    assert_eq!(all.records.len(), 2);
    assert_eq!(all.torn, []);
    let lines: Vec<_> = all.unreadable.iter().map(ToString::to_string).collect();
    assert_eq!(lines, [format!("{}:2", path.display())]);
}

#[test]
fn rotation_keeps_the_open_operation() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = Journal::in_dir(dir.path());
    journal.limit = 400;
    journal.append(&record("open", begin())).unwrap();
    journal.append(&record("open", intent())).unwrap();
    for n in 0..100 {
        let op = format!("up-{n}");
        for entry in [begin_of("up"), intent(), end()] {
            journal.append(&record(&op, entry)).unwrap();
        }
        let mut other = Journal::in_dir(dir.path());
        let open = other.open_operation().unwrap().unwrap();
        assert_eq!(open.id, "open", "after {n}");
        assert_eq!(
            open.last.as_deref(),
            Some("demote (result unknown)"),
            "after {n}"
        );
        // Another process continues with the same files.
        other.limit = 400;
        journal = other;
    }
    let mut names: Vec<_> = fs::read_dir(dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    assert_eq!(
        names,
        [
            FILE.to_owned(),
            format!("{FILE}.1"),
            format!("{FILE}.2"),
            format!("{FILE}.3")
        ]
    );
    for name in &names {
        let size = fs::metadata(dir.path().join(name)).unwrap().len();
        assert!(size < 4 * 400, "{name} has {size} bytes");
    }
    let all = journal.read().unwrap();
    assert_eq!((&all.torn[..], &all.unreadable[..]), (&[][..], &[][..]));
    // In the order in which they were written.
    let ops: Vec<_> = all
        .records
        .iter()
        .map(|r| &r.op)
        .filter(|op| *op != "open")
        .collect();
    let last = ops.last().unwrap();
    assert_eq!(*last, "up-99");
    assert!(
        ops.windows(2)
            .all(|w| w[0].len() < w[1].len() || w[0] <= w[1]),
        "{ops:?}"
    );
    journal.append(&record("open", end())).unwrap();
    assert_eq!(journal.open_operation().unwrap(), None);
}

#[test]
fn file_is_private_and_is_not_written_through_a_symlink() {
    let dir = tempfile::tempdir().unwrap();
    let victim = dir.path().join("victim");
    fs::write(&victim, "precious").unwrap();
    std::os::unix::fs::symlink(&victim, dir.path().join(FILE)).unwrap();
    let mut journal = Journal::in_dir(dir.path());
    let error = journal.append(&record("a", begin())).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::State);
    assert!(error.hint().is_some());
    assert_eq!(fs::read(&victim).unwrap(), b"precious");
    fs::remove_file(dir.path().join(FILE)).unwrap();
    journal.append(&record("a", begin())).unwrap();
    let mode = fs::metadata(dir.path().join(FILE)).unwrap().mode();
    assert_eq!(mode & 0o7777, 0o600);
}

#[test]
fn journal_truncated_at_any_byte_yields_all_complete_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = Journal::in_dir(dir.path());
    journal.append(&record("a", begin())).unwrap();
    journal.append(&record("a", end())).unwrap();
    let whole = fs::read(dir.path().join(FILE)).unwrap();
    for cut in 0..whole.len() {
        fs::write(dir.path().join(FILE), &whole[..cut]).unwrap();
        let all = Journal::in_dir(dir.path()).read().unwrap();
        // A record counts as soon as its last bracket is written, and nothing
        // else is lost.
        let ends = whole.iter().enumerate().filter(|(_, b)| **b == b'\n');
        let complete = ends.filter(|(end, _)| *end <= cut).count();
        assert_eq!(all.records.len(), complete, "{cut}");
        let last = whole[..cut].iter().rposition(|b| *b == b'\n');
        let rest = &whole[last.map_or(0, |at| at + 1)..cut];
        let whole_record = cut < whole.len() && whole[cut] == b'\n';
        let cut_short = usize::from(!rest.is_empty() && !whole_record);
        assert_eq!(all.torn.len() + all.unreadable.len(), cut_short, "{cut}");
    }
}

#[test]
fn step_number_zero_does_not_break_history_or_open_operation() {
    let mut wrong = intent();
    if let Entry::Intent { n, .. } = &mut wrong {
        *n = 0;
    }
    let result = Entry::Result {
        n: 0,
        outcome: "failed".into(),
        ms: 1,
        note: Some("evil\x1b[2J".into()),
        undo: false,
    };
    let records = [begin(), wrong, result].map(|entry| record("a", entry));
    let past = history(&records);
    assert_eq!(past.len(), 1);
    assert!(past[0].to_string().contains(r"failed: evil\x1b[2J"));
    assert!(open_operation(&records).is_some());
}

#[test]
fn record_with_duplicate_keys_or_extreme_numbers_round_trips() {
    for entry in [
        r#""entry":"end","outcome":"failed","outcome":"done""#,
        r#""entry":"later","a":2.638344616030823e-256,"b":123456789012345678901234567"#,
    ] {
        let text = format!(r#"{{"op":"a","mono_ms":1,"wall":"then",{entry}}}"#);
        let record = parse(text.as_bytes()).unwrap();
        assert_eq!(parse(&line(&record)), Some(record));
    }
}

#[track_caller]
fn assert_hidden(value: impl std::fmt::Debug) {
    let text = format!("{value:?}");
    assert!(!text.contains("HUSH"), "{text}");
}

/// The ways in which release 0.2.0 quotes a secret.
const OLD_MESSAGES: [&str; 9] = [
    "fence agent `/power off {node} -p HUSH` did not switch node1 off: exit status 1; it said: bad HUSH",
    "node1 was on, switched off by /power off node1 -p HUSH, reads back off",
    "plan\n   0. prove that node3 is off: `/power status node3 -p a`HUSH`\n   1. promote",
    "container db: `mysqladmin -pHUSH ping` did not succeed within 3 s",
    r#"another placement (fence.off[4]: "HUSH \" there" here, "HUSH" there; volume: 0 here, 1 there)"#,
    r#"containers[1]: null here, {"ready":{"exec":["x","HUSH"]}} there"#,
    r#"automatic: null here, {"endpoints":["http://a:HUSH@b","http://a:HUSH@c"]} there"#,
    r#"placement /etc/p.toml:3:7: invalid type: string "HUSH", expected a sequence: `off = "HUSH"`"#,
    "etcd at http://ann:HUSH@host: no answer",
];

#[test]
fn secrets_in_an_old_journal_are_masked_when_read_and_removed_at_the_next_append() {
    let dir = tempfile::tempdir().unwrap();
    let begin = json!({
        "op": "a", "mono_ms": 1, "wall": "w", "entry": "begin", "pid": 1,
        "plan": {"request": {"request": "takeover", "fencer": "/power HUSH {node}"},
                 "evidence": [{"node": "node1", "from": "`/power off node1 HUSH`, then read back"}]},
        "evidence": {"node": "node1", "proof": {"agent": "/power off node1 HUSH"}},
    });
    let result = |note| json!({"op": "a", "mono_ms": 2, "wall": "w", "entry": "result", "n": 1, "outcome": "failed", "ms": 1, "note": note});
    let results = OLD_MESSAGES.map(|note| result(note).to_string()).join("\n");
    let files = ["journal.jsonl", "journal.jsonl.1"].map(|name| dir.path().join(name));
    for file in &files {
        fs::write(
            file,
            format!("{begin}\n{results}\n{{\"agent\":\"/power HUSH"),
        )
        .unwrap();
    }
    let mut journal = Journal::in_dir(dir.path());
    let old = journal.read().unwrap();
    assert_eq!((old.records.len(), old.torn.len()), (20, 2));
    assert_hidden(&old);
    assert!(format!("{old:?}").contains("`/power off node1 ***`, then read back"));
    let end = json!({"op": "a", "mono_ms": 3, "wall": "w", "entry": "end", "outcome": "done"});
    let new = [result("exit status 1; it said: login denied"), end]
        .map(|r| serde_json::from_value(r).unwrap());
    for record in &new {
        journal.append(record).unwrap();
    }
    assert_hidden(files.map(|file| fs::read_to_string(file).unwrap()));
    let all = journal.read().unwrap();
    assert_eq!(
        (all.records, all.torn),
        ([&old.records[..], &new].concat(), old.torn)
    );
}

/// Appends an operation without an end, or with one.
fn append_operation(journal: &mut Journal, op: &str, request: &str, ends: bool) {
    let entries = [begin_of(request), intent(), end()];
    for entry in entries.into_iter().take(2 + usize::from(ends)) {
        journal.append(&record(op, entry)).unwrap();
    }
}

#[test]
fn a_plan_reads_only_the_records_since_no_operation_was_open() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = Journal::in_dir(dir.path());
    journal.limit = 1;
    let unsettled = |journal: &Journal| journal.read_unsettled().unwrap().records.len();
    append_operation(&mut journal, "a", "stop", true);
    append_operation(&mut journal, "b", "up", true);
    assert_eq!(unsettled(&journal), 0);

    append_operation(&mut journal, "c", "stop", false);
    append_operation(&mut journal, "d", "up", true);
    assert_eq!(unsettled(&journal), 5);
    assert_eq!(journal.open_operation().unwrap().unwrap().id, "c");

    append_operation(&mut journal, "e", "stop", true);
    assert_eq!(unsettled(&journal), 0);
}

#[test]
fn the_latest_history_has_only_as_many_operations_as_are_needed() {
    let dir = tempfile::tempdir().unwrap();
    let operation =
        |n: usize| [begin(), intent(), end()].map(|it| line(&record(&n.to_string(), it)));
    let lines = Vec::from_iter((0..2000).flat_map(operation));
    fs::write(dir.path().join("journal.jsonl.1"), lines[..5990].concat()).unwrap();
    fs::write(dir.path().join(FILE), lines[5990..].concat()).unwrap();
    let journal = Journal::in_dir(dir.path());
    let all = history(&journal.read().unwrap().records);
    let latest = journal.latest_history(|latest| latest.len() >= 10).unwrap();
    assert!((10..200).contains(&latest.len()) && all.ends_with(&latest));
    assert_eq!(journal.latest_history(|_| false).unwrap(), all);
}
