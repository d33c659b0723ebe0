#![doc = include_str!("../README.md")]

mod commands;
mod error;
mod fencer;
mod managed;
pub mod ocf;
mod restarts;
mod xml;

pub use commands::{failures, set_promotion_score};
pub use error::{Error, ErrorKind, Result};
pub use fencer::PacemakerFencer;
pub use managed::{ManagedResource, RUNTIME_DIR, fence_peer};
pub use restarts::RestartBackoff;
pub use xml::NodeState;
