//! The placement file: which resources, containers and nodes belong together, and where they should
//! run.
//!
//! One TOML file on each node, outside the replicated store. It says which DRBD resource carries
//! which mount point, lxcpath and containers, which node should own it, how long each step may
//! take, and how a failed peer is fenced. Everything in it except the table `[local]` must be the
//! same on all nodes; they compare [`Resource::digest`]. [`Placement::builder`] makes one in code.
//!
//! ```
//! # use ha_core as ha_failover;
//! let placement = ha_failover::Placement::parse(
//!     r#"
//!     version = 2
//!     [[resource]]
//!     name = "r0"
//!     mount = "/srv/store1"
//!     lxcpath = "/srv/store1/containers"
//!     [[resource.node]]
//!     name = "node1"
//!     address = "10.0.254.1"
//!     [[resource.node]]
//!     name = "node2"
//!     address = "10.0.254.2"
//!     [[resource.container]]
//!     name = "app"
//!     "#,
//!     "placement.toml",
//! )?;
//! assert_eq!(placement.resource("r0")?.others("node1"), ["node2"]);
//! # Ok::<(), ha_failover::Error>(())
//! ```

mod automatic;
mod builder;
mod compare;
mod devices;
mod fence;
mod hooks;
#[cfg(any(test, feature = "host"))]
mod last_good;
mod network;
mod parse;
mod render;
mod timing;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize, Serializer};

use crate::base::duration;
use crate::base::error::{Error, ErrorKind, Result};
use crate::base::runtime;
use crate::secret;
pub use automatic::{Automatic, EngineKind, EngineLost, Failback, Heartbeat, Watchdog};
pub use builder::{ContainerBuilder, PlacementBuilder, ResourceBuilder};
pub use compare::differences;
pub use compare::{digest_of, fnv1a, identity_differences, sealed};
pub use devices::FenceDevice;
pub use devices::is_public_parameter;
pub use fence::FenceAction;
pub use hooks::{HookCommand, Hooks};
#[cfg(any(test, feature = "host"))]
pub use last_good::keep;
pub use network::{ClientNetwork, HttpUrl};
pub use parse::is_plain_name;
use parse::{RawPlacement, check, container_deadline, located};
pub use timing::Timing;

/// The time for one run of a fence program, unless the placement gives another.
pub const DEFAULT_FENCE_DEADLINE: Duration = Duration::from_secs(60);

/// The default path of the placement file.
pub const DEFAULT_PATH: &str = "/etc/ha-failover/placement.toml";

/// The maximum time until nothing is left of a killed container.
pub const KILL: Duration = Duration::from_secs(15);

/// What is wrong in a placement, and at which byte of the file.
type Wrong = (usize, String);

/// A checked placement file.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Placement {
    /// Settings of this node alone.
    pub local: Local,
    /// The resources, in the order of the file.
    pub resources: Vec<Resource>,
    /// Why the file cannot be used, if this is the version that was used last:
    /// [`Placement::load_or_last`].
    pub unusable: Option<String>,
    /// The file's text, as it is kept for [`Placement::load_or_last`].
    pub text: String,
}

impl fmt::Debug for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Placement")
            .field("local", &self.local)
            .field("resources", &self.resources)
            .field("unusable", &self.unusable)
            .finish_non_exhaustive()
    }
}

/// `[local]`: settings that may differ between the nodes and are not part of the digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Local {
    /// Directory of ledger, journal and lock; on a local file system, never in a store.
    pub state_dir: PathBuf,
    /// This node's DRBD configuration.
    pub drbd_conf: PathBuf,
    /// The program that the kernel calls for DRBD's handlers; the included `drbd-helper` by
    /// default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usermode_helper: Option<PathBuf>,
    /// The watchdog that `failover-agent` uses.
    pub watchdog_device: PathBuf,
}

impl Default for Local {
    fn default() -> Self {
        Local {
            state_dir: "/var/lib/ha-failover".into(),
            drbd_conf: "/etc/drbd.conf".into(),
            usermode_helper: None,
            watchdog_device: "/dev/watchdog".into(),
        }
    }
}

