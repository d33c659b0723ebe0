//! Impossible requests are refused or undone, with the object named and nothing
//! half done.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use serde_json::Value;
use testkit::{Cluster, DRBD_CONF, PLACEMENT, Run};
use uml_lab::Command;

fn evidence(run: &Run) -> String {
    run.events
        .iter()
        .filter(|e| e["event"] == "refused")
        .flat_map(|e| e["findings"].as_array().cloned().unwrap_or_default())
        .map(|f| format!("{}: {}; {}\n", f["subject"], f["evidence"], f["remedy"]))
        .collect()
}

fn error(run: &Run) -> String {
    run.events
        .iter()
        .filter(|e| e["event"] == "error")
        .map(|e| format!("{} {}", e["message"], e["remedy"]))
        .collect()
}

fn init_pid(cluster: &Cluster) -> Value {
    cluster.status("node1")["facts"]["containers"]["app"]["init_pid"].clone()
}

/// Before DRBD is configured: wrong files, a missing module, a user without
/// permission.
// Fault 58
#[test]
fn before_day_zero() {
    let Some(cluster) = Cluster::boot("failover-files") else {
        return;
    };

    the_module_is_missing(&cluster);
    the_user_is_not_root(&cluster);
    the_node_is_not_configured(&cluster);
    drbd_conf_is_unusable(&cluster);
    the_placement_is_wrong(&cluster);
    the_disk_is_not_blank(&cluster);
}

/// The module is not loaded, and then not even installed.
fn the_module_is_missing(cluster: &Cluster) {
    let node = cluster.node("node1");
    let refused = cluster.failover("node1", &["handover", "r0"]);
    refused.assert_refused(&["mount-point-missing", "module-not-loaded"]);
    node.run_ok([
        "/bin/busybox",
        "mount",
        "-t",
        "tmpfs",
        "none",
        "/lib/modules",
    ])
    .unwrap();
    let failed = cluster.failover("node1", &["up", "r0"]);
    assert_eq!(
        failed.status,
        Some(3),
        "a blank disk is not brought up: {failed:#?}"
    );
    let failed = cluster.failover("node1", &["prepare", "r0"]);
    assert_eq!(failed.status, Some(1), "{failed:#?}");
    let said = failed.end()["message"].as_str().unwrap().to_owned();
    assert!(
        said.contains("drbd") && said.contains("no module of this name"),
        "{said}"
    );
    assert_eq!(
        failed.steps(),
        ["ensure-directory", "load-module"],
        "nothing after it: {failed:#?}"
    );
    node.run_ok(["/bin/busybox", "umount", "/lib/modules"])
        .unwrap();
}

/// No permission: found before anything is tried.
fn the_user_is_not_root(cluster: &Cluster) {
    let node = cluster.node("node1");
    node.run_test("without_privileges").unwrap();
}

/// A name that is missing in drbd.conf, and a name that is missing in the
/// placement.
fn the_node_is_not_configured(cluster: &Cluster) {
    let node = cluster.node("node1");
    let refused = cluster.failover("node1", &["--node", "node9", "up", "r0"]);
    assert!(
        refused
            .codes()
            .contains(&"node-not-in-placement".to_owned()),
        "{refused:#?}"
    );
    node.write_file(
        "/etc/drbd.conf",
        DRBD_CONF.replace("on node1", "on nodeA"),
        0o600,
    )
    .unwrap();
    let refused = cluster.failover("node1", &["up", "r0"]);
    refused.assert_refused(&["drbd-conf-no-such-node"]);
    assert!(
        evidence(&refused).contains("node1") && evidence(&refused).contains("nodeA"),
        "{}",
        evidence(&refused)
    );
}

/// A syntax error: file, line, column, what was expected.
fn drbd_conf_is_unusable(cluster: &Cluster) {
    let node = cluster.node("node1");
    node.write_file(
        "/etc/drbd.conf",
        DRBD_CONF.replace("protocol C;", "protocol C"),
        0o600,
    )
    .unwrap();
    let refused = cluster.failover("node1", &["up", "r0"]);
    refused.assert_refused(&["drbd-conf-unusable"]);
    assert!(
        evidence(&refused).contains("/etc/drbd.conf:5:")
            || evidence(&refused).contains("/etc/drbd.conf:4:"),
        "{}",
        evidence(&refused)
    );
    node.write_file(
        "/etc/drbd.conf",
        DRBD_CONF.replace("resource r0", "resource other"),
        0o600,
    )
    .unwrap();
    let refused = cluster.failover("node1", &["up", "r0"]);
    refused.assert_refused(&["drbd-conf-no-resource"]);
}

