//! Freezes containers so that they are thawed even if this process is killed.
//!
//! The kernel keeps a cgroup frozen indefinitely. A run therefore records the containers in a locked
//! file below /run before freezing them. Whoever gets the lock and finds names in the file knows
//! that their owner died, and thaws them: either the helper process, which waits for a pipe from
//! the owner to close, or any later run.

use std::ffi::OsString;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use bounded_read::Limit;
use lxc_rs::{Container, ErrorKind, LxcPath, State};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use node_ops::{files, shown};
use serde::{Deserialize, Serialize};

use crate::error::{At, Error, Result, ensure, error};
use crate::event::{Event, Observer};

/// What a snapshot of several subvolumes lacks if its container was not frozen.
pub(crate) const NOT_ONE_MOMENT: &str =
    "the consistency between its subvolumes, because the container ran during the snapshot";
/// How long a container may take to freeze, by default.
pub(crate) const FREEZE_TIMEOUT: Duration = Duration::from_secs(5);
/// Tells the helper that nothing is frozen any more.
const DONE: &[u8] = b"done";
const LOCK_FILE: &str = "/run/ha-failover/backup-frozen";
/// The maximum time to thaw a container of a killed run.
const THAW_TIMEOUT: Duration = Duration::from_secs(30);

/// A container that is, or may be, frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FrozenContainer {
    lxcpath: PathBuf,
    container: String,
}

impl FrozenContainer {
    fn thaw(&self) -> Result<bool> {
        // The store may have moved to another node since.
        if !self.lxcpath.is_dir() {
            return Ok(false);
        }
        let lxcpath = LxcPath::new(&self.lxcpath)?;
        match Container::open(&lxcpath, self.container.as_str()) {
            Ok(container) => Ok(thaw(&container, THAW_TIMEOUT)?),
            Err(error) if error.kind() == ErrorKind::NotDefined => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// Thaws the containers that a killed snapshot run left frozen. Leaves a live run alone.
///
/// Every snapshot does this first. Call it when your program starts to shorten the outage.
///
/// # Errors
///
/// `Lxc` if a container cannot be thawed; the next call retries it.
///
/// # Examples
///
/// ```no_run
/// use ha_backup::thaw_abandoned;
///
/// thaw_abandoned(&mut ())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn thaw_abandoned(observer: &mut dyn Observer) -> Result<()> {
    let path = Path::new(LOCK_FILE);
    if path.metadata().is_err() {
        return Ok(());
    }
    match Flock::lock(files::open(path)?, FlockArg::LockExclusiveNonblock) {
        Ok(file) => FreezeLock::new(file).recover(observer),
        Err(_) => Ok(()),
    }
}

/// Runs the helper process that `SnapshotOptions::thaw_helper` starts.
///
/// Pass the process's standard input and output, and exit afterwards. The helper leaves its session,
/// blocks termination signals, and thaws the containers if its parent dies.
///
/// # Errors
///
/// As for [`thaw_abandoned`]; `Io` if the parent cannot be reached.
///
/// # Examples
///
/// ```no_run
/// use ha_backup::{SnapshotOptions, run_thaw_helper};
///
/// if std::env::args().nth(1).as_deref() == Some("thaw") {
///     run_thaw_helper(std::io::stdin(), std::io::stdout(), &mut ())?;
///     return Ok(());
/// }
/// let options = SnapshotOptions::default().thaw_helper(["/proc/self/exe", "thaw"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn run_thaw_helper(
    mut input: impl Read,
    mut output: impl Write,
    observer: &mut dyn Observer,
) -> Result<()> {
    // Survive the hangup or ^C that kills the parent.
    let _ = nix::unistd::setsid();
    block_signals()?;
    output
        .write_all(b".")
        .and_then(|()| output.flush())
        .map_err(|e| error!(Io, "the thaw helper cannot reach its parent").caused_by(e))?;
    drop(output);
    // A read error also means that the parent is gone.
    let message = bounded_read::drain(&mut input, Limit::REQUEST);
    if message == DONE {
        return Ok(());
    }
    // The pipe may close shortly before the lock is released.
    FreezeLock::acquire(THAW_TIMEOUT, observer).map(drop)
}

/// The helper process. Dropping it closes its pipe and waits for it to exit.
struct ThawHelper(Child);

impl ThawHelper {
    /// Returns once the helper is ready.
    fn start(program: &OsString, arguments: &[OsString]) -> Result<Self> {
        let failed = |e: std::io::Error| {
            error!(Io, "cannot start the thaw helper {}", shown(program)).caused_by(e)
        };
        let child = Command::new(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut helper = Self(child.map_err(failed)?);
        if let Some(pipe) = &mut helper.0.stdout {
            pipe.read_exact(&mut [0]).map_err(failed)?;
        }
        Ok(helper)
    }

    fn dismiss(mut self) {
        if let Some(pipe) = &mut self.0.stdin {
            // Fails only if the helper has exited already.
            let _ = pipe.write_all(DONE);
        }
    }
}

impl Drop for ThawHelper {
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

/// Blocks termination signals on this thread and returns the previous mask.
pub(crate) fn block_signals() -> Result<SigSet> {
    SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP])
        .thread_swap_mask(SigmaskHow::SIG_BLOCK)
        .map_err(|e| error!(Io, "cannot block signals").caused_by(e))
}

/// The locked record of frozen containers.
pub(crate) struct FreezeLock {
    // Dropped before the helper, which needs the lock to retry a failed thaw.
    file: Flock<File>,
    helper: Option<ThawHelper>,
}

impl FreezeLock {
    fn new(file: Flock<File>) -> Self {
        Self { file, helper: None }
    }

