//! The configuration as it is written, with inherited settings.

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::error::{Diagnostic, Error, ErrorKind, Problem};
use crate::name::{Name, same_host};
use crate::schema::Readers;
use crate::settings::{Sections, Setting, Settings};
use crate::source::{Location, Sources, Span};

/// A whole configuration: every file that was read.
#[derive(Debug)]
#[non_exhaustive]
pub struct Config {
    /// The `global` section.
    pub global: Global,
    /// The settings in `common`, which every resource inherits.
    pub common: Sections,
    /// All resources, in the order of the files.
    pub resources: Vec<Resource>,
    pub(crate) shared: Arc<Shared>,
    /// Findings from reading the files, before their places are looked up.
    pub(crate) noticed: Vec<Problem>,
    /// Statements that not every drbdadm reads.
    pub(crate) foreign: Vec<Foreign>,
    pub(crate) warnings: OnceLock<Vec<Diagnostic>>,
}

/// A statement that not every drbdadm reads.
#[derive(Clone, Debug)]
pub(crate) struct Foreign {
    pub(crate) span: Span,
    /// Its name in messages.
    pub(crate) what: String,
    pub(crate) readers: Readers,
    /// The replacement; `None` to leave it out.
    pub(crate) instead: Option<String>,
}

/// The `global` section: settings of the tools, not of the driver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Global {
    /// `usage-count`: `yes`, `no` or `ask`.
    pub usage_count: Option<String>,
    /// `minor-count`.
    pub minor_count: Option<u64>,
    /// `dialog-refresh`, seconds.
    pub dialog_refresh: Option<u64>,
    /// `disable-ip-verification`.
    pub disable_ip_verification: bool,
    /// `udev-always-use-vnr`.
    pub udev_always_use_vnr: bool,
    /// `cmd-timeout-short`, `-medium` and `-long`: seconds that drbdadm waits for other programs.
    pub cmd_timeouts: [Option<u32>; 3],
}

/// A resource as it is written.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Resource {
    /// Its name.
    pub name: Name,
    /// Settings for the whole resource, including those of `common`.
    pub sections: Sections,
    /// Hosts, in the order of the file.
    pub hosts: Vec<Host>,
    /// Explicit connections (9). If empty, two hosts are connected to each other.
    pub connections: Vec<Connection>,
    /// `template-file`: what stood for `common`.
    pub template: Option<PathBuf>,
    pub(crate) span: Span,
    pub(crate) shared: Arc<Shared>,
}

/// What all resources share: the texts, and the volumes they refer to in each other.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub(crate) sources: Sources,
    /// Volumes by the name of their resource, for `resync-after` and `stacked-on-top-of`. Empty if
    /// no resource refers to another one.
    pub(crate) volumes: HashMap<Name, Vec<VolumeOn>>,
}

/// A volume on one of the hosts of its resource.
#[derive(Debug)]
pub(crate) struct VolumeOn {
    pub(crate) host: Name,
    pub(crate) volume: u32,
    pub(crate) minor: u32,
    pub(crate) device: Arc<Path>,
}

impl Resource {
    /// Returns where it starts.
    pub fn location(&self) -> Location {
        self.shared.sources.location(self.span)
    }

    /// The host that a path's end refers to.
    pub(crate) fn host_of(&self, end: &PathEnd) -> Option<&Host> {
        match end.host.is_empty() {
            true => self.hosts.iter().find(|h| h.address == end.address),
            false => self.host_named(&end.host),
        }
    }

    /// The host with this name: spelled exactly, or else as DRBD 9 compares names.
    pub(crate) fn host_named(&self, name: &str) -> Option<&Host> {
        let exact = self.hosts.iter().find(|h| h.is_named(name));
        // If two hosts differ only in their domain, a name without a domain is ambiguous.
        let mut called = self.hosts.iter().filter(|h| h.is_called(name));
        exact.or_else(|| called.next().filter(|_| called.next().is_none()))
    }

