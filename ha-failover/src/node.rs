//! The real node: facts from the system, and actions on it.
//!
//! [`Node`] is the real [`World`]. It uses `drbd-nl` for DRBD, `lxc-rs` for liblxc, `btrfs-ops` for Btrfs, and
//! `node-ops` for the host. The only programs that it starts are `mkfs.btrfs`, once, and the placement's fence agent.

mod act;
mod adjust;
mod apart;
pub(crate) mod armed;
mod backing;
pub(crate) mod cib;
mod conf;
pub mod confirmation;
mod containers;
pub(crate) mod counters;
mod disk_identity;
mod drbd;
mod figures;
mod file_limit;
mod gather;
mod glance;
mod look;
pub mod managers;
mod mounts;
mod quiet;
pub mod silence;
mod snapshots;
mod step;
mod teardown;
mod unplaced;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use drbd_nl::Drbd;

use crate::base::error::{Error, ErrorKind, Result};
use crate::exec::journal::{self, Journal, Past, Record};
use crate::exec::world::{Done, Failure, FailureKind, World};
use crate::model::action::Action;
use crate::model::evidence::FenceEvidence;
use crate::model::facts::Facts;
use crate::model::ownership;
use crate::model::plan::Plan;
use crate::model::request::Armed;
use crate::placement::{self, Local, Placement, Resource};
use crate::state::ledger::{Ledger, StateDir, read_json, write_json};
use crate::state::lock::Lock;
use crate::state::marker::{self, Marker};

pub use crate::base::clock::wall_clock;
pub(crate) use apart::LATE;
use apart::{Apart, GRACE, Limit, Waits};
pub use containers::{NewContainer, Trouble};
pub(crate) use figures::Inside;
pub use file_limit::allow_files;
pub use glance::Glance;
pub(crate) use look::Looks;
pub use snapshots::{SpaceReport, SpaceRow, snapshot_names};

const TIMINGS: &str = "timings.json";

/// Where a takeover sets its [`marker`] for the kernel's fence-peer handler.
pub const FENCED_DIR: &str = runtime_path!("fenced");

/// Where the kernel's split-brain handler writes its reports; deleted at the next boot, and when the nodes are
/// connected again.
pub const SPLIT_BRAIN_DIR: &str = runtime_path!("split-brain");

/// Where the kernel's handler writes when a resync to this node ended; deleted at the next boot, and when another
/// resync to it starts.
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
    state: StateDir,
    journal: Journal,
    helper: PathBuf,
    boot_id: String,
    conf: Arc<conf::NodeConf>,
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
    /// The operation was asked to end.
    interrupted: Arc<AtomicBool>,
    /// When the last connection attempt was started: an earlier split-brain report is not about it.
    connect_begun: Arc<Mutex<Option<SystemTime>>>,
    /// The last wait for the other nodes ended because they were there.
    met: Arc<AtomicBool>,
    /// Where it takes what it has in common with other resources.
    looks: Arc<Looks>,
    /// Whether facts include the holders of the store: this reads `/proc` of every process.
    asks_holders: bool,
    /// The same for processes that keep its disks from being attached.
    asks_disk_holders: bool,
    /// Processes for the containers that the plan stops or starts.
    ahead: Arc<Mutex<Vec<lxc_rs::Ahead>>>,
    /// The current action.
    doing: &'static str,
    /// Actions that were started and run in parallel.
    beside: Vec<(Action, Apart<step::Performed>)>,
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
const LOOK: Duration = Duration::from_secs(90);

