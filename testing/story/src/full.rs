//! The full story: both resources, with one Primary on each node, several services, and more faults.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::{Cluster, HOSTS, RESOURCES, other};
use crate::result::Cause;

/// The size of r1's disks in bytes after they were replaced by larger ones. Btrfs accepts no new size below 256 MiB.
const GROWN: u64 = 320 << 20;

/// Runs this story.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    snapshots(cluster)?;
    evacuate(cluster)?;
    cluster.lose_and_return(HOSTS[0])?;
    cluster.read_stores()?;
    balance(cluster)?;
    partition(cluster)?;
    hang(cluster)?;
    cold_starts(cluster)?;
    grow(cluster)?;
    split_brain(cluster)
}

/// Takes a snapshot of a container, restores it as another one, and deletes the snapshot, while the container serves.
fn snapshots(cluster: &mut Cluster) -> Result<()> {
    let owner = cluster.owner("r0")?;
    let stage = &mut cluster.stage;
    stage.act("a snapshot of the database's container: kept, restored, deleted");
    stage.failover(owner, &["snapshot", "r0", "db", "--name", "monday"], 0)?;
    let list = stage.failover(owner, &["snapshots", "r0"], 0)?;
    let first = list.lines().next().unwrap_or_default();
    let list: Value = serde_json::from_str(first).context("the list of snapshots")?;
    ensure!(
        list["snapshots"]["db"][0]["name"] == "monday",
        "the snapshot is not listed: {list}"
    );
    let restore = [
        "restore-snapshot",
        "r0",
        "db",
        "monday",
        "--into",
        "db-monday",
    ];
    stage.failover(owner, &restore, 0)?;
    stage.failover(owner, &["space", "r0"], 0)?;
    stage.failover(owner, &["delete-snapshot", "r0", "db", "monday"], 0)?;
    cluster.restored("r0", "db", "db-monday")?;
    cluster.writes(100)
}

/// One node is emptied, as for maintenance, and gets its store back.
fn evacuate(cluster: &mut Cluster) -> Result<()> {
    let (empty, target) = (HOSTS[0], HOSTS[1]);
    cluster
        .stage
        .act(&format!("{empty} is drained: both stores on {target}"));
    let marks = cluster.marks();
    let armed = cluster.stage.begin_failover(target, &["evacuate", empty])?;
    armed.wait_for_step("await-peer-secondary")?;
    cluster.stage.failover(empty, &["evacuate", empty], 0)?;
    cluster.stage.finish(armed, 0)?;
    cluster.served_by("r0", target)?;
    cluster.note_gaps(&marks, Cause::Planned, &["r0"]);
    balance(cluster)
}

/// Every store moves back to the node that it has in the placement.
fn balance(cluster: &mut Cluster) -> Result<()> {
    let mut moved = Vec::new();
    for (resource, home) in RESOURCES {
        let owner = cluster.owner(resource)?;
        if owner != home {
            moved.push((resource, owner, home));
        }
    }
    for (resource, from, home) in moved {
        cluster.stage.act(&format!(
            "balance: {resource} returns to its preferred node {home}"
        ));
        let marks = cluster.marks();
        let armed = cluster.stage.begin_failover(home, &["balance", "--take"])?;
        armed.wait_for_step("await-peer-secondary")?;
        cluster.stage.failover(from, &["balance", "--give"], 0)?;
        cluster.stage.finish(armed, 0)?;
        cluster.served_by(resource, home)?;
        cluster.note_gaps(&marks, Cause::Planned, &[resource]);
    }
    Ok(())
}

/// The link between the nodes breaks: each continues to serve its store, whose writes wait, and neither takes over.
fn partition(cluster: &mut Cluster) -> Result<()> {
    cluster
        .stage
        .act("the replication link fails: I/O is suspended, and there is no second Primary");
    let marks = cluster.marks();
    cluster.part_nodes()?;
    for (resource, _) in RESOURCES {
        cluster.await_held(resource)?;
        let owner = cluster.owner(resource)?;
        for verb in ["start", "handover"] {
            cluster.stage.failover(other(owner), &[verb, resource], 3)?;
        }
    }
    cluster.nothing_is_acknowledged()?;
    cluster.stage.act("the link returns and I/O resumes");
    cluster.join_nodes()?;
    cluster.writes(100)?;
    cluster.note_gaps(&marks, Cause::LinkLoss, &RESOURCES.map(|(name, _)| name));
    cluster.read_stores()
}

/// A node hangs for longer than DRBD waits, and then continues.
fn hang(cluster: &mut Cluster) -> Result<()> {
    let (still, awake) = (HOSTS[0], HOSTS[1]);
    cluster.stage.act(&format!("{still} hangs, then resumes"));
    cluster
        .stage
        .lab_does(&format!("hang: {still}"), |nodes| nodes.node(still).hang())?;
    for (resource, owner) in RESOURCES {
        cluster.await_status(awake, resource, "loss of the link", |status| {
            status["facts"]["drbd"]["peers"][still]["link"] != "Connected"
        })?;
        if owner == awake {
            cluster.await_held(resource)?;
            continue;
        }
        // The state of the peer is unknown, so this is refused.
        cluster.stage.failover(awake, &["start", resource], 3)?;
    }
    cluster
        .stage
        .lab_does(&format!("resume: {still}"), |nodes| {
            nodes.node(still).resume()
        })?;
    for (resource, owner) in RESOURCES {
        cluster
            .stage
            .failover(other(owner), &["wait-sync", resource], 0)?;
    }
    cluster.writes(100)?;
    cluster.read_stores()
}

