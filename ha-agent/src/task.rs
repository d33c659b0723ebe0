//! The task of an etcd resource: polls DRBD, and executes the actions of [`ha_arbiter::Agent`].
//!
//! Nothing here waits for etcd or for an operation: both have threads of their
//! own, and meanwhile the lease is renewed. A service counts from the moment
//! when its start has begun until its stop has ended.

mod containers;
mod fencing;
mod peers;
mod safety;

use std::net::IpAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime};

use drbd_nl::{Drbd, Minor, Operation, ResourceName};
use ha_arbiter::{Action, Agent, Answer, Config, Node, Nodes, Refused, Request, Revision, Swap};
use ha_failover::agent::{AgentState, ResourceStatus};
use ha_failover::facts::{self, Role};
use ha_failover::operate::Guard;
use ha_failover::placement::{Fence, Watchdog as WatchdogMode};
use ha_failover::runtime::resolve;
use ha_failover::silence::Timer;
use ha_failover::{Attestation, Cluster, Outcome, Power, Report, Resource, Takeover};
use node_ops::{files, modules};

use crate::config::ArbiterConfig;
use crate::error::{Error, Result};
use crate::etcd_client::{Answered, EtcdClient, NoteWrite, Question};
use crate::events::Events;
use crate::failback::Failback;
use crate::flap_guard::FlapGuard;
use crate::handle::{Inbox, TaskHandle};
use crate::heartbeats::Heartbeats;
use crate::notes::{MemberStatus, Notes, SwitchoverRequest};
use crate::operations::{operation, silencer, with_failover_reason};
use crate::restart::{self, ProbeFailures, RestartPolicy};
use crate::runtime::{locked, log, now, point, spawn};
use crate::status::{self, DowntimeTimer, StatusExt};
use crate::systemd::StopReason;
use crate::view::view;
use crate::watchdog::{self, Watchdog};
use peers::PendingSwitchover;
use safety::StepDown;

/// How long DRBD may take for a request, its call of the fence-peer handler included.
const REQUEST: Duration = Duration::from_secs(15);

/// From one failure of the same kind to the next attempt.
const PAUSE: Duration = Duration::from_secs(2);

/// After so many refusals of its stop a switchover is given up. The reason of the first ones may
/// pass.
const REFUSALS: u32 = 4;

/// How long a service may take to move when the agent ends. The unit waits for longer.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);

/// When an earlier process of this boot renewed last, by resource.
pub(super) const RENEWED: &str = "/run/ha-failover/agent";

/// How often a node that is not recorded as current reports the end of its resync again.
const UNHEARD: Duration = Duration::from_secs(15);

/// What a task is told by other threads.
pub(super) enum Message {
    Answered(Box<Answered>),
    /// An operation has ended, or could not be carried out.
    Ended(Result<Box<Report>>),
    Off(Node, Revision, Result<String, String>),
    /// What DRBD's handler has asked etcd, and the answer.
    Handled(Request, Answer),
    /// The fence command has said whether the lost owner is off, or has failed to.
    PowerAsked,
    /// What the fence device says about a node that was connected.
    DeviceTested(Node, Power),
    Switchover(SwitchoverRequest),
    /// The preferred node has passed its preflight checks.
    MayFailBack,
    /// Somebody says that the lost nodes are off.
    Attested(String),
    /// The containers that fail their health checks.
    Probed(ProbeFailures),
    Resume,
}

/// A task, for other threads.
pub(super) struct Handle {
    pub(super) name: String,
    pub(super) config: ArbiterConfig,
    /// Where DRBD reaches the nodes.
    pub(super) addresses: Vec<(String, IpAddr)>,
    /// For DRBD's handler, which must not wait for the task.
    pub(super) record: Mutex<EtcdClient>,
    /// This node's disk has the data, as far as is known.
    pub(super) fit: AtomicBool,
    /// It is served, and nothing waits for etcd's answers.
    calm: AtomicBool,
    mailbox: TaskHandle<Message>,
}

impl Deref for Handle {
    type Target = TaskHandle<Message>;

    fn deref(&self) -> &Self::Target {
        &self.mailbox
    }
}

impl Handle {
    /// Hands a switchover to the active node, and returns the name by which its answer is known.
    pub(super) fn request_switchover(&self, to: Option<&str>) -> Result<String, String> {
        let status = self.status();
        let me = self.config.members.name(self.config.me).unwrap_or_default();
        let Some(owner) = status.owner.clone() else {
            return Err(format!(
                "{} has no owner: {}",
                self.name,
                status.description()
            ));
        };
        let request = SwitchoverRequest {
            id: format!("{me}-{}", now().as_millis()),
            from: owner,
            to: to.map(str::to_owned),
        };
        let id = request.id.clone();
        if request.from == me {
            self.send(Message::Switchover(request));
        } else {
            peers::post_request(&mut locked(&self.record), &request)?;
        }
        Ok(id)
    }

    pub(super) fn attest(&self, text: &str) {
        self.send(Message::Attested(text.to_owned()));
    }

    pub(super) fn resume(&self) {
        self.send(Message::Resume);
    }
}

