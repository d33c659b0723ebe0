//! What must exist in a node before the story begins: the files that an operator would provide, and the
//! container's root file system.

use std::path::Path;

use anyhow::{Context, Result};
use testkit::WATCHDOG;

use crate::engine::{Engine, Timeouts};

/// The workload program, linked statically.
pub const WORKLOAD: &[u8] = tools::workload::PROGRAM;

/// The path of the workload program in a node.
pub const WORKLOAD_PATH: &str = "/opt/story/workload";

/// A container and its service.
#[derive(Clone, Copy, Debug)]
pub struct Service {
    /// The container's name.
    pub name: &'static str,
    /// The resource of its store.
    pub resource: &'static str,
    /// Where that store is mounted.
    pub mount: &'static str,
    /// The last byte of its addresses, IP and MAC.
    host: u8,
    /// Whether a database keeps the records, rather than plain files.
    pub database: bool,
}

/// The services of the full story; the short one has only the first.
pub const SERVICES: [Service; 3] = [
    Service {
        name: "app",
        resource: "r0",
        mount: "/srv/store1",
        host: 10,
        database: false,
    },
    Service {
        name: "db",
        resource: "r0",
        mount: "/srv/store1",
        host: 11,
        database: true,
    },
    Service {
        name: "web",
        resource: "r1",
        mount: "/srv/store2",
        host: 12,
        database: false,
    },
];

impl Service {
    /// Address and port of the service.
    #[must_use]
    pub fn address(&self) -> String {
        format!("10.1.0.{}:{PORT}", self.host)
    }

    /// The prepared root file system, which is copied into the container's subvolume.
    #[must_use]
    pub fn rootfs(&self) -> String {
        format!("/opt/story/{}/rootfs", self.name)
    }

    /// The prepared configuration of the container.
    #[must_use]
    pub fn config(&self) -> String {
        format!("/opt/story/{}/config", self.name)
    }

    /// The directory of its records, as a path on the serving node.
    #[must_use]
    pub fn data(&self) -> String {
        self.data_of(self.name)
    }

    /// The same for a container with another name.
    #[must_use]
    pub fn data_of(&self, name: &str) -> String {
        format!("{}/containers/{name}/rootfs/data", self.mount)
    }

    /// The container's configuration; `programs` is the directory of this program.
    fn configuration(&self, programs: &Path, changes: Changes) -> String {
        let mut text = CONTAINER
            .replace("{name}", self.name)
            .replace("{host}", &self.host.to_string())
            .replace("{hex}", &format!("{:02x}", self.host));
        if changes.no_fsync {
            text.push_str("lxc.environment = WORKLOAD_NO_FSYNC=1\n");
        }
        if self.database {
            // This program is linked with the host's libraries, which are mounted into the
            // container.
            text.push_str("lxc.init.cmd = /programs/story in-node database\n");
            let programs = programs.display().to_string();
            for (source, target) in [
                (programs.as_str(), "programs"),
                ("/lib", "lib"),
                ("/lib64", "lib64"),
            ] {
                text.push_str(&format!(
                    "lxc.mount.entry = {source} {target} none bind,ro,create=dir 0 0\n"
                ));
            }
        }
        text
    }
}

/// The port that every service listens on.
pub const PORT: u16 = 7000;
/// The path of the database in its container.
pub const DATABASE: &str = "/data/records.db";

const DRBD_CONF: &str = include_str!("../seed/drbd.conf");
const GLOBAL_COMMON: &str = include_str!("../seed/drbd.d/global_common.conf");
const PLACEMENT: &str = include_str!("../stage/placement.toml");
/// A third node in the placement, and in r0 of drbd.conf.
const PLACEMENT_THIRD: &str = include_str!("../stage/placement-third.toml");
const DRBD_CONF_THIRD: &str = include_str!("../stage/drbd-third.conf");
const PLACEMENT_FULL: &str = include_str!("../stage/placement-full.toml");
const PLACEMENT_DATABASE: &str = include_str!("../stage/placement-database.toml");
const DRBD_CONF_QUORUM: &str = include_str!("../stage/drbd-quorum.conf");
const CONTAINER: &str = include_str!("../stage/container.conf");

