//! No second active node and no needless fencing, with failed system disks, busy mounts and broken fence programs.
//! These tests use only commands and their documented JSON.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use serde_json::json;
use testkit::{BOTH, Cluster, PLACEMENT};
use uml_lab::Disk;

const STATE: &str = "/var/lib/ha-failover";

/// The addresses of the placed container, of an unplaced one in the store, and of one outside the store.
const PLACED: &str = "10.1.0.20";
const UNPLACED: &str = "10.1.0.21";
const LOCAL: &str = "10.1.0.22";

/// Logs its calls, then runs `/run/fence.conf`. The shell exits with status 2, "off", if that file is missing.
const FENCE: &str =
    "#!/bin/sh\necho $1 $2 >>/run/fence.log\n. /run/fence.conf\nexec /run/lab/power $1 $2\n";

/// A host process that keeps the store busy.
const SHELL: &str =
    "/bin/busybox sh -c 'cd /srv/store1 && : >/run/busy && exec /bin/busybox sleep 9999'";

/// DRBD reconnects later than etcd does.
fn drbd_conf() -> String {
    testkit::fenced().replace("connect-int 3", "connect-int 7; verify-alg crc32c")
}

fn placement() -> String {
    let automatic = "[resource.automatic]\nengine = 'etcd'\nendpoints = ['http://10.0.254.3:2379']\n\
                     single_witness = true\nlease = '20s'\n[resource.fence]";
    PLACEMENT
        .replace("[resource.fence]", automatic)
        .replace("/run/lab/power", "/run/fence")
        .replacen(
            "[[resource]]",
            "[local]\nwatchdog_device = '/dev/dog'\n[[resource]]",
            1,
        )
}

/// node1 is active, node2 is the standby, and node3 runs etcd.
fn boot(name: &str, prepare: impl FnOnce(&Cluster)) -> Option<Cluster> {
    let disks = [Disk::new("160M"), Disk::new("160M")];
    let cluster = Cluster::builder(name, &drbd_conf(), &placement())
        .disks(&disks)
        .witness()
        .packages(&["drbd-utils"])
        .boot()?;
    cluster.start_etcd(&["node3"]);
    for node in BOTH {
        cluster.put(node, "/run/fence", FENCE);
        cluster.put(node, "/run/fence.conf", "");
        cluster.put(node, "/run/rootfs/rc", &testkit::epoch_writer());
    }
    prepare(&cluster);
    cluster.serve();
    BOTH.iter().for_each(|node| cluster.start_agent(node));
    cluster.await_protected("node1");
    Some(cluster)
}

fn await_serving(cluster: &Cluster, node: &str) {
    cluster.await_agent("active", node, |shown| {
        shown["served_by"] == node && shown["serving"].as_array().unwrap().contains(&json!(node))
    });
}

#[track_caller]
fn assert_nobody_fenced(cluster: &Cluster) {
    for node in BOTH {
        assert!(cluster.node(node).is_running(), "{node} is off");
        assert_eq!(
            cluster.try_sh(node, "grep ^off /run/fence.log"),
            "",
            "{node}"
        );
    }
}

fn make_state_read_only(cluster: &Cluster, node: &str) {
    cluster.sh(
        node,
        &format!("mount -o bind {STATE} {STATE} && mount -o remount,bind,ro {STATE}"),
    );
}

fn make_state_writable(cluster: &Cluster, node: &str) {
    cluster.sh(node, &format!("mount -o remount,bind,rw {STATE}"));
}

/// Starts a host process in the store, and the containers with the addresses [`UNPLACED`] and [`LOCAL`].
fn add_bystanders(cluster: &Cluster, node: &str) {
    cluster.background(node, SHELL, "/dev/null");
    for (lxcpath, name, address) in [
        ("/srv/store1/more", "unplaced", UNPLACED),
        ("/run/more", "local", LOCAL),
    ] {
        let dir = format!("{lxcpath}/{name}");
        cluster.sh(node, &format!("mkdir -p {dir} && cp -a /run/rootfs {dir}/"));
        let config = format!(
            "lxc.rootfs.path = {dir}/rootfs\nlxc.init.cmd = /bin/busybox sleep 8888\nlxc.net.0.type = veth\n\
                 lxc.net.0.link = br0\nlxc.net.0.flags = up\nlxc.net.0.ipv4.address = {address}/24\n"
        );
        cluster.put(node, &format!("{dir}/config"), &config);
        cluster.sh(node, &format!("lxc-start -P {lxcpath} -n {name}"));
    }
    cluster.sh(node, "ip addr add 10.1.0.9/24 dev br0");
    for address in [PLACED, UNPLACED, LOCAL] {
        cluster.sh(
            node,
            &format!("until /bin/busybox ping -c1 -W1 {address}; do :; done"),
        );
    }
}

