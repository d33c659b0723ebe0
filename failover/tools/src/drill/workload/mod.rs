//! A test workload: a server that stores numbered records, clients that log acknowledgements, and
//! a checker. `failover drill` and `./demo` use it to detect lost writes.

pub mod client;
pub mod newest;
pub mod record;
pub mod verdict;

/// The program that keeps the records, as the init of a container, and that runs the writers. It is linked statically,
/// so that the container needs only this file.
pub const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/workload"));
