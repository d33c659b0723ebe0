//! The description of a new store.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use ha_failover::placement::Timing;
use ha_failover::{Attestation, Error, Result};

use crate::base::error::usage;

/// Creates a mounted, replicated store, and with the first one the cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Create {
    /// The resource's name.
    pub name: String,
    /// The nodes, the preferred one first. More than two need DRBD 9.
    pub nodes: Vec<NewNode>,
    /// The mount point; by default `/srv/NAME`.
    pub mount: PathBuf,
    /// The replication port; by default the first unused one from 7788.
    pub port: Option<u16>,
    /// How fast DRBD detects a failure; balanced by default.
    pub timing: Option<Timing>,
    /// A program that is called with `status NODE` and `off NODE`.
    pub fence_command: Option<PathBuf>,
    /// Settings that extend or replace the generated ones.
    pub drbd_options: Vec<DrbdOption>,
    /// The size of a Btrfs metadata node in bytes: 4, 8 or 16 KiB, which is the default. Smaller nodes make a commit
    /// cheaper, but limit the size of extended attributes and symbolic links.
    pub node_size: Option<u32>,
    /// Consent to destroy data on the disks.
    pub erase: Option<Attestation>,
    /// Wait for the initial sync. The default is true.
    pub wait: bool,
}

impl Create {
    /// Describes a store with the default settings.
    #[must_use]
    pub fn new(name: &str, nodes: Vec<NewNode>) -> Self {
        Create {
            name: name.to_owned(),
            nodes,
            mount: format!("/srv/{name}").into(),
            port: None,
            timing: None,
            fence_command: None,
            drbd_options: Vec::new(),
            node_size: None,
            erase: None,
            wait: true,
        }
    }

    /// Checks what needs no node.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Usage`](ha_failover::ErrorKind::Usage), naming the value.
    pub fn validate(&self) -> Result<()> {
        for name in self.nodes.iter().map(|node| &node.name).chain([&self.name]) {
            let plain = name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
            if !plain || name.len() > 64 || !name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
                return Err(usage(format!("`{name}` is not a valid name")).remedy("use up to 64 letters, digits, `.`, `_` and `-`, beginning with a letter or digit"));
            }
        }
        if self.nodes.len() < 2 {
            return Err(usage("a store needs at least two nodes"));
        }
        if let Some(bytes) = self
            .node_size
            .filter(|it| ![4096, 8192, 16384].contains(it))
        {
            return Err(
                usage(format!("{bytes} bytes is not a size for Btrfs nodes"))
                    .remedy("use 4, 8 or 16 KiB"),
            );
        }
        for (n, node) in self.nodes.iter().enumerate() {
            let NewNode { name, address, .. } = node;
            if self.nodes[..n]
                .iter()
                .any(|other| drbd_conf::same_host(&other.name, name) || other.address == *address)
            {
                return Err(usage(format!(
                    "{name}={address}: each node needs its own name and address"
                )));
            }
            if address.is_unspecified()
                || address.is_loopback()
                || address.is_multicast()
                || address.is_ipv4() != self.nodes[0].address.is_ipv4()
            {
                return Err(usage(format!(
                    "{name}: the other nodes cannot connect to {address}"
                ))
                .remedy("give the addresses on the replication link, all IPv4 or all IPv6"));
            }
        }
        let devices = self
            .nodes
            .iter()
            .flat_map(|node| node.meta_disk.iter().chain([&node.disk]));
        match devices
            .chain([&self.mount])
            .chain(&self.fence_command)
            .find(|path| !path.is_absolute() || path.to_str().is_none())
        {
            Some(path) => Err(usage(format!(
                "`{}` is not an absolute path in UTF-8",
                path.display()
            ))),
            None => Ok(()),
        }
    }
}

/// A node of a new store.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NewNode {
    /// Its host name.
    pub name: String,
    /// Its address on the replication link.
    pub address: IpAddr,
    /// A whole disk, which gets a GPT, or a partition or logical volume, which is used as it is.
    pub disk: PathBuf,
    /// A device for external metadata.
    pub meta_disk: Option<PathBuf>,
}

impl NewNode {
    /// Describes a node with internal metadata.
    pub fn new(name: &str, address: IpAddr, disk: impl Into<PathBuf>) -> Self {
        NewNode {
            name: name.to_owned(),
            address,
            disk: disk.into(),
            meta_disk: None,
        }
    }
}

/// A setting of drbd.conf, parsed from `SECTION.NAME=VALUE`.
#[derive(Clone, Debug)]
pub struct DrbdOption {
    pub(super) section: String,
    pub(super) name: String,
    pub(super) value: String,
}

impl FromStr for DrbdOption {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let parts = text
            .split_once('=')
            .and_then(|(key, value)| Some((key.split_once('.')?, value)));
        match parts {
            Some(((section @ ("net" | "disk" | "options"), name), value))
                if name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') =>
            {
                Ok(DrbdOption {
                    section: section.to_owned(),
                    name: name.to_owned(),
                    value: value.to_owned(),
                })
            }
            _ => Err(usage(
                "expected SECTION.NAME=VALUE with the section net, disk or options, such as disk.c-max-rate=50M",
            )),
        }
    }
}
