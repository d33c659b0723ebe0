//! Simulates the environment of the state machines: nodes with DRBD, links, an engine, messages and
//! clocks.

mod drbd;
mod next;
mod normal;
mod steps;

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use super::{BrokenRule, is_rule_broken};
use crate::agent::{Action, Agent, Config, Drbd, Silence, Ticket};
use crate::engine::{Answer, Request};
use crate::helper::{Helper, Step};
use crate::memory::Memory;
use crate::node::{Node, Nodes};
use crate::record::{Lease, Record, Revision, Swap, VersionedRecord};

/// Every node's clock always shows this time. When time passes, the stored times move back instead,
/// so that states differ only in how long ago events were.
const NOW: Duration = Duration::from_secs(1000);
const TICK: Duration = Duration::from_secs(1);
/// A point in time so far before [`NOW`] that every timeout since then has passed.
const LONG_AGO: Duration = Duration::from_secs(100);
/// A node with a client lease answers clients for this long after its last renewal, less the clock
/// margin (rule 10).
const CLIENT_LEASE: Duration = Duration::from_secs(3);

// All nodes have the same configuration in every state, so it adds nothing to a state's hash.
impl Hash for Config {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// The value of [`Bounds::max_faults`] that allows any number of faults.
pub(crate) const UNLIMITED_FAULTS: u8 = u8::MAX;

/// Limits a search: which kinds of event can happen, and how many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// The maximum number of faults. [`UNLIMITED_FAULTS`] gives fewer states than a small number,
    /// because the faults need not be counted.
    pub(crate) max_faults: u8,
    /// The maximum number of events, to explore a part of a space that is too large.
    pub(crate) max_events: u32,
    /// The nodes' clocks differ by at most `Config::margin`, and a watchdog resets a Primary when
    /// its lease ends. If this is `false`, any timeout may expire at any moment.
    pub(crate) bounded_clocks: bool,
    /// Enables rule 5: an owner continues to serve without the engine while it is connected. This
    /// needs `bounded_clocks`.
    pub(crate) connection_renews_lease: bool,
    /// Disks can fail.
    pub(crate) allows_disk_failures: bool,
    /// An operator can request a switchover.
    pub(crate) allows_switchovers: bool,
    /// A standby can power the owner off, and gets a confirmation that it is off.
    pub(crate) allows_fencing: bool,
    /// A node may become Secondary without its agent's decision: a failed start is rolled back, or
    /// an operator demotes it. The node then starts a new agent.
    pub(crate) allows_spontaneous_demotions: bool,
    /// A standby may wrongly miss a peer's heartbeat, and drop the connection by force. This does not count as a fault.
    pub(crate) allows_false_heartbeat_alarms: bool,
    /// An agent may act before a renewal that is due, and may be unable to read DRBD's state.
    pub(crate) allows_agent_delays: bool,
    /// The nodes, one bit for each, that keep a client lease and rely on their peer's (rule 10).
    /// This needs `connection_renews_lease`.
    pub(crate) client_lease_node_mask: u8,
    /// A standby can shut down cleanly, which marks its disk as Outdated.
    pub(crate) allows_clean_shutdowns: bool,
}

impl Bounds {
    fn has_client_lease(&self, node: Node) -> bool {
        self.client_lease_node_mask & (1 << node.place()) != 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Disk {
    /// The disk considers itself UpToDate, although it may have missed writes while disconnected.
    UpToDate,
    /// The disk is Outdated, or is the target of an unfinished resync.
    Behind,
    Failed,
}

/// A request on its way to the engine, or its answer on the way back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Message {
    ToEngine(Request),
    FromEngine(Request, Answer),
}

/// A running call of the fence-peer handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct HandlerCall {
    helper: Helper,
    lost_peer: Node,
    message: Message,
    /// The peer has reconnected since DRBD called the handler.
    peer_reconnected: bool,
}

/// One simulated node: its DRBD state, its agent, and its messages in flight.
#[derive(Clone, Debug, Hash)]
struct Host {
    is_up: bool,
    is_primary: bool,
    is_serving: bool,
    disk: Disk,
    connected_peers: Nodes,
    /// Peers whose connection has failed, but which DRBD still shows as connected.
    undetected_lost_peers: Nodes,
    /// Lost peers for which DRBD has suspended all writes.
    io_suspended_for_peers: Nodes,
    /// Disconnected peers that this node's DRBD has marked as Outdated.
    outdated_peers: Nodes,
    /// A connection was lost since the agent's last poll.
    lost_connection_since_poll: bool,
    agent: Agent,
    /// The action that the agent has started.
    started_action: Option<Action>,
    agent_message: Option<Message>,
    handler_call: Option<HandlerCall>,
    /// A request or response that its sender no longer waits for, but that may still arrive.
    abandoned_message: Option<Message>,
    /// Fenced nodes whose evidence [`BrokenRule::StaleFencingEvidenceKept`] keeps after the record
    /// has changed.
    stale_fencing_evidence: Nodes,
    /// The UpToDate nodes from before the record was read, which
    /// [`BrokenRule::DrbdReadBeforeRecord`] passes to the next poll.
    clean_nodes_before_record_read: Option<Nodes>,
    clean_nodes_at_last_poll: Nodes,
    /// When the engine last confirmed a lease renewal of this node. This time follows the clock of
    /// a peer that waits to take over, so it ages even while this node's clock lags.
    engine_confirmed_renewal_at: Duration,
}

