//! Converts command-line arguments to the library's requests.

use ha_failover::operate::GroupOptions;
use ha_failover::{
    Armed, Attestation, Cluster, GroupRequest, NewContainer, Request, Result, Takeover,
};

use crate::cli::{Create, GroupCommand, PeerPlacement, RequestCommand, Risks};
use crate::context::absolute;
use crate::snapshots;

pub(crate) fn new_container(what: &Create) -> NewContainer {
    let (rootfs, config) = what
        .low_level()
        .expect("other forms are dispatched to ha-admin");
    NewContainer::new(&what.name, &absolute(rootfs), &absolute(config))
}

pub(crate) fn group_of(command: &GroupCommand) -> (GroupRequest, GroupOptions) {
    let mut options = GroupOptions::default();
    let request = match command {
        GroupCommand::Evacuate {
            empty,
            alone,
            peer_placement,
        } => {
            options.alone = *alone;
            options.peer_placement = peer_placement.as_deref().map(absolute);
            GroupRequest::evacuate(empty)
        }
        GroupCommand::Balance {
            take,
            give,
            alone,
            peer_placement,
        } => {
            (options.take, options.give, options.alone) = (*take, *give, *alone);
            options.peer_placement = peer_placement.as_deref().map(absolute);
            GroupRequest::Balance
        }
    };
    (request, options)
}

/// Turns the command line into a request.
pub(crate) fn request_of(cluster: &Cluster, command: &RequestCommand) -> Result<Request> {
    Ok(match command {
        RequestCommand::Partition { erase, .. } => Request::partition(attestation(erase.as_ref())?),
        RequestCommand::WipeMetadata { erase, .. } => {
            Request::wipe_metadata(attestation(erase.as_ref())?)
        }
        RequestCommand::Adopt { .. } => Request::Adopt,
        RequestCommand::HandBack { .. } => Request::HandBack,
        RequestCommand::Grow {
            peer_offers,
            wait_sync,
            ..
        } => Request::grow(*peer_offers, *wait_sync),
        RequestCommand::ResolveSplitBrain {
            victim,
            keep,
            accept,
            ..
        } => {
            let keep = keep.as_deref().map(absolute);
            Request::resolve_split_brain(victim, keep, Attestation::new(accept)?)
        }
        RequestCommand::Snapshot {
            container, name, ..
        } => match name {
            Some(name) => Request::snapshot(container, name),
            None => Request::snapshot(container, &snapshots::name_of_now()),
        },
        RequestCommand::RestoreSnapshot {
            container,
            name,
            into,
            ..
        } => Request::restore_snapshot(container, name, into),
        RequestCommand::DeleteSnapshot {
            container, name, ..
        } => Request::delete_snapshot(container, name),
        RequestCommand::Prepare { .. } => Request::Prepare,
        RequestCommand::Up { .. } => Request::Up,
        RequestCommand::Down { .. } => Request::Down,
        RequestCommand::Initialize { wait_sync, .. } => Request::initialize(*wait_sync),
        RequestCommand::Start { .. } => Request::Start,
        RequestCommand::Stop {
            fail_held_writes, ..
        } => match attestation(fail_held_writes.as_ref())? {
            Some(accept) => Request::stop_failing_writes(accept),
            None => Request::Stop,
        },
        RequestCommand::Release {
            to, peer, alone, ..
        } => {
            let armed = if *alone {
                Armed::Alone
            } else {
                Armed::NotAsked
            };
            let peer = peer_digest(cluster, command.resource(), peer)?;
            Request::release(to.as_deref(), peer, armed)
        }
        RequestCommand::Resync { accept, .. } => Request::resync(Attestation::new(accept)?),
        RequestCommand::Reload { .. } => Request::Reload,
        RequestCommand::StopContainer { container, .. } => Request::stop_container(container),
        RequestCommand::StartContainer { container, .. } => Request::start_container(container),
        RequestCommand::Rollback {
            container,
            name,
            keep_as,
            ..
        } => {
            let default = format!("before-rollback-{}", snapshots::name_of_now());
            Request::rollback(container, name, keep_as.as_ref().unwrap_or(&default))
        }
        RequestCommand::Restart { container, .. } => Request::restart(container),
        RequestCommand::Handover { peer, .. } => {
            Request::handover(peer_digest(cluster, command.resource(), peer)?)
        }
        RequestCommand::Takeover { risks, .. } => Request::Takeover(takeover_of(risks)?),
    })
}

fn attestation(text: Option<&String>) -> Result<Option<Attestation>> {
    text.map(|text| Attestation::new(text)).transpose()
}

pub(crate) fn takeover_of(risks: &Risks) -> Result<Takeover> {
    let mut takeover = Takeover::default();
    takeover.attest = attestation(risks.attest.as_ref())?;
    takeover.declare_data_current = attestation(risks.declare_data_current.as_ref())?;
    takeover.promote_unfenced = attestation(risks.promote_unfenced.as_ref())?;
    Ok(takeover)
}

fn peer_digest(cluster: &Cluster, resource: &str, peer: &PeerPlacement) -> Result<Option<String>> {
    match &peer.peer_placement {
        None => Ok(peer.peer_placement_digest.clone()),
        Some(path) => cluster.same_placement(resource, path).map(Some),
    }
}
