//! The networks and URLs that are monitored.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::secret::MASK;

/// An entry of `client_network`: a network through which clients reach the containers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a table such as { interface = \"br0\" }"
)]
#[non_exhaustive]
pub struct ClientNetwork {
    /// The host's bridge or other interface, with the same name on all nodes.
    #[serde(deserialize_with = "interface")]
    pub interface: String,
    /// A neighbour that must answer on that interface.
    #[serde(default, deserialize_with = "gateway")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
}

impl ClientNetwork {
    /// Creates an entry. Without a gateway, only the carrier is monitored.
    #[must_use]
    pub fn new(interface: &str, gateway: Option<IpAddr>) -> Self {
        let interface = interface.to_owned();
        ClientNetwork { interface, gateway }
    }
}

fn interface<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let name = String::deserialize(from)?;
    let allowed = |c: char| c.is_ascii_graphic() && !"/:".contains(c);
    if (1..16).contains(&name.len()) && name.chars().all(allowed) {
        return Ok(name);
    }
    Err(D::Error::custom(
        "an interface name has 1 to 15 characters, without spaces, `/` and `:`",
    ))
}

fn gateway<'de, D: Deserializer<'de>>(from: D) -> Result<Option<IpAddr>, D::Error> {
    let ip = IpAddr::deserialize(from)?;
    let is_netmask = matches!(ip, IpAddr::V4(ip) if ip.octets()[0] == 255);
    if is_netmask || ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() {
        return Err(D::Error::custom(format!(
            "gateway {ip} is not the address of a neighbour"
        )));
    }
    Ok(Some(ip))
}

/// The URL of `ready.http`. Its host is an IP address, so that a DNS outage fails no health check.
///
/// The query may hold a token, and is masked when the URL is formatted or serialized.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpUrl {
    /// The address to connect to.
    pub address: SocketAddr,
    /// Path and query.
    pub target: String,
}

impl HttpUrl {
    /// The URL with its query.
    #[must_use]
    pub fn expose(&self) -> String {
        format!("http://{}{}", self.address, self.target)
    }
}

pub(super) fn without_query(url: &str) -> String {
    let masked = url
        .split_once('?')
        .map(|(path, _)| format!("{path}?{MASK}"));
    masked.unwrap_or_else(|| url.to_owned())
}

impl FromStr for HttpUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rest = text.strip_prefix("http://");
        let rest =
            rest.ok_or("the URL must begin with http://; for TLS, run curl with `ready.exec`")?;
        if !rest.chars().all(|c| c.is_ascii_graphic()) {
            return Err("the URL has a space or a special character; percent-encode it");
        }
        let rest = rest.split('#').next().unwrap_or_default();
        let (host, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        Ok(HttpUrl {
            address: socket_address(host)?,
            target: format!("/{}", target.strip_prefix('/').unwrap_or(target)),
        })
    }
}

fn socket_address(authority: &str) -> Result<SocketAddr, &'static str> {
    if authority.contains('@') {
        return Err("the URL cannot have a login; for authentication, run curl with `ready.exec`");
    }
    let with_port = authority
        .rsplit_once(':')
        .filter(|_| !authority.ends_with(']'));
    let (host, port) = with_port.unwrap_or((authority, "80"));
    let port: NonZeroU16 = port
        .parse()
        .map_err(|_| "the URL's port must be from 1 to 65535")?;
    let address = format!("{host}:{port}").parse::<SocketAddr>().ok();
    address
        .filter(|address| !address.ip().is_unspecified())
        .ok_or(
            "the URL's host must be the container's IP address, as in http://10.1.0.20:8080/health",
        )
}

impl fmt::Display for HttpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&without_query(&self.expose()))
    }
}

impl fmt::Debug for HttpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HttpUrl({self})")
    }
}

impl Serialize for HttpUrl {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for HttpUrl {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}
