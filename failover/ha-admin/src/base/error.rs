//! Shorthands for errors.

use std::fmt::Display;

use ha_failover::{Code, Error, ErrorKind, Finding, Result};

pub(crate) trait Context<T> {
    /// Wraps an error of the system with what was attempted.
    fn context(self, what: impl Display) -> Result<T>;
}

impl<T, E: std::error::Error + Send + Sync + 'static> Context<T> for Result<T, E> {
    fn context(self, what: impl Display) -> Result<T> {
        self.map_err(|e| failed(what.to_string()).caused_by(e))
    }
}

pub(crate) fn failed(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::NotDone, message)
}

pub(crate) fn usage(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Usage, message)
}

/// Turns an error into a reason to refuse a plan.
pub(crate) fn refusal(code: Code, subject: &str, error: &Error) -> Finding {
    Finding::error(
        code,
        subject,
        error.chain(),
        error
            .hint()
            .unwrap_or("correct that and run the command again"),
    )
}

#[cfg(not(feature = "etcd"))]
pub(crate) fn without_etcd() -> Error {
    usage("this program was built without support for etcd")
        .remedy("use the packaged `failover`, or the feature `etcd` of ha-admin")
}
