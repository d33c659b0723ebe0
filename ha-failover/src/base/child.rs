//! Ends an operation in time although a thread of it hangs in the kernel.
//!
//! A process exits only when all its threads have ended, and a thread that sleeps in `mount(2)` or inside a DRBD
//! request cannot even be killed. So a child process does the work, and this process waits for its messages. It passes
//! on the child's output (a reader of our output must not have to wait for the child to exit), uses the exit status
//! that the child announces, and abandons the child when a step has exceeded its deadline without a message.
//!
//! The child has a process group of its own, so that ^C reaches only this process. This process passes the first signal
//! on; the child ends its current step and undoes. At the second signal it kills the child immediately.

#![allow(
    unsafe_code,
    reason = "fork: a second start of the program would be part of every downtime; a signal is ignored"
)]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{IsTerminal, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigHandler, SigSet, SigmaskHow, Signal, kill, signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork, getpid, getppid, pipe2};

use crate::base::error::{Error, ErrorKind, Result};
use crate::base::exit;

/// Additional time for the child after the announced deadline: the child's own error message is better.
const GRACE: Duration = Duration::from_secs(5);

/// The exit status of a Rust program that panics.
const PANICKED: u8 = 101;

/// How often to check whether a signal has come.
const TICK: Duration = Duration::from_millis(100);

/// The task name if there is only one.
pub(crate) const MAIN: &str = "-";

/// Messages of the process that waits.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Word {
    /// A signal asked for the end, and the operation ends in an orderly way.
    #[non_exhaustive]
    Interrupted {
        /// The signal, e.g. `SIGINT`.
        signal: &'static str,
        /// How it ends.
        how: String,
    },
    /// The working process was abandoned: its last step may still happen.
    #[non_exhaustive]
    LeftBehind {
        /// Because of a second signal, not of a deadline.
        stopped: bool,
        /// The action.
        doing: String,
        /// What happened.
        message: String,
        /// What to do about it.
        remedy: &'static str,
        /// How long it has worked.
        took: Duration,
    },
}

/// The connection from the working process to the one that waits for it; without such a process it does nothing.
///
/// It also carries the request to end: [`Guard::interrupted`].
#[derive(Clone, Debug, Default)]
pub struct Guard {
    word: Arc<Mutex<Option<File>>>,
    interrupted: Arc<AtomicBool>,
    listeners: Arc<Mutex<Vec<Weak<Listener>>>>,
}

/// Is called when an operation is asked to end.
pub(crate) type Listener = dyn Fn() + Send + Sync;

impl Guard {
    /// Announces a new step and its maximum duration. `task` is a name; each task has its own deadline.
    pub(crate) fn begin(&self, task: &str, what: &str, deadline: Duration) {
        let ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
        self.tell(&format!("{ms} {task} {}\n", what.replace('\n', " ")));
    }

    /// Announces the end of a step; a short pause before the next one follows.
    pub(crate) fn between(&self, task: &str) {
        self.begin(task, "write down what was done", Duration::from_secs(60));
    }

    /// Announces the end of a task.
    pub(crate) fn over(&self, task: &str) {
        self.tell(&format!("over {task}\n"));
    }

    /// From now on a signal ends an operation in an orderly way: the running step ends, then the steps before it are
    /// undone.
    pub(crate) fn ends_in_order(&self) {
        self.takes_signals(
            "the running step ends, then everything is undone; repeat the signal to stop at once",
        );
    }

    /// From now on a signal immediately ends an operation that only waits.
    pub(crate) fn ends_at_once(&self) {
        self.takes_signals("it ends; repeat the signal to stop at once");
    }

    /// `how` is a description for users who send a signal. Without a child process the calling program handles signals
    /// itself.
    fn takes_signals(&self, how: &str) {
        if self.word().is_none() {
            return;
        }
        for signal in end_signals().iter() {
            // Only fails for signals that cannot be caught.
            let _ = signal_hook::flag::register(signal as i32, Arc::clone(&self.interrupted));
        }
        self.tell(&format!("in-order {how}\n"));
    }

