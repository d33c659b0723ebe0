//! Gates, which let a network namespace send only until a deadline.
//!
//! The kernel enforces the deadline, so a program that stops renewing it takes the namespace off the network by doing
//! nothing. Links keep their carrier, addresses and routes. Gates outlive the process that has set them.
//!
//! # Kernel support
//!
//! Linux 5.8 with the `bpf` system call, `cls_bpf` and `sch_ingress`.
//!
//! # Privileges
//!
//! `CAP_SYS_ADMIN` and `CAP_NET_ADMIN`.

mod bpf;
mod filter;
mod program;

use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::time::ClockId;

use self::filter::Direction;
use crate::error::{Error, ErrorKind, Result};
use crate::netns::in_network_namespace_of;
use crate::tcp::{self, Connection};

/// Other processes find the table by this name, so it changes with the layout of [`program::Entry`].
const TABLE: &str = "node_ops_gate_1";
const MOST_GATES: u32 = 4096;

/// The host's table of gates, each of which has a number that the caller chooses. A gate without a deadline is open.
#[derive(Debug)]
pub struct Gates(OwnedFd);

impl Gates {
    /// Opens the table, which exists while a process has it open or a gate is attached.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Permission`] or [`ErrorKind::Unsupported`].
    pub fn find() -> Result<Option<Self>> {
        let table = bpf::find_map(TABLE).map_err(|errno| Error::os("find", "gates", errno))?;
        Ok(table.map(Gates))
    }

    /// Opens or creates the table. Only one process at a time may call this.
    ///
    /// # Errors
    ///
    /// As for [`find`](Self::find).
    pub fn find_or_create() -> Result<Self> {
        if let Some(gates) = Self::find()? {
            return Ok(gates);
        }
        let table = bpf::create_map(TABLE, MOST_GATES);
        Ok(Gates(
            table.map_err(|errno| Error::os("create", "gates", errno))?,
        ))
    }

    /// Lets frames pass until `deadline` on `CLOCK_BOOTTIME`, and afterwards while both `connections` of this host are
    /// established and answered. This never blocks.
    ///
    /// # Errors
    ///
    /// If 4096 other gates have a deadline.
    pub fn set_deadline(
        &self,
        gate: u64,
        deadline: Duration,
        connections: Option<[Connection; 2]>,
    ) -> Result<()> {
        bpf::update(self.0.as_fd(), gate, &program::entry(deadline, connections))
            .map_err(|errno| Error::os("set the deadline of gate", gate.to_string(), errno))
    }

    /// Opens the gate for good. This never blocks.
    ///
    /// # Errors
    ///
    /// None is known.
    pub fn clear_deadline(&self, gate: u64) -> Result<()> {
        match bpf::delete(self.0.as_fd(), gate) {
            Ok(()) | Err(Errno::ENOENT) => Ok(()),
            Err(errno) => Err(Error::os("open gate", gate.to_string(), errno)),
        }
    }

    /// Whether the gate's deadline has passed, and its connections have ended.
    ///
    /// # Errors
    ///
    /// If the connections cannot be listed.
    pub fn is_closed(&self, gate: u64) -> Result<bool> {
        let failed = |errno| Error::os("read gate", gate.to_string(), errno);
        let entry = match bpf::look_up(self.0.as_fd(), gate) {
            Err(Errno::ENOENT) => return Ok(false),
            result => result.map_err(failed)?,
        };
        let now = Duration::from(ClockId::CLOCK_BOOTTIME.now().map_err(failed)?);
        Ok(
            now >= program::deadline(&entry)
                && !program::is_connected(&entry, &tcp::connections()?),
        )
    }

    /// Puts the links of the network namespace of process `pid` behind the gate, in place of any other gate. A veth
    /// that leads to the caller's namespace is filtered at that end, out of the reach of the process.
    ///
    /// It blocks while another task holds the kernel's lock for network configuration.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotFound`] if there is no such process. The kernel refuses a link whose first filter is of another
    /// kind.
    pub fn attach(&self, gate: u64, pid: u32) -> Result<()> {
        let own = Path::new("/proc/thread-self/ns/net");
        let host = File::open(own).map_err(Error::path("open", own))?;
        let host_ends = in_network_namespace_of(pid, || {
            let host_id = filter::namespace_id(&host)?;
            let (mut host_ends, mut others) = (Vec::new(), Vec::new());
            for (link, peer_namespace) in filter::links()? {
                let leads_to_host =
                    link.kind.as_deref() == Some("veth") && peer_namespace == Some(host_id);
                match link.peer.filter(|_| leads_to_host) {
                    Some(host_end) => host_ends.push((host_end, link.name)),
                    None if link.name == "lo" => {}
                    None => others.push((link.index, link.name)),
                }
            }
            self.filter(gate, host_id, Direction::Sent, &others)
                .map(|()| host_ends)
        })??;
        self.filter(
            gate,
            program::OWN_NAMESPACE,
            Direction::Received,
            &host_ends,
        )
    }

    /// `host_id` is the number under which the namespace of the links knows that of the connections.
    fn filter(
        &self,
        gate: u64,
        host_id: i32,
        direction: Direction,
        links: &[(u32, String)],
    ) -> Result<()> {
        if links.is_empty() {
            return Ok(());
        }
        let code = program::assemble(self.0.as_fd(), gate, host_id);
        let program = bpf::load_classifier(&code)
            .map_err(|errno| Error::os("load the filter of gate", gate.to_string(), errno))?;
        for (index, name) in links {
            match filter::attach(*index, name, direction, program.as_fd()) {
                Err(error) if error.raw_os_error() == Some(libc::ENODEV) => {}
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    return Err(error.with_kind(ErrorKind::Unsupported));
                }
                result => result?,
            }
        }
        Ok(())
    }
}
