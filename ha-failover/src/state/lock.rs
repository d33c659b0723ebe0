//! The lock that allows only one operation at a time on a resource of a node.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::base::error::{Error, ErrorKind, Result};
use crate::compat::text::lock::{decode, encode};

/// The lock of a resource on this node, held until dropped. The kernel drops it with the process.
#[doc(hidden)]
#[derive(Debug)]
#[must_use = "dropping this lets another process work on the resource"]
pub struct Lock {
    _file: Flock<File>,
}

/// The name of its file in the state directory.
const FILE: &str = "lock";

impl Lock {
    /// The file of the lock. Whoever takes it writes to it, before anything else is changed.
    pub(crate) fn path(dir: &Path) -> PathBuf {
        dir.join(FILE)
    }

    /// Takes the lock in a state directory, without waiting. `what` tells other processes the
    /// reason.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Locked`], naming the holder; [`ErrorKind::State`].
    pub fn take(dir: &Path, what: &str) -> Result<Self> {
        crate::base::reserve::before_operation(dir);
        let path = Self::path(dir);
        let file = open(&path).map_err(|e| Error::host(ErrorKind::State, e))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(mut file) => {
                // Only for people; the lock itself is in the kernel.
                let _ = file.set_len(0);
                let _ = file.write_all(encode(std::process::id(), what).as_bytes());
                Ok(Lock { _file: file })
            }
            Err((_, Errno::EWOULDBLOCK)) => Err(Error::new(
                ErrorKind::Locked,
                format!("{} is held by {}", path.display(), holder(&path)),
            )
            .remedy("wait until it finishes; a resource allows one operation at a time")),
            Err((_, errno)) => Err(Error::io(
                ErrorKind::State,
                format!("lock {}: cannot be taken", path.display()),
                errno.into(),
            )),
        }
    }
}

/// Opens the lock file. `flock` needs no write access, so a service can still be stopped after the
/// disk has failed.
fn open(path: &Path) -> node_ops::Result<File> {
    node_ops::files::open(path).or_else(|e| match e.raw_os_error() {
        Some(libc::EROFS | libc::ENOSPC | libc::EDQUOT | libc::EIO | libc::EPERM) => {
            let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
            File::options()
                .read(true)
                .custom_flags(flags)
                .open(path)
                .map_err(|_| e)
        }
        _ => Err(e),
    })
}

/// The process that holds a resource's lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Working {
    /// The process.
    pub pid: String,
    /// Its command, e.g. `release r0`.
    pub command: String,
}

impl Working {
    /// Whether the process is stopped, or was killed and cannot exit. Any other command ends itself at its deadline.
    #[must_use]
    pub fn is_hung(&self) -> bool {
        let status = Path::new("/proc").join(&self.pid).join("status");
        bounded_read::read_to_string(status, Limit::KERNEL).is_ok_and(|status| is_hung(&status))
    }

    /// Whether the process is `failover-agent`, and not this one.
    pub(crate) fn is_the_agent(&self) -> bool {
        let name = Path::new("/proc").join(&self.pid).join("comm");
        self.pid != std::process::id().to_string()
            && bounded_read::read_to_string(name, Limit::KERNEL)
                .is_ok_and(|name| name.trim_end() == "failover-agent")
    }

    /// Asks the process to end in order, even if it is stopped. Returns whether it exists.
    #[must_use]
    pub fn interrupt(&self) -> bool {
        let pid = self
            .pid
            .parse()
            .ok()
            .filter(|pid| *pid > 1)
            .map(Pid::from_raw);
        pid.is_some_and(|pid| {
            kill(pid, Signal::SIGTERM)
                .and(kill(pid, Signal::SIGCONT))
                .is_ok()
        })
    }

    /// Reads the lock's file and looks whether the process in it still holds it. To take the lock,
    /// if only for a moment, would refuse a command that begins just then.
    pub(crate) fn on(state: &Path) -> Option<Self> {
        let lock = Lock::path(state);
        let text = bounded_read::read_to_string(&lock, Limit::STATE).ok()?;
        let (pid, command) = decode(&text)?;
        let lock = fs::canonicalize(lock).ok()?;
        let open = fs::read_dir(PathBuf::from("/proc").join(pid).join("fd")).ok()?;
        open.flatten()
            .any(|fd| fs::read_link(fd.path()).is_ok_and(|file| file == lock))
            .then(|| Working {
                pid: pid.to_owned(),
                command: command.to_owned(),
            })
    }
}

fn is_hung(status: &str) -> bool {
    const KILLED: u64 = 1 << (Signal::SIGKILL as u64 - 1);
    let mut fields = status.lines().filter_map(|line| line.split_once(':'));
    fields.any(|(name, value)| match name {
        "State" => value.trim_start().starts_with(['T', 't']),
        "SigPnd" | "ShdPnd" => {
            u64::from_str_radix(value.trim(), 16).is_ok_and(|set| set & KILLED != 0)
        }
        _ => false,
    })
}

/// The holder's own description. It is written directly after the lock was taken; until then the
/// file is empty or names a dead process.
fn holder(path: &Path) -> String {
    for _ in 0..40 {
        let text = bounded_read::read_to_string(path, Limit::STATE).unwrap_or_default();
        if decode(&text).is_some_and(|(pid, _)| Path::new("/proc").join(pid).exists()) {
            return text.trim().to_owned();
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    "another process".to_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn second_lock_fails_and_names_the_operation_that_holds_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let lock = Lock::take(dir.path(), "release r0").unwrap();
        let second = Lock::take(dir.path(), "start r0").unwrap_err();
        assert_eq!(second.kind(), ErrorKind::Locked);
        assert!(second.to_string().contains("release r0"), "{second}");
        drop(lock);
        drop(Lock::take(dir.path(), "start r0").unwrap());
    }

    #[test]
    fn lock_error_waits_for_the_new_holder_to_write_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let file = File::create(&path).unwrap();
        // One process that was killed, and one that holds it now.
        fs::write(&path, "process 0: release r0\n").unwrap();
        let held = Flock::lock(file, FlockArg::LockExclusive).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(Duration::from_millis(20));
                let text = format!("process {}: start r0\n", std::process::id());
                fs::write(&path, text).unwrap();
            });
            let error = Lock::take(dir.path(), "stop r0").unwrap_err();
            assert!(error.to_string().contains("start r0"), "{error}");
        });
        drop(held);
    }
}
