//! Reads and updates a resource's files in the state and runtime directories.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::{CURRENT_DIR, Node, SPLIT_BRAIN_DIR};
use crate::journal::Journal;
use crate::node::Records;
use crate::state::ledger::StateDir;
use crate::state::owner;
use crate::state::resync_markers;
use ha_core::done::Failure;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::exec::journal::{self, HistoryEntry};
use ha_core::files::{read_json, write_json};
use ha_core::model::facts::{Disk, Drbd, Facts};
use ha_core::model::ownership;
use ha_core::model::records::guards::GuardEvent;
use ha_core::model::records::ledger::Ledger;
use ha_core::placement::{self, Local};
use ha_core::runtime;
use ha_core::stored;

const TIMINGS: &str = stored::TIMINGS.name;

pub(super) fn minors_of(drbd: Option<&Drbd>) -> BTreeSet<u32> {
    let volumes = drbd.iter().flat_map(|drbd| drbd.volumes.values());
    volumes.map(|volume| volume.minor).collect()
}

/// The file of each of a resource's `names` in the runtime directory `dir`.
pub(super) fn report_paths(dir: &str, names: &[String]) -> Vec<PathBuf> {
    let dir = runtime::resolve(dir);
    names.iter().map(|name| dir.join(name)).collect()
}

impl Node {
    /// Records what facts say about the local data and its owner, if that is new.
    ///
    /// To be called when an operation starts, with the lock held.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`]; [`ErrorKind::Locked`] without the lock.
    pub fn note(&self, facts: &Facts) -> Result<()> {
        self.records.locked()?;
        if self.unusable.is_none() {
            // Only needed when the file is broken or missing, so an error is ignored. If the placement file is deleted,
            // the name of the state directory is lost with it; therefore the usual directory has a copy as well.
            let _ = placement::keep(self.text.expose(), self.records.state.path());
            let usual = Local::default().state_dir;
            if usual != self.local.state_dir
                && let Ok(usual) = StateDir::open(&usual, &self.resource.name)
            {
                let _ = placement::keep(self.text.expose(), usual.path());
            }
        }
        let nowhere = facts.ledger.handed_back || facts.ledger_unseen();
        let Some(drbd) = facts.drbd.as_ref().filter(|_| !nowhere) else {
            return Ok(());
        };
        self.note_conf_if_running(facts);
        self.records.note_policy(drbd);
        // Without it, DRBD's helper only records no generations.
        let _ = self
            .records
            .tidy(|| self.generations().publish(&self.resource.name));
        if drbd.connected() {
            for report in self.split_brain_reports() {
                // It may not exist.
                let _ = self.records.tidy(|| std::fs::remove_file(report));
            }
        }
        if drbd.has_all_writes() {
            // A record that stays can only refuse a resync, which `status` then shows.
            let _ = self.update_guards(GuardEvent::InSync);
        }
        let mut ledger = self.records.state.ledger()?;
        let before = ledger.clone();
        self.note_backing(facts, &mut ledger);
        self.resource.has(&self.name)?;
        ownership::record_drbd_state(
            &mut ledger,
            drbd,
            &self.name,
            &self.boot_id,
            &ha_core::clock::wall_clock(),
        );
        if facts.received_writes
            && drbd.all_disks(Disk::UpToDate)
            && let Some(received) = &mut ledger.received
        {
            // A takeover changes the generations, and must be possible again after its rollback.
            received.writes_seen = true;
        }
        self.note_received(&mut ledger);
        if ledger != before {
            self.records
                .tidy(|| self.records.state.write_ledger(&ledger))
                .map_err(abandoned)??;
        }
        Ok(())
    }

    /// Records the count of received data while the replica is not known to be current. An earlier
    /// count stays until a resync invalidates it, unless it has already served as evidence.
    fn note_received(&self, ledger: &mut Ledger) {
        if ledger.data_was_current_in_boot(&self.boot_id) {
            return;
        }
        // Without the record a takeover is only refused, so an error does not stop the operation.
        let state = self.state_of_drbd().ok();
        let resource = state.as_ref().and_then(|s| s.resource(&self.resource.name));
        let Some(now) = resource.and_then(|it| super::drbd::received(it, &self.boot_id)) else {
            return;
        };
        let earlier = ledger.received_counters_in_boot(&self.boot_id);
        if !earlier.is_some_and(|earlier| earlier.writes_seen || earlier.is_comparable_to(&now)) {
            ledger.received = Some(now);
        }
    }

    /// Records that count before a wait for the peer, which may be interrupted. Errors are ignored.
    pub(super) fn note_received_before_wait(&self) {
        let Ok(mut ledger) = self
            .records
            .locked()
            .and_then(|_| self.records.state.ledger())
        else {
            return;
        };
        let before = ledger.received.clone();
        self.note_received(&mut ledger);
        if ledger.received != before && !ledger.handed_back {
            let _ = self
                .records
                .tidy(|| self.records.state.write_ledger(&ledger));
        }
    }

