//! Refuses to sync a disk that is smaller than the store, or from a replica that is damaged.
//!
//! DRBD would drop the connection and give the reason only in the peer's kernel log.

use std::time::Duration;

use serde::Deserialize;

use crate::base::finding::{Code, Finding, Refusal};
use crate::base::human;
use crate::control::cluster::Cluster;
use crate::model::facts::{BackingDisk, Disk, Facts};
use crate::model::request::Request;
use crate::placement::Resource;

/// The part of a peer's status that is needed here.
#[derive(Deserialize)]
struct PeerStatus {
    facts: Facts,
}

fn peer_facts(cluster: &Cluster, resource: &Resource) -> Vec<Facts> {
    let answers = cluster.query_peers([resource], |mut peer| {
        peer.statuses(Some(&resource.name), false, Duration::from_secs(15))
    });
    let statuses = answers.into_values().flatten().flatten();
    statuses
        .filter_map(|status| Some(PeerStatus::deserialize(status).ok()?.facts))
        .collect()
}

/// Tries the node's name if it has no `ssh` entry, as a switchover does.
pub(super) fn facts_of(cluster: &Cluster, resource: &Resource, node: &str) -> Option<Facts> {
    let statuses = cluster.connect(resource, node).ok()?.statuses(
        Some(&resource.name),
        false,
        Duration::from_secs(15),
    );
    Some(PeerStatus::deserialize(statuses.ok()?.pop()?).ok()?.facts)
}

/// If a peer does not answer, its helper still keeps the resync from starting.
pub(super) fn refuse_damaged_source(
    cluster: &Cluster,
    resource: &Resource,
    request: &Request,
) -> Option<Refusal> {
    if !matches!(request, Request::Resync { .. }) || cluster.is_simulated() {
        return None;
    }
    let damage = |node| facts_of(cluster, resource, node)?.damage();
    let findings: Vec<_> = resource
        .others(&cluster.name)
        .into_iter()
        .filter_map(damage)
        .collect();
    (!findings.is_empty()).then(|| Refusal {
        request: request.name().to_owned(),
        resource: resource.name.clone(),
        findings,
    })
}

/// Asks the peers for the size, but only if a disk is about to be synced for the first time.
pub(super) fn refuse_too_small(
    cluster: &Cluster,
    resource: &Resource,
    facts: &Facts,
    request: &Request,
) -> Option<Refusal> {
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
    if new.is_empty()
        || cluster.is_simulated()
        || !matches!(request, Request::Prepare | Request::Up | Request::Boot)
    {
        return None;
    }
    let peers: Vec<_> = peer_facts(cluster, resource)
        .into_iter()
        .filter_map(|facts| facts.drbd)
        .collect();
    let node = cluster.node(&resource.name).ok()?;
    let too_small = |volume: u16| {
        let replicas = peers.iter().filter_map(|drbd| drbd.volumes.get(&volume));
        let needed = replicas
            .filter(|v| v.disk >= Disk::Outdated)
            .filter_map(|v| v.size)
            .max()?;
        let capacity = node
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
    let findings: Vec<_> = new.into_iter().filter_map(too_small).collect();
    (!findings.is_empty()).then(|| Refusal {
        request: request.name().to_owned(),
        resource: resource.name.clone(),
        findings,
    })
}
