//! What the probes report through preflight, `watch` and the resource agent's `monitor`.

use std::time::Duration;

use ha_failover::placement::{ClientNetwork, Timing};
use ha_failover::probe::{self, NetworkFault, StoreFault};
use testkit::{BOTH, Cluster, DEADLINE, PLACEMENT_FILE, assert_names, peer, scenarios};
use uml_lab::DiskFault;

use crate::faults::{self, GATEWAY};

#[test]
fn partial_failures_are_detected() {
    testkit::scenario::run(
        || {
            faults::serve(
                Cluster::builder("probes", &faults::drbd_conf(), &faults::placement()),
                1,
            )
        },
        Cluster::ensure_healthy,
        scenarios![
            a_lost_client_network,
            a_hung_server,
            an_unusable_state_directory,
            a_full_ext4,
            watch_keeps_its_connection,
            an_idle_watch,
            a_read_only_store,
            a_hung_disk,
            a_running_verify,
            timing_profiles,
        ],
    );
}

/// Runs a recurring `monitor` whose probes wait 2 s, until it has this status and names `object`.
#[track_caller]
fn monitor(cluster: &Cluster, node: &str, status: u8, object: &str) {
    let role = if node == "node1" {
        "Promoted"
    } else {
        "Unpromoted"
    };
    let script = format!(
        "OCF_RESKEY_resource=r0 OCF_RESKEY_CRM_meta_role={role} OCF_RESKEY_CRM_meta_timeout=24000 \
         failover ocf monitor 2>&1 && echo status 0 || echo status $?"
    );
    testkit::poll(DEADLINE, || {
        let output = cluster.shell(node, &script);
        let expected = output.ends_with(&format!("status {status}\n")) && output.contains(object);
        expected.then_some(()).ok_or(output)
    });
}

fn local_node() -> ha_failover::Node {
    ha_failover::Cluster::load(PLACEMENT_FILE)
        .unwrap()
        .node("r0")
        .unwrap()
}

fn a_lost_client_network(cluster: &Cluster) {
    cluster.shell("node3", "ip addr add 10.7.0.1/24 dev vec1; modprobe ipv6 || :; echo 0 >/proc/sys/net/ipv6/conf/vec1/disable_ipv6; ip addr add fd00::3/64 dev vec1 nodad");
    cluster
        .node("node2")
        .run_test("detection::gateways_outside_the_hosts_networks")
        .unwrap();

    // The container's port keeps the bridge's own carrier up.
    cluster.shell("node1", faults::LOSE_LINK);
    monitor(cluster, "node1", 191, "carrier");
    cluster.shell("node1", faults::RESTORE_LINK);

    cluster.lab.wire("clients").cut("node2", "node3");
    monitor(cluster, "node2", 190, GATEWAY);
    cluster
        .failover("node1", &["switch", "r0"])
        .assert_refused(&["client-network-down"]);
    cluster.lab.wire("clients").heal_all();
    monitor(cluster, "node1", 8, "");
    monitor(cluster, "node2", 0, "");
}

#[test]
#[ignore = "runs inside a node"]
fn gateways_outside_the_hosts_networks() {
    let ask = |gateway: &str, deadline| {
        let network = ClientNetwork::new("br0", Some(gateway.parse().unwrap()));
        probe::client_network(&[network], deadline).unwrap()
    };
    for (present, absent) in [("10.7.0.1", "10.7.0.2"), ("fd00::3", "fd00::4")] {
        assert_eq!(ask(present, DEADLINE / 4), None);
        let fault = ask(absent, Duration::from_millis(300));
        assert!(matches!(
            fault,
            Some(NetworkFault::GatewayUnreachable { .. })
        ));
    }
}

fn a_hung_server(cluster: &Cluster) {
    cluster.shell("node1", "rm /srv/store1/containers/app/rootfs/ready");
    monitor(cluster, "node1", 191, "404");
    cluster.shell("node1", "touch /srv/store1/containers/app/rootfs/ready");
    monitor(cluster, "node1", 8, "");
    cluster.shell("node1", faults::HANG_SERVER);
    monitor(cluster, "node1", 191, "http://10.1.0.20");
    cluster.failover_ok("node1", &["restart", "r0", "app"]);
}

