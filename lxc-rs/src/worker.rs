//! Threads for work that can block beyond its deadline, on a monitor or a file system that hangs.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The kind of work, and the directory of its container.
pub(crate) type Key = (&'static str, PathBuf);

/// The threads that were given up and have not ended.
fn abandoned() -> MutexGuard<'static, Vec<(Key, JoinHandle<()>)>> {
    static ABANDONED: Mutex<Vec<(Key, JoinHandle<()>)>> = Mutex::new(Vec::new());
    let mut threads = ABANDONED.lock().unwrap_or_else(PoisonError::into_inner);
    threads.retain(|(_, thread)| !thread.is_finished());
    threads
}

/// Runs `work` in a thread; `None` if it has not ended by the deadline. That thread remains, and further work with
/// the same key waits for it, so that repeated attempts do not add threads.
pub(crate) fn within<T: Send + 'static>(
    key: Key,
    deadline: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Option<T>> {
    let begun = Instant::now();
    let left = || deadline.saturating_sub(begun.elapsed());
    while abandoned().iter().any(|(other, _)| *other == key) {
        if left().is_zero() {
            return Ok(None);
        }
        thread::sleep(left().min(Duration::from_millis(10)));
    }
    let (sender, receiver) = mpsc::channel();
    let thread = thread::Builder::new()
        .name(format!("lxc-rs {}", key.0))
        // A late answer is dropped.
        .spawn(move || drop(sender.send(work())))?;
    match receiver.recv_timeout(left()) {
        Ok(answer) => Ok(Some(answer)),
        Err(RecvTimeoutError::Disconnected) => Err(io::Error::other("it panicked")),
        Err(RecvTimeoutError::Timeout) => {
            abandoned().push((key, thread));
            Ok(None)
        }
    }
}
