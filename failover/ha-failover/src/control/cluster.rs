//! This node's view of the cluster: the starting point of all operations.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use super::backend::{self, Backend};
use super::machine::Machine;
use super::peer::session::Session;
use super::peer::ssh::{COMMAND, Ssh, guest_of};
use super::peer::transport::Peer;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::evidence::Fencer;
use ha_core::model::facts::Facts;
use ha_core::placement::{ContainerSpec, Placement, Resource, is_plain_name};
use ha_node::child::Guard;
use ha_node::node::Caller;
use ha_node::node::{Node, PointHook, SnapshotCache};
use ha_node::state::ledger::StateDir;

/// The program for DRBD's handlers, where the packages install it.
pub const HELPER: &str = "/usr/lib/ha-failover/drbd-helper";

/// This node's view of the cluster: the starting point of all operations.
#[derive(Clone)]
pub struct Cluster {
    /// Shared, because each store and each of its operations has a clone.
    pub(crate) placement: Arc<Placement>,
    pub(crate) path: PathBuf,
    pub(crate) name: String,
    pub(crate) helper: PathBuf,
    pub(crate) fencer: Option<Arc<Mutex<dyn Fencer + Send>>>,
    pub(crate) guard: Guard,
    pub(crate) reason: Option<String>,
    pub(crate) for_agent: bool,
    snapshots: Arc<SnapshotCache>,
    pub(crate) at_points: Option<PointHook>,
    pub(crate) rehearser: Option<Arc<dyn Fn() + Send + Sync>>,
    transport: Option<Arc<Transport>>,
    /// The program that ssh runs on the peers, if it is not `failover`.
    pub(crate) peer_program: Option<String>,
    pub(crate) machine: Arc<dyn Machine>,
}

/// Returns the [`Peer`] for a node name.
type Transport = dyn Fn(&str) -> Box<dyn Peer> + Send + Sync;

/// Cancels an operation from any thread. See [`Cluster::cancellable`].
#[derive(Clone, Debug)]
pub struct CancelHandle(Arc<AtomicBool>);

