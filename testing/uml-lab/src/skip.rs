//! Reports tests that did not run. Rust's test harness has no such verdict and prints `ok`.

use std::fmt::Display;
use std::io::Write;

pub(crate) fn is_enabled(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| value == "1")
}

/// Writes the line `SKIPPED: <test name>: <reason>` to standard error, bypassing the harness's output capture.
///
/// Call it on the test's own thread, whose name is the test's, and then return from the test.
pub fn skip(reason: impl Display) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("unnamed thread");
    let reason = reason.to_string().replace('\n', " ");
    // One write, on a line of its own: the harness may have left a line unfinished.
    let line = format!("\nSKIPPED: {test}: {reason}\n");
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Like [`skip`], for a prerequisite that a complete test run must have.
///
/// # Panics
///
/// If the environment has `LAB_REQUIRED=1`.
#[track_caller]
pub fn skip_unless_required(reason: impl Display) {
    assert!(
        !is_enabled("LAB_REQUIRED"),
        "LAB_REQUIRED=1 forbids skipping: {reason}"
    );
    skip(reason);
}
