//! The state machine of a node for one resource, as owner or as standby.
//!
//! This module tracks the record, the lease and the request in flight. `owner` and `standby` choose
//! the next action from that state. Rule numbers refer to the list in the crate's documentation.
//!
//! # Invariants
//!
//! The lease counts from the time at which a confirmed renewal was sent, never from its response
//! (rule 3). A response can be delayed for any time. An owner that counted from the response could
//! still answer clients after its successor has finished waiting.
//!
//! Each poll of a Primary first checks whether the node must step down, even while a request is in
//! flight. Otherwise a slow engine would keep the service running beyond the lease.
//!
//! The agent waits for at most one request, and accepts only the response with that request's
//! ticket (rule 8). An older response would be taken as confirmation of a change that the engine
//! never made.
//!
//! A swap without a response may have happened, or may still happen. The agent therefore discards
//! its copy of the record, and counts every node that the swap would make current as a possible
//! successor until a swap of its own has succeeded. Otherwise rule 5 could keep the owner active
//! while a node that it cannot see takes over.
//!
//! Fencing evidence is valid for one revision of the record, and only this node's own swaps carry
//! it to the next revision (rule 8). Any other change may come from the fenced node after a
//! restart, and stale evidence would skip the wait for a node that is active again.

mod client_lease;
mod owner;
mod standby;
mod timers;
#[cfg(test)]
mod timing_tests;

use std::sync::Arc;
use std::time::Duration;

use crate::engine::{Answer, Request};
use crate::error::{Error, ErrorKind, Result};
use crate::node::{Node, Nodes};
use crate::record::{Lease, Revision, Swap, VersionedRecord};
use crate::refused::Refused;
pub use client_lease::Silence;

/// The settings that all nodes of a resource share. Times are measured by each node's own clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The nodes that have a replica.
    pub nodes: Nodes,
    /// How long an owner may stay active after its last confirmed renewal, and how long a node that
    /// takes over waits.
    pub lease: Duration,
    /// The maximum difference between two clocks after [`lease`](Self::lease), plus the maximum
    /// delay of the watchdog.
    pub margin: Duration,
    /// How long stopping the service may take: an owner starts to stop this long before its lease
    /// ends.
    pub stop: Duration,
    /// The time between two renewals, and between two reads of the record.
    pub renew: Duration,
    /// The timeout of a request to the engine.
    #[doc(alias = "timeout")]
    pub patience: Duration,
    /// How long a standby waits after it found that the owner's lease has expired. A node with a
    /// lower preference uses a longer time, so that it takes over later than the others.
    pub grace: Duration,
    /// Rule 5: the owner stays active without the engine while it is connected to every node that
    /// could take over. DRBD notices a lost connection within this time (twice `ping-int`, plus
    /// `ping-timeout`). With `None`, an owner that cannot reach the engine steps down.
    pub notices_loss: Option<Duration>,
}

impl Config {
    /// Checks that an owner can renew its lease twice before it must stop, and notices a lost
    /// connection in time.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Config`] with the times that are inconsistent.
    pub fn check(&self) -> Result<()> {
        let config_error =
            |why: String| Err(Error::new(ErrorKind::Config, "failover timeouts", why));
        let min_lease = 2 * (self.renew + self.patience) + self.stop + self.margin;
        if min_lease >= self.lease {
            return config_error(format!(
                "a lease of {:?} is too short: two renewals, {:?} each including the timeout, {:?} to step down and a \
                 margin of {:?} need more than {min_lease:?}",
                self.lease,
                self.renew + self.patience,
                self.stop,
                self.margin
            ));
        }
        match self.notices_loss {
            Some(loss_detection_time)
                if loss_detection_time + self.renew + self.stop + self.margin >= self.lease =>
            {
                config_error(format!(
                    "DRBD detects a failed link only after {loss_detection_time:?}: too late for a lease of {:?}; lower ping-int or \
                     ping-timeout, use a lease of more than {:?}, or let the owner stop when etcd is unreachable",
                    self.lease,
                    loss_detection_time + self.renew + self.stop + self.margin
                ))
            }
            _ => Ok(()),
        }
    }

    /// The longest time from an owner's last renewal until another node starts the service, without
    /// the duration of that start.
    #[must_use]
    pub fn takeover_within(&self) -> Duration {
        2 * self.lease + self.grace + 2 * (self.renew + self.patience)
    }
}

