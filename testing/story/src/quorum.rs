//! DRBD 9's quorum decides: `failover-agent` on all nodes, and the client's node votes without a disk.

use anyhow::{Result, ensure};

use crate::automatic;
use crate::story::{CLIENT, PAIR, Story};

/// Boots every node that is off, and starts what should run and does not.
pub(crate) fn repair(story: &mut Story) -> Result<()> {
    for node in PAIR {
        story.boot_if_off(node)?;
    }
    automatic::start_agents(story)
}

/// The node that serves; `whole`: and the other one has all data, and both have the third vote.
pub(crate) fn serving(story: &Story, resource: &str, whole: bool) -> Result<&'static str> {
    let serves = automatic::serving(story, resource, whole)?;
    for node in PAIR.into_iter().filter(|_| whole) {
        let status = story.status(node, resource)?;
        let link = &status["facts"]["drbd"]["peers"][CLIENT]["link"];
        ensure!(link == "Connected", "{node}: the third vote is {link}");
    }
    Ok(serves)
}
