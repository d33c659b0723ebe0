//! Links and their addresses.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use crate::error::{Error, ErrorKind, Result};

/// A MAC address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MacAddress([u8; 6]);

impl MacAddress {
    /// Takes the six bytes.
    #[must_use]
    pub const fn new(octets: [u8; 6]) -> Self {
        Self(octets)
    }

    /// The six bytes in the order of the wire.
    #[must_use]
    pub const fn octets(self) -> [u8; 6] {
        self.0
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, byte) in self.0.iter().enumerate() {
            write!(f, "{}{byte:02x}", if i == 0 { "" } else { ":" })?;
        }
        Ok(())
    }
}

impl fmt::Debug for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MacAddress({self})")
    }
}

impl FromStr for MacAddress {
    type Err = Error;

    /// Parses six groups of two hexadecimal digits, separated by colons.
    fn from_str(text: &str) -> Result<Self> {
        let mut octets = [0; 6];
        let mut groups = text.split(':');
        let mut read = || {
            for octet in &mut octets {
                let group = groups.next()?;
                let digits = group.len() == 2 && group.bytes().all(|b| b.is_ascii_hexdigit());
                *octet = u8::from_str_radix(group, 16).ok().filter(|_| digits)?;
            }
            groups.next().is_none().then_some(())
        };
        match read() {
            Some(()) => Ok(Self(octets)),
            None => {
                let expected = "expected six groups of two hexadecimal digits, xx:xx:xx:xx:xx:xx";
                Err(Error::message(
                    ErrorKind::InvalidArgument,
                    "MAC address",
                    text,
                    expected,
                ))
            }
        }
    }
}

/// An address with the prefix length of its network, e.g. `10.1.0.5/24`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cidr {
    address: IpAddr,
    prefix: u8,
}

impl Cidr {
    /// Puts them together.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidArgument`] if the prefix is longer than the address.
    pub fn new(address: IpAddr, prefix: u8) -> Result<Self> {
        let bits = if address.is_ipv4() { 32 } else { 128 };
        if prefix > bits {
            let text = format!("the prefix is longer than the address, which has {bits} bits");
            let shown = format!("{address}/{prefix}");
            return Err(Error::message(
                ErrorKind::InvalidArgument,
                "address",
                shown,
                text,
            ));
        }
        Ok(Self { address, prefix })
    }

    /// The address.
    #[must_use]
    pub const fn address(self) -> IpAddr {
        self.address
    }

    /// Bits of the network.
    #[must_use]
    pub const fn prefix(self) -> u8 {
        self.prefix
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

impl FromStr for Cidr {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let parsed = text
            .split_once('/')
            .and_then(|(address, prefix)| Some((address.parse().ok()?, prefix.parse().ok()?)));
        match parsed {
            Some((address, prefix)) => Self::new(address, prefix),
            None => {
                let expected = "expected an address and its prefix, as in 10.1.0.5/24";
                Err(Error::message(
                    ErrorKind::InvalidArgument,
                    "address",
                    text,
                    expected,
                ))
            }
        }
    }
}

#[cfg(feature = "serde")]
mod serde_impl {
    use super::{Cidr, MacAddress};
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
    use std::borrow::Cow;

    impl Serialize for MacAddress {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            to.collect_str(self)
        }
    }
    impl<'de> Deserialize<'de> for MacAddress {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            <Cow<'de, str>>::deserialize(from)?
                .parse()
                .map_err(D::Error::custom)
        }
    }
    impl Serialize for Cidr {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            to.collect_str(self)
        }
    }
    impl<'de> Deserialize<'de> for Cidr {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            <Cow<'de, str>>::deserialize(from)?
                .parse()
                .map_err(D::Error::custom)
        }
    }
}

/// Whether a link can carry packets (RFC 2863; `IF_OPER_*`, linux/if.h).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum OperState {
    /// The driver does not report it (0), e.g. for a loopback device.
    Unknown,
    /// Not able to carry packets (2).
    Down,
    /// Waiting for the link below (3).
    LowerLayerDown,
    /// Waiting for something external, e.g. authentication (5).
    Dormant,
    /// Able to carry packets (6).
    Up,
    /// An unknown value, as received.
    Other(u8),
}

impl From<u8> for OperState {
    fn from(value: u8) -> Self {
        match value {
            0 => Self::Unknown,
            2 => Self::Down,
            3 => Self::LowerLayerDown,
            5 => Self::Dormant,
            6 => Self::Up,
            other => Self::Other(other),
        }
    }
}

/// A network link.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Link {
    /// Its number in this namespace.
    pub index: u32,
    /// Its name.
    pub name: String,
    /// Set up by the administrator (`IFF_UP`).
    pub up: bool,
    /// Has a carrier (`IFF_RUNNING`).
    pub running: bool,
    /// The state that the driver reports.
    pub oper_state: OperState,
    /// Its MAC; `None` for links without one.
    pub mac: Option<MacAddress>,
    /// Largest packet in bytes.
    pub mtu: Option<u32>,
    /// Kind of a virtual link: `bridge`, `veth`; `None` for hardware.
    pub kind: Option<String>,
    /// Number of the bridge or other master that it is a port of.
    pub master: Option<u32>,
    /// Number of the related link: the other end of a veth. It may be in
    /// another namespace, and its number then means another link here.
    pub peer: Option<u32>,
    /// Its addresses.
    pub addresses: Vec<Cidr>,
}

impl Link {
    /// Whether liblxc can attach a veth to it: a Linux bridge, with or without VLAN filtering, or an Open vSwitch bridge.
    #[must_use]
    pub fn is_bridge(&self) -> bool {
        matches!(self.kind.as_deref(), Some("bridge" | "openvswitch"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn mac_addresses_are_parsed_and_malformed_ones_refused() {
        let mac: MacAddress = "52:54:00:AB:cd:01".parse().unwrap();
        assert_eq!(mac.to_string(), "52:54:00:ab:cd:01");
        for wrong in [
            "",
            "52:54:00:ab:cd",
            "52:54:00:ab:cd:01:02",
            "52:54:00:ab:cd:+1",
            "5254:0",
        ] {
            assert!(wrong.parse::<MacAddress>().is_err(), "accepted {wrong}");
        }
    }

    #[test]
    fn cidr_addresses_are_parsed_and_malformed_ones_refused() {
        let cidr: Cidr = "10.1.0.5/24".parse().unwrap();
        assert_eq!(
            (cidr.to_string().as_str(), cidr.prefix()),
            ("10.1.0.5/24", 24)
        );
        assert!("fe80::1/64".parse::<Cidr>().is_ok());
        for wrong in [
            "10.1.0.5",
            "10.1.0.5/33",
            "10.1.0/24",
            "10.1.0.5/x",
            "::/129",
        ] {
            assert!(wrong.parse::<Cidr>().is_err(), "accepted {wrong}");
        }
    }
}
