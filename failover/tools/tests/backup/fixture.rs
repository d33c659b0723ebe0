//! A store with one container, and helpers that run `backup`.

use std::time::Duration;

use serde_json::Value;
use testkit::schema;
use uml_lab::{Command, Lab, Node};

pub(crate) const BACKUP: &str = env!("CARGO_BIN_EXE_backup");
pub(crate) const DEADLINE: Duration = Duration::from_secs(240);

pub(crate) const CONFIG: &str = "\
lxc.rootfs.path = btrfs:/srv/store/containers/app/rootfs
lxc.uts.name = app
lxc.mount.auto = proc:mixed sys:ro
lxc.signal.halt = SIGUSR1
lxc.net.0.type = empty
";

pub(crate) const STORE: &str = "/srv/store/containers";
pub(crate) const SNAPSHOTS: &str = "/srv/store/snapshots";
pub(crate) const TARGET: &str = "/srv/second/backup";

pub(crate) const FILES: &str = "/srv/files";

pub(crate) fn boot_one_node(name: &str) -> Option<Lab> {
    Lab::builder()
        .name(name)
        .packages(["btrfs-progs", "busybox-static", "lxc"])
        .node("node1", |n| n.disk("512M").disk("512M"))
        .start_for_test()
}

/// Gives every node empty file systems, and node1 the stopped container `app`.
pub(crate) fn reset(lab: &Lab) {
    for node in lab.nodes() {
        sh(
            &node,
            "if [ -d /srv/store/containers/app ]; then
               lxc-stop -k -P /srv/store/containers -n app || true
             fi
             for at in store second; do [ ! -d /srv/$at ] || umount /srv/$at; done
             rm -rf /srv/files* /srv/site; mkdir -p /srv/files /srv/store /srv/second
             for disk in ubda:store ubdb:second; do
               # The mount namespace of a stopped container may keep the device busy briefly.
               until mkfs.btrfs -qfK /dev/${disk%:*}; do sleep 1; done
               mount -t btrfs /dev/${disk%:*} /srv/${disk#*:}
             done
             mkdir /srv/store/containers",
        );
    }
    sh(
        &lab.node("node1"),
        &format!(
            "mkdir {STORE}/app; cd {STORE}/app; printf %s '{CONFIG}' >config
             btrfs -q subvolume create rootfs; cd rootfs; mkdir bin sbin dev proc sys tmp etc
             cp /bin/busybox bin; ln -s ../bin/busybox sbin/init
             for name in sh cat test true false; do ln -s busybox bin/$name; done
             echo '::respawn:/bin/busybox sleep 1000' >etc/inittab; printf one >data"
        ),
    );
}

pub(crate) fn start_app(node: &Node) {
    node.run_ok(["lxc-start", "-P", STORE, "-n", "app"])
        .unwrap();
}

pub(crate) fn app_state(node: &Node) -> String {
    sh(node, &format!("lxc-info -P {STORE} -n app -sH"))
        .trim()
        .to_owned()
}

pub(crate) fn take(node: &Node) -> Value {
    backup(
        node,
        &["snapshot", "app", "--lxcpath", STORE, "--into", SNAPSHOTS],
    )
}

/// Takes snapshots in which /data holds `one` and `two`, and returns their names.
pub(crate) fn take_two(node: &Node) -> [String; 2] {
    ["one", "two"].map(|data| {
        node.write_file(format!("{STORE}/app/rootfs/data"), data, 0o644)
            .unwrap();
        text(&take(node)["snapshot"])
    })
}

pub(crate) fn send_to(node: &Node, target: &[&str]) -> Value {
    backup(
        node,
        &[&["send", "--from", SNAPSHOTS, "--to"], target].concat(),
    )
}

pub(crate) fn restore_args<'a>(from: &'a str, name: &'a str) -> [&'a str; 8] {
    [
        "restore",
        "app",
        "--from",
        from,
        "--lxcpath",
        STORE,
        "--name",
        name,
    ]
}

pub(crate) fn names_of(listed: &Value, container: &str) -> Vec<String> {
    let entries = listed[container].as_array().into_iter().flatten();
    entries.map(|entry| text(&entry["name"])).collect()
}

pub(crate) fn sh(node: &Node, script: &str) -> String {
    let command = Command::new("sh").args(["-ec", script]).deadline(DEADLINE);
    let output = node.run(command).unwrap();
    let errors = output.stderr_text();
    assert!(output.status.success(), "{script}: {errors}");
    output.stdout_text().to_string()
}

pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

pub(crate) fn run(node: &Node, arguments: &[&str]) -> (Option<i32>, Value) {
    let command = Command::new(BACKUP)
        .arg("--json")
        .args(arguments)
        .deadline(DEADLINE);
    let output = node.run(command).unwrap();
    let errors = output.stderr_text();
    if !errors.is_empty() {
        eprintln!("{arguments:?}: {errors}");
    }
    let value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    if value != Value::Null {
        let schema = include_str!("../../schema/backup.json");
        schema::assert_fit(schema, std::slice::from_ref(&value));
    }
    (output.status.code(), value)
}

pub(crate) fn backup(node: &Node, arguments: &[&str]) -> Value {
    let (status, value) = run(node, arguments);
    assert_eq!(status, Some(0), "{arguments:?}: {value}");
    value
}
