//! Network links by rtnetlink: bridges, veth pairs, addresses.
//!
//! All functions work in the network namespace of the calling thread. If the
//! state is already as requested, they return [`Outcome::AlreadyThere`]; a link
//! with the same name but of another kind is an error. They block while the
//! kernel's lock for network configuration is taken, and return when the change
//! is made.

mod blackhole;
pub(crate) mod socket;
mod types;
mod vlans;
pub(crate) mod wire;

use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsRawFd;

use neli::consts::nl::NlmF;
use neli::consts::rtnl::{Ifa, Iff, Ifla, IflaInfo, RtAddrFamily, Rtm};
use neli::types::RtBuffer;
use nix::errno::Errno;

use self::wire::{attr, attrs};
use crate::Outcome;
use crate::error::{Error, ErrorKind, Result};

pub use self::blackhole::{block_sending, unblock_sending};
pub use self::types::{Cidr, Link, MacAddress, OperState};
pub use self::vlans::{PortVlans, add_port_in_vlans};

/// `VETH_INFO_PEER`, linux/veth.h.
const VETH_INFO_PEER: u16 = 1;
/// `IFNAMSIZ`, with the NUL.
const IFNAMSIZ: usize = 16;
/// Creates an object, and is refused if the name exists.
const NEW: NlmF = NlmF::CREATE.union(NlmF::EXCL);

/// Lists all links of this network namespace, with their addresses.
///
/// If a link changes meanwhile, the kernel reports that, and the list is read
/// again.
///
/// # Errors
///
/// [`ErrorKind::Malformed`] if an answer breaks the protocol.
#[doc(alias = "RTM_GETLINK", alias = "RTM_GETADDR")]
pub fn list() -> Result<Vec<Link>> {
    const OP: &str = "list links";
    let any = wire::link(0, RtBuffer::new());
    let mut links = socket::dump(OP, Rtm::Getlink, any, Rtm::Newlink, wire::read_link)?;
    let any = wire::address(0, RtAddrFamily::Unspecified, 0, RtBuffer::new());
    let addresses = socket::dump(OP, Rtm::Getaddr, any, Rtm::Newaddr, wire::read_address)?;
    for (index, address) in addresses.into_iter().flatten() {
        if let Some(link) = links.iter_mut().find(|link| link.index == index) {
            link.addresses.push(address);
        }
    }
    Ok(links)
}

/// The link of this name.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if there is none.
pub fn link(name: &str) -> Result<Link> {
    find("find link", name)
}

fn find(op: &'static str, name: &str) -> Result<Link> {
    check_name(op, name)?;
    list()?
        .into_iter()
        .find(|link| link.name == name)
        .ok_or_else(|| Error::os(op, name, Errno::ENODEV).with_text("there is no such link"))
}

/// Creates a bridge, down and without ports. If no MAC was set, it changes with
/// the ports.
///
/// # Errors
///
/// [`ErrorKind::AlreadyExists`] if another kind of link has the name;
/// [`ErrorKind::Unsupported`] if the kernel has no bridges: load the module
/// `bridge`.
///
/// # Privileges
///
/// `CAP_NET_ADMIN`, as for all changes here.
///
/// # Examples
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use node_ops::links;
/// links::create_bridge("br0")?.done()?;
/// links::add_port("br0", "eth0")?.done()?;
/// links::add_address("br0", "10.1.0.5/24".parse()?)?.done()?;
/// links::set_up("br0")?.done()?;
/// # Ok(())
/// # }
/// ```
#[doc(alias = "RTM_NEWLINK")]
pub fn create_bridge(name: &str) -> Result<Outcome> {
    const OP: &str = "create bridge";
    check_name(OP, name)?;
    let info = attrs([attr(IflaInfo::Kind, "bridge")]);
    let bridge = attrs([attr(Ifla::Ifname, name), attr(Ifla::Linkinfo, info)]);
    match socket::change(OP, name, Rtm::Newlink, NEW, wire::link(0, bridge)) {
        Err(error) if error.raw_os_error() == Some(libc::EEXIST) => {
            match link(name)?.kind.as_deref() {
                Some("bridge") => Ok(Outcome::AlreadyThere),
                other => Err(of_kind(error, other)),
            }
        }
        other => other.map(|()| Outcome::Done),
    }
}

