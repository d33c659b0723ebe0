//! A container: its state, how to start it, and how to end it.

use std::ffi::OsString;
use std::io::PipeReader;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bounded_read::Limit;

use crate::call::Call;
use crate::client::{Client, NO_TIMEOUT};
use crate::ended::{Ended, NO_ROOTFS, Nothing, outcome, run, unknown, why_not_loaded};
use crate::error::{Error, ErrorKind, Result};
use crate::files::Stamp;
use crate::loaded::Loaded;
use crate::partial::marker;
use crate::path::{ContainerName, LxcPath};
use crate::prepared::PreparedCall;
use crate::rename;
use crate::rootfs::Rootfs;
use crate::state::{Outcome, State};
use crate::sys::Object;
use crate::wire::{self, Edit, Reply, Verb};

/// A defined container of an [`LxcPath`].
///
/// Every call finds the container if it runs, whichever path to the lxcpath it was started with,
/// also if that happened after the handle was opened.
///
/// The handle can be moved to and shared between threads. No call holds a lock while it waits for
/// the container, so one thread can watch the state while another waits for a shutdown. If two
/// changes run at once, liblxc serialises them per container as far as it needs to.
///
/// It holds no descriptor, so its file system can be unmounted while the container is stopped.
/// Dropping it only releases memory: a running container continues.
///
/// # Examples
///
/// ```no_run
/// use std::time::Duration;
/// use lxc_rs::{Container, LxcPath, StartOptions};
///
/// let store = LxcPath::new("/srv/store1/containers")?;
/// let m1 = Container::open(&store, "m1")?;
/// m1.start(&StartOptions::new(), Duration::from_secs(30))?.done()?;
/// println!("{} is {}, init is {:?}", m1.name(), m1.state()?, m1.init_pid()?);
/// m1.shutdown(Duration::from_secs(60))?.done()?;
/// # Ok::<(), lxc_rs::Error>(())
/// ```
#[derive(Debug)]
pub struct Container {
    lxcpath: LxcPath,
    name: ContainerName,
    config: Mutex<Loaded>,
    /// In seconds, see [`Container::set_answer_timeout`].
    answer_timeout: AtomicI32,
    /// Changes in memory that are not in the file. The helper opens the file
    /// and applies them again.
    pub(crate) edits: Vec<Edit>,
    /// The file that was read, with those changes.
    pub(crate) text: Vec<u8>,
    /// Identifies the version of the file that was read.
    pub(crate) stamp: Stamp,
    prepared: Mutex<Option<PreparedCall>>,
    /// Is closed when the future of the async call that has opened this handle is dropped.
    pub(crate) dropped: Option<Arc<PipeReader>>,
}

impl Container {
    /// Opens a defined container, i.e. one with a configuration file.
    ///
    /// Does not fork. If liblxc rejects the configuration, liblxc itself prints
    /// one line on standard error; the reason is in the error.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotDefined`]; [`ErrorKind::PartialCreate`] if a creation
    /// was interrupted (see [`partial`](crate::partial));
    /// [`ErrorKind::ConfigRejected`] with the log line that names the key;
    /// [`ErrorKind::NoPermission`].
    pub fn open<N>(lxcpath: &LxcPath, name: N) -> Result<Self>
    where
        N: TryInto<ContainerName>,
        N::Error: Into<Error>,
    {
        let name = name.try_into().map_err(Into::into)?;
        Self::open_for("open", lxcpath, name)
    }

    pub(crate) fn open_for(
        call: &'static str,
        lxcpath: &LxcPath,
        name: ContainerName,
    ) -> Result<Self> {
        marker::refuse(call, lxcpath, &name)?;
        rename::complete(&lxcpath.container_dir(&name)).map_err(|cause| {
            let error = Error::io(call, "its rename cannot be completed", cause);
            error.on(name.as_str(), lxcpath.as_path())
        })?;
        Self::load(call, lxcpath, name)
    }