    /// Waits for other runs to finish, then thaws what a killed run left frozen.
    pub(crate) fn acquire(timeout: Duration, observer: &mut dyn Observer) -> Result<Self> {
        let started = Instant::now();
        let path = Path::new(LOCK_FILE);
        if let Some(dir) = path.parent() {
            files::make_dirs(dir, files::PRIVATE_DIR)?;
        }
        let mut file = files::open(path)?;
        let mut lock = loop {
            match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(file) => break Self::new(file),
                Err((unlocked, Errno::EWOULDBLOCK)) => file = unlocked,
                Err((_, errno)) => return Err(errno).at(path),
            }
            ensure!(
                started.elapsed() < timeout,
                Busy,
                "{LOCK_FILE}: another snapshot is still running after {timeout:?}; try again later"
            );
            thread::sleep(Duration::from_millis(20));
        };
        lock.recover(observer)?;
        Ok(lock)
    }

    fn recover(&mut self, observer: &mut dyn Observer) -> Result<()> {
        let text = self
            .file
            .rewind()
            .and_then(|()| bounded_read::read_from(&*self.file, Limit::STATE))
            .at(LOCK_FILE.as_ref())?;
        if text.is_empty() {
            return Ok(());
        }
        let abandoned: Vec<FrozenContainer> = serde_json::from_slice(&text).map_err(|e| {
            error!(
                Damaged,
                "{LOCK_FILE} is corrupt; run lxc-unfreeze on frozen containers and remove it"
            )
            .caused_by(e)
        })?;
        // A container that cannot be thawed stays recorded for the next run.
        let (mut remaining, mut failures) = (Vec::new(), Vec::new());
        for frozen in abandoned {
            match frozen.thaw() {
                Ok(false) => {}
                Ok(true) => observer.event(&Event::Thawed {
                    lxcpath: frozen.lxcpath,
                    container: frozen.container,
                }),
                Err(error) => {
                    let (lxcpath, name) = (shown(&frozen.lxcpath), shown(&frozen.container));
                    failures.push(error.context(format!(
                        "cannot thaw container {name}, left frozen by a killed snapshot run; \
                         run `lxc-unfreeze -P {lxcpath} -n {name}`"
                    )));
                    remaining.push(frozen);
                }
            }
        }
        self.record(&remaining)?;
        Error::combine(&mut failures)
    }

    fn record(&mut self, frozen: &[FrozenContainer]) -> Result<()> {
        let bytes = match frozen {
            [] => Vec::new(),
            _ => serde_json::to_vec(frozen).at(LOCK_FILE.as_ref())?,
        };
        // One small write, which a kill cannot tear.
        self.file
            .set_len(0)
            .and_then(|()| self.file.rewind())
            .and_then(|()| self.file.write_all(&bytes))
            .at(LOCK_FILE.as_ref())
    }
}

pub(crate) type HookResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// Freezes running containers around a group snapshot.
///
/// They are frozen and thawed in parallel, so that any number of containers that do not freeze
/// delay the others by only one timeout.
pub(crate) struct Freezer<'a> {
    containers: Vec<&'a Container>,
    lock: &'a mut FreezeLock,
    helper_command: &'a [OsString],
    freeze_timeout: Duration,
    thaw_timeout: Duration,
    /// Whether the containers may be frozen.
    attempted: bool,
    previous_mask: Option<SigSet>,
    /// The containers that did not freeze and run again, each with the reason.
    pub(crate) not_frozen: Vec<(&'a Container, lxc_rs::Error)>,
}

impl<'a> Freezer<'a> {
    pub(crate) fn new(
        containers: Vec<&'a Container>,
        lock: &'a mut FreezeLock,
        helper_command: &'a [OsString],
        freeze_timeout: Duration,
        thaw_timeout: Duration,
    ) -> Self {
        Self {
            containers,
            lock,
            helper_command,
            freeze_timeout,
            thaw_timeout,
            attempted: false,
            previous_mask: None,
            not_frozen: Vec::new(),
        }
    }

