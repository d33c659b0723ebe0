//! Counts deliveries, for the metrics.

use std::sync::atomic::AtomicU64;

/// The deliveries to one receiver since the start.
#[derive(Debug, Default)]
pub(crate) struct DeliveryCounters {
    /// The receiver's position in the file and its host or program, such as `1:chat.example`.
    pub(crate) receiver: String,
    pub(crate) delivered: AtomicU64,
    pub(crate) failed: AtomicU64,
}
