//! Examines and signals the process that holds a lock.

use std::path::Path;

use bounded_read::Limit;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Working;

impl Working {
    /// Whether the process is stopped by a signal or a tracer, or was killed and cannot exit. A
    /// process in any other state ends its command by itself at the deadline.
    #[must_use]
    pub fn is_hung(&self) -> bool {
        let status = Path::new("/proc").join(&self.pid).join("status");
        bounded_read::read_to_string(status, Limit::KERNEL)
            .is_ok_and(|status| is_stopped_or_has_pending_kill(&status))
    }

    /// Sends SIGTERM to the process, and SIGCONT in case it is stopped. Returns whether both
    /// signals could be sent.
    #[must_use]
    pub fn interrupt(&self) -> bool {
        let pid = self
            .pid
            .parse()
            .ok()
            .filter(|pid| *pid > 1)
            .map(Pid::from_raw);
        pid.is_some_and(|pid| {
            kill(pid, Signal::SIGTERM)
                .and(kill(pid, Signal::SIGCONT))
                .is_ok()
        })
    }
}

fn is_stopped_or_has_pending_kill(proc_status: &str) -> bool {
    const SIGKILL_MASK: u64 = 1 << (Signal::SIGKILL as u64 - 1);
    let mut status_fields = proc_status.lines().filter_map(|line| line.split_once(':'));
    status_fields.any(|(name, value)| match name {
        "State" => value.trim_start().starts_with(['T', 't']),
        "SigPnd" | "ShdPnd" => u64::from_str_radix(value.trim(), 16)
            .is_ok_and(|pending_signals| pending_signals & SIGKILL_MASK != 0),
        _ => false,
    })
}
