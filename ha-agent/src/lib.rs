#![doc = include_str!("../README.md")]

mod config;
mod daemon;
mod error;
mod etcd_client;
mod events;
mod failback;
mod failed_nodes;
mod flap_guard;
mod forget;
mod handle;
mod heartbeats;
mod kernel;
mod notes;
mod operations;
mod quorum;
mod restart;
mod runtime;
mod server;
mod status;
mod systemd;
mod task;
mod upkeep;
mod view;
mod vote;
mod waker;
mod watchdog;

pub use daemon::run;
pub use error::{Error, ErrorKind, Result};
pub use forget::forget;
pub use runtime::set_point_hook;
