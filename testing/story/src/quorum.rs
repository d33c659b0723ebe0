//! DRBD 9's quorum decides: `failover-agent` on all nodes, and the client's node votes without a disk.

use anyhow::{Result, ensure};

use crate::automatic;
use crate::cluster::{CLIENT, Cluster, PAIR};

/// Boots every node that is off, and starts what should run and does not.
pub(crate) fn repair(cluster: &mut Cluster) -> Result<()> {
    for node in PAIR {
        cluster.boot_if_off(node)?;
    }
    automatic::start_agents(cluster)
}

/// The node that serves; `whole`: and the other one has all data, and both have the third vote.
pub(crate) fn serving(cluster: &Cluster, resource: &str, whole: bool) -> Result<&'static str> {
    let serves = automatic::serving(cluster, resource, whole)?;
    for node in PAIR.into_iter().filter(|_| whole) {
        let status = cluster.status(node, resource)?;
        let link = &status["facts"]["drbd"]["peers"][CLIENT]["link"];
        ensure!(link == "Connected", "{node}: the third vote is {link}");
    }
    Ok(serves)
}
