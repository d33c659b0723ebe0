//! Containers for programs that use tokio.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Duration;

use bounded_workers::{Claim, Workers};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::unix::pipe::{Receiver, Sender};

use crate::{
    AttachChild, AttachCommand, AttachOutput, CloneOptions, Container, ContainerName, CreateSpec,
    Error, ErrorKind, LxcPath, Outcome, Pipes, RestoreOptions, Result, Snapshot, SnapshotOptions,
    StartOptions, State, Stats,
};

static CHANGES: LazyLock<Workers<Change>> = LazyLock::new(|| Workers::new(64));
/// Each has about a dozen descriptors, and the usual limit is 1024.
static COMMANDS: LazyLock<Workers> = LazyLock::new(|| Workers::new(48));
/// Queries and waits. They have workers of their own, because they may wait for a change.
static OTHERS: LazyLock<Workers> = LazyLock::new(|| Workers::new(128));

/// The name of a container, with the calls of [`Container`] as futures. It needs a tokio runtime with I/O and time.
///
/// Each call opens the container, which therefore need not exist yet. Clones are cheap.
///
/// # Dropping a future
///
/// A call that has not started never starts. Otherwise:
///
/// | call | what happens |
/// |---|---|
/// | a wait | it ends |
/// | `attach_run`, `attach_piped` | the command is killed, with all its processes |
/// | `freeze` | it ends as at its deadline: the container may stay frozen |
/// | any other change, and a query | it runs to its end or its deadline |
///
/// The changes of a container run in the order of their calls, on all handles, and so do dropped ones. There are two
/// exceptions: `stop` and `unfreeze` wait only for dropped changes and have workers of their own, and neither they nor
/// `ensure_destroyed` wait for a shutdown or reboot. So a call can be repeated at once, and finds the first one's work
/// either complete or undone.
/// If it is complete, `create` and `start` report
/// [`ErrorKind::AlreadyDefined`] and [`ErrorKind::AlreadyRunning`] as usual, and the `ensure` calls return `false`.
///
/// The process runs at most 64 changes, 48 `attach_run` and 128 other calls at once, including dropped ones. The time that a call waits
/// for its turn is part of its deadline; if that passes, it fails with [`ErrorKind::Timeout`] and has changed nothing. A
/// runtime that is dropped waits for the calls that still run.
///
/// # Examples
///
/// ```no_run
/// use lxc_rs::{AsyncContainer, AttachCommand, LxcPath, StartOptions};
/// use std::time::Duration;
///
/// # async fn example() -> Result<(), lxc_rs::Error> {
/// let web = AsyncContainer::new(&LxcPath::new("/srv/store1/containers")?, "web".parse()?);
/// web.ensure_running(&StartOptions::new(), Duration::from_secs(60)).await?;
/// let uptime = web.attach_run(&AttachCommand::new("uptime"), Duration::from_secs(10)).await?.done()?;
/// print!("{}", String::from_utf8_lossy(&uptime.stdout));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct AsyncContainer {
    lxcpath: LxcPath,
    name: ContainerName,
}

/// Defines the async forms of methods of [`Container`]. `$queue` runs them, and their arguments are cloned for it.
macro_rules! async_forms {
    ($($queue:ident $name:ident($($argument:ident: $type:ty),*) -> $value:ty;)*) => {$(
        #[doc = concat!("As [`Container::", stringify!($name), "`].\n\n# Errors\n\nAs that, and [`Container::open`].")]
        pub async fn $name(&self, $($argument: $type,)* deadline: Duration) -> Result<$value> {
            $(let $argument = $argument.to_owned();)*
            let work = move |container: Container, left| container.$name($(&$argument,)* left);
            self.on_container(Queue::$queue, stringify!($name), deadline, work).await
        }
    )*};
}

enum Queue {
    Change,
    /// It waits for the container's init, which may never react.
    Halt,
    /// It may be what another change waits for.
    Urgent,
    Destroy,
    /// With the directory of the clone.
    Clone(PathBuf),
    Command,
    Other,
}

/// A change of the container in this directory.
struct Change(PathBuf, Queue);

impl Claim for Change {
    fn waits_for(&self, earlier: &Self, is_dropped: bool) -> bool {
        let is_same = self.0 == earlier.0;
        match (&self.1, &earlier.1) {
            (Queue::Urgent | Queue::Destroy, Queue::Halt) => false,
            (Queue::Urgent, _) => is_same && is_dropped,
            (Queue::Clone(own), Queue::Clone(other)) => {
                own == other || *own == earlier.0 || *other == self.0
            }
            (Queue::Clone(own), _) => is_same || *own == earlier.0,
            (_, Queue::Clone(other)) => is_same || *other == self.0,
            _ => is_same,
        }
    }

