#![doc = include_str!("../README.md")]

mod archive;
mod bytes;
pub mod create;
pub mod disk_limits;
mod error;
pub mod export;
pub mod exposure;
pub mod id_range;
pub mod identity;
pub mod import;
pub mod migration;
mod mount;
mod outside;
pub mod own_files;
pub mod parent_cgroup;
pub mod planted_links;
mod settings;
mod space;
pub mod subvolumes;
mod usage;
pub mod users;

pub use archive::survey::Archive;
pub use bytes::Bytes;
pub use error::{Error, Result};
pub use mount::MountEntry;
pub use outside::{OutsideMount, outside_mounts};
pub use settings::{Setting, command_words, is_command};
pub use space::Budget;
pub use usage::{Place, Role, Usage, Used};

/// Describes each loss, or only the first twenty and the number of the others.
#[must_use]
pub fn described(lost: &[confined_fs::Loss]) -> Vec<String> {
    const NAMED: usize = 20;
    let more = lost.len().checked_sub(NAMED).filter(|more| *more > 0);
    let named = lost.iter().take(NAMED).map(ToString::to_string);
    named
        .chain(more.map(|more| format!("{more} more")))
        .collect()
}