/// The differences from the standard story.
#[derive(Clone, Copy, Debug, Default)]
pub struct Changes {
    /// The workload acknowledges records without making them durable.
    pub no_fsync: bool,
    /// Prepare the full story: both resources, all services.
    pub full: bool,
    /// The first store has a database as well.
    pub database: bool,
    /// The first store has so many further containers, which no client uses.
    pub idle_containers: u8,
    /// Prepare the story with three nodes.
    pub three: bool,
    /// Have this decide about the store.
    pub engine: Option<Engine>,
    /// Nothing can switch a node off. Each has a watchdog instead.
    pub watchdog: bool,
    /// Replicate with protocol A instead of C.
    pub protocol_a: bool,
    /// Use the post's drbd.conf without the corrections by `doctor`.
    pub as_posted: bool,
    /// At a power cut, disks lose data that was not flushed.
    pub power_cut: bool,
    /// Prepare for random faults.
    pub chaos: bool,
    /// The replaced tools exist, for moving a store by hand.
    pub by_hand: bool,
    /// Takeovers or moves by an engine are timed.
    pub timed: bool,
    /// How soon a node is missed.
    pub timeouts: Timeouts,
}

impl Changes {
    /// The services on this stage.
    #[must_use]
    pub fn services(&self) -> &'static [Service] {
        if self.two_stores() {
            &SERVICES
        } else {
            &SERVICES[..=usize::from(self.database)]
        }
    }

    pub(crate) fn two_stores(&self) -> bool {
        self.full || (self.chaos && matches!(self.engine, Some(Engine::Etcd | Engine::Quorum)))
    }

    /// The placement file of all nodes.
    pub(crate) fn placement(&self) -> String {
        if self.full {
            PLACEMENT_FULL.to_owned()
        } else if self.three {
            let next = "# The lab's power switch";
            PLACEMENT.replacen(next, &format!("{PLACEMENT_THIRD}\n{next}"), 1)
        } else if let Some(engine) = self.engine {
            let database = if self.database {
                PLACEMENT_DATABASE
            } else {
                ""
            };
            let table = |number| format!("[[resource.container]]\nname = \"idle{number}\"\n");
            let idle = String::from_iter((0..self.idle_containers).map(table));
            let mut placement =
                engine.placement(&format!("{PLACEMENT}{database}{idle}"), self.timeouts);
            if self.two_stores() {
                placement +=
                    &engine.placement(&second_store(PLACEMENT, "[[resource]]"), self.timeouts);
            }
            if self.chaos {
                let key = "client_network = [{ interface = 'br0', gateway = '10.1.0.9' }]\ndisk_timeout = '5s'";
                placement = placement.replace("lxcpath =", &format!("{key}\nlxcpath ="));
            }
            if !self.watchdog {
                return placement;
            }
            let guarded =
                without_fence(&placement).replace("engine =", "watchdog = \"required\"\nengine =");
            format!("{guarded}\n[local]\nwatchdog_device = \"{WATCHDOG}\"\n")
        } else {
            PLACEMENT.to_owned()
        }
    }

    /// Whether the client's node has a vote in DRBD's quorum.
    pub(crate) fn client_votes(&self) -> bool {
        matches!(self.engine, Some(Engine::Quorum | Engine::Reactor))
    }
}

/// The configuration of one of [`Changes::idle_containers`].
pub(crate) fn idle_configuration(name: &str, number: u8) -> String {
    CONTAINER
        .replace("{name}", name)
        .replace("{host}", &(100 + number).to_string())
        .replace("{hex}", &format!("{:02x}", 100 + number))
}

