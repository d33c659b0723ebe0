//! Describes the story's nodes to [`testkit::Cluster`], and gives them the post's configuration of DRBD.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use uml_lab::Disk;

use crate::engine::Engine;
use crate::play::Stage;
use crate::recorder::FOREIGN;
use crate::stage::{Changes, install_services, posted};
use crate::story::{CLIENT, HOSTS, hosts};

/// The post's files in a node, which `doctor` reads, and the directory for its corrected ones.
const POSTED: &str = "/root/posted";
const CORRECTED: &str = "/root/corrected";

/// The files that configure DRBD, by their paths.
pub(crate) type DrbdFiles = Vec<(&'static str, Vec<u8>)>;

pub(crate) fn boot_all(layer: &Path, changes: Changes) -> Result<testkit::Cluster> {
    let program = std::env::current_exe().context("finding this program")?;
    let programs = program.with_file_name("");
    let mut disks = vec![disk(changes); 1 + usize::from(changes.two_stores())];
    if changes.engine.is_some_and(Engine::is_pacemaker) {
        disks.push(crate::pacemaker::disk());
    }
    let nodes = Vec::from_iter(hosts(changes).map(|host| (host, &disks[..])));
    let placement = changes.placement();
    // The nodes get drbd.conf later, because `doctor` has to correct it on one of them.
    let builder = testkit::Cluster::builder("story", "", &placement)
        .programs(&programs)
        .nodes(&nodes)
        .bystander(CLIENT)
        .client_network()
        .replication_mtu(1500)
        .memory(changes.engine.map_or("512M", |_| "768M"))
        .keep(&[FOREIGN])
        .packages(&testkit::SSH)
        .packages(changes.engine.map_or(&[], Engine::packages))
        .packages(if changes.chaos {
            &["e2fsprogs", "iproute2"]
        } else {
            &[]
        });
    let builder = if changes.by_hand {
        builder.packages(&["drbd-utils"])
    } else {
        builder.layer(layer)
    };
    builder.boot().context("no lab can start here")
}

fn disk(changes: Changes) -> Disk {
    let disk = Disk::new("192M");
    let disk = if changes.power_cut {
        disk.power_cut()
    } else {
        disk
    };
    if changes.chaos { disk.faults() } else { disk }
}

/// DRBD's files for all nodes: those of the seed, corrected by `doctor` unless the story needs the originals.
pub(crate) fn drbd_files(stage: &mut Stage, changes: Changes) -> Result<DrbdFiles> {
    let version = drbd_version(stage)?;
    let drbd = if version.starts_with("8.") {
        "8.4"
    } else {
        "9"
    };
    detail!("lab    * the kernel of the nodes has DRBD {version}");
    ensure!(
        drbd == "9" || !(changes.three || changes.client_votes()),
        "DRBD {version} connects two nodes, and three take DRBD 9: name a kernel and its modules that have it with LAB_KERNEL and LAB_MODULES"
    );
    let posted = posted(changes);
    if changes.as_posted {
        detail!("lab    * sabotage: drbd.conf stays uncorrected, without fencing");
        if changes.protocol_a {
            detail!(
                "lab    *   and with protocol A, which DRBD takes only without fencing resource-and-stonith"
            );
        }
    }
    // With a quorum there is nothing of the seed to correct.
    if changes.as_posted || changes.client_votes() {
        let bytes = posted.map(|(path, text)| (path, text.into_bytes()));
        return Ok(bytes.into());
    }
    stage.act("doctor checks and corrects the example drbd.conf");
    let host = HOSTS[0];
    for (path, text) in &posted {
        stage
            .nodes
            .node(host)
            .write_file(format!("{POSTED}{path}"), text.as_bytes(), 0o600)?;
    }
    let tree = format!("{host}={POSTED}");
    stage.run(
        host,
        "doctor",
        &["--tree", &tree, "--fix-into", CORRECTED, "--drbd", drbd],
    )?;
    for why in [
        "fencing: the example has none, so its Primary keeps writing after a link failure, and a later",
        "  failover silently loses those writes. Now I/O is suspended until the peer returns or is fenced.",
        "fence-peer: the handler that tells the kernel whether the peer is fenced.",
        "become-primary-on: a start script would promote by it, with data that may be old.",
        "degr-wfc-timeout, r1's device, syncer: waits in the wrong order, one resource with two",
        "  minors, a section that DRBD 9 refuses.",
        "all nodes get the corrected files",
    ] {
        detail!("lab    * {why}");
    }
    let read = |(path, _): &(&'static str, String)| {
        let bytes = stage
            .nodes
            .node(host)
            .read_file(format!("{CORRECTED}/{host}{path}"))?;
        Ok((*path, bytes))
    };
    let files: DrbdFiles = posted.iter().map(read).collect::<Result<_>>()?;
    let fenced = files
        .iter()
        .any(|(_, bytes)| String::from_utf8_lossy(bytes).contains("fencing resource-and-stonith;"));
    ensure!(fenced, "doctor has not written fencing into drbd.conf");
    Ok(files)
}

/// The DRBD version of the nodes' kernel. The client has the same kernel; on the others `failover` loads the module.
fn drbd_version(stage: &Stage) -> Result<String> {
    let client = stage.nodes.node(CLIENT);
    let helper = stage.nodes.program("drbd-helper");
    client.load_module("drbd", [format!("usermode_helper={}", helper.display())])?;
    let version = client.read_file("/sys/module/drbd/version")?;
    Ok(String::from_utf8_lossy(&version).trim().to_owned())
}

pub(crate) fn write_drbd_files(stage: &Stage, node: &str, drbd_files: &DrbdFiles) -> Result<()> {
    let node = stage.nodes.node(node);
    for (path, bytes) in drbd_files {
        node.write_file(*path, bytes.as_slice(), 0o600)?;
    }
    Ok(())
}

/// Adds what the story needs to a node that the cluster has just booted and provisioned.
pub(crate) fn dress(
    stage: &mut Stage,
    host: &str,
    changes: Changes,
    drbd_files: &DrbdFiles,
) -> Result<()> {
    write_drbd_files(stage, host, drbd_files)?;
    install_services(&stage.nodes, host, changes)?;
    if changes.chaos {
        stage.nodes.move_state_to_ext4(host)?;
    }
    if changes.watchdog {
        stage.lab_does(&format!("load a watchdog on {host}"), |nodes| {
            nodes.try_load_watchdog(host)
        })?;
    }
    if changes.by_hand {
        // `failover` announces the address of a container that it starts. For the rivals the kernel does.
        let announce = "echo 1 >/proc/sys/net/ipv4/conf/default/arp_notify";
        stage.nodes.run_script(host, announce)?;
    }
    stage.nodes.start_ssh_on(host);
    Ok(())
}
