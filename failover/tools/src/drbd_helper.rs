//! `drbd-helper`: the library's [`Helper`], connected to Pacemaker.

use std::ffi::OsStr;
use std::io;
use std::net::IpAddr;

use ha_failover::drbd_helper::{self, Helper, Pacemaker};
use ha_failover::runtime::resolve;
use ha_pacemaker::{ManagedResource, RUNTIME_DIR};

/// The helper of the packages.
pub const INSTALLED: Helper<'static> = Helper::Installed(Pacemaker {
    fence_peer: ha_pacemaker::fence_peer,
    may_manage: |name| !matches!(ManagedResource::load(&resolve(RUNTIME_DIR), name), Ok(None)),
});

/// One call by the kernel.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The name of the handler, such as `fence-peer`.
    pub event: &'a OsStr,
    /// The argument: a resource or `minor-N`.
    pub object: &'a OsStr,
    /// The resource if DRBD names it, otherwise `object`.
    pub resource: &'a OsStr,
    /// The replication address of the peer concerned.
    pub peer: Option<IpAddr>,
}

impl Call<'_> {
    /// Runs [`drbd_helper::Call::handle`] for the [installed helper](INSTALLED).
    pub fn handle(&self, log: &dyn Fn(&str), confirm: impl Fn(&str) -> io::Result<()>) -> u8 {
        let call = drbd_helper::Call {
            event: self.event,
            object: self.object,
            resource: self.resource,
            peer: self.peer,
        };
        call.handle(INSTALLED, log, confirm)
    }
}
