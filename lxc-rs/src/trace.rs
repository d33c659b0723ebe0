//! Events for the feature `tracing`.
//!
//! The field `error` has only the kind: messages quote liblxc's log and configuration values, which
//! may be secret.

use crate::error::{Error, ErrorKind, Result};

/// Logs the end of a request that changes something.
pub(crate) fn change(operation: &str, object: &str, error: Option<ErrorKind>) {
    #[cfg(feature = "tracing")]
    tracing::debug!(target: "lxc_rs", operation, object, error = error.map(tracing::field::debug));
    #[cfg(not(feature = "tracing"))]
    let _ = (operation, object, error);
}

/// Logs the end of a query.
pub(crate) fn query(operation: &str, object: &str, error: Option<ErrorKind>) {
    #[cfg(feature = "tracing")]
    tracing::trace!(target: "lxc_rs", operation, object, error = error.map(tracing::field::debug));
    #[cfg(not(feature = "tracing"))]
    let _ = (operation, object, error);
}

pub(crate) fn failure<T>(result: &Result<T>) -> Option<ErrorKind> {
    result.as_ref().err().map(Error::kind)
}
