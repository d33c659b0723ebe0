//! A seeded, deterministic simulation of a cluster whose nodes run the shipped supervisor.
//!
//! [`scenario`] draws a cluster and its faults, [`history`] plays them, and [`safety`] and
//! [`liveness`] judge the result. The other modules model what is behind the `Host` trait.

mod drbd;
mod facts;
mod faults;
mod history;
mod host;
mod jobs;
mod liveness;
mod machine;
mod operations;
pub(crate) mod regression;
mod safety;
mod scenario;
mod tests;
mod watchdog;
mod world;