/// A placement that contradicts drbd.conf.
fn the_placement_is_wrong(cluster: &Cluster) {
    let node = cluster.node("node1");
    node.write_file(
        "/etc/drbd.conf",
        DRBD_CONF.replace("10.0.254.2:7788", "10.0.254.3:7788"),
        0o600,
    )
    .unwrap();
    let refused = cluster.failover("node1", &["up", "r0"]);
    assert_eq!(refused.codes()[0], "placement-disagrees-with-drbd-conf");
    node.write_file("/etc/drbd.conf", DRBD_CONF, 0o600).unwrap();
    node.write_file(
        "/run/wrong.toml",
        PLACEMENT.replace("owner = ", "onwer = "),
        0o644,
    )
    .unwrap();
    let wrong = cluster.failover("node1", &["--placement", "/run/wrong.toml", "up", "r0"]);
    assert_eq!(wrong.status, Some(1));
    assert!(
        error(&wrong).contains("/run/wrong.toml:7:1: unknown field `onwer`"),
        "{}",
        error(&wrong)
    );
    let unknown = cluster.failover("node1", &["up", "r7"]);
    assert_eq!(unknown.status, Some(1));
    assert!(
        error(&unknown).contains("`r7`") && error(&unknown).contains("r0"),
        "{}",
        error(&unknown)
    );
}

/// A disk with data is not changed.
fn the_disk_is_not_blank(cluster: &Cluster) {
    let node = cluster.node("node1");
    node.run_ok(["/sbin/mkfs.btrfs", "-q", "/dev/ubda"])
        .unwrap();
    let refused = cluster.failover("node1", &["prepare", "r0"]);
    refused.assert_refused(&["disk-not-blank"]);
    assert!(
        evidence(&refused).contains("btrfs"),
        "{}",
        evidence(&refused)
    );
    assert!(
        !cluster.status("node1")["facts"]["module"]["loaded"]
            .as_bool()
            .unwrap(),
        "nothing was done"
    );
}

/// Inside a node: the same program as an ordinary user.
#[test]
#[ignore = "runs inside a node"]
fn without_privileges() {
    use std::os::unix::process::CommandExt;
    let output = std::process::Command::new(testkit::FAILOVER)
        .args(["--json", "up", "r0"])
        .uid(65534)
        .gid(65534)
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(3), "{text}");
    assert!(
        text.contains("\"not-privileged\"") && text.contains("root"),
        "{text}"
    );
}