/// The rest of `text` from `start`, which describes the first store, rewritten for the second.
fn second_store(text: &str, start: &str) -> String {
    let changes = [
        ("resource r0", "resource r1"),
        ("drbd0", "drbd1"),
        ("sdb1", "sdc1"),
        ("7788", "7789"),
        ("\"r0\"", "\"r1\""),
        ("store1", "store2"),
        ("\"app\"", "\"web\""),
        ("10.1.0.10", "10.1.0.12"),
        (":0a", ":0c"),
        ("ssh = \"node2\"", "ssh = \"node2\"\npreference = 1"),
    ];
    let first = text[text.find(start).unwrap_or(0)..].to_owned();
    changes
        .iter()
        .fold(first, |text, (from, to)| text.replace(from, to))
}

/// A placement in which nothing can switch a node off.
pub(crate) fn without_fence(text: &str) -> String {
    let mut inside = false;
    let lines = text.lines().filter(|line| {
        if line.starts_with('[') {
            inside = *line == "[resource.fence]";
        }
        !inside
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The files that configure DRBD, by their paths, as in the post.
#[must_use]
pub fn posted(changes: Changes) -> [(&'static str, String); 2] {
    // The post uses a rate of 200M. With DRBD's newer resync controller, the writes of the clients
    // would slow the resync down to minutes.
    let mut drbd_conf = DRBD_CONF.replace(
        "protocol C;",
        "protocol C;\n        disk { c-plan-ahead 0; c-min-rate 0; }",
    );
    if changes.three {
        // With more than two nodes, DRBD 9 needs node ids and explicit connections.
        for (node, id) in ["on node1 {", "on node2 {"].into_iter().zip(0..) {
            drbd_conf =
                drbd_conf.replacen(node, &format!("{node}\n                node-id {id};"), 1);
        }
        let end = "}\n\nresource r1";
        drbd_conf = drbd_conf.replacen(end, &format!("{DRBD_CONF_THIRD}{end}"), 1);
    }
    if changes.client_votes() {
        DRBD_CONF_QUORUM.clone_into(&mut drbd_conf);
        if changes.two_stores() {
            drbd_conf += &second_store(DRBD_CONF_QUORUM, "resource r0");
        }
    }
    if let Some(engine) = changes.engine {
        let pings = changes.timeouts.drbd(engine);
        drbd_conf = drbd_conf.replace("net {", &format!("net {{ {pings}"));
    }
    if changes.chaos {
        drbd_conf = drbd_conf.replace("net {", "net { verify-alg crc32c;");
    }
    if changes.protocol_a {
        drbd_conf = drbd_conf.replace("protocol C;", "protocol A;");
    }
    [
        ("/etc/drbd.conf", drbd_conf),
        ("/etc/drbd.d/global_common.conf", GLOBAL_COMMON.to_owned()),
    ]
}

/// Gives a node the containers' configurations and root file systems, the mount points, and the post's disk names.
pub(crate) fn install_services(
    nodes: &testkit::Cluster,
    host: &str,
    changes: Changes,
) -> Result<()> {
    let node = nodes.node(host);
    let story = nodes.program("story");
    let programs = story.parent().context("a program has a directory")?;
    let mut script = "mkdir -p".to_owned();
    for service in changes.services() {
        let config = service.configuration(programs, changes);
        node.write_file(service.config(), config, 0o644)?;
        let rootfs = service.rootfs();
        if !service.database {
            node.write_file(format!("{rootfs}/sbin/init"), WORKLOAD, 0o755)?;
        }
        for directory in ["data", "dev", "proc", "sys", "tmp"] {
            script += &format!(" {rootfs}/{directory}");
        }
        script += &format!(" {}", service.mount);
    }
    // The post uses the names of a SCSI disk and its first partition. The short story has no
    // partitions, so the name of the first partition leads to the whole disk.
    let links: &[_] = if changes.full {
        &[
            ("sdb", "ubda"),
            ("sdb1", "ubda1"),
            ("sdc", "ubdb"),
            ("sdc1", "ubdb1"),
        ]
    } else {
        &[("sdb1", "ubda"), ("sdc1", "ubdb")]
    };
    for (name, disk) in links {
        script += &format!(" && ln -sf /dev/{disk} /dev/{name}");
    }
    nodes.run_script(host, &script)?;
    Ok(())
}
