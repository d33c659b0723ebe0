//! Rules for the ownership of a store: who claims it, in which epoch, and what a node concludes
//! from its observations. They do no I/O, so the real node and the simulator share them.
//!
//! An epoch never decreases, and a new owner claims an epoch above both the store's record and its
//! own ledger. Epochs are the only order among owners, because clocks are never compared. If an
//! epoch were reused, a former owner's record could pass for the newest.
//!
//! A takeover starts a new epoch even if both records name this node, because the peer may have
//! served since this node last saw it. The only exception is the rerun of a takeover that has
//! already written both records in this boot.
//!
//! The ledger notes that the replica is current only while DRBD shows that it has every
//! acknowledged write. A later takeover trusts that note, and would otherwise serve old data.

use crate::model::facts::Drbd;
use crate::model::records::ledger::{Current, Ledger, OwnerRecord};

/// A node's claim to own the store. The node is about to record it, first in the store and then in
/// its ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The epoch in which the node will own the store.
    pub epoch: u64,
    /// The store and the ledger already contain this claim, from an earlier run in this boot.
    pub is_recorded: bool,
}

/// Decides the epoch in which `node` will own the store, given its ledger and the record in the
/// store.
///
/// `boot_id` distinguishes a claim of this boot from one before a loss of power.
pub fn decide_claim(
    ledger: &Ledger,
    store: Option<&OwnerRecord>,
    node: &str,
    boot_id: &str,
    is_takeover: bool,
) -> Claim {
    let store_epoch = store.map_or(0, |s| s.epoch);
    let highest_epoch = store_epoch.max(ledger.epoch);
    let store_names_node = store.is_some_and(|s| s.owner == node);
    let is_recorded = store_names_node
        && ledger.owner.as_deref() == Some(node)
        && ledger.serving
        && ledger.epoch == store_epoch
        && ledger.claimed_in.as_deref() == Some(boot_id);
    // The ownership continues, without a new epoch, if the store's owner record names this node and
    // the ledger is older than that record or names no other owner.
    let ownership_continues = store_names_node
        && (ledger.epoch < store_epoch || ledger.owner.as_deref().is_none_or(|o| o == node));
    let epoch = if is_recorded || (ownership_continues && !is_takeover) {
        highest_epoch
    } else {
        highest_epoch.saturating_add(1)
    };
    Claim { epoch, is_recorded }
}

/// Records in the ledger that `node` serves in `epoch`.
pub fn record_claim(ledger: &mut Ledger, node: &str, epoch: u64, boot_id: &str) {
    ledger.epoch = ledger.epoch.max(epoch);
    ledger.owner = Some(node.to_owned());
    ledger.serving = true;
    ledger.claimed_in = Some(boot_id.to_owned());
    ledger.unclaimed_generation = false;
    ledger.initializing = false;
}

/// Records that `peer` owns the store: it was handed over, or the peer was seen to serve.
pub fn record_peer_owns(ledger: &mut Ledger, peer: &str) {
    if ledger.owner.as_deref() != Some(peer) {
        // A new owner claims an epoch above the one in the store, where this node's last claim is
        // recorded. So the peer's epoch is at least one higher than this ledger's.
        ledger.epoch = ledger.epoch.saturating_add(1);
        ledger.owner = Some(peer.to_owned());
        ledger.initializing = false;
    }
    record_release(ledger);
}

/// Records that this node is about to become Primary without its peer's consent. An earlier claim
/// is forgotten, even from this boot: the peer may have served since, so the next claim must start
/// a new epoch.
pub fn record_takeover_start(ledger: &mut Ledger) {
    ledger.claimed_in = None;
}

/// Records that this node is no longer active.
pub fn record_release(ledger: &mut Ledger) {
    ledger.serving = false;
    ledger.claimed_in = None;
}

