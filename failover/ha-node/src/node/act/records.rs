//! The records of this node and of the store: who owns it, and what is known
//! about the data.

use std::collections::BTreeSet;

use crate::node::Operation;
use crate::node::step::{Performed, error, failed};
use crate::state::owner;
use crate::state::running::PidFile;
use ha_core::done::Done;
use ha_core::files::full;
use ha_core::model::ownership;
use ha_core::model::records::guards::GuardEvent;
use ha_core::model::records::ledger::{Ledger, OwnerRecord};

impl Operation<'_> {
    pub(in crate::node) fn record(&self, change: impl FnOnce(&mut Ledger)) -> Performed {
        let mut ledger = self.records.state.ledger().map_err(|e| error(&e))?;
        change(&mut ledger);
        self.change("ledger", || self.records.state.write_ledger(&ledger))?
            .map_err(|e| error(&e))?;
        Ok(Done::now())
    }

    /// `also_answers` lets the peers ask this node for its confirmation.
    pub(super) fn record_seen(&self, also_answers: bool) -> Performed {
        let facts = self.node.look().map_err(|e| error(&e))?;
        self.records.wanted()?;
        self.node.note(&facts).map_err(|e| error(&e))?;
        if let Some(drbd) = &facts.drbd {
            self.node.exchange_confirmations(drbd, also_answers);
            self.node.await_confirmation(drbd);
            self.node.record_disks(drbd);
        }
        Ok(Done::now())
    }

    pub(super) fn record_released(&self) -> Performed {
        let done = self.record(ownership::record_release)?;
        self.node.record_lead()?;
        Ok(done)
    }

    pub(super) fn record_peer_owns(&self, node: &str) -> Performed {
        self.record(|ledger| ownership::record_peer_owns(ledger, node))?;
        self.record_seen(false)
    }

    pub(super) fn record_wiped(&self) -> Performed {
        let ledger = self.records.state.ledger().map_err(|e| error(&e))?;
        self.change("kept", || {
            self.records.state.back_up_ledger_before_wipe(&ledger)
        })?
        .map_err(|e| error(&e))?;
        self.node.forget_disks()?;
        self.node.update_guards(GuardEvent::Replaced)?;
        self.record(|ledger| *ledger = Ledger::default())
    }

    pub(super) fn record_adopted(&self, helper_before: Option<&String>) -> Performed {
        self.node.verify_attached_disk(&self.node.observed()?)?;
        self.node.forget_resync()?;
        self.records.tidy(|| self.node.forget_confirmations())?;
        self.record(|ledger| {
            ledger.handed_back = false;
            ledger.received = None;
            ledger.handed_back_at = None;
            ledger.helper_before = helper_before.cloned();
        })
    }

    pub(super) fn record_handed_back(&self) -> Performed {
        self.node.leave_notes()?;
        // Other tools resync from now on, which this record would not notice.
        self.node.update_guards(GuardEvent::WritesDiscarded)?;
        self.node.forget_disks()?;
        self.records
            .tidy(|| PidFile::of_reconnect_watch(&self.resource.name).remove())?;
        let at = ha_core::clock::wall_clock();
        self.record(|ledger| {
            ledger.hand_back();
            ledger.handed_back_at = Some(at);
        })
    }

    /// Writes the next epoch into the store, then into the ledger. The write
    /// also proves that the store is writable.
    pub(super) fn claim(&self, takeover: bool) -> Performed {
        self.node.ensure_mounted()?;
        self.records.tidy(|| {
            self.node.forget_unconfirmed();
            self.node.generations().forget_arrival();
        })?;
        let mount = &self.resource.mount;
        let old = owner::read_unless_damaged(mount).map_err(|e| error(&e))?;
        let mut ledger = self.records.state.ledger().map_err(|e| error(&e))?;
        let canonical = self.resource.canonical();
        let claim = ownership::decide_claim(
            &ledger,
            old.as_ref(),
            &self.node.name,
            &self.node.boot_id,
            takeover,
        );
        let epoch = claim.epoch;
        if claim.is_recorded && old.as_ref().is_some_and(|o| o.placement == canonical) {
            return Ok(Done::already().with_epoch(epoch));
        }
        let record = self.owner_record(&ledger, epoch, old.as_ref());
        // The ledgers order the epochs too, so a full store is no reason to stay down.
        let done = match self.change("store", || owner::write(mount, &record))? {
            Err(e) if full(&e) => {
                Done::now().note("the store is full, so only this node's ledger records it")
            }
            written => written.map(|()| Done::now()).map_err(|e| error(&e))?,
        };
        ownership::record_claim(&mut ledger, &self.node.name, epoch, &self.node.boot_id);
        self.change("ledger", || self.records.state.write_ledger(&ledger))?
            .map_err(|e| error(&e))?;
        Ok(done.with_epoch(epoch))
    }

    fn owner_record(&self, ledger: &Ledger, epoch: u64, old: Option<&OwnerRecord>) -> OwnerRecord {
        let mut record = OwnerRecord::new(&self.node.name, epoch, self.resource.canonical());
        record.fsid.clone_from(&ledger.fsid);
        record.reason.clone_from(&self.node.caller.reason);
        let defined = self.node.defined().unwrap_or_default();
        record.omitted = match old {
            // What this node's own placement has lost was removed on purpose.
            Some(old) if old.owner == self.node.name => {
                old.containers_still_unplaced(self.resource, &defined)
            }
            Some(old) => old.containers_dropped_from_placement(self.resource, &defined),
            None => BTreeSet::new(),
        };
        record
    }

    /// Writes the current placement into the record of the store that this node is active.
    pub(super) fn record_placement(&self) -> Performed {
        self.node.ensure_mounted()?;
        let mount = &self.resource.mount;
        let old = owner::read_unless_damaged(mount).map_err(|e| error(&e))?;
        let ledger = self.records.state.ledger().map_err(|e| error(&e))?;
        let Some(old) = old.filter(|o| o.owner == self.node.name && ledger.serving) else {
            return Err(failed(format!(
                "{}: this node is not recorded as active",
                self.resource.name
            ))
            .remedy(format!("run `failover start {}`", self.resource.name)));
        };
        if old.placement == self.resource.canonical() {
            return Ok(Done::already());
        }
        let epoch = old.epoch;
        let mut record = self.owner_record(&ledger, epoch, Some(&old));
        record.reason = old.reason;
        match self.change("store", || owner::write(mount, &record))? {
            // The change may be the removal of the container that fills it.
            Err(e) if full(&e) => Ok(Done::now().note(
                "the store is full, so its record stays; run `failover apply` after freeing space",
            )),
            written => written.map(|()| Done::now()).map_err(|e| error(&e)),
        }
    }
}
