//! No second active node and no needless fencing, with failed system disks, busy mounts, broken fence programs and unsafe
//! DRBD settings. These tests use only commands and their documented JSON.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use serde_json::json;
use testkit::{BOTH, Cluster, PLACEMENT, PLACEMENT_FILE};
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

#[test]
fn what_would_spoil_a_failover_is_reported() {
    let Some(cluster) = &boot("agent-reports", |_| {}) else {
        return;
    };
    // The kernel's settings change under a running agent. DRBD 8.4 and 9 keep them in different places.
    let old = cluster
        .sh("node1", "cat /proc/drbd")
        .starts_with("version: 8");
    let set = |option: &str| {
        let command = match (old, option.starts_with("--fencing")) {
            (true, true) => "disk-options 0",
            (true, false) => "net-options ipv4:10.0.254.1:7788 ipv4:10.0.254.2:7788",
            (false, _) => {
                "net-options r0 $(drbdsetup show r0 | sed -n 's/.*_peer_node_id \\(.*\\);/\\1/p')"
            }
        };
        cluster.sh("node1", &format!("drbdsetup {command} {option}"));
    };
    for (name, wrong, right, current) in [
        ("fencing", "dont-care", "resource-and-stonith", &BOTH[..1]),
        ("protocol", "B", "C", &BOTH[..1]),
        ("ping-int", "30", "2", &BOTH[..]),
    ] {
        set(&format!("--{name}={wrong}"));
        cluster.await_agent_text("node1", "unprotected", name);
        cluster.await_agent(name, "node2", |shown| shown["current"] == json!(current));
        let status = cluster.status("node1");
        assert!(status["degraded"].to_string().contains(name), "{status:#}");
        set(&format!("--{name}={right}"));
        cluster.await_agent(name, "node1", |shown| shown["unprotected"].is_null());
        cluster.await_protected("node1");
    }

    a_reload_disturbs_no_service(cluster);
    a_false_alarm_costs_no_write(cluster);

    // A former active node has an armed watchdog, which the next agent feeds even without a lease.
    cluster
        .node("node1")
        .load_module("softdog", ["nowayout=0"])
        .unwrap();
    cluster.sh("node1", "ln -s /dev/$(ls /sys/class/watchdog) /dev/dog");
    cluster.await_agent_text("node1", "watchdog", "Software Watchdog");
    cluster.failover("node1", &["switch", "r0"]).ok("switch");
    cluster.await_protected("node2");
    cluster.kill_agent("node1", "KILL");
    cluster.sh("node1", "rm -f /run/ha-failover/agent/r0");
    cluster.start_agent("node1");
    cluster.await_agent_text("node1", "watchdog", "Software Watchdog");
    cluster.await_protected("node2");

    // A standby that cannot record a start is not promoted, and says why.
    make_state_read_only(cluster, "node1");
    let refused = cluster.failover("node2", &["switch", "r0"]);
    assert!(
        refused.status == Some(3) && format!("{refused:?}").contains("Read-only"),
        "{refused:#?}"
    );
    let acknowledged = cluster.acknowledged("node2");
    cluster.node("node2").kill().unwrap();
    cluster.await_agent_text("node1", "held", "Read-only");
    let takeover = cluster.failover("node1", &["takeover", "r0"]);
    assert_ne!(takeover.status, Some(0));
    assert!(
        takeover.end()["message"].to_string().contains("Read-only"),
        "{takeover:#?}"
    );
    assert_eq!(
        cluster.status("node1")["facts"]["drbd"]["role"],
        "Secondary"
    );
    assert_eq!(cluster.agent_status("node1")["owner"], "node2");
    make_state_writable(cluster, "node1");
    cluster
        .failover("node1", &["takeover", "r0"])
        .ok("takeover");
    cluster.assert_kept("node1", acknowledged);
}

/// Returns whether the agent has applied the placement.
fn reload(cluster: &Cluster, node: &str, text: &str) -> bool {
    cluster
        .node(node)
        .write_file(PLACEMENT_FILE, text, 0o644)
        .unwrap();
    let reload = cluster.failover(node, &["reload", "r0"]).ok("reload");
    !reload.warnings().contains(&"agent-placement-stale".into())
}

fn a_reload_disturbs_no_service(cluster: &Cluster) {
    let digest = || cluster.agent_status("node1")["placement"].clone();
    let (original, starts) = (digest(), cluster.epochs("node1"));
    assert!(!reload(
        cluster,
        "node1",
        &placement().replace("'20s'", "'40s'")
    ));
    assert_eq!(digest(), original, "a new lease needs a restart");
    assert!(reload(
        cluster,
        "node1",
        &placement().replace("stop_deadline = \"10s\"", "stop_deadline = \"11s\"")
    ));
    cluster.await_agent("the new placement", "node2", |status| {
        status["differs"] == json!(["node1"])
    });
    assert!(reload(cluster, "node1", &placement()));
    assert_eq!((digest(), cluster.epochs("node1")), (original, starts));
}