/// DRBD's state of the resource on this node.
///
/// The state must have been read after the last call of [`Agent::handle_response`]. An older state
/// could show a peer as UpToDate that has since missed writes, and rule 4 would record that peer as
/// current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Drbd {
    /// This node is Primary.
    pub primary: bool,
    /// The service was started on this node, and has not been stopped since. The caller must track
    /// this fact itself, because DRBD does not know it.
    pub serving: bool,
    /// I/O is suspended, because a disconnected peer is not yet recorded as outdated.
    #[doc(alias = "suspended")]
    pub frozen: bool,
    /// The other data nodes that are connected.
    pub connected: Nodes,
    /// The connected nodes, and this one, whose disks are UpToDate with nothing out of sync.
    pub clean: Nodes,
    /// The connected nodes that are Primary.
    pub primaries: Nodes,
    /// How many connections were lost since this node booted. Missed events count as one.
    pub losses: u64,
}

/// Identifies a request, so that a late response to an older one is recognized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket(pub(crate) u64);

/// The action that the node must take next. The caller must finish the action, or abandon it for
/// good, before the next [`Agent::poll`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// There is nothing to do. The reason says what prevents an action, if anything does.
    Wait(Option<Refused>),
    /// Send the request to the engine and pass the answer to [`Agent::handle_response`]. Meanwhile
    /// continue to call [`Agent::poll`].
    Ask(Ticket, Request),
    /// Become Primary, without force: DRBD asks its handler about nodes that are not connected. Do
    /// not start the service yet.
    Promote,
    /// Mount the store and start the service, unless [`until`](Agent::until) has already passed.
    Serve,
    /// Resume all suspended writes (DRBD's resume-io).
    ResumeIo,
    /// Step down: stop the service and become Secondary. A peer may become active soon.
    #[doc(alias = "StepDown")]
    LetGo(Refused),
}

/// A request to the engine whose response the agent is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct PendingRequest {
    pub(crate) ticket: Ticket,
    pub(crate) request: Request,
    pub(crate) sent_at: Duration,
}

/// The state machine of one resource on one node.
///
/// It has no clock, no threads, and no input or output: the caller provides the time, DRBD's state
/// and the engine's answers, and carries out the [`Action`]. Times are those of a clock that
/// includes suspension and starts at boot (`CLOCK_BOOTTIME`).
///
/// While this node is Primary, a watchdog must be set to reset the node at [`until`](Self::until),
/// even if everything else hangs.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(Hash))]
pub struct Agent {
    /// The node on which this agent runs.
    pub(crate) me: Node,
    pub(crate) config: Arc<Config>,
    pub(crate) last_request_ticket: u64,
    pub(crate) pending_request: Option<PendingRequest>,
    /// The record as last read or written. `None` makes the next poll read it again.
    pub(crate) last_record: Option<VersionedRecord>,
    /// The engine had no record when it was last read.
    record_absent: bool,
    /// The owner's lease, while this process believes that it holds the lease.
    pub(crate) lease: Option<Lease>,
    /// When this node sent the latest lease renewal that the engine has confirmed.
    pub(crate) confirmed_renewal_at: Duration,
    /// The latest lease renewal that the engine has not confirmed to this process. It is either a
    /// time at which this node was connected to every peer that could take over (rule 5), or the
    /// renewal that an earlier agent process has stored.
    pub(crate) implied_renewal_at: Duration,
    /// When the engine last returned the record, from a read or a swap.
    pub(crate) record_read_at: Duration,
    /// The record's revision at which the owner's lease was found to have ended.
    pub(crate) lease_expired_revision: Option<Revision>,
    /// When `lease_expired_revision` last changed. A standby's grace period starts at this time.
    pub(crate) lease_expired_since: Duration,
    /// The time from which a new owner waits one lease before it becomes Primary. The former owner
    /// cannot have renewed its lease after this time.
    pub(crate) takeover_wait_started_at: Duration,
    /// When a peer was last seen as Primary, or a connection was last lost. A peer counts its
    /// connection to this node as a lease renewal (rule 5), but cannot have done so after this
    /// time.
    pub(crate) last_peer_contact_at: Duration,
    /// The peer's last renewal and its client lease, from [`Agent::report_silence`].
    pub(crate) peer_silence: Option<Silence>,
    /// The caller takes the service off the network when its client lease ends, so this node need
    /// not step down. See [`Agent::set_leaves_network`].
    leaves_network: bool,
    /// Disconnected peers that DRBD has marked as Outdated, from [`Agent::set_outdated`].
    pub(crate) outdated_peers: Nodes,
    /// [`Drbd::losses`] at the last poll. A different value means that a connection was lost since.
    pub(crate) connection_losses_at_last_poll: u64,
    /// Whether a peer was Primary at the last poll. The initial value is `true`, because a new
    /// process cannot know whether a Primary was connected before it started.
    pub(crate) saw_primary_peer: bool,
    /// The peers that the record lists as current, or may list once an unanswered request of this
    /// node reaches the engine.
    pub(crate) possibly_current_peers: Nodes,
    /// Nodes whose fencing was confirmed after the record was read at `fencing_evidence_revision`.
    pub(crate) fenced_nodes: Nodes,
    /// The only revision of the record for which `fenced_nodes` is valid.
    pub(crate) fencing_evidence_revision: Revision,
    /// The current nodes that this process has just written with [`Request::MarkOutdated`]. Any
    /// further request clears the value. [`Action::Serve`] and [`Action::ResumeIo`] each consume
    /// it.
    pub(crate) just_written_current_nodes: Option<Nodes>,
    /// The node to which a requested switchover moves the service.
    switchover_target: Option<Node>,
    /// The engine has sent a response that no poll has acted on yet. The next poll acts on the
    /// response before it sends a periodic request. With a slow engine, such a request is always
    /// due, and the agent would otherwise do nothing else.
    pub(crate) has_response_to_act_on: bool,
    pub(crate) last_response_at: Duration,
    /// Periodic requests fall on multiples of their interval. See [`Agent::aligned`].
    aligns_periodic_requests: bool,
    /// Until this time, [`Agent::confirm_first`] lets a Primary with an expired lease wait for the
    /// engine.
    startup_confirmation_deadline: Duration,
    /// Whether the last poll put off a due lease renewal, to return a local action or a refusal
    /// first.
    pub(crate) renewal_postponed: bool,
}

