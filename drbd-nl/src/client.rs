//! The handle to DRBD: [`Drbd`].

use crate::dump::{self, Depth};
use crate::error::{ALL_RESOURCES, Error, ErrorKind, Result};
use crate::events::{Filter, RawEvents};
use crate::exchange::{Exchange, Failure, Promise};
use crate::family::{self, Family};
use crate::model::{PeerDeviceRef, ResourceName, State, TimeoutType};
use crate::op::Operation;
use crate::outcome::{self, Outcome, Report};
use crate::run;
use crate::socket::{Connector, Deadline, Kernel, Transport};
use crate::trace;
use crate::watch::Watcher;
use crate::workers::Workers;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// DRBD on this machine, by generic netlink. No process is ever started.
///
/// The kernel carries out one DRBD request at a time, inside the system call
/// that sends it, and that call can take long. So every request here runs on a
/// thread of its own, and the caller waits for it up to the deadline. A request
/// that takes longer is left behind; its thread ends when the kernel returns.
/// Threads that have finished are reused, and so is the socket of a snapshot.
/// With no limit ([`Duration::MAX`]) the caller makes the system call itself,
/// without a thread.
///
/// Clones are cheap, and share the idle thread and the socket.
///
/// # Examples
/// ```no_run
/// use drbd_nl::Drbd;
/// use std::time::Duration;
///
/// let drbd = Drbd::open()?;
/// for resource in drbd.snapshot(Duration::from_secs(5))?.resources {
///     println!("{} is {}", resource.name, resource.role);
/// }
/// # Ok::<(), drbd_nl::Error>(())
/// ```
#[derive(Debug)]
pub struct Drbd<C: Connector = Kernel> {
    connector: Arc<C>,
    family: Family,
    queries: Arc<Workers>,
    /// Apart from the queries, because a change may be what ends their hang.
    changes: Arc<Workers>,
    reader: Reader<C::Transport>,
}

/// The socket of the last snapshot; `None` while a snapshot uses it. It stays
/// in the event group. The next snapshot skips the old events, or replaces the
/// socket if they have overflowed its buffer.
type Reader<T> = Arc<Mutex<Option<T>>>;

// Not derived: the connector need not be `Clone`.
impl<C: Connector> Clone for Drbd<C> {
    fn clone(&self) -> Self {
        Self {
            connector: Arc::clone(&self.connector),
            family: self.family.clone(),
            queries: Arc::clone(&self.queries),
            changes: Arc::clone(&self.changes),
            reader: Arc::clone(&self.reader),
        }
    }
}

impl Drbd {
    /// Looks the family up.
    ///
    /// # Errors
    /// [`ErrorKind::ModuleNotLoaded`] when there is no DRBD in the kernel;
    /// [`ErrorKind::Unsupported`] when the running version is not supported by
    /// this crate.
    ///
    /// # Privileges
    /// None to open and to read; changes need them.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// let drbd = drbd_nl::Drbd::open()?;
    /// println!("{}", drbd.family().dialect);
    /// # Ok::<(), drbd_nl::Error>(())
    /// ```
    #[doc(alias = "drbdadm --version")]
    pub fn open() -> Result<Self> {
        Self::with_connector(Kernel)
    }
}

impl<C: Connector> Drbd<C> {
    /// Looks the family up through another connector, for tests.
    ///
    /// # Errors
    /// As [`Drbd::open`].
    pub fn with_connector(connector: C) -> Result<Self> {
        let family = family::find(&connector)?;
        Ok(Self {
            connector: Arc::new(connector),
            family,
            queries: Arc::new(Workers::new(2)),
            changes: Arc::new(Workers::new(64)),
            reader: Reader::default(),
        })
    }

    /// The family that was found.
    #[must_use]
    pub fn family(&self) -> &Family {
        &self.family
    }

    fn connect(&self, op: &str, target: &str) -> Result<C::Transport> {
        self.connector
            .open()
            .map_err(Error::system(op, target, "socket"))
    }

    /// The raw stream of events. It begins with the present state.
    ///
    /// # Errors
    /// When a socket cannot be had, or the group cannot be joined.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::{Drbd, RawEvent};
    /// use std::time::Duration;
    ///
    /// let mut events = Drbd::open()?.events()?;
    /// while let Some(RawEvent::Event(event)) = events.next_event(Duration::from_secs(2))? {
    ///     println!("{:?} {:?}", event.action, event.kind);
    /// }
    /// # Ok::<(), drbd_nl::Error>(())
    /// ```
    #[doc(alias = "drbdsetup events2 --now")]
    pub fn events(&self) -> Result<RawEvents<C::Transport>> {
        RawEvents::open(&*self.connector, &self.family)
    }

