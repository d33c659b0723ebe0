//! Rolling upgrades from the last release, while the container writes numbered, fsynced records.

use testkit::BOTH;

use crate::build::{Build, last_release};
use crate::cluster::{Cluster, LOGIN, peer_of, placement, quorum_placement};

#[test]
#[ignore = "builds the last release from the git history"]
fn deep_upgrade_from_the_last_release_in_manual_mode_loses_no_write() {
    rolling_upgrade(Mode::Manual);
}

#[test]
#[ignore = "builds the last release from the git history"]
fn deep_upgrade_from_the_last_release_with_etcd_loses_no_write() {
    rolling_upgrade(Mode::Etcd);
}

#[test]
#[ignore = "needs DRBD 9, and builds the last release from the git history"]
fn drbd9_upgrade_from_the_last_release_with_quorum_loses_no_write() {
    rolling_upgrade(Mode::Quorum);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Manual,
    Etcd,
    Quorum,
}

fn rolling_upgrade(mode: Mode) {
    let (old, new) = (Build::release(last_release()), Build::current());
    let name = format!("upgrade-{mode:?}").to_lowercase();
    let (drbd_conf, placement) = match mode {
        Mode::Quorum => (testkit::QUORUM_CONF.to_owned(), quorum_placement()),
        _ => (testkit::fenced(), placement(mode == Mode::Etcd)),
    };
    let Some(cluster) = Cluster::boot(&name, &drbd_conf, &placement, &old) else {
        return;
    };
    cluster.put("node1", "/run/rootfs/rc", &testkit::epoch_writer());
    cluster.initialize();
    for &node in cluster.members {
        cluster.start_admin_sshd(node, LOGIN);
        if cluster.automatic {
            cluster.start_installed_agent(node);
        }
    }
    cluster.await_redundant("node1");

    upgrade(&cluster, "node2", &new);
    // Each version coordinates a switchover in each direction.
    for coordinator in BOTH {
        for target in ["node2", "node1"] {
            switch(&cluster, coordinator, target);
            if coordinator != target {
                administer(&cluster, coordinator);
            }
        }
    }
    for (active, build) in [("node1", &old), ("node2", &new)] {
        let acknowledged = cluster.acknowledged(active);
        cluster.fail(active);
        cluster.assert_kept(peer_of(active), acknowledged);
        cluster.reboot(active);
        cluster.install(active, build);
        cluster.start_admin_sshd(active, LOGIN);
        cluster.rejoin(active);
    }
    for node in cluster.members.iter().filter(|node| **node != "node2") {
        upgrade(&cluster, node, &new);
    }
    switch(&cluster, "node1", "node2");
}

/// Upgrades a node while node1 is active. The container must keep running.
fn upgrade(cluster: &Cluster, node: &str, build: &Build) {
    let acknowledged = cluster.acknowledged("node1");
    let starts = cluster.epochs("node1");
    cluster.install(node, build);
    if cluster.automatic {
        cluster.end_agent(node);
        cluster.start_installed_agent(node);
    }
    cluster.await_redundant("node1");
    cluster.assert_kept("node1", acknowledged);
    assert_eq!(cluster.epochs("node1"), starts, "the container restarted");
}

/// Runs commands on the standby that the other version serves on the active node.
fn administer(cluster: &Cluster, standby: &str) {
    for command in [
        "failover init --check",
        "failover apply",
        "failover shell app -- /bin/busybox test -e /ready",
    ] {
        cluster.run(standby, command);
    }
}

fn switch(cluster: &Cluster, coordinator: &str, target: &str) {
    let acknowledged = cluster.acknowledged(peer_of(target));
    cluster.run(coordinator, &format!("failover switch r0 --to {target}"));
    cluster.await_redundant(target);
    cluster.assert_kept(target, acknowledged);
}
