//! The conventions that this crate shares with drbd-nl and btrfs-ops; needs no test node.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use lxc_rs::*;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use tracing::{Level, span};

const LONG: Duration = Duration::from_secs(60);

macro_rules! assert_bounds {
    ($bound:path: $($type:ty),* $(,)?) => {
        const _: () = {
            const fn has<T: $bound + Send + 'static>() {}
            $(has::<$type>();)*
        };
    };
}

assert_bounds!(Send: CreateSpec<'static>);
assert_bounds!(Sync:
    AsyncContainer, AttachChild, Console, Container, Error, Foreground<'static>, Listed, LxcPath,
    Outcome<State>, PreparedCall, StateEvents, StateStream, ToStart,
);
assert_bounds!(Clone:
    AttachCommand, AttachOutput, Autostart, Backing, Change, ChangeKind, CloneOptions,
    ConfigChecker, ConfigFile, ContainerName, ContainerSummary, CpuStats, ErrorKind, Expanded,
    Finding, IdMap, IoStats, Item<'static>, LogLevel, LogLine, LxcPath, MemoryStats, Mount,
    Namespace, NetworkStats, Outcome<State>, partial::Partial, Problem, RestoreOptions, Rootfs,
    Snapshot, SnapshotOptions, StartOptions, State, StateEvent, Stats, Substitute, Template,
    Unknown, Version,
);

fn stopped_container() -> (tempfile::TempDir, Container) {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("m1")).unwrap();
    fs::write(dir.path().join("m1/config"), "lxc.uts.name = m1\n").unwrap();
    let m1 = Container::open(&LxcPath::new(dir.path()).unwrap(), "m1").unwrap();
    (dir, m1)
}

#[test]
fn errors_name_call_and_object_and_convert_to_io_errors() {
    use io::ErrorKind::{AlreadyExists, InvalidInput, NotFound, Other};
    let (dir, m1) = stopped_container();
    let (store, name) = (m1.lxcpath(), m1.name().clone());
    let template = Template::none(name).backing(Backing::Dir(None));
    let taken = Container::create_from_template(store, &template, LONG);
    let missing = dir.path().join("missing");
    let missing = missing.to_str().unwrap();
    #[rustfmt::skip]
    let cases = [
        (Container::open(store, "m2").err(), "open", "m2", NotFound),
        (m1.stop(LONG).err(), "stop", "m1", Other),
        (m1.stats().err(), "stats", "m1", Other),
        (m1.destroy_snapshot("snap0", LONG).err(), "destroy_snapshot", "m1", NotFound),
        (taken.err(), "create_from_template", "m1", AlreadyExists),
        (LxcPath::new(missing).err(), "lxcpath", missing, NotFound),
        (LxcPath::new("").err(), "lxcpath", "\"\"", NotFound),
        (ConfigFile::read(missing).err(), "config file", missing, NotFound),
        (ContainerName::new("").err(), "container name", "\"\"", InvalidInput),
        ("up".parse::<State>().err(), "state", "\"up\"", InvalidInput),
        (global_config_item("\0").err(), "global_config_item", "\"\\0\"", InvalidInput),
    ];
    for (error, operation, target, kind) in cases {
        let error = error.unwrap();
        let text = error.to_string();
        assert_eq!((error.operation(), error.target()), (operation, target));
        assert!(text.starts_with(&format!("{operation} {target}")), "{text}");
        assert_eq!(format!("{error:?}"), format!("{text} [{:?}]", error.kind()));
        assert!(!error.may_have_taken_effect(), "{text}");
        let converted = io::Error::from(error);
        assert_eq!(converted.kind(), kind, "{text}");
        assert_eq!(converted.downcast::<Error>().unwrap().to_string(), text);
    }
}

#[test]
fn a_rename_that_fails_half_way_may_have_taken_effect() {
    let (dir, m1) = stopped_container();
    // Snapshots in their former place are moved after the directory, and their new name is taken.
    let snapshots = tempfile::Builder::new()
        .prefix(dir.path().file_name().unwrap())
        .suffix("snaps")
        .rand_bytes(0)
        .tempdir()
        .unwrap();
    for taken in ["m1", "m2/snap0"] {
        fs::create_dir_all(snapshots.path().join(taken)).unwrap();
    }
    let error = m1.rename("m2".parse().unwrap(), LONG).unwrap_err();
    assert!(error.may_have_taken_effect(), "{error}");
    assert!(dir.path().join("m2").exists());
}

#[test]
fn specification_with_a_populate_closure_can_move_to_another_thread() {
    let (_dir, m1) = stopped_container();
    let create = |spec: CreateSpec<'static>| {
        let store = m1.lxcpath().clone();
        let thread = std::thread::spawn(move || Container::create(&store, spec, LONG));
        thread.join().unwrap().unwrap_err().kind()
    };
    let spec = || CreateSpec::new(m1.name().clone());
    let sendable = spec().populate_send(|_| io::Result::Ok(()));
    assert_eq!(create(sendable), create(spec()));
}