    /// Looks the family up again: its id changes when the module is loaded
    /// again ([`ErrorKind::ModuleNotLoaded`] says that it did). Clones of this
    /// handle are not affected; reopen each of them.
    ///
    /// # Errors
    /// As [`Drbd::open`].
    pub fn reopen(&mut self) -> Result<()> {
        self.family = family::find(&*self.connector)?;
        self.reader = Reader::default();
        Ok(())
    }

    /// A model of the named resources only, kept current by events.
    ///
    /// # Errors
    /// As [`Drbd::watch`].
    pub fn watch_only(
        &self,
        names: impl IntoIterator<Item = ResourceName>,
    ) -> Result<Watcher<C::Transport>> {
        Watcher::open(&*self.connector, &self.family, Filter::only(names))
    }

    /// A model that is kept current by events; waits for the initial state.
    ///
    /// # Errors
    /// As [`Drbd::events`]; [`ErrorKind::Timeout`] when the initial state
    /// did not come within a minute.
    ///
    /// # Examples
    ///
    /// Prints the changes until there has been none for five seconds:
    ///
    /// ```no_run
    /// use drbd_nl::{Drbd, Update};
    /// use std::time::Duration;
    ///
    /// let mut watcher = Drbd::open()?.watch()?;
    /// while let Some(update) = watcher.next_update(Duration::from_secs(5))? {
    ///     let (Update::Changed(changes) | Update::Resynced(changes)) = update else { continue };
    ///     for change in changes {
    ///         println!("{change}");
    ///     }
    /// }
    /// # Ok::<(), drbd_nl::Error>(())
    /// ```
    #[doc(alias = "drbdsetup events2")]
    pub fn watch(&self) -> Result<Watcher<C::Transport>> {
        Watcher::open(&*self.connector, &self.family, Filter::default())
    }
}

