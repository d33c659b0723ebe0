//! The clusters on which scenario files start.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use testkit::{
    BOTH, Cluster, ClusterBuilder, DRBD_CONF, NodeFault, PLACEMENT, PLACEMENT_FILE, QUORUM_CONF,
    SSH, THREE_NODES, fenced,
};
use uml_lab::Disk;

use super::{ConfigFile, Script, install_server};

const AUTOMATIC: &str = "[resource.automatic]\nengine = 'etcd'\nendpoints = ['http://10.0.254.3:2379']\n\
                         single_witness = true\nwatchdog = 'off'\n[resource.fence]";

const QUORUM_OPTIONS: &str = "quorum majority; on-no-quorum io-error;";
const QUORUM_ENGINE: &str = "[resource.automatic]\nengine = \"quorum\"\nwatchdog = \"off\"\n";
pub(super) const THREE: [&str; 3] = ["node1", "node2", "node3"];

/// The state of the nodes before a scenario's first step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    /// Two nodes with empty disks and no configuration.
    Blank,
    /// Manual failover with fencing. `r0` is in sync, and node1 runs its container.
    #[default]
    Manual,
    /// The same without a fencing policy in drbd.conf.
    Unfenced,
    /// Like `Manual`, under the agents, with etcd on node3.
    Etcd,
    /// The result of the README's quick start, with the witness on node3.
    Default,
    /// Like `Manual`, with DRBD 9 metadata for one peer, as from `drbdadm create-md`.
    OneSlot,
    /// Like `Manual`, under the agents with DRBD 9's quorum, and with node3 as the tiebreaker.
    Quorum,
    /// Like `Manual`, on DRBD 9, with a third replica on node3.
    ThreeCopies,
}

impl Shape {
    const ALL: [Self; 8] = [
        Self::Blank,
        Self::Manual,
        Self::Unfenced,
        Self::Etcd,
        Self::Default,
        Self::OneSlot,
        Self::Quorum,
        Self::ThreeCopies,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Blank => "blank",
            Self::Manual => "manual",
            Self::Unfenced => "unfenced",
            Self::Etcd => "etcd",
            Self::Default => "default",
            Self::OneSlot => "one-slot",
            Self::Quorum => "quorum",
            Self::ThreeCopies => "three-copies",
        }
    }

    pub(crate) fn nodes(self) -> &'static [&'static str] {
        match self {
            Self::Blank | Self::Manual | Self::Unfenced | Self::OneSlot => &BOTH,
            Self::Etcd | Self::Default | Self::Quorum | Self::ThreeCopies => &THREE,
        }
    }

    /// Whether node3 runs only etcd.
    pub(crate) fn has_witness(self) -> bool {
        matches!(self, Self::Etcd | Self::Default)
    }

    /// Boots any cluster but `Default`. Returns `None` after it has reported a skip.
    pub(super) fn boot(self, script: &Script, programs: &Path) -> Option<Cluster> {
        let drbd_conf = script.configuration(self, ConfigFile::DrbdConf);
        let placement = script.configuration(self, ConfigFile::Placement);
        let builder = Cluster::builder("scenario", &drbd_conf, &placement).programs(programs);
        let (builder, disks) = (script.equip(builder), script.disks());
        let cluster = match self {
            Self::Etcd => builder.witness(),
            Self::Quorum => builder.nodes(&[("node1", &disks), ("node2", &disks), ("node3", &[])]),
            Self::ThreeCopies => builder.nodes(&THREE.map(|node| (node, &disks[..]))),
            Self::OneSlot => builder.packages(&["drbd-utils"]),
            Self::Blank | Self::Manual | Self::Unfenced | Self::Default => builder,
        };
        let cluster = cluster.boot()?;
        if script.has_client {
            install_server(&cluster);
        }
        self.nodes()
            .iter()
            .for_each(|node| self.prepare(&cluster, node));
        for node in BOTH.iter().filter(|_| self == Self::OneSlot) {
            cluster.sh(
                node,
                "drbdmeta --force 0 v09 /dev/ubda internal create-md 1",
            );
        }
        match self {
            Self::Blank | Self::Default => {}
            Self::Manual | Self::Unfenced | Self::Etcd => cluster.serve(),
            Self::OneSlot | Self::Quorum | Self::ThreeCopies => cluster.serve_from_scratch(),
        }
        for node in THREE.iter().filter(|_| self == Self::Quorum) {
            cluster.start_agent(node);
        }
        if self == Self::Etcd {
            cluster.start_etcd(&["node3"]);
            BOTH.iter().for_each(|node| cluster.start_agent(node));
            cluster.await_protected("node1");
        }
        Some(cluster)
    }

    /// Sets up what a node has after each boot.
    pub(super) fn prepare(self, cluster: &Cluster, node: &str) {
        if !matches!(self, Self::Quorum | Self::ThreeCopies) && !BOTH.contains(&node) {
            return;
        }
        cluster.start_root_ssh_on(node);
        cluster.sh(node, "mkdir -p /etc/ssh; cp /run/ssh/sshd_config /etc/ssh/");
        if self == Self::Blank {
            let files = format!("/etc/drbd.conf {PLACEMENT_FILE} /etc/subuid /etc/subgid");
            cluster.sh(node, &format!("rm {files}"));
        }
    }
}