impl CancelHandle {
    /// Requests cancellation and returns at once. The running step finishes, then the operation
    /// rolls back. A switchover whose target has begun to take over runs to completion.
    pub fn cancel(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    /// Whether cancellation was requested.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("path", &self.path)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl Cluster {
    /// Reads the placement file. This node is the one with the host's name, compared as in DRBD 9: ignoring case, and
    /// ignoring a domain that only one of the two has.
    ///
    /// # Errors
    ///
    /// Those of [`Placement::load`]; [`ErrorKind::Observe`] when the host has no readable name.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_failover::Cluster;
    ///
    /// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
    /// for resource in &cluster.placement().resources {
    ///     println!("{} has {} at {}", cluster.name(), resource.name, resource.mount.display());
    /// }
    /// # Ok::<(), ha_failover::Error>(())
    /// ```
    #[doc(alias = "failover --placement")]
    pub fn load(path: impl AsRef<Path>) -> Result<Self> {
        let path = path.as_ref();
        Self::on_this_host(Placement::load(path)?, path)
    }

    /// Like [`Cluster::load`], but falls back to the last good placement
    /// ([`Placement::load_or_last`]). Use it only to inspect or stop `resource`, or all resources.
    ///
    /// # Errors
    ///
    /// As for [`Cluster::load`], if no placement was used before either.
    pub fn load_to_stop(path: impl AsRef<Path>, resource: Option<&str>) -> Result<Self> {
        let path = path.as_ref();
        Self::on_this_host(Placement::load_or_last(path, resource)?, path)
    }

    /// Like [`Cluster::load_to_stop`], but falls back to the placement with which this node last ran the DRBD resource,
    /// even if that came from another file. For a cluster manager, which fences the node if a stop fails after its `path`
    /// parameter was changed to a wrong one.
    ///
    /// # Errors
    ///
    /// As [`Cluster::load`], if the resource has never run here.
    pub fn load_to_stop_resource(path: impl AsRef<Path>, resource: &str) -> Result<Self> {
        let path = path.as_ref();
        Self::on_this_host(Placement::load_or_last_of(path, resource)?, path)
    }

    fn on_this_host(placement: Placement, path: &Path) -> Result<Self> {
        Ok(Cluster {
            path: std::path::absolute(path).unwrap_or_else(|_| path.to_owned()),
            ..Self::new(placement, &host_name()?)
        })
    }

    /// Creates the view of the node called `node` from a placement in memory. Reads no file.
    ///
    /// The nodes still need the installed programs, and the peers a placement file
    /// ([`Placement::to_toml`]). [`Cluster::embedded`] needs neither.
    ///
    /// # Examples
    ///
    /// ```
    /// use ha_failover::{Cluster, Placement};
    ///
    /// let text = r#"
    ///     version = 2
    ///     [[resource]]
    ///     name = "r0"
    ///     mount = "/srv/store1"
    ///     lxcpath = "/srv/store1/containers"
    ///     node = [{ name = "a", address = "192.0.2.1" }, { name = "b", address = "192.0.2.2" }]
    /// "#;
    /// let cluster = Cluster::new(Placement::parse(text, "inventory")?, "b");
    /// assert_eq!(cluster.name(), "b");
    /// # Ok::<(), ha_failover::Error>(())
    /// ```
    #[must_use]
    pub fn new(placement: Placement, node: &str) -> Self {
        let name = placement.resources.iter().find_map(|r| r.spelled(node));
        Cluster {
            name: name.unwrap_or(node).to_owned(),
            placement: Arc::new(placement),
            path: PathBuf::new(),
            helper: HELPER.into(),
            fencer: None,
            guard: Guard::default(),
            reason: None,
            for_agent: false,
            snapshots: Arc::default(),
            at_points: None,
            rehearser: None,
            transport: None,
            peer_program: None,
            machine: Arc::new(crate::host::Host),
        }
    }

    /// Whether the placement came from a file.
    pub(crate) fn has_file(&self) -> bool {
        !self.path.as_os_str().is_empty()
    }

    /// Reads the placement again, as [`Cluster::load_to_stop`] does. Without a usable one it keeps its own, and notes why.
    pub(crate) fn reload(&mut self, resource: Option<&str>) {
        if !self.has_file() {
            return;
        }
        match Placement::load_or_last(&self.path, resource) {
            Ok(placement) if placement == *self.placement => {}
            // A look depends on the placement, so it is not shared with clones that have the old one.
            Ok(placement) => (self.placement, self.snapshots) = (placement.into(), Arc::default()),
            Err(e) => Arc::make_mut(&mut self.placement).unusable = Some(e.chain()),
        }
    }

    /// Sets this node's name in the placement, if it differs from the host's name.
    #[must_use]
    pub fn with_node_name(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    /// Sets the program for DRBD's handlers, if the placement does not name it and it is not at [`HELPER`].
    #[must_use]
    pub fn with_helper(mut self, helper: &Path) -> Self {
        helper.clone_into(&mut self.helper);
        self
    }

    /// Uses this fencer instead of the placement's fence agent.
    #[must_use]
    pub fn with_fencer(mut self, fencer: impl Fencer + Send + 'static) -> Self {
        self.fencer = Some(Arc::new(Mutex::new(fencer)));
        self
    }

    /// Sets the reason that is written to the operation journal and the store's owner record.
    #[must_use]
    pub fn with_reason(mut self, reason: Option<String>) -> Self {
        self.reason = reason.as_deref().map(ha_core::one_line::one_line);
        self
    }

    /// Marks operations as the agent's own, which exempts them from the
    /// [`Code::AgentDecides`](crate::Code::AgentDecides) check.
    #[must_use]
    pub fn for_agent(mut self) -> Self {
        self.for_agent = true;
        self
    }

    /// Adds a guest container that is in the resource's store but not in the placement. Operations
    /// on this `Cluster` stop and start it, also on the peer during a switchover. Nothing about it
    /// is stored.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::UnknownResource`]; [`ErrorKind::Usage`] if the name is invalid or already in
    /// the placement.
    pub fn hosting(mut self, resource: &str, guest: &str) -> Result<Self> {
        let placed = &self.placement.resource(resource)?.containers;
        if placed.iter().any(|c| c.name == guest) || !is_plain_name(guest) {
            let text = format!("container name `{guest}` is invalid or already used in {resource}");
            return Err(Error::new(ErrorKind::Usage, text).remedy("choose another name"));
        }
        let mut resources = Arc::make_mut(&mut self.placement).resources.iter_mut();
        if let Some(hosts) = resources.find(|r| r.name == resource) {
            hosts.containers.push(ContainerSpec::guest(guest));
        }
        Ok(self)
    }

    /// Connects operations to the supervising process of [`in_child`](crate::operate::in_child),
    /// which enforces their deadlines and forwards signals.
    #[must_use]
    pub fn guarded(mut self, guard: &Guard) -> Self {
        self.guard = guard.clone();
        self
    }

    /// The flag that cancels the operations of this cluster and all its clones. To cancel only one,
    /// use [`Cluster::cancellable`].
    #[must_use]
    pub fn interrupted(&self) -> &Arc<AtomicBool> {
        self.guard.interrupted()
    }

    /// Returns a copy for one operation, and the handle that cancels it.
    ///
    /// The copy has its own [`interrupted`](Cluster::interrupted) flag, so cancelling either cluster
    /// does not affect the other. Once cancelled, it stays cancelled.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[cfg(feature = "testing")] {
    /// use ha_failover::{Event, Request, exit, operate, sim::Simulator};
    ///
    /// let sim = Simulator::example();
    /// let (cluster, handle) = sim.cluster("node2")?.cancellable();
    /// let worker = std::thread::spawn(move || {
    ///     operate::run(&cluster, "r0", &Request::handover(None), &mut |_: &Event| {})
    /// });
    /// handle.cancel();
    /// assert_eq!(worker.join().unwrap()?.outcome.exit(), exit::UNDONE);
    /// # }
    /// # Ok::<(), ha_failover::Error>(())
    /// ```
    #[must_use]
    pub fn cancellable(&self) -> (Cluster, CancelHandle) {
        let mut cluster = self.clone();
        cluster.guard = self.guard.apart();
        let handle = CancelHandle(Arc::clone(cluster.interrupted()));
        (cluster, handle)
    }

    /// Reaches other nodes through `transport` instead of ssh. It is called with a node name for
    /// each connection, and the far end must run [`serve_peer`](crate::operate::serve_peer).
    ///
    /// The transport must authenticate both ends: a peer can request a switchover.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[cfg(feature = "testing")] {
    /// use ha_failover::{Cluster, Error, ErrorKind, Event, operate, peer, sim::Simulator};
    ///
    /// let sim = Simulator::example();
    ///
    /// struct Pipe(Cluster);
    ///
    /// impl peer::Peer for Pipe {
    ///     fn node(&self) -> &str {
    ///         self.0.name()
    ///     }
    ///
    ///     fn connect(&self) -> Result<peer::Line, Error> {
    ///         let failed = |e| Error::new(ErrorKind::Peer, "cannot create a pipe").caused_by(e);
    ///         let (requests, to) = std::io::pipe().map_err(failed)?;
    ///         let (from, replies) = std::io::pipe().map_err(failed)?;
    ///         let server = self.0.clone();
    ///         std::thread::spawn(move || operate::serve_peer(&server, requests, replies));
    ///         Ok(peer::Line::new(from, to))
    ///     }
    /// }
    ///
    /// let node2 = sim.cluster("node2")?;
    /// let node1 = sim.cluster("node1")?.with_transport(move |_name| Pipe(node2.clone()));
    /// operate::switch(&node1, "r0", None, &mut |_: &Event| {})?.done()?;
    /// assert_eq!(sim.active_nodes("r0")?, ["node2"]);
    /// # }
    /// # Ok::<(), ha_failover::Error>(())
    /// ```
    #[must_use]
    pub fn with_transport<P: Peer + 'static>(
        mut self,
        transport: impl Fn(&str) -> P + Send + Sync + 'static,
    ) -> Self {
        self.transport = Some(Arc::new(move |node: &str| {
            Box::new(transport(node)) as Box<dyn Peer>
        }));
        self
    }

    /// Has status queries call `start` when a rehearsal is due. It must not wait, but have
    /// [`rehearse`](crate::preflight::rehearse) run in the background. Without it, only
    /// [`setup::check`](crate::setup::check) rehearses.
    #[must_use]
    pub fn with_rehearsals(mut self, start: impl Fn() + Send + Sync + 'static) -> Self {
        self.rehearser = Some(Arc::new(start));
        self
    }

    /// Finds this node by its replication address or its records if the host's name is no longer in the placement, so
    /// that what it runs can be stopped.
    #[must_use]
    pub fn after_renaming(self) -> Self {
        let resources = &self.placement.resources;
        if resources.iter().any(|r| r.nodes.contains_key(&self.name)) {
            return self;
        }
        let links = node_ops::links::list().unwrap_or_default();
        let is_here = |ip| {
            links
                .iter()
                .flat_map(|l| &l.addresses)
                .any(|a| a.address() == ip)
        };
        let former = resources.iter().find_map(|resource| {
            let state = StateDir::at(&self.placement.local.state_dir, &resource.name);
            let ledger = state
                .path()
                .is_dir()
                .then(|| state.ledger().unwrap_or_default())?;
            let by_address = resource
                .nodes
                .iter()
                .find(|(_, node)| is_here(node.address));
            let by_record = || match (ledger.serving, ledger.owner) {
                (true, owner) => owner,
                (false, owner) => resource
                    .nodes
                    .keys()
                    .find(|node| Some(*node) != owner.as_ref())
                    .cloned(),
            };
            by_address.map(|(name, _)| name.clone()).or_else(by_record)
        });
        match former {
            Some(name) => self.with_node_name(&name),
            None => self,
        }
    }

    /// Calls `hook` at each point inside an action, to test crashes.
    #[must_use]
    pub fn at_points(mut self, hook: PointHook) -> Self {
        self.at_points = Some(hook);
        self
    }

    /// The placement.
    #[must_use]
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// The path of the placement file; empty for a cluster from [`Cluster::new`].
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// This node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Fails on a simulated cluster, which must not touch the host.
    pub(crate) fn require_host(&self, what: &str) -> Result<()> {
        self.machine.require_host(what)
    }

    pub(crate) fn backend(&self, resource: &str) -> Result<Box<dyn Backend>> {
        Ok(self.backends(&[resource])?.remove(0))
    }

    pub(crate) fn backends(&self, resources: &[&str]) -> Result<Vec<Box<dyn Backend>>> {
        self.machine.backends(self, resources)
    }

    /// Gathers facts for display. `holders` includes the processes that use each store.
    pub(crate) fn observe(&self, resources: &[&str], holders: bool) -> Result<Vec<Result<Facts>>> {
        let mut backends = self.backends(resources)?;
        for node in backends.iter_mut().filter_map(|backend| backend.host()) {
            node.ask_holders(holders);
            node.only_shows();
        }
        Ok(backend::facts_of(&mut backends))
    }

    /// Starts maintenance of this node, or ends it if there is no reason.
    pub(crate) fn set_maintenance(&self, reason: Option<&str>) -> Result<()> {
        self.machine.set_maintenance(self, reason)
    }

    /// Whether a transport to `node` is configured.
    pub(crate) fn reaches(&self, resource: &Resource, node: &str) -> bool {
        let reaches_all = self.transport.is_some() || self.peer_program.is_some();
        resource
            .nodes
            .get(node)
            .is_some_and(|n| reaches_all || n.ssh.is_some())
    }

    pub(crate) fn connect(&self, resource: &Resource, node: &str) -> Result<Session> {
        let Some(transport) = &self.transport else {
            let program = self.peer_program.as_deref().unwrap_or(COMMAND[0]);
            return Session::open(&Ssh::to(resource, node).running(program));
        };
        let peer = transport(node);
        Session::open_with_guest(&*peer, guest_of(resource).or_else(|| peer.guest()))
    }

    /// Runs `query` in parallel on each peer of `resources` to which a transport is configured.
    pub(crate) fn query_peers<'a, T: Send>(
        &self,
        resources: impl IntoIterator<Item = &'a Resource>,
        query: impl Fn(Session) -> Result<T> + Sync,
    ) -> BTreeMap<String, Result<T>> {
        self.query_peers_over(BTreeMap::new(), resources, query)
    }

