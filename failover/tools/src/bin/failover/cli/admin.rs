//! The commands that use the administrator's own ssh login.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use ha_admin::{CpuLimit, DrbdOption, Limits, ReadyCheck, SizeLimit};
use ha_failover::placement::Timing;

use super::enable::{Disable, Enable};

#[derive(Debug, Subcommand)]
pub(crate) enum AdminCommand {
    /// Create a mounted, replicated store on empty disks, with all configuration. Run it on one node.
    Create(CreateStore),
    /// Validate the edited placement and drbd.conf, distribute them with the files that they name, and reload all nodes.
    Apply {
        /// Use the files of this node [default: the local ones, unless they are behind].
        #[arg(long, value_name = "NODE")]
        from: Option<String>,
        #[command(flatten)]
        login: Login,
    },
    /// Set up fencing, automatic failover, monitoring or backups on all nodes, and test it. No container restarts.
    #[command(subcommand, disable_help_subcommand = true)]
    Enable(Enable),
    /// Reverse an `enable`. No container restarts.
    #[command(subcommand, disable_help_subcommand = true)]
    Disable(Disable),
    /// Stop a container, remove it from the placement of all nodes, and delete its data.
    RemoveContainer {
        /// The resource.
        resource: String,
        /// The container.
        container: String,
        /// Dangerous: delete its files and snapshots. State who decided this, and why.
        #[arg(long, value_name = "TEXT")]
        erase: Option<String>,
        /// Leave its files and snapshots in the store.
        #[arg(long, conflicts_with = "erase")]
        keep_data: bool,
        #[command(flatten)]
        login: Login,
    },
    /// Change a container's limits or its health check, without a restart.
    #[command(group(ArgGroup::new("change").required(true).multiple(true).args(["memory", "cpus", "disk", "ready"])))]
    SetContainer {
        /// The resource.
        resource: String,
        /// The container.
        container: String,
        #[command(flatten)]
        limits: LimitOptions,
        /// When it is healthy: tcp:PORT, tcp:ADDRESS:PORT, a URL with http, or exec:COMMAND. `none` removes the check.
        #[arg(long, value_name = "CHECK")]
        ready: Option<ReadyCheck>,
        #[command(flatten)]
        login: Login,
    },
    /// Move a container with its snapshots and backups to another store. It is stopped only for the last increment.
    MoveContainer {
        /// The resource that has the container.
        resource: String,
        /// The container.
        container: String,
        /// The resource to which it goes.
        #[arg(long, value_name = "RESOURCE")]
        to: String,
        #[command(flatten)]
        login: Login,
    },
    /// Remove a store without containers from all nodes. Its disks and backups are left as they are.
    RemoveStore {
        /// The resource.
        resource: String,
        #[command(flatten)]
        login: Login,
    },
    /// Make a container's root file system a subvolume, so that it has snapshots and backups. It is stopped meanwhile.
    ConvertContainer {
        /// The resource.
        resource: String,
        /// The container.
        container: String,
        #[command(flatten)]
        login: Login,
    },
    /// Restore containers from their backups, add them to the placement of all nodes, and start them.
    Restore {
        /// The resource.
        resource: String,
        /// The containers. Those that exist are replaced, and kept under another name [default: all that the store lacks].
        containers: Vec<String>,
        /// The target, as it was given to `enable backups --to` [default: the present one].
        #[arg(long, value_name = "[HOST:]/DIR")]
        from: Option<ha_admin::BackupTarget>,
        /// The snapshot or backup, as `failover snapshots` names it [default: the newest backup].
        #[arg(long, value_name = "TIME")]
        snapshot: Option<String>,
        /// The store that has made the backups [default: this one].
        #[arg(long, value_name = "RESOURCE")]
        of_store: Option<String>,
        /// Only this file or directory of the one container, which keeps running. The present one is kept beside it.
        #[arg(long)]
        path: Option<PathBuf>,
        #[command(flatten)]
        login: Login,
    },
    /// Copy a container with its mounted data. The copy has its own MAC address, and stays stopped until it is started.
    Clone {
        /// The resource.
        resource: String,
        /// The original.
        container: String,
        /// The name of the copy.
        name: String,
        /// Copy this snapshot or backup, as `failover snapshots` names it [default: the container as it is now].
        #[arg(long, value_name = "TIME")]
        snapshot: Option<String>,
        /// A static address in place of the original's, such as 10.1.0.21/24.
        #[arg(long)]
        address: Option<ha_admin::InterfaceAddress>,
        #[command(flatten)]
        login: Login,
    },
    /// Collect the status, configuration and logs of all nodes into one archive, without secrets.
    SupportBundle {
        /// The archive [default: support-bundle-TIME.tar.gz].
        #[arg(long, short, value_name = "FILE")]
        output: Option<PathBuf>,
        #[command(flatten)]
        login: Login,
    },
    /// Rebuild a standby's replica on a new disk, without downtime.
    ReplaceDisk {
        /// The resource.
        resource: String,
        /// The node with the new disk.
        #[arg(value_name = "NODE")]
        of: String,
        /// The new disk, partition or logical volume [default: as in drbd.conf].
        #[arg(long, value_name = "DEVICE")]
        disk: Option<PathBuf>,
        /// A new device for external metadata [default: as in drbd.conf].
        #[arg(long, value_name = "DEVICE")]
        meta_disk: Option<PathBuf>,
        /// The DRBD volume [default: the store's].
        #[arg(long, value_name = "NUMBER")]
        volume: Option<u16>,
        #[command(flatten)]
        replica: NewReplica,
    },
    /// Rebuild a reinstalled node, and lock the old machine out. Run it on a surviving node.
    ReplaceNode {
        /// The node. The new machine has the same host name and addresses.
        #[arg(value_name = "NODE")]
        of: String,
        /// The disk for a resource [default: as in drbd.conf].
        #[arg(long, value_name = "RESOURCE=DEVICE", value_parser = pair::<PathBuf>)]
        disk: Vec<(String, PathBuf)>,
        /// The device for a resource's external metadata [default: as in drbd.conf].
        #[arg(long, value_name = "RESOURCE=DEVICE", value_parser = pair::<PathBuf>)]
        meta_disk: Vec<(String, PathBuf)>,
        #[command(flatten)]
        replica: NewReplica,
    },
}

