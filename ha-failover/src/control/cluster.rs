//! This node's view of the cluster: the starting point of all operations.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use crate::base::child::Guard;
use crate::base::error::{Error, ErrorKind, Result};
use crate::model::evidence::Fencer;
use crate::model::request::Request;
use crate::node::{Looks, Node, PointHook};
use crate::placement::{ContainerSpec, Placement, Resource, is_plain_name};
use crate::{Refusal, agent, pacemaker};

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
    looks: Arc<Looks>,
    pub(crate) at_points: Option<PointHook>,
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
    pub fn load(path: impl AsRef<Path>) -> Result<Self> {
        let path = path.as_ref();
        Self::new(Placement::load(path)?, path)
    }

    /// Like [`Cluster::load`], for calls that only read the state of `resource` (or of all resources) or stop it: they
    /// work without a usable placement file ([`Placement::load_or_last`]).
    ///
    /// # Errors
    ///
    /// As for [`Cluster::load`], if no placement was used before either.
    pub fn load_to_stop(path: impl AsRef<Path>, resource: Option<&str>) -> Result<Self> {
        let path = path.as_ref();
        Self::new(Placement::load_or_last(path, resource)?, path)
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
        Self::new(Placement::load_or_last_of(path, resource)?, path)
    }

    fn new(placement: Placement, path: &Path) -> Result<Self> {
        let name = node_ops::host::hostname().map_err(|e| {
            Error::new(ErrorKind::Observe, "the host name cannot be read").caused_by(e)
        })?;
        let host = name.to_string_lossy();
        let mut resources = placement.resources.iter();
        let name = resources.find_map(|r| r.spelled(&host));
        let name = name.map_or_else(|| host.to_string(), str::to_owned);
        Ok(Cluster {
            placement: Arc::new(placement),
            path: std::path::absolute(path).unwrap_or_else(|_| path.to_owned()),
            name,
            helper: HELPER.into(),
            fencer: None,
            guard: Guard::default(),
            reason: None,
            for_agent: false,
            looks: Arc::default(),
            at_points: None,
        })
    }

    /// Reads the placement again, as [`Cluster::load_to_stop`] does. Without a usable one it keeps its own, and notes why.
    pub(crate) fn reload(&mut self, resource: Option<&str>) {
        match Placement::load_or_last(&self.path, resource) {
            Ok(placement) if placement == *self.placement => {}
            // A look depends on the placement, so it is not shared with clones that have the old one.
            Ok(placement) => (self.placement, self.looks) = (placement.into(), Arc::default()),
            Err(e) => Arc::make_mut(&mut self.placement).unusable = Some(e.chain()),
        }
    }

    /// Sets this node's name in the placement, if it differs from the host's name.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    /// Sets the program for DRBD's handlers, if the placement does not name it and it is not at [`HELPER`].
    #[must_use]
    pub fn helped_by(mut self, helper: &Path) -> Self {
        helper.clone_into(&mut self.helper);
        self
    }

    /// Uses this fencer to prove that a node is off, instead of the placement's.
    #[must_use]
    pub fn fenced_by(mut self, fencer: impl Fencer + Send + 'static) -> Self {
        self.fencer = Some(Arc::new(Mutex::new(fencer)));
        self
    }

    /// Sets who wants the operations, and why: for the journal and the record in the store.
    #[must_use]
    pub fn because(mut self, reason: Option<String>) -> Self {
        self.reason = reason;
        self
    }

    /// Runs the operations of the agent that decides by itself. Those of others it stands against
    /// ([`Code::AgentDecides`](crate::Code::AgentDecides)).
    #[must_use]
    pub fn for_agent(mut self) -> Self {
        self.for_agent = true;
        self
    }

    /// Has operations on a resource stop and start one more container: one that is in its store, and not in the
    /// placement. The other nodes of a move are told of it. Nothing about it is recorded, and no other operation knows it.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::UnknownResource`]; [`ErrorKind::Usage`] for a name that is impossible, or in the placement.
    pub fn hosting(mut self, resource: &str, guest: &str) -> Result<Self> {
        let placed = &self.placement.resource(resource)?.containers;
        if placed.iter().any(|c| c.name == guest) || !is_plain_name(guest) {
            let text = format!("`{guest}` cannot be the name of another container of {resource}");
            return Err(Error::new(ErrorKind::Usage, text).remedy("choose another name"));
        }
        let mut resources = Arc::make_mut(&mut self.placement).resources.iter_mut();
        if let Some(hosts) = resources.find(|r| r.name == resource) {
            hosts.containers.push(ContainerSpec::guest(guest));
        }
        Ok(self)
    }

    /// Announces deadlines to the process that waits for this one ([`in_child`](crate::operate::in_child)), and ends when that
    /// process asks for it.
    #[must_use]
    pub fn guarded(mut self, guard: &Guard) -> Self {
        self.guard = guard.clone();
        self
    }

    /// The flag that ends an operation early: the running step ends, then the steps before it are undone.
    #[must_use]
    pub fn interrupted(&self) -> &Arc<AtomicBool> {
        self.guard.interrupted()
    }

    /// The same, for an operation that can be ended separately.
    pub(crate) fn apart(mut self) -> Self {
        self.guard = self.guard.apart();
        self
    }

    /// Calls `hook` at each point inside an action, to test crashes.
    #[doc(hidden)]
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

    /// The placement's file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// This node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Why an operation is left to the agent of this node, or to Pacemaker, if so.
    pub(crate) fn left_to_agent(&self, resource: &Resource, request: &Request) -> Option<Refusal> {
        if self.for_agent {
            return None;
        }
        let state_dir = &self.placement.local.state_dir;
        agent::in_charge(state_dir, resource, request)
            .or_else(|| pacemaker::in_charge(resource, &self.name, request.name()))
    }

    /// One resource on this node, for direct access without operations.
    ///
    /// # Errors
    ///
    /// Those of [`Node::new`].
    pub fn node(&self, resource: &str) -> Result<Node> {
        Ok(self.nodes(&[resource])?.remove(0))
    }

    /// Several resources on this node, e.g. for [`Node::facts_of`].
    ///
    /// # Errors
    ///
    /// Those of [`Node::new`].
    pub fn nodes(&self, resources: &[&str]) -> Result<Vec<Node>> {
        let mut nodes = Node::several(&self.placement, resources, &self.name, &self.helper)?;
        for node in &mut nodes {
            node.looking_by(&self.looks);
            node.interrupted_by(self.guard.interrupted());
            node.because(self.reason.as_deref());
            if let Some(hook) = &self.at_points {
                node.at_points(Arc::clone(hook));
            }
        }
        Ok(nodes)
    }

    /// The digest of a resource in a copy of another node's placement.
    ///
    /// # Errors
    ///
    /// As for [`Placement::load`]; [`ErrorKind::Placement`] when the two differ, naming the differences.
    pub fn same_placement(&self, resource: &str, copy: &Path) -> Result<String> {
        let theirs = Placement::load(copy).map_err(|e| {
            Error::new(e.kind(), e.chain()).remedy(
                "--peer-placement names a copy, on this node, of the other node's placement file",
            )
        })?;
        let theirs = theirs.resource(resource)?;
        let ours = self.placement.resource(resource)?;
        let differ = crate::placement::differences(&ours.canonical(), &theirs.canonical());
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
        .remedy("make the two files equal (all but [local]); nothing was changed"))
    }
}