    /// The connected pairs of hosts, each with its explicit connection if there is one. Without
    /// explicit connections all pairs are connected; 8.4 has exactly two hosts.
    pub(crate) fn connected(&self) -> Vec<(&Host, &Host, Option<&Connection>)> {
        let pair = |c: &'_ Connection| {
            let [a, b] = c.paths.first()?;
            Some((self.host_of(a)?, self.host_of(b)?))
        };
        if !self.connections.is_empty() {
            let all = self.connections.iter();
            return all
                .filter_map(|c| pair(c).map(|(a, b)| (a, b, Some(c))))
                .collect();
        }
        let hosts = self.hosts.iter().enumerate();
        let pairs = hosts.flat_map(|(i, a)| self.hosts[i + 1..].iter().map(move |b| (a, b, None)));
        pairs.collect()
    }

    /// `net` of a connection.
    pub(crate) fn net_of(&self, connection: Option<&Connection>) -> Settings {
        let mut net = connection.map(|c| c.net.clone()).unwrap_or_default();
        net.inherit(&self.sections.net);
        net
    }

    /// The device of the lower resource on its last host.
    pub(crate) fn lower_device(&self, lower: &str, volume: u32) -> Option<Arc<Path>> {
        let all = self.shared.volumes.get(lower)?;
        let last = all.iter().rev().find(|v| v.volume == volume)?;
        Some(last.device.clone())
    }
}

/// How a host is identified.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HostName {
    /// `on NAME…`: the first name is the host's own; the others are nodes that share the section.
    On(Arc<[Name]>),
    /// `floating ADDRESS`: whichever node has the address.
    Floating,
    /// `stacked-on-top-of RESOURCE`: whichever node is primary for the lower resource.
    StackedOnTopOf(Name),
}

/// One side of a resource.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Host {
    /// Who it is.
    pub name: HostName,
    /// `address`.
    pub address: Option<Address>,
    /// `node-id` (9). If neither of two hosts has one, the value that `drbdadm` derives from their
    /// addresses.
    pub node_id: Option<u32>,
    /// Volumes sorted by number, including those of the resource.
    pub volumes: Volumes,
    /// `options { }` of this host. No version of `drbdadm` has ever used them, and views do not
    /// either.
    pub options: Settings,
    /// The connection goes through this DRBD Proxy (8.4).
    pub proxy: Option<Box<Proxy>>,
    pub(crate) span: Span,
    /// The place of the address, without port and brackets.
    pub(crate) address_at: Option<Span>,
    /// The hosts of the resource below this stacked one.
    pub(crate) lower: Vec<Name>,
}

impl Host {
    /// Returns the names that identify this host. A stacked host has the names of all hosts of the
    /// lower resource.
    pub fn names(&self) -> Vec<String> {
        self.shared_names().iter().map(|n| n.to_string()).collect()
    }

    /// The same names as a shared list.
    pub(crate) fn shared_names(&self) -> Arc<[Name]> {
        match &self.name {
            HostName::On(names) => Arc::clone(names),
            HostName::Floating => {
                let addresses = self.address.iter().map(|a| a.socket);
                let names = addresses.flat_map(|a| [a.to_string(), a.ip().to_string()]);
                names.map(Name::from).collect()
            }
            HostName::StackedOnTopOf(_) => self.lower.iter().cloned().collect(),
        }
    }

    /// Whether the name is one of [`Host::names`] for DRBD 9: see [`same_host`].
    fn is_called(&self, name: &str) -> bool {
        let names = match &self.name {
            HostName::On(names) => &names[..],
            HostName::StackedOnTopOf(_) => &self.lower[..],
            HostName::Floating => &[],
        };
        names.iter().any(|n| same_host(n, name))
    }

    /// Whether the name is exactly one of [`Host::names`].
    pub(crate) fn is_named(&self, name: &str) -> bool {
        match &self.name {
            HostName::On(names) => names.iter().any(|n| *n == name),
            HostName::StackedOnTopOf(_) => self.lower.iter().any(|n| *n == name),
            HostName::Floating => {
                self.connection_name() == name || self.names().iter().any(|n| n == name)
            }
        }
    }

    pub(crate) fn is_stacked(&self) -> bool {
        matches!(self.name, HostName::StackedOnTopOf(_))
    }

