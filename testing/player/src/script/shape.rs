//! The clusters on which scenario files start.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use testkit::{BOTH, Cluster, PLACEMENT, PLACEMENT_FILE, SSH, fenced};
use uml_lab::Disk;

use super::Script;

const AUTOMATIC: &str = "[resource.automatic]\nengine = 'etcd'\nendpoints = ['http://10.0.254.3:2379']\n\
                         single_witness = true\nwatchdog = 'off'\n[resource.fence]";

const QUORUM_CONF: &str = r#"
resource r0 {
    options { auto-promote no; quorum majority; on-no-quorum io-error; on-no-data-accessible io-error; }
    net { protocol C; cram-hmac-alg sha1; shared-secret "lab"; ping-int 2; ping-timeout 30; connect-int 3; }
    disk { c-plan-ahead 0; c-min-rate 0; resync-rate 200M; }
    device /dev/drbd0; meta-disk internal;
    on node1 { node-id 0; disk /dev/ubda; address 10.0.254.1:7788; }
    on node2 { node-id 1; disk /dev/ubda; address 10.0.254.2:7788; }
    on node3 { node-id 2; disk none; address 10.0.254.3:7788; }
    connection-mesh { hosts node1 node2 node3; }
}
"#;
const QUORUM_PLACEMENT: &str = r#"
version = 2
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
node = [
    { name = "node1", address = "10.0.254.1", ssh = "node1" },
    { name = "node2", address = "10.0.254.2", ssh = "node2" },
    { name = "node3", address = "10.0.254.3", ssh = "node3", kind = "diskless" },
]
[resource.automatic]
engine = "quorum"
watchdog = "off"
"#;
const THREE: [&str; 3] = ["node1", "node2", "node3"];

/// The state of the nodes before a scenario's first step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    /// Two nodes with empty disks and no configuration.
    Blank,
    /// Manual failover with fencing. `r0` is in sync, and node1 runs its container.
    #[default]
    Manual,
    /// The same under the agents, with etcd on node3.
    Etcd,
    /// Like `Manual`, with DRBD 9 metadata for one peer, as from `drbdadm create-md`.
    OneSlot,
    /// Like `Manual`, under the agents with DRBD 9's quorum, and with node3 as the tiebreaker.
    Quorum,
}

impl Shape {
    const ALL: [Self; 5] = [
        Self::Blank,
        Self::Manual,
        Self::Etcd,
        Self::OneSlot,
        Self::Quorum,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Blank => "blank",
            Self::Manual => "manual",
            Self::Etcd => "etcd",
            Self::OneSlot => "one-slot",
            Self::Quorum => "quorum",
        }
    }

    pub(crate) fn nodes(self) -> &'static [&'static str] {
        match self {
            Self::Blank | Self::Manual | Self::OneSlot => &BOTH,
            Self::Etcd | Self::Quorum => &THREE,
        }
    }

    /// Returns `None` after it has reported a skip.
    pub(super) fn boot(self, script: &Script, programs: &Path) -> Option<Cluster> {
        let placement = match self {
            Self::Etcd => PLACEMENT.replace("[resource.fence]", AUTOMATIC),
            Self::Quorum => {
                QUORUM_PLACEMENT.to_owned()
                    + &PLACEMENT[PLACEMENT.find("[resource.fence]").unwrap()..]
            }
            Self::Blank | Self::Manual | Self::OneSlot => PLACEMENT.to_owned(),
        };
        let spare = script.spare_disks.iter().map(String::as_str);
        let disks = Vec::from_iter(["192M"].into_iter().chain(spare).map(Disk::new));
        let packages = Vec::from_iter(script.packages.iter().map(String::as_str).chain(SSH));
        let drbd_conf = if self == Self::Quorum {
            QUORUM_CONF.to_owned()
        } else {
            fenced()
        };
        let builder = Cluster::builder("scenario", &drbd_conf, &placement)
            .programs(programs)
            .disks(&disks)
            .packages(&packages);
        let cluster = match self {
            Self::Etcd => builder.witness().boot()?,
            Self::Quorum => builder
                .nodes(&[("node1", &disks), ("node2", &disks), ("node3", &[])])
                .boot()?,
            Self::OneSlot => builder.packages(&["drbd-utils"]).boot()?,
            Self::Blank | Self::Manual => builder.boot()?,
        };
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
            Self::Blank => {}
            Self::Manual | Self::Etcd => cluster.serve_prebuilt(),
            Self::OneSlot | Self::Quorum => cluster.serve(),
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
        if self == Self::Etcd && !BOTH.contains(&node) {
            return;
        }
        cluster.start_root_ssh_on(node);
        cluster.sh(node, "mkdir -p /etc/ssh; cp /run/ssh/sshd_config /etc/ssh/");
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
