//! Makes sure that containers which are frozen for a snapshot are thawed, even if this run is killed.
//!
//! A killed process thaws nothing, and the kernel keeps a cgroup frozen for ever. So a run writes the containers' names
//! to a file before it freezes them, and holds a lock on that file until it ends. The kernel releases the lock when the
//! process dies for any reason. A process that gets the lock and finds names in the file knows that their process is
//! dead, and thaws the containers. The file is below /run, because nothing is frozen after a boot.
//!
//! Two processes do that: a second process, which waits for the end of a pipe from the first one, and any later run, in
//! case the second one was killed as well.
//!
//! ^C, SIGTERM and SIGHUP are delayed until the containers are thawed.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use lxc_rs::{Container, ErrorKind, LxcPath, State};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{SigSet, Signal};
use node_ops::{files, shown};
use serde::{Deserialize, Serialize};

const FILE: &str = "/run/ha-failover/backup-frozen";
/// The maximum time to thaw a container of a killed run.
const THAW: Duration = Duration::from_secs(30);

/// A container that is, or may be, frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Name {
    lxcpath: PathBuf,
    container: String,
}

impl Name {
    fn thaw(&self) -> Result<bool> {
        // The store may have moved to another node since.
        if !self.lxcpath.is_dir() {
            return Ok(false);
        }
        let lxcpath = LxcPath::new(&self.lxcpath)?;
        match Container::locate(&lxcpath, self.container.as_str()) {
            Ok(container) => Ok(thaw(&container, THAW)?),
            Err(error) if error.kind() == ErrorKind::NotDefined => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// The second process.
struct Watcher {
    child: Child,
}

/// The command of this program for the second process.
pub(crate) const WATCH: &str = "thaw-if-killed";
/// Sent by the first process when nothing is frozen any more.
const DONE: &[u8] = b"done";

impl Watcher {
    /// Returns when it waits.
    fn start() -> Result<Self> {
        // The same program, even if its file was moved or replaced.
        let mut child = Command::new("/proc/self/exe")
            .arg(WATCH)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("the process that thaws containers if this one is killed cannot be started")?;
        let mut ready = [0];
        let waits = match &mut child.stdout {
            Some(pipe) => pipe.read_exact(&mut ready),
            None => Ok(()),
        };
        let watcher = Self { child };
        waits.context("the process that thaws containers if this one is killed has ended")?;
        Ok(watcher)
    }

    /// Waits until it ends.
    fn done(mut self) {
        if let Some(mut pipe) = self.child.stdin.take() {
            // If the second process has ended, nothing needs to be sent.
            let _ = pipe.write_all(DONE);
        }
        let _ = self.child.wait();
    }
}

/// The second process: waits until the first one has finished or died, and then thaws what that one has left frozen.
pub(crate) fn watch(mut input: impl Read, mut ready: impl Write) -> Result<()> {
    // A closed terminal or ^C ends the first process, and must not end this one.
    let _ = nix::unistd::setsid();
    signals().thread_block()?;
    ready.write_all(b".").and_then(|()| ready.flush())?;
    drop(ready);
    let mut said = Vec::new();
    // An error also means the end.
    let _ = input.read_to_end(&mut said);
    if said == DONE {
        return Ok(());
    }
    // The pipe may be closed shortly before the lock is released.
    Frozen::take(THAW).map(drop)
}

fn signals() -> SigSet {
    let mut signals = SigSet::empty();
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        signals.add(signal);
    }
    signals
}

/// The file, locked.
pub(crate) struct Frozen {
    file: Flock<File>,
    watcher: Option<Watcher>,
    /// The signals that are delayed while something is frozen.
    held: Option<SigSet>,
}

impl Frozen {
    /// Waits until no other run has frozen containers, and thaws those of a killed run.
    pub(crate) fn take(deadline: Duration) -> Result<Self> {
        let begun = Instant::now();
        let path = Path::new(FILE);
        if let Some(dir) = path.parent() {
            files::make_dirs(dir, files::PRIVATE_DIR)?;
        }
        let mut file = files::open(path)?;
        loop {
            match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(file) => {
                    let mut frozen = Self {
                        file,
                        watcher: None,
                        held: None,
                    };
                    frozen.thaw_left()?;
                    return Ok(frozen);
                }
                Err((back, Errno::EWOULDBLOCK)) if begun.elapsed() < deadline => file = back,
                Err((_, Errno::EWOULDBLOCK)) => bail!(
                    "{FILE}: another `backup snapshot` has containers frozen for more than {deadline:?}; wait until it ends"
                ),
                Err((_, errno)) => return Err(errno).context(FILE),
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Thaws what a killed run has left, if there is one. A running one is not disturbed.
    pub(crate) fn look() -> Result<()> {
        let path = Path::new(FILE);
        if path.metadata().is_err() {
            return Ok(());
        }
        match Flock::lock(files::open(path)?, FlockArg::LockExclusiveNonblock) {
            Ok(file) => Self {
                file,
                watcher: None,
                held: None,
            }
            .thaw_left(),
            Err(_) => Ok(()),
        }
    }

    fn thaw_left(&mut self) -> Result<()> {
        let mut text = String::new();
        self.file
            .rewind()
            .and_then(|()| self.file.read_to_string(&mut text))
            .context(FILE)?;
        if text.is_empty() {
            return Ok(());
        }
        let left: Vec<Name> = serde_json::from_str(&text).with_context(|| {
            format!("{FILE}: this program has not written it; thaw frozen containers (lxc-unfreeze) and remove \
            the file")
        })?;
        // A container that cannot be thawed does not delay the others, and stays in the file for the next run.
        let (mut still, mut failed) = (Vec::new(), Vec::new());
        for name in left {
            let shown_name = format!("{} in {}", shown(&name.container), shown(&name.lxcpath));
            match name.thaw() {
                Ok(false) => {}
                Ok(true) => tools::complain(&format!(
                    "backup: container {shown_name} was left frozen by a `backup snapshot` that was killed; it runs again"
                )),
                Err(error) => {
                    failed.push(format!(
                        "container {shown_name} was left frozen by a `backup snapshot` that was killed, and cannot be thawed: run `lxc-unfreeze -P {} -n {}`: {error:#}",
                        shown(&name.lxcpath),
                        shown(&name.container)
                    ));
                    still.push(name);
                }
            }
        }
        if still.is_empty() {
            return self.write(b"");
        }
        self.write(&serde_json::to_vec(&still)?)?;
        bail!(failed.join("\n"))
    }

    /// Records what will be frozen. From now on signals are delayed.
    pub(crate) fn begin(&mut self, containers: &[&Container]) -> Result<()> {
        let names: Vec<_> = containers
            .iter()
            .map(|container| Name {
                lxcpath: container.lxcpath().as_path().to_owned(),
                container: container.name().as_str().to_owned(),
            })
            .collect();
        self.watcher = Some(Watcher::start()?);
        let signals = signals();
        signals.thread_block()?;
        self.held = Some(signals);
        self.write(&serde_json::to_vec(&names)?)
    }

    /// Records that all are thawed.
    pub(crate) fn end(&mut self) -> Result<()> {
        let written = self.write(b"");
        // If the file could not be changed, this is tried again when the process ends.
        if written.is_ok()
            && let Some(watcher) = self.watcher.take()
        {
            watcher.done();
        }
        self.let_signals_in();
        written
    }

    /// Delivers delayed signals, which may end this process.
    pub(crate) fn let_signals_in(&mut self) {
        if let Some(signals) = self.held.take() {
            let _ = signals.thread_unblock();
        }
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        // A killed process has written all of it or nothing, because it is one write of a few bytes.
        self.file
            .set_len(0)
            .and_then(|()| self.file.rewind())
            .and_then(|()| self.file.write_all(bytes))
            .context(FILE)
    }
}

/// Thaws a container. Returns true if it was frozen and runs now.
///
/// Its state is not read first: liblxc knows of a freeze only after the kernel has finished it.
pub(crate) fn thaw(container: &Container, deadline: Duration) -> lxc_rs::Result<bool> {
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
    fn one_that_cannot_be_thawed_holds_up_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("frozen");
        let name = |lxcpath: &Path, container: &str| Name {
            lxcpath: lxcpath.to_owned(),
            container: container.to_owned(),
        };
        // No container can have this name; the store of the other one has moved to another node.
        let bad = name(dir.path(), "../bad");
        let left = [bad.clone(), name(&dir.path().join("gone"), "app")];
        std::fs::write(&path, serde_json::to_vec(&left).unwrap()).unwrap();
        let file = files::open(&path).unwrap();
        let file = Flock::lock(file, FlockArg::LockExclusiveNonblock);
        let mut frozen = Frozen {
            file: file.map_err(|(_, errno)| errno).unwrap(),
            watcher: None,
            held: None,
        };
        let error = frozen.thaw_left().unwrap_err().to_string();
        assert!(error.contains("lxc-unfreeze"), "{error}");
        let still: Vec<Name> = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(still, [bad]);
    }
}
