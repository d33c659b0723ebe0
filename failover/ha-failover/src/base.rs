//! Errors, findings, time, files and processes. Depends on nothing else in this crate.

pub(crate) mod child;
pub(crate) mod clock;
pub(crate) mod done;
pub(crate) mod duration;
pub(crate) mod error;
pub mod exit;
pub(crate) mod exit_status;
pub(crate) mod files;
pub(crate) mod finding;
pub mod human;
pub(crate) mod one_line;
pub(crate) mod remedy;
pub mod reserve;
pub mod runtime;
pub(crate) mod single_flight;
pub mod threads;
