//! Counts false alarms: disconnections while all nodes are healthy but busy.

use std::io::{self, Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::engine::Engine;
use crate::play::{PATIENCE, retry};
use crate::result::Cause;
use crate::stage::SERVICES;
use crate::story::{PAIR, Story, other};

/// What DRBD logs when it drops a connection.
pub(crate) const DISCONNECTED: &str = "conn( Connected -> ";

const FLOOD_PORT: u16 = 7999;

/// What happened under load.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct FalseAlarms {
    /// The duration of the load.
    pub seconds: u64,
    /// DRBD's disconnections on the data node that had the most.
    pub count: usize,
    /// The client's longest wait.
    pub longest_pause_ms: u64,
    /// The MiB that crossed the replication link beside DRBD's own traffic, in both directions together.
    pub flood_mib: u64,
}

/// In a node: sends to `peer` as fast as possible, receives from it, and prints the MiB received.
pub fn flood(peer: IpAddr, seconds: u64) -> Result<()> {
    let listener = TcpListener::bind(("0.0.0.0", FLOOD_PORT))?;
    let mut to = retry(|| Ok(TcpStream::connect((peer, FLOOD_PORT))?))?;
    let end = Instant::now() + Duration::from_secs(seconds);
    let sender = std::thread::spawn(move || {
        let block = vec![0; 1 << 16];
        while Instant::now() < end {
            to.write_all(&block)?;
        }
        io::Result::Ok(())
    });
    let (mut from, mut block, mut bytes) = (listener.accept()?.0, vec![0; 1 << 16], 0);
    while let length @ 1.. = from.read(&mut block)? {
        bytes += length;
    }
    ensure!(
        matches!(sender.join(), Ok(Ok(()))),
        "{peer} stopped receiving"
    );
    println!("{}", bytes >> 20);
    Ok(())
}

/// Runs four busy loops on each data node, a bulk writer in the store, and bulk TCP over the replication link.
pub(crate) fn run(
    story: &mut Story,
    engine: Engine,
    resource: &'static str,
    seconds: u64,
) -> Result<FalseAlarms> {
    let active = engine.served(story, resource, true)?;
    story
        .stage
        .act(&format!("{seconds} s of CPU, disk and network load"));
    let disconnections = |story: &Story| {
        let entries = story.stage.nodes.lab.timeline().entries;
        PAIR.map(|node| {
            entries
                .iter()
                .filter(|e| e.who == node && e.text.contains(DISCONNECTED))
                .count()
        })
    };
    let (before, marks) = (disconnections(story), story.marks());
    let repeat = |command: &str| {
        format!(
            "setsid timeout {seconds} sh -c 'while {command}; do :; done' >/dev/null 2>&1 </dev/null &\n"
        )
    };
    let write = format!(
        "dd if=/dev/zero of={}/containers/load bs=1M count=4 conv=fsync",
        SERVICES[0].mount
    );
    story
        .stage
        .shell(active, "load the disk", &repeat(&write))?;
    for node in PAIR {
        story
            .stage
            .shell(node, "load the CPU", &repeat(":").repeat(4))?;
    }
    let mut floods = Vec::new();
    for node in PAIR {
        let peer = testkit::address(other(node));
        let flood = story
            .stage
            .nodes
            .command("story", &["in-node", "flood", &peer, &seconds.to_string()]);
        floods.push(story.stage.nodes.node(node).spawn(flood)?);
    }
    std::thread::sleep(Duration::from_secs(seconds));
    let mut flood_mib = 0;
    for flood in floods {
        let output = flood.wait(PATIENCE)?;
        ensure!(output.status.success(), "flood: {}", output.stderr_text());
        flood_mib += output.stdout_text().trim().parse::<u64>()?;
    }
    let after = disconnections(story);
    engine.served(story, resource, true)?;
    let pauses = story.note_gaps(&marks, Cause::Fault, &[resource]);
    Ok(FalseAlarms {
        seconds,
        count: after[0]
            .saturating_sub(before[0])
            .max(after[1].saturating_sub(before[1])),
        longest_pause_ms: pauses.into_iter().max().unwrap_or_default(),
        flood_mib,
    })
}