    /// The connection name that the driver gets for this host.
    pub(crate) fn connection_name(&self) -> Name {
        match (&self.name, &self.address) {
            (HostName::Floating, Some(a)) => match a.family {
                Family::Ipv6 => format!("ipv6 {}", a.host_and_port()).into(),
                _ => a.host_and_port().into(),
            },
            _ => match &*self.shared_names() {
                [one] => one.clone(),
                several => several.join("_").into(),
            },
        }
    }

    /// Returns the name for messages.
    pub(crate) fn shown(&self) -> String {
        match &self.name {
            HostName::On(names) => names.join(" "),
            HostName::Floating => self
                .address
                .as_ref()
                .map_or("floating".into(), |a| a.to_string()),
            HostName::StackedOnTopOf(r) => format!("stacked-on-top-of {r}"),
        }
    }
}

/// Volumes sorted by number.
///
/// Hosts without volumes of their own share those of the resource.
#[derive(Clone, Debug, Default)]
pub struct Volumes(Option<Arc<Vec<Volume>>>);

impl Volumes {
    /// The list itself.
    pub(crate) fn list(&mut self) -> &mut Vec<Volume> {
        Arc::make_mut(self.0.get_or_insert_default())
    }
}

impl Deref for Volumes {
    type Target = [Volume];
    fn deref(&self) -> &[Volume] {
        self.0.as_ref().map_or(&[], |all| &all[..])
    }
}

impl<'v> IntoIterator for &'v Volumes {
    type Item = &'v Volume;
    type IntoIter = std::slice::Iter<'v, Volume>;
    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// A volume of a host.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Volume {
    /// Its number.
    pub number: u32,
    /// The device: `/dev/drbdN`, or another name that starts with `/dev/drbd`.
    pub device: Option<Arc<Path>>,
    /// Its minor, as written or derived from the device's name.
    pub minor: Option<u32>,
    /// The backing disk; `None` for a diskless node (9).
    pub disk: Option<Arc<Path>>,
    /// `disk none` (9).
    pub diskless: bool,
    /// Whether the peers count this host for quorum while it has no disk, if set (9).
    pub tiebreaker: Option<bool>,
    /// Where the metadata is.
    pub meta_disk: Option<MetaDisk>,
    /// `disk { }` of this volume.
    pub options: Settings,
    /// Written without an enclosing `volume N { }`.
    pub(crate) implicit: bool,
    pub(crate) span: Span,
}

impl Volume {
    /// Its minor, and the name of its device, which follows from the minor if it is not written.
    pub(crate) fn device_and_minor(&self) -> Option<(u32, Arc<Path>)> {
        let minor = self.minor?;
        let device = self.device.clone();
        let by_minor = || PathBuf::from(format!("/dev/drbd{minor}")).into();
        Some((minor, device.unwrap_or_else(by_minor)))
    }
}

/// The place of a volume's metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MetaDisk {
    /// At the end of the disk itself.
    Internal,
    /// On a device of its own, using all of it.
    Flexible(PathBuf),
    /// On a device of its own, in one of its slots of 128 MiB.
    Indexed(PathBuf, u32),
}

impl fmt::Display for MetaDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MetaDisk::Internal => f.write_str("internal"),
            MetaDisk::Flexible(path) => write!(f, "{}", path.display()),
            MetaDisk::Indexed(path, index) => write!(f, "{}[{index}]", path.display()),
        }
    }
}

/// Address family, as written in front of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Family {
    /// IPv4; the default.
    Ipv4,
    /// IPv6.
    Ipv6,
    /// Sockets Direct Protocol.
    Sdp,
    /// SuperSockets (formerly `sci`).
    Ssocks,
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Family::Ipv4 => "ipv4",
            Family::Ipv6 => "ipv6",
            Family::Sdp => "sdp",
            Family::Ssocks => "ssocks",
        })
    }
}

/// An address and port. `Display` gives drbdsetup's form, `ipv4:10.0.0.1:7788`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Address {
    /// The family.
    pub family: Family,
    /// Address and port.
    pub socket: SocketAddr,
    /// Name of the interface of a link-local IPv6 address (`%eth0`).
    pub interface: Option<Box<str>>,
}