/// The heartbeats of the active node stop, while its DRBD and its service continue.
fn a_false_alarm_costs_no_write(cluster: &Cluster) {
    let heartbeat = "heartbeat = { port = 7700, interval = '100ms', timeout = '2s' }\nlease =";
    for node in BOTH {
        assert!(reload(
            cluster,
            node,
            &placement().replace("lease =", heartbeat)
        ));
    }
    cluster.await_agent_state("node2", "standby");
    let (starts, acknowledged) = (cluster.epochs("node1"), cluster.acknowledged("node1"));
    cluster.await_more_numbers("node1", cluster.numbers("node1") + 3);
    cluster.sh("node1", "dmesg -c");
    // The kernel of a killed agent rejects the heartbeats, which shows that the node is alive.
    cluster.kill_agent("node1", "KILL");
    cluster.sh("node1", "sleep 3; ! dmesg | grep fence-peer");
    cluster.start_agent("node1");
    cluster.await_protected("node1");
    // Its heartbeats count again after two seconds.
    cluster.sh("node2", "sleep 5");
    an_alarm_overwrites_no_differing_block(cluster);
    cluster.kill_agent("node1", "STOP");
    cluster.sh("node1", "until dmesg | grep fence-peer; do sleep 0.2; done");
    cluster.kill_agent("node1", "CONT");
    cluster.on_all(&["wait-sync", "r0"]);
    cluster.assert_kept("node1", acknowledged);
    assert_eq!(cluster.epochs("node1"), starts);
    assert_nobody_fenced(cluster);
    for node in BOTH {
        assert!(reload(cluster, node, &placement()));
    }
    cluster.await_protected("node1");
}

fn an_alarm_overwrites_no_differing_block(cluster: &Cluster) {
    // Btrfs does not use its first blocks.
    cluster.sh(
        "node2",
        "dd if=/dev/urandom of=/dev/ubda bs=4096 seek=1 count=1 oflag=direct",
    );
    cluster.sh(
        "node1",
        "drbdsetup verify 0 --start 0 --stop 1024 && until dmesg | grep 'Online verify found'; do sleep 0.2; done",
    );
    cluster.kill_agent("node1", "STOP");
    cluster.sh("node1", "sleep 4; ! dmesg | grep fence-peer");
    cluster.kill_agent("node1", "CONT");
    cluster.failover_ok(
        "node2",
        &["resync", "r0", "--accept", "the test: node1 is intact"],
    );
    cluster.on_all(&["wait-sync", "r0"]);
    cluster.await_protected("node1");
    cluster.await_agent_state("node2", "standby");
    cluster.sh("node1", "dmesg -c");
}

#[test]
fn a_manual_stop_needs_no_journal_and_a_forced_one_no_lock() {
    let Some(cluster) = Cluster::boot_with("stop-needs-nothing", &drbd_conf(), PLACEMENT) else {
        return;
    };
    cluster.put("node1", "/run/rootfs/rc", testkit::WRITER);
    cluster.serve();
    make_state_read_only(&cluster, "node1");
    let stop = cluster.failover("node1", &["stop", "r0"]).ok("stop");
    assert!(format!("{stop:?}").contains("not recorded"), "{stop:#?}");
    assert_ne!(cluster.failover("node1", &["start", "r0"]).status, Some(0));
    assert_eq!(
        cluster.status("node1")["facts"]["drbd"]["role"],
        "Secondary"
    );
    make_state_writable(&cluster, "node1");
    cluster.failover("node1", &["start", "r0"]).ok("start");

    make_state_read_only(&cluster, "node1");
    cluster.switch_over("node1", "node2");

    add_bystanders(&cluster, "node2");
    cluster.lab.wire("repl").cut_all();
    cluster.await_status("node2", "suspended", |f| f["drbd"]["suspended"].is_string());
    cluster.await_disconnected("node1");
    let takeover = cluster.failover("node1", &["takeover", "r0"]);
    assert_ne!(takeover.status, Some(0));
    assert!(
        cluster.node("node2").is_running(),
        "fenced by a node that cannot take over"
    );

    let locked = format!(
        "flock {STATE}/r0/lock {} stop r0 --fail-held-writes 'Ann: it may go' 2>&1",
        testkit::FAILOVER
    );
    let said = cluster.try_sh("node2", &locked);
    assert!(said.contains("off the network"), "{said}");
    assert_silenced(&cluster, "node2");
    cluster
        .failover(
            "node2",
            &["stop", "r0", "--fail-held-writes", "Ann: it may go"],
        )
        .ok("stop");
    assert_eq!(cluster.try_sh("node2", "grep store1 /proc/mounts"), "");
}
