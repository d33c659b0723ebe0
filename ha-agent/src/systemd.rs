//! Notifies systemd (`sd_notify(3)`), and asks it why the agent is being stopped.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;

use node_ops::program;

use crate::runtime::STALL_TIMEOUT;

/// The service manager, if one listens.
pub(super) struct Manager(Option<(UnixDatagram, SocketAddr)>);

impl Manager {
    pub(super) fn from_environment() -> Self {
        let address = std::env::var_os("NOTIFY_SOCKET").and_then(|name| {
            match name.as_bytes().strip_prefix(b"@") {
                Some(name) => SocketAddr::from_abstract_name(name),
                None => SocketAddr::from_pathname(&name),
            }
            .ok()
        });
        Manager(UnixDatagram::unbound().ok().zip(address))
    }

    pub(super) fn notify(&self, text: &str) {
        if let Some((socket, address)) = &self.0 {
            // A line break would begin another message.
            let text = node_ops::shown(&text.replace('\n', " ")).to_string();
            // It may be gone, and nothing depends on it.
            let _ = socket.send_to_addr(text.as_bytes(), address);
        }
    }
}

/// Why the agent is stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopReason {
    /// Another one follows, or may: what is served stays.
    Restart,
    /// systemd stops it, and none follows.
    Stop,
    /// The machine goes off.
    Shutdown,
}

impl StopReason {
    /// The signal is the same for all three, so systemd is asked.
    pub(super) fn query() -> Self {
        let systemctl = |arguments: &[&str]| {
            let output =
                program::run_for_output(Command::new("systemctl").args(arguments), STALL_TIMEOUT);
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
}
