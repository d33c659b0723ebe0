//! Refuses to attach a new disk that is smaller than the store.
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
    let answers = cluster.query_peers([resource], |mut peer| {
        peer.statuses(Some(&resource.name), false, Duration::from_secs(15))
    });
    let statuses = answers.into_values().flatten().flatten();
    let peers: Vec<_> = statuses
        .filter_map(|status| PeerStatus::deserialize(status).ok()?.facts.drbd)
        .collect();
    let node = cluster.node(&resource.name).ok()?;
    let too_small = |volume: u16| {
        let replicas = peers.iter().filter_map(|drbd| drbd.volumes.get(&volume));
        let needed = replicas
            .filter(|v| v.disk >= Disk::Outdated)
            .filter_map(|v| v.size)
            .max()?;
        let capacity = node
            .new_capacity(volume, facts.backing.get(&volume)?.size)
            .filter(|capacity| *capacity < needed)?;
        Some(Finding::error(
            Code::DiskTooSmall,
            facts.conf.volumes.get(&volume)?.disk.display().to_string(),
            format!(
                "it is enough for {} of data, {} less than the store needs",
                human::bytes(capacity),
                human::bytes(needed - capacity)
            ),
            "use a larger device",
        ))
    };
    let findings: Vec<_> = new.into_iter().filter_map(too_small).collect();
    (!findings.is_empty()).then(|| Refusal {
        request: request.name().to_owned(),
        resource: resource.name.clone(),
        findings,
    })
}
