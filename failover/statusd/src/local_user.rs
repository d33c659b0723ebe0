//! Decides whether a client on this machine may read the status page, which has operators' reasons and error texts.

use std::ffi::CString;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use bounded_read::Limit;
use nix::unistd::{Group, Uid, User, geteuid, getgrouplist};

/// Debian's system accounts, and systemd's dynamic ones. A reverse proxy has one.
const SERVICES: [RangeInclusive<u32>; 2] = [0..=999, 61_184..=65_519];
const GROUPS: [&str; 2] = ["ha-failover", "sudo"];

/// A client on another machine is admitted, because only `--listen` lets it connect.
pub(crate) fn is_admitted(client: SocketAddr, server: SocketAddr) -> bool {
    let [client, server] = [client, server].map(|it| (it.ip().to_canonical(), it.port()));
    let owner = ["tcp", "tcp6"].into_iter().find_map(|table| {
        let table = bounded_read::read_to_string(format!("/proc/self/net/{table}"), Limit::KERNEL);
        (table.ok()?.lines()).find_map(|line| owner_in(line, [client, server]))
    });
    match owner {
        Some(user) => may_read(user),
        None => !client.0.is_loopback() && client.0 != server.0,
    }
}

fn may_read(user: u32) -> bool {
    let is_member = || {
        let user = User::from_uid(Uid::from_raw(user)).ok()??;
        let own = getgrouplist(&CString::new(user.name).ok()?, user.gid).ok()?;
        let mut admitted = GROUPS.iter().filter_map(|it| Group::from_name(it).ok()?);
        Some(admitted.any(|group| own.contains(&group.gid)))
    };
    SERVICES.iter().any(|range| range.contains(&user))
        || user == geteuid().as_raw()
        || is_member() == Some(true)
}

/// The user of an open socket in a line of `/proc/net/tcp`, if it has these ends.
fn owner_in(line: &str, ends: [(IpAddr, u16); 2]) -> Option<u32> {
    let [_, own, other, _, _, _, _, user, _, inode, ..] =
        Vec::from_iter(line.split_whitespace())[..]
    else {
        return None;
    };
    let is_wanted = [end(own)?, end(other)?] == ends && inode != "0";
    is_wanted.then(|| user.parse().ok())?
}

/// The kernel prints an address as words of 32 bits in the machine's byte order.
fn end(text: &str) -> Option<(IpAddr, u16)> {
    let (address, port) = text.split_once(':')?;
    let words = u128::from_str_radix(address, 16).ok()?.to_be_bytes();
    let words = words.as_chunks().0.iter();
    let bytes = Vec::from_iter(words.flat_map(|it| u32::from_be_bytes(*it).to_ne_bytes()));
    let address = match address.len() {
        8 => IpAddr::from(*bytes.last_chunk::<4>()?),
        _ => IpAddr::from(*bytes.last_chunk::<16>()?),
    };
    Some((address.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}