/// The first try takes as long as on a node that moves 100 stores. The second one searches for holders. One that goes
/// meanwhile does no harm; one that outlasts the third is named.
#[test]
#[ignore = "runs inside a node"]
fn inner_slow_tries_of_an_unmount() {
    use ha_failover::{Node, Placement, World};
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    let mut placement = Placement::parse(PLACEMENT, "test").unwrap();
    let (state, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    placement.local.state_dir = state.path().into();
    let action = serde_json::json!({"do": "unmount", "target": store.path()});
    let action = serde_json::from_value(action).unwrap();
    let unmount = |goes_after: u32| {
        let mut mount = std::process::Command::new("/bin/busybox");
        mount
            .args(["mount", "-t", "tmpfs", "none"])
            .arg(store.path());
        assert!(mount.status().unwrap().success());
        let holder = Arc::new(Mutex::new((0, std::fs::File::open(&store).ok())));
        let seen = Arc::clone(&holder);
        let mut node = Node::new(&placement, "r0", "node1", "/helper".as_ref()).unwrap();
        node.at_points(Arc::new(move |_, _| {
            let (tries, open) = &mut *seen.lock().unwrap();
            *tries += 1;
            if *tries == 1 {
                std::thread::sleep(Duration::from_secs(3));
            }
            open.take_if(|_| *tries == goes_after);
        }));
        let _lock = node.lock("test").unwrap();
        let done = node.perform(&action, &[], Duration::from_secs(60));
        (done, holder.lock().unwrap().0)
    };
    let (done, tries) = unmount(2);
    assert!(done.is_ok() && tries == 3, "{tries}: {done:?}");
    let (done, tries) = unmount(3);
    let named = format!("process {} ", std::process::id());
    assert!(done.unwrap_err().to_string().contains(&named));
    assert_eq!(tries, 3);
    let _ = node_ops::mounts::unmount(store.path()).unwrap();
}

#[test]
fn while_serving() {
    let boot = || Cluster::boot("failover-busy").inspect(Cluster::serve);
    testkit::scenario::run(
        boot,
        Cluster::ensure_healthy,
        testkit::scenarios![
            an_unmount_is_retried,
            a_shell_holds_the_store,
            a_propagated_mount_blocks_nothing,
            brief_openers_block_nothing,
            a_process_holds_the_device,
            no_node_takes_over,
            the_placements_differ,
            a_placed_container_is_missing,
            the_store_is_full,
            the_state_directory_is_full
        ],
    );
}

fn an_unmount_is_retried(cluster: &Cluster) {
    cluster
        .node("node1")
        .run_test("inner_slow_tries_of_an_unmount")
        .unwrap();
}

/// Writes `/run/ghost.toml`, a placement with a container that the store lacks.
fn place_ghost(cluster: &Cluster) {
    let ghost = format!("{PLACEMENT}\n[[resource.container]]\nname = \"ghost\"\n");
    cluster.put("node1", "/run/ghost.toml", &ghost);
}

fn create_container(cluster: &Cluster, name: &str, rootfs: &str) -> Run {
    let command = [
        "--placement=/run/ghost.toml",
        "create-container",
        "r0",
        name,
    ];
    let source = ["--rootfs", rootfs, "--config", "/run/app.config"];
    cluster.failover("node1", &[command, source].concat())
}

/// A shell has its current directory in the store: it is named, and the
/// request is refused before anything stops.
// Fault 41
fn a_shell_holds_the_store(cluster: &Cluster) {
    let pid = init_pid(cluster);
    let node = cluster.node("node1");
    let shell = node
        .spawn(Command::new("/bin/busybox").args(["sh", "-c", "cd /srv/store1; sleep 1000; true"]))
        .unwrap();
    testkit::wait_until("the process holds the store", || {
        evidence(&cluster.failover("node1", &["plan", "release", "r0", "--alone"]))
            .contains(&format!("process {} ", shell.id()))
    });
    let refused = cluster.failover("node1", &["release", "r0", "--alone"]);
    assert_eq!(refused.status, Some(3));
    assert!(
        refused.codes().iter().all(|c| c == "mount-held"),
        "{refused:#?}"
    );
    assert!(
        evidence(&refused).contains(&format!("process {} ", shell.id())),
        "{}",
        evidence(&refused)
    );
    shell.kill(9).unwrap();
    assert_eq!(init_pid(cluster), pid, "nothing was stopped");
}

/// systemd gives many services a copy of each mount, which goes with the original: no reason to refuse.
fn a_propagated_mount_blocks_nothing(cluster: &Cluster) {
    let node = cluster.node("node1");
    cluster.sh("node1", "mount --make-shared /");
    let service = "echo $$ >/run/service; exec sleep 1000";
    let unshare = [
        "unshare",
        "--mount",
        "--propagation=slave",
        "sh",
        "-c",
        service,
    ];
    let service = node.spawn(unshare).unwrap();
    cluster.sh("node1", "until grep -qs store1 /proc/$(cat /run/service)/mounts && [ -s /run/service ]; do sleep 0.1; done");
    let planned = cluster.failover("node1", &["plan", "release", "r0", "--alone"]);
    assert_eq!(planned.status, Some(0), "{planned:#?}");
    service.kill(9).unwrap();
    cluster.sh("node1", "mount --make-private /");
}

/// Short-lived processes open the device one after the other, as udev does:
/// no reason to refuse.
fn brief_openers_block_nothing(cluster: &Cluster) {
    let node = cluster.node("node1");
    let opens =
        "while :; do (exec 3</dev/drbd0; /bin/busybox sleep 0.5); /bin/busybox sleep 0.05; done";
    let command = Command::new("/bin/busybox").args(["sh", "-c", opens]);
    let passing = node.spawn(command).unwrap();
    let release = ["plan", "release", "r0", "--alone"];
    let planned = cluster.failover("node1", &release);
    passing.kill(9).unwrap();
    assert_eq!(planned.status, Some(0), "{planned:#?}");
}

/// A process holds the device itself, which no mount shows: named before
/// anything stops.
// Fault 41
fn a_process_holds_the_device(cluster: &Cluster) {
    let pid = init_pid(cluster);
    let node = cluster.node("node1");
    let hold = || {
        let hold = "exec 3</dev/drbd0; exec sleep 1000";
        let command = Command::new("/bin/busybox").args(["sh", "-c", hold]);
        let shell = node.spawn(command).unwrap();
        testkit::wait_until("the process holds the store", || {
            node.run([
                "/bin/busybox",
                "readlink",
                &format!("/proc/{}/fd/3", shell.id()),
            ])
            .unwrap()
            .stdout_text()
            .contains("drbd0")
        });
        shell
    };
    let shell = hold();
    let refused = cluster.failover("node1", &["release", "r0", "--alone"]);
    refused.assert_refused(&["mount-held"]);
    assert!(
        evidence(&refused).contains(&format!("process {} ", shell.id())),
        "{}",
        evidence(&refused)
    );
    shell.kill(9).unwrap();
    assert_eq!(init_pid(cluster), pid, "nothing was stopped");
    // A process opens the device during the operation: the demotion finds it,
    // and everything is undone.
    let mut release = cluster.spawn("node1", &["release", "r0", "--alone"]);
    release.until("stop-container");
    let shell = hold();
    let undone = release.wait();
    assert_eq!(undone.status, Some(4), "{undone:#?}");
    assert_eq!(undone.end()["step"], "demote");
    let said = undone.end()["message"].as_str().unwrap();
    assert!(
        said.contains(&format!("process {} ", shell.id())) && said.contains("/dev/drbd0"),
        "{said}"
    );
    shell.kill(9).unwrap();
    cluster.assert_serves("node1");
    assert_ne!(init_pid(cluster), pid, "it was stopped, and runs again");
}

/// No node waits to take over: refused, and nothing stops. If the operator
/// insists, it stops, and is started again.
fn no_node_takes_over(cluster: &Cluster) {
    let before = init_pid(cluster);
    let refused = cluster.failover("node1", &["release", "r0"]);
    refused.assert_refused(&["peer-not-armed"]);
    assert_eq!(init_pid(cluster), before, "nothing was stopped");
    let undone = cluster
        .failover("node1", &["release", "r0", "--alone"])
        .show("release that nobody takes");
    assert_eq!(
        (undone.status, &undone.end()["step"]),
        (Some(4), &Value::from("await-peer-primary"))
    );
    cluster.assert_serves("node1");
}

/// The other node's placement differs: refused because of its digest, and
/// because of the record in the store.
fn the_placements_differ(cluster: &Cluster) {
    let node = cluster.node("node1");
    let other = PLACEMENT.replace("stop_deadline = \"10s\"", "stop_deadline = \"11s\"");
    cluster
        .node("node2")
        .write_file("/etc/ha-failover/placement.toml", other.clone(), 0o644)
        .unwrap();
    let digest = cluster.status("node2")["placement_digest"]
        .as_str()
        .unwrap()
        .to_owned();
    let refused = cluster.failover(
        "node1",
        &[
            "release",
            "r0",
            "--alone",
            "--peer-placement-digest",
            &digest,
        ],
    );
    refused.assert_refused(&["placement-differs"]);
    node.write_file("/run/other.toml", other, 0o644).unwrap();
    let refused = cluster.failover(
        "node1",
        &[
            "release",
            "r0",
            "--alone",
            "--peer-placement",
            "/run/other.toml",
        ],
    );
    assert_eq!(refused.status, Some(1));
    assert!(
        error(&refused).contains("stop_deadline"),
        "{}",
        error(&refused)
    );
    // If they were not compared in advance: a different deadline does not mean
    // a different store, so it serves, and reports it.
    let (source, target) = cluster.hand_over("node1", "node2");
    source.ok("release");
    let target = target.ok("handover");
    let verified = target
        .events
        .iter()
        .find(|e| e["event"] == "step" && e["step"] == "verify-store");
    assert!(
        verified.unwrap()["note"]
            .as_str()
            .unwrap()
            .contains("stop_deadline"),
        "{target:#?}"
    );
    cluster.assert_serves("node2");
    cluster
        .node("node2")
        .write_file("/etc/ha-failover/placement.toml", PLACEMENT, 0o644)
        .unwrap();
    cluster.switch_over("node2", "node1");
    cluster.assert_serves("node1");
}

/// A container that is in the placement, but not in the store.
// Fault 43
fn a_placed_container_is_missing(cluster: &Cluster) {
    place_ghost(cluster);
    let refused = cluster.failover("node1", &["--placement", "/run/ghost.toml", "start", "r0"]);
    refused.assert_refused(&["container-missing"]);
    assert!(
        evidence(&refused).contains("container ghost"),
        "{}",
        evidence(&refused)
    );
    let unknown = create_container(cluster, "nobody", "/run/rootfs");
    assert_eq!(unknown.status, Some(2));
    testkit::assert_names(error(&unknown), &["nobody", "placement"]);
    let twice = create_container(cluster, "app", "/run/rootfs");
    assert_eq!(twice.status, Some(1));
    testkit::assert_names(error(&twice), &["app", "exists"]);
}

/// The source does not fit into the store: nothing of the container remains.
// Fault 38
fn the_store_is_full(cluster: &Cluster) {
    let node = cluster.node("node1");
    place_ghost(cluster);
    let full = create_container(cluster, "ghost", "/usr/lib");
    assert_eq!(full.status, Some(1), "{full:#?}");
    assert!(
        error(&full).contains("does not fit into the store"),
        "{}",
        error(&full)
    );
    let left = node
        .run(["/bin/busybox", "ls", "/srv/store1/containers"])
        .unwrap()
        .stdout_text();
    assert_eq!(left, "app\n");
}

/// The state directory is full: without a journal, a service can only be stopped or moved away.
// Fault 38
fn the_state_directory_is_full(cluster: &Cluster) {
    let node = cluster.node("node1");
    node.run_ok(["/bin/busybox", "mkdir", "-p", "/run/full"])
        .unwrap();
    node.run_ok([
        "/bin/busybox",
        "mount",
        "-t",
        "tmpfs",
        "-o",
        "size=16k",
        "none",
        "/run/full",
    ])
    .unwrap();
    let pid = init_pid(cluster);
    let local = PLACEMENT.replacen(
        "version = 1",
        "version = 1\nlocal.state_dir = \"/run/full\"",
        1,
    );
    node.write_file("/run/full.toml", local, 0o644).unwrap();
    node.run_ok(["/bin/busybox", "mkdir", "-p", "/run/full/r0"])
        .unwrap();
    // It must know the store as its own; otherwise there would be another
    // reason.
    let ledger = "/var/lib/ha-failover/r0/ledger.json";
    node.run_ok(["/bin/busybox", "cp", ledger, "/run/full/r0"])
        .unwrap();
    node.run([
        "/bin/busybox",
        "dd",
        "if=/dev/zero",
        "of=/run/full/fill",
        "bs=4k",
    ])
    .unwrap();
    let failed = cluster.failover(
        "node1",
        &["--placement", "/run/full.toml", "restart", "r0", "app"],
    );
    assert_eq!(failed.status, Some(1), "{failed:#?}");
    assert!(
        error(&failed).contains("/run/full/r0"),
        "{}",
        error(&failed)
    );
    assert!(failed.steps().is_empty());
    assert_eq!(init_pid(cluster), pid, "nothing was stopped");
}

/// A store that is not Btrfs: containers need subvolumes.
#[test]
fn a_store_that_is_not_btrfs() {
    let Some(cluster) = Cluster::boot("failover-ext") else {
        return;
    };
    let node = cluster.node("node1");
    cluster.failover("node1", &["prepare", "r0"]).ok("prepare");
    cluster.failover("node2", &["prepare", "r0"]).ok("prepare");
    cluster.failover("node1", &["up", "r0"]).ok("up");
    node.run_test("primary_by_hand").unwrap();
    node.run_ok(["/bin/busybox", "mke2fs", "/dev/drbd0"])
        .unwrap();
    node.run_ok([
        "/bin/busybox",
        "mount",
        "-t",
        "ext4",
        "/dev/drbd0",
        "/srv/store1",
    ])
    .unwrap();
    node.run_ok(["/bin/busybox", "mkdir", "/srv/store1/containers"])
        .unwrap();
    let failed = cluster.failover(
        "node1",
        &[
            "create-container",
            "r0",
            "app",
            "--rootfs",
            "/run/rootfs",
            "--config",
            "/run/app.config",
        ],
    );
    assert_eq!(failed.status, Some(2));
    assert!(
        error(&failed).contains("/srv/store1/containers") && error(&failed).contains("Btrfs"),
        "{}",
        error(&failed)
    );
    let refused = cluster.failover("node1", &["start", "r0"]);
    assert!(
        refused.codes().contains(&"not-btrfs".to_owned()),
        "{refused:#?}"
    );
}

/// Inside a node: something that no command of `failover` would do.
#[test]
#[ignore = "runs inside a node"]
fn primary_by_hand() {
    use std::time::Duration;
    let drbd = drbd_nl::Drbd::open().unwrap();
    let resource = drbd_nl::ResourceName::new("r0").unwrap();
    let operation = drbd_nl::Operation::InitializeFromHere { resource };
    assert_eq!(
        drbd.run(&operation, Duration::from_secs(20)).unwrap(),
        drbd_nl::Outcome::Done
    );
}
