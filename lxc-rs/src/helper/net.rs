//! Interfaces and raw sockets of a network namespace.

use std::collections::BTreeMap;
use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;

unsafe extern "C" {
    safe fn setns(fd: c_int, kind: c_int) -> c_int;
    safe fn socket(family: c_int, kind: c_int, protocol: c_int) -> c_int;
    fn bind(fd: c_int, address: *const c_void, length: u32) -> c_int;
    fn sendto(
        fd: c_int,
        data: *const c_void,
        size: usize,
        flags: c_int,
        address: *const c_void,
        length: u32,
    ) -> isize;
    fn getifaddrs(list: *mut *mut IfAddrs) -> c_int;
    fn freeifaddrs(list: *mut IfAddrs);
}

const CLONE_NEWNET: c_int = 0x4000_0000;
const AF_INET: u16 = 2;
const AF_NETLINK: u16 = 16;
const AF_PACKET: u16 = 17;
const SOCK_RAW: c_int = 3;
const ARPHRD_ETHER: u16 = 1;
const IFF_RUNNING: c_uint = 0x40;
const IFF_NOARP: c_uint = 0x80;
const IFF_SLAVE: c_uint = 0x800;
const IFA_F_TENTATIVE: u32 = 0x40;
const RTMGRP_LINK: u32 = 0x1;
const RTMGRP_IPV4_IFADDR: u32 = 0x10;
const RTMGRP_IPV6_IFADDR: u32 = 0x100;

/// The beginning of `struct ifaddrs`, ifaddrs.h. Every socket address begins with its family.
#[repr(C)]
struct IfAddrs {
    next: *const IfAddrs,
    name: *const c_char,
    flags: c_uint,
    address: *const u16,
}

/// `struct sockaddr_ll`, linux/if_packet.h.
#[repr(C)]
#[derive(Default)]
struct SockaddrLl {
    family: u16,
    protocol: [u8; 2],
    index: c_int,
    hardware: u16,
    packet_type: u8,
    length: u8,
    mac: [u8; 6],
    unused: [u8; 2],
}

/// `struct sockaddr_nl`, linux/netlink.h.
#[repr(C)]
#[derive(Default)]
struct SockaddrNl {
    family: u16,
    unused: u16,
    port: u32,
    groups: u32,
}

const _: () = assert!(size_of::<SockaddrLl>() == 20 && size_of::<SockaddrNl>() == 12);

/// An Ethernet interface that can send.
#[derive(Default)]
pub(crate) struct Interface {
    pub(crate) index: i32,
    pub(crate) mac: [u8; 6],
    /// Without IPv6 addresses that have not passed duplicate address detection.
    pub(crate) addresses: Vec<IpAddr>,
    /// Whether it forwards IPv6.
    pub(crate) is_router: bool,
}

pub(crate) fn enter(namespace: BorrowedFd<'_>) -> io::Result<()> {
    checked("setns", setns(namespace.as_raw_fd(), CLONE_NEWNET)).map(drop)
}

/// A socket that becomes readable when a link or an address changes.
pub(crate) fn changes() -> io::Result<File> {
    let socket = raw_socket(AF_NETLINK)?;
    let address = SockaddrNl {
        family: AF_NETLINK,
        groups: RTMGRP_LINK | RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR,
        ..SockaddrNl::default()
    };
    // SAFETY: the address has the 12 bytes asserted above and lives for the call.
    let result = unsafe { bind(socket.as_raw_fd(), (&raw const address).cast(), 12) };
    checked("bind", result).map(|_| socket.into())
}

pub(crate) fn packet_socket() -> io::Result<OwnedFd> {
    raw_socket(AF_PACKET)
}

/// Sends an Ethernet frame. A failure, such as an interface that has just gone down, counts as a lost frame.
pub(crate) fn send(socket: BorrowedFd<'_>, index: i32, frame: &[u8]) {
    let address = SockaddrLl {
        family: AF_PACKET,
        protocol: [frame[12], frame[13]],
        index,
        ..SockaddrLl::default()
    };
    let (data, to) = (frame.as_ptr().cast(), (&raw const address).cast());
    // SAFETY: the frame, and the address with the 20 bytes asserted above, live for the call.
    unsafe { sendto(socket.as_raw_fd(), data, frame.len(), 0, to, 20) };
}