    /// Like [`Cluster::query_peers`], but tries the `open` sessions first.
    pub(crate) fn query_peers_over<'a, T: Send>(
        &self,
        mut open: BTreeMap<String, Session>,
        resources: impl IntoIterator<Item = &'a Resource>,
        query: impl Fn(Session) -> Result<T> + Sync,
    ) -> BTreeMap<String, Result<T>> {
        let mut peers = BTreeMap::new();
        for resource in resources {
            for node in resource.nodes.keys() {
                if *node != self.name && self.reaches(resource, node) {
                    peers.entry(node).or_insert(resource);
                }
            }
        }
        let query = &query;
        thread::scope(|scope| {
            let threads: Vec<_> = peers
                .into_iter()
                .map(|(node, resource)| {
                    let session = open.remove(node);
                    let ask = move || match session.map(query) {
                        Some(Ok(answer)) => Ok(answer),
                        _ => query(self.connect(resource, node)?),
                    };
                    (node, scope.spawn(ask))
                })
                .collect();
            threads
                .into_iter()
                .filter_map(|(node, thread)| Some((node.clone(), thread.join().ok()?)))
                .collect()
        })
    }

    /// One resource on this node, for direct access without operations.
    ///
    /// # Errors
    ///
    /// Those of [`Node::new`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_failover::Cluster;
    ///
    /// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
    /// for entry in cluster.node("r0")?.history()? {
    ///     println!("{} {}", entry.began, entry.request);
    /// }
    /// # Ok::<(), ha_failover::Error>(())
    /// ```
    #[doc(alias = "failover history")]
    pub fn node(&self, resource: &str) -> Result<Node> {
        Ok(self.nodes(&[resource])?.remove(0))
    }

    /// Several resources on this node, e.g. for [`Node::facts_of`].
    ///
    /// # Errors
    ///
    /// Those of [`Node::new`].
    pub fn nodes(&self, resources: &[&str]) -> Result<Vec<Node>> {
        self.require_host("direct access to a node")?;
        let mut nodes = Node::several(&self.placement, resources, &self.name, &self.helper)?;
        for node in &mut nodes {
            node.share_snapshots(&self.snapshots);
            node.set_caller(Caller {
                interrupted: Arc::clone(self.guard.interrupted()),
                reason: self.reason.clone(),
                at_point: self.at_points.clone(),
            });
        }
        Ok(nodes)
    }

    /// Checks that a copy of a peer's placement describes `resource` identically, and returns its
    /// digest.
    ///
    /// # Errors
    ///
    /// As for [`Placement::load`]; [`ErrorKind::Placement`] when the two differ, naming the differences.
    pub fn same_placement(&self, resource: &str, copy: &Path) -> Result<String> {
        let theirs = Placement::load(copy).map_err(|e| {
            Error::new(e.kind(), e.chain())
                .remedy("give the path of a local copy of the peer's placement file")
        })?;
        let theirs = theirs.resource(resource)?;
        let ours = self.placement.resource(resource)?;
        let differ = ha_core::placement::differences(&ours.canonical(), &theirs.canonical());
        if differ.is_empty() {
            return Ok(theirs.digest());
        }
        Err(Error::new(
            ErrorKind::Placement,
            format!(
                "placement-differs: {} and {}: {}",
                self.path.display(),
                copy.display(),
                differ.join("; ")
            ),
        )
        .remedy("make the files identical except for [local]; nothing was changed"))
    }
}

pub(crate) fn host_name() -> Result<String> {
    let name = node_ops::host::hostname()
        .map_err(|e| Error::new(ErrorKind::Observe, "the host name cannot be read").caused_by(e))?;
    Ok(name.to_string_lossy().into_owned())
}
