//! Keeps track of the threads that read a store, which block for as long as it does not respond.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use bounded_read::Limit;

/// A thread that sleeps in the kernel for this long without a break is blocked.
const BLOCKED_AFTER: Duration = Duration::from_secs(2);

/// The same for an interruptible sleep. The monitor of a container that exits in a frozen store does not answer.
const UNANSWERED_AFTER: Duration = Duration::from_secs(5);

/// Lives as long as its thread.
#[derive(Default)]
pub(super) struct Reader {
    thread: AtomicI32,
    /// Its number of context switches when it was first seen asleep, and when that was.
    asleep: Mutex<Option<(u64, Instant)>>,
}

fn abandoned() -> MutexGuard<'static, BTreeMap<PathBuf, Weak<Reader>>> {
    static ALL: Mutex<BTreeMap<PathBuf, Weak<Reader>>> = Mutex::new(BTreeMap::new());
    ALL.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Reader {
    /// The thread that was abandoned in this store, unless it has ended.
    pub(super) fn left_in(mount: &Path) -> Weak<Self> {
        abandoned().get(mount).cloned().unwrap_or_default()
    }

    pub(super) fn abandon(reader: Weak<Self>, mount: &Path) {
        abandoned().insert(mount.to_owned(), reader);
    }

    /// Called by the thread.
    pub(super) fn enter(&self) {
        self.thread
            .store(nix::unistd::gettid().as_raw(), Ordering::SeqCst);
    }

    /// Call it repeatedly. A thread that is only slow does not count.
    pub(super) fn is_blocked(&self) -> bool {
        let path = format!(
            "/proc/self/task/{}/status",
            self.thread.load(Ordering::SeqCst)
        );
        let status = bounded_read::read_to_string(path, Limit::KERNEL).unwrap_or_default();
        let field = |name: &str| {
            status
                .lines()
                .find_map(|line| Some(line.strip_prefix(name)?.trim()))
        };
        let switches = field("voluntary_ctxt_switches:").and_then(|count| count.parse().ok());
        let limit = match field("State:").and_then(|state| state.chars().next()) {
            Some('D') => BLOCKED_AFTER,
            Some('S') => UNANSWERED_AFTER,
            _ => Duration::MAX,
        };
        let mut asleep = self.asleep.lock().unwrap_or_else(PoisonError::into_inner);
        asleep.take_if(|(before, _)| Some(*before) != switches);
        switches.is_some_and(|now| asleep.get_or_insert((now, Instant::now())).1.elapsed() >= limit)
    }
}
