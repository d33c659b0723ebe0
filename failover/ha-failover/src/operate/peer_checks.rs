//! Asks whether a peer's disk is smaller than the store, or the source of a resync is damaged.
//!
//! DRBD would drop the connection and give the reason only in the peer's kernel log.

use std::time::Duration;

use serde::Deserialize;

use crate::control::cluster::Cluster;
use crate::control::peer::protocol::PeerRequest;
use ha_core::error::Result;
use ha_core::finding::{Code, Finding};
use ha_core::human;
use ha_core::model::facts::{BackingDisk, Disk, Facts};
use ha_core::model::records::damage::DamageReason;
use ha_core::model::request::Request;
use ha_core::placement::Resource;

const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// The part of a peer's status that is needed here.
#[derive(Deserialize)]
struct PeerStatus {
    facts: Facts,
}

pub(super) fn peer_facts(cluster: &Cluster, resources: &[&Resource]) -> Vec<Facts> {
    let only = resources.first().filter(|_| resources.len() == 1);
    let answers = cluster.query_peers(resources.iter().copied(), |mut peer| {
        peer.statuses(only.map(|it| it.name.as_str()), false, REPLY_TIMEOUT)
    });
    let statuses = answers.into_values().flatten().flatten();
    statuses
        .filter_map(|status| Some(PeerStatus::deserialize(status).ok()?.facts))
        .collect()
}

/// Tries the node's name if it has no `ssh` entry, as a switchover does.
pub(super) fn facts_of(cluster: &Cluster, resource: &Resource, node: &str) -> Option<Facts> {
    let statuses =
        cluster
            .connect(resource, node)
            .ok()?
            .statuses(Some(&resource.name), false, REPLY_TIMEOUT);
    Some(PeerStatus::deserialize(statuses.ok()?.pop()?).ok()?.facts)
}

/// The verdicts of damage that forbid a `resync`. If a peer does not answer, its helper still keeps the resync from starting.
pub(super) fn damaged_sources(
    cluster: &Cluster,
    resource: &Resource,
    request: &Request,
) -> Vec<Finding> {
    let verdicts = source_facts(cluster, resource, request).filter(|it| !is_inconclusive(it));
    verdicts.filter_map(|facts| facts.damage()).collect()
}

/// Tells a source whose verify was inconclusive that the operator of a `resync` has decided for its version.
pub(super) fn accept_sources(
    cluster: &Cluster,
    resource: &Resource,
    request: &Request,
) -> Result<()> {
    for source in source_facts(cluster, resource, request).filter(is_inconclusive) {
        let accept = PeerRequest::AcceptOverwrite {
            resource: resource.name.clone(),
        };
        cluster
            .connect(resource, &source.node)?
            .query(&accept, REPLY_TIMEOUT)?;
    }
    Ok(())
}

fn source_facts(
    cluster: &Cluster,
    resource: &Resource,
    request: &Request,
) -> impl Iterator<Item = Facts> {
    let is_resync = matches!(request, Request::Resync { .. });
    let peers = resource.others(&cluster.name).into_iter();
    (peers.filter(move |_| is_resync)).filter_map(|peer| facts_of(cluster, resource, peer))
}

fn is_inconclusive(facts: &Facts) -> bool {
    let verdict = facts.replica().damage;
    verdict.is_some_and(|it| it.reason == DamageReason::Inconclusive)
}

/// Asks the peers for the size, but only if a disk is about to be synced for the first time.
pub(super) fn disks_too_small(
    cluster: &Cluster,
    resource: &Resource,
    facts: &Facts,
    request: &Request,
) -> Vec<Finding> {
    let is_new = |(volume, disk): &(&u16, &BackingDisk)| {
        matches!(
            disk,
            BackingDisk::Blank
                | BackingDisk::Metadata {
                    just_created: true,
                    ..
                }
        ) || facts.disk_mismatches.contains_key(*volume)
    };
    let new: Vec<_> = facts
        .disks
        .iter()
        .filter(is_new)
        .map(|(volume, _)| *volume)
        .collect();
    if new.is_empty() || !matches!(request, Request::Prepare | Request::Up | Request::Boot) {
        return Vec::new();
    }
    let peers: Vec<_> = peer_facts(cluster, &[resource])
        .into_iter()
        .filter_map(|facts| facts.drbd)
        .collect();
    let node = cluster.node(&resource.name).ok();
    let too_small = |volume: u16| {
        let replicas = peers.iter().filter_map(|drbd| drbd.volumes.get(&volume));
        let needed = replicas
            .filter(|v| v.disk >= Disk::Outdated)
            .filter_map(|v| v.size)
            .max()?;
        let capacity = node
            .as_ref()?
            .new_capacity(
                volume,
                facts.backing.get(&volume)?.size,
                facts.disks.get(&volume) == Some(&BackingDisk::Blank),
            )
            .filter(|capacity| *capacity < needed)?;
        Some(Finding::error(
            Code::DiskTooSmall,
            facts.conf.volumes.get(&volume)?.disk.display().to_string(),
            format!(
                "it is enough for {} of data, {} less than the store needs",
                human::bytes(capacity),
                human::bytes(needed - capacity)
            ),
            "use a larger device; `failover replace-disk` on the active node also accepts one of the same size as its own",
        ))
    };
    new.into_iter().filter_map(too_small).collect()
}
