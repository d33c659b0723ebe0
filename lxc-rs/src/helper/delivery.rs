//! Decides whether init must get a signal again.
//!
//! The kernel drops a signal for an init that has no handler for it, as one that was just executed.
//! An init that did get it must not get a second one: it may run its shutdown twice, or cut it short.

use std::ffi::CStr;
use std::fs;

use crate::container::Container;

const SIGINT: u32 = 2;
const SIGPWR: u32 = 30;
/// `SIGRTMIN + 3` of the GNU C library, which halts systemd.
const SYSTEMD_HALT: u32 = 37;

/// What would become of the signal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Disposition {
    Dropped,
    /// Blocked or waited for. That is no proof of delivery: a shell blocks all signals while it forks.
    Queued,
    Handled,
}

pub(crate) struct Delivery {
    init: i32,
    /// The signals that liblxc may choose, as in the masks of `/proc/PID/status`.
    signals: u64,
    last: Disposition,
}

impl Delivery {
    /// Call it before the halt signal is sent.
    pub(crate) fn halt(container: &Container, init: i32) -> Self {
        Self::new(container, init, c"lxc.signal.halt", &[SIGPWR, SYSTEMD_HALT])
    }

    /// Call it before the reboot signal is sent.
    pub(crate) fn reboot(container: &Container, init: i32) -> Self {
        Self::new(container, init, c"lxc.signal.reboot", &[SIGINT])
    }

    /// Call it before the stop signal is sent. The default, SIGKILL, is never dropped.
    pub(crate) fn kill(container: &Container, init: i32) -> Self {
        Self::new(container, init, c"lxc.signal.stop", &[])
    }

    fn new(container: &Container, init: i32, key: &CStr, defaults: &[u32]) -> Self {
        let bit = |signal: u32| 1u64.checked_shl(signal.checked_sub(1)?);
        // liblxc reports a number, and 0 if the key is not set.
        let value = container.0.config_item(key).unwrap_or_default();
        let configured = String::from_utf8_lossy(&value).trim().parse().ok();
        let signals = (configured.and_then(bit))
            .unwrap_or_else(|| defaults.iter().copied().filter_map(bit).sum());
        Self {
            init,
            signals,
            last: disposition(init, signals),
        }
    }

    /// Whether init has become ready for a signal that it may have missed.
    pub(crate) fn is_due_again(&mut self) -> bool {
        if self.last == Disposition::Handled {
            return false;
        }
        let now = disposition(self.init, self.signals);
        now > std::mem::replace(&mut self.last, now)
    }
}

fn disposition(init: i32, signals: u64) -> Disposition {
    let read = |file| fs::read_to_string(format!("/proc/{init}/{file}")).unwrap_or_default();
    // During sigwait(3), the awaited signals do not show as blocked.
    let waits = || signals != 0 && read("wchan").contains("sigtimedwait");
    let waited = waits();
    let status = read("status");
    let has = |field| {
        let mask = status.lines().find_map(|line| line.strip_prefix(field));
        let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        mask.is_some_and(|mask| mask & signals != 0)
    };
    if has("SigCgt:") {
        Disposition::Handled
    } else if waited || has("SigBlk:") || waits() {
        Disposition::Queued
    } else {
        Disposition::Dropped
    }
}
