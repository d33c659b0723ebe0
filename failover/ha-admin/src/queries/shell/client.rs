//! Notices when the user of a shell has gone.

use std::fs;
use std::io::{self, PipeWriter};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use node_ops::{process, tcp};
use rustix::net::{Shutdown, shutdown, sockopt};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

const INTERVAL_MS: u16 = 10_000;
/// The client of ssh has vanished if it is silent at so many checks in a row.
const SILENT_CHECKS: u32 = 6;

/// Calls `release` when the result is dropped, or when nobody reads this process's output any more. sshd lets a command
/// without a terminal run on after its client has gone.
pub(super) fn when_gone(release: impl FnOnce() + Send + 'static) -> io::Result<PipeWriter> {
    let (ended, running) = io::pipe()?;
    std::thread::Builder::new().spawn(move || {
        let mut silent_checks = check_ssh_client(0).unwrap_or_default();
        for stream in [io::stderr().as_fd(), io::stdout().as_fd()] {
            let mut hangups = [stream, ended.as_fd()].map(|it| PollFd::new(it, PollFlags::empty()));
            while matches!(poll(&mut hangups, INTERVAL_MS), Ok(0) | Err(Errno::EINTR)) {
                silent_checks = check_ssh_client(silent_checks).unwrap_or_default();
            }
        }
        release();
    })?;
    Ok(running)
}

/// Has the kernel probe the client, and ends the connection to one that has vanished: with its defaults, sshd would keep
/// it for two hours. Returns the new count of silent checks, or `None` if the client answers or there is none.
///
/// `TCP_USER_TIMEOUT` would not do, because it also ends the connection of a client that merely pauses its reading.
fn check_ssh_client(silent_checks: u32) -> Option<u32> {
    let (descriptors, connections) = (descriptors_of_sshd()?, tcp::connections().ok()?);
    // Later sockets are those of forwarded ports.
    let (socket, connection) = descriptors.iter().find_map(|descriptor| {
        let inode = rustix::fs::fstat(descriptor).ok()?.st_ino;
        let connection = connections.iter().find(|it| it.inode == inode)?;
        Some((descriptor, connection))
    })?;
    let interval = Duration::from_millis(INTERVAL_MS.into());
    sockopt::set_tcp_keepintvl(socket, interval).ok()?;
    sockopt::set_tcp_keepidle(socket, interval).ok()?;
    sockopt::set_socket_keepalive(socket, true).ok()?;
    let silent_checks = (connection.unanswered > 0).then_some(silent_checks + 1)?;
    if silent_checks >= SILENT_CHECKS {
        shutdown(socket, Shutdown::Both).ok()?;
    }
    Some(silent_checks)
}

/// Copies of the descriptors of the nearest ancestor that is sshd, in ascending order.
fn descriptors_of_sshd() -> Option<Vec<OwnedFd>> {
    let mut ancestors =
        std::iter::successors(Some(std::process::id()), |pid| process::parent(*pid));
    let is_sshd =
        |pid: &u32| process::status(*pid, "Name").is_some_and(|it| it.starts_with("sshd"));
    let sshd = ancestors.find(is_sshd)?;
    let pidfd = pidfd_open(Pid::from_raw(sshd.cast_signed())?, PidfdFlags::empty()).ok()?;
    let entries = fs::read_dir(format!("/proc/{sshd}/fd")).ok()?;
    let numbers = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let copy = |number| pidfd_getfd(&pidfd, number, PidfdGetfdFlags::empty()).ok();
    Some(numbers.filter_map(copy).collect())
}
