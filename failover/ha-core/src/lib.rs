#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod base;
pub mod event;
pub mod exec;
pub mod model;
pub mod placement;
pub mod planner;
pub mod secret;
#[cfg(any(test, feature = "testing"))]
pub mod sim;
pub mod stored;

pub use base::{
    clock, done, duration, error, exit, exit_status, finding, human, one_line, remedy, runtime,
};
#[cfg(any(test, feature = "host"))]
pub use base::{files, reserve};
pub use error::{Error, ErrorKind, Result};
pub use model::request::{ReleaseOptions, Request};
pub use placement::Placement;
