//! The two nodes and what survives the loss of either: the network, etcd and the fence device.
//!
//! All sockets are on the host's loopback, and the guests reach only the ports forwarded to them.

use std::cell::RefCell;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::host::{Host, Process};
use crate::node::Node;
use crate::vm::{Plug, Vm, Wiring};
use crate::{log, power};

/// Addresses as the nodes see them.
pub(crate) const DATABASE: &str = "10.1.0.20:3306";
pub(crate) const ETCD: &str = "10.0.2.100:2379";
const FENCE_DEVICE: &str = "10.0.2.100:623";

const ANY_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

pub(crate) struct Rack<'a> {
    host: &'a Host,
    vms: [Vm<'a>; 2],
    services: RefCell<[Process; 2]>,
    /// Leads to [`DATABASE`], on whichever node it is.
    pub(crate) database: SocketAddr,
}

impl<'a> Rack<'a> {
    /// The nodes have fresh disks and are off.
    pub(crate) fn new(host: &'a Host, cpus: u8) -> Result<Self> {
        let mut ports = Ports::default();
        let fence = TcpListener::bind(ANY_PORT)?;
        let (database, etcd, etcd_peer) = (ports.tcp()?, ports.tcp()?, ports.tcp()?);
        let forwards = [(ETCD, etcd), (FENCE_DEVICE, fence.local_addr()?)];

        // A QEMU without a machine is the hub between both bridges and the client.
        let mut hub = host.qemu();
        hub.args(["-machine", "none", "-netdev"])
            .arg(format!("user,id=client,restrict=on,ipv6=off,net=10.1.0.0/24,hostfwd=tcp:{database}-{DATABASE}"))
            .args(["-netdev", "hubport,id=to-client,hubid=0,netdev=client"]);
        let [link1, link2] = ports.cable()?;
        let mut vm = |node, replication| {
            let [lan, at_hub] = ports.cable()?;
            hub.args(["-netdev", &format!("{},id={node}", at_hub.netdev())]);
            hub.args([
                "-netdev",
                &format!("hubport,id=to-{node},hubid=0,netdev={node}"),
            ]);
            let ssh = ports.tcp()?;
            Vm::new(
                host,
                node,
                cpus,
                Wiring {
                    lan,
                    replication,
                    ssh,
                    forwards,
                },
            )
        };
        let vms = [vm(Node::One, link1)?, vm(Node::Two, link2)?];
        fs::write(
            host.run.join("ssh_config"),
            vms.each_ref().map(Vm::ssh_config).concat(),
        )?;
        drop(ports);

        let mut witness = host.command("etcd");
        witness.args([
            format!("--listen-client-urls=http://{etcd}"),
            format!("--advertise-client-urls=http://{etcd}"),
            format!("--listen-peer-urls=http://{etcd_peer}"),
            format!("--initial-advertise-peer-urls=http://{etcd_peer}"),
            format!("--initial-cluster=default=http://{etcd_peer}"),
        ]);
        let services = [
            host.spawn("hub", &mut hub)?,
            host.spawn("etcd", &mut witness)?,
        ];
        power::serve(fence, vms.each_ref().map(|vm| vm.outlet.clone()));
        Ok(Self {
            host,
            vms,
            services: RefCell::new(services),
            database,
        })
    }

    pub(crate) fn vm(&self, node: Node) -> &Vm<'a> {
        &self.vms[node as usize]
    }

    /// Fails if something that should run has exited.
    pub(crate) fn check(&self) -> Result<()> {
        for service in self.services.borrow_mut().iter_mut() {
            ensure!(
                service.runs(),
                "a service on the host exited: see {}",
                service.log.display()
            );
        }
        self.vms.iter().try_for_each(Vm::check)
    }

    pub(crate) fn how_to_log_in(&self) -> String {
        format!("cd {} && ssh -F ssh_config node1", self.host.run.display())
    }

    pub(crate) fn save_journals(&self) {
        for node in Node::BOTH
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