    pub(crate) fn freeze(&mut self) -> HookResult {
        if self.containers.is_empty() {
            return Ok(());
        }
        if let (None, [program, arguments @ ..]) = (&self.lock.helper, self.helper_command) {
            self.lock.helper = Some(ThawHelper::start(program, arguments)?);
        }
        self.previous_mask = Some(block_signals()?);
        let frozen = self.containers.iter().map(|container| FrozenContainer {
            lxcpath: container.lxcpath().as_path().to_owned(),
            container: container.name().as_str().to_owned(),
        });
        self.lock.record(&frozen.collect::<Vec<_>>())?;
        self.attempted = true;
        let (freeze_timeout, thaw_timeout) = (self.freeze_timeout, self.thaw_timeout);
        let failures = in_parallel(&self.containers, |container| {
            match container.freeze(freeze_timeout).and_then(|o| o.done()) {
                Ok(()) => Ok(None),
                // A process that waits for a frozen one may hold a lock that the snapshot needs.
                Err(reason) => thaw(container, thaw_timeout).map(|_| Some(reason)),
            }
        });
        for (container, failure) in self.containers.iter().zip(failures) {
            self.not_frozen
                .extend(failure?.map(|reason| (*container, reason)));
        }
        Ok(())
    }

    /// Thaws one container ahead of the others. [`thaw`](Self::thaw) repeats that, and reports a failure.
    pub(crate) fn release(&self, container: &Container) {
        let _ = thaw(container, self.thaw_timeout);
    }

    pub(crate) fn thaw(&mut self) -> Result<()> {
        let mut failures = Vec::new();
        if self.attempted {
            let timeout = self.thaw_timeout;
            let thawed = in_parallel(&self.containers, |container| thaw(container, timeout));
            failures.extend(thawed.into_iter().filter_map(Result::err).map(Error::from));
        }
        // After a failure the record stays, so that the helper or a later run retries.
        let result = Error::combine(&mut failures).and_then(|()| self.lock.record(&[]));
        if result.is_ok()
            && let Some(helper) = self.lock.helper.take()
        {
            helper.dismiss();
        }
        // Delivers pending signals, which may end the process.
        if let Some(mask) = self.previous_mask.take() {
            let _ = mask.thread_set_mask();
        }
        result
    }
}

/// Calls `work` for each container on a thread of its own, which inherits the blocked signals.
fn in_parallel<T: Send>(
    containers: &[&Container],
    work: impl Fn(&Container) -> T + Sync,
) -> Vec<T> {
    thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = containers
            .iter()
            .map(|container| thread::Builder::new().spawn_scoped(scope, move || work(container)))
            .collect();
        let results = threads.into_iter().zip(containers);
        // A container must also be thawed if its thread could not be started.
        results
            .map(|(thread, container)| {
                let result = thread.ok().and_then(|thread| thread.join().ok());
                result.unwrap_or_else(|| work(container))
            })
            .collect()
    })
}

/// Thaws a container. Returns true if it was frozen and runs now.
///
/// The state RUNNING does not skip the thaw, because the monitor may not know of a freeze.
fn thaw(container: &Container, deadline: Duration) -> lxc_rs::Result<bool> {
    let state = container.state()?;
    if !state.is_up() {
        return Ok(false);
    }
    match container.unfreeze(deadline).and_then(|o| o.done()) {
        // It ended in the meantime.
        Err(error) if error.kind() == ErrorKind::NotRunning => Ok(false),
        thawed => thawed.map(|()| state != State::Running),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn recovery_keeps_only_containers_that_failed_to_thaw_in_the_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("frozen");
        let name = |lxcpath: &Path, container: &str| FrozenContainer {
            lxcpath: lxcpath.to_owned(),
            container: container.to_owned(),
        };
        // No container can have this name; the store of the other one has moved to another node.
        let bad = name(dir.path(), "../bad");
        let left = [bad.clone(), name(&dir.path().join("gone"), "app")];
        std::fs::write(&path, serde_json::to_vec(&left).unwrap()).unwrap();
        let file = files::open(&path).unwrap();
        let file = Flock::lock(file, FlockArg::LockExclusiveNonblock);
        let mut lock = FreezeLock::new(file.map_err(|(_, errno)| errno).unwrap());
        assert_eq!(
            lock.recover(&mut ()).unwrap_err().kind(),
            crate::error::ErrorKind::Lxc
        );
        let still: Vec<FrozenContainer> =
            serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(still, [bad]);
    }
}
