//! The peer protocol, which runs operations and status queries on other nodes.
//!
//! The default transport runs `failover serve-peer` through the system's `ssh`, with the user's
//! configuration and keys. No request data reaches a shell.
//! [`Cluster::with_transport`](crate::Cluster::with_transport) installs another one. Both ends
//! exchange JSON lines:
//!
//! ```text
//! both:   {"hello":"ha-failover","schema":2,"version":"0.2.4","node":"node2","time":1798200000}
//! client: {"ask":"run","resource":"r0","request":{"request":"handover","peer_placement":null}}
//! server: {"event":"begin",…}  …  {"event":"end","outcome":"done","exit":0,…}
//! client: {"ask":"interrupt","resource":"r0"}     cancels the operation
//! ```
//!
//! A connection carries any number of requests. Operations on different resources run in parallel,
//! and each reply names its resource. If the connection fails, they continue on the server, and the
//! client reports their outcome as unknown.

pub mod keys;
pub(crate) mod protocol;
pub(crate) mod session;
pub(crate) mod ssh;
pub(crate) mod transport;

pub use session::Session;
pub use ssh::{COMMAND, Ssh};
pub use transport::{Line, Peer};
