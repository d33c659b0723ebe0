//! System calls that nix does not provide, or not with an owned result.
#![allow(
    unsafe_code,
    reason = "nix has no wrapper that owns or takes what these do"
)]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::unistd::Pid;

/// A pidfd of the process `pid`, with close-on-exec.
pub(crate) fn pidfd_open(pid: Pid) -> io::Result<OwnedFd> {
    // SAFETY: takes two numbers and reads no memory.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid.as_raw(), 0) };
    let fd = i32::try_from(fd).map_err(io::Error::other)?;
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: new, and without another owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Sends a signal to exactly the process of `pidfd`.
pub(crate) fn pidfd_send_signal(pidfd: BorrowedFd<'_>, signal: Signal) -> io::Result<()> {
    let info = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: a null siginfo is allowed and means the same as kill(2).
    let done = unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            pidfd.as_raw_fd(),
            signal as i32,
            info,
            0,
        )
    };
    if done == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Waits until `fd` is readable; false when the time is over.
pub(crate) fn is_readable_within(fd: BorrowedFd<'_>, time: Duration) -> bool {
    let begun = Instant::now();
    loop {
        // Rounded up, so that the time is over when poll returns.
        let left = time.saturating_sub(begun.elapsed());
        let timeout = PollTimeout::try_from(left.saturating_add(Duration::from_micros(999)))
            .unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(fd, PollFlags::POLLIN)], timeout) {
            Ok(0) if begun.elapsed() < time => {}
            Err(Errno::EINTR) => {}
            ready => return ready == Ok(1),
        }
    }
}

/// A duplicate with close-on-exec, whose number is `least` or higher.
pub(crate) fn duplicate(fd: BorrowedFd<'_>, least: RawFd) -> io::Result<OwnedFd> {
    let fd = fcntl(fd, FcntlArg::F_DUPFD_CLOEXEC(least))?;
    // SAFETY: new, and without another owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Writes by `write` to a socket or pipe whose other end may be closed, without
/// a SIGPIPE for programs that do not ignore it.
pub(crate) fn without_sigpipe<T>(write: impl FnOnce() -> T) -> T {
    let pipe: SigSet = [Signal::SIGPIPE].into_iter().collect();
    let Ok(before) = pipe.thread_swap_mask(SigmaskHow::SIG_BLOCK) else {
        return write();
    };
    let written = write();
    if !before.contains(Signal::SIGPIPE) {
        let now = libc::timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        // The signal is blocked, so a pending one came from the write. (A
        // SIGPIPE sent to the whole process at this moment is lost.) SAFETY: a
        // signal set and a time, both alive during the call; no siginfo is
        // requested.
        unsafe { libc::sigtimedwait(pipe.as_ref(), std::ptr::null_mut(), &now) };
    }
    // Cannot fail: the mask was read from this thread.
    let _ = before.thread_set_mask();
    written
}

/// Takes an exclusive lock that lasts until the last copy of the descriptor is closed; false if it is taken.
pub(crate) fn try_lock(fd: BorrowedFd<'_>) -> io::Result<bool> {
    // SAFETY: no pointers.
    if unsafe { libc::flock(fd.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } == 0 {
        return Ok(true);
    }
    match io::Error::last_os_error() {
        error if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
        error => Err(error),
    }
}
