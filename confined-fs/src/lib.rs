#![doc = include_str!("../README.md")]

mod attributes;
mod content;
mod copy;
mod dir;
mod error;
mod extents;
mod inode;
mod walk;

pub use attributes::{Attributes, Flags, Locks, Loss, Owner, Time};
pub use content::copy_content;
pub use copy::{Copied, Destination, copy};
pub use dir::{Dir, Special};
pub use error::{Error, Result};
pub use inode::Inode;
pub use walk::{Entry, Flow, Step};