    /// Records that this node's data may miss acknowledged writes, until DRBD shows that it is
    /// current again. `by`: the record that says so; without one it is only not known any more.
    pub fn note_outdated(&self, by: Option<&str>) -> Result<()> {
        self.records.locked()?;
        for report in self.handler_reports(CURRENT_DIR) {
            match self
                .records
                .tidy(|| std::fs::remove_file(&report))
                .map_err(abandoned)?
            {
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                    let message = format!("{} cannot be removed", report.display());
                    return Err(Error::io(ErrorKind::State, message, e));
                }
                _ => {}
            }
        }
        let mut ledger = self.records.state.ledger()?;
        ledger.forget_data_was_current();
        ledger.outdated = by.map(str::to_owned);
        self.records
            .tidy(|| self.records.state.write_ledger(&ledger))
            .map_err(abandoned)?
    }

    pub(super) fn split_brain_reports(&self) -> Vec<PathBuf> {
        self.handler_reports(SPLIT_BRAIN_DIR)
    }

    /// Deletes the record of when a resync to this node ended: other tools may have run the
    /// resource since, or this node may have been without it, so nothing shows whether its data is
    /// still up to date.
    pub(super) fn forget_resync(&self) -> std::result::Result<(), Failure> {
        let reports = self.handler_reports(CURRENT_DIR);
        self.records.tidy(|| {
            for report in reports {
                // It may not exist.
                let _ = std::fs::remove_file(report);
            }
        })
    }

    /// The files in `dir` that DRBD's helper may have written about this resource.
    pub(super) fn handler_reports(&self, dir: &str) -> Vec<PathBuf> {
        let names = self.names_for_helper(self.running_minors().as_ref());
        report_paths(dir, &names)
    }

    /// The names by which DRBD calls its helper for this resource: DRBD 8.4 names the minor, 9 the resource.
    ///
    /// drbd.conf may be broken, or name other minors than the kernel has. A minor that exists, but is not among
    /// `running_minors`, belongs to another resource, whose reports and records must not be mixed up with these.
    pub(super) fn names_for_helper(&self, running_minors: Option<&BTreeSet<u32>>) -> Vec<String> {
        let is_free = |minor: u32| !Path::new(&format!("/sys/block/drbd{minor}")).exists();
        let mut minors = running_minors.cloned().unwrap_or_default();
        for volume in self.conf.facts.volumes.values() {
            if !minors.contains(&volume.minor)
                && (running_minors.is_none() || is_free(volume.minor))
            {
                minors.insert(volume.minor);
            }
        }
        resync_markers::drbd_object_names(&self.resource.name, minors.into_iter())
    }

    /// The minors that the kernel has for the resource; `None` if it cannot be asked.
    pub(super) fn running_minors(&self) -> Option<BTreeSet<u32>> {
        Some(minors_of(self.snapshot().ok()?.as_ref()))
    }

    /// Earlier operations in this node's journal, oldest first.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`].
    #[doc(alias = "failover history")]
    pub fn history(&self) -> Result<Vec<HistoryEntry>> {
        Ok(journal::history(&self.records.journal.read()?.records))
    }
}

impl Records {
    /// Where this node keeps what it knows of the resource.
    pub fn state_path(&self) -> &Path {
        self.state.path()
    }

    /// This node's ledger.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`].
    pub fn ledger(&self) -> Result<Ledger> {
        self.state.ledger()
    }

    /// The latest operations, oldest first: enough of them to satisfy `suffice`, or else all.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`].
    pub fn latest_history(
        &self,
        suffice: impl Fn(&[HistoryEntry]) -> bool,
    ) -> Result<Vec<HistoryEntry>> {
        self.journal.latest_history(suffice)
    }

    /// A number that changes with each record of the journal.
    pub fn journal_length(&self) -> u64 {
        self.journal.length()
    }

    /// Stores how long steps took, for predictions in later plans. Not durable.
    pub fn keep_timings(&self, timings: &[(String, u64)]) {
        let mut all = self.timings();
        all.extend(timings.iter().cloned());
        // A missing prediction is not an error.
        let _ = write_json(&self.state.path().join(TIMINGS), &all);
    }

    pub(super) fn timings(&self) -> BTreeMap<String, u64> {
        read_json(&self.state.path().join(TIMINGS))
            .ok()
            .flatten()
            .unwrap_or_default()
    }
}

/// Removes the secrets that release 0.2.0 left in the journal and the owner record. Requires the
/// lock.
pub fn purge_secrets(node: &Node, facts: &Facts) -> Result<()> {
    Journal::in_dir(node.records.state_path()).remove_secrets()?;
    let writable = facts.drbd.as_ref().is_some_and(|d| d.suspended.is_none());
    if writable && facts.store.is_some() {
        owner::remove_secrets(&node.resource().mount)?;
    }
    Ok(())
}

fn abandoned(failure: Failure) -> Error {
    Error::new(ErrorKind::State, failure.message)
}
