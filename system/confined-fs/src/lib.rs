#![doc = include_str!("../README.md")]

mod attributes;
mod content;
mod copy;
mod dir;
mod error;
mod extents;
mod inode;
mod metadata;
mod walk;

pub use attributes::{Attributes, Locks, Loss};
pub use content::copy_content;
pub use copy::{Copied, Destination, copy};
pub use dir::{Dir, Special};
pub use error::{Error, Result};
pub use inode::Inode;
pub use metadata::{Flags, Owner, Time};
pub use walk::{Entry, Flow, Step};
