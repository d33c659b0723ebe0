//! Changes to containers' files that this crate makes itself, where liblxc's would be wrong or could not be resumed.
//!
//! A job runs in a thread, because a frozen file system blocks it. After its deadline it begins no further step.

use std::cell::Cell;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::call::Call;
use crate::client::{Client, NO_TIMEOUT};
use crate::container::Container;
use crate::ended::{broken, ended, outcome};
use crate::error::{Error, ErrorKind, Result};
use crate::path::{ContainerName, LxcPath};
use crate::runner::GRACE;
use crate::start_lock::StartLock;
use crate::state::{Outcome, Unknown};
use crate::wire::{Edit, Verb};
use crate::{trace, worker};

/// One public call in progress.
pub(crate) struct Job {
    pub(crate) call: &'static str,
    pub(crate) lxcpath: LxcPath,
    name: ContainerName,
    begun: Instant,
    deadline: Duration,
    /// Whether it has changed something that it has not undone.
    changed: Arc<AtomicBool>,
    /// Keeps starts and other jobs away from the container.
    lock: Cell<Option<StartLock>>,
}

impl Job {
    pub(crate) fn new(
        call: &'static str,
        lxcpath: &LxcPath,
        name: &ContainerName,
        deadline: Duration,
    ) -> Self {
        Self {
            call,
            lxcpath: lxcpath.clone(),
            name: name.clone(),
            begun: Instant::now(),
            deadline,
            changed: Arc::default(),
            lock: Cell::new(None),
        }
    }

    /// Runs `prepare` on this thread, and then `work` on another one.
    pub(crate) fn run<P: Send + 'static, T: Send + 'static>(
        self,
        prepare: impl FnOnce(&Self) -> Result<P>,
        work: impl FnOnce(&Self, P) -> Result<T> + Send + 'static,
    ) -> Result<Outcome<T>> {
        let mut unknown = Unknown {
            call: self.call,
            container: self.name.as_str().to_owned(),
            deadline: self.deadline,
            last_state: None,
            log: Vec::new(),
            stdout: Vec::new(),
            stderr: Vec::new(),
            path: self.lxcpath.as_path().to_owned(),
            changes: false,
        };
        let (changed, late) = (Arc::clone(&self.changed), self.late());
        let failed = self.error(ErrorKind::Helper, "its thread failed");
        let result = prepare(&self).and_then(|prepared| {
            // It has another second to undo its work.
            let (key, wait) = (("change", self.dir()), self.left().saturating_add(GRACE));
            let answer = worker::within(key, wait, move || work(&self, prepared));
            answer
                .map_err(|error| failed.os(error))?
                .unwrap_or(Err(late))
        });
        trace::change(unknown.call, &unknown.container, trace::failure(&result));
        unknown.changes = changed.load(Ordering::SeqCst);
        match result {
            Ok(value) => Ok(Outcome::Done(value)),
            Err(error) if error.kind() == ErrorKind::Timeout => {
                unknown.log = error.log().to_vec();
                Ok(Outcome::Unknown(unknown))
            }
            Err(error) => Err(error.with_effect(unknown.changes)),
        }
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.lxcpath.container_dir(&self.name)
    }

    /// The time in which steps may begin. It has the same grace as a helper's.
    fn left(&self) -> Duration {
        (self.deadline.saturating_add(GRACE)).saturating_sub(self.begun.elapsed())
    }

    fn late(&self) -> Error {
        self.error(ErrorKind::Timeout, "the deadline has passed")
    }

    /// Fails after the deadline.
    pub(crate) fn check(&self) -> Result<()> {
        match self.left().is_zero() {
            true => Err(self.late()),
            false => Ok(()),
        }
    }

    /// Precedes each step that callers can see.
    pub(crate) fn begin_change(&self) -> Result<()> {
        // The flag is set first, so that a caller who has seen it unset after the deadline can rely on that.
        let before = self.changed.swap(true, Ordering::SeqCst);
        self.check().inspect_err(|_| self.set_changed(before))
    }

    pub(crate) fn has_changed(&self) -> bool {
        self.changed.load(Ordering::SeqCst)
    }

    /// Corrects the record after a step was refused or undone.
    pub(crate) fn set_changed(&self, changed: bool) {
        self.changed.store(changed, Ordering::SeqCst);
    }

    /// Lets starts and other jobs have the container again.
    pub(crate) fn unlock(&self) {
        self.lock.take();
    }

    pub(crate) fn require_stopped(&self, lxcpath: &LxcPath, name: &ContainerName) -> Result<()> {
        let client = Client {
            call: self.call,
            lxcpath: lxcpath.clone(),
            name: name.clone(),
            timeout: NO_TIMEOUT,
        };
        match client.require_stopped(self.left().max(GRACE))? {
            true => Ok(()),
            false => Err(self.late()),
        }
    }

    /// Makes a call in a helper, which keeps the descriptors `held` open until it ends.
    pub(crate) fn in_helper(
        &self,
        (lxcpath, container): (&LxcPath, &ContainerName),
        edits: Vec<Edit>,
        verb: Verb,
        held: Option<[OwnedFd; 3]>,
    ) -> Result<()> {
        self.check()?;
        let call = Call {
            name: self.call,
            lxcpath,
            container,
            edits,
            verb,
            deadline: self.left().saturating_sub(GRACE),
            prepared: None,
            dropped: None,
        };
        let mut helper = call.begin(held)?;
        match helper.next(&[]) {
            Ok(next) => outcome(&call, ended(&call, helper, next))?.done(),
            Err(error) => Err(broken(&call, helper, error)),
        }
    }

    pub(crate) fn error(&self, kind: ErrorKind, detail: impl Into<String>) -> Error {
        Error::new(kind, self.call, detail).on(self.name.as_str(), self.lxcpath.as_path())
    }

    /// Converts the error of a step.
    pub(crate) fn failed<E: Into<io::Error>>(&self, detail: &str) -> impl Fn(E) -> Error {
        move |error| match error.into() {
            error if error.kind() == io::ErrorKind::TimedOut && self.check().is_err() => {
                self.late()
            }
            error => {
                Error::io(self.call, detail, error).on(self.name.as_str(), self.lxcpath.as_path())
            }
        }
    }
}

/// In which state a job needs its container.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    Stopped,
    AnyState,
}

impl Container {
    /// Runs a job on the container, while this crate neither starts it nor runs another job on it. `work` gets a new
    /// handle with the unsaved changes of this one.
    pub(crate) fn job<T: Send + 'static>(
        &self,
        call: &'static str,
        needs: Needs,
        deadline: Duration,
        work: impl FnOnce(&Job, Self) -> Result<T> + Send + 'static,
    ) -> Result<Outcome<T>> {
        let prepare = |job: &Job| {
            job.lock.set(Some(self.lock_start(call, deadline)?));
            if needs == Needs::Stopped {
                job.require_stopped(self.lxcpath(), self.name())?;
            }
            Ok(self.edits.clone())
        };
        let job = Job::new(call, self.lxcpath(), self.name(), deadline);
        job.run(prepare, move |job, edits| {
            let mut container = Self::open_for(call, &job.lxcpath, job.name.clone())?;
            for edit in edits {
                container.edit(call, edit)?;
            }
            work(job, container)
        })
    }
}
