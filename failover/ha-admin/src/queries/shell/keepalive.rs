//! Ends the ssh session of this process soon after its client has vanished.
//!
//! With its defaults, sshd keeps the idle session of a dead client for two hours.

use std::fs;
use std::os::fd::OwnedFd;
use std::time::Duration;

use bounded_read::Limit;
use rustix::net::sockopt;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

const INTERVAL: Duration = Duration::from_secs(10);
/// How long probes or data may stay unacknowledged. Our own ssh client waits as long.
const TIMEOUT_MS: u32 = 60_000;

/// Has the kernel probe the client. It does nothing if this process does not descend from sshd.
pub(super) fn probe_ssh_client() {
    for connection in descriptors_of_sshd().into_iter().flatten() {
        // Only a TCP socket has these options.
        let _ = sockopt::set_tcp_keepintvl(&connection, INTERVAL)
            .and_then(|()| sockopt::set_tcp_user_timeout(&connection, TIMEOUT_MS))
            .and_then(|()| sockopt::set_tcp_keepidle(&connection, INTERVAL))
            .and_then(|()| sockopt::set_socket_keepalive(&connection, true));
    }
}

/// Copies of the descriptors of the nearest ancestor that is sshd.
fn descriptors_of_sshd() -> Option<Vec<OwnedFd>> {
    let field = |pid: i32, key: &str| {
        let status =
            bounded_read::read_to_string(format!("/proc/{pid}/status"), Limit::KERNEL).ok()?;
        Some(
            status
                .lines()
                .find_map(|line| line.strip_prefix(key))?
                .trim()
                .to_owned(),
        )
    };
    let own = std::process::id().cast_signed();
    let mut ancestors = std::iter::successors(Some(own), |pid| field(*pid, "PPid:")?.parse().ok());
    let sshd =
        ancestors.find(|pid| field(*pid, "Name:").is_some_and(|name| name.starts_with("sshd")))?;
    let pidfd = pidfd_open(Pid::from_raw(sshd)?, PidfdFlags::empty()).ok()?;
    let entries = fs::read_dir(format!("/proc/{sshd}/fd")).ok()?;
    let numbers = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let copy = |number| pidfd_getfd(&pidfd, number, PidfdGetfdFlags::empty()).ok();
    Some(numbers.filter_map(copy).collect())
}
