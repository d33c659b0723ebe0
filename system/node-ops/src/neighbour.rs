//! Tests whether a neighbour answers on a link, by ARP or IPv6 neighbour discovery.
//!
//! Unlike a ping, this needs neither a route nor an address in the neighbour's network, and
//! firewalls let it pass.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{MsgFlags, recv, send};

use crate::error::{Error, ErrorKind, Result};
use crate::links::Link;
use crate::sys;

const ETH_P_ARP: u16 = 0x0806;
const ETH_P_IPV6: u16 = 0x86dd;
const IPPROTO_ICMPV6: u8 = 58;
const ND_NEIGHBOR_SOLICIT: u8 = 135;
const ND_NEIGHBOR_ADVERT: u8 = 136;

const RESEND: Duration = Duration::from_millis(250);

/// Asks for `address` on `link` every 250 ms, until it answers or `timeout` has passed.
///
/// # Errors
///
/// [`ErrorKind::Unsupported`] if the link has no MAC address.
///
/// # Privileges
///
/// `CAP_NET_RAW`.
pub fn answers(link: &Link, address: IpAddr, timeout: Duration) -> Result<bool> {
    const OP: &str = "probe neighbour";
    let target = format!("{address} on {}", link.name);
    let Some(mac) = link.mac.map(|mac| mac.octets()) else {
        let why = "not an Ethernet link";
        return Err(Error::message(ErrorKind::Unsupported, OP, target, why));
    };
    let (protocol, request) = match address {
        IpAddr::V4(to) => (ETH_P_ARP, arp_request(mac, sender(link, to), to)),
        IpAddr::V6(to) => (ETH_P_IPV6, solicitation(mac, to)),
    };
    let exchange = || {
        let socket = sys::packet_socket()?;
        sys::bind_packet_socket(socket.as_fd(), link.index, protocol)?;
        let (begun, mut next) = (Instant::now(), Duration::ZERO);
        let mut frame = [0; 128];
        while begun.elapsed() < timeout {
            if begun.elapsed() >= next {
                next = begun.elapsed() + RESEND;
                match send(socket.as_raw_fd(), &request, MsgFlags::MSG_DONTWAIT) {
                    Ok(_) | Err(Errno::EAGAIN | Errno::ENOBUFS) => {}
                    Err(errno) => return Err(errno),
                }
            }
            let wait = next.min(timeout).saturating_sub(begun.elapsed()) + Duration::from_millis(1);
            let wait = PollTimeout::try_from(wait).unwrap_or(PollTimeout::ZERO);
            let received = poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], wait)
                .and_then(|_| recv(socket.as_raw_fd(), &mut frame, MsgFlags::MSG_DONTWAIT));
            match received {
                Ok(length) if is_answer(&frame[..length], address) => return Ok(true),
                Ok(_) | Err(Errno::EAGAIN | Errno::EINTR) => {}
                Err(errno) => return Err(errno),
            }
        }
        Ok(false)
    };
    match exchange() {
        Err(Errno::ENETDOWN) => Ok(false),
        other => other.map_err(|errno| Error::os(OP, target, errno)),
    }
}

/// The link's address in the network of `to`, or 0.0.0.0 as in an ARP probe (RFC 5227).
fn sender(link: &Link, to: Ipv4Addr) -> Ipv4Addr {
    let found = link.addresses.iter().find_map(|own| match own.address() {
        IpAddr::V4(ip) => {
            let common = (ip.to_bits() ^ to.to_bits()).leading_zeros();
            (common >= own.prefix().into()).then_some(ip)
        }
        IpAddr::V6(_) => None,
    });
    found.unwrap_or(Ipv4Addr::UNSPECIFIED)
}

/// A broadcast frame that asks for `to`, padded to Ethernet's minimum length.
pub(crate) fn arp_request(mac: [u8; 6], from: Ipv4Addr, to: Ipv4Addr) -> Vec<u8> {
    let mut frame = [&[0xff; 6][..], &mac, &ETH_P_ARP.to_be_bytes()].concat();
    frame.extend([0, 1, 8, 0, 6, 4, 0, 1]); // Ethernet, IPv4, their address lengths, request
    frame.extend([&mac[..], &from.octets(), &[0; 6], &to.octets()].concat());
    frame.resize(60, 0);
    frame
}

/// A neighbour solicitation (RFC 4861) from the link-local address that belongs to `mac`.
fn solicitation(mac: [u8; 6], to: Ipv6Addr) -> Vec<u8> {
    let [a, b, c, d, e, f] = mac;
    let [.., x, y, z] = to.octets();
    let source = [
        0xfe,
        0x80,
        0,
        0,
        0,
        0,
        0,
        0,
        a ^ 2,
        b,
        c,
        0xff,
        0xfe,
        d,
        e,
        f,
    ];
    let group = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, x, y, z];
    let head = [ND_NEIGHBOR_SOLICIT, 0, 0, 0, 0, 0, 0, 0];
    let mut message = [&head[..], &to.octets(), &[1, 1], &mac].concat();

    let summed = [&source[..], &group, &[0, 32, 0, IPPROTO_ICMPV6], &message].concat();
    let sum = summed.as_chunks().0.iter().fold(0u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    });
    message[2..4].copy_from_slice(&(!sum).to_be_bytes());

    let mut frame = [
        &[0x33, 0x33, 0xff, x, y, z][..],
        &mac,
        &ETH_P_IPV6.to_be_bytes(),
    ]
    .concat();
    frame.extend([0x60, 0, 0, 0, 0, 32, IPPROTO_ICMPV6, 255]); // version, length, hop limit
    frame.extend([&source[..], &group, &message].concat());
    frame
}

/// Only a reply counts: a request from the neighbour does not show that it hears this host.
fn is_answer(frame: &[u8], from: IpAddr) -> bool {
    let has = |at: usize, bytes: &[u8]| frame.get(at..).is_some_and(|rest| rest.starts_with(bytes));
    match from {
        IpAddr::V4(ip) => has(20, &[0, 2]) && has(28, &ip.octets()),
        IpAddr::V6(ip) => {
            has(20, &[IPPROTO_ICMPV6]) && has(54, &[ND_NEIGHBOR_ADVERT]) && has(62, &ip.octets())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_arp_reply_from_the_neighbour_is_an_answer() {
        let (gateway, other) = (Ipv4Addr::new(10, 1, 0, 1), Ipv4Addr::new(10, 1, 0, 2));
        let mut frame = arp_request([2; 6], gateway, other);
        assert!(!is_answer(&frame, gateway.into()));
        frame[21] = 2;
        assert!(is_answer(&frame, gateway.into()));
        assert!(!is_answer(&frame, other.into()));
        assert!((0..32).all(|cut| !is_answer(&frame[..cut], gateway.into())));
    }
}
