//! The clock, threads and crash points.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ha_node::node::PointHook;
use nix::time::{ClockId, clock_gettime};

use crate::error::{Error, Result};
use crate::host::Input;

/// Passes an input to the supervisor, from any thread and without blocking.
pub(super) type Notify = Arc<dyn Fn(Input) + Send + Sync>;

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

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
    let thread = thread::Builder::new().name(name.to_owned());
    thread
        .spawn(work)
        .map_err(|e| Error::io(format_args!("cannot start thread {name}"), e))
}
