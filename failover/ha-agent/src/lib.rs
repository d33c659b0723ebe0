#![doc = include_str!("../README.md")]

mod config;
mod daemon;
mod enroll;
mod error;
mod feeder;
mod forget;
mod host;
mod runtime;
mod server;
#[cfg(test)]
mod sim;
mod startup;
mod supervisor;
mod system;
mod systemd;
mod workers;

pub use config::etcd_options;
pub use daemon::run;
pub use enroll::enroll;
pub use error::{Error, ErrorKind, Result};
pub use forget::{discard_abandoned, forget};
pub use runtime::set_point_hook;
