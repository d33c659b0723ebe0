//! Updates the records by which a node refuses a resync: for DRBD's handler, and for the steps of an operation.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use super::Node;
use super::step::{Performed, failed};
use crate::node::Operation;
use crate::node::Records;
use crate::state::damage;
use crate::state::guards::{GuardFiles, Segment};
use crate::state::lock::Lock;
use crate::state::verify;
use ha_core::done::Failure;
use ha_core::files::write_json;
use ha_core::model::facts::{PeerFacts, Replication};
use ha_core::model::records::damage::{Damage, DamageReason};
use ha_core::model::records::guards::GuardEvent;
use ha_core::runtime;

/// Why a resync must not start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Veto {
    /// It would overwrite writes that exist only here. This is a split brain, whether or not DRBD has noticed.
    Ahead,
    /// It would copy blocks that may be damaged.
    Damaged {
        /// The resource's name.
        resource: String,
        /// No scrub has judged the blocks yet, and one can.
        needs_scrub: bool,
    },
}

/// Applies a handler event about `object`, a minor (`minor-0`) or a resource. Never calls into DRBD. Only DRBD's usermode
/// helper needs this. `log` receives the error if a record cannot be updated.
#[must_use]
pub fn on_event(
    event: &str,
    object: &str,
    peer: Option<IpAddr>,
    log: &dyn Fn(&str),
) -> Option<Veto> {
    let has_found = || {
        verify::may_have_found_difference(&runtime::resolve(verify::DIR), object, peer.as_slice())
    };
    if (event == "out-of-sync" || event == "before-resync-source")
        && let Some(files) = GuardFiles::find_for_abandoned_verify(object)
        && (event == "out-of-sync" || has_found())
        && let Err(e) = files.record_damage_from_abandoned_verify()
    {
        log(&format!("{}: {e}", files.state_dir.display()));
    }
    let files = || GuardFiles::find_by_drbd_name(object).map(|it| GuardFiles { peer, ..it });
    let evidence = match event {
        "before-resync-source" if files()?.has_split_brain_with_other_peer() => {
            GuardEvent::BecomesSourceForThirdNode
        }
        "before-resync-source" => GuardEvent::BecomesSource,
        "before-resync-target" => GuardEvent::BecomesTarget,
        "split-brain" => GuardEvent::SplitBrain,
        _ => return None,
    };
    let files = files()?;
    let (transition, stored) = files.apply(evidence);
    if let Err(e) = stored {
        log(&format!("{}: {e}", files.state_dir.display()));
    }
    if !transition.refuses_resync {
        return None;
    }
    if evidence == GuardEvent::BecomesTarget {
        return Some(Veto::Ahead);
    }
    // This only notes the veto for the `fence-peer` call that follows.
    let _ = damage::veto(&runtime::resolve(damage::DIR), object, peer);
    let verdict = damage::read_verdict(&files.state_dir.join(damage::VERDICT_FILE));
    Some(Veto::Damaged {
        resource: files.resource_name(),
        needs_scrub: verdict.is_some_and(|it| it.awaits_scrub()),
    })
}

impl Node {
    fn guard_files(&self) -> GuardFiles {
        self.guard_files_of(self.running_minors().as_ref())
    }

    pub(super) fn guard_files_of(&self, running_minors: Option<&BTreeSet<u32>>) -> GuardFiles {
        GuardFiles {
            state_dir: self.records.state.path().to_owned(),
            drbd_names: self.names_for_helper(running_minors),
            peer: None,
        }
    }

    fn stored<T>(&self, store: impl FnOnce(&GuardFiles) -> io::Result<T>) -> Performed<T> {
        let minors = self.running_minors();
        let files = self.guard_files_of(minors.as_ref());
        let update = || {
            files.remove_inherited_links(&minors.unwrap_or_default())?;
            store(&files)
        };
        self.records.tidy(update)?.map_err(|e| {
            failed(format!(
                "cannot update the records in {} that protect the replicas from a wrong resync: {e}",
                files.state_dir.display()
            ))
            .remedy("check that this directory and /run are writable")
        })
    }

    /// When a split brain was recorded, if it has not been resolved.
    pub(super) fn diverged(&self) -> Option<String> {
        let when = self.guard_files().split_brain_recorded_at()?;
        Some(format!("recorded at {when}"))
    }

    pub(crate) fn update_guards(&self, evidence: GuardEvent) -> Performed<()> {
        self.stored(|files| files.apply(evidence).1)
    }

    /// Lets DRBD's helper find the records, which it cannot after a boot.
    pub(super) fn publish_guards(&self) -> Performed<()> {
        self.stored(GuardFiles::publish_links)
    }