    fn is_urgent(&self) -> bool {
        matches!(self.1, Queue::Urgent)
    }
}

impl AsyncContainer {
    /// Touches nothing.
    #[must_use]
    pub fn new(lxcpath: &LxcPath, name: ContainerName) -> Self {
        let lxcpath = lxcpath.clone();
        Self { lxcpath, name }
    }

    /// The name.
    #[must_use]
    pub fn name(&self) -> &ContainerName {
        &self.name
    }

    /// Its directory, `<lxcpath>/<name>`.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        self.lxcpath.container_dir(&self.name)
    }

    /// As [`Container::create`].
    ///
    /// # Errors
    ///
    /// As that.
    pub async fn create(
        lxcpath: &LxcPath,
        spec: CreateSpec<'static>,
        deadline: Duration,
    ) -> Result<Outcome<Self>> {
        let new = Self::new(lxcpath, spec.name.clone());
        let work = |new: Self, left| Ok(Container::create(&new.lxcpath, spec, left)?.map(|_| new));
        new.on_worker(Queue::Change, "create", deadline, work).await
    }

    /// As [`Container::ensure_created`].
    ///
    /// # Errors
    ///
    /// As that.
    pub async fn ensure_created(
        lxcpath: &LxcPath,
        spec: CreateSpec<'static>,
        deadline: Duration,
    ) -> Result<bool> {
        let new = Self::new(lxcpath, spec.name.clone());
        let work = |new: Self, left| Container::ensure_created(&new.lxcpath, spec, left);
        new.on_worker(Queue::Change, "create", deadline, work).await
    }

    async_forms! {
        Change start(options: &StartOptions) -> Outcome;
        Halt shutdown() -> Outcome;
        Urgent stop() -> Outcome;
        Halt reboot() -> Outcome;
        Change freeze() -> Outcome;
        Urgent unfreeze() -> Outcome;
        Change snapshot(options: &SnapshotOptions) -> Outcome<Snapshot>;
        Change restore_snapshot(snapshot: &str, options: &RestoreOptions) -> Outcome;
        Change destroy_snapshot(snapshot: &str) -> Outcome;
        Change destroy() -> Outcome;
        Change destroy_with_snapshots() -> Outcome;
        Change ensure_running(options: &StartOptions) -> bool;
        Halt ensure_stopped() -> bool;
        Change ensure_snapshot(options: &SnapshotOptions) -> bool;
        Other wait_gone() -> bool;
        Command attach_run(command: &AttachCommand) -> Outcome<AttachOutput>;
    }

    /// As [`Container::clone_to`].
    ///
    /// # Errors
    ///
    /// As that, and [`Container::open`].
    pub async fn clone_to(
        &self,
        name: ContainerName,
        options: &CloneOptions,
        deadline: Duration,
    ) -> Result<Outcome<Self>> {
        let lxcpath = options.lxcpath.as_ref().unwrap_or(&self.lxcpath);
        let (options, queue) = (options.clone(), Queue::Clone(lxcpath.container_dir(&name)));
        let work = move |original: Container, left| original.clone_to(name, &options, left);
        let cloned = self.on_container(queue, "clone", deadline, work);
        Ok((cloned.await?).map(|clone| Self::new(clone.lxcpath(), clone.name().clone())))
    }

    /// As [`Container::ensure_destroyed`].
    ///
    /// # Errors
    ///
    /// As that.
    pub async fn ensure_destroyed(&self, deadline: Duration) -> Result<bool> {
        let work = |it: Self, left| Container::ensure_destroyed(&it.lxcpath, &it.name, left);
        self.on_worker(Queue::Destroy, "destroy", deadline, work)
            .await
    }

    /// Makes any other change, such as [`Container::rename`]. `work` gets what is left of the deadline.
    ///
    /// # Errors
    ///
    /// Those of `work` and of [`Container::open`].
    pub async fn change<T: Send + 'static>(
        &self,
        deadline: Duration,
        work: impl FnOnce(Container, Duration) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let work = |it: Self, left| work(it.open("change")?, left);
        self.on_worker(Queue::Change, "change", deadline, work)
            .await
    }

    /// Makes any query, such as [`Container::config_item`].
    ///
    /// # Errors
    ///
    /// As [`Container::query_within`]; [`ErrorKind::Timeout`] at the deadline.
    pub async fn query<T: Send + 'static>(
        &self,
        deadline: Duration,
        query: impl FnOnce(&Container) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let work = |it: Self, left| it.open("query")?.query_within(left, query)?.done();
        self.on_worker(Queue::Other, "query", deadline, work).await
    }

    /// As [`Container::state`].
    ///
    /// # Errors
    ///
    /// As [`AsyncContainer::query`].
    pub async fn state(&self, deadline: Duration) -> Result<State> {
        self.query(deadline, Container::state).await
    }

    /// As [`Container::stats`].
    ///
    /// # Errors
    ///
    /// As [`AsyncContainer::query`].
    pub async fn stats(&self, deadline: Duration) -> Result<Stats> {
        self.query(deadline, Container::stats).await
    }

    /// As [`Container::wait`].
    ///
    /// # Errors
    ///
    /// As that, and [`Container::open`].
    pub async fn wait(&self, state: State, deadline: Duration) -> Result<bool> {
        let work = move |container: Container, left| container.wait(state, left);
        self.on_container(Queue::Other, "wait", deadline, work)
            .await
    }

    /// As [`Container::attach_piped`], with async pipes. [`AttachChild::wait_async`] waits for the command, and neither needs a worker.
    ///
    /// # Errors
    ///
    /// As that, and [`Container::open`].
    pub async fn attach_piped(
        &self,
        command: &AttachCommand,
        deadline: Duration,
    ) -> Result<(AttachChild, Pipes<Sender, Receiver>)> {
        let command = command.clone();
        let work = move |container: Container, left| {
            let (child, pipes) = container.attach_piped(&command, left)?;
            Ok((KilledIfDropped(Some(child.clone())), child, pipes))
        };
        let (mut guard, child, pipes) = self
            .on_container(Queue::Other, "attach", deadline, work)
            .await?;
        let failed = |error| child.io("cannot register with tokio", error).after_change();
        let pipes = Pipes {
            stdin: Sender::from_owned_fd(pipes.stdin.into()).map_err(failed)?,
            stdout: Receiver::from_owned_fd(pipes.stdout.into()).map_err(failed)?,
            stderr: Receiver::from_owned_fd(pipes.stderr.into()).map_err(failed)?,
        };
        guard.0 = None;
        Ok((child, pipes))
    }

    fn open(self, call: &'static str) -> Result<Container> {
        Container::open_for(call, &self.lxcpath, self.name)
    }

    /// The container's waits and commands end when the future is dropped, so `work` must not return it.
    async fn on_container<T: Send + 'static>(
        &self,
        queue: Queue,
        call: &'static str,
        deadline: Duration,
        work: impl FnOnce(Container, Duration) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        // The worker makes the pipe, so that a call that waits for its turn has no descriptor.
        let (to_future, _closed_with_this_future) = mpsc::channel();
        let work = move |it: Self, left| {
            let pipe =
                io::pipe().map_err(|error| it.error(ErrorKind::Io, call, "no pipe").os(error));
            let (dropped, writer) = pipe?;
            drop(to_future.send(writer));
            let mut container = it.open(call)?;
            container.dropped = Some(Arc::new(dropped));
            work(container, left)
        };
        self.on_worker(queue, call, deadline, work).await
    }

    async fn on_worker<T: Send + 'static>(
        &self,
        queue: Queue,
        call: &'static str,
        deadline: Duration,
        work: impl FnOnce(Self, Duration) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let own = self.clone();
        let work = |left| work(own, left);
        let answer = match queue {
            Queue::Command => COMMANDS.run((), deadline, work).await,
            Queue::Other => OTHERS.run((), deadline, work).await,
            change => {
                CHANGES
                    .run(Change(self.dir(), change), deadline, work)
                    .await
            }
        };
        let detail = "earlier calls have not ended by the deadline; this one was not started";
        answer.unwrap_or_else(|| Err(self.error(ErrorKind::Timeout, call, detail)))
    }

    fn error(&self, kind: ErrorKind, call: &'static str, detail: &str) -> Error {
        Error::new(kind, call, detail).on(self.name.as_str(), self.lxcpath.as_path())
    }
}

/// A command that nobody has been told of.
struct KilledIfDropped(Option<AttachChild>);

impl Drop for KilledIfDropped {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.0.take().map(|child| child.kill());
    }
}

impl AttachChild {
    /// Waits until the command has ended. If the future is dropped, the command continues, and this can be called again.
    ///
    /// # Errors
    ///
    /// As [`AttachChild::wait`].
    pub async fn wait_async(&self) -> Result<ExitStatus> {
        let failed = |error| self.io("cannot wait for the command", error);
        let fd = register(self).map_err(failed)?;
        drop(fd.readable().await.map_err(failed)?);
        self.status()
    }
}

/// tokio gets a duplicate of the descriptor, so that nothing else can close it.
pub(crate) fn register(source: &impl AsFd) -> io::Result<AsyncFd<OwnedFd>> {
    #[allow(
        deprecated,
        reason = "an `OwnedFd` keeps what the unsafe successor asks for, which is also too new"
    )]
    AsyncFd::with_interest(source.as_fd().try_clone_to_owned()?, Interest::READABLE)
}
