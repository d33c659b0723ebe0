//! The stored state of one resource on this node, and the right to change it.
//!
//! The methods for a particular record are beside the code that uses it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use ha_core::done::{Failure, FailureKind};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::runtime;

use super::FENCED_DIR;
use crate::journal::Journal;
use crate::state::ledger::StateDir;
use crate::state::lock::{self, Lock};
use crate::state::marker;

/// Keeps the records of one resource: its ledger, journal, markers and lock.
#[derive(Debug)]
pub struct Records {
    pub(super) resource: String,
    /// The state directory of all resources.
    pub(super) state_root: PathBuf,
    pub(super) state: StateDir,
    pub(super) journal: Journal,
    /// The resource's lock, while its owner holds it.
    lock: Arc<Mutex<Weak<Lock>>>,
    /// The same lock, for a thread that may outlive its owner.
    pub(super) own_lock: Option<Arc<Lock>>,
    /// No caller waits for this thread any more, so it must not start a change.
    pub(super) abandoned: Arc<AtomicBool>,
}

impl Records {
    pub(super) fn new(state_root: &Path, resource: &str) -> Self {
        let state = StateDir::at(state_root, resource);
        Records {
            resource: resource.to_owned(),
            state_root: state_root.to_owned(),
            journal: Journal::in_dir(state.path()),
            state,
            lock: Arc::default(),
            own_lock: None,
            abandoned: Arc::default(),
        }
    }

    /// The same records, for a thread that may have to be abandoned.
    pub(super) fn detached(&self) -> Self {
        Records {
            lock: Arc::clone(&self.lock),
            own_lock: self.held_lock(),
            ..Records::new(&self.state_root, &self.resource)
        }
    }

    /// Takes the lock for an operation, and creates the state directory if needed. Nothing is done
    /// without it.
    ///
    /// It is held until the value is dropped and every step has ended, including steps that
    /// exceeded their deadline. Also removes a [`marker`] and unfinished files that a killed process may have left.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Locked`], [`ErrorKind::State`], [`ErrorKind::Permission`].
    pub fn lock(&self, what: &str) -> Result<Arc<Lock>> {
        StateDir::open(&self.state_root, &self.resource)?;
        let lock = Arc::new(Lock::take(self.state.path(), what)?);
        node_ops::files::remove_abandoned_replacements(self.state.path());
        marker::remove_stale_markers(&runtime::resolve(FENCED_DIR), &self.resource).map_err(
            |e| {
                Error::io(
                    ErrorKind::State,
                    format!(
                        "{}: cannot be removed",
                        runtime::resolve(FENCED_DIR).join(&self.resource).display()
                    ),
                    e,
                )
            },
        )?;
        *self.lock.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&lock);
        Ok(lock)
    }

    /// Like [`lock`](Self::lock), but waits for an operation of the agent: nobody can foresee when it starts one.
    pub fn lock_after_the_agent(&self, what: &str) -> Result<Arc<Lock>> {
        const LONGEST: Duration = Duration::from_secs(30);
        let begun = Instant::now();
        let is_agent =
            || lock::find_holder(self.state.path()).is_some_and(|by| lock::is_the_agent(&by));
        loop {
            // The agent may take or release the lock during the attempt.
            let was_agent = is_agent();
            match self.lock(what) {
                Err(e)
                    if e.kind() == ErrorKind::Locked
                        && begun.elapsed() < LONGEST
                        && (was_agent || is_agent()) =>
                {
                    std::thread::sleep(Duration::from_millis(100));
                }
                result => return result,
            }
        }
    }

    pub(super) fn held_lock(&self) -> Option<Arc<Lock>> {
        let lock = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        self.own_lock.clone().or_else(|| lock.upgrade())
    }

    /// Like [`Operation::change`], for cleaning up, which is no point of its own.
    pub(super) fn tidy<T>(&self, work: impl FnOnce() -> T) -> std::result::Result<T, Failure> {
        self.wanted()?;
        Ok(work())
    }

    /// An abandoned thread must not start anything.
    pub(super) fn wanted(&self) -> std::result::Result<(), Failure> {
        if self.abandoned.load(Ordering::SeqCst) {
            return Err(Failure::new(
                FailureKind::Failed,
                "abandoned at its deadline",
            ));
        }
        Ok(())
    }

    /// Nothing is written without the resource's lock.
    pub(super) fn locked(&self) -> Result<()> {
        if self.held_lock().is_some() {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Locked,
            format!("{}: its lock is not held", self.resource),
        )
        .remedy("call `Records::lock` and hold the lock until the operation has ended"))
    }
}
