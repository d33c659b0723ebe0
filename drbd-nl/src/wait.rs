//! Waiting for a state: the rules that the blocking and the async waits share.

use crate::error::{Error, ErrorKind, Result};
use crate::events::GRACE;
use crate::model::{Connection, Resource, ResourceName, State};
use crate::socket::Transport;
use crate::watch::{Update, Watcher, module_not_loaded};
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::{Duration, Instant};

impl<T: Transport> Watcher<T> {
    /// Waits until the model satisfies a condition. Checks it once all events
    /// announced before the call are applied, and then after every update, but
    /// never while the model is known to be outdated.
    ///
    /// Catching up with lost or pending events may exceed `timeout` by up to
    /// two seconds.
    ///
    /// # Errors
    /// [`ErrorKind::Timeout`] when the condition was not met within `timeout`;
    /// [`ErrorKind::ModuleNotLoaded`] when the module is unloaded; otherwise as
    /// [`Watcher::next_update`].
    ///
    /// # Examples
    ///
    /// Waits until a peer is Primary:
    ///
    /// ```no_run
    /// use drbd_nl::{Drbd, Role};
    /// use std::time::Duration;
    ///
    /// Drbd::open()?.watch()?.wait_for(Duration::from_secs(60), |state| {
    ///     let mut peers = state.resource("r0").into_iter().flat_map(|r0| &r0.connections);
    ///     peers.any(|peer| peer.peer_role == Role::Primary)
    /// })?;
    /// # Ok::<(), drbd_nl::Error>(())
    /// ```
    #[doc(alias = "drbdsetup wait")]
    pub fn wait_for(
        &mut self,
        timeout: Duration,
        wanted: impl FnMut(&State) -> bool,
    ) -> Result<()> {
        self.wait(Wait::for_state(timeout, wanted))
    }

    /// Waits until every connection of a resource is up: drbdadm's
    /// `wait-connect`. The peer's disk states follow a moment later; wait for those that you need with [`Watcher::wait_for`].
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] when the resource does not exist at the time of
    /// the call; otherwise as [`Watcher::wait_for`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::{Drbd, ResourceName};
    /// use std::time::Duration;
    ///
    /// let r0 = ResourceName::new("r0")?;
    /// Drbd::open()?.watch()?.wait_connect(&r0, Duration::from_secs(60))?;
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[doc(alias = "drbdsetup wait-connect", alias = "drbdadm wait-connect")]
    pub fn wait_connect(&mut self, resource: &ResourceName, timeout: Duration) -> Result<()> {
        self.wait(Awaited::CONNECT.of(resource, timeout))
    }

    /// Waits until every volume of a resource is current here and at every peer
    /// that should have a copy: drbdadm's `wait-sync`.
    ///
    /// # Errors
    /// As [`Watcher::wait_connect`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::{Drbd, ResourceName};
    /// use std::time::Duration;
    ///
    /// let r0 = ResourceName::new("r0")?;
    /// Drbd::open()?.watch()?.wait_sync(&r0, Duration::from_secs(3600))?;
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[doc(alias = "drbdsetup wait-sync", alias = "drbdadm wait-sync")]
    pub fn wait_sync(&mut self, resource: &ResourceName, timeout: Duration) -> Result<()> {
        self.wait(Awaited::SYNC.of(resource, timeout))
    }

    /// Waits until no connection of a resource is up.
    ///
    /// # Errors
    /// As [`Watcher::wait_connect`].
    pub fn wait_disconnect(&mut self, resource: &ResourceName, timeout: Duration) -> Result<()> {
        self.wait(Awaited::DISCONNECT.of(resource, timeout))
    }

    fn wait(&mut self, mut wait: Wait<'_, impl FnMut(&State) -> bool>) -> Result<()> {
        let (start, mut timeout) = (Instant::now(), Duration::ZERO);
        loop {
            let read = self.next_update(timeout);
            match wait.step(self, read, start.elapsed()) {
                Continue(next) => timeout = next,
                Break(result) => return result,
            }
        }
    }
}