#[derive(Args, Debug)]
pub(crate) struct CreateStore {
    /// The name of the new resource.
    pub(crate) name: String,
    /// Host names with their addresses on the replication link. The first node becomes active.
    #[arg(required = true, value_name = "NODE=ADDRESS", value_parser = pair::<IpAddr>)]
    pub(crate) nodes: Vec<(String, IpAddr)>,
    /// The disk, partition or logical volume, for all nodes or for one.
    #[arg(long, required = true, value_name = "[NODE=]DEVICE")]
    pub(crate) disk: Vec<String>,
    /// A device for external metadata [default: internal metadata].
    #[arg(long, value_name = "[NODE=]DEVICE")]
    pub(crate) meta_disk: Vec<String>,
    /// The mount point [default: /srv/NAME].
    #[arg(long, value_name = "DIR")]
    pub(crate) mount: Option<PathBuf>,
    /// The replication port [default: the first unused one from 7788].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: Option<u16>,
    /// How fast a failure is detected: relaxed, balanced or fast [default: balanced].
    #[arg(long, value_name = "PROFILE")]
    pub(crate) timing: Option<Timing>,
    /// A fence program, which is called with `status NODE` and `off NODE`.
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) fence_command: Option<PathBuf>,
    /// Another setting for drbd.conf, such as disk.c-max-rate=50M.
    #[arg(long, value_name = "SECTION.NAME=VALUE")]
    pub(crate) drbd_option: Vec<DrbdOption>,
    /// Smaller metadata nodes make commits cheaper, but limit extended attributes and symbolic links [default: 16K].
    #[arg(long, value_name = "SIZE", ignore_case = true)]
    pub(crate) btrfs_node_size: Option<NodeSize>,
    #[command(flatten)]
    pub(crate) replica: NewReplica,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct LimitOptions {
    /// The limit of its memory, including swap, such as 512M or 2G, or `none`.
    #[arg(long, value_name = "SIZE")]
    memory: Option<SizeLimit>,
    /// The CPU time that it may use, such as 2 or 0.5 CPUs, or `none`.
    #[arg(long, value_name = "NUMBER")]
    cpus: Option<CpuLimit>,
    /// The quota of its root file system, such as 20G, or `none`.
    #[arg(long, value_name = "SIZE")]
    disk: Option<SizeLimit>,
}

impl LimitOptions {
    pub(crate) fn limits(&self) -> Limits {
        let mut limits = Limits::default();
        (limits.memory, limits.cpus, limits.disk) = (self.memory, self.cpus, self.disk);
        limits
    }
}

#[derive(Args, Debug)]
pub(crate) struct Machines {
    /// Host names with their addresses on the replication link, as for `create`.
    #[arg(required = true, value_name = "NODE=ADDRESS", value_parser = pair::<IpAddr>)]
    pub(crate) nodes: Vec<(String, IpAddr)>,
    /// The disk for the store, for all nodes or for one.
    #[arg(long, value_name = "[NODE=]DEVICE")]
    pub(crate) disk: Vec<String>,
    /// The bridge for the containers [default: one that a node has, or else br0].
    #[arg(long, value_name = "NAME")]
    pub(crate) bridge: Option<String>,
    /// The third machine, as for `enable automatic`.
    #[arg(long, value_name = "NAME=ADDRESS", value_parser = pair::<IpAddr>)]
    pub(crate) witness: Option<(String, IpAddr)>,
    /// The host for `enable backups`.
    #[arg(long, value_name = "[USER@]HOST")]
    pub(crate) backup_host: Option<String>,
    #[command(flatten)]
    pub(crate) login: Login,
}

/// Each value is its number of bytes.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum NodeSize {
    #[value(name = "4K")]
    Small = 4096,
    #[value(name = "8K")]
    Medium = 8192,
    #[value(name = "16K")]
    Large = 16384,
}

#[derive(Args, Debug)]
pub(crate) struct NewReplica {
    /// Dangerous: destroy the data on the new devices. State who decided this, and why.
    #[arg(long, value_name = "TEXT")]
    pub(crate) erase: Option<String>,
    /// Do not wait until the replicas are in sync.
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) login: Login,
}

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Login {
    /// Where ssh reaches root on a node [default: its `ssh` in the placement, or its name].
    #[arg(long, value_name = "NODE=DESTINATION", value_parser = pair::<String>)]
    pub(crate) ssh: Vec<(String, String)>,
    /// An option for ssh, such as IdentityFile=/root/admin-key.
    #[arg(long, value_name = "OPTION")]
    pub(crate) ssh_option: Vec<String>,
}

pub(super) fn pair<T: std::str::FromStr<Err: std::fmt::Display>>(
    text: &str,
) -> Result<(String, T), String> {
    let parts = text
        .split_once('=')
        .filter(|(name, value)| !name.is_empty() && !value.is_empty());
    let (name, value) = parts.ok_or("expected a name and a value, joined by `=`")?;
    Ok((
        name.to_owned(),
        value.parse().map_err(|e| format!("{value}: {e}"))?,
    ))
}
