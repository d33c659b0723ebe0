//! Ethernet frames that announce an address.

use std::net::{Ipv4Addr, Ipv6Addr};

type Mac = [u8; 6];

const ETH_P_ARP: u16 = 0x0806;
const ETH_P_RARP: u16 = 0x8035;
const ETH_P_IPV6: u16 = 0x86dd;
const ETH_ZLEN: usize = 60;
const ARPOP_REQUEST: u8 = 1;
const ARPOP_RREQUEST: u8 = 3;
const IPPROTO_ICMPV6: u8 = 58;
const ND_NEIGHBOR_ADVERT: u8 = 136;
const ND_NA_FLAG_ROUTER: u8 = 0x80;
const ND_NA_FLAG_OVERRIDE: u8 = 0x20;
const ND_OPT_TARGET_LINKADDR: u8 = 2;
const ALL_NODES: [u8; 16] = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets();

/// An ARP announcement (RFC 5227).
pub(crate) fn gratuitous_arp(mac: Mac, ip: Ipv4Addr) -> Vec<u8> {
    arp(ETH_P_ARP, ARPOP_REQUEST, mac, [0; 6], ip.octets())
}

/// A RARP request (RFC 903): switches learn the MAC address, and hosts ignore it.
pub(crate) fn reverse_arp(mac: Mac) -> Vec<u8> {
    arp(ETH_P_RARP, ARPOP_RREQUEST, mac, mac, [0; 4])
}

/// An unsolicited neighbour advertisement (RFC 4861). Hosts stop using a router that omits the router flag.
pub(crate) fn neighbour_advertisement(mac: Mac, ip: Ipv6Addr, is_router: bool) -> Vec<u8> {
    const LENGTH: u8 = 32;
    let ip = ip.octets();
    let flags = ND_NA_FLAG_OVERRIDE | if is_router { ND_NA_FLAG_ROUTER } else { 0 };
    let icmp = [ND_NEIGHBOR_ADVERT, 0, 0, 0, flags, 0, 0, 0];
    let mut message = [&icmp[..], &ip, &[ND_OPT_TARGET_LINKADDR, 1], &mac].concat();
    let covered = [
        &ip[..],
        &ALL_NODES,
        &[0, LENGTH, 0, IPPROTO_ICMPV6],
        &message,
    ];
    let sum = checksum(&covered.concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    // Version, payload length, next header, and the mandatory hop limit.
    let header = [0x60, 0, 0, 0, 0, LENGTH, IPPROTO_ICMPV6, 255];
    let packet = [&header[..], &ip, &ALL_NODES, &message].concat();
    ethernet([0x33, 0x33, 0, 0, 0, 1], mac, ETH_P_IPV6, &packet)
}

fn arp(protocol: u16, operation: u8, sender: Mac, target: Mac, ip: [u8; 4]) -> Vec<u8> {
    // Ethernet, IPv4, and the lengths of their addresses.
    let header = [0, 1, 8, 0, 6, 4, 0, operation];
    let packet = [&header[..], &sender, &ip, &target, &ip].concat();
    ethernet([0xff; 6], sender, protocol, &packet)
}

fn ethernet(to: Mac, from: Mac, protocol: u16, packet: &[u8]) -> Vec<u8> {
    let mut frame = [&to[..], &from, &protocol.to_be_bytes(), packet].concat();
    frame.resize(frame.len().max(ETH_ZLEN), 0);
    frame
}

/// The Internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    !bytes.as_chunks().0.iter().fold(0u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    })
}
