//! Notifies systemd (`sd_notify(3)`), and asks it why the agent is being stopped.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::time::Duration;

use ha_failover::agent::ResourceStatus;
use node_ops::program;

use crate::host::StopReason;

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(20);

/// The service manager, if one listens.
pub(super) struct Manager {
    socket: Option<(UnixDatagram, SocketAddr)>,
    keep_alive_at: Duration,
    status: String,
}

impl Manager {
    pub(super) fn from_environment() -> Self {
        let address = std::env::var_os("NOTIFY_SOCKET").and_then(|name| {
            match name.as_bytes().strip_prefix(b"@") {
                Some(name) => SocketAddr::from_abstract_name(name),
                None => SocketAddr::from_pathname(&name),
            }
            .ok()
        });
        let socket = UnixDatagram::unbound().ok().filter(|socket| {
            socket
                .set_write_timeout(Some(Duration::from_millis(500)))
                .is_ok()
        });
        Manager {
            socket: socket.zip(address),
            keep_alive_at: Duration::ZERO,
            status: String::new(),
        }
    }

    /// Feeds systemd's watchdog and updates the unit's status, if that is due.
    pub(super) fn keep_alive(&mut self, now: Duration, statuses: &[ResourceStatus]) {
        if self.socket.is_none() || now < self.keep_alive_at {
            return;
        }
        self.keep_alive_at = now + KEEP_ALIVE_INTERVAL;
        self.notify("WATCHDOG=1");
        let status = statuses
            .iter()
            .map(status_line)
            .collect::<Vec<_>>()
            .join("; ");
        if status != self.status {
            self.notify(&format!("STATUS={status}"));
            self.status = status;
        }
    }

    pub(super) fn notify(&self, text: &str) {
        if let Some((socket, address)) = &self.socket {
            // A line break would begin another message.
            let text = node_ops::shown(&text.replace('\n', " ")).to_string();
            // It may be gone, and nothing depends on it.
            let _ = socket.send_to_addr(text.as_bytes(), address);
        }
    }
}

pub(super) fn status_line(status: &ResourceStatus) -> String {
    let error = status
        .engine
        .as_ref()
        .map_or(String::new(), |why| format!(" ({why})"));
    let mode = status
        .disarmed
        .as_ref()
        .map_or(String::new(), |d| format!("; {}", d.line()));
    format!("{}: {}{error}{mode}", status.resource, status.description())
}

/// The signal is the same for all reasons, so systemd is asked.
pub(super) fn stop_reason() -> StopReason {
    let systemctl = |arguments: &[&str]| {
        let output =
            program::run_for_output(Command::new("systemctl").args(arguments), SYSTEMCTL_TIMEOUT);
        output.map_or_else(
            |_| String::new(),
            |(_, output)| String::from_utf8_lossy(&output).into_owned(),
        )
    };
    if systemctl(&["is-system-running"]).trim() == "stopping" {
        return StopReason::Shutdown;
    }
    // Its number, the unit, its type, its state.
    let job = systemctl(&["list-jobs", "--no-legend", "failover-agent.service"]);
    match job.split_whitespace().nth(2) {
        Some("stop") => StopReason::Stop,
        _ => StopReason::Restart,
    }
}
