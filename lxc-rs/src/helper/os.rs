//! System calls that are missing in `std`.

use std::ffi::{CStr, CString, c_char, c_int, c_long, c_short, c_uint, c_ulong, c_void};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

use crate::wire;

unsafe extern "C" {
    fn fcntl(fd: c_int, command: c_int, ...) -> c_int;
    fn prctl(option: c_int, ...) -> c_int;
    fn syslog(priority: c_int, format: *const c_char, ...);
    pub(crate) fn syscall(number: c_long, ...) -> c_long;
    fn poll(fds: *mut PollFd, count: c_ulong, timeout: c_int) -> c_int;
    fn waitpid(pid: c_int, status: *mut c_int, options: c_int) -> c_int;
    fn kill(pid: c_int, signal: c_int) -> c_int;
    fn pipe2(fds: *mut c_int, flags: c_int) -> c_int;
    fn execvp(file: *const c_char, argv: *const *const c_char) -> c_int;
    fn write(fd: c_int, data: *const c_void, length: usize) -> isize;
    fn signal(number: c_int, handler: extern "C" fn(c_int)) -> usize;
    fn setsid() -> c_int;
    fn setpgid(pid: c_int, group: c_int) -> c_int;
    fn chdir(path: *const c_char) -> c_int;
    fn read(fd: c_int, data: *mut c_void, length: usize) -> isize;
    fn close(fd: c_int) -> c_int;
    fn dup2(from: c_int, to: c_int) -> c_int;
    fn ioctl(fd: c_int, request: c_ulong, ...) -> c_int;
}

/// `struct pollfd`, poll.h.
#[repr(C)]
struct PollFd {
    fd: c_int,
    events: c_short,
    revents: c_short,
}

const F_SETFD: c_int = 2;
const FD_CLOEXEC: c_int = 1;
const O_CLOEXEC: c_int = 0o2_000_000;
const POLLIN: c_short = 1;
const PR_SET_NAME: c_int = 15;
const LOG_ERR: c_int = 3;
const SIGKILL: c_int = 9;
// These two numbers are the same on all architectures except alpha.
const SYS_PIDFD_OPEN: c_long = 434;
const SYS_CLOSE_RANGE: c_long = 436;
const CLOSE_RANGE_CLOEXEC: c_uint = 4;

/// Leaves the caller's terminal, and makes standard input the controlling terminal if it is one.
pub(crate) fn new_session() {
    const TIOCSCTTY: c_ulong = 0x540E;
    // SAFETY: neither call takes a pointer.
    unsafe {
        setsid();
        ioctl(0, TIOCSCTTY, 0);
    }
}

/// Makes this process the leader of a new process group.
pub(crate) fn new_process_group() {
    // SAFETY: takes two numbers.
    unsafe { setpgid(0, 0) };
}

/// Changes the working directory without allocating, or returns errno.
pub(crate) fn change_dir(path: &CStr) -> Result<(), i32> {
    // SAFETY: reads a NUL-terminated string that lives for the call.
    match unsafe { chdir(path.as_ptr()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error().raw_os_error().unwrap_or(0)),
    }
}

/// Waits for a byte from the parent; false if that has ended.
///
/// # Safety
///
/// This is a forked child that never uses or closes its copy of `writer` again.
pub(crate) unsafe fn await_parent(reader: BorrowedFd<'_>, writer: BorrowedFd<'_>) -> bool {
    let mut byte = 0_u8;
    // SAFETY: by the caller's promise; `read` writes at most the one byte.
    unsafe {
        close(writer.as_raw_fd());
        read(reader.as_raw_fd(), (&raw mut byte).cast(), 1) == 1
    }
}

/// Replaces the ignoring of SIGPIPE, which Rust's runtime sets up, by a handler that does nothing.
/// An ignored signal would be inherited by init, hooks, templates and attached commands.
pub(crate) fn catch_sigpipe() {
    const SIGPIPE: c_int = 13;
    extern "C" fn nothing(_: c_int) {}
    // SAFETY: the handler does nothing, so it may run at any time.
    unsafe { signal(SIGPIPE, nothing) };
}

/// Makes `stream` the standard stream with this number, from 0 to 2.
pub(crate) fn replace_stream(number: RawFd, stream: BorrowedFd<'_>) -> bool {
    // SAFETY: the standard streams have no owner here.
    unsafe { dup2(stream.as_raw_fd(), number) == number }
}

/// Redirects the output of a template or hook to the log.
pub(crate) fn log_output() {
    let log = format!("/proc/self/fd/{}", wire::LOG);
    let Ok(log) = File::options().append(true).open(log) else {
        return;
    };
    for number in 1..3 {
        // SAFETY: replaces standard output and error, which have no owner here.
        unsafe { dup2(log.as_raw_fd(), number) };
    }
}

/// Takes ownership of a descriptor that this program inherited.
///
/// # Safety
///
/// It must be open and have no other owner in this program.
pub(crate) unsafe fn inherited(number: RawFd) -> OwnedFd {
    // SAFETY: by the caller's promise.
    unsafe { OwnedFd::from_raw_fd(number) }
}

/// Sets the process name that `ps -o comm` shows.
pub(crate) fn set_name(name: &CStr) {
    // SAFETY: reads a NUL-terminated string that lives for the call.
    unsafe { prctl(PR_SET_NAME, name.as_ptr()) };
}

