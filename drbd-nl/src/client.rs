//! The handle to DRBD: [`Drbd`].

use crate::error::{ALL_RESOURCES, Error, ErrorKind, Result};
use crate::events::{Filter, RawEvents};
use crate::exchange::{Exchange, Failure};
use crate::family::{self, Family};
use crate::model::{PeerDeviceRef, ResourceName, State, TimeoutType};
use crate::op::Operation;
use crate::outcome::{self, Outcome, Report};
use crate::run;
use crate::socket::{Connector, Deadline, Kernel};
use crate::source::Source;
use crate::tasks::{self, CHANGES, PATIENCE, QUERIES, Reader};
use crate::trace;
use crate::watch::Watcher;
use crate::workers::Workers;
use std::sync::Arc;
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
/// A function that takes a plain `&Drbd` also works on a simulated node, from `FakeCluster::drbd` of the feature `testing`.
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
    pub(crate) connector: Arc<Source<C>>,
    family: Family,
    queries: Arc<Workers>,
    changes: Arc<Workers>,
    pub(crate) reader: Reader<C::Transport>,
}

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

    /// Whether this is the handle of a `FakeCluster`'s node, whose disks are not those of this machine.
    #[must_use]
    pub fn is_fake(&self) -> bool {
        !matches!(*self.connector, Source::Given(_))
    }
}

impl<C: Connector> Drbd<C> {
    /// Looks the family up through another connector, for tests.
    ///
    /// # Errors
    /// As [`Drbd::open`].
    pub fn with_connector(connector: C) -> Result<Self> {
        Self::with_source(Source::Given(connector))
    }

    pub(crate) fn with_source(connector: Source<C>) -> Result<Self> {
        let family = family::find(&connector)?;
        Ok(Self {
            connector: Arc::new(connector),
            family,
            queries: Arc::new(Workers::new(QUERIES)),
            changes: Arc::new(Workers::new(CHANGES)),
            reader: Reader::default(),
        })
    }

    /// The family that was found.
    #[must_use]
    pub fn family(&self) -> &Family {
        &self.family
    }

    pub(crate) fn connect(&self, op: &str, target: &str) -> Result<C::Transport> {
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
        let names = || ("snapshot".to_owned(), ALL_RESOURCES.to_owned());
        let answer = on_worker(&self.queries, timeout, names, self.snapshot_task());
        tasks::snapshot_result(answer, timeout)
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
        let names = || (operation.name().to_owned(), operation.target());
        let promise = Arc::default();
        let task = self.change_task(operation, &promise);
        let answer = task.and_then(|task| on_worker(&self.changes, timeout, names, task));
        tasks::change_result(answer, operation, &promise, timeout)
    }

    /// Brings about what an operation asks for, and returns whether anything has changed. It can be repeated: an object
    /// that is to be removed need not exist.
    ///
    /// DRBD does not tell whether new settings differ from the old ones, so an operation that sets them always counts as
    /// a change. `drbd-conf` compares them.
    ///
    /// # Errors
    /// As [`Drbd::run`]; [`ErrorKind::Unknown`] if the kernel has not answered in time.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::{Drbd, Operation};
    /// use std::time::Duration;
    ///
    /// let down = Operation::Down { resource: "r0".parse()? };
    /// if Drbd::open()?.ensure(&down, Duration::from_secs(30))? {
    ///     println!("r0 was up");
    /// }
    /// # Ok::<(), std::io::Error>(())
    /// ```
    pub fn ensure(&self, operation: &Operation, timeout: Duration) -> Result<bool> {
        outcome::has_changed(operation, self.run(operation, timeout))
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
        let family = self.family.clone();
        let worker = on_worker(&self.queries, timeout, names, move |deadline| {
            let mut exchange = Exchange::new(transport, family, deadline, labels, Arc::default());
            run::timeout_type(&mut exchange, &task)
        });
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
}

/// Runs `task` on a thread of its own; `None` when it takes longer than the deadline. Without a deadline no thread is needed.
fn on_worker<R: Send + 'static>(
    workers: &Workers,
    timeout: Duration,
    names: impl FnOnce() -> (String, String),
    task: impl FnOnce(Deadline) -> R + Send + 'static,
) -> Result<Option<R>> {
    let deadline = Deadline::after(timeout);
    if deadline.never() {
        return Ok(Some(task(deadline)));
    }
    let result = workers
        .start(deadline, move || task(deadline))
        .map_err(|error| {
            let (op, target) = names();
            Error::system(&op, &target, "thread")(error)
        })?;
    let until = deadline.later(PATIENCE);
    Ok(result.and_then(|result| result.wait(until.left(), until)))
}
