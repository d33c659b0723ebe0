//! Counts false alarms: disconnections while all nodes are healthy but busy.

use std::time::Duration;

use anyhow::Result;
use serde::Serialize;

use crate::cluster::{Cluster, PAIR};
use crate::engine::Engine;
use crate::result::Cause;
use crate::stage::SERVICES;

/// What DRBD logs when it drops a connection.
pub(crate) const DISCONNECTED: &str = "conn( Connected -> ";

/// What happened under load.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct FalseAlarms {
    /// The duration of the load.
    pub seconds: u64,
    /// DRBD's disconnections on the data node that had the most.
    pub count: usize,
    /// The client's longest wait.
    pub longest_pause_ms: u64,
}

/// Runs four busy loops on each data node, and a bulk writer in the store.
pub(crate) fn run(
    cluster: &mut Cluster,
    engine: Engine,
    resource: &'static str,
    seconds: u64,
) -> Result<FalseAlarms> {
    let active = engine.served(cluster, resource, true)?;
    cluster
        .stage
        .act(&format!("{seconds} s of CPU and I/O load"));
    let disconnections = |cluster: &Cluster| {
        let entries = cluster.stage.nodes.lab.timeline().entries;
        PAIR.map(|node| {
            entries
                .iter()
                .filter(|e| e.who == node && e.text.contains(DISCONNECTED))
                .count()
        })
    };
    let (before, marks) = (disconnections(cluster), cluster.marks());
    let repeat = |command: &str| {
        format!(
            "setsid timeout {seconds} sh -c 'while {command}; do :; done' >/dev/null 2>&1 </dev/null &\n"
        )
    };
    let write = format!(
        "dd if=/dev/zero of={}/containers/load bs=1M count=4 conv=fsync",
        SERVICES[0].mount
    );
    cluster
        .stage
        .shell(active, "load the disk", &repeat(&write))?;
    for node in PAIR {
        cluster
            .stage
            .shell(node, "load the CPU", &repeat(":").repeat(4))?;
    }
    std::thread::sleep(Duration::from_secs(seconds));
    let after = disconnections(cluster);
    engine.served(cluster, resource, true)?;
    let pauses = cluster.note_gaps(&marks, Cause::Fault, &[resource]);
    Ok(FalseAlarms {
        seconds,
        count: after[0]
            .saturating_sub(before[0])
            .max(after[1].saturating_sub(before[1])),
        longest_pause_ms: pauses.into_iter().max().unwrap_or_default(),
    })
}
