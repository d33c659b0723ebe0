//! The resource agent `ocf:ha-failover:store`: one promotable clone for each resource.
//!
//! Each action is an operation of [`ha_failover::operate`] with all its checks, so Pacemaker cannot
//! promote stale data. A node gets a promotion score only if its promotion would be accepted.

mod agent;
pub mod code;
mod health;
mod invocation;
mod policy;
mod probes;

pub use agent::{Host, run};
pub use invocation::{Action, Parameters};

/// The output of the `meta-data` action.
pub const META_DATA: &str = include_str!("ocf/meta-data.xml").trim_ascii_end();
