//! One node: booting it, running programs in it, losing it.

mod disks;
mod files;
mod handle;
mod life;
mod machine;
mod power;
mod programs;

pub use disks::NodeDisk;
pub use handle::Node;
pub(crate) use machine::{Machine, PortPlan};
