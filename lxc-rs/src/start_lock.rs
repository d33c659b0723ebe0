//! Lets one start of a container, or one change of its files, run at a time. liblxc only excludes starts with the same
//! spelling of the lxcpath.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

use crate::container::Container;
use crate::error::{ErrorKind, Result};

/// An abstract socket that is named after the container's directory. It needs no file, and ends with its process.
pub(crate) struct StartLock {
    _socket: Option<UnixDatagram>,
    /// What the wait for the lock has left of the deadline.
    pub(crate) left: Duration,
}

impl Container {
    /// Waits for another start or change to end, whether it succeeds or not.
    pub(crate) fn lock_start(&self, call: &'static str, deadline: Duration) -> Result<StartLock> {
        let begun = Instant::now();
        let locked = |_socket| StartLock {
            _socket,
            left: deadline.saturating_sub(begun.elapsed()),
        };
        // A container that is configured in memory has no directory.
        let Ok(dir) = self.dir().metadata() else {
            return Ok(locked(None));
        };
        let name = format!("lxc-rs/start/{}:{}", dir.dev(), dir.ino());
        loop {
            match SocketAddr::from_abstract_name(&name).and_then(|at| UnixDatagram::bind_addr(&at))
            {
                Ok(socket) => return Ok(locked(Some(socket))),
                Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                    return Err(self.io(call, "cannot exclude other starts", error));
                }
                Err(_) if begun.elapsed() >= deadline => {
                    let detail = "another start or change of it is in progress";
                    return Err(self.error(call, ErrorKind::Timeout, detail));
                }
                Err(_) => std::thread::sleep(Duration::from_millis(5)),
            }
        }
    }
}
