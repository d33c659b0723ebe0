//! What a running verify or scrub needs: the store, progress reports, checkpoints and cancellation.

use std::fs::File;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::node::Node;
use crate::node::counters::{Job, JobKind};
use crate::state::checks::{CheckRecord, CheckResult, Checkpoint};
use crate::state::lock::Lock;
use crate::state::store_reserve;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::records::checks::CheckKind;
use ha_core::model::records::ledger::STORE_DIR;

pub(super) const POLL: Duration = Duration::from_millis(200);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);

/// A running verify or scrub, which holds the lock of the resource's checks.
pub struct Run<'a> {
    pub(super) node: &'a Node,
    /// Keeps the store mounted while records are written. It is closed before the lock is released.
    pub(super) store: File,
    /// In bytes per second.
    pub(super) rate: Option<NonZeroU64>,
    observer: &'a mut dyn FnMut(&Job),
    job: Option<(Job, Instant)>,
    saved: Option<Instant>,
    _lock: Lock,
}

impl std::fmt::Debug for Run<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Run")
            .field("rate", &self.rate)
            .finish_non_exhaustive()
    }
}

impl<'a> Run<'a> {
    /// Begins a check, which reports its progress to `observer`.
    pub fn begin(
        node: &'a Node,
        kind: CheckKind,
        rate: Option<NonZeroU64>,
        observer: &'a mut dyn FnMut(&Job),
    ) -> Result<Self> {
        let lock = node.lock_checks(kind)?;
        let mount = &node.resource.mount;
        let store = File::open(mount).map_err(|e| {
            Error::io(
                ErrorKind::Observe,
                format!("cannot open {}", mount.display()),
                e,
            )
        })?;
        node.ensure_mounted()
            .map_err(|failure| Error::new(ErrorKind::Observe, failure.message))?;
        // A check runs regularly, also on a store that never changes its node.
        let _ = node
            .records
            .tidy(|| store_reserve::replenish(&mount.join(STORE_DIR)));
        Ok(Run {
            node,
            store,
            rate,
            observer,
            job: None,
            saved: None,
            _lock: lock,
        })
    }

    pub(super) fn cancelled(&self) -> bool {
        self.node.is_interrupted() || self.node.records.check_is_cancelled()
    }

    /// Reports the progress, given in bytes.
    pub fn report(&mut self, kind: JobKind, done: u64, total: u64) {
        let mut job = Job::new(kind, total.saturating_sub(done) >> 10, total >> 10);
        if let Some((before, at)) = self.job.take() {
            job.follows(&[before], at.elapsed().as_secs_f64());
        }
        (self.observer)(&job);
        self.job = Some((job, Instant::now()));
    }

    /// Repeats the last report, to show that the check has not hung.
    pub(super) fn heartbeat(&mut self) {
        if let Some((job, _)) = &self.job {
            (self.observer)(job);
        }
    }

    /// Waits for the resource's lock. Returns `None` if the check was cancelled.
    fn lock_resource(&mut self) -> Result<Option<Arc<Lock>>> {
        let node = self.node;
        loop {
            match node.records.lock(&format!("verify {}", node.resource.name)) {
                _ if self.cancelled() => return Ok(None),
                Err(e) if e.kind() == ErrorKind::Locked => self.heartbeat(),
                lock => return lock.map(Some),
            }
            std::thread::sleep(POLL);
        }
    }

    /// Lifts the verdict of damage, after a check has covered its blocks and found none.
    pub fn refute_damage(&mut self) -> Result<()> {
        self.node.operation().refute_damage(|| self.lock_resource())
    }

    /// Resyncs the marked blocks to a peer. Returns `false` if the check was cancelled, or DRBD cannot do it.
    pub fn overwrite(&mut self, peer: &str) -> Result<bool> {
        let node = self.node;
        let Some(lock) = self.lock_resource()? else {
            return Ok(false);
        };
        let failed = |failure| {
            self.error(&format!("cannot resync {peer}"))
                .caused_by(failure)
        };
        if !node.operation().begin_overwrite(peer).map_err(failed)? {
            return Ok(false);
        }
        drop(lock);
        while !self.cancelled() {
            match node.drbd()?.filter(|drbd| drbd.connected_to(peer)) {
                Some(drbd) if drbd.in_sync_with(peer) => return Ok(true),
                Some(drbd) if drbd.differs_from(peer).is_none() => self.heartbeat(),
                _ => break,
            }
            std::thread::sleep(POLL);
        }
        Ok(false)
    }

    pub(super) fn resume_position(&self, kind: CheckKind, scope: &str) -> u64 {
        let checkpoint = CheckRecord::read(&self.node.resource.mount, kind).checkpoint;
        checkpoint
            .and_then(|c| c.resume_position_for(scope))
            .unwrap_or(0)
    }

    pub(super) fn checkpoint(&mut self, kind: CheckKind, scope: &str, position: u64) {
        if self
            .saved
            .is_some_and(|at| at.elapsed() < CHECKPOINT_INTERVAL)
        {
            return;
        }
        let mount = &self.node.resource.mount;
        let mut record = CheckRecord::read(mount, kind);
        record.checkpoint = Some(Checkpoint::new(scope, position));
        // Without it, a rerun only repeats some work.
        let _ = self.save(&record, kind);
        self.saved = Some(Instant::now());
    }

    /// Stores a checkpoint before any work, by which a node that takes over knows of a check that has not ended.
    pub(super) fn announce(&mut self, kind: CheckKind, scope: &str, position: u64) {
        self.checkpoint(kind, scope, position);
        self.saved = None;
    }

    pub(super) fn record(&self, result: &CheckResult) -> Result<()> {
        let record = CheckRecord {
            last: Some(result.clone()),
            checkpoint: None,
        };
        let written = self.save(&record, result.summary.kind);
        // Damage can make the store read-only, and the findings matter more than their record.
        if result.summary.clean {
            written
        } else {
            Ok(())
        }
    }

    fn save(&self, record: &CheckRecord, kind: CheckKind) -> Result<()> {
        let mount = &self.node.resource.mount;
        let written = self.node.records.tidy(|| record.write(mount, kind));
        written.map_err(|failure| self.error(&failure.message))?
    }

    pub(super) fn error(&self, what: &str) -> Error {
        Error::new(
            ErrorKind::Observe,
            format!("{}: {what}", self.node.resource.name),
        )
    }
}
