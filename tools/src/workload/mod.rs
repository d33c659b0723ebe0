//! Numbered records: a program that keeps them, writers that note what was acknowledged, and the verdict about both.
//!
//! `failover drill` and `./demo` find out with them whether a move or a takeover loses anything.

pub mod client;
pub mod newest;
pub mod record;
pub mod verdict;

/// The program that keeps the records, as the init of a container, and that runs the writers. It is linked statically,
/// so that the container needs only this file.
pub const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/workload"));
