//! Propagates the mode of automatic failover between nodes that use DRBD quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use super::record::{Disarmed, ModeRecord};
use crate::control::cluster::Cluster;
use crate::control::peer::protocol::{ModeReply, PeerRequest, decode};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::placement::Resource;

const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// The other data nodes of resources that use DRBD quorum, each with one such resource.
fn peers(cluster: &Cluster) -> BTreeMap<&str, &Resource> {
    let resources = cluster.placement().resources.iter();
    let nodes = resources
        .filter(|r| r.by_quorum())
        .flat_map(|r| r.others(cluster.name()).into_iter().map(move |n| (n, r)));
    nodes.collect()
}

/// Exchanges the mode with `node`; both keep the newer record. Blocks for at most 40 s.
///
/// # Errors
///
/// [`ErrorKind::Peer`] if the node is unreachable or has no transport; [`ErrorKind::State`].
pub fn agree(cluster: &Cluster, resource: &Resource, node: &str) -> Result<()> {
    let state_dir = &cluster.placement().local.state_dir;
    cluster.require_host("disarm")?;
    if !cluster.reaches(resource, node) {
        let text = format!("{node}: the placement has no `ssh` for it");
        return Err(Error::new(ErrorKind::Peer, text).remedy("run the same command there"));
    }
    let record = ModeRecord::to_compare(state_dir);
    let request = PeerRequest::Disarmed { said: record };
    let replies = cluster
        .connect(resource, node)?
        .query(&request, REPLY_TIMEOUT)?;
    let reply: ModeReply = decode(node, replies.first())?;
    reply.said.merge(state_dir).map(drop)
}

/// Sets the mode on all nodes of the resources that use DRBD quorum.
///
/// # Errors
///
/// [`ErrorKind::Peer`] if a node was not reached; the others have the new mode.
/// [`ErrorKind::State`].
pub(crate) fn broadcast(cluster: &Cluster, disarmed: Option<Disarmed>) -> Result<()> {
    let state_dir = &cluster.placement().local.state_dir;
    let peers = peers(cluster);
    // If a peer had a newer record, retry with a higher version.
    for _ in 0..3 {
        let number = ModeRecord::to_compare(state_dir).number.saturating_add(1);
        let disarmed = disarmed.clone();
        let record = ModeRecord { number, disarmed }.merge(state_dir)?;
        let results = std::thread::scope(|scope| {
            let threads = peers.iter().map(|(node, resource)| {
                let task = move || agree(cluster, resource, node);
                (*node, scope.spawn(task))
            });
            let threads: Vec<_> = threads.collect();
            let results = threads.into_iter().map(|(node, task)| {
                let ended = task.join();
                let ended = ended.unwrap_or_else(|_| {
                    Err(Error::new(ErrorKind::Peer, "the request thread panicked"))
                });
                (node, ended)
            });
            results.collect::<Vec<_>>()
        });
        if ModeRecord::read(state_dir)? != record {
            continue;
        }
        let missed = results
            .into_iter()
            .filter_map(|(node, results)| Some((node, results.err()?)));
        let missed: Vec<_> = missed.collect();
        let Some((first, _)) = missed.first() else {
            return Ok(());
        };
        let why: Vec<_> = missed.iter().map(|(_, e)| e.chain()).collect();
        let text = format!(
            "the mode was changed on all nodes except: {}",
            why.join("; ")
        );
        return Err(Error::new(ErrorKind::Peer, text).remedy(format!(
            "if {first} is off, it is updated when it rejoins; otherwise run the same command there"
        )));
    }
    let text = "another node is changing the mode at the same time; check `failover status`";
    Err(Error::new(ErrorKind::Peer, text))
}
