//! A rolling upgrade from the last release, while the container writes numbered, fsynced records.

use testkit::BOTH;

use crate::build::{Build, releases};
use crate::cluster::{Cluster, peer_of, placement};

#[test]
#[ignore = "builds the last release from the git history"]
fn deep_rolling_upgrade_in_manual_mode() {
    rolling_upgrade("upgrade-manual", false);
}

#[test]
#[ignore = "builds the last release from the git history"]
fn deep_rolling_upgrade_with_etcd() {
    rolling_upgrade("upgrade-etcd", true);
}

fn rolling_upgrade(name: &str, automatic: bool) {
    let version = releases().last().unwrap();
    let (old, new) = (Build::release(version), Build::current());
    let placement = placement(version, automatic);
    let Some(cluster) = Cluster::boot(name, &testkit::fenced(), &placement, &old) else {
        return;
    };
    cluster.put("node1", "/run/rootfs/rc", &testkit::epoch_writer());
    cluster.initialize();
    for node in BOTH {
        cluster.start_sshd(node);
        if automatic {
            cluster.start_installed_agent(node);
        }
    }
    cluster.await_redundant("node1");

    upgrade(&cluster, "node2", &new);
    // Each version coordinates a switchover in each direction.
    for coordinator in BOTH {
        switch(&cluster, coordinator, "node2");
        switch(&cluster, coordinator, "node1");
    }
    for (active, build) in [("node1", &old), ("node2", &new)] {
        let acknowledged = cluster.acknowledged(active);
        cluster.fail(active);
        cluster.assert_kept(peer_of(active), acknowledged);
        cluster.reboot(active);
        cluster.install(active, build);
        cluster.start_sshd(active);
        cluster.rejoin(active);
    }
    upgrade(&cluster, "node1", &new);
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

fn switch(cluster: &Cluster, coordinator: &str, target: &str) {
    let acknowledged = cluster.acknowledged(peer_of(target));
    cluster.run(coordinator, &format!("failover switch r0 --to {target}"));
    cluster.await_redundant(target);
    cluster.assert_kept(target, acknowledged);
}
