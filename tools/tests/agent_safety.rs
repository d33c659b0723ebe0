//! No second active node and no needless fencing, with failed system disks, busy mounts, broken fence programs and unsafe
//! DRBD settings. These tests use only commands and their documented JSON.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::ops::Deref;

use serde_json::json;
use testkit::{Cluster, PLACEMENT};
use uml_lab::Disk;

const BOTH: [&str; 2] = ["node1", "node2"];
const STATE: &str = "/var/lib/ha-failover";
const PLACEMENT_FILE: &str = "/etc/ha-failover/placement.toml";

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

/// DRBD detects a lost peer within 7 s.
fn drbd_conf() -> String {
    testkit::fenced().replace(
        "cram-hmac-alg sha1;",
        "cram-hmac-alg sha1; ping-int 2; ping-timeout 30; connect-int 7;",
    )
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
struct Agents(Cluster);

impl Deref for Agents {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

impl Agents {
    fn boot(name: &str, prepare: impl FnOnce(&Cluster)) -> Option<Self> {
        let disks = [Disk::new("160M"), Disk::new("160M")];
        let nodes = [("node1", &disks[..]), ("node2", &disks), ("node3", &[])];
        let packages = ["etcd-server", "drbd-utils"];
        let cluster = Cluster::builder(name, &drbd_conf(), &placement())
            .nodes(&nodes)
            .packages(&packages)
            .boot()?;
        let all = Agents(cluster.excluding("node3"));
        // The timer slack keeps Go's scheduler from spinning in a user-mode kernel.
        let etcd = "/bin/busybox sh -c 'echo 20000000 >/proc/$$/timerslack_ns; exec /usr/bin/etcd \
                    --data-dir=/var/lib/etcd/data --listen-client-urls=http://10.0.254.3:2379 \
                    --advertise-client-urls=http://10.0.254.3:2379 --listen-peer-urls=http://10.0.254.3:2380 \
                    --logger=zap --log-level=error'";
        all.background("node3", etcd, "/run/etcd.log");
        for node in BOTH {
            all.put(node, "/run/fence", FENCE);
            all.put(node, "/run/fence.conf", "");
            all.put(node, "/run/rootfs/rc", &testkit::epoch_writer());
        }
        prepare(&all);
        all.serve();
        BOTH.iter().for_each(|node| all.start_agent(node));
        all.until_protected("node1");
        Some(all)
    }

    fn until_active(&self, node: &str) {
        self.await_agent("active", node, |shown| {
            shown["served_by"] == node
                && shown["serving"].as_array().unwrap().contains(&json!(node))
        });
    }

    /// Waits until both nodes know that `active` runs the service and that the other one is up to date.
    fn until_protected(&self, active: &str) {
        for node in BOTH {
            self.await_agent("protected", node, |shown| {
                shown["served_by"] == active && shown["current"] == json!(BOTH)
            });
        }
    }

    #[track_caller]
    fn assert_nobody_fenced(&self) {
        for node in BOTH {
            assert!(self.node(node).is_running(), "{node} is off");
            assert_eq!(self.try_sh(node, "grep ^off /run/fence.log"), "", "{node}");
        }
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
    let Some(all) = Agents::boot("agent-steps-down", |all| drop(all.sh("node2", &own_disk))) else {
        return;
    };
    // A switchover away from a read-only disk works, and the ledger catches up after the repair.
    make_state_read_only(&all, "node1");
    all.failover("node1", &["switch", "r0"]).ok("switch");
    all.until_protected("node2");
    make_state_writable(&all, "node1");
    all.await_status("node1", "the new owner", |facts| {
        facts["ledger"]["owner"] == "node2"
    });

    // The active node is isolated with a hung disk and a busy mount, and the standby's fence program is broken.
    add_bystanders(&all, "node2");
    all.sh("node1", "rm /run/fence.conf");
    all.sh("node2", &format!("fsfreeze --freeze {STATE}"));
    let acknowledged = all.acknowledged("node2");
    all.isolate("node2");
    all.await_agent("the container starts", "node1", |_| {
        all.serving().contains(&"node1")
    });
    assert_silenced(&all, "node2");
    all.assert_kept("node1", acknowledged);

    all.sh("node2", &format!("fsfreeze --unfreeze {STATE}"));
    all.await_status("node2", "demoted", |facts| {
        facts["drbd"]["role"] == "Secondary"
    });
    all.lab.wire("repl").heal_all();
    all.until_protected("node1");
    all.assert_serves("node1");
}

#[test]
fn only_a_failed_node_is_fenced() {
    // The device of node1 is misconfigured: it reports "off" whatever the state, but `off` works.
    let misreports = |all: &Cluster| {
        all.put(
            "node2",
            "/run/fence.conf",
            "[ $1$2 != statusnode1 ] || exit 2\n",
        )
    };
    let Some(all) = Agents::boot("agent-fences", misreports) else {
        return;
    };
    let wire = all.lab.wire("repl");
    all.sh(
        "node2",
        "until grep 'status node2' /run/fence.log; do sleep 0.2; done",
    );
    wire.cut("node1", "node2");
    wire.cut("node2", "node1");
    all.await_agent("the standby is outdated", "node2", |shown| {
        shown["current"] == json!(["node1"])
    });
    wire.heal_all();
    all.put("node2", "/run/fence.conf", "");
    all.until_protected("node1");
    all.assert_nobody_fenced();

    // After an outage of the whole network, etcd is back before DRBD's link.
    all.failover(
        "node1",
        &["disarm", "freeze", "--reason", "Ann: a new switch"],
    )
    .ok("disarm");
    for node in BOTH {
        all.await_agent("disarmed", node, |shown| shown["disarmed"].is_object());
    }
    wire.cut_all();
    all.await_agent("stepped down", "node1", |shown| {
        shown["served_by"].is_null()
    });
    for node in BOTH {
        wire.heal(node, "node3");
        wire.heal("node3", node);
    }
    all.until_active("node1");
    all.assert_nobody_fenced();

    // Armed, it restarts its own service without fencing, too: here after an agent without a lease has had to step down
    // from a store that is writable and busy.
    all.failover("node1", &["arm"]).ok("arm");
    all.background("node1", SHELL, "/dev/null");
    all.sh("node1", "until [ -e /run/busy ]; do sleep 0.1; done");
    all.kill_agent("node1", "KILL");
    all.sh("node1", "rm /run/ha-failover/agent/r0");
    all.start_agent("node1");
    all.await_agent_text("node1", "why", ha_arbiter::Refused::MaySpeak.as_str());
    assert_eq!(all.try_sh("node1", "ps | grep '[s]leep 9999'"), "");
    wire.heal_all();
    all.until_protected("node1");
    all.assert_nobody_fenced();

    // An isolated node is fenced. A new agent has no reason to distrust the repaired device.
    all.end_agent("node2");
    all.start_agent("node2");
    all.until_protected("node1");
    let acknowledged = all.acknowledged("node1");
    all.isolate("node1");
    all.until_active("node2");
    assert!(!all.node("node1").is_running());
    all.assert_kept("node2", acknowledged);
}

#[test]
fn what_would_spoil_a_failover_is_reported() {
    let Some(all) = Agents::boot("agent-reports", |_| {}) else {
        return;
    };
    // The kernel's settings change under a running agent. DRBD 8.4 and 9 keep them in different places.
    let old = all.sh("node1", "cat /proc/drbd").starts_with("version: 8");
    let set = |option: &str| {
        let command = match (old, option.starts_with("--fencing")) {
            (true, true) => "disk-options 0",
            (true, false) => "net-options ipv4:10.0.254.1:7788 ipv4:10.0.254.2:7788",
            (false, _) => {
                "net-options r0 $(drbdsetup show r0 | sed -n 's/.*_peer_node_id \\(.*\\);/\\1/p')"
            }
        };
        all.sh("node1", &format!("drbdsetup {command} {option}"));
    };
    for (name, wrong, right, current) in [
        ("fencing", "dont-care", "resource-and-stonith", &BOTH[..1]),
        ("protocol", "B", "C", &BOTH[..1]),
        ("ping-int", "30", "2", &BOTH[..]),
    ] {
        set(&format!("--{name}={wrong}"));
        all.await_agent_text("node1", "unprotected", name);
        all.await_agent(name, "node2", |shown| shown["current"] == json!(current));
        let status = all.status("node1");
        assert!(status["degraded"].to_string().contains(name), "{status:#}");
        set(&format!("--{name}={right}"));
        all.await_agent(name, "node1", |shown| shown["unprotected"].is_null());
        all.until_protected("node1");
    }

    // The agent does not read a changed placement.
    let changed = placement().replace("stop_deadline = \"10s\"", "stop_deadline = \"11s\"");
    for (text, stale) in [(changed, true), (placement(), false)] {
        all.node("node1")
            .write_file(PLACEMENT_FILE, text, 0o644)
            .unwrap();
        let reload = all.failover("node1", &["reload", "r0"]).ok("reload");
        assert_eq!(
            reload.warnings().contains(&"agent-placement-stale".into()),
            stale,
            "{reload:#?}"
        );
    }

    // A former active node has an armed watchdog, which the next agent feeds even without a lease.
    all.node("node1")
        .load_module("softdog", ["nowayout=0"])
        .unwrap();
    all.sh("node1", "ln -s /dev/$(ls /sys/class/watchdog) /dev/dog");
    all.await_agent_text("node1", "watchdog", "Software Watchdog");
    all.failover("node1", &["switch", "r0"]).ok("switch");
    all.until_protected("node2");
    all.kill_agent("node1", "KILL");
    all.sh("node1", "rm -f /run/ha-failover/agent/r0");
    all.start_agent("node1");
    all.await_agent_text("node1", "watchdog", "Software Watchdog");
    all.until_protected("node2");

    // A standby that cannot record a start is not promoted, and says why.
    make_state_read_only(&all, "node1");
    let refused = all.failover("node2", &["switch", "r0"]);
    assert!(
        refused.status == Some(3) && format!("{refused:?}").contains("Read-only"),
        "{refused:#?}"
    );
    let acknowledged = all.acknowledged("node2");
    all.node("node2").kill().unwrap();
    all.await_agent_text("node1", "held", "Read-only");
    let takeover = all.failover("node1", &["takeover", "r0"]);
    assert_ne!(takeover.status, Some(0));
    assert!(
        takeover.end()["message"].to_string().contains("Read-only"),
        "{takeover:#?}"
    );
    assert_eq!(all.status("node1")["facts"]["drbd"]["role"], "Secondary");
    assert_eq!(all.agent_status("node1")["owner"], "node2");
    make_state_writable(&all, "node1");
    all.failover("node1", &["takeover", "r0"]).ok("takeover");
    all.assert_kept("node1", acknowledged);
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
    let (source, target) = cluster.hand_over("node1", "node2");
    source.ok("release");
    target.ok("handover");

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
    assert!(said.contains("taken off the network"), "{said}");
    assert_silenced(&cluster, "node2");
    cluster
        .failover(
            "node2",
            &["stop", "r0", "--fail-held-writes", "Ann: it may go"],
        )
        .ok("stop");
    assert_eq!(cluster.try_sh("node2", "grep store1 /proc/mounts"), "");
}
