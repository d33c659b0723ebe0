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
pub(crate) mod checks;
pub(crate) mod cib;
mod conf;
pub(crate) mod confirmation;
pub(crate) mod containers;
pub(crate) mod counters;
mod devices;
mod disk_identity;
mod drbd;
mod figures;
mod file_limit;
mod former_replica;
mod gather;
mod glance;
#[doc(hidden)]
pub mod guards;
pub(crate) mod holders;
mod hooks;
mod host_snapshot;
mod idle_cache;
pub mod managers;
mod mounts;
pub(crate) mod nudge;
pub mod probe;
pub mod silence;
mod snapshots;
mod space;
mod state_files;
mod step;
mod teardown;
mod timed_call;
mod unplaced;
pub(crate) mod users;
mod world;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant, SystemTime};

use drbd_nl::Drbd;

use crate::base::error::{Error, ErrorKind, Result};
use crate::base::runtime;
use crate::exec::journal::Journal;
use crate::exec::world::{Failure, FailureKind};
use crate::model::action::Action;
use crate::model::facts::Facts;
use crate::model::request::Armed;
use crate::node::timed_call::{Limit, TimedCall, Waits};
use crate::placement::{Local, Placement, Resource};
use crate::secret::Channel;
use crate::state::ledger::StateDir;
use crate::state::lock::{Lock, Working};
use crate::state::marker;

pub use crate::base::clock::wall_clock;
pub(crate) use timed_call::LATE;

pub(crate) use act::rescue::check_keep_directory;
pub use containers::delete_tree;
pub use containers::usage::ContainerUsage;
pub use containers::{NewContainer, Trouble, console_logs};
pub(crate) use figures::Inside;
pub use file_limit::allow_files;
pub use glance::LocalState;
pub(crate) use host_snapshot::SnapshotCache;
pub use snapshots::{relocated_snapshot_record, snapshot_directory, snapshot_names};
pub use space::{SpaceReport, SpaceRow};
pub(crate) use state_files::purge_secrets;

/// Where a takeover sets its [`marker`] for the kernel's fence-peer handler.
pub const FENCED_DIR: &str = runtime_path!("fenced");

/// Where the kernel's split-brain handler writes its reports; deleted at the next boot, and when
/// the nodes are connected again.
pub const SPLIT_BRAIN_DIR: &str = runtime_path!("split-brain");

/// Where the kernel's handler writes when a resync to this node ended; deleted at the next boot,
/// and when another resync to it starts.
pub const CURRENT_DIR: &str = runtime_path!("current");

/// One resource on this node.
#[derive(Debug)]
pub struct Node {
    name: String,
    local: Local,
    resource: Resource,
    /// The placement's text, and why the file cannot be used if this is the last used version.
    text: Arc<crate::secret::Secret>,
    unusable: Option<String>,
    /// All resources of the placement.
    names: Arc<[String]>,
    /// Their lxcpaths.
    lxcpaths: Arc<[PathBuf]>,
    state: StateDir,
    journal: Journal,
    helper: PathBuf,
    boot_id: String,
    conf: Arc<conf::NodeConf>,
    /// `conf` is the last applied one, which an edit of drbd.conf differs from.
    ignores_edit: bool,
    drbd: RefCell<Option<Drbd>>,
    /// The request of the interrupted operation, from the last facts.
    open: Option<String>,
    /// The resource's lock, while its owner holds it.
    lock: Arc<Mutex<Weak<Lock>>>,
    /// The same lock, for a thread that may outlive its owner.
    own_lock: Option<Arc<Lock>>,
    /// No caller waits for this one any more: it must not start anything.
    abandoned: Arc<AtomicBool>,
    /// How much longer its caller waits.
    waits: Arc<Mutex<Waits>>,
    /// The operation was cancelled.
    interrupted: Arc<AtomicBool>,
    /// When the last connection attempt was started: an earlier split-brain report is not about it.
    connect_begun: Arc<Mutex<Option<SystemTime>>>,
    /// The last wait for the other nodes ended because they were there.
    met: Arc<AtomicBool>,
    /// Whether this operation has connected as the victim of a split brain.
    discards: Arc<AtomicBool>,
    /// Where it takes what it has in common with other resources.
    snapshots: Arc<SnapshotCache>,
    /// Whether facts include the holders of the store: this reads `/proc` of every process.
    asks_holders: bool,
    /// The same for processes that keep its disks from being attached.
    asks_disk_holders: bool,
    /// Its facts are for a move, and leave out what would make moving all stores quadratic.
    pub(crate) moves_service: bool,
    /// The data whose other users its facts include.
    pub(crate) takes: Option<users::Data>,
    /// Processes for the containers that the plan stops or starts.
    ahead: Arc<Mutex<Vec<lxc_rs::PreparedCall>>>,
    /// The current action.
    doing: &'static str,
    /// Actions that were started and run in parallel.
    beside: Vec<(Action, TimedCall<step::Performed>)>,
    at_point: Option<AtPoint>,
    /// Who wants the operation, and why.
    reason: Option<String>,
}

