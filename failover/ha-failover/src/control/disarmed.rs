//! Whether automatic failover is paused, as set by `failover disarm` and `failover arm`.
//!
//! With etcd the mode is stored there. With DRBD quorum each node stores it in its state directory,
//! and the nodes exchange it when it changes and when a node rejoins. It survives reboots. Data
//! safety does not depend on it, because DRBD lets only one partition write.

pub(crate) mod record;
mod sync;

pub use record::{Disarmed, Mode};
pub use sync::agree;
pub(crate) use sync::broadcast;