/// A state of a resource, with the name of the call that waits for it.
#[derive(Clone, Copy)]
pub(crate) struct Awaited(&'static str, fn(&Resource) -> bool);

impl Awaited {
    pub(crate) const CONNECT: Self = Self("wait-connect", Resource::is_connected);
    pub(crate) const SYNC: Self = Self("wait-sync", Resource::is_in_sync);
    pub(crate) const DISCONNECT: Self = Self("wait-disconnect", |resource| {
        !resource.connections.iter().any(Connection::is_connected)
    });

    pub(crate) fn of(
        self,
        name: &ResourceName,
        timeout: Duration,
    ) -> Wait<'_, impl FnMut(&State) -> bool> {
        let wanted = move |state: &State| state.by_name(name).is_some_and(self.1);
        Wait {
            resource: Some((self.0, name)),
            ..Wait::for_state(timeout, wanted)
        }
    }
}

/// A wait in progress. Its driver only reads updates and the clock.
pub(crate) struct Wait<'a, F> {
    timeout: Duration,
    wanted: F,
    /// The call, and the resource that must exist.
    resource: Option<(&'static str, &'a ResourceName)>,
    /// Everything that was announced before the call is in the model.
    caught_up: bool,
}

impl<F: FnMut(&State) -> bool> Wait<'_, F> {
    pub(crate) fn for_state(timeout: Duration, wanted: F) -> Self {
        Self {
            timeout,
            wanted,
            resource: None,
            caught_up: false,
        }
    }

    /// Takes the result of reading one update, the first time without waiting.
    /// Ends the wait, or tells how long to wait for the next update.
    pub(crate) fn step<T: Transport>(
        &mut self,
        watcher: &Watcher<T>,
        read: Result<Option<Update>>,
        elapsed: Duration,
    ) -> ControlFlow<Result<()>, Duration> {
        match (self.decide(watcher, read, elapsed), self.resource) {
            (Ok(Some(timeout)), _) => Continue(timeout),
            (Ok(None), _) => Break(Ok(())),
            (Err(error), Some((op, name))) => Break(Err(error.named(op, name.to_string()))),
            (Err(error), None) => Break(Err(watcher.name(error))),
        }
    }

    /// `None` when the condition is met.
    fn decide<T: Transport>(
        &mut self,
        watcher: &Watcher<T>,
        read: Result<Option<Update>>,
        elapsed: Duration,
    ) -> Result<Option<Duration>> {
        let idle = match read {
            Ok(update) => update.is_none(),
            // The state has not come yet; this wait has its own deadline.
            Err(error) if error.kind() == ErrorKind::Timeout => false,
            Err(error) => return Err(error),
        };
        if watcher.is_unloaded() && (idle || self.caught_up) {
            return Err(module_not_loaded());
        }
        if !self.caught_up {
            if !idle || watcher.is_stale() || watcher.wakeup().is_some() {
                let left = self.left(self.timeout.max(GRACE), elapsed)?;
                return Ok(Some(if watcher.is_stale() && !watcher.is_unloaded() {
                    left
                } else {
                    watcher.wakeup().unwrap_or_default().min(left)
                }));
            }
            self.caught_up = true;
            if let Some((op, name)) = self.resource
                && watcher.state().by_name(name).is_none()
            {
                let (kind, text) = (ErrorKind::NotFound, "there is no such resource");
                return Err(Error::local(op, name.to_string(), kind, text));
            }
        }
        if !watcher.is_stale() && (self.wanted)(watcher.state()) {
            return Ok(None);
        }
        self.left(self.timeout, elapsed).map(Some)
    }

    fn left(&self, limit: Duration, elapsed: Duration) -> Result<Duration> {
        if elapsed < limit {
            return Ok(limit - elapsed);
        }
        let text = format!("the awaited state did not come within {:?}", self.timeout);
        Err(crate::watch::error(ErrorKind::Timeout, text))
    }
}