pub(crate) fn interfaces() -> io::Result<Vec<Interface>> {
    let mut all: BTreeMap<String, Interface> = BTreeMap::new();
    let mut list = std::ptr::null_mut();
    // SAFETY: writes one pointer.
    checked("getifaddrs", unsafe { getifaddrs(&raw mut list) })?;
    let mut next = list.cast_const();
    // SAFETY: null or an entry of the list, which is freed only after the loop.
    while let Some(entry) = unsafe { next.as_ref() } {
        next = entry.next;
        let usable = entry.flags & (IFF_RUNNING | IFF_NOARP | IFF_SLAVE) == IFF_RUNNING;
        if !usable || entry.name.is_null() || entry.address.is_null() {
            continue;
        }
        // SAFETY: not null, so a C string in the list.
        let label = unsafe { CStr::from_ptr(entry.name) }.to_string_lossy();
        // An alias is labelled `eth0:1`.
        let name = label.split(':').next().unwrap_or_default();
        let interface = all.entry(name.to_owned()).or_default();
        // SAFETY: not null, so a socket address in the list.
        match unsafe { entry.address.read() } {
            AF_PACKET => {
                // SAFETY: an address of this family is a `sockaddr_ll`.
                let link = unsafe { entry.address.cast::<SockaddrLl>().read_unaligned() };
                if link.hardware == ARPHRD_ETHER {
                    (interface.index, interface.mac) = (link.index, link.mac);
                }
            }
            AF_INET => {
                // SAFETY: a `sockaddr_in` begins with four bytes of family and port, and four of address.
                let [_, ip] = unsafe { entry.address.cast::<[[u8; 4]; 2]>().read() };
                interface.addresses.push(ip.into());
            }
            _ => {}
        }
    }
    // SAFETY: the list is from `getifaddrs`, and no reference into it is left.
    unsafe { freeifaddrs(list) };
    // Unlike `getifaddrs`, this file has the flags of an address. It is missing without IPv6.
    let table = fs::read("/proc/self/net/if_inet6").unwrap_or_default();
    for (name, ip) in String::from_utf8_lossy(&table)
        .lines()
        .filter_map(usable_ipv6)
    {
        if let Some(interface) = all.get_mut(name) {
            let forwarding = fs::read(format!("/proc/sys/net/ipv6/conf/{name}/forwarding"));
            interface.is_router = forwarding.is_ok_and(|value| value != b"0\n");
            interface.addresses.push(ip.into());
        }
    }
    Ok(all.into_values().filter(|i| i.index != 0).collect())
}

/// Parses a line of `if_inet6`: address, index, prefix length, scope, flags, interface.
fn usable_ipv6(line: &str) -> Option<(&str, Ipv6Addr)> {
    let mut fields = line.split_whitespace();
    let ip = u128::from_str_radix(fields.next()?, 16).ok()?;
    let flags = u32::from_str_radix(fields.nth(3)?, 16).ok()?;
    (flags & IFA_F_TENTATIVE == 0).then_some((fields.next()?, ip.into()))
}

/// A non-blocking socket.
fn raw_socket(family: u16) -> io::Result<OwnedFd> {
    let fd = checked("socket", socket(family.into(), SOCK_RAW, 0))?;
    // SAFETY: a new descriptor that nothing else owns.
    let socket = unsafe { UnixDatagram::from_raw_fd(fd) };
    // Works for any family, whereas the value of `SOCK_NONBLOCK` depends on the architecture.
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

fn checked(call: &str, result: c_int) -> io::Result<c_int> {
    if result >= 0 {
        return Ok(result);
    }
    let error = io::Error::last_os_error();
    Err(io::Error::new(error.kind(), format!("{call}: {error}")))
}