/// Reads `json`, and checks that it is written the same way.
fn round_trip<T: Serialize + DeserializeOwned>(json: serde_json::Value) -> T {
    let value: T = serde_json::from_value(json.clone()).unwrap();
    assert_eq!(serde_json::to_value(&value).unwrap(), json);
    value
}

#[test]
fn states_and_events_round_trip() {
    let (_dir, m1) = stopped_container();
    assert_eq!(round_trip::<ContainerName>(json!("m1")), *m1.name());
    assert!(serde_json::from_value::<ContainerName>(json!("../m1")).is_err());
    let autostart = json!({
        "name": "m1", "auto": false, "groups": [], "order": 0, "delay": {"secs": 0, "nanos": 0}
    });
    assert_eq!(round_trip::<Autostart>(autostart), m1.autostart().unwrap());
    let summaries = json!([{"name": "m1", "defined": true, "active": false}]);
    let summaries = round_trip::<Vec<ContainerSummary>>(summaries);
    assert_eq!(summaries, all(m1.lxcpath()).unwrap());
    round_trip::<partial::Partial>(json!("Leftover"));
    round_trip::<Version>(json!({"major": 5, "minor": 0, "micro": 2}));
    round_trip::<Vec<StateEvent>>(json!([
        {"event": "changed", "container": "m1", "state": "RUNNING"},
        {"event": "exited", "container": "m1", "status": {"code": null, "signal": 9, "wait_status": 9}},
        {"event": "exited", "container": "m1", "status": {"code": 3, "signal": null, "wait_status": 768}},
        {"event": "resynced", "changed": [["m1", "STOPPED"]]},
    ]));
    let second = json!({"secs": 1, "nanos": 0});
    round_trip::<Stats>(json!({
        "memory": {"used_bytes": 1, "limit_bytes": null, "kernel_bytes": 2, "swap_bytes": 3},
        "cpu": {"total": second, "user": second, "system": second},
        "processes": 5,
        "oom_kills": 6,
        "io": {"read_bytes": 1, "written_bytes": 2, "reads": 3, "writes": 4},
        "io_by_device": {"drbd0": {"read_bytes": 1, "written_bytes": 2, "reads": 3, "writes": 4}},
        "network": {"lo": {"rx_bytes": 1, "rx_packets": 2, "tx_bytes": 3, "tx_packets": 4}},
    }));
}

/// Records each event as its level and its fields.
struct Recorder(Arc<Mutex<Vec<(Level, String)>>>);

impl tracing::Subscriber for Recorder {
    fn event(&self, event: &tracing::Event<'_>) {
        let mut fields = BTreeMap::new();
        event.record(&mut |field: &tracing::field::Field, value: &dyn Debug| {
            fields.insert(field.name(), format!("{field}={value:?}"));
        });
        let fields: Vec<_> = fields.into_values().collect();
        let event = (*event.metadata().level(), fields.join(" "));
        self.0.lock().unwrap().push(event);
    }

    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        // Other tests run at the same time.
        std::thread::current().name() == Some("recorded")
    }

    fn register_callsite(&self, _: &tracing::Metadata<'_>) -> tracing::subscriber::Interest {
        tracing::subscriber::Interest::sometimes()
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[test]
fn trace_events_name_the_operation_and_container_but_no_config_value() {
    let (_dir, mut m1) = stopped_container();
    let events = Arc::default();
    tracing::subscriber::set_global_default(Recorder(Arc::clone(&events))).unwrap();
    let calls = move || {
        m1.state().unwrap();
        m1.set_config_item("lxc.environment", "A=secret").unwrap();
        m1.set_config_item("lxc.no.such", "secret").unwrap_err();
        m1.stop(LONG).unwrap_err();
    };
    let thread = std::thread::Builder::new().name("recorded".to_owned());
    thread.spawn(calls).unwrap().join().unwrap();
    let rejected = r#"error=ConfigRejected object="m1" operation="set_config_item""#;
    let expected = [
        (Level::TRACE, r#"object="m1" operation="state""#),
        (Level::DEBUG, r#"object="m1" operation="set_config_item""#),
        (Level::DEBUG, rejected),
        // The helper finds the reason.
        (Level::TRACE, rejected),
        (
            Level::DEBUG,
            r#"error=NotRunning object="m1" operation="stop""#,
        ),
    ];
    let expected = expected.map(|(level, fields)| (level, fields.to_owned()));
    assert_eq!(*events.lock().unwrap(), expected);
}
