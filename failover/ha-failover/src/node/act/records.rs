//! The records of this node and of the store: who owns it, and what is known
//! about the data.

use std::collections::BTreeSet;

use crate::base::files::full;
use crate::exec::world::{Done, World};
use crate::model::ownership;
use crate::node::Node;
use crate::node::step::{Performed, error, failed};
use crate::state::guards::GuardEvent;
use crate::state::ledger::{Ledger, OwnerRecord};
use crate::state::running::PidFile;

impl Node {
    pub(in crate::node) fn record(&self, change: impl FnOnce(&mut Ledger)) -> Performed {
        let mut ledger = self.state.ledger().map_err(|e| error(&e))?;
        change(&mut ledger);
        self.change("ledger", || self.state.write_ledger(&ledger))?
            .map_err(|e| error(&e))?;
        Ok(Done::now())
    }

    /// `also_answers` lets the peers ask this node for its confirmation.
    pub(super) fn record_seen(&self, also_answers: bool) -> Performed {
        let facts = self.look().map_err(|e| error(&e))?;
        self.wanted()?;
        self.note(&facts).map_err(|e| error(&e))?;
        if let Some(drbd) = &facts.drbd {
            self.exchange_confirmations(drbd, also_answers);
            self.await_confirmation(drbd);
            self.record_disks(drbd);
        }
        Ok(Done::now())
    }

    pub(super) fn record_released(&self) -> Performed {
        let done = self.record(ownership::record_release)?;
        self.record_lead()?;
        Ok(done)
    }

    pub(super) fn record_peer_owns(&self, node: &str) -> Performed {
        self.record(|ledger| ownership::record_peer_owns(ledger, node))?;
        self.record_seen(false)
    }

    pub(super) fn record_wiped(&self) -> Performed {
        let ledger = self.state.ledger().map_err(|e| error(&e))?;
        self.change("kept", || self.state.back_up_ledger_before_wipe(&ledger))?
            .map_err(|e| error(&e))?;
        self.forget_disks()?;
        self.update_guards(GuardEvent::Replaced)?;
        self.record(|ledger| *ledger = Ledger::default())
    }

    pub(super) fn record_adopted(&self, helper_before: Option<&String>) -> Performed {
        self.verify_attached_disk(&self.observed()?)?;
        self.forget_resync()?;
        self.tidy(|| self.forget_confirmations())?;
        self.record(|ledger| {
            ledger.handed_back = false;
            ledger.received = None;
            ledger.handed_back_at = None;
            ledger.helper_before = helper_before.cloned();
        })
    }

    pub(super) fn record_handed_back(&self) -> Performed {
        self.leave_notes()?;
        // Other tools resync from now on, which this record would not notice.
        self.update_guards(GuardEvent::WritesDiscarded)?;
        self.forget_disks()?;
        self.tidy(|| PidFile::of_reconnect_watch(&self.resource.name).remove())?;
        let at = self.wall();
        self.record(|ledger| {
            ledger.hand_back();
            ledger.handed_back_at = Some(at);
        })
    }

    /// Writes the next epoch into the store, then into the ledger. The write
    /// also proves that the store is writable.
    pub(super) fn claim(&self, takeover: bool) -> Performed {
        self.ensure_mounted()?;
        self.tidy(|| {
            self.forget_unconfirmed();
            self.generations().forget_arrival();
        })?;
        let mount = &self.resource.mount;
        let old = OwnerRecord::read_unless_damaged(mount).map_err(|e| error(&e))?;
        let mut ledger = self.state.ledger().map_err(|e| error(&e))?;
        let canonical = self.resource.canonical();
        let claim =
            ownership::decide_claim(&ledger, old.as_ref(), &self.name, &self.boot_id, takeover);
        let epoch = claim.epoch;
        if claim.is_recorded && old.as_ref().is_some_and(|o| o.placement == canonical) {
            return Ok(Done::already().with_epoch(epoch));
        }
        let record = self.owner_record(&ledger, epoch, old.as_ref());
        // The ledgers order the epochs too, so a full store is no reason to stay down.
        let done = match self.change("store", || record.write(mount))? {
            Err(e) if full(&e) => {
                Done::now().note("the store is full, so only this node's ledger records it")
            }
            written => written.map(|()| Done::now()).map_err(|e| error(&e))?,
        };
        ownership::record_claim(&mut ledger, &self.name, epoch, &self.boot_id);
        self.change("ledger", || self.state.write_ledger(&ledger))?
            .map_err(|e| error(&e))?;
        Ok(done.with_epoch(epoch))
    }

    fn owner_record(&self, ledger: &Ledger, epoch: u64, old: Option<&OwnerRecord>) -> OwnerRecord {
        let mut record = OwnerRecord::new(&self.name, epoch, self.resource.canonical());
        record.fsid.clone_from(&ledger.fsid);
        record.reason.clone_from(&self.reason);
        let defined = self.defined().unwrap_or_default();
        record.omitted = match old {
            // What this node's own placement has lost was removed on purpose.
            Some(old) if old.owner == self.name => {
                old.containers_still_unplaced(&self.resource, &defined)
            }
            Some(old) => old.containers_dropped_from_placement(&self.resource, &defined),
            None => BTreeSet::new(),
        };
        record
    }

    /// Writes the current placement into the record of the store that this node is active.
    pub(super) fn record_placement(&self) -> Performed {
        self.ensure_mounted()?;
        let mount = &self.resource.mount;
        let old = OwnerRecord::read_unless_damaged(mount).map_err(|e| error(&e))?;
        let ledger = self.state.ledger().map_err(|e| error(&e))?;
        let Some(old) = old.filter(|o| o.owner == self.name && ledger.serving) else {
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
        match self.change("store", || record.write(mount))? {
            // The change may be the removal of the container that fills it.
            Err(e) if full(&e) => Ok(Done::now().note(
                "the store is full, so its record stays; run `failover apply` after freeing space",
            )),
            written => written.map(|()| Done::now()).map_err(|e| error(&e)),
        }
    }
}
