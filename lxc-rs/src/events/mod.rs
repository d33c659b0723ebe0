//! Events of the containers in an lxcpath.

mod event;
mod model;
mod queue;
pub(crate) mod record;
mod source;
#[cfg(feature = "tokio")]
mod stream;
mod tracker;

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use self::event::CALL;
pub use self::event::StateEvent;
use self::queue::{Item, Queue};
#[cfg(feature = "tokio")]
pub use self::stream::StateStream;
use self::tracker::{Running, Tracker};
use crate::error::{Error, ErrorKind, Result};
use crate::list;
use crate::path::{self, LxcPath};
use crate::state::State;
use crate::sys::Library;

/// How long reading the initial states may take on a very busy machine.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// The states of the containers of an lxcpath, and their changes.
///
/// Each change is reported once, and in the order that `lxc-monitor` prints. A thread reads the
/// monitors' messages as they arrive, and keeps up to 4096 events until they are read. Once a second
/// it also reads the kernel's table of sockets, to find what no message reports:
///
/// - A container whose monitor was killed changes to stopped.
/// - A container that was started through a new spelling of the lxcpath changes to its current
///   state; the steps before that are lost. From then on, messages under that spelling are read too.
///
/// It keeps nothing open in the lxcpath, and continues while the file system is unmounted and
/// mounted again. It only looks the path up, once, when a container starts under another lxcpath.
/// A monitor that hangs delays no event.
///
/// # Examples
///
/// ```no_run
/// use std::time::Duration;
/// use lxc_rs::{LxcPath, StateEvent, StateEvents};
///
/// let mut events = StateEvents::open(&LxcPath::new("/srv/store1/containers")?)?;
/// println!("{:?}", events.states());
/// loop {
///     match events.next(Duration::from_secs(3600))? {
///         Some(StateEvent::Changed { container, state, .. }) => println!("{container} is {state}"),
///         other => println!("{other:?}"),
///     }
/// }
/// # Ok::<(), lxc_rs::Error>(())
/// ```
#[must_use = "dropping this ends the stream"]
#[doc(alias = "lxc-monitor")]
pub struct StateEvents {
    lxcpath: PathBuf,
    queue: Arc<Queue>,
    known: BTreeMap<String, State>,
    _tracker: Running,
}

impl StateEvents {
    /// Joins the stream, then reads the state of every container.
    ///
    /// A container whose monitor does not answer within three seconds counts as running until it
    /// does.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unsupported`] for users other than root; [`ErrorKind::Io`] if neither the
    /// monitors' FIFO nor `lxc-monitord` can be used.
    ///
    /// # Privileges
    ///
    /// Root.
    pub fn open(lxcpath: &LxcPath) -> Result<Self> {
        let others = [lxcpath.as_path(), lxcpath.given()].map(Path::to_owned);
        Self::start(lxcpath.spelling(), &others, lxcpath.library().clone())
    }

    /// Like [`StateEvents::open`], for a directory that need not exist yet, such as an lxcpath on a
    /// file system that another node has mounted.
    ///
    /// # Errors
    ///
    /// As [`StateEvents::open`]; [`ErrorKind::Unsupported`] without a usable liblxc;
    /// [`ErrorKind::InvalidPath`] if the path is empty, or has `..` in a part that does not exist.
    ///
    /// # Privileges
    ///
    /// Root.
    pub fn open_path(lxcpath: impl AsRef<Path>) -> Result<Self> {
        let lxcpath = lxcpath.as_ref();
        let invalid = |detail| Error::new(ErrorKind::InvalidPath, CALL, detail).at(lxcpath);
        let given = std::path::absolute(lxcpath)
            .map_err(|error| invalid("is not a usable path").os(error))?;
        let given: PathBuf = given.components().collect();
        let canonical = path::canonical_prefix(&given);
        if canonical.iter().any(|part| part == "..") {
            return Err(invalid("has `..` after a directory that does not exist"));
        }
        Self::start(&canonical, &[given], path::library()?)
    }

