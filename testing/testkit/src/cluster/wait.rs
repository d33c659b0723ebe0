//! Polling.

use std::time::{Duration, Instant};

/// The time limit of one command or wait, generous enough for a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(120);

/// Repeats `probe` until it succeeds. After `limit`, fails with its last error.
#[track_caller]
pub fn poll<T>(limit: Duration, mut probe: impl FnMut() -> Result<T, String>) -> T {
    let begun = Instant::now();
    loop {
        let attempt = Instant::now();
        match probe() {
            Ok(value) => return value,
            Err(state) => assert!(
                begun.elapsed() < limit,
                "timed out after {limit:?}: {state}"
            ),
        }
        // A probe competes for the node's only CPU with the work it waits for, so expensive ones run less often.
        let pause = 4 * attempt.elapsed();
        std::thread::sleep(pause.clamp(Duration::from_millis(100), Duration::from_secs(1)));
    }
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
