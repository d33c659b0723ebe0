//! Background work that may wait for a disk or another node, and so must stay off the threads that
//! decide.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ha_failover::{Cluster, agent};

use crate::error::Result;
use crate::runtime::spawn;
use crate::server::Tasks;

const POLL: Duration = Duration::from_secs(1);

pub(super) fn start(cluster: &Cluster, tasks: &Arc<Tasks>) -> Result<()> {
    let (own, tasks) = (cluster.clone(), Arc::clone(tasks));
    spawn("ha-upkeep", move || record_owners(&own, &tasks)).map(drop)
}

/// Keeps the owner in this node's ledgers up to date while it is a standby.
fn record_owners(cluster: &Cluster, tasks: &Tasks) {
    let mut recorded = BTreeMap::new();
    loop {
        thread::sleep(POLL);
        for status in tasks.status() {
            let peer = status
                .served_by
                .filter(|node| status.decides && node != cluster.name());
            let Some(peer) = peer else {
                recorded.remove(&status.resource);
                continue;
            };
            // A failure is retried. The preflight reports a state directory that cannot be written.
            if recorded.get(&status.resource) != Some(&peer)
                && agent::record_owner(cluster, &status.resource, &peer).is_ok()
            {
                recorded.insert(status.resource, peer);
            }
        }
    }
}