impl Agent {
    /// Creates the state machine of node `me`.
    ///
    /// `last_renewal_at` is the last value of [`Agent::renewed`] that an earlier process of this
    /// boot has stored, so that a running service continues; if there is none, pass zero: then an
    /// active node steps down. To set up a resource on one node, create the first record
    /// ([`Swap::first`], [`Engine::acquire`](crate::Engine::acquire)) and pass the time before
    /// that.
    #[must_use]
    pub fn new(me: Node, config: Arc<Config>, last_renewal_at: Duration) -> Self {
        Agent {
            me,
            possibly_current_peers: config.nodes.without(me),
            config,
            last_request_ticket: 0,
            pending_request: None,
            last_record: None,
            record_absent: false,
            lease: None,
            confirmed_renewal_at: Duration::ZERO,
            implied_renewal_at: last_renewal_at,
            record_read_at: Duration::ZERO,
            lease_expired_revision: None,
            lease_expired_since: Duration::ZERO,
            takeover_wait_started_at: Duration::ZERO,
            last_peer_contact_at: Duration::ZERO,
            peer_silence: None,
            leaves_network: false,
            outdated_peers: Nodes::NONE,
            connection_losses_at_last_poll: 0,
            saw_primary_peer: true,
            fenced_nodes: Nodes::NONE,
            fencing_evidence_revision: Revision::NONE,
            just_written_current_nodes: None,
            switchover_target: None,
            has_response_to_act_on: false,
            last_response_at: Duration::ZERO,
            aligns_periodic_requests: false,
            startup_confirmation_deadline: Duration::ZERO,
            renewal_postponed: false,
        }
    }

    /// When this node last renewed the owner's lease. Store this time, and pass it to
    /// [`Agent::new`] after a restart of the agent, so that a running service continues.
    #[must_use]
    pub fn renewed(&self) -> Duration {
        self.confirmed_renewal_at.max(self.implied_renewal_at)
    }

    /// Whether a peer may be recorded as current. If not, none can take over from this Primary until a later
    /// [`poll`](Self::poll) asks to add it (rule 5), so the service needs no deadline before that request is sent.
    #[must_use]
    pub fn may_have_successor(&self) -> bool {
        self.config.notices_loss.is_none() || !self.possibly_current_peers.is_empty()
    }

    /// The time until which this node may answer clients. The watchdog must fire at that time.
    #[must_use]
    pub fn until(&self) -> Duration {
        self.renewed() + self.config.lease.saturating_sub(self.config.margin)
    }

    /// Changes [`Config::notices_loss`], because DRBD's ping times have changed.
    pub fn set_notices_loss(&mut self, loss_detection_time: Option<Duration>) {
        if self.config.notices_loss != loss_detection_time {
            Arc::make_mut(&mut self.config).notices_loss = loss_detection_time;
        }
    }

