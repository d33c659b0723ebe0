//! Keeps a store's containers behind a [gate](node_ops::gate), which takes them off the network at a deadline. Their
//! processes keep running.

use std::sync::OnceLock;
use std::time::Duration;

use lxc_rs::{Container, LxcPath};
use node_ops::gate::Gates;
use node_ops::tcp::{self, Connection};

use super::find::{self, Search};
use crate::node::Node;
use crate::node::holders::namespace;
use ha_core::error::{Error, ErrorKind, Result, chain};
use ha_core::placement::{Resource, fnv1a};

static GATES: OnceLock<Gates> = OnceLock::new();

/// The two sockets of a DRBD connection.
pub type PeerSockets = [Connection; 2];

fn gates() -> Result<&'static Gates> {
    if let Some(gates) = GATES.get() {
        return Ok(gates);
    }
    let gates = Gates::find_or_create().map_err(|error| failure(chain(&error)))?;
    Ok(GATES.get_or_init(|| gates))
}

/// `None` if no agent has set a deadline, which it also cannot do on a kernel without gates.
fn existing_gates() -> Option<&'static Gates> {
    GATES.get().or_else(|| {
        let gates = Gates::find().ok()??;
        Some(GATES.get_or_init(|| gates))
    })
}

fn failure(why: String) -> Error {
    Error::new(ErrorKind::Observe, why)
}

/// Lets the containers send until `deadline` after the boot, and afterwards while `sockets` are connected. This never
/// blocks. Only one thread of the agent may call it.
///
/// # Errors
///
/// If the kernel has no gates.
///
/// # Privileges
///
/// Root, as for the other functions of gates.
pub fn set_gate(
    resource: &Resource,
    deadline: Duration,
    sockets: Option<PeerSockets>,
) -> Result<()> {
    let result = gates()?.set_deadline(fnv1a(&resource.name), deadline, sockets);
    result.map_err(|error| failure(chain(&error)))
}

/// Removes the deadline of [`set_gate`], also that of another process. This never blocks.
///
/// # Errors
///
/// None is known.
pub fn open_gate(resource: &Resource) -> Result<()> {
    let result = existing_gates().map(|gates| gates.clear_deadline(fnv1a(&resource.name)));
    result
        .unwrap_or(Ok(()))
        .map_err(|error| failure(chain(&error)))
}

/// Whether the containers are off the network now.
pub(crate) fn is_gate_closed(resource: &Resource) -> bool {
    let is_closed = |gates: &Gates| gates.is_closed(fnv1a(&resource.name)).unwrap_or_default();
    resource.automatic.is_some() && existing_gates().is_some_and(is_closed)
}

/// Puts all containers that run from the store behind its gate, whether the placement lists them or not. Blocks while
/// another task holds the kernel's lock for network configuration.
///
/// # Errors
///
/// If a container may answer after the deadline, for example because it shares its network namespace.
pub fn gate_containers(resource: &Resource) -> Result<()> {
    let gates = existing_gates().ok_or_else(|| failure("the kernel has no gates".into()))?;
    let containers = find::containers(resource, Search::Monitors)
        .map_err(|error| failure(format!("cannot read /proc: {error}")))?;
    let mut result = Ok(());
    for container in containers {
        let name = &container.name;
        if container.shares_network {
            result = Err(failure(format!("container {name} shares its network")));
        }
        for &pid in &container.networks {
            if let Err(error) = gates.attach(fnv1a(&resource.name), pid)
                && find::is_running(pid)
            {
                result = Err(failure(format!("container {name}: {}", chain(&error))));
            }
        }
    }
    result
}

/// Puts the container with this init behind the gate of `store`, if an agent has made one. The agent's
/// [`gate_containers`] reports a failure.
pub fn gate_starting_container(store: &str, init: u32) {
    if namespace(init, "net") != namespace(std::process::id(), "net")
        && let Some(gates) = existing_gates()
    {
        let _ = gates.attach(fnv1a(store), init);
    }
}

/// Announces the addresses of containers that are back on the network. It returns at once, because opening a container
/// reads the store, whose I/O may still be suspended.
pub fn announce_containers(resource: &Resource) {
    let resource = resource.clone();
    let announce = move || {
        let lxcpath = LxcPath::spelled(&resource.lxcpath).ok()?;
        for spec in &resource.containers {
            // Clients ask again anyway.
            let _ = Container::open(&lxcpath, &*spec.name).and_then(|it| it.announce(&[]));
        }
        Some(())
    };
    let _ = std::thread::Builder::new()
        .name("ha-announce".into())
        .spawn(announce);
}

impl Node {
    /// The sockets of the resource's only DRBD connection, if that is established.
    #[must_use]
    pub fn peer_sockets(&self) -> Option<PeerSockets> {
        // The sockets are read first. Those that survive the moment at which DRBD is connected belong to that
        // connection, and not to an attempt that may last while the peer takes over.
        let sockets = tcp::connections().ok()?;
        let state = self.state_of_drbd().ok()?;
        let connections = &state.resource(&self.resource.name)?.connections;
        let mut connected = connections.iter().filter(|it| it.is_connected());
        let replica = connected.next().filter(|_| connections.len() == 1)?;
        let is_on_path = |socket: &Connection| {
            replica.paths.iter().any(|path| {
                let ends = [&path.addresses.local, &path.addresses.remote];
                let [Some(local), Some(remote)] = ends.map(drbd_nl::Address::socket_addr) else {
                    return false;
                };
                (socket.local.ip(), socket.remote.ip()) == (local.ip(), remote.ip())
                    && (socket.local.port() == local.port()
                        || socket.remote.port() == remote.port())
            })
        };
        Vec::from_iter(sockets.into_iter().filter(is_on_path))
            .try_into()
            .ok()
    }
}
