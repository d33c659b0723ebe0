//! The worker's side: announces deadlines and receives cancellation.

use std::fs::File;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use bounded_read::Limit;
use nix::sys::signal::{SigSet, Signal};

/// How often to check whether a signal has come.
const TICK: Duration = Duration::from_millis(100);

/// The task name if there is only one.
pub const MAIN: &str = "-";

/// A worker's connection to its supervising process. Without a supervisor it does nothing.
///
/// It also carries the cancellation flag: [`Guard::interrupted`].
#[derive(Clone, Debug, Default)]
pub struct Guard {
    control: Arc<Mutex<Option<File>>>,
    interrupted: Arc<AtomicBool>,
    listeners: Arc<Mutex<Vec<Weak<Listener>>>>,
}

/// Is called when an operation is cancelled.
pub(crate) type Listener = dyn Fn() + Send + Sync;

impl Guard {
    pub(super) fn connected(pipe: File) -> Self {
        Guard {
            control: Arc::new(Mutex::new(Some(pipe))),
            ..Guard::default()
        }
    }

    /// Announces a new step and its maximum duration. `task` is a name; each task has its own
    /// deadline.
    pub fn begin(&self, task: &str, what: &str, deadline: Duration) {
        let ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
        self.send(&format!("{ms} {task} {}\n", what.replace('\n', " ")));
    }

    /// Announces the end of a step; a short pause before the next one follows.
    pub fn between(&self, task: &str) {
        self.begin(task, "record the result", Duration::from_secs(60));
    }

    /// Announces the end of a task.
    pub fn over(&self, task: &str) {
        self.send(&format!("over {task}\n"));
    }

    /// From now on a signal ends an operation in an orderly way: the running step ends, then the
    /// steps before it are rolled back.
    pub fn ends_in_order(&self) {
        self.takes_signals(
            "rolling back after the current step; repeat the signal to stop at once",
        );
    }

    /// From now on a signal immediately ends an operation that only waits.
    pub fn ends_at_once(&self) {
        self.takes_signals("cancelling; repeat the signal to stop at once");
    }

    /// `how` is a description for users who send a signal. Without a child process the calling
    /// program handles signals itself.
    fn takes_signals(&self, how: &str) {
        if self.control().is_none() {
            return;
        }
        for signal in end_signals().iter() {
            // Only fails for signals that cannot be caught.
            let _ = signal_hook::flag::register(signal as i32, Arc::clone(&self.interrupted));
        }
        self.send(&format!("in-order {how}\n"));
    }

    /// The same connection, for an operation that can be ended separately.
    pub fn apart(&self) -> Self {
        Guard {
            control: Arc::clone(&self.control),
            ..Guard::default()
        }
    }

    /// Calls `listener` once when the operation is cancelled, unless the result has been dropped by
    /// then.
    ///
    /// A signal only sets a flag. One thread looks at it for all listeners, however many stores
    /// move at once.
    pub fn on_interrupt(&self, listener: impl Fn() + Send + Sync + 'static) -> Arc<Listener> {
        let listener: Arc<Listener> = Arc::new(listener);
        let mut all = self.listeners();
        all.push(Arc::downgrade(&listener));
        if all.len() == 1 {
            let guard = self.clone();
            thread::spawn(move || {
                loop {
                    thread::sleep(TICK);
                    let mut all = guard.listeners();
                    all.retain(|listener| listener.strong_count() > 0);
                    if guard.is_interrupted() {
                        all.drain(..).filter_map(|l| l.upgrade()).for_each(|l| l());
                    }
                    if all.is_empty() {
                        return;
                    }
                }
            });
        }
        listener
    }

    fn listeners(&self) -> MutexGuard<'_, Vec<Weak<Listener>>> {
        self.listeners
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the flag that cancels the operation when set.
    #[must_use]
    pub fn interrupted(&self) -> &Arc<AtomicBool> {
        &self.interrupted
    }

    /// Whether the operation was cancelled.
    pub fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::SeqCst)
    }

    pub(super) fn announce_exit(&self, status: u8) {
        let _ = std::io::stdout().flush();
        self.send(&format!("exit {status}\n"));
    }

    fn control(&self) -> MutexGuard<'_, Option<File>> {
        self.control.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, line: &str) {
        if let Some(pipe) = self.control().as_mut() {
            // If the receiver has exited, this process will exit in a moment, too.
            let _ = pipe.write_all(line.as_bytes());
        }
    }
}

/// The signals that end an operation in an orderly way. A signal that this process was started to
/// ignore (`nohup`, `&` in a script) stays ignored.
pub(super) fn end_signals() -> SigSet {
    let status =
        bounded_read::read_to_string("/proc/self/status", Limit::KERNEL).unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or(0);
    [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]
        .into_iter()
        .filter(|signal| ignored & (1 << (*signal as u32 - 1)) == 0)
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn interrupt_calls_each_registered_listener_once_and_no_dropped_listener() {
        let guard = Guard::default();
        let (sender, heard) = std::sync::mpsc::channel();
        let listen = |name: &'static str| {
            let sender = sender.clone();
            guard.on_interrupt(move || sender.send(name).unwrap())
        };
        let before = listen("before");
        drop(listen("has left"));
        guard.interrupted().store(true, Ordering::SeqCst);
        assert_eq!(heard.recv(), Ok("before"));
        let after = listen("after");
        assert_eq!(heard.recv(), Ok("after"));
        drop((before, after, sender));
        assert!(heard.recv().is_err());
    }
}