/// Creates a veth pair, both ends down. The end `peer` is created in the
/// network namespace of process `peer_namespace`, if given.
///
/// # Errors
///
/// [`ErrorKind::AlreadyExists`] if either name is taken, unless both are the
/// two ends of one veth here; [`ErrorKind::NotFound`] if there is no such
/// process.
///
/// # Privileges
///
/// `CAP_NET_ADMIN`, in the other namespace too.
pub fn create_veth(name: &str, peer: &str, peer_namespace: Option<u32>) -> Result<Outcome> {
    const OP: &str = "create veth";
    check_name(OP, name)?;
    check_name(OP, peer)?;
    let shown = format!("{name} and {peer}");
    let namespace = match peer_namespace {
        None => None,
        Some(pid) => {
            let path = format!("/proc/{pid}/ns/net");
            let file = File::open(&path).map_err(|error| {
                Error::io(OP, &shown, error).with_text(format!("namespace of process {pid}"))
            })?;
            Some(file)
        }
    };
    let mut end = attrs([attr(Ifla::Ifname, peer)]);
    if let Some(file) = &namespace {
        end.push(attr(Ifla::NetNsFd, file.as_raw_fd()));
    }
    let data = attrs([attr(VETH_INFO_PEER, wire::link(0, end))]);
    let info = attrs([attr(IflaInfo::Kind, "veth"), attr(IflaInfo::Data, data)]);
    let veth = attrs([attr(Ifla::Ifname, name), attr(Ifla::Linkinfo, info)]);
    match socket::change(OP, &shown, Rtm::Newlink, NEW, wire::link(0, veth)) {
        Err(error) if error.raw_os_error() == Some(libc::EEXIST) => {
            let links = list()?;
            let by_name = |name: &str| links.iter().find(|link| link.name == name);
            match (by_name(name), by_name(peer)) {
                (Some(a), Some(b))
                    if peer_namespace.is_none()
                        && a.kind.as_deref() == Some("veth")
                        && a.peer == Some(b.index)
                        && b.peer == Some(a.index) =>
                {
                    Ok(Outcome::AlreadyThere)
                }
                _ => Err(error),
            }
        }
        other => other.map(|()| Outcome::Done),
    }
}

/// Deletes a virtual link. The other end of a veth is deleted too; the ports of
/// a bridge are kept. It is not an error if the link does not exist.
///
/// # Errors
///
/// [`ErrorKind::Unsupported`] for hardware.
#[doc(alias = "RTM_DELLINK")]
pub fn delete_link(name: &str) -> Result<Outcome> {
    const OP: &str = "delete link";
    check_name(OP, name)?;
    let link = wire::link(0, attrs([attr(Ifla::Ifname, name)]));
    match socket::change(OP, name, Rtm::Dellink, NlmF::empty(), link) {
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(Outcome::AlreadyThere),
        other => other.map(|()| Outcome::Done),
    }
}

/// Makes `port` a port of `bridge`.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if one of them does not exist;
/// [`ErrorKind::AlreadyExists`] if `port` is a port of another bridge: remove
/// it there first by [`remove_port`].
#[doc(alias = "IFLA_MASTER")]
pub fn add_port(bridge: &str, port: &str) -> Result<Outcome> {
    const OP: &str = "add port";
    let shown = format!("{port} to {bridge}");
    let bridge = find(OP, bridge)?;
    let port = find(OP, port)?;
    match port.master {
        Some(master) if master == bridge.index => return Ok(Outcome::AlreadyThere),
        Some(master) => {
            let text = format!("it is a port of the link with number {master}");
            return Err(Error::message(ErrorKind::AlreadyExists, OP, shown, text));
        }
        None => {}
    }
    set_master(OP, &shown, port.index, bridge.index)
}

/// Removes a port from its bridge.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if there is no such link. It is not an error if it
/// is not a port.
pub fn remove_port(port: &str) -> Result<Outcome> {
    const OP: &str = "remove port";
    let link = find(OP, port)?;
    match link.master {
        None => Ok(Outcome::AlreadyThere),
        Some(_) => set_master(OP, port, link.index, 0),
    }
}

fn set_master(op: &'static str, shown: &str, port: u32, master: u32) -> Result<Outcome> {
    let port = wire::link(port, attrs([attr(Ifla::Master, master)]));
    socket::change(op, shown, Rtm::Newlink, NlmF::empty(), port).map(|()| Outcome::Done)
}

/// Sets a link up.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if there is no such link.
pub fn set_up(name: &str) -> Result<Outcome> {
    set_flag("set up", name, true)
}