    /// Reports the disconnected nodes whose disks DRBD has marked as Outdated since this node began
    /// to serve, as DRBD does when a node shuts down cleanly. Those nodes cannot take over, so rule
    /// 5 needs no connection to them.
    ///
    /// The report has no effect with more than two nodes, where a third node could resync an
    /// Outdated one.
    pub fn set_outdated(&mut self, nodes: Nodes) {
        self.outdated_peers = if self.has_two_nodes() {
            nodes
        } else {
            Nodes::NONE
        };
    }

    /// The ownership record as this node last read or wrote it, or `None` if it must be read again.
    #[must_use]
    pub fn seen(&self) -> Option<&VersionedRecord> {
        self.last_record.as_ref()
    }

    /// Requests a switchover to `target`. [`Agent::poll`] then stops the service and records
    /// `target` as owner, or returns the reason why it cannot.
    #[doc(alias = "switchover")]
    pub fn hand_over(&mut self, target: Node) {
        self.switchover_target = Some(target);
    }

    /// Aborts a switchover, because the service cannot be stopped. A change of owner that was
    /// already sent to the engine still takes effect.
    pub fn stay(&mut self) {
        self.switchover_target = None;
    }

    /// Reports that fencing of `node` was confirmed after the record had been read at `revision`. A
    /// report by `node` itself that it has stopped answering clients also counts as fencing,
    /// because that node must change the record before it can serve again.
    ///
    /// The evidence expires when another node changes the record: `node` may have started again.
    /// See also [`Agent::handled`].
    #[doc(alias = "fenced")]
    pub fn proved_off(&mut self, node: Node, revision: Revision) {
        if self
            .last_record
            .is_some_and(|last_record| last_record.revision == revision)
        {
            if self.fencing_evidence_revision != revision {
                self.fenced_nodes = Nodes::NONE;
            }
            self.fencing_evidence_revision = revision;
            self.fenced_nodes = self.fenced_nodes.with(node);
        }
    }

    /// Reports a request that the fence-peer handler ([`Helper`](crate::Helper)) on this node has
    /// sent to the engine, and the engine's answer.
    ///
    /// If the helper has changed the record, no other node has done so in between, and fencing
    /// evidence stays valid. Without this call the peer is fenced a second time after the
    /// promotion.
    pub fn handled(&mut self, request: &Request, answer: Answer) {
        if let (Request::MarkOutdated(swap), Answer::Seen(Some(new_record))) = (request, answer) {
            self.carry_fencing_evidence_over(swap, new_record.revision);
        }
    }

    /// Keeps the fencing evidence valid at `revision`, which this node's own `swap` has produced.
    /// The swap's comparison proves that no other node changed the record in between.
    fn carry_fencing_evidence_over(&mut self, swap: &Swap, revision: Revision) {
        if self.fencing_evidence_revision == swap.expect {
            self.fencing_evidence_revision = revision;
        }
    }

    /// Lets a Primary whose lease ended while no agent was running ask the engine before it steps
    /// down: if no peer has taken over, the service continues. Call it once, at the start.
    ///
    /// This delays stepping down by at most two request timeouts. It has no effect before
    /// [`until`](Self::until), so it never makes a node miss that deadline.
    pub fn confirm_first(&mut self, now: Duration) {
        if now >= self.until() {
            self.startup_confirmation_deadline = now + 2 * self.config.patience;
        }
    }

    /// Whether [`confirm_first`](Self::confirm_first) still waits for the engine. While it waits,
    /// [`until`](Self::until) is in the past, and must not be given to a watchdog.
    #[must_use]
    pub fn is_confirming(&self, now: Duration) -> bool {
        now < self.startup_confirmation_deadline && now >= self.until()
    }

    /// Decides which action this node must take at `now`, given DRBD's state.
    pub fn poll(&mut self, now: Duration, drbd: &Drbd) -> Action {
        self.track_connections(now, drbd);
        let last_record = match self.record_to_act_on(now, drbd.primary, !drbd.clean.is_empty()) {
            Ok(last_record) => last_record,
            Err(action) => return action,
        };
        let has_response_to_act_on = std::mem::take(&mut self.has_response_to_act_on);
        let next_action = if last_record.record.owner == self.me {
            self.poll_as_owner(now, drbd, &last_record, has_response_to_act_on)
        } else {
            self.poll_as_standby(now, drbd, &last_record, has_response_to_act_on)
        };
        next_action.unwrap_or_else(|why| Action::Wait(Some(why)))
    }

