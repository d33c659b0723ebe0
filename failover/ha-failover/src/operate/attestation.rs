//! Checks an operator's assumption that a node has failed against what the node itself reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::peer_checks::facts_of;
use crate::control::cluster::Cluster;
use crate::control::peer::protocol::{Header, PeerState, decode};
use ha_core::model::facts::{Answers, Role};
use ha_core::model::request::{Request, Takeover};
use ha_core::placement::Resource;

/// A peer that is slower than this does not delay the failover further.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The reachable peers that are Primary.
#[derive(Default)]
pub(super) struct ActivePeers {
    /// By resource. Only a Primary contradicts an attestation: attesting a running standby makes no second node active.
    attested: BTreeMap<String, String>,
    /// By peer, a resource outside the request that fencing would take down.
    serving: BTreeMap<String, String>,
}

impl ActivePeers {
    /// Queries the peers if `request` is a takeover.
    pub(super) fn query(cluster: &Cluster, resources: &[&Resource], request: &Request) -> Self {
        match request {
            Request::Takeover(takeover) if takeover.attest.is_some() => ActivePeers {
                attested: Self::active(cluster, resources),
                ..Self::default()
            },
            Request::Takeover(takeover) if !cluster.for_agent => ActivePeers {
                serving: Self::serving_others(cluster, resources, takeover),
                ..Self::default()
            },
            _ => Self::default(),
        }
    }

    /// A peer is asked only while DRBD is connected to it, so that a failed one causes no delay.
    fn serving_others(
        cluster: &Cluster,
        resources: &[&Resource],
        takeover: &Takeover,
    ) -> BTreeMap<String, String> {
        let mut serving = BTreeMap::new();
        let peers = resources.iter().flat_map(|it| it.others(&cluster.name));
        for peer in BTreeSet::from_iter(peers.filter(|peer| !takeover.knows_off(peer))) {
            let is_connected = |other: &&Resource| {
                let node = cluster.backend(&other.name);
                node.is_ok_and(|node| !node.disconnected_peers().iter().any(|it| it == peer))
            };
            let others = cluster.placement.resources.iter().filter(|other| {
                !resources.iter().any(|it| it.name == other.name)
                    && other.others(&cluster.name).contains(&peer)
            });
            let mut answers = (others.filter(is_connected))
                .map_while(|other| Some((other, facts_of(cluster, other, peer)?.drbd)));
            if let Some((other, _)) = answers.find(|(_, drbd)| {
                drbd.as_ref()
                    .is_some_and(|it| it.role == Role::Primary && it.connected())
            }) {
                serving.insert(peer.to_owned(), other.name.clone());
            }
        }
        serving
    }

    fn active(cluster: &Cluster, resources: &[&Resource]) -> BTreeMap<String, String> {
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
        active
    }

    pub(super) fn answers(&self, resource: &str) -> Answers {
        Answers {
            attested_but_primary: self.attested.get(resource).cloned(),
            serves_another: self.serving.clone(),
            ..Answers::default()
        }
    }
}