fn an_unusable_state_directory(cluster: &Cluster) {
    cluster.shell("node2", faults::LOCK_STATE);
    monitor(cluster, "node2", 190, "/var/lib/ha-failover");
    cluster.shell("node2", faults::UNLOCK_STATE);

    let ledger = "/var/lib/ha-failover/r0/ledger.json";
    let damage = format!(
        "mv {ledger} /run/ledger; echo x >{ledger}; mkdir -p /srv/store1; mount -t tmpfs -r none /srv/store1"
    );
    cluster.shell("node2", &damage);
    cluster
        .node("node2")
        .run_test("detection::a_foreign_mount_is_not_the_store")
        .unwrap();
    cluster.shell(
        "node2",
        &format!("mv /run/ledger {ledger}; umount /srv/store1"),
    );
}

#[test]
#[ignore = "runs inside a node"]
fn a_foreign_mount_is_not_the_store() {
    let node = local_node();
    assert!(node.glance().is_err());
    assert!(!node.store_mounted().unwrap());
    assert_eq!(node.probe_store(DEADLINE).unwrap(), None);
}

/// A full ext4 still reports free blocks.
fn a_full_ext4(cluster: &Cluster) {
    cluster.shell(
        "node2",
        "d=/var/lib/ha-failover; modprobe loop; truncate -s 64M /run/state.img
         mkfs.ext4 -q -d $d /run/state.img; mount -o loop /run/state.img $d; chmod 700 $d
         cat /dev/zero >$d/filler || sync -f $d; test $(($(stat -fc '%f * %S' $d))) -gt 524288",
    );
    cluster
        .failover("node1", &["switch", "r0"])
        .assert_refused(&["state-dir-unusable"]);
    cluster.shell("node2", "umount /var/lib/ha-failover; rm /run/state.img");
}

/// Compares the number of reads with and without changes.
fn an_idle_watch(cluster: &Cluster) {
    let pid = cluster.shell(
        "node1",
        "failover --json watch >/run/idle 2>&1 </dev/null & echo $!",
    );
    let pid = pid.trim();
    cluster.eventually("node1", "test -s /run/idle");
    let reads = |meanwhile: &str| -> u64 {
        let script = format!(
            "reads() {{ sed -n 's/syscr: //p' /proc/{pid}/io; }}
             before=$(reads); for n in 1 2 3; do {meanwhile}; sleep 1; done; echo $(($(reads) - before))"
        );
        cluster.shell("node1", &script).trim().parse().unwrap()
    };
    let touch = format!("touch {PLACEMENT_FILE}");
    testkit::poll(2 * DEADLINE, || {
        let busy = reads(&touch).min(reads(&touch));
        let idles = (0..8).any(|_| 2 * reads(":") < busy);
        idles
            .then_some(())
            .ok_or(format!("never below half of {busy} reads"))
    });
    cluster.shell("node1", &format!("kill {pid}"));
}

