//! A seeded, deterministic simulation of a cluster whose nodes run the shipped supervisor, planner and executor.
//!
//! [`scenario`] draws a cluster and its faults, and [`history`] plays them. [`safety`], [`record`] and [`liveness`]
//! judge the result, and excuse only the [`limits`]. The other modules model what is behind the `Host` trait.

mod actions;
mod directed;
mod drbd;
mod facts;
mod faults;
mod generations;
mod history;
mod host;
mod jobs;
mod limits;
mod liveness;
mod machine;
mod operations;
mod record;
pub(crate) mod regression;
mod safety;
mod scenario;
mod tests;
mod watchdog;
mod world;