    /// The same connection, for an operation that can be ended separately.
    pub(crate) fn apart(&self) -> Self {
        Guard {
            word: Arc::clone(&self.word),
            ..Guard::default()
        }
    }

    /// Calls `listener` once when the operation is asked to end, unless the result has been dropped by then.
    ///
    /// A signal only sets a flag. One thread looks at it for all listeners, however many stores move at once.
    pub(crate) fn on_interrupt(
        &self,
        listener: impl Fn() + Send + Sync + 'static,
    ) -> Arc<Listener> {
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

    /// The flag that ends the operation; a program may set it itself.
    #[must_use]
    pub fn interrupted(&self) -> &Arc<AtomicBool> {
        &self.interrupted
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::SeqCst)
    }

    fn announce_exit(&self, status: u8) {
        let _ = std::io::stdout().flush();
        self.tell(&format!("exit {status}\n"));
    }

    fn word(&self) -> MutexGuard<'_, Option<File>> {
        self.word.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tell(&self, line: &str) {
        if let Some(pipe) = self.word().as_mut() {
            // If the receiver has exited, this process will exit in a moment, too.
            let _ = pipe.write_all(line.as_bytes());
        }
    }
}

/// Runs `work` in a supervised child process, and returns its exit status in the parent only.
///
/// The parent relays the child's output and abandons the child if a step hangs in the kernel past
/// its deadline. Pass the [`Guard`] to [`Cluster::guarded`](crate::Cluster::guarded), so that
/// operations announce their deadlines. `notify` runs in the parent.
///
/// The child exits when `work` returns, or with status 101 if it panics. If a signal kills the
/// child, the parent raises the same signal.
///
/// # Errors
///
/// [`ErrorKind::Usage`] if the process has more than one thread, as under an async runtime;
/// [`ErrorKind::Observe`] if the child cannot be created. `work` has not run in either case.
///
/// # Examples
///
/// ```
/// use ha_failover::{ErrorKind, exit, try_in_child};
///
/// assert_eq!(try_in_child(&mut |_| {}, |_guard| exit::REFUSED)?, exit::REFUSED);
///
/// let from_thread = std::thread::spawn(|| try_in_child(&mut |_| {}, |_| exit::DONE));
/// assert_eq!(from_thread.join().unwrap().unwrap_err().kind(), ErrorKind::Usage);
/// # Ok::<(), ha_failover::Error>(())
/// ```
pub fn try_in_child(notify: &mut dyn FnMut(&Word), work: impl FnOnce(&Guard) -> u8) -> Result<u8> {
    match fork_supervised(notify)? {
        Forked::Parent {
            status,
            child,
            previous_mask,
        } => {
            reap(child);
            let _ = previous_mask.thread_set_mask();
            Ok(status)
        }
        Forked::Child(guard) => {
            // Unwinding would run the caller's destructors in both processes.
            let status = catch_unwind(AssertUnwindSafe(|| work(&guard))).unwrap_or(PANICKED);
            guard.announce_exit(status);
            std::process::exit(status.into())
        }
    }
}

/// Like [`try_in_child`], but **returns in both processes**, so it must be the last call in `main`.
///
/// If the process has more than one thread or cannot fork, `work` runs unsupervised in the calling
/// process.
pub fn in_child(notify: &mut dyn FnMut(&Word), work: impl FnOnce(&Guard) -> u8) -> u8 {
    match fork_supervised(notify) {
        Ok(Forked::Parent { status, .. }) => status,
        Ok(Forked::Child(guard)) => {
            let status = work(&guard);
            guard.announce_exit(status);
            status
        }
        Err(_) => work(&Guard::default()),
    }
}

enum Forked {
    Parent {
        status: u8,
        child: Pid,
        previous_mask: SigSet,
    },
    Child(Guard),
}

