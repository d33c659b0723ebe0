//! The full story: both resources, with one Primary on each node, several services, and more faults.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::result::Cause;
use crate::story::{HOSTS, RESOURCES, Story, other};

/// The size of r1's disks in bytes after they were replaced by larger ones. Btrfs accepts no new size below 256 MiB.
const GROWN: u64 = 320 << 20;

/// Runs this story.
pub(crate) fn run(story: &mut Story) -> Result<()> {
    snapshots(story)?;
    evacuate(story)?;
    story.lose_and_return(HOSTS[0])?;
    story.read_stores()?;
    balance(story)?;
    partition(story)?;
    hang(story)?;
    cold_starts(story)?;
    grow(story)?;
    split_brain(story)
}

/// Takes a snapshot of a container, restores it as another one, and deletes the snapshot, while the container serves.
fn snapshots(story: &mut Story) -> Result<()> {
    let owner = story.owner("r0")?;
    let stage = &mut story.stage;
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
    story.restored("r0", "db", "db-monday")?;
    story.writes(100)
}

/// One node is emptied, as for maintenance, and gets its store back.
fn evacuate(story: &mut Story) -> Result<()> {
    let (empty, target) = (HOSTS[0], HOSTS[1]);
    story
        .stage
        .act(&format!("{empty} is drained: both stores on {target}"));
    let marks = story.marks();
    let armed = story.stage.begin_failover(target, &["evacuate", empty])?;
    armed.wait_for_step("await-peer-secondary")?;
    story.stage.failover(empty, &["evacuate", empty], 0)?;
    story.stage.finish(armed, 0)?;
    story.served_by("r0", target)?;
    story.note_gaps(&marks, Cause::Planned, &["r0"]);
    balance(story)
}

/// Every store moves back to the node that it has in the placement.
fn balance(story: &mut Story) -> Result<()> {
    let mut moved = Vec::new();
    for (resource, home) in RESOURCES {
        let owner = story.owner(resource)?;
        if owner != home {
            moved.push((resource, owner, home));
        }
    }
    for (resource, from, home) in moved {
        story.stage.act(&format!(
            "balance: {resource} returns to its preferred node {home}"
        ));
        let marks = story.marks();
        let armed = story.stage.begin_failover(home, &["balance", "--take"])?;
        armed.wait_for_step("await-peer-secondary")?;
        story.stage.failover(from, &["balance", "--give"], 0)?;
        story.stage.finish(armed, 0)?;
        story.served_by(resource, home)?;
        story.note_gaps(&marks, Cause::Planned, &[resource]);
    }
    Ok(())
}

/// The link between the nodes breaks: each continues to serve its store, whose writes wait, and neither takes over.
fn partition(story: &mut Story) -> Result<()> {
    story
        .stage
        .act("the replication link fails: I/O is suspended, and there is no second Primary");
    let marks = story.marks();
    story.part_nodes()?;
    for (resource, _) in RESOURCES {
        story.await_held(resource)?;
        let owner = story.owner(resource)?;
        for verb in ["start", "handover"] {
            story.stage.failover(other(owner), &[verb, resource], 3)?;
        }
    }
    story.nothing_is_acknowledged()?;
    story.stage.act("the link returns and I/O resumes");
    story.join_nodes()?;
    story.writes(100)?;
    story.note_gaps(&marks, Cause::LinkLoss, &RESOURCES.map(|(name, _)| name));
    story.read_stores()
}

/// A node hangs for longer than DRBD waits, and then continues.
fn hang(story: &mut Story) -> Result<()> {
    let (still, awake) = (HOSTS[0], HOSTS[1]);
    story.stage.act(&format!("{still} hangs, then resumes"));
    story
        .stage
        .lab_does(&format!("hang: {still}"), |nodes| nodes.node(still).hang())?;
    for (resource, owner) in RESOURCES {
        story.await_status(awake, resource, "loss of the link", |status| {
            status["facts"]["drbd"]["peers"][still]["link"] != "Connected"
        })?;
        if owner == awake {
            story.await_held(resource)?;
            continue;
        }
        // The state of the peer is unknown, so this is refused.
        story.stage.failover(awake, &["start", resource], 3)?;
    }
    story.stage.lab_does(&format!("resume: {still}"), |nodes| {
        nodes.node(still).resume()
    })?;
    for (resource, owner) in RESOURCES {
        story
            .stage
            .failover(other(owner), &["wait-sync", resource], 0)?;
    }
    story.writes(100)?;
    story.read_stores()
}

