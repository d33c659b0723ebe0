//! The real node: facts from the system, and actions on it.
//!
//! [`Node`] uses `drbd-nl` for DRBD, `lxc-rs` for liblxc, `btrfs-ops` for Btrfs, and `node-ops` for
//! the host. The only programs that it starts are `mkfs.btrfs`, once, and the placement's fence
//! agent.

mod act;
mod adjust;
mod applied_conf;
pub(crate) mod armed;
mod backing;
mod cgroup;
pub mod checks;
pub mod cib;
mod conf;
pub mod confirmation;
pub mod containers;
pub mod counters;
mod devices;
mod disk_identity;
mod drbd;
mod figures;
mod file_limit;
mod former_replica;
mod gather;
mod glance;
pub mod guards;
pub mod holders;
mod hooks;
mod host_snapshot;
mod idle_cache;
pub mod managers;
mod mounts;
pub mod nudge;
mod operation;
pub mod probe;
mod records;
pub mod silence;
mod snapshots;
mod space;
mod state_files;
mod step;
mod teardown;
mod timed_call;
mod unplaced;
mod users;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use drbd_nl::Drbd;

use crate::node::timed_call::{Limit, Waits};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::facts::Facts;
use ha_core::model::request::{Armed, Request};
use ha_core::placement::{Local, Placement, Resource};
use ha_core::secret::Channel;
use ha_core::stored;

pub use ha_core::clock::wall_clock;
pub use timed_call::LATE;

pub use act::rescue::check_keep_directory;
pub use conf::preview_conf;
pub use containers::delete_tree;
pub use containers::usage::ContainerUsage;
pub use containers::{NewContainer, Trouble, console_logs};
pub use figures::Inside;
pub use file_limit::allow_files;
pub use glance::LocalState;
pub use host_snapshot::SnapshotCache;
pub use mounts::checks as mount_checks;
pub use operation::{Caller, Operation, PointHook};
pub use records::Records;
pub use snapshots::{THAW, snapshot_directory, snapshot_names};
pub use space::{SpaceReport, SpaceRow};
pub use state_files::purge_secrets;

/// Where a takeover sets its [`marker`](crate::state::marker) for the kernel's fence-peer handler.
pub const FENCED_DIR: &str = stored::FENCED.name;

/// Where the kernel's split-brain handler writes its reports; deleted at the next boot, and when
/// the nodes are connected again.
pub const SPLIT_BRAIN_DIR: &str = stored::SPLIT_BRAIN.name;

/// Where the kernel's handler writes when a resync to this node ended; deleted at the next boot,
/// and when another resync to it starts.
pub const CURRENT_DIR: &str = stored::CURRENT.name;

/// One resource on this node: observes its facts.
///
/// Its stored state is in [`Node::records`], and every step of a plan runs in a [`Node::operation`].
#[derive(Debug)]
pub struct Node {
    name: String,
    local: Local,
    resource: Resource,
    /// The placement's text, and why the file cannot be used if this is the last used version.
    text: Arc<ha_core::secret::Secret>,
    unusable: Option<String>,
    /// All resources of the placement.
    names: Arc<[String]>,
    /// Their lxcpaths.
    lxcpaths: Arc<[PathBuf]>,
    helper: PathBuf,
    boot_id: String,
    conf: Arc<conf::NodeConf>,
    /// `conf` is the last applied one, which an edit of drbd.conf differs from.
    ignores_edit: bool,
    drbd: RefCell<Option<Drbd>>,
    records: Records,
    caller: Caller,
    scope: Scope,
    /// The time that this thread's call has spent waiting, which extends its deadline.
    waits: Arc<Mutex<Waits>>,
    /// The last wait for the other nodes ended because they were there.
    met_peers: Arc<AtomicBool>,
    /// The readings of the host that it shares with other resources.
    snapshots: Arc<SnapshotCache>,
    /// See [`Node::refuse_addresses`].
    foreign_addresses: Option<Arc<containers::AddressUsers>>,
}

/// Which of the costly facts are gathered.
#[derive(Clone, Debug)]
struct Scope {
    /// The holders of the store. This reads `/proc` of every process.
    holders: bool,
    /// The processes that keep its disks from being attached.
    disk_holders: bool,
    /// The facts are for a move, and leave out what would make moving all stores quadratic.
    moves_service: bool,
    /// The data whose other users the facts include.
    users_of: Option<users::Data>,
}

/// The maximum time to gather all facts; if it takes longer, something hangs.
const GATHER_TIMEOUT: Duration = Duration::from_secs(90);

impl Node {
    /// Creates the view of `resource` from this node, which is called `name`.
    ///
    /// `helper` is the program for the kernel's handlers if the placement names none. Reads
    /// drbd.conf; problems in it become findings.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::UnknownResource`] when the placement has no such resource;
    /// [`ErrorKind::Observe`] when the kernel's boot id cannot be read.
    pub fn new(placement: &Placement, resource: &str, name: &str, helper: &Path) -> Result<Self> {
        let mut one = Self::several(placement, &[resource], name, helper)?;
        Ok(one.remove(0))
    }

