//! Background work that may wait for a disk or another node, and so must stay off the threads that decide.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ha_failover::{Cluster, agent};

use super::server::Tasks;

const POLL: Duration = Duration::from_secs(1);

pub(super) fn start(cluster: &Cluster, tasks: &Arc<Tasks>) -> Result<(), String> {
    let (own, tasks) = (cluster.clone(), Arc::clone(tasks));
    let thread = thread::Builder::new().name("ha-upkeep".into());
    let started = thread.spawn(move || record_owners(&own, &tasks));
    started
        .map(drop)
        .map_err(|e| format!("cannot start a thread: {e}"))
}

/// Keeps the owner in this node's ledgers up to date while it is a standby.
fn record_owners(cluster: &Cluster, tasks: &Tasks) {
    let mut recorded = BTreeMap::new();
    loop {
        thread::sleep(POLL);
        for shown in tasks.shown() {
            let peer = shown
                .served_by
                .filter(|node| shown.decides && node != cluster.name());
            let Some(peer) = peer else {
                recorded.remove(&shown.resource);
                continue;
            };
            // A failure is retried. The preflight reports a state directory that cannot be written.
            if recorded.get(&shown.resource) != Some(&peer)
                && agent::record_owner(cluster, &shown.resource, &peer).is_ok()
            {
                recorded.insert(shown.resource, peer);
            }
        }
    }
}