    /// Replaces [`poll`](Self::poll) while DRBD's state cannot be read. The agent then only reads
    /// the record, and keeps the lease if the node was Primary when its state was last read. The
    /// agent changes neither the owner nor the current nodes, and rule 5 does not apply.
    pub fn poll_without_drbd(&mut self, now: Duration, was_primary: bool) -> Action {
        let last_record = match self.record_to_act_on(now, was_primary, true) {
            Ok(last_record) => last_record,
            Err(action) => return action,
        };
        let renewal_due_at = self.next_request_due_at(self.confirmed_renewal_at, self.config.renew);
        // Hold back the next request briefly, because DRBD's state may soon be readable again. A
        // new request would discard the engine's last response before `poll` could act on it.
        let may_delay_request = self.has_response_to_act_on
            && (!was_primary || self.has_time_for_request_before_renewal(now));
        if may_delay_request && now < self.last_response_at + self.config.renew / 2 {
            return Action::Wait(None);
        }
        match self.lease {
            None if was_primary => self.start_request(
                now,
                Request::Acquire(last_record.swap_to_reacquire(self.config.lease)),
            ),
            Some(lease) if was_primary && now >= renewal_due_at => {
                self.start_request(now, Request::Renew(lease))
            }
            _ if now >= self.next_request_due_at(self.record_read_at, self.config.renew) => {
                self.start_request(now, Request::Observe)
            }
            _ => Action::Wait(None),
        }
    }

    /// Returns the ownership record on which this poll can decide. `Err` holds an action that must
    /// come first: stepping down, reading the record, or waiting for the engine.
    fn record_to_act_on(
        &mut self,
        now: Duration,
        is_primary: bool,
        any_disk_is_clean: bool,
    ) -> Result<VersionedRecord, Action> {
        self.renewal_postponed = false;
        if is_primary {
            self.may_stay_primary(now, any_disk_is_clean)
                .map_err(Action::LetGo)?;
        }
        if let Some(pending_request) = self.pending_request {
            if now < pending_request.sent_at + self.config.patience {
                return Err(Action::Wait(Some(Refused::NoAnswer)));
            }
            self.pending_request = None;
            self.abandon_request(&pending_request.request);
        }
        match self.last_record {
            Some(last_record) => Ok(last_record),
            None if self.record_absent
                && now < self.next_request_due_at(self.record_read_at, self.config.renew) =>
            {
                Err(Action::Wait(Some(Refused::NoRecord)))
            }
            None => Err(self.start_request(now, Request::Observe)),
        }
    }

    /// Processes the engine's response to the request of `ticket`. Late responses are ignored.
    pub fn handle_response(&mut self, now: Duration, ticket: Ticket, answer: Answer) {
        // A request that failed without an answer stays pending until its timeout, so that the
        // agent does not retry an unreachable engine in a tight loop.
        let Some(pending_request) = self
            .pending_request
            .filter(|pending_request| pending_request.ticket == ticket && answer != Answer::Silent)
        else {
            return;
        };
        self.pending_request = None;
        self.last_response_at = now;
        self.has_response_to_act_on = match (pending_request.request, answer) {
            (Request::Observe, Answer::Seen(Some(new_record))) => {
                new_record.record.owner != self.me
            }
            (Request::MarkOutdated(_), Answer::Seen(_)) => true,
            (_, answer) => matches!(answer, Answer::Renewed | Answer::Acquired(..)),
        };
        match (pending_request.request, answer) {
            (Request::Observe, Answer::Seen(new_record)) => {
                self.handle_record_read(now, new_record)
            }
            (Request::Acquire(swap), Answer::Acquired(new_record, lease)) => {
                self.handle_own_swap(now, &swap, new_record);
                self.lease = Some(lease);
                self.confirmed_renewal_at = pending_request.sent_at;
                self.takeover_wait_started_at = now;
                // Forget when the former owner last renewed its lease: it may have renewed again
                // between this node's last read and this acquisition.
                self.peer_silence = None;
            }
            (Request::Renew(_), Answer::Renewed) => {
                self.confirmed_renewal_at = pending_request.sent_at
            }
            (Request::Release(swap), Answer::Seen(Some(new_record))) => {
                self.handle_own_swap(now, &swap, new_record);
                (self.lease, self.switchover_target, self.fenced_nodes) = (None, None, Nodes::NONE);
            }
            (Request::MarkOutdated(swap), Answer::Seen(Some(new_record))) => {
                self.handle_own_swap(now, &swap, new_record);
                self.just_written_current_nodes = Some(swap.record.current);
            }
            (Request::MarkCurrent(swap), Answer::Seen(Some(new_record))) => {
                self.handle_own_swap(now, &swap, new_record);
                // A node that is current again has restarted, so its fencing evidence is void.
                self.fenced_nodes = self.fenced_nodes.but(swap.record.current);
            }
            (request, Answer::Lost) => {
                self.last_record = None;
                if let Request::Renew(_) = request {
                    self.lease = None;
                }
            }
            _ => self.abandon_request(&pending_request.request),
        }
    }