    /// The same for several resources. Reads drbd.conf once.
    pub fn several(
        placement: &Placement,
        resources: &[&str],
        name: &str,
        helper: &Path,
    ) -> Result<Vec<Self>> {
        let local = &placement.local;
        let boot_id = node_ops::host::boot_id().map_err(|e| {
            Error::new(ErrorKind::Observe, "this boot's id cannot be read").caused_by(e)
        })?;
        let helper = local.usermode_helper.as_deref().unwrap_or(helper);
        let text = Arc::new(ha_core::secret::Secret::new(&placement.text));
        let lxcpaths: Arc<[PathBuf]> = placement
            .resources
            .iter()
            .map(|r| r.lxcpath.clone())
            .collect();
        let names: Arc<[String]> = placement.resources.iter().map(|r| r.name.clone()).collect();
        let file = conf::ConfFile::load(&local.drbd_conf);
        let made = resources.iter().map(|resource| {
            let resource = placement.resource(resource)?.clone();
            let conf = conf::NodeConf::placed(&file, &resource, name);
            Ok(Node {
                name: name.to_owned(),
                local: local.clone(),
                records: Records::new(&local.state_dir, &resource.name),
                resource,
                text: Arc::clone(&text),
                unusable: placement.unusable.clone(),
                names: Arc::clone(&names),
                lxcpaths: Arc::clone(&lxcpaths),
                helper: helper.to_owned(),
                boot_id: boot_id.clone(),
                conf: Arc::new(conf),
                ignores_edit: false,
                drbd: RefCell::new(None),
                caller: Caller::default(),
                scope: Scope {
                    holders: true,
                    disk_holders: true,
                    moves_service: false,
                    users_of: None,
                },
                waits: Arc::default(),
                met_peers: Arc::default(),
                foreign_addresses: None,
                snapshots: Arc::default(),
            })
        });
        made.collect()
    }

    /// Asks the other nodes, or one of them, whether they wait to take over. Returns the one that
    /// does. Blocks for at most six seconds.
    #[must_use]
    pub fn peer_armed(&self, node: Option<&str>) -> (Armed, Option<String>) {
        let mut paths = self.paths();
        paths.retain(|p| node.is_none_or(|node| p.node == node));
        let channels = self.armed_channels(&paths);
        let ends = paths.iter().map(|p| {
            let channel = channels.get(&p.theirs.ip())?.as_ref()?;
            Some((p.ours, p.theirs, channel))
        });
        let Some(ends) = ends.collect::<Option<Vec<_>>>() else {
            let why = "drbd.conf has no `shared-secret`, so only ssh can tell";
            return (Armed::No(why.into()), None);
        };
        match armed::ask(&ends) {
            Ok(at) => (Armed::Yes, paths.get(at).map(|p| p.node.clone())),
            Err(why) => (Armed::No(why), None),
        }
    }

    /// The channel for the question whether a peer waits, by the address of each of `paths`.
    fn armed_channels(&self, paths: &[conf::Ends]) -> armed::Peers {
        let subject = format!("armed {}", self.resource.name);
        let state = self.state_of_drbd().ok();
        let resource = state
            .as_ref()
            .and_then(|it| it.resource(&self.resource.name));
        let connections: Vec<_> = resource.iter().flat_map(|it| &it.connections).collect();
        let peers = drbd::at_the_end(&self.conf.others, &connections);
        let channel = |path: &conf::Ends| {
            let (_, connection) = peers.iter().find(|(other, _)| other.name == path.node)?;
            let secret = drbd::shared_secret((*connection)?);
            Channel::new(secret, &subject, path.ours.ip(), path.theirs.ip())
        };
        paths
            .iter()
            .map(|it| (it.theirs.ip(), channel(it)))
            .collect()
    }

    /// The `shared-secret` that drbd.conf has for the connection to `peer`.
    #[must_use]
    pub fn shared_secret(&self, peer: &str) -> Option<ha_core::secret::Secret> {
        self.conf.secrets.get(peer).cloned()
    }

    /// The other nodes with a replica that are not connected now, according to the kernel.
    pub fn silent(&self) -> Vec<String> {
        let seen = self.snapshot().ok().flatten();
        let apart = seen.as_ref().map(|drbd| drbd.apart()).unwrap_or_default();
        apart.into_iter().map(str::to_owned).collect()
    }

    /// The same node, for a thread that may have to be abandoned.
    fn detached(&self) -> Self {
        Node {
            name: self.name.clone(),
            local: self.local.clone(),
            resource: self.resource.clone(),
            text: Arc::clone(&self.text),
            unusable: self.unusable.clone(),
            names: Arc::clone(&self.names),
            lxcpaths: Arc::clone(&self.lxcpaths),
            helper: self.helper.clone(),
            boot_id: self.boot_id.clone(),
            conf: Arc::clone(&self.conf),
            ignores_edit: self.ignores_edit,
            drbd: RefCell::new(self.drbd.take()),
            records: self.records.detached(),
            caller: self.caller.clone(),
            scope: self.scope.clone(),
            waits: Arc::default(),
            met_peers: Arc::clone(&self.met_peers),
            foreign_addresses: self.foreign_addresses.clone(),
            snapshots: Arc::clone(&self.snapshots),
        }
    }

