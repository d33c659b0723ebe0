//! Describes a new container.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use ha_failover::placement::MacAddress;
use ha_failover::{Error, Finding, Result};
use serde::{Deserialize, Serialize};

use crate::base::error::usage;
use crate::base::hash::fnv1a;
use crate::model::limits::Limits;
use crate::model::ready::ReadyCheck;

/// Where a container's root file system comes from. Paths are absolute, and those of the active node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ContainerSource {
    /// An LXC template.
    Template {
        /// Its name or path, as for `lxc-create -t`.
        name: String,
        /// Its arguments.
        arguments: Vec<String>,
    },
    /// A tar archive, with any compression that GNU tar detects.
    Archive(PathBuf),
    /// A directory tree.
    Directory(PathBuf),
}

impl fmt::Display for ContainerSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The arguments may include a registry's password.
            Self::Template { name, .. } => write!(f, "template {name}"),
            Self::Archive(path) | Self::Directory(path) => path.display().fmt(f),
        }
    }
}

/// An IP address with a prefix length, such as `192.0.2.20/24`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceAddress {
    pub(crate) ip: IpAddr,
    prefix: u8,
}

impl FromStr for InterfaceAddress {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse = || {
            let (ip, prefix) = text.split_once('/')?;
            let (ip, prefix): (IpAddr, u8) = (ip.parse().ok()?, prefix.parse().ok()?);
            let bits = if ip.is_ipv4() { 32 } else { 128 };
            let special = ip.is_unspecified() || ip.is_multicast() || ip.is_loopback();
            (!special && (1..=bits).contains(&prefix)).then_some(InterfaceAddress { ip, prefix })
        };
        parse().ok_or_else(|| {
            usage("expected a unicast address with a prefix length, such as 192.0.2.20/24")
        })
    }
}

impl fmt::Display for InterfaceAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix)
    }
}

/// A container's network interface.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ContainerNetwork {
    /// The bridge; by default the only one on the active node.
    pub bridge: Option<String>,
    /// The MAC address; by default derived from the store's UUID and the container's name.
    pub mac: Option<MacAddress>,
    /// Static addresses. Without any, the container configures its interface itself.
    pub addresses: Vec<InterfaceAddress>,
    /// The default gateways, at most one for each address family.
    pub gateways: Vec<IpAddr>,
}

/// Creates a container, adds it to the placement of all nodes, and starts it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CreateContainer {
    /// The resource.
    pub resource: String,
    /// The container's name.
    pub name: String,
    /// The source of its root file system.
    pub source: ContainerSource,
    /// Its interface; `None` for loopback only.
    pub network: Option<ContainerNetwork>,
    /// Whether to map its users to subordinate IDs. The default is true. An ID map in `extra_config` takes the place of that.
    pub unprivileged: bool,
    /// LXC settings to append to the generated ones.
    pub extra_config: String,
    /// Whether to start it. Otherwise it is kept stopped.
    pub start: bool,
    /// The time limit for filling the root file system.
    pub deadline: Duration,
    /// When it is ready. By default, a container with systemd is once its units have started.
    #[serde(skip)]
    pub ready: Option<ReadyCheck>,
    /// Its limits.
    #[serde(skip)]
    pub limits: Limits,
    /// The settings that were converted from the archive's own.
    #[serde(default)]
    pub(crate) converted: Vec<(String, String)>,
    /// What the archive's container had, and this one lacks.
    #[serde(default)]
    pub(crate) lacks: Vec<String>,
}

impl CreateContainer {
    /// Describes an unprivileged container on the default bridge.
    #[must_use]
    pub fn new(resource: &str, name: &str, source: ContainerSource) -> Self {
        CreateContainer {
            resource: resource.to_owned(),
            name: name.to_owned(),
            source,
            network: Some(ContainerNetwork::default()),
            unprivileged: true,
            extra_config: String::new(),
            start: true,
            deadline: Duration::from_secs(600),
            ready: None,
            limits: Limits::default(),
            converted: Vec::new(),
            lacks: Vec::new(),
        }
    }

    /// The program that it runs in the place of `/sbin/init`.
    pub(crate) fn init_command(&self) -> Option<String> {
        let extra = lxc_rs::ConfigFile::parse(self.extra_config.as_bytes());
        let given = extra.get("lxc.init.cmd").map(|it| it.to_string_lossy());
        let converted = self.converted.iter().find(|(key, _)| key == "lxc.init.cmd");
        given
            .map(Into::into)
            .or(converted.map(|(_, value)| value.clone()))
    }

    /// The first line of the container's configuration, by which a rerun recognizes its own work.
    pub(crate) fn signature(&self) -> String {
        let options = (
            &self.name,
            &self.source,
            &self.network,
            self.unprivileged,
            &self.extra_config,
        );
        let digest = fnv1a(&serde_json::to_vec(&options).unwrap_or_default());
        format!("# Created by `failover create-container` ({digest:016x}).\n")
    }

    /// Whether the user's settings map its users. Those that only add higher IDs to our map do not.
    pub(crate) fn maps_own_users(&self) -> bool {
        let extra = lxc_rs::ConfigFile::parse(self.extra_config.as_bytes());
        let map = ha_container::Usage::of(Path::new("/"), &extra).id_map();
        !map.is_empty() && (0..=u16::MAX).any(|id| map.user(id.into()).is_some())
    }
}

/// What a node offers to a new container.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ContainerHost {
    pub(crate) bridges: Vec<String>,
    /// The first user and group ID for unprivileged containers; `None` if root has no range.
    pub(crate) first_ids: Option<(u32, u32)>,
    /// Always true. A client of release 0.2.3 warns of unsafe imports without it.
    pub(crate) is_confined: bool,
    /// Always true. A client of release 0.2.3 ignores an archive's own settings without it.
    pub(crate) reads_exports: bool,
}

/// What the active node finds before it builds a container.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Inspection {
    pub(crate) findings: Vec<Finding>,
    /// An earlier run has built the container.
    pub(crate) built: bool,
    /// The node has to be told when the container is in the placement.
    pub(crate) unfinished: bool,
    /// Its init is systemd, as far as that is known beforehand.
    pub(crate) systemd: bool,
    /// [`CreateContainer::maps_own_users`] on this node, which can read the includes in the store.
    #[serde(default)]
    pub(crate) maps_own_users: bool,
    /// With all its includes, the configuration lets somebody in the container be the host's root.
    #[serde(default)]
    pub(crate) is_privileged: bool,
}

/// Whether a bridge is none of the NAT bridges that other software creates.
pub(crate) fn connects_nodes(bridge: &str) -> bool {
    let local = ["lxcbr", "lxdbr", "incusbr", "virbr", "docker"];
    !local.iter().any(|prefix| bridge.starts_with(prefix))
}

/// A locally administered unicast address that is the same on every rerun.
pub(crate) fn derived_mac(store: &str, container: &str) -> MacAddress {
    let [a, b, c, d, e, ..] = fnv1a(format!("{container} {store}").as_bytes()).to_be_bytes();
    MacAddress([0x02, a, b, c, d, e])
}