/// The operation that runs.
enum Busy {
    Up(Guard),
    Serve(Guard),
    StepDown,
    /// Of a container.
    Restart(Guard),
}

/// What has become of the stops for a switchover.
#[derive(Default)]
struct Stops {
    refused: u32,
    /// One of them may have changed something.
    begun: bool,
}

/// How far it is known whether there is a record.
#[derive(Clone, Copy)]
enum First {
    Unknown,
    Asked(Duration),
    Absent,
}

pub(super) struct Task {
    cluster: Cluster,
    resource: Resource,
    digest: String,
    machine: Option<String>,
    state_dir: PathBuf,
    node: ha_failover::Node,
    handle: Arc<Handle>,
    /// Set when the agent is to end.
    stopped: Arc<OnceLock<StopReason>>,
    inbox: Inbox<Message>,
    questions: Sender<Question>,
    events: Arc<Events>,
    first: First,
    agent: Option<Agent>,
    noted: Duration,
    serving: bool,
    busy: Option<Busy>,
    /// The resource is to be in the kernel.
    wants_up: bool,
    /// Not before then: the next attempt to bring it up, and to do anything else.
    up_retry_at: Duration,
    retry_at: Duration,
    /// A switchover that goes on when the service has stopped.
    moving: Option<Node>,
    stops: Stops,
    /// A switchover that was asked for.
    pending_switchover: Option<PendingSwitchover>,
    /// The last one that was seen in etcd.
    last_request_id: Option<String>,
    /// The last one that this process has answered.
    answered: Option<String>,
    failback: Failback,
    may_fail_back: bool,
    notes: Notes,
    /// The record as it was last read or written.
    record: Option<ha_arbiter::Record>,
    /// There was none when etcd was last asked.
    no_record: bool,
    /// The text of this node's manual-mode marker.
    by_hand: Option<String>,
    /// What DRBD said at the last poll.
    last: ha_arbiter::Drbd,
    note_writer: Sender<NoteWrite>,
    /// What this node has last said of itself, and when.
    announced: Option<(MemberStatus, Duration)>,
    /// When the notes were last asked for, while nothing else is.
    asked_notes: Duration,
    restart_policy: RestartPolicy,
    downtime: DowntimeTimer,
    /// The containers are to be looked at.
    probes: Arc<AtomicBool>,
    /// Restarts did not help, and no other node can serve it.
    restarts_exhausted: Option<String>,
    watchdog: Arc<Watchdog>,
    /// Why this node has no watchdog, where it needs one.
    watchdog_error: Option<String>,
    /// The last question of the active node, whether this one can.
    asked: Option<String>,
    flap_guard: FlapGuard,
    /// Since when this node is connected, is not recorded as current, and has not reported again.
    unheard: Option<Duration>,
    /// It was held at the last poll.
    blocked: bool,
    /// For which record, and when, lost nodes were to be switched off.
    fenced: Option<(Revision, Duration)>,
    /// The peer that `fencing_failed` in the status refers to.
    fencing_failed_for: Option<Node>,
    /// Not before then: the next question whether the lost owner is off.
    power_retry_at: Duration,
    /// The former owner and the new epoch, from this node's failover until its start.
    taken_from: Option<(Node, u64)>,
    heartbeats: Heartbeats,
    /// The node whose fence device was tested last, and when the next test is due.
    device_tested: Option<(Node, Duration)>,
    /// The nodes that their fence devices reported as off while they were connected.
    misreported: Nodes,
    /// The protocol's times with the kernel's ping times.
    timing: Config,
    /// The last moment at which all peers were certainly connected.
    connected_at: Duration,
    /// Why the state directory could not be written at the last check.
    unwritable: Option<String>,
    silencer: Timer,
    step_down: StepDown,
    status: ResourceStatus,
}