    /// Opens a container that may be unfinished.
    pub(crate) fn load(call: &'static str, lxcpath: &LxcPath, name: ContainerName) -> Result<Self> {
        let error = |kind, detail: String| {
            Error::new(kind, call, detail).on(name.as_str(), lxcpath.as_path())
        };
        let file = lxcpath.container_dir(&name).join("config");
        let read = Stamp::of(&file)
            .and_then(|stamp| Ok((stamp, bounded_read::read(&file, Limit::CONFIG)?)));
        let (stamp, text) = read.map_err(|cause| match cause.kind() {
            std::io::ErrorKind::NotFound => error(
                ErrorKind::NotDefined,
                format!("there is no {}", file.display()),
            ),
            std::io::ErrorKind::PermissionDenied => error(
                ErrorKind::NoPermission,
                format!("{} cannot be read", file.display()),
            )
            .os(cause),
            _ => error(ErrorKind::Io, format!("{} cannot be read", file.display())).os(cause),
        })?;
        let object = Object::open(lxcpath.library().clone(), &name.to_c(), lxcpath.c_path());
        let Some(object) = object else {
            return Err(why_not_loaded(call, lxcpath, &name));
        };
        // Read before the configuration: if the file changes in between, a
        // later save notices the difference and refuses, which is safe.
        Ok(Self {
            lxcpath: lxcpath.clone(),
            name,
            config: Mutex::new(Loaded::new(object)),
            answer_timeout: AtomicI32::new(NO_TIMEOUT),
            edits: Vec::new(),
            text,
            stamp,
            prepared: Mutex::default(),
            dropped: None,
        })
    }

    /// Uses `prepared` for the call that it was prepared for. Other calls are not affected.
    #[must_use]
    pub fn with_prepared(mut self, prepared: PreparedCall) -> Self {
        self.prepared = Mutex::new(Some(prepared));
        self
    }

    /// The name.
    #[must_use]
    pub fn name(&self) -> &ContainerName {
        &self.name
    }

    /// Its lxcpath.
    #[must_use]
    pub fn lxcpath(&self) -> &LxcPath {
        &self.lxcpath
    }

