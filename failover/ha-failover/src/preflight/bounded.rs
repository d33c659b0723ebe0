//! Runs checks that may hang in the kernel, such as a `stat` on a dead NFS mount.

use std::fs::File;
use std::path::Path;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};

use ha_core::files::make_dirs;

/// The longest wait for one item.
pub(super) const LIMIT: Duration = Duration::from_secs(10);

/// Maps `items` on another thread. The result ends before the first item that takes longer than
/// `limit`.
///
/// An abandoned thread keeps `lock` until it ends, and calls return nothing meanwhile, so hung
/// threads do not pile up.
pub(super) fn map<I: Send + 'static, T: Send + 'static>(
    lock: &Path,
    limit: Duration,
    items: Vec<I>,
    mut work: impl FnMut(I) -> T + Send + 'static,
) -> Vec<T> {
    let is_locked = |file| Flock::lock(file, FlockArg::LockSharedNonblock).is_err();
    if items.is_empty() || File::open(lock).is_ok_and(is_locked) {
        return Vec::new();
    }
    let count = items.len();
    let (sender, results) = mpsc::channel();
    let slot = Arc::new(OnceLock::new());
    let held = Arc::clone(&slot);
    // If no thread can be started, the channel closes and the result is empty.
    let _ = thread::Builder::new().spawn(move || {
        let _held = held;
        items.into_iter().all(|i| sender.send(work(i)).is_ok())
    });
    let done = (0..count).map_while(|_| results.recv_timeout(limit).ok());
    let done: Vec<T> = done.collect();
    if done.len() < count
        && lock.parent().is_some_and(|dir| make_dirs(dir).is_ok())
        && let Ok(file) = node_ops::files::open(lock)
    {
        slot.get_or_init(|| Flock::lock(file, FlockArg::LockExclusiveNonblock).ok());
    }
    done
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn no_check_starts_while_an_earlier_check_hangs() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("lock");
        let (wake, hang) = mpsc::channel::<()>();
        assert!(map(&lock, Duration::ZERO, vec![hang], |h| h.recv()).is_empty());
        let double = || map(&lock, LIMIT * 60, vec![1, 2], |n| n * 2);
        assert!(double().is_empty());
        drop(wake);
        drop(Flock::lock(File::open(&lock).unwrap(), FlockArg::LockShared).unwrap());
        assert_eq!(double(), [2, 4]);
    }
}