    /// Records that this replica is ahead, if DRBD's metadata shows that.
    pub(super) fn record_lead(&self) -> Performed<()> {
        self.protect_lead(|| {
            self.update_guards(GuardEvent::UnreplicatedWrites)?;
            if self.split_brain_reports().iter().any(|it| it.exists()) {
                self.update_guards(GuardEvent::SplitBrain)?;
            }
            Ok(())
        })
    }

    /// Like [`Node::record_lead`], but only until the next boot, so that it works while the state directory hangs.
    pub(super) fn mark_ahead_of_peer_until_reboot(&self) -> Performed<()> {
        self.protect_lead(|| self.stored(GuardFiles::mark_ahead_of_peer_until_reboot))
    }

    fn protect_lead(&self, protect: impl FnOnce() -> Performed<()>) -> Performed<()> {
        let seen = self.snapshot().ok().flatten();
        if !seen.is_some_and(|drbd| drbd.has_unreplicated_writes()) {
            return Ok(());
        }
        protect()?;
        // If a resync from here has begun meanwhile, its handler may have run too early to remove the record.
        let now = self.observed()?;
        let is_source = |(_, peer): (&str, &PeerFacts)| peer.runs(Replication::SyncSource);
        if now.has_all_writes() || now.copies().any(is_source) {
            self.update_guards(GuardEvent::InSync)?;
        }
        Ok(())
    }

    /// Ensures a verdict if this process or this node dies before [`Node::end_segment`].
    pub(super) fn guard_segment(&self, segment: &Segment) -> ha_core::error::Result<()> {
        self.stored(|files| files.mark_verify_segment_unjudged(segment))
            .map_err(state_error)
    }

    pub(super) fn end_segment(&self) {
        self.guard_files().clear_unjudged_verify_mark();
    }

    /// Records a verdict if a verify has left a segment unjudged. Returns that segment if it is the only reason.
    pub(super) fn suspect_unjudged_segment(&self) -> Performed<Option<Segment>> {
        if self.records.running_check().is_some() {
            return Ok(None);
        }
        self.stored(GuardFiles::record_damage_from_stored_segment)
    }

    /// Judges the last segment of a killed verify before this node ceases to be Primary.
    pub(super) fn conclude_abandoned_segment(&self) -> Performed<()> {
        let Some(files) = GuardFiles::find_for_abandoned_verify(&self.resource.name) else {
            return Ok(());
        };
        let seen = self.observed()?;
        if seen.differs_here().is_some() {
            return self.stored(|_| files.record_damage_from_abandoned_verify());
        }
        if seen.has_all_writes() {
            files.clear_unjudged_verify_mark();
        }
        Ok(())
    }

    pub(super) fn record_damage(&self, verdict: &Damage) -> ha_core::error::Result<()> {
        write_json(
            &self.records.state.path().join(damage::VERDICT_FILE),
            verdict,
        )?;
        self.publish_guards().map_err(state_error)
    }
}

impl Records {
    /// Whether the helper has ended a handshake as the damaged source, at or after this time.
    pub(super) fn has_refused_as_source(&self, since: SystemTime) -> bool {
        let marker = fs::metadata(damage::refused_resync_marker_path(&self.resource));
        marker
            .and_then(|it| it.modified())
            .is_ok_and(|at| at >= since)
    }

    pub(crate) fn damage(&self) -> Option<Damage> {
        damage::read_verdict(&self.state.path().join(damage::VERDICT_FILE))
    }
}

impl Operation<'_> {
    /// Lifts the verdict of damage, and restores the connection if the verdict has ended it. `lock` waits for the
    /// resource's lock, and returns `None` to leave the nodes disconnected.
    pub fn refute_damage(
        &self,
        lock: impl FnOnce() -> ha_core::error::Result<Option<Arc<Lock>>>,
    ) -> ha_core::error::Result<()> {
        let has_refused = self.records.has_refused_as_source(UNIX_EPOCH);
        self.node
            .update_guards(GuardEvent::DamageRefuted)
            .map_err(state_error)?;
        if has_refused && let Some(_lock) = lock()? {
            self.connect(self.resource.deadlines.drbd)
                .map_err(|failure| {
                    state_error(failure).remedy(format!("run `failover up {}`", self.resource.name))
                })?;
        }
        Ok(())
    }

    /// Lifts a verdict for which no check has found any damage here, because the peer gives its version up.
    pub fn accept_inconclusive(&self) -> ha_core::error::Result<()> {
        let is_inconclusive = |it: Damage| it.reason == DamageReason::Inconclusive;
        if !self.records.damage().is_some_and(is_inconclusive) {
            return Ok(());
        }
        self.refute_damage(|| self.records.lock_after_the_agent("reconnect").map(Some))
    }
}

fn state_error(failure: Failure) -> ha_core::error::Error {
    ha_core::error::Error::new(ha_core::error::ErrorKind::State, failure.message)
}
