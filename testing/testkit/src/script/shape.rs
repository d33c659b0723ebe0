//! The clusters on which scenario files start.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use uml_lab::Disk;

use super::Script;
use crate::{BOTH, Cluster, PLACEMENT, PLACEMENT_FILE, SSH, fenced};

const AUTOMATIC: &str = "[resource.automatic]\nengine = 'etcd'\nendpoints = ['http://10.0.254.3:2379']\n\
                         single_witness = true\nwatchdog = 'off'\n[resource.fence]";

/// The state of the nodes before a scenario's first step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Two nodes with empty disks and no configuration.
    Blank,
    /// Manual failover with fencing. `r0` is in sync, and node1 runs its container.
    Manual,
    /// The same under the agents, with etcd on node3.
    Etcd,
}

impl Shape {
    const ALL: [Self; 3] = [Self::Blank, Self::Manual, Self::Etcd];

    fn name(self) -> &'static str {
        match self {
            Self::Blank => "blank",
            Self::Manual => "manual",
            Self::Etcd => "etcd",
        }
    }

    pub(super) fn nodes(self) -> &'static [&'static str] {
        match self {
            Self::Blank | Self::Manual => &BOTH,
            Self::Etcd => &["node1", "node2", "node3"],
        }
    }

    /// Returns `None` after it has reported a skip.
    pub(super) fn boot(self, script: &Script, programs: &Path) -> Option<Cluster> {
        let placement = match self {
            Self::Etcd => PLACEMENT.replace("[resource.fence]", AUTOMATIC),
            Self::Blank | Self::Manual => PLACEMENT.to_owned(),
        };
        let spare = script.spare_disks.iter().map(String::as_str);
        let disks = Vec::from_iter(["192M"].into_iter().chain(spare).map(Disk::new));
        let packages = Vec::from_iter(script.packages.iter().map(String::as_str).chain(SSH));
        let drbd_conf = fenced();
        let builder = Cluster::builder("scenario", &drbd_conf, &placement)
            .programs(programs)
            .disks(&disks)
            .packages(&packages);
        let cluster = match self {
            Self::Etcd => builder.witness().boot()?,
            Self::Blank | Self::Manual => builder.boot()?,
        };
        BOTH.iter().for_each(|node| self.prepare(&cluster, node));
        if self != Self::Blank {
            cluster.serve_prebuilt();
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
        if !BOTH.contains(&node) {
            return;
        }
        cluster.start_root_ssh_on(node);
        if self == Self::Blank {
            cluster.sh(node, &format!("rm /etc/drbd.conf {PLACEMENT_FILE}"));
        }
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