impl Script {
    /// A file of the cluster's initial configuration, with the script's edits.
    pub(super) fn configuration(&self, shape: Shape, file: ConfigFile) -> String {
        let fence = &PLACEMENT[PLACEMENT.find("[resource.fence]").unwrap()..];
        let initial = match (file, shape) {
            (ConfigFile::DrbdConf, Shape::Quorum) => QUORUM_CONF.to_owned(),
            (ConfigFile::DrbdConf, Shape::ThreeCopies) => QUORUM_CONF
                .replace(QUORUM_OPTIONS, "")
                .replace("protocol C;", "protocol C; fencing resource-and-stonith;")
                .replace("disk none", "disk /dev/ubda"),
            (ConfigFile::DrbdConf, Shape::Unfenced) => DRBD_CONF.to_owned(),
            (ConfigFile::DrbdConf, _) => fenced(),
            (ConfigFile::Placement, Shape::Etcd) => {
                PLACEMENT.replace("[resource.fence]", AUTOMATIC)
            }
            (ConfigFile::Placement, Shape::Quorum) => {
                format!("{THREE_NODES}{QUORUM_ENGINE}{fence}")
            }
            (ConfigFile::Placement, Shape::ThreeCopies) => {
                THREE_NODES.replace("diskless", "data") + fence
            }
            (ConfigFile::Placement, _) => PLACEMENT.to_owned(),
        };
        let edits = self.replacements.iter().filter(|edit| edit.file == file);
        edits.fold(initial, |text, edit| text.replace(&edit.old, &edit.new))
    }

    /// The Debian packages that the file names, and those that its faults and ssh need.
    pub(crate) fn all_packages(&self) -> Vec<&str> {
        let mut all = Vec::from_iter(self.packages.iter().map(String::as_str).chain(SSH));
        all.extend(self.named_faults().iter().flat_map(|it| it.packages()));
        all
    }

    /// Adds the disks, packages, nodes and networks that the file needs.
    pub(crate) fn equip<'a>(&'a self, builder: ClusterBuilder<'a>) -> ClusterBuilder<'a> {
        let builder = builder.disks(&self.disks()).packages(&self.all_packages());
        if self.has_client {
            builder.client_network().bystander("node3")
        } else if self
            .named_faults()
            .iter()
            .any(|it| it.needs_client_network())
        {
            builder.client_network()
        } else {
            builder
        }
    }

    /// The disks of node1 and node2. They get the abilities that the file's faults need, and no others.
    fn disks(&self) -> Vec<Disk> {
        let can_fail = self.named_faults().iter().any(|it| it.disk().is_some());
        let sizes = ["192M"]
            .into_iter()
            .chain(self.spare_disks.iter().map(String::as_str));
        let disks = sizes.map(Disk::new);
        let disks = disks.map(|disk| if can_fail { disk.faults() } else { disk });
        Vec::from_iter(disks.map(|disk| {
            if self.cuts_power() {
                disk.power_cut()
            } else {
                disk
            }
        }))
    }

    /// Whether the disks need a write cache.
    fn cuts_power(&self) -> bool {
        let faults = self.named_faults();
        faults
            .iter()
            .any(|it| matches!(it.of_node(), Some(NodeFault::PowerCut { .. })))
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Shape {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|shape| shape.name() == name);
        found.ok_or_else(|| {
            let known = Self::ALL.map(Self::name).join(", ");
            format!("no cluster `{name}`; choose from {known}")
        })
    }
}
