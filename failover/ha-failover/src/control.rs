//! The cluster as one node reaches it: its peers, the agent and the cluster manager.

pub mod agent;
pub(crate) mod authority;
pub(crate) mod backend;
pub(crate) mod cluster;
pub mod disarmed;
pub(crate) mod machine;
pub mod pacemaker;
pub mod peer;