fn watch_keeps_its_connection(cluster: &Cluster) {
    cluster.shell(
        "node1",
        "failover --json watch >/run/watch 2>&1 </dev/null & echo $! >/run/watch.pid",
    );
    let shows = |text: &str| {
        cluster.eventually("node1", &format!("tail -n 1 /run/watch | grep -i '{text}'"))
    };
    let server = || {
        cluster.shell(
            "node2",
            "busybox pidof failover | xargs -n1 | sort -n | head -n 1",
        )
    };
    testkit::wait_until("watch logs in", || !server().trim().is_empty());
    let first = server();
    cluster.shell("node1", "lxc-freeze -P /srv/store1/containers -n app");
    shows(r#""app":"frozen""#);
    cluster.shell("node1", "lxc-unfreeze -P /srv/store1/containers -n app");
    cluster.shell("node2", &format!("sed -i s/10s/11s/ {PLACEMENT_FILE}"));
    shows("stop_deadline");
    assert_eq!(server(), first);
    cluster.shell("node1", "kill $(cat /run/watch.pid)");
    cluster.place(&faults::placement());
}

fn a_read_only_store(cluster: &Cluster) {
    cluster.shell("node1", faults::MAKE_READ_ONLY);
    monitor(cluster, "node1", 9, "store /srv/store1");
    cluster.failover_ok("node1", &["switch", "r0"]);
}

fn a_hung_disk(cluster: &Cluster) {
    // A stall within `disk_timeout` has no consequences.
    cluster.shell(
        "node1",
        &format!("sed -i /disk_timeout/s/15s/15h/ {PLACEMENT_FILE}"),
    );
    cluster.shell("node1", faults::HANG_DISK);
    monitor(cluster, "node1", 191, "still");
    cluster.shell("node1", faults::RESUME_DISK);
    cluster.place(&faults::placement());
    monitor(cluster, "node1", 8, "");

    cluster.shell("node1", faults::HANG_DISK);
    monitor(cluster, "node1", 191, "/dev/ubda");
    let acknowledged = cluster.acknowledged("node1");
    monitor(cluster, "node1", 191, "detached");
    cluster.assert_kept("node1", acknowledged);
    cluster
        .node("node2")
        .run_test("detection::the_last_disk_stays_attached")
        .unwrap();
    cluster.failover_ok("node1", &["switch", "r0"]);
    cluster.assert_kept("node2", acknowledged);

    // The pending requests fail.
    let disk = cluster.node("node1").disk(0);
    disk.inject(DiskFault::Fail).unwrap();
    cluster.await_status("node1", "diskless", |facts| {
        facts["drbd"]["volumes"]["0"]["disk"] == "Diskless"
    });
    cluster
        .node("node1")
        .run_test("detection::the_disk_has_failed")
        .unwrap();
    disk.heal().unwrap();
    cluster.eventually("node1", "failover up r0");
    cluster.on_all(&["wait-sync", "r0"]);
}

#[test]
#[ignore = "runs inside a node"]
fn the_last_disk_stays_attached() {
    assert_names(local_node().detach_by_force(DEADLINE).unwrap_err(), &["r0"]);
    assert!(local_node().drbd().unwrap().unwrap().attached());
}

#[test]
#[ignore = "runs inside a node"]
fn the_disk_has_failed() {
    let fault = local_node().probe_store(DEADLINE).unwrap();
    assert!(
        matches!(fault, Some(StoreFault::DiskFailed { .. })),
        "{fault:?}"
    );
}

fn a_running_verify(cluster: &Cluster) {
    cluster.shell("node1", faults::START_VERIFY);
    cluster.switch_over("node1", "node2");
    for node in BOTH {
        let status = cluster.status(node);
        assert_eq!(peer(&status["facts"])["volumes"]["0"]["verifying"], true);
    }
    cluster.shell("node1", "drbdsetup disk-options 0 --resync-rate=200M");
}

fn timing_profiles(cluster: &Cluster) {
    cluster.shell(
        "node1",
        "cp /etc/drbd.conf /run/; sed -i 's/ping-int 2;//' /etc/drbd.conf",
    );
    for timing in Timing::ALL {
        let table = format!(
            "[resource.automatic]\nengine = 'etcd'\nendpoints = ['http://10.0.254.3:2379']\ntiming = '{timing}'"
        );
        cluster.place(&(faults::placement() + &table));
        cluster.failover_ok("node1", &["reload", "r0"]);
        let kernel = cluster.shell("node1", "drbdsetup show r0 --show-defaults | tr -d ' \t'");
        // drbd.conf takes precedence.
        assert_names(
            kernel,
            &[
                &format!("ping-int{};", timing.ping_int()),
                "ping-timeout30;",
            ],
        );
    }
    cluster.place(&faults::placement());
    cluster.shell("node1", "cp /run/drbd.conf /etc/; failover reload r0");
}
