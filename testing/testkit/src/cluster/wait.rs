//! Polling.

use std::time::{Duration, Instant};

/// The time limit of one command or wait, generous enough for a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(240);

/// Repeats `probe` until it succeeds. After `limit`, fails with its last error.
#[track_caller]
pub fn poll<T>(limit: Duration, probe: impl FnMut() -> Result<T, String>) -> T {
    match try_poll(limit, probe) {
        Ok(value) => value,
        Err(state) => panic!("timed out after {limit:?}: {state}"),
    }
}

/// Like [`poll`], but returns the last error.
pub fn try_poll<T, E>(limit: Duration, mut probe: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let begun = Instant::now();
    loop {
        let attempt = Instant::now();
        let result = probe();
        if result.is_ok() || begun.elapsed() >= limit {
            return result;
        }
        // A probe competes for the node's only CPU with the work it waits for, so expensive ones run less often.
        let pause = 4 * attempt.elapsed();
        std::thread::sleep(pause.clamp(Duration::from_millis(100), Duration::from_secs(1)));
    }
}

/// Does the work for all items at the same time, and returns the results in their order.
pub fn side_by_side<T: Send, R: Send>(
    all: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(all.into_iter().map(|one| scope.spawn(|| work(one))));
        let results = threads.into_iter().map(|thread| thread.join());
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

/// Waits up to [`DEADLINE`] for a condition.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    poll(DEADLINE, || {
        condition()
            .then_some(())
            .ok_or_else(|| format!("waiting until {what}"))
    });
}