impl Task {
    pub(super) fn new(
        cluster: &Cluster,
        resource: &Resource,
        stopped: &Arc<OnceLock<StopReason>>,
        watchdog: &Arc<Watchdog>,
        events: &Arc<Events>,
    ) -> Result<(Self, Arc<Handle>)> {
        let name = resource.name.clone();
        let mut node = cluster.node(&name)?;
        node.ask_holders(false);
        let facts = node.facts()?;
        let config = ArbiterConfig::new(resource, &facts).map_err(|e| e.context(&name))?;
        let state_dir = &cluster.placement().local.state_dir;
        files::make_dirs(&state_dir.join(&name), files::PRIVATE_DIR)?;
        files::make_dirs(&resolve(RENEWED), files::PRIVATE_DIR)?;
        let record = || {
            let (etcd, members) = (config.etcd.clone(), &config.members);
            EtcdClient::new(etcd, &name, members, cluster.name(), state_dir)
        };
        let (mailbox, inbox) = TaskHandle::new(&name, events);
        let handle = Arc::new(Handle {
            name: name.clone(),
            record: Mutex::new(record()),
            fit: AtomicBool::new(false),
            calm: AtomicBool::new(false),
            mailbox,
            addresses: resource
                .nodes
                .iter()
                .map(|(name, node)| (name.clone(), node.address))
                .collect(),
            config: config.clone(),
        });
        let sender = Arc::clone(&handle);
        let questions = record().spawn_worker(move |answered| {
            let message = Message::Answered(answered.into());
            if sender.calm.load(Ordering::SeqCst) {
                sender.enqueue(message);
            } else {
                sender.send(message);
            }
        });
        let automatic = resource.automatic.as_ref();
        let automatic = automatic
            .ok_or_else(|| Error::config("[resource.automatic] is missing").context(&name))?;
        let (probes, sender) = (Arc::new(AtomicBool::new(false)), Arc::clone(&handle));
        if automatic.failed_probes > 0 {
            let send = move |failures| sender.send(Message::Probed(failures));
            restart::watch(cluster, &name, automatic, Arc::clone(&probes), send)?;
        }
        let (setup, fences) = (&config.setup, resource.fence != Fence::Operator);
        let within = setup.takeover_within() - if fences { setup.lease } else { Duration::ZERO };
        log(
            &name,
            &format!(
                "failover begins within {} s of a node failure (or of the election, if etcd's \
                 leader fails too){}",
                within.as_secs(),
                if fences {
                    ", plus the time to fence it; if the node is already off, as soon as DRBD \
                     detects the failure"
                } else {
                    ""
                }
            ),
        );
        // An earlier process of this boot has noted it, so there is a record.
        let renewed = std::fs::read_to_string(resolve(RENEWED).join(&name)).ok();
        let renewed = renewed.and_then(|text| text.trim().parse().ok());
        let renewed = renewed.map(Duration::from_millis);
        let agent = renewed.map(|at| Agent::new(config.me, Arc::clone(&config.setup), at));
        if let Some(agent) = agent.as_ref().filter(|agent| now() < agent.until())
            && automatic.watchdog != WatchdogMode::Off
        {
            // One that was killed has left it armed.
            let _ = watchdog.arm(&name, agent.until(), watchdog::timeout(&config.setup));
        }
        // A container that was being restarted does not end the service.
        let interrupted = facts.open.as_ref().is_some_and(|o| o.request != "restart");
        let task = Task {
            cluster: cluster.clone(),
            resource: resource.clone(),
            digest: resource.digest(),
            machine: crate::config::machine(),
            state_dir: state_dir.clone(),
            handle: Arc::clone(&handle),
            stopped: Arc::clone(stopped),
            inbox,
            questions: questions?,
            events: Arc::clone(events),
            first: First::Unknown,
            agent,
            noted: renewed.unwrap_or_default(),
            serving: !interrupted && claimed(&facts),
            busy: None,
            wants_up: !facts.ledger.handed_back,
            up_retry_at: Duration::ZERO,
            retry_at: Duration::ZERO,
            moving: None,
            stops: Stops::default(),
            pending_switchover: None,
            last_request_id: None,
            answered: None,
            failback: Failback::new(automatic),
            may_fail_back: false,
            notes: Notes::default(),
            record: None,
            no_record: false,
            by_hand: std::fs::read_to_string(ha_failover::agent::by_hand(state_dir, &name)).ok(),
            last: ha_arbiter::Drbd::default(),
            note_writer: record().spawn_note_writer()?,
            announced: None,
            asked_notes: Duration::ZERO,
            restart_policy: RestartPolicy::new(automatic),
            downtime: DowntimeTimer::default(),
            probes,
            restarts_exhausted: None,
            watchdog: Arc::clone(watchdog),
            watchdog_error: None,
            asked: None,
            flap_guard: FlapGuard::load(state_dir, &name, automatic.takeovers),
            unheard: None,
            blocked: false,
            fenced: None,
            fencing_failed_for: None,
            power_retry_at: Duration::ZERO,
            taken_from: None,
            heartbeats: Heartbeats::default(),
            device_tested: None,
            misreported: Nodes::NONE,
            timing: Config::clone(&config.setup),
            connected_at: Duration::ZERO,
            unwritable: None,
            silencer: silencer(resource)?,
            step_down: StepDown::No,
            status: status::initial(resource),
            node,
        };
        Ok((task, handle))
    }

    pub(super) fn run(mut self) {
        while self.stopped.get().is_none() {
            self.step();
        }
        if self.serving && self.stopped.get() != Some(&StopReason::Restart) {
            self.drain();
        }
        self.shut_down();
    }

    fn step(&mut self) {
        self.handle.mark_polled();
        self.drain_inbox();
        self.reconcile();
        self.publish();
        self.inbox.wait();
    }

    /// Another node serves from now on. What none takes stays, for `failover shutdown` if the
    /// machine goes off.
    fn drain(&mut self) {
        let name = self.resource.name.clone();
        log(&name, "failover-agent is stopping: switching over");
        if let Err(why) = self.handle.request_switchover(None) {
            log(&name, &format!("no switchover: {why}"));
            return;
        }
        let me = self.cluster.name().to_owned();
        let until = now() + DRAIN_TIMEOUT;
        while now() < until {
            self.step();
            // The other node may have the record, which ends the move, before the stop has ended
            // here.
            let stops = matches!(self.busy, Some(Busy::StepDown));
            let stays = self.serving
                && !stops
                && self.pending_switchover.is_none()
                && self.moving.is_none();
            let moved = if self.stopped.get() == Some(&StopReason::Shutdown) {
                self.status.served_by.as_ref().is_some_and(|by| *by != me)
            } else {
                // If the start fails there, this node takes it back.
                self.status.serving.iter().any(|node| *node != me)
            };
            if stays || moved {
                return;
            }
        }
    }