    /// Discards what an unanswered `request` makes uncertain: the engine may have executed the
    /// request, or may still execute it.
    pub(crate) fn abandon_request(&mut self, request: &Request) {
        match request {
            Request::Observe | Request::Renew(_) => {}
            Request::MarkOutdated(_) | Request::MarkCurrent(_) => self.last_record = None,
            Request::Acquire(_) | Request::Release(_) => {
                // Dropping the lease makes this node send a new `Acquire` if it is the owner. That
                // swap changes the record's revision, so the unanswered request can no longer take
                // effect.
                self.last_record = None;
                self.lease = None;
                self.switchover_target = None;
            }
        }
    }

    /// Makes `request` the pending request under a new ticket, and returns the action that sends
    /// it.
    fn start_request(&mut self, now: Duration, request: Request) -> Action {
        self.last_request_ticket += 1;
        let ticket = Ticket(self.last_request_ticket);
        if let Request::Acquire(swap) | Request::MarkCurrent(swap) = request {
            self.add_possibly_current_peers(swap.record.current);
        }
        self.just_written_current_nodes = None;
        self.has_response_to_act_on = false;
        self.pending_request = Some(PendingRequest {
            ticket,
            request,
            sent_at: now,
        });
        Action::Ask(ticket, request)
    }

    fn handle_record_read(&mut self, now: Duration, new_record: Option<VersionedRecord>) {
        self.remember_record(now, new_record);
        if new_record.is_none_or(|new_record| new_record.revision != self.fencing_evidence_revision)
        {
            self.fenced_nodes = Nodes::NONE;
        }
        // A read only adds to the peers that could take over. It removes none, because an
        // unanswered request that records a peer as current may still reach the engine.
        if let Some(new_record) = new_record {
            self.add_possibly_current_peers(new_record.record.current);
        }
    }

    /// Processes a successful swap of this process. The revision has changed, so no older request
    /// can succeed any more, and only the peers that `swap` names are current.
    fn handle_own_swap(&mut self, now: Duration, swap: &Swap, new_record: VersionedRecord) {
        self.remember_record(now, Some(new_record));
        self.carry_fencing_evidence_over(swap, new_record.revision);
        self.possibly_current_peers = swap.record.current.without(self.me);
    }

    /// Stores the record that the engine has returned, and drops the state that it contradicts.
    fn remember_record(&mut self, now: Duration, new_record: Option<VersionedRecord>) {
        let lease_expired_revision = new_record
            .filter(|new_record| !new_record.held)
            .map(|new_record| new_record.revision);
        if self.lease_expired_revision != lease_expired_revision {
            self.lease_expired_revision = lease_expired_revision;
            self.lease_expired_since = now;
        }
        if new_record.is_none_or(|new_record| new_record.record.owner != self.me) {
            self.lease = None;
        }
        // If the record names another owner, a requested switchover is over, even if the engine's
        // response was lost. Clear its target, so that the switchover does not start again when
        // this node next becomes the owner.
        if new_record.is_some_and(|new_record| new_record.record.owner != self.me) {
            self.switchover_target = None;
        }
        self.record_read_at = now;
        self.record_absent = new_record.is_none();
        self.last_record = new_record;
    }

    /// Counts `nodes` among the peers that could take over, to which rule 5 requires a connection.
    fn add_possibly_current_peers(&mut self, nodes: Nodes) {
        self.possibly_current_peers = self.possibly_current_peers.and(nodes).without(self.me);
    }