/// Forks. The child returns at once, the parent when the child has finished or was abandoned.
fn fork_supervised(notify: &mut dyn FnMut(&Word)) -> Result<Forked> {
    let begun = Instant::now();
    require_single_thread()?;
    let failed = |errno: Errno| {
        Error::new(ErrorKind::Observe, "cannot create a worker process")
            .caused_by(std::io::Error::from(errno))
    };
    let pipes = prepare().map_err(failed)?;
    let parent = getpid();
    let signals = end_signals();
    // Otherwise both processes would print what is buffered.
    let _ = std::io::stdout().flush();
    let previous_mask = signals
        .thread_swap_mask(SigmaskHow::SIG_BLOCK)
        .map_err(failed)?;
    // SAFETY: `require_single_thread` found only this thread, which has started no other since.
    // The child therefore inherits no lock or half-written data from another thread.
    match unsafe { fork() } {
        Err(errno) => {
            let _ = previous_mask.thread_set_mask();
            Err(failed(errno))
        }
        Ok(ForkResult::Child) => {
            let _ = nix::unistd::setpgid(Pid::from_raw(0), Pid::from_raw(0));
            // Programs that the child starts must not inherit the mask.
            let _ = signals.thread_unblock();
            Ok(Forked::Child(become_worker(pipes, parent)))
        }
        Ok(ForkResult::Parent { child }) => {
            let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
            let signal_fd = SignalFd::with_flags(&signals, flags);
            if signal_fd.is_err() {
                // A signal then kills both processes.
                let _ = signals.thread_unblock();
            }
            let status = Watch::new(pipes, child, begun, signal_fd.ok(), notify).run();
            Ok(Forked::Parent {
                status,
                child,
                previous_mask,
            })
        }
    }
}

fn require_single_thread() -> Result<()> {
    let threads = std::fs::read_dir("/proc/self/task")
        .map_err(|e| Error::new(ErrorKind::Observe, "cannot list /proc/self/task").caused_by(e))?
        .count();
    if threads == 1 {
        return Ok(());
    }
    let message = format!("cannot fork a process that has {threads} threads");
    Err(Error::new(ErrorKind::Usage, message).remedy("fork before starting any thread"))
}

/// Reaps a child that has announced its exit. The wait is bounded: a thread may hang in the kernel.
fn reap(child: Pid) {
    let deadline = Instant::now() + Duration::from_secs(1);
    while waitpid(child, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive)
        && Instant::now() < deadline
    {
        thread::sleep(Duration::from_millis(1));
    }
}

/// The signals that end an operation in an orderly way. A signal that this process was started to ignore (`nohup`, `&`
/// in a script) stays ignored.
fn end_signals() -> SigSet {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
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

struct Pipes {
    word: (OwnedFd, OwnedFd),
    /// Only if our output is not a terminal: nothing waits for the end of a terminal.
    out: Option<(OwnedFd, OwnedFd)>,
    err: Option<(OwnedFd, OwnedFd)>,
}

fn prepare() -> nix::Result<Pipes> {
    let pipe = || pipe2(OFlag::O_CLOEXEC);
    Ok(Pipes {
        word: pipe()?,
        out: if std::io::stdout().is_terminal() {
            None
        } else {
            Some(pipe()?)
        },
        err: if std::io::stderr().is_terminal() {
            None
        } else {
            Some(pipe()?)
        },
    })
}

fn become_worker(pipes: Pipes, parent: Pid) -> Guard {
    // If only the visible process is killed, this one must end too.
    let _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
    if getppid() != parent {
        let _ = kill(getpid(), Signal::SIGKILL);
    }
    // It prints to a terminal from a background process group; with `stty tostop` this signal would stop it. SAFETY:
    // ignoring a signal runs no code of ours.
    let _ = unsafe { signal(Signal::SIGTTOU, SigHandler::SigIgn) };
    if let Some((_, write)) = pipes.out {
        let _ = nix::unistd::dup2_stdout(write);
    }
    if let Some((_, write)) = pipes.err {
        let _ = nix::unistd::dup2_stderr(write);
    }
    Guard {
        word: Arc::new(Mutex::new(Some(File::from(pipes.word.1)))),
        ..Guard::default()
    }
}

struct Watch<'a> {
    child: Pid,
    tell: &'a mut dyn FnMut(&Word),
    begun: Instant,
    signals: Option<SignalFd>,
    /// How the child ends its operation in an orderly way when it gets a signal, if it does.
    in_order: Option<String>,
    /// The signal that was passed on.
    passed_on: Option<Signal>,
    word: File,
    out: Option<File>,
    err: Option<File>,
    /// Output of the child without its newline yet.
    said: Vec<u8>,
    /// What each task does, and its deadline.
    doing: BTreeMap<String, (String, Instant)>,
}

