//! The established TCP connections of this network namespace, including those of the kernel itself.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use bounded_read::Limit;

use crate::error::{Error, Result};

/// `TCP_ESTABLISHED`, as the tables show it.
const ESTABLISHED: &str = "01";

/// This end of an established connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Connection {
    /// This host's address and port.
    pub local: SocketAddr,
    /// The peer's address and port.
    pub remote: SocketAddr,
    /// The inode number of its socket.
    pub inode: u64,
    /// How many retransmissions and probes in a row the peer has not answered.
    pub unanswered: u32,
}

/// Lists the connections over IPv4 and IPv6.
///
/// # Errors
///
/// If a table in `/proc` cannot be read.
pub fn connections() -> Result<Vec<Connection>> {
    let mut found = Vec::new();
    for table in ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"].map(Path::new) {
        match bounded_read::read_to_string(table, Limit::KERNEL) {
            Ok(text) => found.extend(text.lines().filter_map(parse)),
            // The kernel has no IPv6.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(Error::path("read", table)(error)),
        }
    }
    Ok(found)
}

fn parse(line: &str) -> Option<Connection> {
    let columns = Vec::from_iter(line.split_whitespace());
    let [
        _,
        local,
        remote,
        ESTABLISHED,
        _,
        _,
        retransmissions,
        _,
        probes,
        inode,
        ..,
    ] = columns[..]
    else {
        return None;
    };
    let retransmissions = u32::from_str_radix(retransmissions, 16).ok()?;
    Some(Connection {
        local: parse_address(local)?,
        remote: parse_address(remote)?,
        inode: inode.parse().ok()?,
        unanswered: retransmissions.saturating_add(probes.parse().ok()?),
    })
}

/// The kernel prints an address as 32-bit words in the host's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut octets = Vec::new();
    for start in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?;
        octets.extend(word.to_ne_bytes());
    }
    let address = <[u8; 4]>::try_from(&octets[..])
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(&octets[..]).map(IpAddr::from));
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(SocketAddr::new(address.ok()?, port))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_connection_is_listed_with_its_inode_and_its_listener_is_not() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let all = connections().unwrap();
        let expected = Connection {
            local: client.local_addr().unwrap(),
            remote: server,
            inode: nix::sys::stat::fstat(&client).unwrap().st_ino,
            unanswered: 0,
        };
        assert!(all.contains(&expected), "{all:?}");
        assert!(all.iter().all(|it| it.remote.port() != 0));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn an_ipv6_row_gives_addresses_and_unanswered_segments() {
        let row = "0: B80D0120000000000000000001000000:1E6C B80D0120000000000000000002000000:0016 01 \
                   00000024:00000000 01:00000019 0000000A 0 2 4711 2 0000000000000000 20 4 1 10 -1";
        let expected = Connection {
            local: "[2001:db8::1]:7788".parse().unwrap(),
            remote: "[2001:db8::2]:22".parse().unwrap(),
            inode: 4711,
            unanswered: 12,
        };
        assert_eq!(parse(row), Some(expected));
    }
}
