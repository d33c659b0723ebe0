//! Ends an operation in time although a thread of it hangs in the kernel.
//!
//! A process exits only when all its threads have ended, and a thread that sleeps in `mount(2)` or
//! inside a DRBD request cannot even be killed. So a child process does the work, and this process
//! waits for its messages. It passes on the child's output (a reader of our output must not have to
//! wait for the child to exit), uses the exit status that the child announces, and abandons the
//! child when a step has exceeded its deadline without a message.
//!
//! The child has a process group of its own, so that ^C reaches only this process. This process
//! passes the first signal on; the child ends its current step and undoes. At the second signal it
//! kills the child immediately.

#![allow(
    unsafe_code,
    reason = "fork: a second start of the program would be part of every downtime; a signal is ignored"
)]

mod guard;
mod supervisor;

use std::fs::File;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{SigHandler, SigSet, SigmaskHow, Signal, kill, signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork, getpid, getppid};

use ha_core::error::{Error, ErrorKind, Result};

pub use guard::Guard;
pub use guard::MAIN;
use guard::end_signals;
pub use supervisor::SupervisorMessage;
use supervisor::{Pipes, Supervisor, prepare};

/// The exit status of a Rust program that panics.
const PANICKED: u8 = 101;

/// Runs `work` in a supervised child process, and returns its exit status in the parent only.
///
/// The parent relays the child's output and abandons the child if a step hangs in the kernel past
/// its deadline. Pass the [`Guard`] to `Cluster::guarded`, so that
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
/// # mod ha_failover { pub use {ha_core::*, ha_node::child::try_in_child}; }
/// use ha_failover::{ErrorKind, exit, try_in_child};
///
/// assert_eq!(try_in_child(&mut |_| {}, |_guard| exit::REFUSED)?, exit::REFUSED);
///
/// let from_thread = std::thread::spawn(|| try_in_child(&mut |_| {}, |_| exit::DONE));
/// assert_eq!(from_thread.join().unwrap().unwrap_err().kind(), ErrorKind::Usage);
/// # Ok::<(), ha_failover::Error>(())
/// ```
pub fn try_in_child(
    notify: &mut dyn FnMut(&SupervisorMessage),
    work: impl FnOnce(&Guard) -> u8,
) -> Result<u8> {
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
pub fn in_child(notify: &mut dyn FnMut(&SupervisorMessage), work: impl FnOnce(&Guard) -> u8) -> u8 {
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
fn fork_supervised(notify: &mut dyn FnMut(&SupervisorMessage)) -> Result<Forked> {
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
            let status = Supervisor::new(pipes, child, begun, signal_fd.ok(), notify).run();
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
    Guard::connected(File::from(pipes.control.1))
}