/// Called with the name of an action and of a point in it, directly after a change to the system.
#[doc(hidden)]
pub type PointHook = Arc<dyn Fn(&str, &str) + Send + Sync>;

#[derive(Clone)]
struct AtPoint(PointHook);

impl std::fmt::Debug for AtPoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AtPoint")
    }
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
    #[doc(hidden)]
    pub fn new(placement: &Placement, resource: &str, name: &str, helper: &Path) -> Result<Self> {
        let mut one = Self::several(placement, &[resource], name, helper)?;
        Ok(one.remove(0))
    }

    /// The same for several resources. Reads drbd.conf once.
    pub(crate) fn several(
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
        let text = Arc::new(crate::secret::Secret::new(&placement.text));
        let lxcpaths: Arc<[PathBuf]> = placement
            .resources
            .iter()
            .map(|r| r.lxcpath.clone())
            .collect();
        let names: Arc<[String]> = placement.resources.iter().map(|r| r.name.clone()).collect();
        let file = conf::ConfFile::load(&local.drbd_conf);
        let made = resources.iter().map(|resource| {
            let resource = placement.resource(resource)?.clone();
            let state = StateDir::at(&local.state_dir, &resource.name);
            let journal = Journal::in_dir(state.path());
            let conf = conf::NodeConf::placed(&file, &resource, name);
            Ok(Node {
                name: name.to_owned(),
                local: local.clone(),
                resource,
                text: Arc::clone(&text),
                unusable: placement.unusable.clone(),
                names: Arc::clone(&names),
                lxcpaths: Arc::clone(&lxcpaths),
                state,
                journal,
                helper: helper.to_owned(),
                boot_id: boot_id.clone(),
                conf: Arc::new(conf),
                ignores_edit: false,
                drbd: RefCell::new(None),
                open: None,
                lock: Arc::default(),
                own_lock: None,
                abandoned: Arc::default(),
                waits: Arc::default(),
                interrupted: Arc::default(),
                connect_begun: Arc::default(),
                met: Arc::default(),
                discards: Arc::default(),
                snapshots: Arc::default(),
                asks_holders: true,
                moves_service: false,
                takes: None,
                asks_disk_holders: true,
                ahead: Arc::default(),
                doing: "",
                beside: Vec::new(),
                at_point: None,
                reason: None,
            })
        });
        made.collect()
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
            state: self.state.clone(),
            journal: Journal::in_dir(self.state.path()),
            helper: self.helper.clone(),
            boot_id: self.boot_id.clone(),
            conf: Arc::clone(&self.conf),
            ignores_edit: self.ignores_edit,
            drbd: RefCell::new(self.drbd.take()),
            open: self.open.clone(),
            lock: Arc::clone(&self.lock),
            own_lock: self.held_lock(),
            abandoned: Arc::default(),
            waits: Arc::default(),
            interrupted: Arc::clone(&self.interrupted),
            connect_begun: Arc::clone(&self.connect_begun),
            met: Arc::clone(&self.met),
            discards: Arc::clone(&self.discards),
            snapshots: Arc::clone(&self.snapshots),
            asks_holders: self.asks_holders,
            moves_service: self.moves_service,
            takes: self.takes.clone(),
            asks_disk_holders: self.asks_disk_holders,
            ahead: Arc::clone(&self.ahead),
            doing: self.doing,
            beside: Vec::new(),
            at_point: self.at_point.clone(),
            reason: self.reason.clone(),
        }
    }

    /// Takes the lock for an operation, and creates the state directory if needed. Nothing is done
    /// without it.
    ///
    /// It is held until the value is dropped and every step has ended, including steps that
    /// exceeded their deadline. Also removes a [`marker`] that a killed process may have left.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Locked`], [`ErrorKind::State`], [`ErrorKind::Permission`].
    #[doc(hidden)]
    pub fn lock(&self, what: &str) -> Result<Arc<Lock>> {
        StateDir::open(&self.local.state_dir, &self.resource.name)?;
        let lock = Arc::new(Lock::take(self.state.path(), what)?);
        marker::remove_stale_markers(&runtime::resolve(FENCED_DIR), &self.resource.name).map_err(
            |e| {
                Error::io(
                    ErrorKind::State,
                    format!(
                        "{}: cannot be removed",
                        runtime::resolve(FENCED_DIR)
                            .join(&self.resource.name)
                            .display()
                    ),
                    e,
                )
            },
        )?;
        *self.lock.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&lock);
        Ok(lock)
    }

    /// Like [`lock`](Self::lock), but waits for an operation of the agent: nobody can foresee when it starts one.
    pub(crate) fn lock_after_the_agent(&self, what: &str) -> Result<Arc<Lock>> {
        const LONGEST: Duration = Duration::from_secs(30);
        let begun = Instant::now();
        let is_agent =
            || Working::find_lock_holder(self.state.path()).is_some_and(|by| by.is_the_agent());
        loop {
            // The agent may take or release the lock during the attempt.
            let was_agent = is_agent();
            match self.lock(what) {
                Err(e)
                    if e.kind() == ErrorKind::Locked
                        && begun.elapsed() < LONGEST
                        && (was_agent || is_agent()) =>
                {
                    std::thread::sleep(Duration::from_millis(100));
                }
                result => return result,
            }
        }
    }

    fn held_lock(&self) -> Option<Arc<Lock>> {
        let lock = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        self.own_lock.clone().or_else(|| lock.upgrade())
    }

    /// Asks the other nodes, or one of them, whether they wait to take over. Returns the one that
    /// does. Blocks for at most six seconds.
    #[doc(hidden)]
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
    #[doc(hidden)]
    #[must_use]
    pub fn shared_secret(&self, peer: &str) -> Option<crate::secret::Secret> {
        self.conf.secrets.get(peer).cloned()
    }

    /// The other nodes with a replica that are not connected now, according to the kernel.
    pub(crate) fn silent(&self) -> Vec<String> {
        let seen = self.snapshot().ok().flatten();
        let apart = seen.as_ref().map(|drbd| drbd.apart()).unwrap_or_default();
        apart.into_iter().map(str::to_owned).collect()
    }

    /// Whether the last wait for the other nodes ended because they were there.
    pub(crate) fn met(&self) -> bool {
        self.met.load(Ordering::SeqCst)
    }

    /// Cancels operations once `flag` is set: the current step finishes, then the operation is
    /// rolled back.
    #[doc(hidden)]
    pub fn interrupted_by(&mut self, flag: &Arc<AtomicBool>) {
        self.interrupted = Arc::clone(flag);
    }

    /// Shares what it reads with the operations on other resources.
    pub(crate) fn looking_by(&mut self, looks: &Arc<SnapshotCache>) {
        self.snapshots = Arc::clone(looks);
    }

    /// Sets who wants the operation, and why, for the record in the store.
    pub(crate) fn because(&mut self, reason: Option<&str>) {
        self.reason = reason.map(str::to_owned);
    }

    /// Sets whether facts include the holders of the store. Only operations that end a service need
    /// that, and it reads `/proc` of every process.
    #[doc(hidden)]
    pub fn ask_holders(&mut self, ask: bool) {
        self.asks_holders = ask;
    }

    /// For facts that are only shown and not used to attach a disk.
    #[doc(hidden)]
    pub fn only_shows(&mut self) {
        self.asks_disk_holders = false;
    }

    /// Whether its facts show how things are, and no plan that changes anything is made of them.
    fn shows(&self) -> bool {
        !self.asks_holders && !self.asks_disk_holders
    }

    /// Calls `hook` at each [crash point](crate::Action::points), for tests.
    #[doc(hidden)]
    pub fn at_points(&mut self, hook: PointHook) {
        self.at_point = Some(AtPoint(hook));
    }

    /// The only way to change anything: `work` is not started if no caller waits for it any more.
    /// `point` names the moment after it ([`Action::points`]).
    fn change<T>(
        &self,
        point: &'static str,
        work: impl FnOnce() -> T,
    ) -> std::result::Result<T, Failure> {
        self.wanted()?;
        let result = work();
        self.point(point);
        Ok(result)
    }

    /// Like [`Node::change`], for cleaning up, which is no point of its own.
    fn tidy<T>(&self, work: impl FnOnce() -> T) -> std::result::Result<T, Failure> {
        self.wanted()?;
        Ok(work())
    }

    fn point(&self, point: &'static str) {
        if let Some(AtPoint(hook)) = &self.at_point {
            hook(self.doing, point);
        }
    }

    /// An abandoned thread must not start anything.
    fn wanted(&self) -> std::result::Result<(), Failure> {
        if self.abandoned.load(Ordering::SeqCst) {
            return Err(Failure::new(
                FailureKind::Failed,
                "abandoned at its deadline",
            ));
        }
        Ok(())
    }

    /// The resource's placement.
    #[must_use]
    pub fn resource(&self) -> &Resource {
        &self.resource
    }

    /// Gathers everything that a plan is made from. Changes nothing; blocks for at most 90 seconds.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`] when a necessary fact cannot be read.
    pub fn facts(&mut self) -> Result<Facts> {
        Self::facts_of(std::slice::from_mut(self)).remove(0)
    }

    /// [`Node::facts`] of several resources of one placement on one node. Common facts are read
    /// only once.
    pub fn facts_of(nodes: &mut [Node]) -> Vec<Result<Facts>> {
        let Some((first, rest)) = nodes.split_first() else {
            return Vec::new();
        };
        let mut rest: Vec<Node> = rest.iter().map(Node::detached).collect();
        let gathered = first.run_timed(
            "gather facts",
            Limit::of_look(GATHER_TIMEOUT),
            move |node| {
                for other in &mut rest {
                    other.abandoned = Arc::clone(&node.abandoned);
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
        let all = gathered.unwrap_or_else(|e| nodes.iter().map(|_| Err(e.again())).collect());
        for (node, facts) in nodes.iter_mut().zip(&all) {
            let open = facts.as_ref().ok().and_then(|facts| facts.open.as_ref());
            node.open = open.map(|open| open.request.clone());
        }
        all
    }

    /// Reads only the resource's DRBD state, which is cheap enough to poll; `None` if it is down.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`], also while DRBD's module is not loaded.
    pub fn drbd(&self) -> Result<Option<crate::model::facts::Drbd>> {
        self.snapshot()
    }

    /// Like [`Node::drbd`], but reuses a dump that the same [`Cluster`](crate::Cluster) started
    /// after `since`.
    ///
    /// # Errors
    ///
    /// As [`Node::drbd`].
    #[doc(hidden)]
    pub fn drbd_since(&self, since: Instant) -> Result<Option<crate::model::facts::Drbd>> {
        let state = self.state_since(Some(since))?;
        Ok(state.resource(&self.resource.name).map(|r| self.seen(r)))
    }

    /// Nothing is written without the resource's lock.
    fn locked(&self) -> Result<()> {
        if self.held_lock().is_some() {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Locked,
            format!("{}: its lock is not held", self.resource.name),
        )
        .remedy("call `Node::lock` and hold the lock until the operation has ended"))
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
            let lock = node.lock("look").unwrap();
            node.run_timed("look", Limit::of_look(GATHER_TIMEOUT), |_| ())
                .unwrap();
            drop(lock);
        }
    }
}
