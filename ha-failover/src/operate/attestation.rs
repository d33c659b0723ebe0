//! Checks an operator's attestation that a node is off against what the node itself reports.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::finding::{Code, Finding, Refusal};
use crate::control::cluster::Cluster;
use crate::control::peer::protocol::{Header, PeerState, decode};
use crate::model::facts::Role;
use crate::model::plan::Plan;
use crate::model::request::Request;
use crate::placement::Resource;

/// A peer that is slower than this does not delay the failover further.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The reachable peer that is Primary, by resource.
///
/// Only a Primary contradicts an attestation: attesting a running standby makes no second node active.
#[derive(Default)]
pub(super) struct ActivePeers(BTreeMap<String, String>);

impl ActivePeers {
    /// Queries the peers if `request` has an attestation.
    pub(super) fn query(cluster: &Cluster, resources: &[&Resource], request: &Request) -> Self {
        if !matches!(request, Request::Takeover(takeover) if takeover.attest.is_some()) {
            return Self::default();
        }
        let only = match resources {
            [resource] => Some(resource.name.as_str()),
            _ => None,
        };
        let replies = cluster.query_peers(resources.iter().copied(), |mut session| {
            session.statuses(only, true, REPLY_TIMEOUT)
        });
        let mut active = BTreeMap::new();
        for (node, lines) in replies {
            for line in lines.unwrap_or_default() {
                if let Ok(PeerState { facts, .. }) = decode(&node, Some(&line))
                    && facts.drbd.is_some_and(|drbd| drbd.role == Role::Primary)
                    && let Some(resource) = Header::of(&line).resource
                {
                    active.insert(resource, node.clone());
                }
            }
        }
        Self(active)
    }

    /// Refuses a plan that relies on the attestation although a peer is active.
    pub(super) fn check(&self, resource: &str, plan: Plan) -> Result<Plan, Refusal> {
        match self.0.get(resource) {
            Some(peer) if !plan.evidence().is_empty() => Err(Refusal {
                request: "takeover".into(),
                resource: resource.into(),
                findings: vec![Finding::error(
                    Code::PeerPrimary,
                    peer,
                    format!("attested to be off, but it responds and is Primary for {resource}"),
                    format!("repair the replication link, or power {peer} off and try again"),
                )],
            }),
            _ => Ok(plan),
        }
    }
}
