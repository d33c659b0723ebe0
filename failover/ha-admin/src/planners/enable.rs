//! Turns fencing, automatic failover, monitoring and backups on and off, by editing the files that configure them.

mod automatic;
pub(crate) mod backups;
mod disable;
pub(crate) mod etcd;
pub(crate) mod fencing;
pub(crate) mod monitoring;
mod prerequisites;
pub(crate) mod quorum;
#[cfg(test)]
mod tests;

pub(crate) use automatic::AGENT_UNIT;
pub use automatic::{EnableAutomatic, Engine, ExistingEtcd};
pub use backups::{BackupTarget, EnableBackups};
pub use disable::Disable;
pub use etcd::Witness;
pub use fencing::{EnableFencing, FenceAgent};
pub use monitoring::{EnableMonitoring, Receiver, ReceiverFormat};
pub use quorum::Tiebreaker;
