//! Overwrites the blocks in which a peer differs from the active replica, unless that one is damaged.

use drbd_nl::{Core, ErrorKind};

use crate::node::Operation;
use crate::node::drbd::failure;
use crate::node::step::{Performed, Retry, failed};
use crate::state::checks::{CheckRecord, CheckResult};
use ha_core::model::facts::{Drbd, Role};
use ha_core::model::records::checks::{Affected, CheckKind};
use ha_core::model::records::damage::{Damage, DamageReason};
use ha_core::model::records::guards::GuardEvent;

/// A reconnect can end without a resync, or stall in its handshake.
const ATTEMPTS: u32 = 3;

impl Operation<'_> {
    /// Protects the former active node's blocks from a promotion without it until the store is mounted. Only the store shows
    /// whether a verify has found differences that this node has marked, or may have forgotten because it `is_declared`.
    pub(super) fn suspect_until_mounted(&self, seen: &Drbd, is_declared: bool) {
        let ledger = self.records.ledger().ok();
        let differs = ledger.is_some_and(|it| seen.differed(&it, &self.node.name).is_some());
        if (differs || is_declared) && !self.was_active() && self.records.damage().is_none() {
            // Without a known difference, a scrub that finds no damage lifts the verdict.
            let blocks = (!differs).then(Affected::default);
            let verdict = Damage::new(DamageReason::TakeoverUnfinished, blocks);
            let _ = self.node.record_damage(&verdict);
        }
    }

    /// Lifts the verdict of [`Self::suspect_until_mounted`], unless the store's record has replaced it.
    pub(super) fn lift_provisional_verdict(&self) {
        if (self.records.damage()).is_some_and(|it| it.reason == DamageReason::TakeoverUnfinished) {
            // If it stays, `status` reports it.
            let _ = self.node.update_guards(GuardEvent::DamageRefuted);
        }
    }

    /// Protects the former active node's blocks, if a verify there found this replica to differ and left it so.
    pub(super) fn suspect_damage(&self, marked_kib: u64) {
        let record = CheckRecord::try_read(&self.resource.mount, CheckKind::Verify);
        // An unreadable record may have named any blocks.
        let is_unreadable = record.is_err();
        let verify = record.unwrap_or_default();
        let left_it = |result: &CheckResult| {
            result.peers.contains(&self.node.name)
                && !result.resynced.contains(&self.node.name)
                && !result.differences.are_all_blocks_unused()
                && !result.damage.explains_differences(&result.differences)
        };
        if !self.was_active()
            && (is_unreadable
                || verify.checkpoint.is_some()
                || verify.last.as_ref().is_some_and(left_it))
        {
            // Marks that the store's record does not account for come from a later verify.
            let accounts_for_all = |blocks: &Affected| blocks.bytes.div_ceil(1024) >= marked_kib;
            let blocks = verify.unresolved_differences().filter(accounts_for_all);
            // The service matters more, and `status` reports an unusable state directory.
            let _ = self
                .node
                .record_damage(&Damage::new(DamageReason::TookOver, blocks));
        }
    }

    /// Protects the former active node's blocks, if its verify was interrupted and this node has rebooted since. The
    /// marks of the differences may then survive only there, and the next resync would copy those blocks from here.
    pub(super) fn suspect_forgotten_differences(&self) {
        let blocks = match CheckRecord::try_read(&self.resource.mount, CheckKind::Verify) {
            // No difference is known, so a scrub that finds no damage lifts the verdict.
            Ok(CheckRecord {
                checkpoint: Some(checkpoint),
                ..
            }) if checkpoint.predates_this_boot() => Some(Affected::default()),
            Ok(_) => return,
            // An unreadable record may have named any blocks.
            Err(_) => None,
        };
        if !self.was_active() {
            let _ = self
                .node
                .record_damage(&Damage::new(DamageReason::TookOver, blocks));
        }
    }

    fn was_active(&self) -> bool {
        self.records
            .ledger()
            .is_ok_and(|ledger| ledger.owner.as_ref() == Some(&self.node.name))
    }

    /// Starts a resync of the marked blocks from this Primary. Returns `false` if DRBD can only resync everything.
    pub(crate) fn begin_overwrite(&self, peer: &str) -> Performed<bool> {
        let deadline = self.resource.deadlines.drbd;
        let is_settled = |drbd: &Drbd| drbd.peers.get(peer).is_some_and(|p| p.settled());
        let reconnects = self.node.family()?.core == Core::V84;
        for _ in 0..ATTEMPTS {
            let (seen, limit) = (self.node.observed()?, Retry::within(deadline));
            if seen.role != Role::Primary || seen.suspended.is_some() {
                return Err(failed("this node is no longer active"));
            }
            let is_stuck = seen.connected_to(peer) && !is_settled(&seen);
            if reconnects && (seen.marked(peer).is_some() || is_stuck) {
                // DRBD 8.4 resyncs them at a reconnect: the peer outdates itself, and this node begins a generation.
                self.disconnect(&[peer.to_owned()], &[], limit.left())?;
                self.connect(deadline)?;
            } else if seen.marked(peer).is_some() {
                match self.send_marked(&seen, peer, &limit)? {
                    Err(e) if e.kind() == ErrorKind::Unsupported => return Ok(false),
                    sent => sent.map_err(|e| failure(&e))?,
                }
            } else if !seen.connected_to(peer) {
                self.connect(deadline)?;
            }
            let has_begun = |drbd: &&Drbd| is_settled(drbd) && drbd.marked(peer).is_none();
            if self
                .node
                .watch(deadline, |drbd| drbd.filter(has_begun).map(drop))?
                .is_some()
            {
                return Ok(true);
            }
        }
        Err(failed("DRBD did not begin the resync")
            .remedy("see `failover status` and the kernel log"))
    }
}
