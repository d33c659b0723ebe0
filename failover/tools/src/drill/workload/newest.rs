//! Keeps a server from working for writers that have given up.
//!
//! This source file is used by the database of the demo, and by the workload program, which is built separately.

use std::collections::BTreeMap;
use std::net::{TcpListener, TcpStream};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// Calls `answer` for each connection, with its number, in a thread of its own. Never returns.
pub fn accept(listener: &TcpListener, answer: impl Fn(TcpStream, u64) + Sync) {
    let answer = &answer;
    thread::scope(|scope| {
        for (stream, connection) in listener.incoming().zip(0..) {
            let answers = stream.and_then(|stream| {
                thread::Builder::new().spawn_scoped(scope, move || answer(stream, connection))
            });
            if answers.is_err() {
                // Too many wait for held writes; they end when the writes continue.
                thread::sleep(Duration::from_millis(100));
            }
        }
    });
}

/// The newest connection of each writer. [`accept`] numbers the connections.
///
/// A writer without an answer reconnects and sends its next record. A server that stored all of these would, once it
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
