//! The lock that allows only one operation at a time on a resource of a node.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::records::lock::Working;
use ha_core::stored;

/// The lock of a resource on this node, held until dropped. The kernel releases the lock when the
/// process ends.
#[derive(Debug)]
#[must_use = "dropping this lets another process work on the resource"]
pub struct Lock {
    _file: Flock<File>,
}

/// The name of the lock file in a resource's state directory.
const LOCK_FILE_NAME: &str = stored::LOCK.name;

impl Lock {
    /// Returns the path of the lock file in the state directory `dir`. A process that takes the
    /// lock writes to this file before it changes anything else.
    pub fn file_path(dir: &Path) -> PathBuf {
        dir.join(LOCK_FILE_NAME)
    }

    /// Takes the lock in a state directory, without waiting. `what` describes the operation to
    /// other processes that find the lock taken.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Locked`], naming the holder; [`ErrorKind::State`].
    pub fn take(dir: &Path, what: &str) -> Result<Self> {
        ha_core::reserve::before_operation(dir);
        let path = Self::file_path(dir);
        let file = open_lock_file(&path).map_err(|e| Error::host(ErrorKind::State, e))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(mut file) => {
                // The file's text only tells others who holds the lock, so write errors are
                // ignored. The lock itself is the kernel's `flock`.
                let _ = file.set_len(0);
                let holder = format!("process {}: {what}\n", std::process::id());
                let _ = file.write_all(holder.as_bytes());
                Ok(Lock { _file: file })
            }
            Err((_, Errno::EWOULDBLOCK)) => Err(Error::new(
                ErrorKind::Locked,
                format!(
                    "{} is held by {}",
                    path.display(),
                    describe_lock_holder(&path)
                ),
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

/// Opens the lock file, read-only if it cannot be opened for writing. `flock` needs no write
/// access, so a service can still be stopped after the disk has failed.
fn open_lock_file(path: &Path) -> node_ops::Result<File> {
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

/// Whether the lock's holder is a `failover-agent` process other than the calling process.
pub(crate) fn is_the_agent(holder: &Working) -> bool {
    let comm_path = Path::new("/proc").join(&holder.pid).join("comm");
    holder.pid != std::process::id().to_string()
        && bounded_read::read_to_string(comm_path, Limit::KERNEL)
            .is_ok_and(|name| name.trim_end() == "failover-agent")
}

/// Returns the process that the lock file in `state_dir` names, if it still has that file open.
/// The lock is not tested by taking it, because even a brief hold would refuse a command that
/// begins just then.
pub fn find_holder(state_dir: &Path) -> Option<Working> {
    let lock_path = Lock::file_path(state_dir);
    let text = bounded_read::read_to_string(&lock_path, Limit::STATE).ok()?;
    let (pid, command) = parse_holder(&text)?;
    let lock_path = fs::canonicalize(lock_path).ok()?;
    let open_descriptors = fs::read_dir(PathBuf::from("/proc").join(pid).join("fd")).ok()?;
    open_descriptors
        .flatten()
        .any(|fd| fs::read_link(fd.path()).is_ok_and(|file| file == lock_path))
        .then(|| Working {
            pid: pid.to_owned(),
            command: command.to_owned(),
        })
}

/// Returns the description that the lock's holder has written into the lock file. Waits briefly for
/// it, because just after the lock was taken the file is still empty or names a dead process.
fn describe_lock_holder(path: &Path) -> String {
    for _ in 0..40 {
        let text = bounded_read::read_to_string(path, Limit::STATE).unwrap_or_default();
        if parse_holder(&text).is_some_and(|(pid, _)| Path::new("/proc").join(pid).exists()) {
            return text.trim().to_owned();
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    "another process".to_owned()
}

/// The process id and the command in a lock file; `None` until its line is complete.
fn parse_holder(text: &str) -> Option<(&str, &str)> {
    text.strip_suffix('\n')?
        .strip_prefix("process ")?
        .split_once(": ")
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