/// Of the three containers, only the one outside the store still answers.
#[track_caller]
fn assert_silenced(cluster: &Cluster, node: &str) {
    let ping = |address, wait| {
        format!("/bin/busybox ping -c1 -W{wait} {address} >/dev/null && echo {address}\n")
    };
    let script = ping(PLACED, 1) + &ping(UNPLACED, 1) + &ping(LOCAL, 60);
    assert_eq!(cluster.try_sh(node, &script).trim(), LOCAL);
    assert!(!cluster.serving().contains(&node));
}

#[test]
fn a_node_with_a_failed_system_disk_steps_down() {
    let own_disk =
        format!("mkfs.btrfs -q /dev/ubdb && mkdir -p {STATE} && mount -t btrfs /dev/ubdb {STATE}");
    let Some(cluster) = &boot("agent-steps-down", |cluster| {
        drop(cluster.sh("node2", &own_disk))
    }) else {
        return;
    };
    // A switchover away from a read-only disk works, and the ledger catches up after the repair.
    make_state_read_only(cluster, "node1");
    cluster.failover("node1", &["switch", "r0"]).ok("switch");
    cluster.await_protected("node2");
    make_state_writable(cluster, "node1");
    cluster.await_status("node1", "the new owner", |facts| {
        facts["ledger"]["owner"] == "node2"
    });

    // The active node is isolated with a hung disk and a busy mount, and the standby's fence program is broken.
    add_bystanders(cluster, "node2");
    cluster.sh("node1", "rm /run/fence.conf");
    cluster.sh("node2", &format!("fsfreeze --freeze {STATE}"));
    let acknowledged = cluster.acknowledged("node2");
    cluster.isolate("node2");
    cluster.await_agent("the container starts", "node1", |_| {
        cluster.serving().contains(&"node1")
    });
    assert_silenced(cluster, "node2");
    cluster.assert_kept("node1", acknowledged);

    cluster.sh("node2", &format!("fsfreeze --unfreeze {STATE}"));
    cluster.await_status("node2", "demoted", |facts| {
        facts["drbd"]["role"] == "Secondary"
    });
    cluster.lab.wire("repl").heal_all();
    cluster.await_protected("node1");
    cluster.assert_serves("node1");
}

#[test]
fn only_a_failed_node_is_fenced() {
    // The device of node1 is misconfigured: it reports "off" whatever the state, but `off` works.
    let misreports = |cluster: &Cluster| {
        cluster.put(
            "node2",
            "/run/fence.conf",
            "[ $1$2 != statusnode1 ] || exit 2\n",
        )
    };
    let Some(cluster) = &boot("agent-fences", misreports) else {
        return;
    };
    let wire = cluster.lab.wire("repl");
    cluster.sh(
        "node2",
        "until grep 'status node2' /run/fence.log; do sleep 0.2; done",
    );
    wire.cut("node1", "node2");
    wire.cut("node2", "node1");
    cluster.await_agent("the standby is outdated", "node2", |shown| {
        shown["current"] == json!(["node1"])
    });
    wire.heal_all();
    cluster.put("node2", "/run/fence.conf", "");
    cluster.await_protected("node1");
    assert_nobody_fenced(cluster);

    // After an outage of the whole network, etcd is back before DRBD's link.
    cluster
        .failover(
            "node1",
            &["disarm", "freeze", "--reason", "Ann: a new switch"],
        )
        .ok("disarm");
    for node in BOTH {
        cluster.await_agent("disarmed", node, |shown| shown["disarmed"].is_object());
    }
    wire.cut_all();
    cluster.await_agent("stepped down", "node1", |shown| {
        shown["served_by"].is_null()
    });
    for node in BOTH {
        wire.heal(node, "node3");
        wire.heal("node3", node);
    }
    await_serving(cluster, "node1");
    assert_nobody_fenced(cluster);

    // Armed, it restarts its own service without fencing, too: here after an agent without a lease has had to step down
    // from a store that is writable and busy.
    cluster.failover("node1", &["arm"]).ok("arm");
    cluster.background("node1", SHELL, "/dev/null");
    cluster.sh("node1", "until [ -e /run/busy ]; do sleep 0.1; done");
    cluster.kill_agent("node1", "KILL");
    cluster.sh("node1", "rm /run/ha-failover/agent/r0");
    cluster.start_agent("node1");
    cluster.await_agent_text("node1", "why", ha_arbiter::Refused::MaySpeak.as_str());
    assert_eq!(cluster.try_sh("node1", "ps | grep '[s]leep 9999'"), "");
    wire.heal_all();
    cluster.await_protected("node1");
    assert_nobody_fenced(cluster);

    // An isolated node is fenced. A new agent has no reason to distrust the repaired device.
    cluster.end_agent("node2");
    cluster.start_agent("node2");
    cluster.await_protected("node1");
    let acknowledged = cluster.acknowledged("node1");
    cluster.isolate("node1");
    await_serving(cluster, "node2");
    assert!(!cluster.node("node1").is_running());
    cluster.assert_kept("node2", acknowledged);
}
