//! Simulated nodes, for tests of programs built on this crate.
//!
//! Requires the `testing` feature. Start with [`Simulator`], on which the real operations run.
//! Beneath it, a [`Model`] is one resource: DRBD roles, the replicated store, mounts,
//! containers, ledgers and journals. The model checks that at most one node is active and that no
//! acknowledged write is lost. It does not replace tests on real nodes.

pub(crate) mod backend;
mod simulator;

pub use ha_core::sim::{Model, SimFencer, SimWorld};
pub use simulator::Simulator;
