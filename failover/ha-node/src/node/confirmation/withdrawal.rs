//! Withdraws this node's confirmation of its fencing policy, before it writes without that policy.
//!
//! No process listens on a standby, and ssh may not work. So the news travels through DRBD itself:
//! this node reconnects with a new data generation, which causes an empty resync, and the start of
//! a resync makes its target forget all confirmations.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::node::Operation;
use crate::node::Records;
use crate::node::step::{MIN_TIMEOUT, Performed, Retry, failed};
use ha_core::done::Done;
use ha_core::files::write_json;
use ha_core::model::facts::Drbd;
use ha_core::stored;

/// Exists in the state directory while a peer may hold this node's confirmation.
const FILE: &str = stored::HAD_FENCING_POLICY.name;

impl Records {
    fn had_policy_file(&self) -> PathBuf {
        self.state.path().join(FILE)
    }

    /// Remembers that the policy is in effect, and so may be confirmed to the peers.
    pub(in crate::node) fn note_policy(&self, drbd: &Drbd) {
        if drbd.freezes() && !self.had_policy_file().exists() {
            // The next command tries again.
            let _ = self.tidy(|| write_json(&self.had_policy_file(), &true));
        }
    }

    /// Whether this node has given its policy up, and a peer may not know that.
    pub(in crate::node) fn owes_withdrawal(&self, drbd: &Drbd) -> bool {
        let has_none = drbd.fencing.is_some() && !drbd.freezes() && drbd.quorum.is_none();
        has_none && self.had_policy_file().exists()
    }
}

impl Operation<'_> {
    /// Makes the peers of this Primary forget its confirmation. `weaken` runs while they are
    /// disconnected. If the policy is still in effect at the disconnect, DRBD outdates them, and
    /// they need not be waited for.
    pub(in crate::node) fn withdraw_policy(
        &self,
        deadline: Duration,
        weaken: impl FnOnce() -> Performed,
    ) -> Performed {
        let limit = Retry::within(deadline);
        let left = || limit.left().max(MIN_TIMEOUT);
        let before = self.node.observed()?;
        // A peer that is not UpToDate needs a resync anyway, whose end is then never confirmed.
        let peers = before.copies().filter(|(_, peer)| peer.is_up_to_date());
        let peers: Vec<_> = peers.map(|(name, _)| name.to_owned()).collect();
        self.disconnect(&peers, &[], left())?;
        let weakened = self.node.observed().and_then(|apart| {
            // DRBD 9 begins a generation only at the first write.
            if !peers.is_empty() && !apart.has_own_generation() {
                self.begin_generation(&apart, left())?;
            }
            weaken()
        });
        if !peers.is_empty() {
            self.connect(left())?;
        }
        weakened?;
        let are_resynced = |drbd: &&Drbd| {
            let mut seen = peers.iter().filter_map(|name| drbd.peers.get(name));
            seen.all(|peer| peer.settled() && peer.has_all())
        };
        let resynced = self
            .node
            .watch(left() / 2, |drbd| drbd.filter(are_resynced).map(drop))?;
        if resynced.is_none() && !before.freezes() {
            let (name, peer) = (&self.resource.name, self.node.peer());
            return Err(failed(format!(
                "{name}: {peer} could not be told that this node no longer has `fencing \
                 resource-and-stonith`, and would take its replica for current"
            ))
            .remedy("check the replication link, and run the command again"));
        }
        // A file that stays only causes another reconnect.
        let _ = self
            .records
            .tidy(|| fs::remove_file(self.records.had_policy_file()))?;
        Ok(Done::now())
    }
}
