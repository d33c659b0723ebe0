//! The clock, the log and threads.

use std::io::Write;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ha_failover::node::PointHook;
use nix::time::{ClockId, clock_gettime};

use crate::error::{Error, Result};

/// The polling interval of an idle task.
pub(super) const TICK: Duration = Duration::from_millis(250);

/// A task that has not polled for this long is stalled. Its longest wait is for a promotion.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(20);

static POINT_HOOK: OnceLock<PointHook> = OnceLock::new();

/// For crash tests: calls `hook` before and after each step and each request to etcd.
#[doc(hidden)]
pub fn set_point_hook(hook: PointHook) {
    // A process runs one agent, so the first hook stays.
    let _ = POINT_HOOK.set(hook);
}

pub(super) fn point(when: &str, what: &str) {
    if let Some(hook) = POINT_HOOK.get() {
        hook(when, what);
    }
}

/// The protocol's clock: the time since boot, including suspend.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME)
        .map(Duration::from)
        .expect("this clock exists on every Linux")
}

pub(super) fn log(object: &str, text: &str) {
    log_line(&format!("{object}: {text}"));
}

pub(super) fn log_line(text: &str) {
    let _ = writeln!(std::io::stderr(), "{}", node_ops::shown_lines(text));
}

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
    let thread = thread::Builder::new().name(name.to_owned());
    thread
        .spawn(work)
        .map_err(|e| Error::io(format_args!("cannot start thread {name}"), e))
}