/// Both nodes go down one after the other and return in both orders: the newer data is served.
fn cold_starts(cluster: &mut Cluster) -> Result<()> {
    let (older, newer) = (HOSTS[0], HOSTS[1]);
    for first in [older, newer] {
        cluster.stage.act(&format!(
            "{older} goes down, {newer} continues and then goes down too"
        ));
        cluster.lose(older)?;
        cluster.kill(newer)?;
        if first == older {
            cluster.change_disks("r1", GROWN)?;
        }
        cluster.stage.act(&format!(
            "cold start, {first} comes first: alone it cannot know that its data is the newest"
        ));
        cluster.boot(first)?;
        for (resource, _) in RESOURCES {
            cluster.stage.failover(first, &["up", resource], 0)?;
            cluster.stage.failover(first, &["takeover", resource], 3)?;
        }
        cluster.stage.act(&format!(
            "{} boots too, {newer} becomes active",
            other(first)
        ));
        cluster.boot(other(first))?;
        for (resource, _) in RESOURCES {
            cluster.stage.failover(other(first), &["up", resource], 0)?;
        }
        for (resource, _) in RESOURCES {
            cluster.stage.failover(newer, &["start", resource], 0)?;
        }
        for (resource, _) in RESOURCES {
            cluster.served_by(resource, newer)?;
        }
        for (resource, _) in RESOURCES {
            cluster.stage.failover(older, &["wait-sync", resource], 0)?;
        }
        cluster.read_stores()?;
        balance(cluster)?;
    }
    Ok(())
}

/// The disks were replaced by larger ones while both nodes were off; now the new size is taken into use while the
/// service runs.
fn grow(cluster: &mut Cluster) -> Result<()> {
    let resource = "r1";
    let owner = cluster.owner(resource)?;
    cluster.stage.act(&format!(
        "{resource} grows: partitions, DRBD, Btrfs, online"
    ));
    for arguments in [
        (other(owner), &["grow", resource][..]),
        (owner, &["grow", resource, "--wait-sync"]),
    ] {
        cluster.stage.failover(arguments.0, arguments.1, 0)?;
    }
    for host in [owner, other(owner)] {
        let status = cluster.status(host, resource)?;
        let size = status["facts"]["drbd"]["volumes"]["0"]["size"].as_u64();
        // Partitions begin at 1 MiB, and DRBD's metadata is at their end.
        ensure!(
            size.is_some_and(|size| size > GROWN - (2 << 20)),
            "{host}: {resource} has {size:?} bytes"
        );
    }
    cluster.writes(100)?;
    cluster.read_stores()
}

/// Caused on purpose by false statements on both sides, because the fencing in drbd.conf holds the writes of a Primary
/// that has only lost its link. Both nodes serve. The changes of one side are given up, but saved first. Its client has
/// stopped before, so its records here are not judged.
fn split_brain(cluster: &mut Cluster) -> Result<()> {
    let resource = "r1";
    let survivor = cluster.owner(resource)?;
    let victim = other(survivor);
    cluster.stage.act(&format!(
        "split brain on purpose: {resource}'s client stops, and each node is told that the other is off"
    ));
    cluster.retire(resource)?;
    cluster.part_nodes()?;
    let oath = "the full story: a false attestation that the peer is off";
    // The victim's own store continues first: while the kernel holds the I/O of one store, it may not be able to mount
    // another one.
    let victims = "r0";
    ensure!(
        cluster.owner(victims)? == victim,
        "{victims} is not on {victim}"
    );
    cluster.await_held(victims)?;
    cluster.await_held(resource)?;
    for (node, resource) in [(victim, victims), (victim, resource), (survivor, resource)] {
        cluster
            .stage
            .failover(node, &["takeover", resource, "--attest", oath], 0)?;
    }
    let kept = "/var/lib/ha-failover/kept";
    let mark = "/srv/store2/containers/web/rootfs/data/mark";
    for node in [survivor, victim] {
        cluster
            .stage
            .nodes
            .node(node)
            .write_file(mark, format!("written on {node}"), 0o644)?;
    }
    cluster.stage.heal_replication()?;
    // The node that detects it first disconnects, and the other one may not have received enough to detect it as well.
    cluster.await_either(&[survivor, victim], resource, "split brain", |status| {
        status["facts"]["split_brain"].is_string()
    })?;
    cluster.stage.act(&format!(
        "resolved: {victim}'s changes are saved in a snapshot and discarded"
    ));
    let reason = "the full story: it was told a lie";
    let resolve = [
        "resolve-split-brain",
        resource,
        "--victim",
        victim,
        "--accept",
        reason,
    ];
    let waits = cluster.stage.begin_failover(survivor, &resolve)?;
    waits.wait_for_step("await-victim")?;
    let keep = [&resolve[..], &["--keep", kept]].concat();
    cluster.stage.failover(victim, &keep, 0)?;
    cluster.stage.finish(waits, 0)?;
    cluster
        .stage
        .failover(victim, &["wait-sync", resource], 0)?;
    let stream = format!("{kept}/{resource}/container-web.btrfs");
    let stream = cluster.stage.nodes.node(victim).read_file(&stream)?;
    let lost = format!("written on {victim}");
    ensure!(
        stream
            .windows(lost.len())
            .any(|part| part == lost.as_bytes()),
        "what {victim} wrote is not in what was kept"
    );
    let mark = cluster.stage.nodes.node(survivor).read_file(mark)?;
    ensure!(
        mark == format!("written on {survivor}").into_bytes(),
        "{survivor} does not hold what it wrote"
    );
    cluster.join_nodes()?;
    cluster.writes(100)
}
