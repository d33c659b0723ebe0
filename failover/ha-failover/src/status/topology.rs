//! Tells whether a peer's response still describes the present.

use ha_core::model::facts::{Facts, Role};

/// A resource's roles and connections, as one node's DRBD shows them.
///
/// Statuses from both sides of a change must not be combined: the former and the new active node
/// would look like a split brain, and a failed standby would look ready.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Topology {
    role: Option<Role>,
    connected: Vec<(String, Role)>,
}

impl Topology {
    pub(super) fn of(facts: &Facts) -> Self {
        let peers = facts.drbd.iter().flat_map(|drbd| &drbd.peers);
        Topology {
            role: facts.drbd.as_ref().map(|drbd| drbd.role),
            connected: peers
                .filter(|(_, peer)| peer.connected())
                .map(|(name, peer)| (name.clone(), peer.role))
                .collect(),
        }
    }
}