impl Host {
    /// Whether this is a search with bounded clocks, which checks who answers clients and does not
    /// model writes. Only those searches use a short lease.
    fn has_bounded_clocks(&self) -> bool {
        self.agent.config.lease < Duration::from_secs(10)
    }

    fn answers_clients(&self, bounds: &Bounds) -> bool {
        let client_lease_ends_at = self.agent.renewed() + CLIENT_LEASE - self.agent.config.margin;
        self.is_serving && (NOW < client_lease_ends_at || !bounds.has_client_lease(self.agent.me))
    }

    fn acknowledges_writes(&self) -> bool {
        self.is_serving && self.io_suspended_for_peers.is_empty()
    }

    /// Stops waiting for a message. A request may still reach the engine later.
    fn abandon_message(&mut self, message: Option<Message>) {
        match message {
            Some(Message::FromEngine(..)) if !is_rule_broken(BrokenRule::TicketNotCompared) => {}
            Some(message) => self.abandoned_message = Some(message),
            None => {}
        }
    }

    fn abort_handler_call(&mut self) {
        let call = self.handler_call.take();
        self.abandon_message(call.map(|call| call.message));
    }

    /// Applies `change_current_nodes` to the current nodes, and puts the result into the agent's
    /// `MarkOutdated` request. Other actions are returned unchanged.
    fn rewrite_outdate_request(
        &mut self,
        action: Action,
        change_current_nodes: impl Fn(Nodes) -> Nodes,
    ) -> Action {
        let (Action::Ask(ticket, Request::MarkOutdated(mut swap)), Some(last_record)) =
            (action, self.agent.last_record)
        else {
            return action;
        };
        swap.record.current = change_current_nodes(last_record.record.current);
        let request = Request::MarkOutdated(swap);
        if let Some(pending_request) = &mut self.agent.pending_request {
            pending_request.request = request;
        }
        Action::Ask(ticket, request)
    }

    /// Injects those broken rules that take effect when the agent has read the record.
    fn inject_bugs_after_record_read(&mut self) {
        let Some(last_record) = self.agent.last_record else {
            return;
        };
        if is_rule_broken(BrokenRule::StaleFencingEvidenceKept) {
            for node in self.stale_fencing_evidence.iter() {
                self.agent.proved_off(node, last_record.revision);
            }
        }
        if is_rule_broken(BrokenRule::DrbdReadBeforeRecord) {
            self.clean_nodes_before_record_read = Some(self.clean_nodes_at_last_poll);
        }
        if is_rule_broken(BrokenRule::IoResumedWithoutSwap) {
            self.agent.just_written_current_nodes = Some(last_record.record.current);
        }
    }

    /// Kills the agent and starts a new one, which finds `last_renewal_at` as its stored renewal.
    fn restart_agent(&mut self, last_renewal_at: Duration) {
        let message = self.agent_message.take();
        self.abandon_message(message);
        self.started_action = None;
        self.clean_nodes_before_record_read = None;
        self.stale_fencing_evidence = Nodes::NONE;
        self.agent = Agent::new(
            self.agent.me,
            Arc::clone(&self.agent.config),
            last_renewal_at,
        );
    }
}

/// One state of the model: the engine, all nodes, and where the acknowledged writes are.
#[derive(Clone, Debug, Hash)]
pub(crate) struct World<const N: usize> {
    engine: Memory,
    hosts: [Host; N],
    /// Bit `s` is set if some acknowledged write is on exactly the disks of the node set `s`, where
    /// `s` is a result of [`node_bits`]. Writes that are on all disks are not tracked.
    disk_sets_with_acked_writes: u8,
    faults_left: u8,
    /// A Primary's clock may still fall one second behind the others, which happens at most once in
    /// a history.
    primary_clock_may_lag: bool,
    /// `None` while faults can happen. In the search for a recovery, it says whether disconnected
    /// nodes may reconnect.
    recovery_allows_reconnects: Option<bool>,
}

