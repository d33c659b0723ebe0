//! Decides whether init must get a signal again.
//!
//! The kernel drops a signal for an init that has no handler for it, as one that was just executed.
//! An init that did get it must not get a second one: it may run its shutdown twice, or cut it short.

use std::ffi::CStr;
use std::fs;

use crate::container::Container;

const SIGINT: u32 = 2;
const SIGSEGV: u32 = 11;
const SIGPWR: u32 = 30;
/// `SIGRTMIN + 3` of the GNU C library, which halts systemd.
const SYSTEMD_HALT: u32 = 37;

pub(crate) struct Delivery {
    init: i32,
    /// The signals that liblxc may choose, as in the masks of `/proc/PID/status`.
    signals: u64,
    /// Init's auxiliary vector when it got the signal. Each exec gives it another.
    received_by: Option<Vec<u8>>,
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
        let mut delivery = Self {
            init,
            signals,
            received_by: None,
        };
        delivery.is_due_again();
        delivery
    }

    /// Whether init listens now and has not got the signal yet. A wrapper may execute the real init after it got one.
    pub(crate) fn is_due_again(&mut self) -> bool {
        let program = fs::read(format!("/proc/{}/auxv", self.init));
        let program = program.ok().filter(|vector| !vector.is_empty());
        let is_due = program.is_some() && program != self.received_by && self.listens();
        if is_due {
            self.received_by = program;
        }
        is_due
    }

    fn listens(&self) -> bool {
        let read = |file| fs::read_to_string(format!("/proc/{}/{file}", self.init));
        // During sigwait(3), the awaited signals do not show as blocked.
        // Only root can read `stack`, and `wchan` names the wrong function on some architectures.
        let names_wait =
            |file| read(file).is_ok_and(|functions| functions.contains("sigtimedwait"));
        let waits = || names_wait("wchan") || names_wait("stack");
        let waited = waits();
        let status = read("status").unwrap_or_default();
        let mask = |field| {
            let mask = status.lines().find_map(|line| line.strip_prefix(field));
            mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
                .unwrap_or(0)
        };
        // A shell blocks all signals while it forks, and drops them afterwards.
        let blocked = Some(mask("SigBlk:")).filter(|mask| mask & 1 << (SIGSEGV - 1) == 0);
        let heard = mask("SigCgt:") | blocked.unwrap_or(0);
        self.signals != 0 && (heard & self.signals != 0 || waited || waits())
    }
}
