//! Threads for calls that may hang, reused while a [`Reuse`] exists.
//!
//! Work never waits for a thread. Without a `Reuse` no thread stays behind, so the caller can fork.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;
use std::{io, thread};

/// Further threads exit when their work is done.
const MAX_IDLE: usize = 24;

/// After this time without a result, [`overlapping`] doubles its threads.
const OVERLAP_DELAY: Duration = Duration::from_millis(100);

static POOL: Pool = Pool::new();

type Work = Box<dyn FnOnce() + Send>;

struct Pool {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// Never longer than `idle`.
    queue: VecDeque<Work>,
    idle: usize,
    users: usize,
}

/// Keeps this crate's finished threads for later calls, until it is dropped.
#[must_use = "threads are reused only while this exists"]
pub struct Reuse(&'static Pool);

impl Reuse {
    /// Starts to reuse threads in this process.
    pub fn begin() -> Self {
        POOL.reuse()
    }
}

impl std::fmt::Debug for Reuse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Reuse")
    }
}

impl Drop for Reuse {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.users -= 1;
        if state.users == 0 {
            self.0.changed.notify_all();
        }
    }
}

/// Runs `work` in the background. `name` applies only while threads are not reused.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    POOL.spawn(name, Box::new(work))
}

/// [`thread::spawn`] with a name, for a long-lived thread. Panics as that does.
pub fn spawn_dedicated(name: &str, work: impl FnOnce() + Send + 'static) {
    let thread = thread::Builder::new().name(name.into());
    thread.spawn(work).expect("cannot start a thread");
}

/// Applies `work` to each item, and returns the results in order. Quick items share one thread, and slow ones hold no
/// other up.
pub fn overlapping<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    if items.len() < 2 {
        return items.iter().map(work).collect();
    }
    let (next, (sender, results)) = (AtomicUsize::new(0), mpsc::channel());
    let take_items = || {
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(at) else { break };
            let _ = sender.send((at, work(item)));
        }
    };
    let waiting = || items.len().saturating_sub(next.load(Ordering::Relaxed));
    let mut done = BTreeMap::new();
    thread::scope(|scope| {
        let mut threads = 0;
        while waiting() > 0 {
            for _ in 0..threads.clamp(1, waiting().max(1)) {
                match thread::Builder::new().spawn_scoped(scope, take_items) {
                    Ok(_) => threads += 1,
                    Err(_) => take_items(),
                }
            }
            while waiting() > 0
                && let Ok((at, result)) = results.recv_timeout(OVERLAP_DELAY)
            {
                done.insert(at, result);
            }
        }
    });
    done.extend(results.try_iter());
    done.into_values().collect()
}

impl Pool {
    const fn new() -> Self {
        Pool {
            state: Mutex::new(State {
                queue: VecDeque::new(),
                idle: 0,
                users: 0,
            }),
            changed: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reuse(&'static self) -> Reuse {
        self.lock().users += 1;
        Reuse(self)
    }

    fn spawn(&'static self, name: &str, work: Work) -> io::Result<()> {
        let mut state = self.lock();
        let reused = state.users > 0;
        if reused && state.idle > state.queue.len() {
            state.queue.push_back(work);
            drop(state);
            self.changed.notify_one();
            return Ok(());
        }
        drop(state);
        let name = if reused { "ha-pool" } else { name };
        let run = move || {
            work();
            while reused && let Some(work) = self.next() {
                work();
            }
        };
        thread::Builder::new()
            .name(name.into())
            .spawn(run)
            .map(drop)
    }

    fn next(&self) -> Option<Work> {
        let mut state = self.lock();
        if state.idle < MAX_IDLE {
            state.idle += 1;
            state = self
                .changed
                .wait_while(state, |state| state.queue.is_empty() && state.users > 0)
                .unwrap_or_else(PoisonError::into_inner);
            state.idle -= 1;
        }
        state.queue.pop_front()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::HashSet;
    use std::sync::{Arc, Barrier, mpsc};

    use super::*;

    #[test]
    fn items_that_wait_for_each_other_overlap_and_keep_their_order() {
        let (items, all_begun) = (Vec::from_iter(0..9), Barrier::new(9));
        let wait_for_all = |item: &i32| {
            all_begun.wait();
            *item
        };
        assert_eq!(overlapping(&items, wait_for_all), items);
    }

    #[test]
    fn threads_are_reused_and_blocked_work_delays_no_other() {
        static POOL: Pool = Pool::new();
        let await_idle = |count| {
            while POOL.lock().idle != count {
                thread::yield_now();
            }
        };
        let run_together = |count: usize| {
            let (sender, ids) = mpsc::channel();
            for (all, sender) in vec![(Arc::new(Barrier::new(count)), sender); count] {
                let work = move || {
                    all.wait();
                    sender.send(thread::current().id()).unwrap();
                };
                POOL.spawn("test", Box::new(work)).unwrap();
            }
            ids.iter().collect::<HashSet<_>>()
        };
        let reuse = POOL.reuse();
        let first = run_together(3);
        await_idle(3);
        assert!(run_together(2 * MAX_IDLE).is_superset(&first));
        await_idle(MAX_IDLE);
        drop(reuse);
        await_idle(0);
    }
}
