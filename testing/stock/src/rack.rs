//! The three machines and what survives the loss of all: the network, the power switch and the receiver of notifications.
//!
//! All sockets are on the host's loopback, and the guests reach only the ports forwarded to them.

use std::cell::RefCell;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::host::{Host, Process};
use crate::inbox::Inbox;
use crate::node::{Machine, Node};
use crate::vm::{Plug, Vm, Wiring};
use crate::{log, power};

/// Addresses as the nodes see them.
pub(crate) const DATABASE: &str = "10.1.0.20:3306";
/// The first address that the client's DHCP server gives out.
const LEASE: &str = "10.1.0.30";
pub(crate) const WITNESS: &str = "10.0.0.3";
pub(crate) const BMCS: [&str; 2] = ["10.0.0.101", "10.0.0.102"];
pub(crate) const NTFY: &str = "10.0.2.100:8080";
const FENCE_DEVICE: &str = "10.0.2.100:623";

/// As in `witness/etc/ipmi`.
pub(crate) const BMC_PASSWORD: &str = "stock-bmc";

const ANY_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

pub(crate) struct Rack<'a> {
    host: &'a Host,
    vms: [Vm<'a>; 3],
    hub: RefCell<Process>,
    pub(crate) inbox: Inbox,
    /// Leads to [`DATABASE`], on whichever node it is.
    pub(crate) database: SocketAddr,
    /// Leads to port 80 of the container that has [`LEASE`].
    pub(crate) web: SocketAddr,
}

impl<'a> Rack<'a> {
    /// The machines have fresh disks and are off.
    pub(crate) fn new(host: &'a Host, cpus: u8) -> Result<Self> {
        let mut ports = Ports::default();
        let (fence, ntfy) = (TcpListener::bind(ANY_PORT)?, TcpListener::bind(ANY_PORT)?);
        let (database, web) = (ports.tcp()?, ports.tcp()?);
        let forwards = [
            (NTFY, ntfy.local_addr()?),
            (FENCE_DEVICE, fence.local_addr()?),
        ];

        // A QEMU without a machine is the hub between both bridges and the client.
        let mut hub = host.qemu();
        hub.args(["-machine", "none", "-netdev"])
            .arg(format!(
                "user,id=client,restrict=on,ipv6=off,net=10.1.0.0/24,dhcpstart={LEASE},\
                 hostfwd=tcp:{database}-{DATABASE},hostfwd=tcp:{web}-{LEASE}:80"
            ))
            .args(["-netdev", "hubport,id=to-client,hubid=0,netdev=client"]);
        // The client's end resets every TCP connection that it overhears, so the witness has a second hub.
        let mut plug = |id: u8, machine: Machine| {
            let [own, at_hub] = ports.cable()?;
            let name = format!("{machine}-{id}");
            hub.args(["-netdev", &format!("{},id={name}", at_hub.netdev())]);
            hub.args([
                "-netdev",
                &format!("hubport,id=to-{name},hubid={id},netdev={name}"),
            ]);
            io::Result::Ok(own)
        };
        let [one, two, witness] = Machine::ALL;
        let mut cables = [
            vec![plug(0, one)?, plug(1, one)?],
            vec![plug(0, two)?, plug(1, two)?],
            vec![plug(1, witness)?],
        ];
        for (cables, link) in cables.iter_mut().zip(ports.cable()?) {
            cables.insert(1, link);
        }
        let mut vm = |machine, cpus, cables| {
            let ssh = ports.tcp()?;
            Vm::new(
                host,
                machine,
                cpus,
                Wiring {
                    cables,
                    ssh,
                    forwards,
                },
            )
        };
        let [first, second, third] = cables;
        let vms = [
            vm(one, cpus, first)?,
            vm(two, cpus, second)?,
            vm(witness, 1, third)?,
        ];
        fs::write(
            host.run.join("ssh_config"),
            vms.each_ref().map(Vm::ssh_config).concat(),
        )?;
        drop(ports);

        power::serve(
            fence,
            Node::BOTH.map(|node| vms[node as usize].outlet.clone()),
        );
        Ok(Self {
            host,
            vms,
            hub: RefCell::new(host.logged("hub", hub)?.start()?),
            inbox: Inbox::serve(ntfy),
            database,
            web,
        })
    }

    pub(crate) fn vm(&self, machine: impl Into<Machine>) -> &Vm<'a> {
        &self.vms[machine.into().index()]
    }

    /// Fails if something that should run has exited.
    pub(crate) fn check(&self) -> Result<()> {
        let mut hub = self.hub.borrow_mut();
        ensure!(hub.runs(), "the hub exited: see {}", hub.log.display());
        self.vms.iter().try_for_each(Vm::check)
    }

    pub(crate) fn how_to_log_in(&self) -> String {
        format!("cd {} && ssh -F ssh_config node1", self.host.run.display())
    }

    pub(crate) fn save_journals(&self) {
        for node in Machine::ALL
            .into_iter()
            .filter(|node| self.vm(*node).outlet.is_on())
        {
            let path = self.host.run.join(format!("{node}.journal"));
            let journal = self
                .vm(node)
                .exec("journalctl --merge", Duration::from_secs(60));
            match journal.and_then(|journal| Ok(fs::write(&path, journal.text)?)) {
                Ok(()) => log(format!("saved {}", path.display())),
                Err(error) => log(format!("cannot save {}: {error:#}", path.display())),
            }
        }
    }
}

/// Finds free ports, and holds them until dropped so that none is chosen twice.
#[derive(Default)]
struct Ports {
    tcp: Vec<TcpListener>,
    udp: Vec<UdpSocket>,
}

impl Ports {
    fn tcp(&mut self) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind(ANY_PORT)?;
        let address = listener.local_addr();
        self.tcp.push(listener);
        address
    }

    fn cable(&mut self) -> io::Result<[Plug; 2]> {
        let ends = [UdpSocket::bind(ANY_PORT)?, UdpSocket::bind(ANY_PORT)?];
        let (a, b) = (ends[0].local_addr()?, ends[1].local_addr()?);
        self.udp.extend(ends);
        Ok([(a, b), (b, a)].map(|(local, remote)| Plug { local, remote }))
    }
}