    fn drain_inbox(&mut self) {
        while let Some(message) = self.inbox.next() {
            match message {
                Message::Answered(answered) => {
                    let Answered {
                        ticket,
                        request,
                        answer,
                        error,
                        notes,
                    } = *answered;
                    if let Some(notes) = notes {
                        self.read(notes);
                        self.no_record = answer == Answer::Seen(None);
                    }
                    if let Answer::Seen(Some(seen)) | Answer::Acquired(seen, _) = &answer {
                        (self.record, self.no_record) = (Some(seen.record), false);
                    }
                    let lost = answer == Answer::Lost;
                    if self.status.engine != error && !lost {
                        let text = error.as_deref().unwrap_or("etcd is reachable again");
                        log(&self.resource.name, text);
                    }
                    // That a comparison was lost is an answer.
                    self.status.engine = error.filter(|_| !lost);
                    match ticket {
                        Some(ticket) => {
                            point("heard", name(&request));
                            if let Some(agent) = &mut self.agent {
                                agent.handle_response(now(), ticket, answer);
                            }
                            self.note();
                        }
                        None => self.handle_first_response(&request, answer),
                    }
                }
                Message::Ended(result) => self.ended(result),
                Message::Off(node, revision, proof) => {
                    self.handle_fence_result(node, revision, proof)
                }
                Message::Handled(request, answer) => {
                    if let Some(agent) = &mut self.agent {
                        agent.handled(&request, answer);
                    }
                }
                Message::PowerAsked => self.power_retry_at = now() + PAUSE,
                Message::DeviceTested(node, power) => self.handle_device_test(node, &power),
                Message::Switchover(request) => {
                    self.pending_switchover = Some(PendingSwitchover::new(request))
                }
                Message::MayFailBack => self.may_fail_back = true,
                Message::Attested(text) => self.attested(&text),
                Message::Probed(failures) => self.handle_probes(&failures),
                Message::Resume => self.resume(),
            }
        }
    }

    /// Writes down when the lease was renewed last, for a process that follows this one.
    fn note(&mut self) {
        let Some(renewed) = self.agent.as_ref().map(Agent::renewed) else {
            return;
        };
        if renewed != self.noted {
            let path = resolve(RENEWED).join(&self.resource.name);
            // An older one is only more careful.
            let _ = files::replace(&path, renewed.as_millis().to_string().as_bytes());
            self.noted = renewed;
        }
    }

    fn reconcile(&mut self) {
        let looked = self.node.drbd_since(self.inbox.since());
        // What was lost before that look is told by now.
        let losses = self.events.losses(&self.resource.name);
        let drbd = match looked {
            Ok(Some(drbd)) => drbd,
            // Busy, or out of order: what is served may go on.
            Err(e) if modules::is_loaded("drbd").unwrap_or(true) => {
                self.status.set_state(AgentState::Unknown, e.chain());
                return;
            }
            _ => {
                self.handle.fit.store(false, Ordering::SeqCst);
                if self.busy.is_none() {
                    self.missing();
                }
                return;
            }
        };
        // While it is stopped it may be about to go.
        self.wants_up &= self.busy.is_some();
        self.follow_kernel(&drbd);
        let me = self.handle.config.me;
        let seen = view(&drbd, &self.handle.config.members, me, self.serving, losses);
        self.last = seen;
        let fit = seen.clean.contains(me);
        self.handle.fit.store(fit, Ordering::SeqCst);
        let by_hand = seen.primary && self.agent.is_none();
        if by_hand {
            self.flap_guard.serves();
        }
        let starts = matches!(self.busy, Some(Busy::Serve(_))) || self.blocked;
        self.status.served_by = if self.serving || by_hand {
            (!starts).then(|| self.cluster.name().to_owned())
        } else {
            drbd.primary_peer().map(str::to_owned)
        };
        if !seen.primary || self.agent.is_none() {
            self.unguard();
        }
        self.downtime.observe(self.status.served_by.is_some());
        let healthy = self.busy.is_none() && !seen.frozen && self.notes.disarmed.is_none();
        let probes = self.serving && !starts && seen.primary && healthy && self.agent.is_some();
        self.probes.store(probes, Ordering::SeqCst);
        if self.in_manual_mode() && self.busy.is_none() {
            self.ignore();
            return;
        }
        // It was deleted while this node did not look. A new one is made as the first one was.
        if self.no_record && self.agent.is_some() && self.busy.is_none() {
            log(&self.resource.name, "the record in etcd was deleted");
            self.forget_record();
        }
        match self.busy {
            None if self.serving && !seen.primary => {
                let text = "became Secondary unexpectedly";
                log(&self.resource.name, text);
                self.reset();
                return;
            }
            // DRBD gives a connection up when both ends were Primary.
            None if drbd.given_up() => self.bring_up(),
            Some(Busy::Up(_)) if !seen.primary => {
                self.status
                    .set_state(AgentState::Configuring, "bringing DRBD up");
                return;
            }
            _ => {}
        }
        let held = self.flap_guard.line(now());
        if held.is_some() || (self.blocked && self.busy.is_some()) {
            self.blocked = true;
            if self.agent.is_none() {
                self.find_record(&drbd, &seen);
            }
            if let Some(line) = held {
                self.status.set_state(AgentState::Blocked, line);
            }
            if seen.primary {
                self.renew(&seen);
            } else {
                self.ask_notes();
            }
            // Its stop has failed, too, and no other node can have it before that.
            if self.serving && self.busy.is_none() && now() >= self.retry_at {
                self.step_down("the start failed", drbd.cannot_write());
            }
            return;
        }
        // Its stop has failed, so it is started anew. Otherwise the state machine keeps what it was
        // told meanwhile.
        if std::mem::take(&mut self.blocked) && self.serving {
            self.reset();
        }
        self.fail_back(&seen);
        self.begin_switchover();
        self.remind(&drbd);
        let moves = self.pending_switchover.is_some() || self.moving.is_some();
        let whole = seen.connected.with(me) == seen.clean;
        let calm = self.status.served_by.is_some() && whole && !seen.frozen && !moves;
        self.handle.calm.store(calm, Ordering::SeqCst);
        // A move away from this node ends although it is not to serve.
        if !seen.primary
            && self.moving.is_none()
            && let Some(why) = self.why_not()
        {
            self.status.set_state(
                AgentState::StandbyNotReady,
                format!("cannot take over: {why}"),
            );
            self.ask_notes();
            return;
        }
        if self.agent.is_none() {
            self.find_record(&drbd, &seen);
        } else {
            self.decide(&drbd, &seen);
        }
    }