    /// Updates the times that depend on DRBD's connections: the start of the wait for a former
    /// owner, and the renewal that rule 5 implies.
    fn track_connections(&mut self, now: Duration, drbd: &Drbd) {
        // A peer that was Primary at the last poll, or whose connection was lost since, may have
        // answered clients until now. So the wait for that peer's lease to end starts again.
        if self.saw_primary_peer || self.connection_losses_at_last_poll != drbd.losses {
            (self.takeover_wait_started_at, self.last_peer_contact_at) = (now, now);
        }
        self.saw_primary_peer = !drbd.primaries.is_empty();
        self.connection_losses_at_last_poll = drbd.losses;
        // Rule 5: DRBD refuses a second Primary among connected nodes, so a connection to every
        // possible successor counts as a renewal. DRBD notices a failed link up to
        // `loss_detection_time` late, so the renewal is dated back by that time.
        if let Some(loss_detection_time) = self.config.notices_loss
            && drbd.primary
            && self
                .possibly_current_peers
                .but(self.outdated_peers)
                .is_within(drbd.connected)
        {
            self.implied_renewal_at = self
                .implied_renewal_at
                .max(now.saturating_sub(loss_detection_time));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::{ErrorKind, Memory};

    pub(super) fn test_config() -> Config {
        let seconds = Duration::from_secs;
        Config {
            nodes: [0, 1]
                .map(|place| Node::new(place).unwrap())
                .into_iter()
                .collect(),
            lease: seconds(15),
            margin: seconds(2),
            stop: seconds(3),
            renew: seconds(2),
            patience: seconds(2),
            grace: seconds(1),
            notices_loss: None,
        }
    }

    #[test]
    fn lease_too_short_for_the_other_timeouts_is_refused() {
        let seconds = Duration::from_secs;
        test_config().check().unwrap();
        let short = Config {
            lease: seconds(13),
            ..test_config()
        };
        assert_eq!(short.check().unwrap_err().kind(), ErrorKind::Config);
        let noticed = |loss| Config {
            notices_loss: Some(seconds(loss)),
            ..test_config()
        };
        noticed(7).check().unwrap();
        assert!(
            noticed(8)
                .check()
                .unwrap_err()
                .to_string()
                .contains("ping-int")
        );
    }

    /// Follows a standby through each step and wait, from a missing record to a running service.
    #[test]
    fn standby_acquires_the_record_serves_and_steps_down_when_renewals_stop() {
        let [node1, node2] = [0, 1].map(|place| Node::new(place).unwrap());
        let mut engine = Memory::new();
        let mut agent = Agent::new(node2, Arc::new(test_config()), Duration::ZERO);
        let mut drbd = Drbd {
            clean: Nodes::only(node2),
            ..Drbd::default()
        };
        let mut now = Duration::from_secs(100);
        let mut step = |engine: &mut Memory, drbd: &Drbd, seconds| {
            now += Duration::from_secs(seconds);
            let action = agent.poll(now, drbd);
            if let Action::Ask(ticket, request) = action {
                agent.handle_response(now, ticket, request.put_to(engine).0);
            }
            action
        };
        assert!(matches!(
            step(&mut engine, &drbd, 0),
            Action::Ask(_, Request::Observe)
        ));
        assert_eq!(
            step(&mut engine, &drbd, 1),
            Action::Wait(Some(Refused::NoRecord))
        );

        let both = test_config().nodes;
        let swap = Swap::first(node1, both, test_config().lease);
        send_to_engine(&mut engine, Request::Acquire(swap));
        assert!(matches!(
            step(&mut engine, &drbd, 1),
            Action::Ask(_, Request::Observe)
        ));
        assert_eq!(
            step(&mut engine, &drbd, 0),
            Action::Wait(Some(Refused::LeaseHeld))
        );
        engine.expire();
        assert!(matches!(
            step(&mut engine, &drbd, 1),
            Action::Ask(_, Request::Observe)
        ));
        assert_eq!(
            step(&mut engine, &drbd, 0),
            Action::Wait(Some(Refused::Grace))
        );
        assert!(matches!(
            step(&mut engine, &drbd, 1),
            Action::Ask(_, Request::Observe)
        ));
        assert!(matches!(
            step(&mut engine, &drbd, 0),
            Action::Ask(_, Request::Acquire(_))
        ));
        assert_eq!(engine.record.unwrap().current, both);
        assert_eq!(
            step(&mut engine, &drbd, 1),
            Action::Wait(Some(Refused::MaySpeak))
        );
        for _ in 0..6 {
            assert!(matches!(
                step(&mut engine, &drbd, 2),
                Action::Ask(_, Request::Renew(_))
            ));
        }
        assert_eq!(step(&mut engine, &drbd, 2), Action::Promote);
        assert!(matches!(
            step(&mut engine, &drbd, 0),
            Action::Ask(_, Request::Renew(_))
        ));
        drbd.primary = true;
        assert!(matches!(
            step(&mut engine, &drbd, 0),
            Action::Ask(_, Request::MarkOutdated(_))
        ));
        assert_eq!(step(&mut engine, &drbd, 0), Action::Serve);
        drbd.serving = true;
        assert_eq!(step(&mut engine, &drbd, 0), Action::Wait(None));
        // Renewals are no longer confirmed.
        assert_eq!(
            step(&mut engine, &drbd, 10),
            Action::LetGo(Refused::EvidenceOver)
        );
    }

    #[test]
    fn fence_proof_survives_only_record_changes_made_by_this_node() {
        let setup = Arc::new(test_config());
        let [me, lost] = [0, 1].map(|n| setup.nodes.iter().nth(n).unwrap());
        let seen = |revision| VersionedRecord {
            record: Swap::first(me, Nodes::NONE, setup.lease).record,
            revision: Revision(revision),
            held: true,
        };
        for (before, after, read, holds) in [(5, 6, 6, true), (6, 7, 7, false), (5, 6, 7, false)] {
            let mut agent = Agent::new(me, Arc::clone(&setup), Duration::ZERO);
            agent.handle_record_read(Duration::ZERO, Some(seen(5)));
            agent.proved_off(lost, Revision(5));
            let swap = seen(before).swap_to_outdate(me, Nodes::only(lost)).unwrap();
            let answer = Answer::Seen(Some(seen(after)));
            agent.handled(&Request::MarkOutdated(swap), answer);
            agent.handle_record_read(Duration::ZERO, Some(seen(read)));
            assert_eq!(
                agent.fenced_nodes.contains(lost),
                holds,
                "{before} {after} {read}"
            );
        }
    }

    /// The owner's disk had failed, and its node is back from a restart.
    #[test]
    fn takeover_waits_for_a_connected_owner_only_if_its_data_is_current() {
        let [node1, node2] = [0, 1].map(|place| Node::new(place).unwrap());
        let takes_after = |current| {
            let mut engine = Memory::new();
            let mut swap = Swap::first(node1, current, test_config().lease);
            swap.record.current = current;
            send_to_engine(&mut engine, Request::Acquire(swap));
            engine.expire();
            let mut agent = Agent::new(node2, Arc::new(test_config()), Duration::ZERO);
            let drbd = Drbd {
                connected: Nodes::only(node1),
                clean: Nodes::only(node2),
                ..Drbd::default()
            };
            let mut times = (0..300).map(|tenths| Duration::from_millis(100 * tenths));
            let takeover_at = times.find(|now| match agent.poll(*now, &drbd) {
                Action::Ask(ticket, request) => {
                    agent.handle_response(*now, ticket, request.put_to(&mut engine).0);
                    matches!(request, Request::Acquire(_))
                }
                _ => false,
            });
            takeover_at.unwrap().as_secs()
        };
        assert_eq!(takes_after(test_config().nodes), 16);
        assert_eq!(takes_after(Nodes::only(node2)), 1);
    }

    /// The engine has executed a switchover, but the agent only gets the conflict of a repeated
    /// request.
    #[test]
    fn switchover_whose_etcd_response_was_lost_is_not_repeated() {
        let [node1, node2] = [0, 1].map(|place| Node::new(place).unwrap());
        let both = test_config().nodes;
        let mut engine = Memory::new();
        let swap = Swap::first(node1, both, test_config().lease);
        send_to_engine(&mut engine, Request::Acquire(swap));
        let mut agent = Agent::new(node1, Arc::new(test_config()), Duration::ZERO);
        let drbd = Drbd {
            connected: Nodes::only(node2),
            clean: both,
            ..Drbd::default()
        };
        agent.hand_over(node2);
        let mut released = 0;
        for second in 100..140 {
            let now = Duration::from_secs(second);
            let Action::Ask(ticket, request) = agent.poll(now, &drbd) else {
                continue;
            };
            let (mut answer, _) = request.put_to(&mut engine);
            if let Request::Release(_) = request {
                released += 1;
                answer = Answer::Lost;
            }
            agent.handle_response(now, ticket, answer);
            // The other node has seen that it owns the resource, and moves it back.
            if let Some(seen) = agent.seen().filter(|seen| seen.record.owner == node2) {
                let back = seen.swap_to_hand_over(node1).unwrap();
                send_to_engine(&mut engine, Request::Release(back));
            }
        }
        assert_eq!(released, 1);
        assert_eq!(agent.seen().unwrap().record.owner, node1);
    }

    fn send_to_engine(engine: &mut Memory, request: Request) {
        assert!(request.put_to(engine).1.is_none());
    }
}