/// An event in a counterexample: its description, and the indexes of the nodes involved.
pub(crate) type Event = (&'static str, u8, u8);

fn node(index: usize) -> Node {
    Node::new(index as u8).expect("few nodes")
}

fn node_bits(nodes: Nodes) -> u8 {
    nodes.iter().fold(0, |bits, node| bits | 1 << node.place())
}

impl<const N: usize> World<N> {
    const ALL_NODE_BITS: u8 = (1 << N) - 1;

    fn agent_config(bounds: &Bounds) -> Config {
        let seconds = Duration::from_secs;
        let nodes = (0..N).map(node).collect();
        // `BrokenRule::LeaseCountedFromResponse` runs with a clock margin of zero, because the
        // search then finds its violation sooner.
        let has_zero_margin = is_rule_broken(BrokenRule::LeaseCountedFromResponse);
        let config = Config {
            nodes,
            lease: seconds(if bounds.connection_renews_lease { 4 } else { 3 }),
            margin: seconds(u64::from(!has_zero_margin)),
            stop: Duration::ZERO,
            renew: seconds(1),
            patience: Duration::ZERO,
            grace: Duration::ZERO,
            notices_loss: bounds.connection_renews_lease.then(|| seconds(1)),
        };
        if bounds.bounded_clocks {
            return config;
        }
        Config {
            lease: seconds(100),
            patience: seconds(10),
            renew: seconds(10),
            ..config
        }
    }

    /// Returns the initial state, in which all nodes are connected and node 0 serves.
    pub(crate) fn start(bounds: &Bounds) -> Self {
        let config = Arc::new(Self::agent_config(bounds));
        let all_nodes: Nodes = config.nodes;
        let mut engine = Memory::new();
        engine.record = Some(Swap::first(node(0), all_nodes, config.lease).record);
        engine.revision = Revision(1);
        let hosts = std::array::from_fn(|i| Host {
            is_up: true,
            is_primary: i == 0,
            is_serving: i == 0,
            disk: Disk::UpToDate,
            connected_peers: all_nodes.without(node(i)),
            undetected_lost_peers: Nodes::NONE,
            io_suspended_for_peers: Nodes::NONE,
            outdated_peers: Nodes::NONE,
            lost_connection_since_poll: false,
            agent: Agent::new(
                node(i),
                Arc::clone(&config),
                if i == 0 { NOW } else { LONG_AGO },
            ),
            started_action: None,
            agent_message: None,
            handler_call: None,
            abandoned_message: None,
            stale_fencing_evidence: Nodes::NONE,
            clean_nodes_before_record_read: None,
            clean_nodes_at_last_poll: Nodes::NONE,
            engine_confirmed_renewal_at: if i == 0 { NOW } else { LONG_AGO },
        });
        engine.lease = Some(Lease(1));
        let mut world = World {
            engine,
            hosts,
            disk_sets_with_acked_writes: 0,
            faults_left: bounds.max_faults,
            primary_clock_may_lag: bounds.bounded_clocks
                && !is_rule_broken(BrokenRule::LeaseCountedFromResponse),
            recovery_allows_reconnects: None,
        };
        let initial_record = world.engine.record.map(|record| VersionedRecord {
            record,
            revision: Revision(1),
            held: true,
        });
        let owner = &mut world.hosts[0].agent;
        (owner.last_record, owner.lease, owner.confirmed_renewal_at) =
            (initial_record, Some(Lease(1)), NOW);
        world.normalize(bounds);
        world
    }

    /// Describes the safety property that this state violates, if any.
    pub(crate) fn violation(&self, bounds: &Bounds) -> Option<&'static str> {
        let count_hosts =
            |predicate: fn(&Host) -> bool| self.hosts.iter().filter(|host| predicate(host)).count();
        if bounds.bounded_clocks {
            // With bounded clocks, check only that at most one node answers clients. The searches
            // with arbitrary clocks check for lost writes.
            let answering_hosts = self
                .hosts
                .iter()
                .filter(|host| host.answers_clients(bounds));
            return (answering_hosts.count() > 1).then_some("two nodes answer clients");
        }
        let nodes_recorded_as_current = self
            .engine
            .record
            .map_or(0, |record| node_bits(record.current));
        for holders in (0..Self::ALL_NODE_BITS)
            .filter(|holders| self.disk_sets_with_acked_writes & (1 << holders) != 0)
        {
            if holders == 0 {
                return Some("an acknowledged write is on no disk any more");
            }
            if !bounds.allows_disk_failures && nodes_recorded_as_current & !holders != 0 {
                return Some("a node is recorded as current and lacks an acknowledged write");
            }
            for host in self.hosts.iter().filter(|host| host.acknowledges_writes()) {
                if node_bits(self.disks_read_by(host)) & !holders != 0 {
                    return Some("a node serves without an acknowledged write");
                }
            }
        }
        if count_hosts(Host::acknowledges_writes) > 1 {
            return Some("two nodes acknowledge writes");
        }
        None
    }

    /// Whether the owner acknowledges writes and holds the lease, so that it will continue to
    /// serve.
    pub(crate) fn has_serving_owner(&self) -> bool {
        let Some(record) = self.engine.record else {
            return false;
        };
        let owner = &self.hosts[usize::from(record.owner.place())];
        let all_nodes = owner.agent.config.nodes;
        owner.acknowledges_writes()
            // When the links may return, recovery also requires that every node is current again.
            && (self.recovery_allows_reconnects != Some(true) || record.current == all_nodes)
            && !self.disks_read_by(owner).is_empty()
            && owner.agent.lease.is_some()
            && owner.agent.lease == self.engine.lease
    }

    /// The disks from which a Primary reads.
    fn disks_read_by(&self, host: &Host) -> Nodes {
        if host.disk == Disk::UpToDate {
            return Nodes::only(host.agent.me);
        }
        host.connected_peers
            .iter()
            .filter(|&peer| self.host(peer).disk == Disk::UpToDate)
            .collect()
    }

    fn host(&self, node: Node) -> &Host {
        &self.hosts[usize::from(node.place())]
    }

    fn host_mut(&mut self, node: Node) -> &mut Host {
        &mut self.hosts[usize::from(node.place())]
    }

    /// Whether `me` lacks an acknowledged write that `peer` has.
    fn lacks_write_held_by(&self, me: Node, peer: Node) -> bool {
        (0..Self::ALL_NODE_BITS).any(|holders| {
            self.disk_sets_with_acked_writes & (1 << holders) != 0
                && holders & (1 << peer.place()) != 0
                && holders & (1 << me.place()) == 0
        })
    }

    /// The nodes that `from` can reach over connections, including itself.
    fn reachable_nodes(&self, from: Node) -> Nodes {
        let mut reached_nodes = Nodes::only(from);
        for _ in 1..N {
            reached_nodes = reached_nodes.iter().fold(reached_nodes, |all, node| {
                all.and(self.host(node).connected_peers)
            });
        }
        reached_nodes
    }

    fn drbd_view(&self, me: Node) -> Drbd {
        let host = self.host(me);
        let apparently_connected_peers = host.connected_peers.and(host.undetected_lost_peers);
        Drbd {
            primary: host.is_primary,
            serving: host.is_serving,
            frozen: !host
                .io_suspended_for_peers
                .but(host.undetected_lost_peers)
                .is_empty(),
            connected: apparently_connected_peers,
            clean: apparently_connected_peers
                .with(me)
                .iter()
                // A peer that lacks a write of this node is not clean, even if its disk is
                // UpToDate: DRBD marks the blocks that the peer has missed as out of sync.
                .filter(|&node| {
                    self.host(node).disk == Disk::UpToDate && !self.lacks_write_held_by(node, me)
                })
                .collect(),
            primaries: host
                .connected_peers
                .iter()
                .filter(|&peer| self.host(peer).is_primary)
                .collect(),
            losses: host.agent.connection_losses_at_last_poll
                + u64::from(host.lost_connection_since_poll),
        }
    }

    /// Calls `visit_state` with each state from which a node must be able to serve without further
    /// faults: all nodes running, with and without reconnects, and each current node running alone.
    pub(crate) fn for_each_recovery_start_state(
        &self,
        bounds: &Bounds,
        mut visit_state: impl FnMut(Self),
    ) {
        let current_nodes = self
            .engine
            .record
            .map_or(Nodes::NONE, |record| record.current);
        let all_nodes = self.hosts[0].agent.config.nodes;
        let single_survivor_cases = current_nodes.iter().map(|node| (Nodes::only(node), false));
        for (running_nodes, allows_reconnects) in [(all_nodes, true), (all_nodes, false)]
            .into_iter()
            .chain(single_survivor_cases)
        {
            let mut world = self.clone();
            world.recovery_allows_reconnects = Some(allows_reconnects);
            world.faults_left = 0;
            for node_index in 0..N {
                let me = node(node_index);
                if !running_nodes.contains(me) {
                    world.crash(me);
                } else if !world.hosts[node_index].is_up {
                    world.boot(me);
                }
                // Recovery starts after all abandoned requests have arrived or been lost.
                world.hosts[node_index].abandoned_message = None;
            }
            let is_up_to_date = |node| world.host(node).disk == Disk::UpToDate;
            if current_nodes.among(running_nodes).iter().any(is_up_to_date) {
                world.normalize(bounds);
                visit_state(world);
            }
        }
    }
}