impl<C: Connector + Send + Sync + 'static> Drbd<C>
where
    C::Transport: Send + 'static,
{
    /// Reads everything: resources, devices, connections, peer devices,
    /// paths, with settings and statistics.
    ///
    /// Blocks up to `timeout`. Several dumps make one state; see
    /// [`State::consistent`].
    ///
    /// # Errors
    /// [`ErrorKind::Timeout`], [`ErrorKind::ModuleNotLoaded`],
    /// [`ErrorKind::Malformed`], [`ErrorKind::Os`].
    ///
    /// # Privileges
    /// None; without CAP_SYS_ADMIN there are no secrets.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::Drbd;
    /// use std::time::Duration;
    ///
    /// for resource in Drbd::open()?.snapshot(Duration::from_secs(10))?.resources {
    ///     println!("{} role:{}", resource.name, resource.role);
    ///     for device in &resource.devices {
    ///         println!("  volume:{} disk:{}", device.volume, device.disk_state);
    ///     }
    /// }
    /// # Ok::<(), drbd_nl::Error>(())
    /// ```
    #[doc(
        alias = "drbdsetup status",
        alias = "drbdsetup show",
        alias = "drbdadm status"
    )]
    pub fn snapshot(&self, timeout: Duration) -> Result<State> {
        let state = self.read_state(timeout);
        trace::query("snapshot", || ALL_RESOURCES.to_owned(), &state);
        state
    }

    fn read_state(&self, timeout: Duration) -> Result<State> {
        let names = || ("snapshot".to_owned(), ALL_RESOURCES.to_owned());
        let reader = Arc::clone(&self.reader);
        let worker = self.worker(
            &self.queries,
            timeout,
            names(),
            move |connector, family, deadline| {
                snapshot(&*connector, &family, &reader, deadline, names())
            },
        );
        match worker? {
            Some(Ok(state)) => Ok(state),
            Some(Err(Failure::Error(error))) => Err(error),
            Some(Err(Failure::Disturbed | Failure::NoAnswer)) | None => Err(Error::local(
                "snapshot",
                ALL_RESOURCES,
                ErrorKind::Timeout,
                format!("no complete answer within {timeout:?}"),
            )),
        }
    }

    /// Runs an operation.
    ///
    /// Blocks up to `timeout`; if the kernel takes longer, the result is
    /// [`Outcome::Unknown`]. A request that DRBD refuses because of a transient
    /// state is tried again until then.
    ///
    /// # Errors
    /// When DRBD refuses, with its code and texts; see [`ErrorKind`].
    ///
    /// # Privileges
    /// CAP_NET_ADMIN and CAP_SYS_ADMIN.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::{Drbd, Minor, Operation, Outcome};
    /// use std::time::Duration;
    ///
    /// let resume = Operation::ResumeIo { minor: Minor(0) };
    /// match Drbd::open()?.run(&resume, Duration::from_secs(30))? {
    ///     Outcome::Done | Outcome::AlreadyThere => println!("I/O is not suspended"),
    ///     Outcome::Unknown => println!("no answer; read the state before you go on"),
    /// }
    /// # Ok::<(), drbd_nl::Error>(())
    /// ```
    #[doc(alias = "drbdsetup")]
    pub fn run(&self, operation: &Operation, timeout: Duration) -> Result<Outcome> {
        self.run_reported(operation, timeout)
            .map(|report| report.outcome)
    }

    /// Like [`Drbd::run`], with the texts that DRBD sent along with the
    /// success.
    ///
    /// # Errors
    /// As [`Drbd::run`].
    pub fn run_reported(&self, operation: &Operation, timeout: Duration) -> Result<Report> {
        let report = self.request(operation, timeout);
        let outcome = report.as_ref().ok().map(|report| report.outcome);
        outcome::remember(outcome, || {
            (operation.name().to_owned(), operation.target())
        });
        trace::change(operation, &report);
        report
    }

    fn request(&self, operation: &Operation, timeout: Duration) -> Result<Report> {
        let names = || (operation.name().to_owned(), operation.target());
        let promise = Arc::new(Promise::default());
        let shared = Arc::clone(&promise);
        let task = operation.clone();
        let labels = names();
        let transport = self.connect(&labels.0, &labels.1)?;
        let worker = self.worker(
            &self.changes,
            timeout,
            names(),
            move |_, family, deadline| {
                let mut exchange = Exchange::new(transport, family, deadline, labels, shared);
                run::run(&mut exchange, &task)
            },
        );
        match worker? {
            Some(Ok(report)) => Ok(report),
            Some(Err(Failure::Error(error))) => Err(error),
            // No request that changes something was sent, so the outcome is
            // known.
            Some(Err(_)) | None if promise.abandon() => Err(Error::local(
                operation.name(),
                operation.target(),
                ErrorKind::Timeout,
                format!("nothing could be sent within {timeout:?}"),
            )),
            Some(Err(_)) | None => Ok(Report {
                outcome: Outcome::Unknown,
                info: Vec::new(),
            }),
        }
    }

    /// Tells which timeout of drbd.conf's `startup` section to use when waiting
    /// for the peer. It depends on how the device was taken down.
    ///
    /// # Errors
    /// As [`Drbd::run`]; [`ErrorKind::Timeout`] when there was no answer.
    ///
    /// # Privileges
    /// CAP_NET_ADMIN and CAP_SYS_ADMIN.
    pub fn timeout_type(
        &self,
        peer_device: &PeerDeviceRef,
        timeout: Duration,
    ) -> Result<TimeoutType> {
        let kind = self.read_timeout_type(peer_device, timeout);
        trace::query("get-timeout-type", || peer_device.to_string(), &kind);
        kind
    }

    fn read_timeout_type(
        &self,
        peer_device: &PeerDeviceRef,
        timeout: Duration,
    ) -> Result<TimeoutType> {
        let names = || ("get-timeout-type".to_owned(), peer_device.to_string());
        let (task, labels) = (peer_device.clone(), names());
        let transport = self.connect(&labels.0, &labels.1)?;
        let worker = self.worker(
            &self.queries,
            timeout,
            names(),
            move |_, family, deadline| {
                let mut exchange =
                    Exchange::new(transport, family, deadline, labels, Arc::default());
                run::timeout_type(&mut exchange, &task)
            },
        );
        match worker? {
            Some(Ok(kind)) => Ok(kind),
            Some(Err(Failure::Error(error))) => Err(error),
            Some(Err(_)) | None => {
                let (op, target) = names();
                let text = format!("no answer within {timeout:?}");
                Err(Error::local(op, target, ErrorKind::Timeout, text))
            }
        }
    }

    /// Makes this node Primary: [`Operation::Primary`].
    ///
    /// # Errors
    /// As [`Drbd::run`]; [`ErrorKind::NoCurrentData`], [`ErrorKind::PeerIsPrimary`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::{Drbd, ErrorKind, ResourceName};
    /// use std::time::Duration;
    ///
    /// let r0 = ResourceName::new("r0")?;
    /// match Drbd::open()?.primary(&r0, Duration::from_secs(30)) {
    ///     Err(error) if error.kind() == ErrorKind::PeerIsPrimary => println!("the peer is Primary"),
    ///     outcome => outcome?.done()?,
    /// }
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[doc(
        alias = "drbdsetup primary",
        alias = "drbdadm primary",
        alias = "promote"
    )]
    pub fn primary(&self, resource: &ResourceName, timeout: Duration) -> Result<Outcome> {
        self.run(
            &Operation::Primary {
                resource: resource.clone(),
            },
            timeout,
        )
    }

    /// Makes this node Secondary: [`Operation::Secondary`].
    ///
    /// # Errors
    /// As [`Drbd::run`]; [`ErrorKind::Busy`] while a volume is open.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::{Drbd, ResourceName};
    /// use std::time::Duration;
    ///
    /// let r0 = ResourceName::new("r0")?;
    /// Drbd::open()?.secondary(&r0, Duration::from_secs(30))?.done()?;
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[doc(
        alias = "drbdsetup secondary",
        alias = "drbdadm secondary",
        alias = "demote"
    )]
    pub fn secondary(&self, resource: &ResourceName, timeout: Duration) -> Result<Outcome> {
        self.run(
            &Operation::Secondary {
                resource: resource.clone(),
            },
            timeout,
        )
    }

    /// Takes a resource down: [`Operation::Down`].
    ///
    /// # Errors
    /// As [`Drbd::run`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::{Drbd, ResourceName};
    /// use std::time::Duration;
    ///
    /// let r0 = ResourceName::new("r0")?;
    /// Drbd::open()?.down(&r0, Duration::from_secs(30))?.done()?;
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[doc(alias = "drbdsetup down", alias = "drbdadm down")]
    pub fn down(&self, resource: &ResourceName, timeout: Duration) -> Result<Outcome> {
        self.run(
            &Operation::Down {
                resource: resource.clone(),
            },
            timeout,
        )
    }

    /// Runs `task` on a thread of its own; `None` when it takes longer than the
    /// deadline. Without a deadline no thread is needed.
    fn worker<R: Send + 'static>(
        &self,
        workers: &Workers,
        timeout: Duration,
        (op, target): (String, String),
        task: impl FnOnce(Arc<C>, Family, Deadline) -> R + Send + 'static,
    ) -> Result<Option<R>> {
        let connector = Arc::clone(&self.connector);
        let family = self.family.clone();
        let deadline = Deadline::after(timeout);
        if deadline.never() {
            return Ok(Some(task(connector, family, deadline)));
        }
        let result = workers
            .start(deadline, move || task(connector, family, deadline))
            .map_err(Error::system(&op, &target, "thread"))?;
        // A little longer than the worker's own deadline, so that its answer
        // comes first.
        let more = Duration::from_millis(20);
        let until = deadline.later(more);
        Ok(result.and_then(|result| result.wait(until.left(), until)))
    }
}

