//! The client's side of the protocol: logins to the nodes, and calls to them.

pub(crate) mod host;
pub(crate) mod hosts;
