//! The demo: plays the whole story on nodes with real kernels, and judges the result.
//!
//! `./demo` runs it. This crate contains what the story needs in addition to the project's other
//! crates and programs: a client that keeps every acknowledgement of the workload, and a recorder in
//! place of each program that must not be called.

/// Prints a line that only `--verbose` shows.
macro_rules! detail {
    ($($format:tt)*) => {
        $crate::transcript::detail(format!($($format)*))
    };
}

mod automatic;
mod by_hand;
pub mod chaos;
pub mod client;
#[cfg(feature = "database")]
pub mod database;
pub mod engine;
mod full;
pub mod load;
pub mod losses;
mod pacemaker;
mod pacemaker_stock;
pub mod play;
mod provision;
mod quorum;
mod reactor;
mod recorder;
pub mod result;
pub mod scenario;
pub mod stage;
mod story;
pub mod transcript;

use tools::workload::verdict;

/// The examples of the project's README compile.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
#[derive(Debug)]
pub struct Readme;
