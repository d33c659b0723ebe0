//! Announces a container's addresses after it has moved to this host.

use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::Pid;

use crate::container::Container;
use crate::error::{ErrorKind, Result};
use crate::os::{pidfd_open, try_lock};
use crate::runner::Helper;
use crate::trace;
use crate::wire::ANNOUNCE;

impl Container {
    /// Starts a background process that updates switches and neighbour caches from inside the container's network namespace.
    /// Does not wait for it.
    ///
    /// It sends gratuitous ARP for each IPv4 address, an unsolicited neighbour advertisement for each IPv6 address, and RARP
    /// for an interface without an address. Each is sent as soon as it appears, and repeated for 32 s. `expected` lists IPv4
    /// addresses to announce on the interface with the given MAC address even if they are not configured there.
    ///
    /// The process, `lxc-announce`, watches for new addresses for two minutes, logs errors to syslog, and exits when the
    /// container does. This call does nothing while one is running, or if the container shares the caller's network namespace.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`]; [`ErrorKind::Io`] or [`ErrorKind::NoPermission`] if the process cannot be started.
    ///
    /// # Privileges
    ///
    /// `CAP_SYS_ADMIN` and `CAP_NET_RAW`.
    pub fn announce(&self, expected: &[(Ipv4Addr, [u8; 6])]) -> Result<()> {
        let Some(init) = self.client(ANNOUNCE).init_pid()? else {
            return Err(self.error(ANNOUNCE, ErrorKind::NotRunning, "it is not running"));
        };
        let given = descriptors(init, expected)
            .map_err(|error| self.io(ANNOUNCE, "cannot open its network namespace", error))?;
        if given.is_some() {
            let about = [
                ANNOUNCE.as_bytes(),
                self.lxcpath().c_path().as_bytes(),
                self.name().as_str().as_bytes(),
            ];
            let helper = Helper::spawn(about, given)
                .map_err(|(detail, error)| self.io(ANNOUNCE, detail, error));
            trace::change(ANNOUNCE, self.name().as_str(), trace::failure(&helper));
            helper?.detach();
        }
        Ok(())
    }
}

/// The namespace, init's pidfd and the expected addresses; `None` if no process is needed.
fn descriptors(init: u32, expected: &[(Ipv4Addr, [u8; 6])]) -> io::Result<Option<[OwnedFd; 3]>> {
    let pidfd = pidfd_open(Pid::from_raw(init.cast_signed()))?;
    let namespace = File::open(format!("/proc/{init}/ns/net"))?;
    if namespace.metadata()?.ino() == fs::metadata("/proc/thread-self/ns/net")?.ino() {
        return Ok(None);
    }
    // The process inherits the lock and holds it until it exits.
    if !try_lock(namespace.as_fd())? {
        return Ok(None);
    }
    let mut list = File::from(memfd_create(c"lxc-rs-addresses", MFdFlags::MFD_CLOEXEC)?);
    for (ip, mac) in expected {
        list.write_all(&[&ip.octets()[..], mac].concat())?;
    }
    list.rewind()?;
    Ok(Some([namespace.into(), pidfd, list.into()]))
}