    /// The owner only records this node as current when its DRBD has heard of the end of the
    /// resync.
    fn remind(&mut self, drbd: &facts::Drbd) {
        let record = self.agent.as_ref().and_then(Agent::seen);
        let left_out =
            record.is_some_and(|seen| !seen.record.current.contains(self.handle.config.me));
        if !left_out || !drbd.connected() {
            self.unheard = None;
        } else if now() >= *self.unheard.get_or_insert(now()) + UNHEARD {
            self.unheard = None;
            if let Err(e) = self.node.report_end_of_resync() {
                log(
                    &self.resource.name,
                    &format!("cannot report the end of the resync again: {e}"),
                );
            }
        }
    }

    /// The resource is not in the kernel.
    fn missing(&mut self) {
        self.serving = false;
        self.last = ha_arbiter::Drbd::default();
        self.unguard();
        self.status.served_by = None;
        if self.wants_up {
            self.status
                .set_state(AgentState::Configuring, "bringing DRBD up");
            self.bring_up();
        } else {
            self.status.set_down();
        }
    }

    /// Keeps the lease while what has failed is being stopped: until then this node may still
    /// answer clients.
    fn renew(&mut self, seen: &ha_arbiter::Drbd) {
        let Some(agent) = &mut self.agent else {
            return;
        };
        agent.set_notices_loss(self.timing.notices_loss);
        if let Action::Ask(ticket, request) = agent.poll(now(), seen) {
            let _ = self.questions.send((Some(ticket), request));
        }
        self.set_deadline();
        let _ = self.guard();
        self.note();
    }

    /// Does what the state machine says.
    fn decide(&mut self, drbd: &facts::Drbd, seen: &ha_arbiter::Drbd) {
        let Some(agent) = &mut self.agent else {
            return;
        };
        // An answer that was lost makes the state machine forget a move.
        let owner = agent.seen().map(|seen| seen.record.owner);
        if owner.is_some_and(|owner| owner != self.handle.config.me) {
            self.moving = None;
        } else if let Some(to) = self.moving {
            agent.hand_over(to);
        }
        agent.set_notices_loss(self.timing.notices_loss);
        let action = agent.poll(now(), seen);
        self.step_down = match action {
            Action::LetGo(Refused::NotOwner) if self.moving.is_some() => StepDown::No,
            Action::LetGo(_) if drbd.cannot_write() => StepDown::Now,
            Action::LetGo(_) => self.step_down.max(StepDown::Cleanly),
            _ => StepDown::No,
        };
        if seen.primary {
            self.set_deadline();
            // The watchdog logs its own failure.
            let _ = self.guard();
        }
        let rests = self.busy.is_none() && now() >= self.retry_at;
        self.status.why = None;
        let former = owner.filter(|owner| *owner != self.handle.config.me);
        match action {
            // The containers were silenced, but this node has kept the service after all.
            Action::Wait(None) if rests && self.silencer.take_fired() => self.reset(),
            Action::Ask(_, Request::Acquire(_)) if former.is_some() && !self.can_start() => {}
            // Before the record is changed: the owner can go on when it is back.
            Action::Ask(_, Request::Acquire(swap))
                if owner != Some(self.handle.config.me)
                    && !self
                        .flap_guard
                        .may_take_over(&swap.record.epoch.to_string(), SystemTime::now()) =>
            {
                self.handle.wake();
            }
            Action::Ask(ticket, request) => {
                if let (Request::Acquire(swap), Some(former)) = (request, former) {
                    self.taken_from = Some((former, swap.record.epoch));
                }
                point("ask", name(&request));
                // The thread lives as long as this one.
                let _ = self.questions.send((Some(ticket), request));
            }
            Action::Wait(why) => self.report_wait(why, seen),
            Action::Promote if rests && self.can_start() => self.promote(),
            Action::Serve if rests => self.serve(),
            // The disk is being given up: a new generation on it could end in a split brain.
            Action::ResumeIo if self.wants_up && matches!(self.busy, Some(Busy::StepDown)) => {}
            Action::ResumeIo => self.resume_io(drbd),
            Action::LetGo(why) => match &self.busy {
                Some(Busy::Up(guard) | Busy::Serve(guard) | Busy::Restart(guard)) => {
                    guard.interrupted().store(true, Ordering::SeqCst);
                }
                None if rests => {
                    let to = self
                        .moving
                        .and_then(|to| self.handle.config.members.name(to));
                    let moves = to.map(|to| format!("switchover to {to}"));
                    let forced = self.step_down != StepDown::No || drbd.cannot_write();
                    self.step_down(&moves.unwrap_or_else(|| why.meaning().to_owned()), forced);
                }
                _ => {}
            },
            Action::Promote | Action::Serve => {}
        }
        self.note();
    }