    fn start(lxcpath: &Path, spellings: &[PathBuf], library: Library) -> Result<Self> {
        let error = |kind, detail| Error::new(kind, CALL, detail).at(lxcpath);
        if !nix::unistd::geteuid().is_root() {
            let detail = "only root can read the monitors' messages";
            return Err(error(ErrorKind::Unsupported, detail));
        }
        let defined = match list::names_in(lxcpath) {
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Vec::new(),
            defined => defined?,
        };
        let failed = |error| Error::io(CALL, "the stream cannot be joined", error).at(lxcpath);
        let queue = Arc::new(Queue::new().map_err(failed)?);
        let tracker = Tracker::start(lxcpath.into(), spellings, &defined, library, queue.clone());
        let mut events = Self {
            lxcpath: lxcpath.to_owned(),
            queue,
            known: BTreeMap::new(),
            _tracker: tracker.map_err(failed)?,
        };
        while let Some(event) = events.next(OPEN_TIMEOUT)? {
            if matches!(event, StateEvent::Resynced { .. }) {
                return Ok(events);
            }
        }
        Err(error(
            ErrorKind::Timeout,
            "the states were not read in time",
        ))
    }

    /// The states after the events returned so far: of the containers that were defined when the
    /// stream was opened, and of all that have run since.
    #[must_use]
    pub fn states(&self) -> &BTreeMap<String, State> {
        &self.known
    }

    /// The entry of one container in [`states`](Self::states).
    #[must_use]
    pub fn state(&self, container: &str) -> Option<State> {
        self.known.get(container).copied()
    }

    /// Waits for the next event; `None` if there is none by the deadline. Zero means no waiting.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Io`]. The stream continues afterwards.
    ///
    /// # Examples
    ///
    /// Prints the states until nothing has changed for five seconds:
    ///
    /// ```no_run
    /// use lxc_rs::{StateEvent, StateEvents};
    /// use std::time::Duration;
    ///
    /// let mut events = StateEvents::open_path("/srv/store1/containers")?;
    /// while let Some(event) = events.next(Duration::from_secs(5))? {
    ///     if let StateEvent::Changed { container, state, .. } = event {
    ///         println!("{container} is {state}");
    ///     }
    /// }
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-monitor")]
    pub fn next(&mut self, deadline: Duration) -> Result<Option<StateEvent>> {
        let begun = Instant::now();
        loop {
            if let Some(event) = self.pop() {
                return event.map(Some);
            }
            let left = deadline.saturating_sub(begun.elapsed());
            if left.is_zero() {
                return Ok(None);
            }
            let timeout = PollTimeout::try_from(left.saturating_add(Duration::from_millis(1)));
            let mut fds = [PollFd::new(self.as_fd(), PollFlags::POLLIN)];
            match poll(&mut fds, timeout.unwrap_or(PollTimeout::MAX)) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(error) => return Err(self.failed("poll failed", error.into())),
            }
        }
    }

    /// The next event if there is one. Never blocks.
    fn pop(&mut self) -> Option<Result<StateEvent>> {
        loop {
            let event = match self.queue.pop()? {
                Item::Failed(error) => return Some(Err(error)),
                Item::Event(event) => event,
                Item::States(states) => {
                    let changed = states.into_iter();
                    let changed = changed.filter(|(name, state)| self.set(name, *state));
                    let changed = changed.collect();
                    StateEvent::Resynced { changed }
                }
            };
            match &event {
                StateEvent::Changed { container, state } if !self.set(container, *state) => {}
                _ => return Some(Ok(event)),
            }
        }
    }

    /// Records a state; tells whether it is a different one.
    fn set(&mut self, container: &str, state: State) -> bool {
        self.known.insert(container.to_owned(), state) != Some(state)
    }

    fn failed(&self, detail: &str, error: io::Error) -> Error {
        Error::io(CALL, detail, error).at(&self.lxcpath)
    }
}

/// Readable when there may be an event, also for a killed monitor.
impl AsFd for StateEvents {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.queue.as_fd()
    }
}

impl fmt::Debug for StateEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateEvents")
            .field("lxcpath", &self.lxcpath)
            .field("states", &self.known)
            .finish_non_exhaustive()
    }
}