/// How often the state is read again when it changed during the read.
const ATTEMPTS: usize = 5;

/// Reads the state until no change was announced during a read. Events come on
/// the socket of the dumps, between their answers. The last attempt does not
/// join the events, so that they cannot disturb it.
fn snapshot<C: Connector>(
    connector: &C,
    family: &Family,
    reader: &Reader<C::Transport>,
    deadline: Deadline,
    names: (String, String),
) -> std::result::Result<State, Failure> {
    let mut last = None;
    let mut kept = lock(reader).take();
    // The attempt on a kept socket is an extra one, because old events can spoil it.
    for attempt in usize::from(kept.is_none())..=ATTEMPTS {
        let watching = attempt < ATTEMPTS;
        let groups = watching.then_some(family.events_group());
        // One socket for each attempt: an attempt that ends early leaves an
        // unread dump behind.
        let transport = match kept.take() {
            Some(transport) => transport,
            None => connector
                .open_member(groups.as_slice())
                .map_err(Error::system(&names.0, &names.1, "socket"))?,
        };
        let (family, names) = (family.clone(), names.clone());
        let mut exchange = Exchange::new(transport, family, deadline, names, Arc::default());
        if watching {
            exchange = exchange.watching();
        }
        match dump::read(&mut exchange, Depth::Full) {
            Ok((mut state, dangling)) => {
                let still = match exchange.moved() {
                    Ok(moved) => !moved,
                    Err(Failure::Disturbed) => false,
                    Err(failure) => return Err(failure),
                };
                state.consistent = watching && still && !dangling;
                if state.consistent {
                    let transport = exchange.into_transport();
                    if transport.is_drained() {
                        *lock(reader) = Some(transport);
                    }
                    return Ok(state);
                }
                last = Some(state);
            }
            Err(Failure::Disturbed) => {}
            Err(failure) => return Err(failure),
        }
        if deadline.passed() {
            break;
        }
    }
    last.ok_or(Failure::Disturbed)
}

fn lock<T>(reader: &Mutex<T>) -> MutexGuard<'_, T> {
    reader.lock().unwrap_or_else(PoisonError::into_inner)
}
