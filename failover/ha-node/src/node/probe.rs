//! Detects partial failures: those that leave a node running but unable to serve.
//!
//! A probe reports one observation and returns by its deadline. Damping is up to the caller. See
//! also [`Node::probe_store`](crate::node::Node::probe_store) and [`Node::trouble`](crate::node::Node::trouble).

pub(super) mod http;
mod interfaces;
mod network;
mod oom;
mod store;

pub use interfaces::Interface;
pub use network::{NetworkFault, client_network};
pub use network::{bridges_with_uplink, expect_uplink};
pub use oom::oom_victim;
pub(super) use store::hangs;
pub use store::{DISK_THREAD, StoreFault};
