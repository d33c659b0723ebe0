//! Logs requests, with the feature `tracing`.
//!
//! Only names and errors are logged: the settings of an operation may be secret.

#![cfg_attr(
    not(feature = "tracing"),
    allow(unused_variables, reason = "nothing is logged")
)]

use crate::error::Result;
use crate::op::Operation;
use crate::outcome::Report;

/// A change has ended. An unknown outcome is logged as an error.
pub(crate) fn change(operation: &Operation, result: &Result<Report>) {
    #[cfg(feature = "tracing")]
    tracing::debug!(
        target: "drbd_nl",
        operation = operation.name(),
        object = operation.target(),
        error = match result {
            Ok(report) if report.outcome == crate::Outcome::Unknown => {
                let (name, target) = (operation.name().to_owned(), operation.target());
                Some(crate::outcome::unanswered(name, target).to_string())
            }
            Ok(_) => None,
            Err(error) => Some(error.to_string()),
        },
        "DRBD change ended"
    );
}

/// A query has ended.
pub(crate) fn query<T>(operation: &str, object: impl FnOnce() -> String, result: &Result<T>) {
    #[cfg(feature = "tracing")]
    tracing::trace!(
        target: "drbd_nl",
        operation,
        object = object(),
        error = result.as_ref().err().map(tracing::field::display),
        "DRBD query ended"
    );
}