    fn report_wait(&mut self, why: Option<Refused>, seen: &ha_arbiter::Drbd) {
        // An answer comes soon, and changes nothing about what is waited for.
        if why == Some(Refused::NoAnswer) {
            return;
        }
        self.status.why = why.map(|why| why.as_str().to_owned());
        let status = &mut self.status;
        match (why, status.served_by.clone()) {
            _ if matches!(self.busy, Some(Busy::Serve(_))) => {
                status.set_state(AgentState::Starting, "starting")
            }
            _ if self.moving.is_some() => {
                status.set_state(AgentState::SwitchingOver, "switching over")
            }
            (None, _) if self.serving => status.set_running(self.restarts_exhausted.as_deref()),
            (Some(Refused::LeaseHeld | Refused::PeerPrimary) | None, Some(node)) => {
                status.set_standby(&node)
            }
            (Some(why), Some(node)) if !self.serving => {
                let text = format!("active on {node}; cannot take over: {}", why.meaning());
                status.set_state(AgentState::StandbyNotReady, text);
            }
            (Some(why), _) => status.set_state(AgentState::Waiting, why.meaning()),
            (None, None) => status.set_state(AgentState::Waiting, "no active node"),
        }
        if let Some(why @ (Refused::TargetNotReady | Refused::WritesWait)) = why
            && self.moving.take().is_some()
        {
            self.abort_switchover(why.meaning());
        }
        match why {
            Some(Refused::LeaseHeld | Refused::Grace) => self.ask_power(seen),
            Some(Refused::PeerPrimary) => self.test_device(seen),
            Some(Refused::MaySpeak) => self.fence_previous_owner(seen),
            _ => {}
        }
    }

    /// Becomes Primary. DRBD asks its handler about nodes that are not connected, and that asks
    /// this program.
    fn promote(&mut self) {
        if let Err(why) = self.guard()
            && self.automatic().watchdog == WatchdogMode::Required
        {
            self.status.set_state(
                AgentState::StandbyNotReady,
                format!("cannot start without a watchdog: {why}"),
            );
            self.watchdog_error = Some(why);
            self.retry_at = now() + PAUSE;
            return;
        }
        point("before", "primary");
        self.status.set_state(AgentState::Starting, "promoting");
        self.publish();
        let name = &self.resource.name;
        let promoted = ResourceName::new(name)
            .map_err(|e| e.to_string())
            .and_then(|name| {
                let drbd = Drbd::open().map_err(|e| e.to_string())?;
                let outcome = drbd.primary(&name, REQUEST).map_err(|e| e.to_string())?;
                outcome.done().map_err(|e| e.to_string())
            });
        match promoted {
            Ok(()) => {
                point("after", "primary");
                log(name, "promoted to Primary");
            }
            Err(why) => {
                log(name, &format!("promotion failed: {why}"));
                self.retry_at = now() + PAUSE;
            }
        }
        self.handle.wake();
    }

    fn resume_io(&mut self, drbd: &facts::Drbd) {
        let resume = || -> drbd_nl::Result<()> {
            let kernel = Drbd::open()?;
            for volume in drbd.volumes.values() {
                let minor = Minor(volume.minor);
                kernel
                    .run(&Operation::ResumeIo { minor }, REQUEST)?
                    .done()?;
            }
            Ok(())
        };
        match resume() {
            Ok(()) => log(
                &self.resource.name,
                "I/O resumed: the disconnected peer is recorded as outdated",
            ),
            Err(e) => log(&self.resource.name, &format!("cannot resume I/O: {e}")),
        }
        self.handle.wake();
    }

