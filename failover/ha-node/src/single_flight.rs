//! One call for all threads that need it at the same time.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// What several threads read together: each gets a result that was begun after it asked for one.
#[derive(Debug)]
pub(crate) struct SingleFlight<T> {
    state: Mutex<State<T>>,
    ended: Condvar,
    patience: Duration,
}

#[derive(Debug)]
struct State<T> {
    /// How many were begun, and whether the last of them still runs.
    begun: u64,
    runs: bool,
    failed: u64,
    /// The last one that ended well, with its number and the time of its beginning.
    last: Option<(u64, Instant, Arc<T>)>,
}

impl<T> Default for SingleFlight<T> {
    fn default() -> Self {
        let state = State {
            begun: 0,
            runs: false,
            failed: 0,
            last: None,
        };
        SingleFlight {
            state: Mutex::new(state),
            ended: Condvar::new(),
            patience: Duration::from_secs(20),
        }
    }
}

impl<T> SingleFlight<T> {
    /// Another thread is not waited for longer than `patience`: it may hang in the kernel.
    pub(crate) fn new(patience: Duration) -> Self {
        SingleFlight {
            patience,
            ..Self::default()
        }
    }

    /// After a failure all that waited read side by side, and each gets an error of its own.
    pub(crate) fn get<E>(&self, read: impl FnOnce() -> Result<T, E>) -> Result<Arc<T>, E> {
        self.since(None, read)
    }

    /// [`SingleFlight::get`], for which a result that was begun after `since` will do as well.
    pub(crate) fn since<E>(
        &self,
        since: Option<Instant>,
        read: impl FnOnce() -> Result<T, E>,
    ) -> Result<Arc<T>, E> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let (wanted, failed) = (state.begun + 1, state.failed);
        let mut late = false;
        loop {
            if let Some((number, begun, read)) = &state.last
                && (*number >= wanted || since.is_some_and(|since| *begun > since))
            {
                return Ok(Arc::clone(read));
            }
            if late || !state.runs || state.failed != failed {
                break;
            }
            let waited = self.ended.wait_timeout(state, self.patience);
            let (now, waited) = waited.unwrap_or_else(PoisonError::into_inner);
            (state, late) = (now, waited.timed_out());
        }
        state.begun += 1;
        state.runs = true;
        let number = state.begun;
        let begun = Instant::now();
        drop(state);
        let read = read().map(Arc::new);
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.runs &= number != state.begun;
        match &read {
            Ok(_) if state.last.as_ref().is_some_and(|last| last.0 > number) => {}
            Ok(read) => state.last = Some((number, begun, Arc::clone(read))),
            Err(_) => state.failed += 1,
        }
        drop(state);
        self.ended.notify_all();
        read
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::thread;

    use super::SingleFlight;

    #[test]
    fn result_is_reused_only_if_its_read_began_after_the_given_time() {
        let shared = SingleFlight::default();
        let before = std::time::Instant::now();
        thread::sleep(std::time::Duration::from_millis(20));
        let during = shared
            .get(|| Ok::<_, ()>(std::time::Instant::now()))
            .unwrap();
        assert_eq!(shared.since(Some(*during), || Err(())), Err(()));
        assert_eq!(shared.since(Some(before), || Err(())), Ok(during));
    }

    /// Many threads need few reads, and none gets what was read before it asked.
    #[test]
    fn concurrent_callers_share_reads_but_none_gets_a_read_older_than_its_call() {
        let (shared, reads) = (SingleFlight::default(), AtomicU64::new(0));
        let (shared, reads) = (&shared, &reads);
        thread::scope(|scope| {
            for _ in 0..50 {
                scope.spawn(move || {
                    let before = reads.load(Ordering::SeqCst);
                    let read = || {
                        let number = reads.fetch_add(1, Ordering::SeqCst) + 1;
                        thread::sleep(std::time::Duration::from_millis(20));
                        Ok::<_, ()>(number)
                    };
                    assert!(*shared.get(read).unwrap() > before);
                });
            }
        });
        assert!(reads.load(Ordering::SeqCst) < 50);
        assert_eq!(shared.get(|| Err::<u64, _>("no")), Err("no"));
    }
}