impl Address {
    /// `10.0.0.1:7788` or `[fd00::1%eth0]:7788`.
    pub(crate) fn host_and_port(&self) -> String {
        let text = self.to_string();
        text.split_once(':')
            .map_or(String::new(), |(_, rest)| rest.to_owned())
    }

    /// Tells whether several nodes may have the same address.
    pub(crate) fn is_local(&self) -> bool {
        match self.socket.ip() {
            IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local(),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.interface, self.socket) {
            (Some(interface), SocketAddr::V6(a)) => {
                write!(f, "{}:[{}%{interface}]:{}", self.family, a.ip(), a.port())
            }
            (_, socket) => write!(f, "{}:{socket}", self.family),
        }
    }
}

/// DRBD Proxy on one side of a connection: the address for DRBD, and the address for the other
/// proxy.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Proxy {
    /// The hosts it runs on.
    pub hosts: Vec<String>,
    /// Where DRBD connects to.
    pub inside: Address,
    /// The address that the other side's proxy connects to.
    pub outside: Address,
    /// Settings, including those of the resource.
    pub options: Settings,
    /// Lines of `plugin { }`.
    pub plugins: Vec<String>,
    pub(crate) outside_at: Span,
}

/// An explicit connection (9), or one from a mesh.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Connection {
    /// The two ends of each path. A mesh has one connection for each pair.
    pub paths: Vec<[PathEnd; 2]>,
    /// `net { }` of this connection.
    pub net: Settings,
    /// `disk { }` of this connection: settings of its peer devices.
    pub disk: Settings,
    /// `volume N { disk { } }` of this connection.
    pub volumes: Vec<(u32, Settings)>,
    /// Out of a mesh.
    pub(crate) implicit: bool,
    /// Written without `path { }`.
    pub(crate) one_path: bool,
}

/// One end of a path.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PathEnd {
    /// The host, as named.
    pub host: String,
    /// The address, if it differs from the one in the host's section.
    pub address: Option<Address>,
    /// The port, if it differs from the one in the host's section.
    pub port: Option<u16>,
    /// The path goes through this DRBD Proxy.
    pub proxy: Option<Box<Proxy>>,
    /// `via outside-address`: the address that the other side connects to.
    pub outside_address: Option<Address>,
    pub(crate) span: Span,
}

impl PathEnd {
    /// Where it is reached.
    pub(crate) fn at(&self, host: &Host) -> Option<Address> {
        let mut address = self.address.clone().or_else(|| host.address.clone())?;
        if let Some(port) = self.port {
            address.socket.set_port(port);
        }
        Some(address)
    }
}

impl Config {
    /// Finds a resource by its name.
    pub fn resource(&self, name: &str) -> Option<&Resource> {
        self.resources.iter().find(|r| r.name == name)
    }

    /// Returns the files that were read, in the order in which they were opened.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        self.shared.sources.names()
    }

    /// Returns the place of a setting.
    pub fn location(&self, setting: &Setting) -> Location {
        self.shared.sources.location(setting.span)
    }

    /// Returns the place of `become-primary-on` for a resource, which may be in `common`.
    pub fn become_primary_location(&self, resource: &Resource) -> Option<Location> {
        let at = resource.sections.become_primary_at?;
        Some(self.shared.sources.location(at))
    }

    /// Returns the place of a host's section.
    pub fn host_location(&self, host: &Host) -> Location {
        self.shared.sources.location(host.span)
    }

    /// Returns the place of a volume, or of the statement that implies it.
    pub fn volume_location(&self, volume: &Volume) -> Location {
        self.shared.sources.location(volume.span)
    }

    /// Finds a resource by its name, or reports which ones exist.
    ///
    /// # Errors
    /// `Invalid` if no resource has that name.
    pub fn require(&self, name: &str) -> Result<&Resource, Error> {
        self.resource(name).ok_or_else(|| {
            let names: Vec<_> = self.resources.iter().map(|r| r.name.as_str()).collect();
            let there = if names.is_empty() {
                "none".into()
            } else {
                names.join(", ")
            };
            Error::plain(
                ("find resource", &name),
                ErrorKind::Invalid,
                "unknown-resource",
                format!("no resource \"{name}\"; the configuration has: {there}"),
                None,
            )
        })
    }
}
