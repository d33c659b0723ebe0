//! The end of a request to the kernel: its error, whether that may hide a change, and its log event.

use std::os::fd::BorrowedFd;

use nix::errno::Errno;

use crate::descriptor::target;
use crate::error::{Error, ErrorKind, Request, Result};

impl Request {
    /// The result of an ioctl on `fd` that changes `object`.
    pub(crate) fn change<T>(
        self,
        fd: BorrowedFd<'_>,
        object: impl Fn() -> String,
        answer: Result<T, Errno>,
    ) -> Result<T> {
        let result = answer.map_err(|errno| {
            let error = Error::ioctl(self, object(), fd, errno);
            // These move one block group after the other.
            let moved = matches!(self, Self::Balance | Self::Resize) && errno == Errno::ENOSPC;
            error.after_change_if(moved || errno == Errno::EINTR)
        });
        changed(self.op(), object, result)
    }

    /// The result of an ioctl that reads the state of `fd`.
    pub(crate) fn query<T>(self, fd: BorrowedFd<'_>, answer: Result<T, Errno>) -> Result<T> {
        let result = answer.map_err(|errno| Error::ioctl(self, target(fd), fd, errno));
        #[cfg(feature = "tracing")]
        tracing::trace!(
            operation = self.op(),
            object = target(fd),
            error = result.as_ref().err().map(tracing::field::display),
        );
        result
    }
}

/// The result of any call that changes `object`.
#[cfg_attr(
    not(feature = "tracing"),
    allow(unused_variables, reason = "they are only logged")
)]
pub(crate) fn changed<T>(
    operation: &'static str,
    object: impl Fn() -> String,
    result: Result<T>,
) -> Result<T> {
    let result = result.map_err(|error| {
        // A failed commit may have reached the disk.
        let interrupted = matches!(error.kind(), ErrorKind::Device | ErrorKind::Cancelled);
        error.after_change_if(interrupted)
    });
    #[cfg(feature = "tracing")]
    tracing::debug!(
        operation,
        object = object(),
        error = result.as_ref().err().map(tracing::field::display),
    );
    result
}
