//! Whether clients could reach containers on this node.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use node_ops::links::{self, Link};
use node_ops::{files, neighbour};

use ha_core::error::{Error, ErrorKind, Result};
use ha_core::placement::ClientNetwork;
use ha_core::runtime;
use ha_core::stored;

/// Has a file for each bridge that was seen with an uplink.
const HAD_UPLINK_DIR: &str = stored::UPLINKS.name;

/// Why a client network is unusable on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NetworkFault {
    /// The interface is missing or administratively down.
    Down {
        /// Its name.
        interface: String,
    },
    /// The interface has no carrier, or is a bridge whose uplinks have none.
    NoCarrier {
        /// Its name.
        interface: String,
    },
    /// The gateway does not answer.
    GatewayUnreachable {
        /// The interface on which it was asked.
        interface: String,
        /// Its address.
        gateway: IpAddr,
    },
}

impl fmt::Display for NetworkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Down { interface } => write!(f, "client network {interface} is down or missing"),
            Self::NoCarrier { interface } => write!(f, "client network {interface} has no carrier"),
            Self::GatewayUnreachable { interface, gateway } => {
                write!(
                    f,
                    "gateway {gateway} does not answer on client network {interface}"
                )
            }
        }
    }
}

/// Returns the first fault of these networks. The gateways share `deadline` equally. The result
/// does not depend on whether containers run here.
///
/// # Errors
///
/// [`ErrorKind::Observe`] if the links cannot be listed or a gateway cannot be asked, which needs
/// `CAP_NET_RAW`.
pub fn client_network(
    networks: &[ClientNetwork],
    deadline: Duration,
) -> Result<Option<NetworkFault>> {
    if networks.is_empty() {
        return Ok(None);
    }
    let unknown = |e: node_ops::Error| {
        Error::new(ErrorKind::Observe, "cannot probe the client network").caused_by(e)
    };
    let links = links::list().map_err(unknown)?;
    let gateways: u32 = networks
        .iter()
        .map(|n| u32::from(n.gateway.is_some()))
        .sum();
    for ClientNetwork {
        interface, gateway, ..
    } in networks.iter().cloned()
    {
        // Open vSwitch forwards even if its own port is down.
        let is_up =
            |l: &Link| l.up || (gateway.is_none() && l.kind.as_deref() == Some("openvswitch"));
        let Some(link) = links.iter().find(|l| l.name == interface && is_up(l)) else {
            return Ok(Some(NetworkFault::Down { interface }));
        };
        if !has_carrier(link, &links) {
            return Ok(Some(NetworkFault::NoCarrier { interface }));
        }
        if let Some(gateway) = gateway
            && !neighbour::answers(link, gateway, deadline / gateways).map_err(unknown)?
        {
            return Ok(Some(NetworkFault::GatewayUnreachable {
                interface,
                gateway,
            }));
        }
    }
    Ok(None)
}

/// A bridge's own carrier follows its guests' ports too, so only its uplinks count. A routed bridge has none, and
/// none is [expected](expect_uplink) of it.
fn has_carrier(link: &Link, all: &[Link]) -> bool {
    if !link.is_bridge() {
        return link.running;
    }
    let mut uplinks = uplinks(link, all).peekable();
    if uplinks.peek().is_none() {
        return !runtime::resolve(HAD_UPLINK_DIR).join(&link.name).exists();
    }
    expect_uplink(&link.name);
    uplinks.any(|port| port.running)
}

fn uplinks<'a>(bridge: &Link, all: &'a [Link]) -> impl Iterator<Item = &'a Link> {
    let is_guest = |port: &Link| matches!(port.kind.as_deref(), Some("veth" | "tun" | "dummy"));
    all.iter()
        .filter(move |port| port.master == Some(bridge.index) && !is_guest(port))
}

/// The names of this host's bridges that have an uplink.
pub fn bridges_with_uplink() -> Vec<String> {
    let all = links::list().unwrap_or_default();
    let bridges = all
        .iter()
        .filter(|it| it.is_bridge() && uplinks(it, &all).next().is_some());
    bridges.map(|it| it.name.clone()).collect()
}

/// From now on in this boot, the bridge has no carrier without an uplink.
pub fn expect_uplink(bridge: &str) {
    let dir = runtime::resolve(HAD_UPLINK_DIR);
    if !dir.join(bridge).exists() {
        // Without the marker, only the lack of the uplink goes unnoticed.
        let _ = files::make_dirs(&dir, files::PRIVATE_DIR)
            .and_then(|()| files::create_new(&dir.join(bridge)));
    }
}