    fn serve(&mut self) {
        let Some(agent) = self.agent.as_ref().filter(|agent| now() < agent.until()) else {
            return;
        };
        let epoch = agent.seen().map_or(0, |seen| seen.record.epoch);
        let mut takeover = Takeover::default();
        takeover.routine = self.lost().is_empty();
        takeover.granted = Some(format!("etcd, epoch {epoch}"));
        let guard = Guard::default();
        self.serving = true;
        self.taken_from = None;
        // This start covers whatever was silenced before it.
        let _ = self.silencer.take_fired();
        self.downtime.begin_start();
        self.status.set_state(AgentState::Starting, "starting");
        let request = ha_failover::Request::Takeover(takeover);
        self.begin(Busy::Serve(guard.clone()), request, &guard);
    }

    fn step_down(&mut self, why: &str, forced: bool) {
        self.status
            .set_state(AgentState::Stopping, format!("stepping down: {why}"));
        let accept = Attestation::new("failover-agent: a peer may be active");
        let request = match accept {
            // This stop has no undo, and takes the resource down if its writes are suspended.
            Ok(accept) if forced => {
                self.wants_up = true;
                ha_failover::Request::stop_failing_writes(accept)
            }
            _ => ha_failover::Request::Stop,
        };
        self.begin(Busy::StepDown, request, &Guard::default());
    }

    /// Configures the resource, and connects it.
    fn bring_up(&mut self) {
        if self.busy.is_none() && now() >= self.up_retry_at && !self.in_manual_mode() {
            self.up_retry_at = now() + 10 * PAUSE;
            let guard = Guard::default();
            self.begin(Busy::Up(guard.clone()), ha_failover::Request::Up, &guard);
        }
    }

    fn begin(&mut self, busy: Busy, request: ha_failover::Request, guard: &Guard) {
        let lost = self.handle.config.names(self.lost());
        let cluster = match busy {
            Busy::Serve(_) => with_failover_reason(&self.cluster, &lost),
            _ => self.cluster.clone(),
        };
        let guard = guard.clone();
        let (name, handle) = (self.resource.name.clone(), Arc::clone(&self.handle));
        let work = move || {
            let ended = operation(&cluster, &name, &request, &guard);
            handle.send(Message::Ended(ended.map(Box::new)));
        };
        self.busy = Some(busy);
        if let Err(e) = spawn("ha-operation", work) {
            self.handle.send(Message::Ended(Err(e)));
        }
    }

    fn ended(&mut self, ended: Result<Box<Report>>) {
        let Some(busy) = self.busy.take() else {
            return;
        };
        let outcome = ended.as_ref().ok().map(|report| &report.outcome);
        let result = match (&ended, outcome) {
            (_, Some(Outcome::Done | Outcome::Incomplete { .. })) => Ok(()),
            (Ok(report), _) => Err(report.error_message().unwrap_or_default()),
            (Err(e), _) => Err(e.to_string()),
        };
        if let Err(why) = &result {
            log(&self.resource.name, why);
        }
        match (busy, result) {
            (Busy::Up(_), Ok(())) => self.wants_up = false,
            (Busy::Serve(_), Ok(())) => {
                self.flap_guard.serves();
                self.downtime.finish_start(&mut self.status);
            }
            (Busy::Serve(guard), Err(why)) => {
                if !guard.interrupted().load(Ordering::SeqCst) {
                    self.start_failed(why);
                }
                // What runs of it is stopped, and another node can have it.
                self.begin(
                    Busy::StepDown,
                    ha_failover::Request::Stop,
                    &Guard::default(),
                );
            }
            (Busy::StepDown, Ok(())) if self.moving.is_some() => self.serving = false,
            (Busy::StepDown, Ok(())) => self.reset(),
            (Busy::Up(_) | Busy::Restart(_), _) => {}
            (Busy::StepDown, Err(why)) => self.not_stopped(outcome, &why),
        }
    }

    /// Tries again soon, or gives a switchover up.
    fn not_stopped(&mut self, outcome: Option<&Outcome>, why: &str) {
        if self.step_down != StepDown::No {
            self.step_down = StepDown::Now;
        }
        let refused = matches!(outcome, Some(Outcome::Refused(_)));
        let failed = matches!(
            outcome,
            Some(Outcome::Failed { .. } | Outcome::Undone { .. })
        );
        self.stops.refused += u32::from(refused);
        self.stops.begun |= !refused && outcome.is_some();
        // Another operation, or a step that was too slow, has the lock: then it could not be
        // started either.
        if self.moving.is_none() || !(failed || (refused && self.stops.refused >= REFUSALS)) {
            self.retry_at = now() + PAUSE;
            return;
        }
        self.moving = None;
        self.abort_switchover(why);
        match &mut self.agent {
            Some(agent) if !self.stops.begun => agent.stay(),
            // What has been stopped is started again.
            _ => self.reset(),
        }
    }