/// `[[resource]]`: one DRBD resource with its store and containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Resource {
    /// The resource's name in drbd.conf.
    pub name: String,
    /// The volume of the resource that carries the store.
    pub volume: u16,
    /// Where the store is mounted, with this node's symbolic links resolved.
    #[serde(skip)]
    pub mount: PathBuf,
    /// The mount point as the file names it, the same on all nodes.
    #[serde(rename = "mount")]
    pub(crate) written_mount: PathBuf,
    /// Mount options as in fstab; an entry may be a comma-separated list.
    pub mount_options: Vec<String>,
    /// The directory of the containers as the file names it; it leads below [`Resource::mount`].
    pub lxcpath: PathBuf,
    /// The preferred node.
    pub owner: String,
    /// The nodes by name: two or more with a disk, and any diskless tiebreakers.
    pub nodes: BTreeMap<String, Node>,
    /// The nodes with a disk, the preferred one first. With two nodes, `owner` is sufficient.
    #[serde(skip_serializing_if = "two_at_most")]
    pub preference: Vec<String>,
    /// The fencing method.
    pub fence: Fence,
    /// The step timeouts.
    pub deadlines: Deadlines,
    /// The commands to run on activation and deactivation.
    #[serde(skip_serializing_if = "Hooks::is_empty")]
    pub hooks: Hooks,
    /// The policy for a container that fails to start or fails its health check. By default only a
    /// switchover is rolled back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_failed: Option<StartFailed>,
    /// `client_network` as written; see [`Resource::client_networks`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) client_network: Option<Vec<ClientNetwork>>,
    /// `disk_timeout` as written; see [`Resource::disk_timeout`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) disk_timeout: Option<duration::Timeout>,
    /// The host's paths, outside the store, to which the containers may write although the data there does not move with them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node_local: Vec<PathBuf>,
    /// The automatic failover settings, if enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub automatic: Option<Automatic>,
    /// The containers, in start order: `after` first, then `priority`, then the order of the file.
    #[serde(serialize_with = "without_guests")]
    pub containers: Vec<ContainerSpec>,
}

/// `start_failed`: the policy for a container that fails to start or fails its health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StartFailed {
    /// The running containers continue, and the operation reports the others.
    Stay,
    /// The whole operation is rolled back.
    Undo,
}

/// A node of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Node {
    /// Its DRBD address; must be the same as in drbd.conf.
    pub address: IpAddr,
    /// The destination for `ssh`, e.g. `root@10.1.0.2`; by default the node's name. It does not
    /// affect the store, so it may differ between the nodes.
    #[serde(default, skip_serializing)]
    pub ssh: Option<String>,
    /// Whether it has a replica.
    #[serde(default, skip_serializing_if = "Kind::is_data")]
    pub kind: Kind,
}

/// `kind` of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Kind {
    /// The node has a replica and can become active.
    #[default]
    Data,
    /// A diskless tiebreaker for DRBD 9's quorum. It is never active.
    Diskless,
}

impl Kind {
    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
    fn is_data(&self) -> bool {
        *self == Kind::Data
    }
}

fn two_at_most(nodes: &[String]) -> bool {
    nodes.len() <= 2
}

fn without_guests<S: Serializer>(all: &[ContainerSpec], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(all.iter().filter(|c| !c.guest))
}

fn masked_command<S: Serializer>(argv: &[String], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(secret::masked_arguments(argv))
}

/// Implements `Debug` by the serialized form, in which secrets are masked.
macro_rules! debug_without_secrets {
    ($($type:ident),*) => {$(
        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let masked = serde_json::to_string(self).unwrap_or_default();
                write!(f, "{}({masked})", stringify!($type))
            }
        }
    )*};
}

debug_without_secrets!(Automatic, Fence, Ready);

/// How a failed peer is fenced before a failover.
#[derive(Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case", tag = "method")]
#[non_exhaustive]
pub enum Fence {
    /// No fence agent: only an operator's attestation counts (`takeover --attest`).
    Operator,
    /// A program with the exit codes of fence agents: status 0 = on, 2 = off.
    Command {
        /// Arguments to read the power state; `{node}` is replaced.
        #[serde(serialize_with = "masked_command")]
        status: Vec<String>,
        /// Arguments to switch the node off; `{node}` is replaced.
        #[serde(serialize_with = "masked_command")]
        off: Vec<String>,
        /// Arguments to switch the node on; empty if the program cannot.
        #[serde(
            serialize_with = "masked_command",
            skip_serializing_if = "Vec::is_empty"
        )]
        on: Vec<String>,
        /// How long one run may take.
        #[serde(serialize_with = "duration::serialize")]
        deadline: Duration,
    },
    /// A program of the fence-agents collection, which reads its parameters from standard input.
    #[non_exhaustive]
    Agent {
        /// The device of each node with a disk.
        nodes: BTreeMap<String, FenceDevice>,
        /// How long one run may take.
        #[serde(serialize_with = "duration::serialize")]
        deadline: Duration,
    },
}

