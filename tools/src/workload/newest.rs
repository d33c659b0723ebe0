//! Keeps a server from working for writers that have given up.
//!
//! This source file is used by the database of the demo, and by the workload program, which is built separately.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The newest connection of each writer. Connections are numbered as they are accepted.
///
/// A writer without an answer connects anew and sends its next record. A server that stored all of these would, once it
/// is slow, get more work than it can do, and never answer in time again.
#[derive(Debug, Default)]
pub struct Newest(Mutex<BTreeMap<u32, u64>>);

impl Newest {
    /// Notes that `writer` has greeted on `connection`.
    pub fn greets(&self, writer: u32, connection: u64) {
        let mut all = self.all();
        let newest = all.entry(writer).or_default();
        *newest = connection.max(*newest);
    }

    /// Whether `writer` has made a later connection, and so waits for no answer on this one.
    #[must_use]
    pub fn has_left(&self, writer: u32, connection: u64) -> bool {
        let all = self.all();
        all.get(&writer).is_some_and(|newest| *newest > connection)
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<u32, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