/// Both nodes go down one after the other and return in both orders: the newer data is served.
fn cold_starts(story: &mut Story) -> Result<()> {
    let (older, newer) = (HOSTS[0], HOSTS[1]);
    for first in [older, newer] {
        story.stage.act(&format!(
            "{older} goes down, {newer} continues and then goes down too"
        ));
        story.lose(older)?;
        story.kill(newer)?;
        if first == older {
            story.change_disks("r1", GROWN)?;
        }
        story.stage.act(&format!("cold start, {first} comes first"));
        story.boot(first)?;
        for (resource, _) in RESOURCES {
            story.stage.failover(first, &["up", resource], 0)?;
            // The newer node has recorded that it is ahead, and so could start alone.
            if first == older {
                story.stage.failover(first, &["takeover", resource], 3)?;
            }
        }
        story.stage.act(&format!(
            "{} boots too, {newer} becomes active",
            other(first)
        ));
        story.boot(other(first))?;
        for (resource, _) in RESOURCES {
            story.stage.failover(other(first), &["up", resource], 0)?;
        }
        for (resource, _) in RESOURCES {
            story.stage.failover(newer, &["start", resource], 0)?;
        }
        for (resource, _) in RESOURCES {
            story.served_by(resource, newer)?;
        }
        for (resource, _) in RESOURCES {
            story.stage.failover(older, &["wait-sync", resource], 0)?;
        }
        story.read_stores()?;
        balance(story)?;
    }
    Ok(())
}

/// The disks were replaced by larger ones while both nodes were off; now the new size is taken into use while the
/// service runs.
fn grow(story: &mut Story) -> Result<()> {
    let resource = "r1";
    let owner = story.owner(resource)?;
    story.stage.act(&format!(
        "{resource} grows: partitions, DRBD, Btrfs, online"
    ));
    for arguments in [
        (other(owner), &["grow", resource][..]),
        (owner, &["grow", resource, "--wait-sync"]),
    ] {
        story.stage.failover(arguments.0, arguments.1, 0)?;
    }
    for host in [owner, other(owner)] {
        let status = story.status(host, resource)?;
        let size = status["facts"]["drbd"]["volumes"]["0"]["size"].as_u64();
        // Partitions begin at 1 MiB, and DRBD's metadata is at their end.
        ensure!(
            size.is_some_and(|size| size > GROWN - (2 << 20)),
            "{host}: {resource} has {size:?} bytes"
        );
    }
    story.writes(100)?;
    story.read_stores()
}

/// Caused on purpose by false statements on both sides, because the fencing in drbd.conf holds the writes of a Primary
/// that has only lost its link. Both nodes serve. The changes of one side are given up, but saved first. Its client has
/// stopped before, so its records here are not judged.
fn split_brain(story: &mut Story) -> Result<()> {
    let resource = "r1";
    let survivor = story.owner(resource)?;
    let victim = other(survivor);
    story.stage.act(&format!(
        "split brain on purpose: {resource}'s client stops, and each node is told that the other is off"
    ));
    story.retire(resource)?;
    story.part_nodes()?;
    let oath = "the full story: a false attestation that the peer is off";
    // The victim's own store continues first: while the kernel holds the I/O of one store, it may not be able to mount
    // another one.
    let victims = "r0";
    ensure!(
        story.owner(victims)? == victim,
        "{victims} is not on {victim}"
    );
    story.await_held(victims)?;
    story.await_held(resource)?;
    for (node, resource) in [(victim, victims), (victim, resource), (survivor, resource)] {
        story
            .stage
            .failover(node, &["takeover", resource, "--attest", oath], 0)?;
    }
    let kept = "/var/lib/ha-failover/kept";
    let mark = "/srv/store2/containers/web/rootfs/data/mark";
    for node in [survivor, victim] {
        story
            .stage
            .nodes
            .node(node)
            .write_file(mark, format!("written on {node}"), 0o644)?;
    }
    story.stage.heal_replication()?;
    // The node that detects it first disconnects, and the other one may not have received enough to detect it as well.
    story.await_either(&[survivor, victim], resource, "split brain", |status| {
        status["facts"]["split_brain"].is_string()
    })?;
    story.stage.act(&format!(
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
    let waits = story.stage.begin_failover(survivor, &resolve)?;
    waits.wait_for_step("await-victim")?;
    let keep = [&resolve[..], &["--keep", kept]].concat();
    story.stage.failover(victim, &keep, 0)?;
    story.stage.finish(waits, 0)?;
    story.stage.failover(victim, &["wait-sync", resource], 0)?;
    let stream = format!("{kept}/{resource}/container-web.btrfs");
    let stream = story.stage.nodes.node(victim).read_file(&stream)?;
    let lost = format!("written on {victim}");
    ensure!(
        stream
            .windows(lost.len())
            .any(|part| part == lost.as_bytes()),
        "what {victim} wrote is not in what was kept"
    );
    let mark = story.stage.nodes.node(survivor).read_file(mark)?;
    ensure!(
        mark == format!("written on {survivor}").into_bytes(),
        "{survivor} does not hold what it wrote"
    );
    story.join_nodes()?;
    story.writes(100)
}
