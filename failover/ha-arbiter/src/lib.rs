//! Arbitration for automatic failover of a DRBD resource: decides which node may be active.
//!
//! A node may acknowledge writes only while DRBD allows it (every other node has the write, or is
//! recorded as outdated) and the arbiter's record names it as owner. [`Agent`] and [`Helper`] are
//! state machines for these decisions, without a clock, threads, or input and output; they send
//! their requests to an [`Engine`].
//!
//! ```
//! use ha_arbiter::{Engine, Members, Memory, Swap};
//! use std::time::Duration;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let members = Members::new(["node1", "node2"])?;
//! let node1 = members.node("node1").expect("named above");
//! let mut engine = Memory::new();
//! let (seen, lease) = engine.acquire(&Swap::first(node1, members.all(), Duration::from_secs(15)))?;
//! engine.renew(lease)?;
//! assert_eq!(seen.record.owner, node1);
//! # Ok(())
//! # }
//! ```
//!
//! With DRBD 9 quorum the kernel enforces both conditions, and [`quorum`] only decides when to
//! promote and when to step down.
//!
//! # Rules
//!
//! The [`Record`] changes only by compare-and-swap. Other items refer to these rules by number.
//!
//! 1. When a peer disconnects, I/O stays suspended until [`Helper`] has recorded it as outdated.
//! 2. Only a current node takes over, after the owner's lease has expired or the owner is fenced.
//! 3. A lease counts from when its last confirmed renewal was sent. The new owner waits as long.
//! 4. A peer becomes current again only if DRBD shows it UpToDate after the record was read.
//! 5. Without the engine there is no failover. The owner may stay active while it is connected
//!    to every node that could take over.
//! 6. In a switchover the source stops the service before it records the target as owner.
//! 7. A node whose disk has failed, or that has shut down cleanly, is recorded as outdated.
//! 8. Late responses and requests have no effect, and fencing evidence expires when another node
//!    changes the record.
//! 9. A node that is not current may also take over if it sees all nodes connected and Secondary,
//!    and is in sync with a current node.
//! 10. The owner of a pair may promise to leave the network before its lease ends. Its peer then
//!     waits only for that shorter client lease.
//!
//! # Not included
//!
//! This crate starts and stops nothing. The program that uses it carries out each [`Action`], and
//! has a watchdog that resets the node at [`Agent::until`].

mod agent;
#[cfg(test)]
mod check;
mod engine;
mod error;
#[cfg(feature = "etcd")]
pub mod etcd;
mod helper;
mod memory;
mod node;
pub mod quorum;
mod record;
mod refused;
mod schedule;

pub use agent::{Action, Agent, Config, Drbd, Silence, Ticket};
pub use engine::{Answer, Engine, Request};
pub use error::{Error, ErrorKind, Result};
pub use helper::{Helper, Step};
pub use memory::Memory;
pub use node::{Members, Node, Nodes};
pub use record::{Lease, Record, Revision, Swap, VersionedRecord};
pub use refused::Refused;

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct ReadmeDoctests;