/// Writes to the system log.
pub(crate) fn log_error(message: &str) {
    let message = CString::new(message).unwrap_or_default();
    // SAFETY: the format takes one string; both are NUL-terminated and live for the call.
    unsafe { syslog(LOG_ERR, c"%s".as_ptr(), message.as_ptr()) };
}

/// Closes every descriptor from `first` on; does nothing before Linux 5.9.
///
/// # Safety
///
/// Nothing in this program owns or uses one of them.
pub(crate) unsafe fn close_from(first: RawFd) {
    // SAFETY: reads no memory; the descriptors are unused by the caller's promise.
    unsafe { syscall(SYS_CLOSE_RANGE, first as c_uint, c_uint::MAX, 0) };
}

/// Sets close-on-exec on every descriptor from `first` on, so that the programs
/// we execute inherit nothing from the host program.
pub(crate) fn close_on_exec_from(first: RawFd) {
    // SAFETY: changes a flag of descriptors and reads no memory.
    let done = unsafe {
        syscall(
            SYS_CLOSE_RANGE,
            first as c_uint,
            c_uint::MAX,
            CLOSE_RANGE_CLOEXEC,
        )
    };
    if done == 0 {
        return;
    }
    // Before Linux 5.11, one by one.
    for entry in std::fs::read_dir("/proc/self/fd")
        .into_iter()
        .flatten()
        .flatten()
    {
        if let Some(fd) = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok())
            && fd >= first
        {
            // SAFETY: changes a flag; a number that is not a descriptor is only
            // an error.
            unsafe { fcntl(fd, F_SETFD, FD_CLOEXEC) };
        }
    }
}

/// Clears the close-on-exec flag.
pub(crate) fn keep_on_exec(fd: BorrowedFd<'_>) {
    // SAFETY: changes a flag of an open descriptor and reads no memory.
    unsafe { fcntl(fd.as_raw_fd(), F_SETFD, 0) };
}

/// A pipe, both ends closed on exec.
pub(crate) fn pipe() -> io::Result<(File, OwnedFd)> {
    let mut fds = [0; 2];
    // SAFETY: writes two numbers into an array of two.
    if unsafe { pipe2(fds.as_mut_ptr(), O_CLOEXEC) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: both are new and have no other owner.
    unsafe { Ok((File::from_raw_fd(fds[0]), OwnedFd::from_raw_fd(fds[1]))) }
}

/// A pidfd of a process; `None` if it has ended.
pub(crate) fn pidfd(pid: i32) -> Option<OwnedFd> {
    // SAFETY: takes two numbers and reads no memory.
    let fd = unsafe { syscall(SYS_PIDFD_OPEN, pid, 0_u32) };
    let fd = c_int::try_from(fd).ok().filter(|fd| *fd >= 0)?;
    // SAFETY: new, and without another owner.
    Some(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Waits until the process of `pidfd` has ended; false when the time is over.
pub(crate) fn ended(pidfd: &OwnedFd, within: Duration) -> bool {
    ready([Some(pidfd.as_fd())], within)[0]
}

/// Waits until one of the descriptors is readable or closed; returns which ones
/// are. `None` is never ready.
pub(crate) fn ready<const N: usize>(
    fds: [Option<BorrowedFd<'_>>; N],
    within: Duration,
) -> [bool; N] {
    let mut fds = fds.map(|fd| PollFd {
        // A negative number is ignored.
        fd: fd.map_or(-1, |fd| fd.as_raw_fd()),
        events: POLLIN,
        revents: 0,
    });
    let millis = c_int::try_from(within.as_millis()).unwrap_or(c_int::MAX);
    // SAFETY: `N` of `pollfd`, laid out as poll.h has it, alive during the call.
    unsafe { poll(fds.as_mut_ptr(), N as c_ulong, millis) };
    fds.map(|fd| fd.revents != 0)
}

/// Sends a signal to our child `pid`.
pub(crate) fn signal_child(pid: i32, signal: i32) {
    // SAFETY: `pid` is a child that was not waited for yet, so no other process
    // has the number.
    unsafe { kill(pid, signal) };
}

/// Kills our child `pid`, or with a negative number its process group.
pub(crate) fn kill_child(pid: i32) {
    signal_child(pid, SIGKILL);
}

/// Collects our child `pid` and returns its wait status.
pub(crate) fn reap(pid: i32) -> io::Result<i32> {
    loop {
        let mut status = 0;
        // SAFETY: writes one number.
        if unsafe { waitpid(pid, &mut status, 0) } == pid {
            return Ok(status);
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

/// Executes `argv`, found along PATH; returns only on failure, with errno.
///
/// # Safety
///
/// `argv` holds pointers to C strings and ends in a null one.
pub(crate) unsafe fn exec(argv: &[*const c_char]) -> i32 {
    // SAFETY: by the caller; there is at least the null pointer to read.
    unsafe { execvp(*argv.first().unwrap_or(&std::ptr::null()), argv.as_ptr()) };
    io::Error::last_os_error().raw_os_error().unwrap_or(0)
}

/// Writes to a descriptor, without allocating.
pub(crate) fn write_raw(fd: BorrowedFd<'_>, data: &[u8]) {
    // SAFETY: reads `data`, which is borrowed for the call.
    unsafe { write(fd.as_raw_fd(), data.as_ptr().cast(), data.len()) };
}
