//! What systemd is told, where it started this process (`sd_notify(3)`).

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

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

    pub(super) fn tell(&self, text: &str) {
        if let Some((socket, address)) = &self.0 {
            // A line break would begin another message.
            let text = node_ops::shown(&text.replace('\n', " ")).to_string();
            // It may be gone, and nothing depends on it.
            let _ = socket.send_to_addr(text.as_bytes(), address);
        }
    }
}
