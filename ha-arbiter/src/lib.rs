//! Decides which node may serve a replicated store: the two-key protocol, and the engines that keep
//! its record.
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
//! Where DRBD 9's quorum decides, the kernel holds both keys, and [`quorum`] only says when to try
//! and when to let go.
//!
//! The rules, and how they are checked: README.md.
//!
//! # Not included
//!
//! It starts and stops nothing. The program that uses it carries out each [`Action`], and has a
//! watchdog that resets the node at [`Agent::until`].

mod agent;
#[cfg(test)]
mod check;
mod compat;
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

pub use agent::{Action, Agent, Config, Drbd, Ticket};
pub use engine::{Answer, Engine, Request};
pub use error::{Error, ErrorKind, Result};
pub use helper::{Helper, Step};
pub use memory::Memory;
pub use node::{Members, Node, Nodes};
pub use record::{Lease, Record, Revision, Swap, VersionedRecord};
pub use refused::Refused;

// The names of version 0.2.0.
#[doc(no_inline)]
pub use self::{Config as Setup, VersionedRecord as Seen};

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