    /// Its directory, `<lxcpath>/<name>`.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        self.lxcpath.container_dir(&self.name)
    }

    /// Its configuration file.
    #[must_use]
    pub fn config_file(&self) -> PathBuf {
        self.dir().join("config")
    }

    /// Whether the configuration file (still) exists.
    #[must_use]
    pub fn is_defined(&self) -> bool {
        self.lock().is_defined()
    }

    /// The state. Does not fork.
    ///
    /// If no monitor answers under this handle's path, it reads the kernel's table of sockets to
    /// look for one under another path. [`states`](crate::states) reads it once for all containers.
    ///
    /// If the monitor hangs (stopped, or waiting for a disk), this hangs as
    /// well, unless [`Container::set_answer_timeout`] was called.
    /// [`Container::state_within`] does not hang.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Refused`] if the state is unknown; liblxc's own
    /// `is_running` returns true then.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath};
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// println!("{} is {}", app.name(), app.state()?);
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-info --state")]
    pub fn state(&self) -> Result<State> {
        self.client("state").state()
    }

    /// The state, read in a separate process that is given up at the deadline.
    ///
    /// # Errors
    ///
    /// As [`Container::state`], and [`ErrorKind::Helper`].
    pub fn state_within(&self, deadline: Duration) -> Result<Outcome<State>> {
        let call = self.call("state", Verb::State, deadline);
        match run(&call)? {
            Ended::Reply(Reply::State { state }, _) => {
                self.client("state").parse(&state).map(Outcome::Done)
            }
            ended => outcome(&call, ended),
        }
    }

    /// Any query with a deadline. It runs in a thread of its own, which is
    /// given up at the deadline and ends when the monitor answers or ends. Until then, further queries of this container
    /// wait for that thread instead of starting another one.
    ///
    /// Opens the container again for it, so unsaved changes of this handle are
    /// not seen.
    ///
    /// # Errors
    ///
    /// The errors of the query and of [`Container::open`];
    /// [`ErrorKind::Helper`] if no thread can be started or the query panics.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use lxc_rs::{Container, LxcPath};
    ///
    /// let m1 = Container::open(&LxcPath::new("/srv/store1/containers")?, "m1")?;
    /// let pid = m1.query_within(Duration::from_secs(5), Container::init_pid)?.done()?;
    /// println!("{pid:?}");
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    pub fn query_within<T: Send + 'static>(
        &self,
        deadline: Duration,
        query: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<Outcome<T>> {
        const CALL: &str = "query_within";
        let answer = self.client(CALL).within("query", deadline, |client| {
            query(&Self::open_for(CALL, &client.lxcpath, client.name.clone())?)
        })?;
        Ok(match answer {
            Some(answer) => Outcome::Done(answer),
            None => {
                let call = self.call(CALL, Verb::State, deadline);
                unknown(&call, None, Vec::new())
            }
        })
    }

    /// Limits how long [`Container::state`] of this handle waits for a monitor
    /// that does not answer, rounded up to seconds; `None` removes the limit.
    /// liblxc 6.0 has this limit only for the state; other queries of a running
    /// container still wait, see [`Container::query_within`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unsupported`] with liblxc before 6.0.
    #[doc(alias = "set_timeout")]
    pub fn set_answer_timeout(&self, timeout: Option<Duration>) -> Result<()> {
        const CALL: &str = "set_answer_timeout";
        let seconds = match timeout {
            None => NO_TIMEOUT,
            // liblxc takes zero for no limit as well.
            Some(time) => i32::try_from(time.as_millis().div_ceil(1000).max(1)).unwrap_or(i32::MAX),
        };
        let version = self.lxcpath.liblxc_version();
        if version.major < 6 {
            let detail = format!("needs liblxc 6.0, and this is {version}");
            return Err(self.error(CALL, ErrorKind::Unsupported, detail));
        }
        self.answer_timeout.store(seconds, Ordering::Relaxed);
        Ok(())
    }

    /// Whether the container is up: running, frozen, or changing between the
    /// two.
    ///
    /// # Errors
    ///
    /// As [`Container::state`].
    pub fn is_up(&self) -> Result<bool> {
        self.state().map(State::is_up)
    }

    /// The process id of init, as this process sees it; `None` if the container
    /// does not run. By the time it is used, the number may belong to another
    /// process; use [`Container::init_pidfd`] to avoid that. If the monitor
    /// hangs, this hangs too, like every query of a running container without a
    /// deadline; see [`Container::query_within`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Io`] if the kernel's table of sockets cannot be read.
    pub fn init_pid(&self) -> Result<Option<u32>> {
        self.client("init_pid").init_pid()
    }

    /// A pidfd of init, readable for `poll` when init has ended; `None` if the
    /// container does not run. Waiting costs nothing, and it also notices a
    /// death that no monitor reports.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Io`] with the errno liblxc returned.
    ///
    /// # Kernel support
    ///
    /// 5.3.
    pub fn init_pidfd(&self) -> Result<Option<OwnedFd>> {
        let fd = self.client("init_pidfd").connect()?.0.init_pidfd();
        match fd {
            Ok(fd) => {
                // liblxc does not promise it.
                let flag = nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::FD_CLOEXEC);
                nix::fcntl::fcntl(&fd, flag)
                    .map_err(|error| self.io("init_pidfd", "F_SETFD failed", error.into()))?;
                Ok(Some(fd))
            }
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => Ok(None),
            Err(error) => Err(self.io("init_pidfd", "liblxc gave no descriptor", error)),
        }
    }

    /// The place of the root file system and its driver; `None` if the
    /// configuration does not name it. (The configuration *item* does not
    /// include the driver, so this reads the configuration's text.)
    ///
    /// # Errors
    ///
    /// As [`Container::config_text`].
    pub fn rootfs(&self) -> Result<Option<Rootfs>> {
        Ok(Rootfs::in_config(&self.config_text()?))
    }

    /// Starts the container in the background and waits until its init is
    /// executed. It is always an error if init cannot be executed. If init runs
    /// and ends, even at once, the start has succeeded: [`Container::state`]
    /// tells whether it still runs, and [`Container::start_foreground`] how it
    /// ended.
    ///
    /// The monitor, which runs until the container ends, is a small process of
    /// its own without this program's memory and descriptors. It inherits the
    /// environment, cgroup and mount namespace of the caller.
    ///
    /// Blocks until the start is over, at most a second longer than `deadline`.
    /// A start that takes longer is not undone.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::AlreadyRunning`], whichever path to the lxcpath it was started with;
    /// [`ErrorKind::RootfsMissing`],
    /// [`ErrorKind::BridgeMissing`], [`ErrorKind::PartialCreate`],
    /// [`ErrorKind::WrongDriver`], [`ErrorKind::NotMapped`],
    /// [`ErrorKind::ConfigRejected`] for an item of the options,
    /// [`ErrorKind::NoPermission`], or [`ErrorKind::Refused`]; each with
    /// liblxc's log.
    ///
    /// # Privileges
    ///
    /// Root, or the requirements of liblxc for unprivileged containers.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath, StartOptions};
    /// use std::time::Duration;
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// app.start(&StartOptions::new(), Duration::from_secs(60))?.done()?;
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-start")]
    #[doc(alias = "daemonize")]
    pub fn start(&self, options: &StartOptions, deadline: Duration) -> Result<Outcome> {
        self.check_start("start", options)?;
        let lock = self.lock_start("start", deadline)?;
        let mut call = self.call(
            "start",
            Verb::Start {
                launch: options.launch(),
            },
            lock.left,
        );
        call.edits.extend(options.edits.iter().cloned());
        self.outcome(&call, run(&call)?)
    }

    /// Refuses a start on the host's own root file system, or on one whose
    /// owner has no id in the container.
    pub(crate) fn check_start(&self, call: &'static str, options: &StartOptions) -> Result<()> {
        marker::refuse(call, &self.lxcpath, &self.name)?;
        let names_rootfs =
            |edit: &Edit| matches!(edit, Edit::Set { key, .. } if key == b"lxc.rootfs.path");
        if !options.host_rootfs
            && !options.edits.iter().any(names_rootfs)
            && self.rootfs()?.is_none()
        {
            return Err(self.error(call, ErrorKind::RootfsMissing, NO_ROOTFS));
        }
        self.refuse_ignored(call, &options.edits)?;
        if !options.ignored_rootfs_options
            && !options.edits.iter().any(names_rootfs)
            && let Some(ignored) = self.ignored_rootfs_options()?
        {
            let detail = format!(
                "liblxc ignores its lxc.rootfs.options ({}) for the driver btrfs: take the line out, \
                 and mount the file system with them",
                ignored.to_string_lossy()
            );
            return Err(self.error(call, ErrorKind::WrongDriver, detail));
        }
        if !options.foreign_rootfs
            && let Some(detail) = self.foreign_rootfs()
        {
            return Err(self.error(call, ErrorKind::NotMapped, detail));
        }
        self.admit_mapped_root(call)
    }

    /// Sends init its halt signal (`lxc.signal.halt`) and waits until the
    /// container and its monitor have ended, so that the file system can be
    /// unmounted.
    ///
    /// An init that was just started may not handle the signal yet, so it is
    /// sent again when init is ready. If init ignores it, the result at the
    /// deadline is [`Outcome::Unknown`]; use [`Container::stop`] then. A frozen
    /// container cannot react, so call [`Container::unfreeze`] first.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`] if it is already stopped; see
    /// [`Container::start`] for the others.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath};
    /// use std::time::Duration;
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// app.shutdown(Duration::from_secs(60))?.done()?;
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-stop --nokill")]
    pub fn shutdown(&self, deadline: Duration) -> Result<Outcome> {
        self.simple("shutdown", Verb::Shutdown, deadline)
    }

    /// Kills the container and waits until it and its monitor have ended.
    ///
    /// # Errors
    ///
    /// As [`Container::shutdown`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath};
    /// use std::time::Duration;
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// app.stop(Duration::from_secs(30))?.done()?;
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-stop", alias = "lxc-stop --kill")]
    pub fn stop(&self, deadline: Duration) -> Result<Outcome> {
        self.simple("stop", Verb::Stop, deadline)
    }

    /// Waits until the container is in `state`; false if it is in another state
    /// at the deadline. Zero means no waiting (liblxc's own wait would block
    /// for ever).
    ///
    /// Reads the state at least once, even if a very busy machine needs longer
    /// than the deadline to start the query. The monitor has until the deadline
    /// to answer, plus at most two seconds; with a deadline of zero, ten seconds.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Timeout`] if the monitor does not answer in that time;
    /// [`ErrorKind::Helper`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath, State};
    /// use std::time::Duration;
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// if app.wait(State::Stopped, Duration::from_secs(60))? {
    ///     println!("app has stopped");
    /// }
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-wait")]
    pub fn wait(&self, state: State, deadline: Duration) -> Result<bool> {
        let verb = Verb::Wait {
            state: state.as_str().as_bytes().to_vec(),
        };
        self.ask(&self.call("wait", verb, deadline))
    }

    /// Waits until nothing of the container is left: state stopped, monitor
    /// process ended (it keeps the file system busy longer than init does), and
    /// no process in its cgroups. False if something is left at the deadline.
    ///
    /// [`Container::shutdown`] and [`Container::stop`] include this; use it for
    /// a container that was ended in another way. It checks at least once, like
    /// [`Container::wait`].
    ///
    /// # Errors
    ///
    /// As [`Container::wait`].
    pub fn wait_gone(&self, deadline: Duration) -> Result<bool> {
        self.ask(&self.call("wait_gone", Verb::WaitGone, deadline))
    }

    /// True, or false with a known state; an unknown state is an error.
    fn ask(&self, call: &Call<'_>) -> Result<bool> {
        match self.outcome::<()>(call, run(call)?)? {
            Outcome::Done(()) => Ok(true),
            Outcome::Unknown(unknown) if unknown.last_state.is_some() => Ok(false),
            unknown => unknown.done().map(|()| true),
        }
    }

    /// Suspends all processes of the container.
    ///
    /// A process that waits in the kernel, as for a FUSE daemon that is frozen
    /// already, can prevent that for ever. After [`Outcome::Unknown`] the others
    /// stay suspended, so call [`Container::unfreeze`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`], [`ErrorKind::Refused`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath};
    /// use std::time::Duration;
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// app.freeze(Duration::from_secs(30))?.done()?;
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-freeze")]
    pub fn freeze(&self, deadline: Duration) -> Result<Outcome> {
        self.simple("freeze", Verb::Freeze, deadline)
    }

    /// Resumes a frozen container, also one whose freeze has not finished.
    /// [`Outcome::Done`] means that neither its monitor nor its cgroup
    /// `lxc.payload.NAME` shows a freeze any more.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`] (liblxc reports success then),
    /// [`ErrorKind::Refused`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath};
    /// use std::time::Duration;
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// app.unfreeze(Duration::from_secs(30))?.done()?;
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-unfreeze")]
    pub fn unfreeze(&self, deadline: Duration) -> Result<Outcome> {
        self.simple("unfreeze", Verb::Unfreeze, deadline)
    }

    pub(crate) fn simple(
        &self,
        name: &'static str,
        verb: Verb,
        deadline: Duration,
    ) -> Result<Outcome> {
        let call = self.call(name, verb, deadline);
        self.outcome(&call, run(&call)?)
    }

    pub(crate) fn call(&self, name: &'static str, verb: Verb, deadline: Duration) -> Call<'_> {
        Call {
            name,
            lxcpath: &self.lxcpath,
            container: &self.name,
            edits: self.edits.clone(),
            verb,
            deadline,
            prepared: Some(&self.prepared),
            dropped: self.dropped.as_ref(),
        }
    }

    pub(crate) fn client(&self, call: &'static str) -> Client {
        Client {
            call,
            lxcpath: self.lxcpath.clone(),
            name: self.name.clone(),
            timeout: self.answer_timeout.load(Ordering::Relaxed),
        }
    }

    /// The outcome of a call without a value.
    pub(crate) fn outcome<T: Nothing>(&self, call: &Call<'_>, ended: Ended) -> Result<Outcome<T>> {
        outcome(call, ended).map_err(|error| self.explain(error))
    }

    /// Finds the reason of liblxc's refusal by checking the facts, because the
    /// log is meant for people.
    pub(crate) fn explain(&self, error: Error) -> Error {
        if error.kind() != ErrorKind::Refused
            || !matches!(error.call(), "start" | "start_foreground")
        {
            return error;
        }
        let findings = self.unmet_needs();
        let mut error = error;
        if let Some((kind, _)) = findings.first() {
            // With these, liblxc has stopped before it ran anything of the container.
            error = error.with_kind(*kind).with_effect(false);
        }
        for (_, detail) in &findings {
            error.add_detail(detail);
        }
        error
    }

    pub(crate) fn error(
        &self,
        call: &'static str,
        kind: ErrorKind,
        detail: impl Into<String>,
    ) -> Error {
        Error::new(kind, call, detail).on(self.name.as_str(), self.lxcpath.as_path())
    }

    pub(crate) fn io(&self, call: &'static str, detail: &str, error: std::io::Error) -> Error {
        Error::io(call, detail, error).on(self.name.as_str(), self.lxcpath.as_path())
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Loaded> {
        // No code panics while holding the lock, and the object belongs to
        // liblxc anyway.
        self.config.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Options of a single start; nothing of them is saved.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct StartOptions {
    argv: Vec<Vec<u8>>,
    lxc_init: bool,
    edits: Vec<Edit>,
    host_rootfs: bool,
    foreign_rootfs: bool,
    ignored_rootfs_options: bool,
    process_defaults: bool,
}

impl StartOptions {
    /// A start as configured.
    pub fn new() -> Self {
        Self::default()
    }

    pub(crate) fn launch(&self) -> wire::Launch {
        wire::Launch {
            argv: self.argv.clone(),
            lxc_init: self.lxc_init,
            host_rootfs: self.host_rootfs,
            process_defaults: self.process_defaults,
        }
    }

    pub(crate) fn edits(&self) -> &[Edit] {
        &self.edits
    }

    /// Runs this program instead of the configured init. An empty list means
    /// the configured one (passed to liblxc, it would end the container at
    /// once).
    pub fn command<A: Into<OsString>>(mut self, argv: impl IntoIterator<Item = A>) -> Self {
        self.argv = argv
            .into_iter()
            .map(|argument| argument.into().into_vec())
            .collect();
        self
    }

    /// Runs the command, or by default that of `lxc.execute.cmd`, under
    /// liblxc's own small init. That init forwards signals, collects orphaned
    /// processes, and ends with the command. A successful start does not mean
    /// that the command could be executed; that happens later.
    #[doc(alias = "lxc-execute")]
    pub fn under_lxc_init(mut self) -> Self {
        self.lxc_init = true;
        self
    }

    /// Allows a start on this machine's root file system, for an application in
    /// namespaces. Otherwise it is refused, because a configuration that was
    /// emptied by a crash looks the same.
    pub fn host_rootfs(mut self) -> Self {
        self.host_rootfs = true;
        self
    }

    /// Allows a start of a container with `lxc.idmap` if the owner of its root
    /// file system has no id in the container, so that the container's root
    /// cannot change it. Otherwise it is refused: usually the files should have
    /// been given to the mapped ids ([`Container::create`] does that).
    pub fn foreign_rootfs(mut self) -> Self {
        self.foreign_rootfs = true;
        self
    }

    /// Allows a start of a container with [`Container::ignored_rootfs_options`].
    /// Otherwise it is refused: with `ro`, for example, the files would be
    /// expected not to change.
    pub fn ignored_rootfs_options(mut self) -> Self {
        self.ignored_rootfs_options = true;
        self
    }

    /// Starts it with fixed settings instead of the caller's: umask 022, normal CPU and I/O priority, all CPUs, an OOM score
    /// adjustment of 0, and the resource limits of a systemd service without settings. `lxc.prlimit.*` and
    /// `lxc.proc.*` override them. Without `CAP_SYS_RESOURCE` and `CAP_SYS_NICE`, what the caller has lowered may stay so.
    pub fn process_defaults(mut self) -> Self {
        self.process_defaults = true;
        self
    }

    /// Adds a variable to the environment of init.
    pub fn env(self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        let mut entry = name.into();
        entry.push("=");
        entry.push(value.into());
        self.config("lxc.environment", entry)
    }

    /// Sets a configuration item; for a list, adds an entry.
    pub fn config(mut self, key: impl Into<String>, value: impl Into<OsString>) -> Self {
        let key = key.into().into_bytes();
        self.edits.push(Edit::Set {
            key,
            value: value.into().into_vec(),
        });
        self
    }
}
