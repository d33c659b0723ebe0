//! Errors, findings, time and files. Depends on nothing else in this crate.

pub mod clock;
pub mod done;
pub mod duration;
pub mod error;
pub mod exit;
pub mod exit_status;
#[cfg(any(test, feature = "host"))]
pub mod files;
pub mod finding;
pub mod human;
pub mod one_line;
pub mod remedy;
#[cfg(any(test, feature = "host"))]
pub mod reserve;
pub mod runtime;
