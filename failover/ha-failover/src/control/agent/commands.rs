//! Operator commands that pause and resume automatic failover.

use std::time::{Duration, Instant};

use super::client::{Client, ClientError, status};
use super::protocol::AgentRequest;
use crate::control::cluster::Cluster;
use crate::control::disarmed::{self, Disarmed, Mode};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::evidence::Attestation;
use ha_core::placement::{EngineKind, Resource};

/// Pauses automatic failover of all resources on all nodes. `None` is the same as [`arm`].
///
/// # Errors
///
/// [`ErrorKind::Usage`] if the local agent does not respond or cannot reach etcd. With DRBD quorum
/// the peers are contacted directly: [`ErrorKind::Peer`] if one is unreachable.
pub fn disarm(cluster: &Cluster, disarmed: Option<(Mode, &Attestation)>) -> Result<()> {
    cluster.require_host("disarm")?;
    let reason = |text: &Attestation| String::from(text.clone());
    let engines = cluster.placement().resources.iter();
    let engines = engines.filter_map(Resource::engine);
    let (by_quorum, others): (Vec<_>, Vec<_>) =
        engines.partition(|engine| *engine == EngineKind::Quorum);
    let mut broadcast = Ok(());
    if !by_quorum.is_empty() {
        let new = |(mode, text)| Disarmed::new(mode, &reason(text), cluster.name());
        broadcast = disarmed::broadcast(cluster, disarmed.map(new));
        if others.is_empty() {
            return broadcast;
        }
    }
    let request = match disarmed {
        Some((mode, text)) => AgentRequest::Disarm {
            mode,
            reason: reason(text),
            on: cluster.name().to_owned(),
        },
        None => AgentRequest::Arm,
    };
    let remedy = "retry when etcd is reachable; until then there is no automatic failover";
    send(&request, remedy)?;
    if matches!(disarmed, Some((Mode::Ignore, _))) {
        await_manual_mode(cluster);
    }
    broadcast
}

/// Lets a manual command follow at once. An agent that takes longer still enters manual mode.
fn await_manual_mode(cluster: &Cluster) {
    let deadline = Instant::now() + Duration::from_secs(20);
    for resource in &cluster.placement().resources {
        while status(&resource.name).is_some_and(|status| status.in_control())
            && Instant::now() < deadline
        {
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

/// Enables automatic failover again after [`disarm`].
///
/// # Errors
///
/// As for [`disarm`].
pub fn arm(cluster: &Cluster) -> Result<()> {
    disarm(cluster, None)
}

/// Retries automatic recovery on this node now, and resets its pauses and counts.
///
/// # Errors
///
/// [`ErrorKind::Usage`] if the agent does not respond or does not manage the resource.
pub fn resume(resource: &str) -> Result<()> {
    let resource = resource.to_owned();
    send(
        &AgentRequest::Resume { resource },
        "`failover-agent status` lists the managed resources",
    )
}

/// `remedy` applies if the agent refuses the request.
fn send(request: &AgentRequest, remedy: &str) -> Result<()> {
    let client = Client::default().with_timeout(Duration::from_secs(60));
    client.send(request).map(drop).map_err(|e| {
        let remedy = match e {
            ClientError::Unreachable(_) => {
                "run `systemctl start failover-agent`, or use another node"
            }
            _ => remedy,
        };
        Error::new(ErrorKind::Usage, e.to_string()).remedy(remedy)
    })
}