/// The maximum durations of steps. After its deadline the outcome of a step is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Deadlines {
    /// To connect to the peer after `up`, and to compare whose data is newer.
    #[serde(with = "duration")]
    pub connect: Duration,
    /// The same at boot, when the peer may still be booting too.
    #[serde(with = "duration")]
    pub boot: Duration,
    /// One DRBD request.
    #[serde(with = "duration")]
    pub drbd: Duration,
    /// To mount the store, including log replay.
    #[serde(with = "duration")]
    pub mount: Duration,
    /// To be able to unmount it.
    #[serde(with = "duration")]
    pub unmount: Duration,
    /// For a promotion, with retries while the kernel's reason may be temporary.
    #[serde(with = "duration")]
    pub promote: Duration,
    /// For a demotion, with retries while a short-lived process holds the device.
    #[serde(with = "duration")]
    pub demote: Duration,
    /// `handover`: how long the target waits for the source to release.
    #[serde(with = "duration")]
    pub handover: Duration,
    /// `release`: how long the source waits for the target before it starts the service again.
    #[serde(with = "duration")]
    pub take_back: Duration,
    /// `initialize`: how long to wait for the first sync, if it is waited for.
    #[serde(with = "duration")]
    pub sync: Duration,
}

impl Default for Deadlines {
    fn default() -> Self {
        let s = Duration::from_secs;
        Deadlines {
            connect: s(20),
            boot: s(120),
            drbd: s(20),
            mount: s(60),
            unmount: s(30),
            promote: s(30),
            demote: s(15),
            handover: s(300),
            take_back: s(30),
            sync: s(24 * 3600),
        }
    }
}

/// `[[resource.container]]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ContainerSpec {
    /// Its name below the lxcpath.
    pub name: String,
    /// How long it may take to start.
    #[serde(serialize_with = "duration::serialize")]
    pub start_deadline: Duration,
    /// How long it may take to shut down before it is killed.
    #[serde(serialize_with = "duration::serialize")]
    pub stop_deadline: Duration,
    /// Its static addresses. Their bridges must exist on every node.
    pub addresses: Vec<Address>,
    /// The health check.
    pub ready: Option<Ready>,
    /// Containers of the same resource that must be ready before this one is started.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// Containers with a higher priority must also be ready before this one is started, unless they
    /// start after it because of `after`. Default 0.
    #[serde(skip_serializing_if = "is_zero")]
    pub priority: i32,
    /// How long the containers that start after this one wait, once it is ready.
    #[serde(
        serialize_with = "duration::serialize",
        skip_serializing_if = "Duration::is_zero"
    )]
    pub start_delay: Duration,
    /// It is in the store and not in the placement file:
    /// `Cluster::hosting`.
    #[serde(skip)]
    pub guest: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_zero(n: &i32) -> bool {
    *n == 0
}

impl ContainerSpec {
    /// One that is not in the placement file, with the default settings.
    pub fn guest(name: &str) -> Self {
        ContainerSpec {
            name: name.to_owned(),
            start_deadline: container_deadline(),
            stop_deadline: container_deadline(),
            addresses: Vec::new(),
            ready: None,
            after: Vec::new(),
            priority: 0,
            start_delay: Duration::ZERO,
            guest: true,
        }
    }

    /// The maximum time to stop it: to shut down, and to disappear after a kill.
    #[must_use]
    pub fn stop_within(&self) -> Duration {
        self.stop_deadline.saturating_add(KILL)
    }
}

/// `[[resource.container.address]]`: a static address of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Address {
    /// The container's address.
    pub ip: IpAddr,
    /// Its hardware address; must be fixed in the container's configuration.
    pub mac: MacAddress,
    /// The bridge that carries it; it must exist on both nodes.
    pub bridge: String,
}

/// `[resource.container.ready]`: a health check, retried until it passes or times out.
#[derive(Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Ready {
    /// This address accepts a connection.
    Tcp(SocketAddr),
    /// This command exits with 0 inside the container.
    #[serde(serialize_with = "masked_command")]
    Exec(Vec<String>),
    /// A GET request from the host is answered with a status from 200 to 399.
    Http(HttpUrl),
}