    /// The service has ended. What the state machine knew of it is worth nothing, as after a
    /// restart.
    fn reset(&mut self) {
        self.serving = false;
        self.restart_policy = RestartPolicy::new(self.automatic());
        self.restarts_exhausted = None;
        if let Some(agent) = &self.agent {
            let config = &self.handle.config;
            let agent = Agent::new(config.me, Arc::clone(&config.setup), agent.renewed());
            self.agent = Some(agent);
        }
        self.handle.wake();
    }

    /// Without a record nobody decides. The active node makes the first one when all others have
    /// the data.
    fn find_record(&mut self, drbd: &facts::Drbd, seen: &ha_arbiter::Drbd) {
        let config = &self.handle.config;
        let all = config.setup.nodes;
        match self.first {
            First::Asked(at) if now() < at + 5 * PAUSE => {}
            First::Unknown | First::Asked(_) => {
                self.first = First::Asked(now());
                let _ = self.questions.send((None, Request::Observe));
            }
            First::Absent => {
                let ledger = self.node.ledger().unwrap_or_default();
                self.serving = drbd.role == Role::Primary && ledger.serving;
                if self.serving && all.is_within(seen.clean) {
                    let swap = Swap::first(config.me, all, config.setup.lease);
                    self.first = First::Asked(now());
                    let _ = self.questions.send((None, Request::Acquire(swap)));
                    return;
                }
                self.first = First::Asked(now());
                if self.has_noted()
                    && let Err(why) = self.enter_manual_mode()
                {
                    self.status.set_state(AgentState::NoRecord, why.to_string());
                    return;
                }
                let why = match drbd.primary_peer() {
                    _ if crate::kernel::loses_writes(drbd).is_some() => {
                        "DRBD's settings in the kernel are unsafe".to_owned()
                    }
                    Some(node) => format!(
                        "{node} is active, but etcd has no record. Does failover-agent run there, \
                         with the same `endpoints` and `prefix`?"
                    ),
                    None => {
                        "waiting until a node is active and all replicas are in sync".to_owned()
                    }
                };
                self.status
                    .set_state(AgentState::NoRecord, format!("not managed yet: {why}"));
            }
        }
    }

    fn handle_first_response(&mut self, request: &Request, answer: Answer) {
        let First::Asked(at) = self.first else {
            return;
        };
        if self.agent.is_some() || self.in_manual_mode() {
            return;
        }
        let renewed = match answer {
            Answer::Seen(Some(_)) => Duration::ZERO,
            Answer::Acquired(..) => {
                log(&self.resource.name, "automatic failover is enabled");
                at
            }
            Answer::Seen(None) if *request == Request::Observe => {
                self.first = First::Absent;
                return;
            }
            _ => return,
        };
        let config = &self.handle.config;
        self.agent = Some(Agent::new(config.me, Arc::clone(&config.setup), renewed));
    }

    /// The other nodes that were not connected at the last poll.
    fn lost(&self) -> Nodes {
        let config = &self.handle.config;
        config
            .setup
            .nodes
            .without(config.me)
            .but(self.last.connected)
    }

    fn publish(&mut self) {
        let config = &self.handle.config;
        self.status.decides = self.agent.is_some();
        if let Some(record) = self.record {
            self.status.owner = config.members.name(record.owner).map(str::to_owned);
            self.status.epoch = Some(record.epoch);
            self.status.current = config.names(record.current);
        }
        let agent = self.agent.as_ref().filter(|_| self.serving);
        self.status.lease_left_s = agent.map(|agent| agent.until().saturating_sub(now()).as_secs());
        if self.lost().is_empty() {
            self.status.fencing_failed = None;
        }
        self.status.set_blocked(
            self.cluster.name(),
            &self.flap_guard,
            self.restarts_exhausted.as_deref(),
        );
        self.announce();
        self.status.set_watchdog(self.watchdog.status());
        self.handle.publish(&self.status);
    }

    /// Ends what has begun, and leaves the service as it is.
    fn shut_down(&mut self) {
        while self.busy.is_some() && !matches!(self.busy, Some(Busy::Up(_))) {
            self.handle.mark_polled();
            // It begins nothing while it is busy, and keeps the lease and the watchdog going.
            self.reconcile();
            self.inbox.wait();
            self.drain_inbox();
        }
        let name = &self.resource.name;
        // Other resources may take longer.
        self.watchdog.release(name);
        if self.serving {
            log(
                name,
                "remains active without failover-agent. If the replication link fails, I/O is \
                 suspended here and the peer takes over",
            );
        } else {
            log(
                name,
                "no automatic failover to this node while failover-agent is stopped",
            );
        }
    }
}

/// What is asked, in a word.
fn name(request: &Request) -> &'static str {
    match request {
        Request::Observe => "observe",
        Request::Acquire(_) => "acquire",
        Request::Renew(_) => "renew",
        Request::Release(_) => "release",
        Request::MarkOutdated(_) => "mark-outdated",
        Request::MarkCurrent(_) => "mark-current",
    }
}

/// Whether this node serves by its own record, which it has written in this boot.
fn claimed(facts: &ha_failover::Facts) -> bool {
    let ledger = &facts.ledger;
    ledger.serving
        && ledger.claimed_in.as_deref() == Some(&facts.boot_id)
        && facts.mount.store.is_some()
}
