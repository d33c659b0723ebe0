//! Keeps a deadline although the kernel may block: Btrfs waits without a limit while its device suspends I/O.

use std::cell::OnceCell;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::error::{Error, ErrorKind, Result};

/// Lets a call that keeps the deadline itself report its own, more precise error.
const GRACE: Duration = Duration::from_secs(1);

thread_local! {
    static PROGRESSED: OnceCell<Arc<AtomicBool>> = const { OnceCell::new() };
}

/// Tells the caller of [`within`] that the file system has answered. It then waits for another second.
pub(crate) fn progressed() {
    PROGRESSED.with(|flag| flag.get().map(|flag| flag.store(true, Ordering::Relaxed)));
}

/// The threads that were left behind, each with its object.
static ABANDONED: Mutex<Vec<(String, JoinHandle<bool>)>> = Mutex::new(Vec::new());

fn is_abandoned(object: &str) -> bool {
    let mut threads = ABANDONED.lock().unwrap_or_else(PoisonError::into_inner);
    threads.retain(|(_, thread)| !thread.is_finished());
    threads.iter().any(|(other, _)| other == object)
}

/// Runs `call` on a thread, which is left behind if it blocks after `timeout`. Further calls on the same object wait
/// for that thread, so that repeated attempts do not add threads.
pub(crate) fn within<T: Send + 'static>(
    timeout: Duration,
    operation: &'static str,
    object: String,
    call: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    const SILENT: &str = "the file system did not answer before the deadline; its device is busy or has \
                          suspended I/O, or it is frozen";
    let begun = Instant::now();
    while is_abandoned(&object) {
        if begun.elapsed() >= timeout.max(GRACE) {
            return Err(Error::message(
                ErrorKind::TimedOut,
                operation,
                object,
                SILENT,
            ));
        }
        thread::sleep(Duration::from_millis(10));
    }
    let (sender, receiver) = mpsc::channel();
    let progressed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&progressed);
    let thread = thread::Builder::new()
        .name("btrfs-wait".to_owned())
        .spawn(move || {
            PROGRESSED.with(|cell| cell.set(flag).is_ok());
            sender.send(call()).is_ok()
        })
        .map_err(|error| Error::io(operation, &object, error))?;
    let mut answer = receiver.recv_timeout(timeout.saturating_sub(begun.elapsed()));
    progressed.store(true, Ordering::Relaxed);
    while matches!(answer, Err(RecvTimeoutError::Timeout))
        && progressed.swap(false, Ordering::Relaxed)
    {
        answer = receiver.recv_timeout(GRACE);
    }
    match answer {
        Ok(result) => {
            let _ = thread.join();
            result
        }
        Err(RecvTimeoutError::Timeout) => {
            let mut threads = ABANDONED.lock().unwrap_or_else(PoisonError::into_inner);
            threads.push((object.clone(), thread));
            Err(Error::message(
                ErrorKind::TimedOut,
                operation,
                object,
                SILENT,
            ))
        }
        Err(RecvTimeoutError::Disconnected) => {
            let text = "its thread panicked";
            Err(Error::message(ErrorKind::Other, operation, object, text))
        }
    }
}

/// [`within`] for a call that needs a descriptor.
pub(crate) fn within_on<T: Send + 'static>(
    fd: BorrowedFd<'_>,
    timeout: Duration,
    operation: &'static str,
    object: String,
    call: impl FnOnce(BorrowedFd<'_>) -> Result<T> + Send + 'static,
) -> Result<T> {
    let fd = fd.try_clone_to_owned();
    let fd = fd.map_err(|error| Error::io(operation, &object, error))?;
    within(timeout, operation, object, move || call(fd.as_fd()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_makes_progress_is_not_abandoned() {
        let slow = || {
            let begun = Instant::now();
            while begun.elapsed() < GRACE * 3 / 2 {
                progressed();
                thread::sleep(Duration::from_millis(10));
            }
            Ok(())
        };
        assert!(within(Duration::ZERO, "delete", String::new(), slow).is_ok());
    }

    #[test]
    fn a_repeated_call_does_not_begin_while_the_abandoned_one_blocks() {
        let (release, blocked) = mpsc::channel::<()>();
        let attempt = |call: Box<dyn FnOnce() -> Result<()> + Send>, timeout| {
            within(timeout, "delete", "frozen".to_owned(), call).map_err(|error| error.kind())
        };
        let hangs = Box::new(move || blocked.recv().or(Ok(())));
        assert_eq!(attempt(hangs, Duration::ZERO), Err(ErrorKind::TimedOut));
        let quick = || Box::new(|| Ok(()));
        assert_eq!(attempt(quick(), Duration::ZERO), Err(ErrorKind::TimedOut));
        drop(release);
        assert_eq!(attempt(quick(), Duration::from_secs(60)), Ok(()));
    }
}
