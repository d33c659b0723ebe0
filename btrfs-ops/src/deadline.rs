//! Keeps a deadline although the kernel may block: Btrfs waits without a limit while its device suspends I/O.

use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::error::{Error, ErrorKind, Result};

/// Lets a call that keeps the deadline itself report its own, more precise error.
const GRACE: Duration = Duration::from_secs(1);

/// Runs `call` on a thread, which is left behind if it still blocks after `timeout`.
pub(crate) fn within<T: Send + 'static>(
    timeout: Duration,
    operation: &'static str,
    object: String,
    call: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = mpsc::channel();
    let thread = thread::Builder::new()
        .name("btrfs-wait".to_owned())
        .spawn(move || sender.send(call()).is_ok())
        .map_err(|error| Error::io(operation, &object, error))?;
    match receiver.recv_timeout(timeout.saturating_add(GRACE)) {
        Ok(result) => {
            let _ = thread.join();
            result
        }
        Err(RecvTimeoutError::Timeout) => {
            let text = "the file system did not answer before the deadline; its device is busy or has \
                        suspended I/O, or it is frozen";
            Err(Error::message(ErrorKind::TimedOut, operation, object, text))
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
