//! Keeps the memory of a large snapshot mapped for the next one.

use crate::model::{Connection, Device, PeerDevice, Resource};
use std::sync::atomic::{AtomicUsize, Ordering};

/// A resource with one volume and one peer.
const RESOURCE_BYTES: usize =
    size_of::<Resource>() + size_of::<Device>() + size_of::<Connection>() + size_of::<PeerDevice>();

/// The most that is announced; glibc then retains up to twice as much.
const MAX_BYTES: usize = 8 << 20;

/// Announces a state of this size to the allocator.
///
/// A state consists of small allocations. When it is dropped, glibc returns
/// them to the kernel, and faulting them in again can cost as much as the query.
/// It retains twice the largest block ever freed (mallopt(3)), so one untouched
/// block is allocated and freed. A program's own malloc settings still apply.
pub(crate) fn expect_resources(count: usize) {
    static ANNOUNCED: AtomicUsize = AtomicUsize::new(0);
    let bytes = count.saturating_mul(RESOURCE_BYTES).min(MAX_BYTES);
    if ANNOUNCED.fetch_max(bytes, Ordering::Relaxed) < bytes {
        drop(std::hint::black_box(Vec::<u8>::with_capacity(bytes)));
    }
}