/// Records what DRBD shows now: which node serves, and whether the local data is up to date.
pub fn record_drbd_state(ledger: &mut Ledger, drbd: &Drbd, node: &str, boot_id: &str, at: &str) {
    if let Some(primary_peer) = drbd.primary_peer() {
        record_peer_owns(ledger, primary_peer);
    }
    let is_owner = ledger.owner.as_deref() == Some(node);
    ledger.unclaimed_generation &= !drbd.has_all_writes();
    let out_of_sync_kib = drbd.differs_here();
    if drbd.is_current() {
        ledger.differs_kib = None;
    } else if let Some(kib) = out_of_sync_kib {
        ledger.differs_kib = Some(kib);
    }
    if drbd.has_all_writes() || (is_owner && drbd.has_newest_data()) {
        let uuid = drbd.volumes.values().find_map(|v| v.current_uuid);
        ledger.current = Some(Current::new(boot_id, at, uuid));
        ledger.outdated = None;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn record(owner: &str, epoch: u64) -> OwnerRecord {
        OwnerRecord::new(owner, epoch, serde_json::json!({}))
    }

    fn ledger(owner: Option<&str>, epoch: u64, serving: bool) -> Ledger {
        Ledger {
            epoch,
            owner: owner.map(str::to_owned),
            serving,
            claimed_in: serving.then(|| "b".to_owned()),
            ..Ledger::default()
        }
    }

    #[test]
    fn maximum_epoch_saturates_instead_of_wrapping() {
        let mut own_ledger = ledger(Some("node1"), u64::MAX, false);
        assert_eq!(
            decide_claim(&own_ledger, None, "node1", "b", true).epoch,
            u64::MAX
        );
        record_peer_owns(&mut own_ledger, "node2");
        assert_eq!(own_ledger.epoch, u64::MAX);
    }

    #[test]
    fn takeover_increments_the_epoch_but_a_start_or_rerun_does_not() {
        // The store and the ledger name this node, as they did before it failed. The peer has
        // served since.
        let mut own_ledger = ledger(Some("node1"), 5, true);
        own_ledger.claimed_in = Some("an earlier boot".into());
        let store = record("node1", 5);
        let next = decide_claim(&own_ledger, Some(&store), "node1", "b", true);
        assert_eq!((next.epoch, next.is_recorded), (6, false));
        // A start continues the same ownership.
        assert_eq!(
            decide_claim(&own_ledger, Some(&store), "node1", "b", false).epoch,
            5
        );
        // A rerun of a takeover that was interrupted after both records.
        record_claim(&mut own_ledger, "node1", 6, "b");
        let again = decide_claim(&own_ledger, Some(&record("node1", 6)), "node1", "b", true);
        assert_eq!((again.epoch, again.is_recorded), (6, true));
        // A takeover was interrupted after it wrote the store's record and before it wrote the
        // ledger.
        let behind = ledger(Some("node2"), 5, false);
        assert_eq!(
            decide_claim(&behind, Some(&record("node1", 6)), "node1", "b", true).epoch,
            7
        );
    }

    #[test]
    fn claimed_epoch_exceeds_the_epoch_recorded_for_the_peer() {
        // The store still names this node, and its ledger knows that the peer has owned it since.
        let own_ledger = ledger(Some("node2"), 6, false);
        assert_eq!(
            decide_claim(&own_ledger, Some(&record("node1", 5)), "node1", "b", false).epoch,
            7
        );
        assert_eq!(
            decide_claim(&Ledger::default(), None, "node1", "b", false).epoch,
            1
        );
    }

    #[test]
    fn recording_the_peer_as_owner_twice_increments_the_epoch_once() {
        let mut own_ledger = ledger(Some("node1"), 5, true);
        record_peer_owns(&mut own_ledger, "node2");
        record_peer_owns(&mut own_ledger, "node2");
        assert_eq!(
            (
                own_ledger.epoch,
                own_ledger.owner.as_deref(),
                own_ledger.serving
            ),
            (6, Some("node2"), false)
        );
    }

    /// Two nodes claim, hand over, observe, lose their connection and take over, in any order: with
    /// each new owner the epoch in the store increases, and no ledger's epoch ever decreases.
    #[test]
    fn ownership_epochs_never_decrease_in_random_handovers_takeovers_and_reboots() {
        let mut seed: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut random_below = |n: u64| {
            seed ^= seed << 13;
            seed ^= seed >> 7;
            seed ^= seed << 17;
            seed % n
        };
        const NAMES: [&str; 2] = ["node1", "node2"];
        for _ in 0..20_000 {
            let mut ledgers = [Ledger::default(), Ledger::default()];
            let mut stores: [Option<OwnerRecord>; 2] = [None, None];
            let mut boots = [0, 0];
            // Each round lets a random node take a random action.
            for _ in 0..12 {
                let (actor, connected) = (random_below(2) as usize, random_below(3) > 0);
                let before = [ledgers[0].epoch, ledgers[1].epoch];
                let stored = stores[actor].clone();
                let boot = format!("{}", boots[actor]);
                match random_below(5) {
                    step @ (0 | 1) => {
                        let takeover = step == 1;
                        // A takeover either begins anew or is the rerun of an interrupted takeover.
                        let begins = takeover && random_below(2) == 0;
                        if begins {
                            record_takeover_start(&mut ledgers[actor]);
                        }
                        let owner = stored.as_ref().map(|s| s.owner.clone());
                        let next = decide_claim(
                            &ledgers[actor],
                            stored.as_ref(),
                            NAMES[actor],
                            &boot,
                            takeover,
                        );
                        let old = stored.as_ref().map_or(0, |s| s.epoch);
                        if owner.as_deref() != Some(NAMES[actor])
                            || begins
                            || (takeover && !next.is_recorded)
                        {
                            assert!(next.epoch > old.max(ledgers[actor].epoch));
                        } else {
                            assert!(next.epoch >= old.max(ledgers[actor].epoch));
                        }
                        let new = Some(record(NAMES[actor], next.epoch));
                        if connected {
                            stores[1 - actor].clone_from(&new);
                        }
                        stores[actor] = new;
                        // One claim in four is interrupted after the store's record, before the
                        // ledger.
                        if random_below(4) > 0 {
                            record_claim(&mut ledgers[actor], NAMES[actor], next.epoch, &boot);
                        }
                    }
                    2 => record_peer_owns(&mut ledgers[actor], NAMES[1 - actor]),
                    3 => record_release(&mut ledgers[actor]),
                    _ => boots[actor] += 1,
                }
                for (ledger, before) in ledgers.iter().zip(before) {
                    assert!(ledger.epoch >= before);
                }
            }
        }
    }
}
