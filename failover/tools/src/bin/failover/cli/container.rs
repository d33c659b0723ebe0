//! The command line of `create-container`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args};
use ha_admin::{InterfaceAddress, ReadyCheck};
use ha_failover::placement::{MacAddress, parse_duration};

use super::admin::{LimitOptions, Login};

#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("source").required(true)))]
pub(crate) struct Create {
    /// The resource.
    pub(crate) resource: String,
    /// The container's name.
    pub(crate) name: String,
    /// An LXC template, as for `lxc-create -t`.
    #[arg(long, short, group = "source", value_name = "NAME")]
    pub(crate) template: Option<String>,
    /// A tar archive of the root file system, on the active node.
    #[arg(long, group = "source", value_name = "FILE")]
    pub(crate) archive: Option<PathBuf>,
    /// A directory tree to copy, on the active node.
    #[arg(long, group = "source", value_name = "DIR")]
    pub(crate) rootfs: Option<PathBuf>,
    /// LXC settings to append. With only --rootfs: the whole configuration of a container that is
    /// already in the placement, which is then not started.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// The bridge [default: the node's only one].
    #[arg(long, value_name = "NAME")]
    pub(crate) bridge: Option<String>,
    /// A static address, such as 10.1.0.20/24 [default: the container configures itself].
    #[arg(long, value_name = "CIDR")]
    pub(crate) address: Vec<InterfaceAddress>,
    /// The default gateway.
    #[arg(long, value_name = "IP", requires = "address")]
    pub(crate) gateway: Vec<IpAddr>,
    /// The MAC address [default: derived from the store and the name].
    #[arg(long)]
    pub(crate) mac: Option<MacAddress>,
    /// Give it only a loopback interface.
    #[arg(long, conflicts_with_all = ["bridge", "address", "gateway", "mac"])]
    pub(crate) no_network: bool,
    /// Map its users to root's subordinate IDs, which is the default.
    #[arg(long)]
    pub(crate) unprivileged: bool,
    /// Dangerous: make its root the host's root, who can take over the node.
    #[arg(long, conflicts_with = "unprivileged")]
    pub(crate) privileged: bool,
    /// When it is ready: tcp:PORT, tcp:ADDRESS:PORT, a URL with http, exec:COMMAND, or `none` [default: once systemd has started its units].
    #[arg(long, value_name = "CHECK")]
    pub(crate) ready: Option<ReadyCheck>,
    #[command(flatten)]
    pub(crate) limits: LimitOptions,
    /// Keep it stopped until `start-container`.
    #[arg(long)]
    pub(crate) no_start: bool,
    /// The timeout for filling the root file system, such as 90s or 10m.
    #[arg(long, default_value = "10m", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) deadline: Duration,
    #[command(flatten)]
    pub(crate) login: Login,
    /// The template's arguments.
    #[arg(last = true, conflicts_with_all = ["archive", "rootfs"])]
    pub(crate) arguments: Vec<String>,
}

impl Create {
    /// The tree and configuration of the low-level form, which works on this node alone.
    pub(crate) fn low_level(&self) -> Option<(&Path, &Path)> {
        let network = self.bridge.is_some()
            || !self.address.is_empty()
            || self.mac.is_some()
            || self.no_network;
        let generated = network
            || self.unprivileged
            || self.privileged
            || self.no_start
            || self.ready.is_some()
            || !self.limits.limits().is_empty();
        self.rootfs
            .as_deref()
            .zip(self.config.as_deref())
            .filter(|_| !generated)
    }
}
