//! Asks a peer's kernel for an ICMP echo, which tells a hung agent from a failed node.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, SockaddrStorage, bind, socket,
};

use super::MAX_BATCH;

/// Echo requests without data. The kernel computes the checksum only for IPv6.
const REQUEST_V4: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];
const REQUEST_V6: [u8; 8] = [128, 0, 0, 0, 0, 0, 0, 0];
const REPLY_V4: u8 = 0;
const REPLY_V6: u8 = 129;

pub(super) struct Echo {
    pub(super) peer: IpAddr,
    /// A raw socket, which takes the same calls.
    socket: UdpSocket,
}

impl Echo {
    pub(super) fn new(local: IpAddr, peer: IpAddr) -> io::Result<Self> {
        let (family, protocol) = match local {
            IpAddr::V4(_) => (AddressFamily::Inet, SockProtocol::Icmp),
            IpAddr::V6(_) => (AddressFamily::Inet6, SockProtocol::IcmpV6),
        };
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let raw = socket(family, SockType::Raw, flags, protocol)?;
        let address = SockaddrStorage::from(SocketAddr::new(local, 0));
        bind(raw.as_raw_fd(), &address)?;
        Ok(Echo {
            peer,
            socket: raw.into(),
        })
    }

    /// A request that cannot be sent gets no reply, which says enough.
    pub(super) fn request(&self) {
        let request = if self.peer.is_ipv4() {
            REQUEST_V4
        } else {
            REQUEST_V6
        };
        let _ = self.socket.send_to(&request, (self.peer, 0));
    }

    /// Whether a reply has arrived since the last call.
    pub(super) fn take_reply(&self) -> bool {
        let (mut packet, mut has_replied) = ([0; 64], false);
        for _ in 0..MAX_BATCH {
            let Ok((length, from)) = self.socket.recv_from(&mut packet) else {
                break;
            };
            // A packet of IPv4 comes with its header.
            let (message_at, reply) = match self.peer {
                IpAddr::V4(_) => (usize::from(packet[0] & 0xf) * 4, REPLY_V4),
                IpAddr::V6(_) => (0, REPLY_V6),
            };
            has_replied |=
                from.ip() == self.peer && packet[..length].get(message_at) == Some(&reply);
        }
        has_replied
    }
}