/// Sets a link down.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if there is no such link.
pub fn set_down(name: &str) -> Result<Outcome> {
    set_flag("set down", name, false)
}

fn set_flag(op: &'static str, name: &str, up: bool) -> Result<Outcome> {
    let link = find(op, name)?;
    if link.up == up {
        return Ok(Outcome::AlreadyThere);
    }
    let flags = if up { Iff::UP } else { Iff::empty() };
    let link = wire::flags(link.index, flags, Iff::UP, RtBuffer::new());
    socket::change(op, name, Rtm::Newlink, NlmF::empty(), link).map(|()| Outcome::Done)
}

/// Changes the MAC of a link.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if there is no such link, and errors of the driver.
#[doc(alias = "IFLA_ADDRESS")]
pub fn set_mac(name: &str, mac: MacAddress) -> Result<Outcome> {
    const OP: &str = "set MAC of";
    let link = find(OP, name)?;
    if link.mac == Some(mac) {
        return Ok(Outcome::AlreadyThere);
    }
    let link = wire::link(link.index, attrs([attr(Ifla::Address, mac.octets())]));
    socket::change(OP, name, Rtm::Newlink, NlmF::empty(), link).map(|()| Outcome::Done)
}

/// Gives a link an address.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if there is no such link.
#[doc(alias = "RTM_NEWADDR")]
pub fn add_address(name: &str, address: Cidr) -> Result<Outcome> {
    const OP: &str = "add address";
    change_address(OP, Rtm::Newaddr, NEW, name, address, libc::EEXIST)
}

/// Removes an address from a link. It is not an error if the link does not have
/// it.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if there is no such link.
#[doc(alias = "RTM_DELADDR")]
pub fn delete_address(name: &str, address: Cidr) -> Result<Outcome> {
    const OP: &str = "delete address";
    let none = NlmF::empty();
    change_address(OP, Rtm::Deladdr, none, name, address, libc::EADDRNOTAVAIL)
}

fn change_address(
    op: &'static str,
    kind: Rtm,
    flags: NlmF,
    name: &str,
    address: Cidr,
    nothing_to_do: i32,
) -> Result<Outcome> {
    let link = find(op, name)?;
    let (family, bytes) = match address.address() {
        IpAddr::V4(v4) => (RtAddrFamily::Inet, v4.octets().to_vec()),
        IpAddr::V6(v6) => (RtAddrFamily::Inet6, v6.octets().to_vec()),
    };
    let both = attrs([Ifa::Local, Ifa::Address].map(|kind| attr(kind, &*bytes)));
    let shown = format!("{address} of {name}");
    let address = wire::address(link.index, family, address.prefix(), both);
    match socket::change(op, &shown, kind, flags, address) {
        Err(error) if error.raw_os_error() == Some(nothing_to_do) => Ok(Outcome::AlreadyThere),
        other => other.map(|()| Outcome::Done),
    }
}

fn of_kind(error: Error, kind: Option<&str>) -> Error {
    error.with_text(format!(
        "the name is that of a {} link",
        kind.unwrap_or("hardware")
    ))
}

/// The kernel does not truncate names, but its errors for invalid ones differ.
fn check_name(op: &'static str, name: &str) -> Result<()> {
    let wrong = match name {
        "" => "the name is empty",
        "." | ".." => "not a name for a link",
        _ if name.len() >= IFNAMSIZ => "the name is longer than 15 bytes",
        _ if name
            .bytes()
            .any(|b| b == b'/' || b == b':' || b == 0 || b.is_ascii_whitespace()) =>
        {
            "a name has no '/', ':', blank or NUL"
        }
        _ => return Ok(()),
    };
    Err(Error::message(ErrorKind::InvalidArgument, op, name, wrong))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
    use super::*;

    #[test]
    fn invalid_interface_names_are_refused() {
        for wrong in ["", ".", "..", "a b", "a/b", "a:b", "sixteen-bytes-xx"] {
            assert_eq!(
                set_up(wrong).unwrap_err().kind(),
                ErrorKind::InvalidArgument,
                "{wrong}"
            );
        }
    }

    #[test]
    fn the_loopback_is_listed_and_an_unknown_link_is_not_found() {
        let links = list().unwrap();
        let lo = links.iter().find(|link| link.name == "lo").unwrap();
        assert_eq!((lo.index, lo.kind.as_deref()), (1, None));
        assert_eq!(link("none-such").unwrap_err().kind(), ErrorKind::NotFound);
    }
}