/// A hardware address, written `00:16:3e:00:00:01`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct MacAddress(pub [u8; 6]);

impl FromStr for MacAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong =
            || format!("`{text}` is not a hardware address; write e.g. \"00:16:3e:00:00:01\"");
        let mut bytes = [0; 6];
        let mut parts = text.split(':');
        for byte in &mut bytes {
            let part = parts.next().filter(|p| p.len() == 2).ok_or_else(wrong)?;
            *byte = u8::from_str_radix(part, 16).map_err(|_| wrong())?;
        }
        parts.next().map_or(Ok(MacAddress(bytes)), |_| Err(wrong()))
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for MacAddress {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for MacAddress {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        String::deserialize(d)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

impl Placement {
    /// Reads and checks a placement file.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Placement`] with file, line and column for a syntax error, an unknown key, a
    /// wrong type or an impossible value; [`ErrorKind::Permission`] when the file may not be read.
    #[cfg(any(test, feature = "host"))]
    pub fn load(path: impl AsRef<Path>) -> Result<Self> {
        let path = path.as_ref();
        let text = bounded_read::read_text(path, bounded_read::Limit::CONFIG).map_err(|e| {
            Error::io(
                ErrorKind::Placement,
                format!("placement {}: cannot be read", path.display()),
                e,
            )
            .remedy(
                "`failover create` sets up a new cluster, and `failover init` describes an existing one; --placement FILE selects another file",
            )
        })?;
        let mut placement = Self::parse(&text, &path.display().to_string())?;
        placement.note_origin(path);
        Ok(placement)
    }

    /// Parses and checks the text of a placement file; `name` is used in messages.
    ///
    /// # Errors
    ///
    /// As [`Placement::load`].
    pub fn parse(text: &str, name: &str) -> Result<Self> {
        Self::parse_with(text, &|at, what| match at {
            Some(at) => located(name, text, at, what),
            None => Error::new(ErrorKind::Placement, format!("placement {name}: {what}")),
        })
    }

    /// `wrong` makes an error from a message and its position in the text.
    fn parse_with(text: &str, wrong: &dyn Fn(Option<usize>, &str) -> Error) -> Result<Self> {
        let raw: RawPlacement = toml::from_str(text).map_err(|e| {
            let at = e.span().map_or(0, |span| span.start);
            let pasted = crate::secret::pasted_text(text, at);
            wrong(Some(at), &format!("{}{pasted}", e.message().trim_end()))
        })?;
        let version = *raw.version.get_ref();
        if !(1..=2).contains(&version) {
            return Err(wrong(
                Some(raw.version.span().start),
                &format!("version {version} is not known; this program reads versions 1 and 2"),
            ));
        }
        let mut resources: Vec<Resource> = Vec::new();
        let (mut names, mut mounts) = (BTreeSet::new(), BTreeMap::new());
        for raw in raw.resource {
            let at = raw.name.span().start;
            let resource = check(raw, version).map_err(|(at, what)| wrong(Some(at), &what))?;
            let clash = if names.insert(resource.name.clone()) {
                let other = mounts.insert(resource.mount.clone(), resource.name.clone());
                other.map(|other| {
                    format!(
                        "resources `{other}` and `{}` have the same mount point {}",
                        resource.name,
                        resource.mount.display()
                    )
                })
            } else {
                Some(format!("resource `{}` is defined twice", resource.name))
            };
            if let Some(what) = clash {
                return Err(wrong(Some(at), &what));
            }
            resources.push(resource);
        }
        automatic::apply_profiles(
            text,
            resources.iter_mut().map(|r| &mut r.automatic).collect(),
        );
        if resources.is_empty() {
            return Err(wrong(None, "it has no [[resource]]")
            .remedy("add a [[resource]] for each DRBD resource, with name, mount, lxcpath, its nodes with their addresses, and its containers; `man ha-failover-placement` shows every key"));
        }
        let state_dir = node_ops::paths::resolve(&raw.local.state_dir);
        for resource in &resources {
            if state_dir.starts_with(&resource.mount) {
                return Err(wrong(
                    None,
                    &format!(
                        "local.state_dir {} lies in the store of `{}`",
                        raw.local.state_dir.display(),
                        resource.name
                    ),
                )
                .remedy("the state directory must be on a local file system"));
            }
        }
        Ok(Placement {
            local: raw.local,
            resources,
            unusable: None,
            text: text.to_owned(),
        })
    }

    /// Finds a resource by name.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::UnknownResource`], naming the existing ones.
    pub fn resource(&self, name: &str) -> Result<&Resource> {
        self.resources
            .iter()
            .find(|r| r.name == name)
            .ok_or_else(|| {
                let names: Vec<_> = self.resources.iter().map(|r| r.name.as_str()).collect();
                Error::new(
                    ErrorKind::UnknownResource,
                    format!("resource `{name}` is not in the placement file"),
                )
                .remedy(format!("it has: {}", names.join(", ")))
            })
    }
}

impl Placement {
    /// Checks that one of the resources has a node with this name.
    pub fn has_node(&self, node: &str) -> Result<()> {
        let names = self.resources.iter().flat_map(|r| r.nodes.keys());
        let names: BTreeSet<_> = names.collect();
        if names.iter().any(|name| *name == node) {
            return Ok(());
        }
        let names: Vec<_> = names.into_iter().collect();
        let text = format!("the placement has no node `{node}`");
        Err(Error::new(ErrorKind::Usage, text).remedy(format!("its nodes are {}", listed(&names))))
    }
}

impl Resource {
    /// Checks that the placement has a node with this name.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Placement`] when it has not, naming the existing nodes.
    pub fn has(&self, node: &str) -> Result<()> {
        if self.nodes.contains_key(node) {
            return Ok(());
        }
        let names: Vec<_> = self.nodes.keys().map(String::as_str).collect();
        Err(Error::new(
            ErrorKind::Placement,
            format!("node `{node}` is not among the nodes of `{}`", self.name),
        )
        .remedy(format!(
            "the host name is `{node}`, but the placement lists {}; correct the host name or \
             the placement",
            listed(&names)
        )))
    }

    /// The nodes with a replica, the preferred one first.
    #[must_use]
    pub fn data_nodes(&self) -> Vec<&str> {
        let owner = [&self.owner].into_iter();
        let rest = self.preference.iter().filter(|n| **n != self.owner);
        owner.chain(rest).map(String::as_str).collect()
    }

    /// The other nodes with a replica, as seen from `node`, the preferred one first.
    #[must_use]
    pub fn others(&self, node: &str) -> Vec<&str> {
        let mut all = self.data_nodes();
        all.retain(|other| *other != node);
        all
    }

    /// Whether a node has a replica.
    #[must_use]
    pub fn has_data(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|n| n.kind == Kind::Data)
    }

    /// How long a disk may hang before it is detached by force. The default outlasts a SCSI timeout
    /// or a path failover, because DRBD panics if an abandoned request completes after all.
    #[must_use]
    pub fn disk_timeout(&self) -> Duration {
        self.disk_timeout
            .map_or(Duration::from_secs(60), |time| time.0)
    }

    /// The networks to monitor, as far as the placement shows them; see [`Resource::client_networks_with`].
    #[must_use]
    pub fn client_networks(&self) -> Vec<ClientNetwork> {
        self.client_networks_with([])
    }

    /// The networks to monitor: `client_network`, or else the `links` that the containers use, and the bridges of their
    /// addresses.
    #[must_use]
    pub fn client_networks_with<'a>(
        &'a self,
        links: impl IntoIterator<Item = &'a String>,
    ) -> Vec<ClientNetwork> {
        self.client_network.clone().unwrap_or_else(|| {
            let addresses = self.containers.iter().flat_map(|c| &c.addresses);
            let all = BTreeSet::from_iter(addresses.map(|a| &a.bridge).chain(links));
            Vec::from_iter(all.into_iter().map(|link| ClientNetwork::new(link, None)))
        })
    }

    /// The automatic failover engine; `None` with manual failover or Pacemaker.
    #[must_use]
    pub fn engine(&self) -> Option<EngineKind> {
        self.automatic.as_ref().map(|automatic| automatic.engine)
    }

    /// Whether automatic failover uses DRBD's quorum.
    #[must_use]
    pub fn by_quorum(&self) -> bool {
        self.engine() == Some(EngineKind::Quorum)
    }

    /// Whether etcd keeps a record of who has every acknowledged write.
    pub fn has_record(&self) -> bool {
        self.engine() == Some(EngineKind::Etcd)
    }

    /// Whether `failover-agent` must run on `node`. With the quorum engine this includes
    /// tiebreakers, whose connections may need restoring.
    #[must_use]
    pub fn needs_agent(&self, node: &str) -> bool {
        match self.engine() {
            Some(EngineKind::Quorum) => self.nodes.contains_key(node),
            Some(EngineKind::Etcd) => self.has_data(node),
            None => false,
        }
    }

    /// The spelling of a host's name in the placement, compared as in DRBD 9: ignoring case, and
    /// ignoring a domain that only one of the two has.
    pub fn spelled(&self, host: &str) -> Option<&str> {
        let names = || self.nodes.keys().map(String::as_str);
        let exact = names().find(|name| *name == host);
        exact.or_else(|| names().find(|name| drbd_conf::same_host(name, host)))
    }

    /// The containers that must be ready before this one is started, and that are stopped after it.
    fn before(&self, container: &ContainerSpec) -> impl Iterator<Item = &ContainerSpec> {
        // They are sorted in a possible start order.
        let earlier = self.containers.iter();
        let earlier = earlier.take_while(|c| c.name != container.name);
        earlier.filter(|c| container.after.contains(&c.name) || c.priority > container.priority)
    }

    /// The containers whose starts must have ended before this one starts, including its own
    /// earlier steps; `None` if there is only one container.
    pub fn starts_after(&self, container: &ContainerSpec) -> Option<Vec<String>> {
        let before = self.before(container).chain([container]);
        (self.containers.len() > 1).then(|| before.map(|c| c.name.clone()).collect())
    }

    /// Whether another container starts only after this one.
    pub(crate) fn is_awaited(&self, container: &ContainerSpec) -> bool {
        (self.containers.iter()).any(|it| self.before(it).any(|b| b.name == container.name))
    }

    /// The containers whose stops must have ended before this one stops; see [`Resource::starts_after`].
    pub(crate) fn stops_after(&self, container: &ContainerSpec) -> Option<Vec<String>> {
        let needs = |c: &&ContainerSpec| self.before(c).any(|b| b.name == container.name);
        let after = self.containers.iter().filter(needs).chain([container]);
        (self.containers.len() > 1).then(|| after.map(|c| c.name.clone()).collect())
    }

    /// Whether a path leads into the store, directly or through symbolic links on this node. Does
    /// not access the store.
    #[must_use]
    pub fn is_in_store(&self, path: &Path) -> bool {
        path.starts_with(&self.mount)
            || node_ops::paths::resolve_outside(path, &self.mount).starts_with(&self.mount)
    }

    /// The password files, keys and certificates that it names.
    #[must_use]
    pub fn credentials(&self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        if let Fence::Agent { nodes, .. } = &self.fence {
            paths.extend(
                nodes
                    .values()
                    .flat_map(|device| device.secret_files.values()),
            );
        }
        if let Some(a) = &self.automatic {
            paths.extend(
                [&a.ca, &a.certificate, &a.key, &a.password_file]
                    .into_iter()
                    .flatten(),
            );
        }
        paths.into_iter().cloned().collect()
    }

    /// Where the store of the victim of a split brain is mounted while it is read.
    pub fn rescue_mount(&self) -> PathBuf {
        runtime::resolve("rescue").join(&self.name)
    }

    /// The canonical form of everything that all nodes must agree on.
    ///
    /// The active node writes it into the store, so that the next one can name the differences.
    /// Values that may be secrets are masked; [`differences`] still notices when they differ.
    #[must_use]
    pub fn canonical(&self) -> serde_json::Value {
        sealed(self.canonical_with_secrets())
    }

    /// A short name of [`Resource::canonical`]: 16 hexadecimal digits (FNV-1a).
    ///
    /// It detects accidental changes, not deliberate ones.
    #[must_use]
    pub fn digest(&self) -> String {
        digest_of(&self.canonical_with_secrets())
    }
}

/// Names in a sentence: `node1`, `node1 and node2`, `node1, node2 and node3`.
pub fn listed(names: &[impl AsRef<str>]) -> String {
    let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
    match &names[..] {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// `node1 does not answer`, `node1 and node2 do not answer`.
pub(crate) fn does_not_answer(nodes: &[impl AsRef<str>]) -> String {
    let do_not = if nodes.len() > 1 {
        "do not"
    } else {
        "does not"
    };
    format!("{} {do_not} answer", listed(nodes))
}

/// Parses a duration in the format of the placement file: `500ms`, `30s`, `2m`, `1h`, `2d`.
///
/// # Errors
///
/// A description of the error.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    duration::parse(text)
}

#[cfg(test)]
mod tests;
