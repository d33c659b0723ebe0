//! System calls and `/proc` readings for a forced stop.
#![allow(
    unsafe_code,
    reason = "nix has no real-time signals, swapoff or these ioctls"
)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use nix::NixPath;
use nix::errno::Errno;
use nix::sys::signal::Signal;
use node_ops::process::Process;

/// `_IOWR('X', 120, int)`, linux/fs.h.
const FITHAW: u32 = 0xC004_5878;
/// linux/loop.h.
const LOOP_CLR_FD: u32 = 0x4C01;

/// Signals a process other than init and this one. It may have exited already.
pub(super) fn signal(pid: u32, signal: i32) {
    if pid != std::process::id()
        && let Ok(pid @ 2..) = i32::try_from(pid)
    {
        // SAFETY: kill(2) takes no pointer, and a positive id names a single process.
        unsafe { libc::kill(pid, signal) };
    }
}

/// Parses a signal as liblxc writes it: `10`, `SIGUSR1` or `SIGRTMIN+3`.
pub(super) fn signal_number(name: &str) -> Option<i32> {
    let name = name.to_uppercase();
    if let Some(offset) = name.strip_prefix("SIGRTMIN+") {
        return libc::SIGRTMIN().checked_add(offset.parse().ok()?);
    }
    let named = name.parse::<Signal>().map(|signal| signal as i32);
    named.or_else(|_| name.parse()).ok()
}

/// Whether a process is gone within `limit`.
pub(super) fn exits(pid: u32, limit: Duration) -> bool {
    Process::open(pid)
        .and_then(|p| p.wait(limit))
        .unwrap_or(true)
}

/// Fails with `EINVAL` if the file system is not frozen.
pub(super) fn thaw(mount: &Path) -> io::Result<()> {
    let file = File::open(mount)?;
    // SAFETY: the descriptor is open, and FITHAW ignores its argument.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), FITHAW as _, 0) })?;
    Ok(())
}

/// A loop device that is in use is detached when its last user closes it.
pub(super) fn detach_loop(device: &Path) -> io::Result<()> {
    let file = File::open(device)?;
    // SAFETY: the descriptor is open, and LOOP_CLR_FD takes no argument.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), LOOP_CLR_FD as _, 0) })?;
    Ok(())
}

pub(super) fn swap_off(path: &Path) -> io::Result<()> {
    // SAFETY: the path ends in a NUL and outlives the call.
    Errno::result(path.with_nix_path(|path| unsafe { libc::swapoff(path.as_ptr()) })?)?;
    Ok(())
}
