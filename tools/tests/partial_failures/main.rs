//! Faults that leave a node running but unable to serve.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod detection;
mod faults;
#[cfg(feature = "agent")]
mod recovery;