    /// The resource's stored state on this node, and its lock.
    #[must_use]
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// Whether the last wait for the other nodes ended because they were there.
    #[must_use]
    pub fn has_met_peers(&self) -> bool {
        self.met_peers.load(Ordering::SeqCst)
    }

    /// Sets who runs this node's operations.
    pub fn set_caller(&mut self, caller: Caller) {
        self.caller = caller;
    }

    /// Shares what it reads of the host with the nodes of other resources.
    pub fn share_snapshots(&mut self, snapshots: &Arc<SnapshotCache>) {
        self.snapshots = Arc::clone(snapshots);
    }

    /// Sets whether facts include the holders of the store. Only operations that end a service need
    /// that, and it reads `/proc` of every process.
    pub fn ask_holders(&mut self, ask: bool) {
        self.scope.holders = ask;
    }

    /// Leaves out of the facts what is slow to read and not needed to plan `request`.
    pub fn gather_for(&mut self, request: &Request) {
        self.scope.holders = request.asks_holders();
        self.scope.users_of = users::Data::taken_by(request);
        self.scope.moves_service = matches!(
            request,
            Request::Takeover(_) | Request::Release { .. } | Request::Handover { .. }
        );
    }

    /// For facts that are only shown and not used to attach a disk.
    pub fn only_shows(&mut self) {
        self.scope.disk_holders = false;
    }

    /// Whether its facts show how things are, and no plan that changes anything is made of them.
    fn shows(&self) -> bool {
        !self.scope.holders && !self.scope.disk_holders
    }

    /// Gathers everything that a plan is made from. Changes nothing, except that a status also
    /// [repairs the quotas](Self::repair_quotas). Blocks for at most 90 seconds.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`] when a necessary fact cannot be read.
    pub fn facts(&mut self) -> Result<Facts> {
        self.facts_with(&[]).remove(0)
    }

    /// [`Node::facts`] of several resources of one placement on one node. Common facts are read
    /// only once.
    pub fn facts_of(nodes: &mut [Node]) -> Vec<Result<Facts>> {
        match nodes.split_first() {
            Some((first, others)) => first.facts_with(others),
            None => Vec::new(),
        }
    }

    /// The facts of this resource, followed by those of `others`.
    fn facts_with(&self, others: &[Node]) -> Vec<Result<Facts>> {
        let mut rest: Vec<Node> = others.iter().map(Node::detached).collect();
        let gathered = self.run_timed(
            "gather facts",
            Limit::of_look(GATHER_TIMEOUT),
            move |node| {
                for other in &mut rest {
                    other.records.abandoned = Arc::clone(&node.records.abandoned);
                }
                let all: Vec<&Node> = [&*node].into_iter().chain(&rest).collect();
                gather::all(&all)
            },
        );
        let gathered = gathered.unwrap_or_else(|hangs| {
            let error = Error::hang(hangs.message);
            Err(match hangs.remedy {
                Some(remedy) => error.remedy(remedy),
                None => error,
            })
        });
        gathered.unwrap_or_else(|e| (0..=others.len()).map(|_| Err(e.again())).collect())
    }

    /// The resource's placement.
    #[must_use]
    pub fn resource(&self) -> &Resource {
        &self.resource
    }

    /// Reads only the resource's DRBD state, which is cheap enough to poll; `None` if it is down.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`], also while DRBD's module is not loaded.
    pub fn drbd(&self) -> Result<Option<ha_core::model::facts::Drbd>> {
        self.snapshot()
    }

    /// Like [`Node::drbd`], but reuses a dump that the same `Cluster` started
    /// after `since`.
    ///
    /// # Errors
    ///
    /// As [`Node::drbd`].
    pub fn drbd_since(&self, since: Instant) -> Result<Option<ha_core::model::facts::Drbd>> {
        let state = self.state_since(Some(since))?;
        Ok(state.resource(&self.resource.name).map(|r| self.seen(r)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// A thread that has answered holds nothing any more: the next operation of the same process
    /// may start.
    #[test]
    fn operation_lock_can_be_retaken_as_soon_as_a_timed_call_returns() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!(
            "version = 1\n[local]\nstate_dir = \"{}\"\n[[resource]]\nname = \"r0\"\nmount = \"/srv/store1\"\n\
             lxcpath = \"/srv/store1/containers\"\nowner = \"node1\"\nnodes.node1.address = \"10.0.254.1\"\n\
             nodes.node2.address = \"10.0.254.2\"\n[resource.fence]\nmethod = \"operator\"\n",
            dir.path().display()
        );
        let mut placement = Placement::parse(&text, "test").unwrap();
        placement.local.drbd_conf = dir.path().join("drbd.conf");
        let node = Node::new(&placement, "r0", "node1", Path::new("/helper")).unwrap();
        for _ in 0..300 {
            let lock = node.records.lock("look").unwrap();
            node.run_timed("look", Limit::of_look(GATHER_TIMEOUT), |_| ())
                .unwrap();
            drop(lock);
        }
    }
}
