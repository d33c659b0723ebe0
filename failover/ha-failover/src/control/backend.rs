//! The boundary between operations and the machine that they act on, real or simulated.

use std::time::Duration;

use super::agent::ResourceStatus;
use ha_core::error::Result;
use ha_core::exec::world::World;
use ha_core::model::facts::{Drbd, Facts, OpenOperation};
use ha_core::model::records::ledger::Ledger;
use ha_core::model::request::{Armed, Request};
use ha_core::placement::Resource;
use ha_node::node::Node;
use ha_node::node::cib::Control;

/// Holds the lock of a resource until it is dropped.
pub(crate) type LockGuard = Box<dyn Send + Sync>;

/// One resource on one node, as operations use it. The methods mirror those of [`Node`].
pub(crate) trait Backend: Send {
    fn facts(&mut self) -> Result<Facts>;
    /// The world in which one plan runs. `open` is the interrupted operation that its facts show.
    fn operation(&self, open: Option<&OpenOperation>) -> Box<dyn World + '_>;
    fn resource(&self) -> &Resource;
    fn lock(&self, command: &str) -> Result<LockGuard>;
    fn ledger(&self) -> Result<Ledger>;
    fn note(&self, facts: &Facts) -> Result<()>;
    fn peer_armed(&self, node: Option<&str>) -> (Armed, Option<String>);
    fn disconnected_peers(&self) -> Vec<String>;
    /// The resource in the kernel, without touching its store; `None` if it is down or cannot be read.
    fn drbd(&self) -> Option<Drbd>;
    fn await_loss(&self, node: &str, limit: Duration) -> Result<()>;

    /// The real node, for work that has no simulated counterpart.
    fn host(&mut self) -> Option<&mut Node> {
        None
    }

    fn into_host(self: Box<Self>) -> Option<Node> {
        None
    }

    /// Sets whether facts list the processes that use the store, which is slow.
    fn ask_holders(&mut self, ask: bool) {
        if let Some(node) = self.host() {
            node.ask_holders(ask);
        }
    }

    /// Leaves out of the facts what is slow to read and not needed to plan `request`.
    fn gather_for(&mut self, request: &Request) {
        if let Some(node) = self.host() {
            node.gather_for(request);
        }
    }
}

impl Backend for Node {
    fn facts(&mut self) -> Result<Facts> {
        Node::facts(self)
    }

    fn operation(&self, open: Option<&OpenOperation>) -> Box<dyn World + '_> {
        Box::new(self.operation_after(open))
    }

    fn resource(&self) -> &Resource {
        Node::resource(self)
    }

    fn lock(&self, command: &str) -> Result<LockGuard> {
        Ok(Box::new(self.records().lock_after_the_agent(command)?))
    }

    fn ledger(&self) -> Result<Ledger> {
        self.records().ledger()
    }

    fn note(&self, facts: &Facts) -> Result<()> {
        Node::note(self, facts)
    }

    fn peer_armed(&self, node: Option<&str>) -> (Armed, Option<String>) {
        Node::peer_armed(self, node)
    }

    fn disconnected_peers(&self) -> Vec<String> {
        self.silent()
    }

    fn drbd(&self) -> Option<Drbd> {
        Node::drbd(self).ok().flatten()
    }

    fn await_loss(&self, node: &str, limit: Duration) -> Result<()> {
        Node::await_loss(self, node, limit)
    }

    fn host(&mut self) -> Option<&mut Node> {
        Some(self)
    }

    fn into_host(self: Box<Self>) -> Option<Node> {
        Some(*self)
    }
}

/// Gathers the facts of several resources. On a real node, shared facts are read only once.
pub(crate) fn facts_of(backends: &mut Vec<Box<dyn Backend>>) -> Vec<Result<Facts>> {
    if backends.iter_mut().any(|backend| backend.host().is_none()) {
        return backends.iter_mut().map(|backend| backend.facts()).collect();
    }
    let mut nodes: Vec<Node> = backends.drain(..).filter_map(Backend::into_host).collect();
    let facts = Node::facts_of(&mut nodes);
    backends.extend(nodes.into_iter().map(|node| Box::new(node) as _));
    facts
}

/// What a node shows of the programs that may control one of its resources.
#[derive(Clone, Debug, Default)]
pub(crate) struct Controllers {
    /// The answer of the local agent.
    pub(crate) agent: Option<ResourceStatus>,
    /// An agent has noted that etcd has a record of the resource.
    pub(crate) has_noted_record: bool,
    pub(crate) pacemaker: Option<Control>,
}