impl Node {
    /// Creates the view of `resource` from this node, which is called `name`.
    ///
    /// `helper` is the program for the kernel's handlers if the placement names none. Reads drbd.conf; problems in it
    /// become findings.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::UnknownResource`] when the placement has no such resource; [`ErrorKind::Observe`] when the kernel's
    /// boot id cannot be read.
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
        let names: Arc<[String]> = placement.resources.iter().map(|r| r.name.clone()).collect();
        let file = conf::ConfFile::load(&local.drbd_conf);
        let made = resources.iter().map(|resource| {
            let resource = placement.resource(resource)?.clone();
            let state = StateDir::at(&local.state_dir, &resource.name);
            let journal = Journal::in_dir(state.path());
            let placed = conf::Other::placed(&resource, name);
            let conf = conf::NodeConf::of(&file, &resource.name, name, &placed);
            Ok(Node {
                name: name.to_owned(),
                local: local.clone(),
                resource,
                text: Arc::clone(&text),
                unusable: placement.unusable.clone(),
                names: Arc::clone(&names),
                state,
                journal,
                helper: helper.to_owned(),
                boot_id: boot_id.clone(),
                conf: Arc::new(conf),
                drbd: RefCell::new(None),
                open: None,
                lock: Arc::default(),
                own_lock: None,
                abandoned: Arc::default(),
                waits: Arc::default(),
                interrupted: Arc::default(),
                connect_begun: Arc::default(),
                met: Arc::default(),
                looks: Arc::default(),
                asks_holders: true,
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
            state: self.state.clone(),
            journal: Journal::in_dir(self.state.path()),
            helper: self.helper.clone(),
            boot_id: self.boot_id.clone(),
            conf: Arc::clone(&self.conf),
            drbd: RefCell::new(self.drbd.take()),
            open: self.open.clone(),
            lock: Arc::clone(&self.lock),
            own_lock: self.held_lock(),
            abandoned: Arc::default(),
            waits: Arc::default(),
            interrupted: Arc::clone(&self.interrupted),
            connect_begun: Arc::clone(&self.connect_begun),
            met: Arc::clone(&self.met),
            looks: Arc::clone(&self.looks),
            asks_holders: self.asks_holders,
            asks_disk_holders: self.asks_disk_holders,
            ahead: Arc::clone(&self.ahead),
            doing: self.doing,
            beside: Vec::new(),
            at_point: self.at_point.clone(),
            reason: self.reason.clone(),
        }
    }

    /// Takes the lock for an operation, and creates the state directory if needed. Nothing is done without it.
    ///
    /// It is held until the value is dropped and every step has ended, including steps that exceeded their deadline.
    /// Also removes a [`marker`] that a killed process may have left.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Locked`], [`ErrorKind::State`], [`ErrorKind::Permission`].
    pub fn lock(&self, what: &str) -> Result<Arc<Lock>> {
        StateDir::open(&self.local.state_dir, &self.resource.name)?;
        let lock = Arc::new(Lock::take(self.state.path(), what)?);
        marker::clear(Path::new(FENCED_DIR), &self.resource.name).map_err(|e| {
            Error::io(
                ErrorKind::State,
                format!("{FENCED_DIR}/{}: cannot be removed", self.resource.name),
                e,
            )
        })?;
        *self.lock.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&lock);
        Ok(lock)
    }

    fn held_lock(&self) -> Option<Arc<Lock>> {
        let lock = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        self.own_lock.clone().or_else(|| lock.upgrade())
    }

    /// Asks the other nodes, or one of them, whether they wait to take over. Returns the one that does. Blocks for at
    /// most six seconds.
    #[must_use]
    pub fn peer_armed(&self, node: Option<&str>) -> (Armed, Option<String>) {
        let mut paths = self.paths();
        paths.retain(|p| node.is_none_or(|node| p.node == node));
        let ends: Vec<_> = paths.iter().map(|p| (p.ours, p.theirs)).collect();
        match armed::ask(&ends, &self.resource.name) {
            Ok(at) => (Armed::Yes, paths.get(at).map(|p| p.node.clone())),
            Err(why) => (Armed::No(why), None),
        }
    }

    /// The other nodes with a copy of the data that are not connected now, according to the kernel.
    pub(crate) fn silent(&self) -> Vec<String> {
        let seen = self.snapshot().ok().flatten();
        let apart = seen.as_ref().map(|drbd| drbd.apart()).unwrap_or_default();
        apart.into_iter().map(str::to_owned).collect()
    }

    /// Whether the last wait for the other nodes ended because they were there.
    pub(crate) fn met(&self) -> bool {
        self.met.load(Ordering::SeqCst)
    }

    /// Ends operations early once `flag` is set: the running step ends, then the steps before it are undone.
    pub fn interrupted_by(&mut self, flag: &Arc<AtomicBool>) {
        self.interrupted = Arc::clone(flag);
    }

    /// Shares what it reads with the operations on other resources.
    pub(crate) fn looking_by(&mut self, looks: &Arc<Looks>) {
        self.looks = Arc::clone(looks);
    }

    /// Sets who wants the operation, and why, for the record in the store.
    pub(crate) fn because(&mut self, reason: Option<&str>) {
        self.reason = reason.map(str::to_owned);
    }

    /// Sets whether facts include the holders of the store. Only operations that end a service need that, and it reads
    /// `/proc` of every process.
    pub fn ask_holders(&mut self, ask: bool) {
        self.asks_holders = ask;
    }

    /// For facts that are only shown and not used to attach a disk.
    pub(crate) fn only_shows(&mut self) {
        self.asks_disk_holders = false;
    }

    /// Whether its facts show how things are, and no plan that changes anything is made of them.
    fn shows(&self) -> bool {
        !self.asks_holders && !self.asks_disk_holders
    }

    /// Calls `hook` at each point inside an action ([`Action::points`]), to test crashes.
    #[doc(hidden)]
    pub fn at_points(&mut self, hook: PointHook) {
        self.at_point = Some(AtPoint(hook));
    }

    /// The only way to change anything: `work` is not started if no caller waits for it any more. `point` names the
    /// moment after it ([`Action::points`]).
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
                "given up at its deadline",
            ));
        }
        Ok(())
    }

    /// Sets the marker of a takeover, for as long as this process waits for the step.
    fn mark(
        &self,
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> std::result::Result<marker::Held, Failure> {
        let dir = Path::new(FENCED_DIR);
        let failed = |why: String| {
            Failure::new(
                FailureKind::Failed,
                format!(
                    "{FENCED_DIR}/{}: the marker of the takeover cannot be set: {why}",
                    self.resource.name
                ),
            )
        };
        let paths = self.paths();
        let addresses = |node: &str| {
            let placed = self.resource.nodes.get(node).map(|n| n.address);
            let theirs = paths.iter().filter(|p| p.node == node);
            theirs.map(|p| p.theirs.ip()).chain(placed).collect()
        };
        let off = evidence.iter().map(FenceEvidence::node);
        let off = off.map(|node| (node.to_owned(), addresses(node))).collect();
        let proofs: Vec<_> = evidence.iter().map(ToString::to_string).collect();
        let limit = deadline.saturating_add(GRACE + LATE);
        let now = marker::since_boot().map_err(|e| failed(e.to_string()))?;
        let marker = Marker {
            resource: self.resource.name.clone(),
            off,
            only_peer: matches!(self.dialect(), Ok(drbd_nl::Dialect::V84)),
            epoch: self.state.ledger().map_err(|e| failed(e.chain()))?.epoch,
            ledger: self.state.ledger_path(),
            boot_id: self.boot_id.clone(),
            until_ms: now.saturating_add(u64::try_from(limit.as_millis()).unwrap_or(u64::MAX)),
            pid: std::process::id(),
            evidence: proofs.join("; "),
        };
        marker.set(dir).map_err(|e| failed(e.to_string()))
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

    /// [`Node::facts`] of several resources of one placement on one node. Common facts are read only once.
    pub fn facts_of(nodes: &mut [Node]) -> Vec<Result<Facts>> {
        let Some((first, rest)) = nodes.split_first() else {
            return Vec::new();
        };
        let mut rest: Vec<Node> = rest.iter().map(Node::detached).collect();
        let gathered = first.apart("look at the system", Limit::of_look(LOOK), move |node| {
            for other in &mut rest {
                other.abandoned = Arc::clone(&node.abandoned);
            }
            let all: Vec<&Node> = [&*node].into_iter().chain(&rest).collect();
            gather::all(&all)
        });
        let gathered = gathered.unwrap_or_else(|hangs| {
            let error = Error::new(ErrorKind::Observe, hangs.message);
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

    /// The resource in the kernel now; `None` when it is not configured. Looks at nothing else, for those who look often.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`], also while DRBD's module is not loaded.
    pub fn drbd(&self) -> Result<Option<crate::model::facts::Drbd>> {
        self.snapshot()
    }

    /// [`Node::drbd`] at some time after `since`. The kernel tells of all resources at once, so what another node of the same
    /// [`Cluster`](crate::Cluster) has begun to read after that time is not read again.
    ///
    /// # Errors
    ///
    /// As [`Node::drbd`].
    pub fn drbd_since(&self, since: Instant) -> Result<Option<crate::model::facts::Drbd>> {
        let state = self.state_since(Some(since))?;
        Ok(state.resource(&self.resource.name).map(|r| self.seen(r)))
    }

    /// Records what facts say about the local data and its owner, if that is new.
    ///
    /// To be called when an operation starts, with the lock held.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`]; [`ErrorKind::Locked`] without the lock.
    pub fn note(&self, facts: &Facts) -> Result<()> {
        self.locked()?;
        if self.unusable.is_none() {
            // Only needed when the file is broken or missing, so an error is ignored. If the placement file is deleted,
            // the name of the state directory is lost with it; therefore the usual directory has a copy as well.
            let _ = placement::keep(self.text.expose(), self.state.path());
            let usual = Local::default().state_dir;
            if usual != self.local.state_dir
                && let Ok(usual) = StateDir::open(&usual, &self.resource.name)
            {
                let _ = placement::keep(self.text.expose(), usual.path());
            }
        }
        let nowhere = facts.ledger.handed_back || facts.ledger_unseen();
        let Some(drbd) = facts.drbd.as_ref().filter(|_| !nowhere) else {
            return Ok(());
        };
        if drbd.connected() {
            for word in self.split_brain_words() {
                // It may not exist.
                let _ = std::fs::remove_file(word);
            }
        }
        let mut ledger = self.state.ledger()?;
        let before = ledger.clone();
        self.note_backing(facts, &mut ledger);
        self.resource.has(&self.name)?;
        ownership::seen(&mut ledger, drbd, &self.name, &self.boot_id, &self.wall());
        if ledger != before {
            self.state.write_ledger(&ledger)?;
        }
        Ok(())
    }

    /// Where this node keeps what it knows of the resource.
    pub(crate) fn state_path(&self) -> &Path {
        self.state.path()
    }

    /// Records that this node's data may miss acknowledged writes, until DRBD shows that it is current again. `by`: the
    /// record that says so; without one it is only not known any more.
    pub(crate) fn note_outdated(&self, by: Option<&str>) -> Result<()> {
        self.locked()?;
        for word in self.words(CURRENT_DIR) {
            match std::fs::remove_file(&word) {
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                    let message = format!("{} cannot be removed", word.display());
                    return Err(Error::io(ErrorKind::State, message, e));
                }
                _ => {}
            }
        }
        let mut ledger = self.state.ledger()?;
        ledger.current = None;
        ledger.outdated = by.map(str::to_owned);
        self.state.write_ledger(&ledger)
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
        .remedy("take it by `Node::lock` and keep it until the operation has ended"))
    }

    /// The names that the handler may have used: DRBD 8.4 names the minor, 9 the resource.
    fn split_brain_words(&self) -> Vec<PathBuf> {
        self.words(SPLIT_BRAIN_DIR)
    }

    /// Deletes the record of when a resync to this node ended: other tools may have run the resource since, or this
    /// node may have been without it, so nothing shows whether its data is still up to date.
    fn forget_resync(&self) -> std::result::Result<(), Failure> {
        self.tidy(|| {
            for word in self.words(CURRENT_DIR) {
                // It may not exist.
                let _ = std::fs::remove_file(word);
            }
        })
    }

    fn words(&self, dir: &str) -> Vec<PathBuf> {
        let dir = Path::new(dir);
        let minors = self.conf.facts.volumes.values();
        minors
            .map(|v| dir.join(format!("minor-{}", v.minor)))
            .chain([dir.join(&self.resource.name)])
            .collect()
    }

    /// This node's ledger.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`].
    pub fn ledger(&self) -> Result<Ledger> {
        self.state.ledger()
    }

    /// Earlier operations in this node's journal, oldest first.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`].
    pub fn history(&self) -> Result<Vec<Past>> {
        Ok(journal::history(&self.journal.read()?.records))
    }

    /// A number that changes with each record of the journal.
    pub(crate) fn journal_length(&self) -> u64 {
        self.journal.length()
    }

    /// Stores how long steps took, for predictions in later plans. Not durable.
    pub fn keep_timings(&self, timings: &[(String, u64)]) {
        let mut all = self.timings();
        all.extend(timings.iter().cloned());
        // A missing prediction is not an error.
        let _ = write_json(&self.state.path().join(TIMINGS), &all);
    }

    fn timings(&self) -> BTreeMap<String, u64> {
        read_json(&self.state.path().join(TIMINGS))
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// The device of the store: from the kernel while the resource runs, else from drbd.conf.
    fn device(&self) -> PathBuf {
        let seen = self.state_of_drbd().ok();
        self.device_in(seen.as_deref())
    }

    /// [`Node::device`] for those who ask often whether it is mounted. A volume keeps its minor, so a recent reading that has
    /// one will do.
    fn recent_device(&self) -> PathBuf {
        let since = Instant::now().checked_sub(Duration::from_secs(1));
        let recent = self.state_since(since).ok();
        let seen = recent
            .as_ref()
            .and_then(|state| state.resource(&self.resource.name));
        if recent.is_none()
            || seen.is_some_and(|r| self.seen(r).device(self.resource.volume).is_some())
        {
            self.device_in(recent.as_deref())
        } else {
            self.device()
        }
    }

    fn device_by(&self, look: &look::Look) -> PathBuf {
        self.device_in(look.drbd.as_deref())
    }

    fn device_in(&self, state: Option<&drbd_nl::State>) -> PathBuf {
        let seen = state.and_then(|s| s.resource(&self.resource.name));
        let seen = seen.map(|r| drbd::facts(r, &self.conf.others));
        let running = seen.and_then(|drbd| drbd.device(self.resource.volume));
        match self.conf.facts.volumes.get(&self.resource.volume) {
            Some(volume) => conf::device_node(volume, running),
            None => running.unwrap_or_default(),
        }
    }

    /// The endpoints of the connections to the other nodes: from drbd.conf, or from the kernel if that has none.
    fn paths(&self) -> Vec<conf::Ends> {
        if !self.conf.paths.is_empty() {
            return self.conf.paths.clone();
        }
        let Ok(state) = self.with_drbd(|drbd| drbd.snapshot(step::LEAST)) else {
            return Vec::new();
        };
        let connections = state.resource(&self.resource.name).into_iter();
        let others = &self.conf.others;
        connections
            .flat_map(|r| &r.connections)
            .flat_map(|c| {
                let known = others.iter().find(|o| others.len() == 1 || o.is_at(c));
                let node = known.map(|o| o.name.clone()).unwrap_or_default();
                c.paths.iter().filter_map(move |path| {
                    Some(conf::Ends {
                        node: node.clone(),
                        ours: path.addresses.local.socket_addr()?,
                        theirs: path.addresses.remote.socket_addr()?,
                    })
                })
            })
            .collect()
    }
}

impl World for Node {
    fn facts(&mut self) -> Result<Facts> {
        Node::facts(self)
    }

    fn perform(
        &mut self,
        action: &Action,
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> std::result::Result<Done, Failure> {
        self.locked()
            .map_err(|e| Failure::new(FailureKind::Failed, e.chain()))?;
        self.doing = action.name();
        // Set and removed by this process, not by the thread, which may have to be abandoned.
        let promotes = !matches!(action, Action::ResumeIo { .. });
        let marked = if promotes && action.needs_evidence() {
            Some(self.mark(evidence, deadline)?)
        } else {
            None
        };
        if marked.is_some() {
            self.point("marked");
        }
        let again = evidence.iter().map(FenceEvidence::again);
        let (task, evidence) = (action.clone(), again.collect::<Vec<_>>());
        let result = self.apart(&action.to_string(), Limit::of_step(deadline), move |node| {
            node.act(&task, &evidence, deadline)
        });
        drop(marked);
        result?
    }

    fn perform_beside(
        &mut self,
        action: &Action,
        deadline: Duration,
    ) -> Option<std::result::Result<Done, Failure>> {
        let known = self.beside.iter().position(|(a, _)| a == action);
        let at = known.unwrap_or(self.beside.len());
        if known.is_none() {
            let begun = self
                .locked()
                .map_err(|e| Failure::new(FailureKind::Failed, e.chain()));
            self.doing = action.name();
            let task = action.clone();
            let begun = begun.and_then(|()| {
                self.begin_apart(&action.to_string(), Limit::of_step(deadline), move |node| {
                    node.act(&task, &[], deadline)
                })
            });
            match begun {
                Ok(begun) => self.beside.push((action.clone(), begun)),
                Err(failure) => return Some(Err(failure)),
            }
            // Another step may have ended while this thread waited for something else: all are asked before a rest.
            thread::current().unpark();
        }
        let ended = self.beside[at].1.ended(Duration::ZERO)?;
        self.beside.swap_remove(at);
        Some(ended.and_then(|(result, drbd)| {
            let mut ours = self.drbd.borrow_mut();
            *ours = ours.take().or(drbd);
            result
        }))
    }

    fn make_ready(&mut self, plan: &Plan) {
        self.begin_ahead(plan);
    }

    fn rest(&self) {
        // The end of any of them wakes it. Only a deadline or a panic is noticed this late.
        thread::park_timeout(Duration::from_millis(500));
    }

    fn journal(&mut self, record: &Record) -> Result<()> {
        self.locked()?;
        self.journal.append(record)
    }

    fn interrupted(&self) -> bool {
        self.interrupted.load(Ordering::SeqCst)
    }

    fn now(&self) -> Duration {
        let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_MONOTONIC)
            .expect("this clock exists on every Linux");
        Duration::from(now)
    }

    fn wall(&self) -> String {
        wall_clock()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// A thread that has answered holds nothing any more: the next operation of the same process may start.
    #[test]
    fn the_lock_is_free_once_the_answer_is_there() {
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
            node.apart("look", Limit::of_look(LOOK), |_| ()).unwrap();
            drop(lock);
        }
    }
}
