//! Calls that make it so: each can be repeated, and returns whether it has changed anything.

use std::time::{Duration, Instant};

use crate::container::{Container, StartOptions};
use crate::create::CreateSpec;
use crate::error::{ErrorKind, Result};
use crate::partial;
use crate::path::{ContainerName, LxcPath};
use crate::snapshot::SnapshotOptions;
use crate::state::{Outcome, State};

/// How often the state is read while another call changes it.
const POLL: Duration = Duration::from_millis(20);

/// Returns what is left of a deadline that begins now.
fn countdown(deadline: Duration) -> impl Fn() -> Duration {
    let begun = Instant::now();
    move || deadline.saturating_sub(begun.elapsed())
}

/// Whether a call has changed something; `already` is its error if it had nothing to do.
fn has_changed<T>(result: Result<Outcome<T>>, already: ErrorKind) -> Result<bool> {
    match result {
        Err(error) if error.kind() == already => Ok(false),
        result => result?.done().map(|_| true),
    }
}

impl Container {
    /// Creates a container unless it exists, and returns whether it has done so. An existing one is not compared with `spec`.
    ///
    /// # Errors
    ///
    /// As [`Container::create`] and [`Container::open`]. Like all `ensure` calls, it fails with [`ErrorKind::Timeout`] at the deadline.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, CreateSpec, LxcPath, StartOptions};
    /// use std::time::Duration;
    ///
    /// let (lxcpath, limit) = (LxcPath::new("/srv/store1/containers")?, Duration::from_secs(60));
    /// let spec = CreateSpec::new("web".parse()?).subvolume("/srv/store1/images/web");
    /// let changed = Container::ensure_created(&lxcpath, spec, limit)?
    ///     | Container::open(&lxcpath, "web")?.ensure_running(&StartOptions::new(), limit)?;
    /// println!("changed: {changed}");
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    pub fn ensure_created(
        lxcpath: &LxcPath,
        spec: CreateSpec<'_>,
        deadline: Duration,
    ) -> Result<bool> {
        let name = spec.name.clone();
        let is_new = has_changed(
            Self::create(lxcpath, spec, deadline),
            ErrorKind::AlreadyDefined,
        )?;
        // The name may be taken by something else.
        Self::open_for("create", lxcpath, name).map(|_| is_new)
    }

    /// Starts or unfreezes the container unless it runs, and returns whether it has done so.
    ///
    /// # Errors
    ///
    /// As [`Container::start`].
    pub fn ensure_running(&self, options: &StartOptions, deadline: Duration) -> Result<bool> {
        let left = countdown(deadline);
        loop {
            match self.settled_state("start", &left)? {
                State::Running => return Ok(false),
                State::Stopped => match self.start(options, left()) {
                    // Another start was faster, and may yet fail.
                    Err(error)
                        if error.kind() == ErrorKind::AlreadyRunning && !left().is_zero() => {}
                    started => return started?.done().map(|()| true),
                },
                _ => return self.unfreeze(left())?.done().map(|()| true),
            }
        }
    }

    /// Shuts the container down unless it is stopped, and returns whether it has done so. It unfreezes a frozen one, and
    /// never kills it; [`Container::stop`] does.
    ///
    /// # Errors
    ///
    /// As [`Container::shutdown`].
    pub fn ensure_stopped(&self, deadline: Duration) -> Result<bool> {
        let left = countdown(deadline);
        if matches!(
            self.settled_state("shutdown", &left)?,
            State::Freezing | State::Frozen
        ) {
            self.unfreeze(left())?.done()?;
        }
        has_changed(self.shutdown(left()), ErrorKind::NotRunning)
    }

    /// Takes a snapshot unless there is one with the [name](SnapshotOptions::name) of `options`, and returns whether it has done so.
    ///
    /// # Errors
    ///
    /// As [`Container::snapshot`]; [`ErrorKind::InvalidInput`] without a name.
    pub fn ensure_snapshot(&self, options: &SnapshotOptions, deadline: Duration) -> Result<bool> {
        let Some(name) = &options.name else {
            let detail = "the snapshot needs a name, by which a later call finds it";
            return Err(self.error("snapshot", ErrorKind::InvalidInput, detail));
        };
        if self.find_snapshot("snapshot", name).is_ok() {
            return Ok(false);
        }
        let is_new = has_changed(self.snapshot(options, deadline), ErrorKind::AlreadyDefined)?;
        self.find_snapshot("snapshot", name).map(|_| is_new)
    }

    /// **Kills** the container and destroys it with its snapshots, or discards its interrupted creation. Returns whether
    /// there was anything.
    ///
    /// # Errors
    ///
    /// As [`Container::stop`] and [`Container::destroy_with_snapshots`].
    pub fn ensure_destroyed(
        lxcpath: &LxcPath,
        name: &ContainerName,
        deadline: Duration,
    ) -> Result<bool> {
        let left = countdown(deadline);
        let container = match Self::open_for("destroy", lxcpath, name.clone()) {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotDefined | ErrorKind::PartialCreate
                ) =>
            {
                partial::discard(lxcpath, name, deadline)?.done()?;
                return Ok(error.kind() == ErrorKind::PartialCreate);
            }
            opened => opened?,
        };
        if container.settled_state("destroy", &left)? != State::Stopped {
            has_changed(container.stop(left()), ErrorKind::NotRunning)?;
        }
        has_changed(
            container.destroy_with_snapshots(left()),
            ErrorKind::NotDefined,
        )
    }

    /// Waits for the end of a start or stop that is under way.
    fn settled_state(&self, call: &'static str, left: impl Fn() -> Duration) -> Result<State> {
        loop {
            let state = self
                .client(call)
                .within("state", left(), |client| client.state())?;
            match state {
                Some(state)
                    if state == State::Stopped || (state.is_up() && state != State::Thawed) =>
                {
                    return Ok(state);
                }
                _ if left().is_zero() => {
                    let detail =
                        "its monitor does not answer, or another start or stop does not end";
                    return Err(self.error(call, ErrorKind::Timeout, detail));
                }
                _ => std::thread::sleep(POLL),
            }
        }
    }
}