impl<'a> Watch<'a> {
    fn new(
        pipes: Pipes,
        child: Pid,
        begun: Instant,
        signals: Option<SignalFd>,
        tell: &'a mut dyn FnMut(&Word),
    ) -> Self {
        let read = |fd: OwnedFd| {
            let flags = nix::fcntl::FcntlArg::F_SETFL(OFlag::O_NONBLOCK);
            let _ = nix::fcntl::fcntl(&fd, flags);
            File::from(fd)
        };
        Watch {
            child,
            tell,
            begun,
            signals,
            in_order: None,
            passed_on: None,
            word: read(pipes.word.0),
            out: pipes.out.map(|(fd, _)| read(fd)),
            err: pipes.err.map(|(fd, _)| read(fd)),
            said: Vec::new(),
            doing: [(
                MAIN.into(),
                ("begin".into(), begun + Duration::from_secs(120)),
            )]
            .into(),
        }
    }

    /// The task with the earliest deadline.
    fn next(&self) -> Option<(&str, Instant)> {
        let tasks = self
            .doing
            .values()
            .map(|(what, until)| (what.as_str(), *until));
        tasks.min_by_key(|(_, until)| *until)
    }

    fn run(mut self) -> u8 {
        loop {
            let left = match self.next() {
                None => GRACE,
                Some((_, until)) => until.saturating_duration_since(Instant::now()),
            };
            if left.is_zero() {
                return self.given_up();
            }
            let millis = u16::try_from(left.as_millis() + 1).unwrap_or(u16::MAX);
            let mut fds = vec![PollFd::new(self.word.as_fd(), PollFlags::POLLIN)];
            for file in [&self.out, &self.err].into_iter().flatten() {
                fds.push(PollFd::new(file.as_fd(), PollFlags::POLLIN));
            }
            if let Some(signals) = &self.signals {
                fds.push(PollFd::new(signals.as_fd(), PollFlags::POLLIN));
            }
            match poll(&mut fds, PollTimeout::from(millis)) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(_) => return self.ended(),
            }
            // Earlier output is printed before the last message is used.
            let word = self.listen();
            self.pass_on();
            match word {
                Said::More => {
                    if self.signalled() {
                        return self.stopped();
                    }
                }
                Said::Exit(status) => return status,
                Said::Closed => return self.ended(),
            }
        }
    }

    /// Passes the first signal on. Returns whether there was a second one.
    fn signalled(&mut self) -> bool {
        let Some(Ok(Some(info))) = self.signals.as_mut().map(|s| s.read_signal()) else {
            return false;
        };
        let signal = i32::try_from(info.ssi_signo)
            .ok()
            .and_then(|n| Signal::try_from(n).ok())
            .unwrap_or(Signal::SIGTERM);
        if self.passed_on.is_some() {
            // When a terminal closes, the shell and the kernel may both send this signal.
            return signal != Signal::SIGHUP;
        }
        self.passed_on = Some(signal);
        let _ = kill(self.child, signal);
        // Otherwise it ends immediately, like any program, and nothing is undone.
        if let Some(how) = self.in_order.clone() {
            let signal = signal.as_str();
            (self.tell)(&Word::Interrupted { signal, how });
        }
        false
    }

    /// Stopped immediately by a second signal.
    fn stopped(mut self) -> u8 {
        let doing = self.doing();
        let message = format!("stopped at once while it was to {doing}; nothing is undone");
        let remedy = "run the same command again; it checks the state first";
        self.left_behind(true, doing, message, remedy)
    }

    /// Abandoned at its deadline.
    fn given_up(mut self) -> u8 {
        let doing = self.doing();
        let message = format!(
            "{doing}: no answer at its deadline; it hangs in the kernel (process {}) and may still happen",
            self.child
        );
        let remedy = "look at the kernel log for I/O that hangs, then run the same command again; it checks the \
        state first";
        self.left_behind(false, doing, message, remedy)
    }

    fn left_behind(
        &mut self,
        stopped: bool,
        doing: String,
        message: String,
        remedy: &'static str,
    ) -> u8 {
        self.pass_on();
        let _ = kill(self.child, Signal::SIGKILL);
        (self.tell)(&Word::LeftBehind {
            stopped,
            doing,
            message,
            remedy,
            took: self.begun.elapsed(),
        });
        // Reaped if it has already exited.
        let _ = waitpid(self.child, Some(WaitPidFlag::WNOHANG));
        exit::UNKNOWN
    }

    /// The current action.
    fn doing(&self) -> String {
        self.next().map_or("end", |(what, _)| what).to_owned()
    }

    fn listen(&mut self) -> Said {
        let mut buffer = [0; 4096];
        let closed = loop {
            match self.word.read(&mut buffer) {
                Ok(0) => break true,
                Ok(n) => self.said.extend_from_slice(&buffer[..n]),
                Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
                Err(e) => break e.kind() != std::io::ErrorKind::WouldBlock,
            }
        };
        // Its last message counts although the connection is closed: the kernel may still hold the process.
        while let Some(end) = self.said.iter().position(|b| *b == b'\n') {
            let line: Vec<u8> = self.said.drain(..=end).collect();
            let line = String::from_utf8_lossy(&line);
            let (first, rest) = line.trim_end().split_once(' ').unwrap_or(("", ""));
            if first == "exit" {
                return Said::Exit(rest.parse().unwrap_or(exit::ERROR));
            }
            if first == "in-order" {
                self.in_order = Some(rest.to_owned());
                continue;
            }
            if first == "over" {
                self.doing.remove(rest);
                continue;
            }
            let (task, what) = rest.split_once(' ').unwrap_or((MAIN, rest));
            let deadline = Duration::from_millis(first.parse().unwrap_or(0));
            let now = Instant::now();
            let until = now
                .checked_add(deadline.saturating_add(GRACE))
                .unwrap_or(now + Duration::from_secs(365 * 24 * 3600));
            self.doing.insert(task.to_owned(), (what.to_owned(), until));
        }
        if closed { Said::Closed } else { Said::More }
    }

    /// Passes on the child's output, in its order.
    fn pass_on(&mut self) {
        let errors = self.err.as_mut().map(drain).unwrap_or_default();
        if let Some(file) = &mut self.out {
            // An operation must not stop half way because a reader has exited.
            let mut out = std::io::stdout().lock();
            let _ = out.write_all(&drain(file)).and_then(|()| out.flush());
        }
        let _ = std::io::stderr().write_all(&errors);
    }

    /// The child ended without a message: this process ends in the same way.
    fn ended(mut self) -> u8 {
        let how = loop {
            match waitpid(self.child, None) {
                Err(Errno::EINTR) => {}
                how => break how,
            }
        };
        self.pass_on();
        match how {
            Ok(WaitStatus::Exited(_, status)) => u8::try_from(status).unwrap_or(exit::ERROR),
            Ok(WaitStatus::Signaled(_, signal, _)) => {
                let _ = end_signals().thread_unblock();
                let _ = kill(getpid(), signal);
                exit::ERROR
            }
            _ => exit::ERROR,
        }
    }
}

enum Said {
    More,
    Exit(u8),
    Closed,
}

fn drain(file: &mut File) -> Vec<u8> {
    let mut all = Vec::new();
    // Ends with "would block", which is not an error here.
    let _ = file.read_to_end(&mut all);
    all
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn listeners_hear_of_an_interruption_once_unless_they_have_left() {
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

    #[test]
    fn the_last_word_counts_though_the_line_is_closed() {
        let pipes = prepare().unwrap();
        let mut word = File::from(pipes.word.1.try_clone().unwrap());
        word.write_all(b"60000 - look\nexit 10\n").unwrap();
        drop(word);
        let mut tell = |_: &Word| {};
        let mut watch = Watch::new(pipes, Pid::from_raw(1), Instant::now(), None, &mut tell);
        assert!(matches!(watch.listen(), Said::Exit(10)));
        assert!(matches!(watch.listen(), Said::Closed));
    }
}
