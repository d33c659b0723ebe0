//! The task of a quorum resource: polls DRBD, and executes the actions of
//! [`ha_arbiter::quorum::Agent`].
//!
//! There is no record and no lease: the kernel makes a node Primary only where no other one can
//! write. All that lasts is in the kernel, the mount table and the node's files, so the next agent
//! goes on where one was killed. Only an `after-resync-target` handler that runs when it starts is
//! unknown to it: DRBD tells of a handler by events alone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, SystemTime};

use drbd_nl::{Drbd, ResourceName};
use ha_arbiter::quorum::{Action, Agent, Config, Observation, WaitReason};
use ha_failover::agent::{AgentState, ResourceStatus};
use ha_failover::disarmed::{self, Disarmed, Mode};
use ha_failover::facts::{self, Disk, Role};
use ha_failover::node::Glance;
use ha_failover::operate::Guard;
use ha_failover::placement::{Automatic, Watchdog as WatchdogMode};
use ha_failover::silence::Timer;
use ha_failover::{
    Attestation, Cluster, Code, Maintenance, Outcome, Report, Request, Resource, Severity,
    Takeover, quorum,
};
use node_ops::modules;

use crate::config::unusable;
use crate::error::{Error, Result};
use crate::events::Events;
use crate::failback::Failback;
use crate::flap_guard::FlapGuard;
use crate::handle::{Inbox, TaskHandle};
use crate::operations::{operation, silencer, switchover, with_failover_reason};
use crate::restart::{self, ProbeFailures, RecoveryAction, RestartPolicy};
use crate::runtime::{TICK, log, now, spawn};
use crate::status::{self, DowntimeTimer, StatusExt};
use crate::systemd::StopReason;
use crate::vote::Vote;
use crate::watchdog::Watchdog;
use crate::{failed_nodes, kernel};

/// How much longer a node waits for each preferred one that could take over as well.
const TURN: Duration = Duration::from_secs(2);

/// From one failure of the same kind to the next attempt.
const PAUSE: Duration = Duration::from_secs(2);

/// How often DRBD is asked why this node has no quorum.
const ASK_WHY: Duration = Duration::from_secs(10);

/// How long nothing is taken over while a node that is back is asked whether the agents are
/// disarmed.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// What is done when the service starts: a promotion that DRBD refuses.
const PROMOTES: &str = "promote-quorate";

const VOTE_PENDING: &str = "waiting until this node's quorum vote is sure to count";

pub(super) enum Message {
    Ended(Result<Box<Report>>),
    /// Why DRBD does not make this node Primary; `None` if it would.
    Asked(Option<String>),
    Probed(ProbeFailures),
    /// A node that is back has said whether the agents are disarmed, or (`false`) cannot be asked.
    ModeSynced(String, bool),
    Resume,
}

/// A task, for other threads.
pub(super) struct Handle {
    pub(super) name: String,
    mailbox: TaskHandle<Message>,
}

impl Deref for Handle {
    type Target = TaskHandle<Message>;

    fn deref(&self) -> &Self::Target {
        &self.mailbox
    }
}

enum Busy {
    Up(Guard),
    /// DRBD, why this node has no quorum.
    Asks,
    Serve(Guard),
    StepDown,
    /// Of a container.
    Restart(Guard),
    /// To this node. The reason, if a container fails its health check here.
    Move(Guard, String, Option<String>),
}

pub(super) struct Task {
    cluster: Cluster,
    resource: Resource,
    state_dir: PathBuf,
    boot_id: String,
    node: ha_failover::Node,
    handle: Arc<Handle>,
    /// Set when the agent is to end.
    stopped: Arc<OnceLock<StopReason>>,
    inbox: Inbox<Message>,
    setup: Config,
    agent: Agent,
    busy: Option<Busy>,
    /// An operation that starts the service was interrupted.
    interrupted: bool,
    /// Another process worked on the resource at the last poll.
    external_command: bool,
    /// The node that served last, as far as this one knows.
    last: Option<String>,
    /// The connected nodes with a copy.
    connected: BTreeSet<String>,
    /// Until when the answer of each node that is back is waited for.
    awaiting_mode: BTreeMap<String, Duration>,
    /// When each connected node is asked next; never, unless its last answer has failed.
    mode_query_at: BTreeMap<String, Duration>,
    failback: Failback,
    /// The resource is to be in the kernel.
    wants_up: bool,
    /// Not before then: the next attempt to bring it up, and to step down.
    up_retry_at: Duration,
    stop_retry_at: Duration,
    /// When the grace time ends.
    due: Duration,
    downtime: DowntimeTimer,
    /// DRBD's reason, and when it was last asked for it.
    refused: Option<String>,
    asked: Duration,
    restart_policy: RestartPolicy,
    probes: Arc<AtomicBool>,
    /// Restarts did not help.
    restarts_exhausted: Option<String>,
    watchdog: Arc<Watchdog>,
    flap_guard: FlapGuard,
    vote: Vote,
    silencer: Timer,
    /// The service was stopped, although a ledger that cannot be written may still claim it.
    released: bool,
    /// drbd.conf asks for protocol C.
    synchronous: bool,
    events: Arc<Events>,
    status: ResourceStatus,
}

fn automatic(resource: &Resource) -> &Automatic {
    let automatic = resource.automatic.as_ref();
    automatic.expect("only such resources have a task")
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
        if let Some(problem) = &facts.conf.problem {
            return Err(unusable(&facts.conf.path, problem).context(&name));
        }
        for finding in quorum::findings(&facts.conf, resource) {
            if finding.severity == Severity::Error {
                return Err(Error::config(finding));
            }
            log(&name, &finding.to_string());
        }
        let settings = automatic(resource);
        let (mailbox, inbox) = TaskHandle::new(&name, events);
        let handle = Arc::new(Handle {
            name: name.clone(),
            mailbox,
        });
        let (probes, sender) = (Arc::new(AtomicBool::new(false)), Arc::clone(&handle));
        if settings.failed_probes > 0 {
            let send = move |failures| sender.send(Message::Probed(failures));
            restart::watch(cluster, &name, settings, Arc::clone(&probes), send)?;
        }
        let setup = Config {
            grace: settings.grace,
            turn: TURN,
            pause: PAUSE,
            stop: settings.lease,
        };
        let notices = facts.conf.notices_within.unwrap_or_default();
        log(
            &name,
            &format!(
                "failover begins within {:.1} s of a node failure; a node steps down within {} s \
                 of losing quorum",
                (notices + setup.grace + TICK).as_secs_f32(),
                setup.stop.as_secs()
            ),
        );
        let state_dir = &cluster.placement().local.state_dir;
        let task = Task {
            cluster: cluster.clone(),
            resource: resource.clone(),
            state_dir: state_dir.clone(),
            boot_id: facts.boot_id.clone(),
            handle: Arc::clone(&handle),
            stopped: Arc::clone(stopped),
            inbox,
            setup,
            agent: Agent::new(now()),
            busy: None,
            interrupted: facts.open.as_ref().is_some_and(|o| o.request != "restart"),
            external_command: false,
            last: facts.ledger.owner.clone(),
            connected: BTreeSet::new(),
            awaiting_mode: BTreeMap::new(),
            mode_query_at: BTreeMap::new(),
            failback: Failback::new(settings),
            wants_up: !facts.ledger.handed_back,
            up_retry_at: Duration::ZERO,
            stop_retry_at: Duration::ZERO,
            due: Duration::MAX,
            downtime: DowntimeTimer::default(),
            refused: None,
            asked: Duration::ZERO,
            restart_policy: RestartPolicy::new(settings),
            probes,
            restarts_exhausted: None,
            watchdog: Arc::clone(watchdog),
            flap_guard: FlapGuard::load(state_dir, &name, settings.takeovers),
            vote: Vote::load(state_dir, &name, &facts.boot_id, notices),
            silencer: silencer(resource)?,
            released: false,
            synchronous: facts.conf.protocol.as_deref().is_none_or(|p| p == "C"),
            events: Arc::clone(events),
            status: status::initial(resource),
            node,
        };
        Ok((task, handle))
    }

    pub(super) fn run(mut self) {
        while self.stopped.get().is_none() {
            self.handle.mark_polled();
            self.drain_inbox();
            self.reconcile();
            self.publish();
            self.inbox.wait_until(self.due);
        }
        self.shut_down();
    }

    fn drain_inbox(&mut self) {
        while let Some(message) = self.inbox.next() {
            match message {
                Message::Ended(result) => self.ended(result),
                Message::Asked(why) => (self.busy, self.refused) = (None, why),
                Message::Probed(failures) => self.handle_probes(&failures),
                Message::ModeSynced(node, answered) => {
                    self.awaiting_mode.remove(&node);
                    // Its sshd may start later than its DRBD. No takeover waits for that.
                    if !answered {
                        self.mode_query_at.insert(node, now() + 3 * REJOIN_TIMEOUT);
                    }
                }
                Message::Resume => {
                    self.flap_guard.resume();
                    self.restart_policy = RestartPolicy::new(automatic(&self.resource));
                    self.clear_failures();
                }
            }
        }
    }

    fn reconcile(&mut self) {
        self.status.disarmed = self.disarmed();
        let ignores = self.status.disarmed.as_ref().map(|d| d.mode) == Some(Mode::Ignore);
        self.status.decides = !ignores;
        let drbd = match self.node.drbd_since(self.inbox.since()) {
            Ok(Some(drbd)) => drbd,
            // Busy, or out of order: what is served may go on.
            Err(e) if modules::is_loaded("drbd").unwrap_or(true) => {
                self.status.set_state(AgentState::Unknown, e.chain());
                return;
            }
            _ => {
                self.missing();
                return;
            }
        };
        self.wants_up &= self.busy.is_some();
        if !self.resource.has_data(self.cluster.name()) {
            self.status.served_by = drbd.primary_peer().map(str::to_owned);
            self.watchdog.release(&self.resource.name);
            self.status
                .set_state(AgentState::Tiebreaker, "diskless tiebreaker");
            if !ignores && given_up(&drbd) {
                self.bring_up();
            }
            return;
        }
        self.released &= drbd.role != Role::Primary;
        self.follow_kernel(&drbd);
        self.sync_mode(&drbd);
        self.count(&drbd);
        let glance = match self.node.glance() {
            Ok(glance) => glance,
            Err(e) => {
                self.status.set_state(AgentState::Unknown, e.chain());
                let mut unknown = Glance::default();
                unknown.mounted = true;
                self.guard_only(&drbd, &unknown);
                return;
            }
        };
        let seen = self.observation(&drbd, &glance);
        self.status.epoch = Some(glance.epoch);
        self.status.served_by = if seen.primary && seen.whole {
            Some(self.cluster.name().to_owned())
        } else {
            drbd.primary_peer().map(str::to_owned)
        };
        self.downtime.observe(self.status.served_by.is_some());
        self.status.owner.clone_from(&self.status.served_by);
        if self.status.served_by.is_some() {
            self.last.clone_from(&self.status.served_by);
        }
        self.status.current = current(&drbd, self.cluster.name());
        if seen.primary && seen.whole {
            // Somebody may have started it manually.
            self.flap_guard.serves();
        }
        let quorate = seen.primary && seen.quorum;
        let calm = self.busy.is_none() && self.status.disarmed.is_none();
        self.probes
            .store(quorate && seen.whole && calm, Ordering::SeqCst);
        if ignores && self.busy.is_none() {
            self.ignore();
            return;
        }
        let own = std::process::id().to_string();
        let working = glance.working.as_ref().filter(|w| w.pid != own);
        if let Some(working) = working {
            self.status.set_state(
                AgentState::Busy,
                format!("`failover {}` is in progress", working.command),
            );
            self.agent.refused(now(), &self.setup);
            self.external_command = true;
            self.guard_only(&drbd, &glance);
            return;
        }
        if let Some(Busy::Move(guard, ..)) = &self.busy {
            if seen.primary && !seen.quorum {
                guard.interrupted().store(true, Ordering::SeqCst);
            }
            self.guard_only(&drbd, &glance);
            return;
        }
        if std::mem::take(&mut self.external_command) {
            // It may have been interrupted.
            let open = self.node.facts().ok().and_then(|facts| facts.open);
            self.interrupted = open.is_some();
        }
        let turn = self.agent.poll(now(), &self.setup, &seen);
        self.due = self
            .agent
            .grace_ends(&self.setup, &seen)
            .unwrap_or(Duration::MAX);
        self.set_deadline(turn, &seen, &drbd);
        let guarded = self.guard(&seen);
        // The containers were silenced, but this node has kept the service after all.
        self.interrupted |= self.busy.is_none() && self.silencer.take_fired();
        if turn != Action::LetGo && given_up(&drbd) {
            self.bring_up();
        }
        self.fail_back(calm && quorate && seen.whole);
        self.status.why = None;
        match turn {
            Action::LetGo => self.step_down(&drbd),
            Action::Take => self.take(&seen, guarded),
            Action::Rest(why) => self.report_wait(why, &drbd),
        }
    }

    fn weak_quorum(&self, drbd: &facts::Drbd) -> Option<String> {
        kernel::weak_quorum(drbd, self.resource.data_nodes().len())
    }

    /// Notes the settings in the kernel with which a failover would be unsafe.
    fn follow_kernel(&mut self, drbd: &facts::Drbd) {
        let name = &self.resource.name;
        self.status.unprotected = match self.weak_quorum(drbd) {
            Some(problem) => Some(kernel::explain(
                name,
                &problem,
                "this node does not run the service",
            )),
            None => kernel::asynchronous(drbd)
                .filter(|_| self.synchronous)
                .map(|problem| kernel::explain(name, &problem, "there is no automatic failover")),
        };
    }

    /// Has the containers silenced when another node may start them, whatever becomes of this
    /// thread and of the stop.
    fn set_deadline(&self, turn: Action, seen: &Observation, drbd: &facts::Drbd) {
        // While all peers are connected none of them can be promoted, so there is time for a clean
        // stop.
        let partitioned = drbd.lacks_quorum() || (!seen.quorum && !drbd.connected());
        if turn == Action::LetGo && (partitioned || seen.served) {
            self.silencer.set(Duration::ZERO);
        } else if seen.primary || seen.left {
            self.silencer
                .set(self.agent.until(&self.setup).saturating_sub(now()));
        } else {
            self.silencer.cancel();
        }
    }

    fn count(&mut self, drbd: &facts::Drbd) {
        let counts = self.events.counts(&self.resource.name);
        self.vote.poll(now(), drbd, counts);
    }

    /// What the state machine needs to know.
    fn observation(&self, drbd: &facts::Drbd, glance: &Glance) -> Observation {
        let good = |disk: Disk| matches!(disk, Disk::UpToDate | Disk::Consistent);
        let me = self.cluster.name();
        let mut preferred = self.resource.data_nodes();
        preferred.truncate(preferred.iter().position(|n| *n == me).unwrap_or_default());
        preferred.retain(|node| {
            let peer = drbd.peers.get(*node);
            peer.is_some_and(|p| p.connected() && p.all_disks(Disk::UpToDate))
        });
        let starts = matches!(self.busy, Some(Busy::Serve(_)));
        Observation {
            primary: drbd.role == Role::Primary,
            quorum: !drbd.lacks_quorum() && self.weak_quorum(drbd).is_none(),
            fit: drbd.volumes.values().all(|v| good(v.disk)),
            uncounted: self.vote.in_doubt(),
            waits: drbd.lacks_quorum()
                && drbd.quorum.as_ref().is_some_and(|quorum| quorum.suspends),
            left: (glance.claimed && !self.released) || glance.mounted,
            whole: glance.claimed && glance.mounted && !self.interrupted && !starts,
            served: drbd.primary_peer().is_some(),
            preferred: u32::try_from(preferred.len()).unwrap_or(u32::MAX),
        }
    }

    /// Something else than the decisions here changes what is served. Only the watchdog goes on: it
    /// resets this node when it has had no quorum for too long, and not because that takes long.
    fn guard_only(&mut self, drbd: &facts::Drbd, glance: &Glance) {
        let mut seen = self.observation(drbd, glance);
        // A demoted node without a mounted store serves nothing, whatever its record says by then.
        (seen.whole, seen.left) = (true, glance.mounted);
        let turn = self.agent.poll(now(), &self.setup, &seen);
        self.set_deadline(turn, &seen, drbd);
        // The watchdog logs its own failure.
        let _ = self.guard(&seen);
    }

    /// Whether automatic failover is disarmed.
    fn disarmed(&self) -> Option<Disarmed> {
        let disarmed = Disarmed::read(&self.state_dir);
        let disarmed = disarmed.unwrap_or_else(|_| Some(Disarmed::unclear()));
        if disarmed != self.status.disarmed {
            let text = disarmed.as_ref().map(Disarmed::line);
            let text = text.unwrap_or_else(|| "armed again".to_owned());
            log(&self.resource.name, &text);
        }
        disarmed
    }

    /// Manual mode: nothing is done.
    fn ignore(&mut self) {
        self.silencer.cancel();
        self.watchdog.release(&self.resource.name);
        self.agent = Agent::new(now());
        // What they leave is looked at when the agents are armed again.
        self.external_command = true;
        let disarmed = self.status.disarmed.as_ref();
        let text = disarmed.map_or(String::new(), Disarmed::line);
        self.status.set_state(AgentState::Manual, text);
    }

    /// Asks the nodes that are back whether the agents were disarmed, or armed again, while they or
    /// this one were away.
    fn sync_mode(&mut self, drbd: &facts::Drbd) {
        let copies = drbd.copies().filter(|(_, peer)| peer.connected());
        let connected: BTreeSet<_> = copies.map(|(name, _)| name.to_owned()).collect();
        let before = std::mem::replace(&mut self.connected, connected);
        let back = self.connected.difference(&before);
        // Without that they cannot be asked.
        let asked = |name: &&String| {
            self.resource
                .nodes
                .get(*name)
                .is_some_and(|n| n.ssh.is_some())
        };
        for node in back.filter(asked) {
            self.awaiting_mode
                .insert(node.clone(), now() + REJOIN_TIMEOUT);
            self.mode_query_at.insert(node.clone(), now());
        }
        self.mode_query_at
            .retain(|node, _| self.connected.contains(node));
        for (node, at) in self
            .mode_query_at
            .iter_mut()
            .filter(|(_, at)| now() >= **at)
        {
            let (cluster, resource) = (self.cluster.clone(), self.resource.clone());
            let (handle, node) = (Arc::clone(&self.handle), node.clone());
            let ask = move || {
                let agreed = disarmed::agree(&cluster, &resource, &node);
                if let Err(e) = &agreed {
                    let text = "did not report whether automatic failover is disarmed";
                    log(&resource.name, &format!("{node} {text}: {}", e.chain()));
                }
                handle.send(Message::ModeSynced(node, agreed.is_ok()));
            };
            let thread = thread::Builder::new().name("ha-meets".into());
            if thread.spawn(ask).is_ok() {
                *at = Duration::MAX;
            }
        }
    }

    /// The resource is not in the kernel.
    fn missing(&mut self) {
        self.silencer.cancel();
        self.watchdog.release(&self.resource.name);
        self.status.served_by = None;
        if let Some(disarmed) = self
            .status
            .disarmed
            .as_ref()
            .filter(|_| !self.status.decides)
        {
            self.status.set_state(AgentState::Manual, disarmed.line());
        } else if self.wants_up {
            self.status
                .set_state(AgentState::Configuring, "bringing DRBD up");
            self.bring_up();
        } else if self.busy.is_none() {
            self.status.set_down();
        }
    }

    /// Has the watchdog reset this node if it does not step down in time.
    fn guard(&self, seen: &Observation) -> Result<(), String> {
        let name = &self.resource.name;
        let required = automatic(&self.resource).watchdog;
        if required == WatchdogMode::Off {
            return Ok(());
        }
        let timeout = Duration::from_secs(self.setup.stop.as_secs() / 2);
        let until = self.agent.until(&self.setup);
        let guarded = self.watchdog.arm(name, until, timeout);
        if !seen.primary && !seen.left {
            self.watchdog.release(name);
        }
        guarded.or_else(|why| match required {
            WatchdogMode::Required => Err(why),
            _ => Ok(()),
        })
    }

    fn take(&mut self, seen: &Observation, guarded: Result<(), String>) {
        if self.busy.is_some() {
            return;
        }
        if let Some(line) = self.flap_guard.line(now()).filter(|_| !seen.primary) {
            self.status.set_state(AgentState::Blocked, line);
            return;
        }
        // What this node has served last it serves again.
        let ours = self.last.as_deref() == Some(self.cluster.name());
        let disarmed = self.status.disarmed.as_ref().filter(|_| !ours);
        let why_not = match Maintenance::read(&self.state_dir) {
            Ok(Some(maintenance)) => Some(format!("in maintenance: {}", maintenance.reason)),
            _ if self.awaiting_mode.values().any(|until| now() < *until) => {
                Some("checking whether the rejoined peers are disarmed".to_owned())
            }
            _ if !ours && self.status.unprotected.is_some() => self.status.unprotected.clone(),
            _ => disarmed.map(Disarmed::line).or_else(|| {
                let why = guarded.err();
                why.map(|why| format!("a watchdog is required: {why}"))
            }),
        };
        if let Some(why) = why_not.filter(|_| !seen.primary) {
            self.status.set_state(
                AgentState::StandbyNotReady,
                format!("cannot take over: {why}"),
            );
            return;
        }
        // A takeover that ends this node before it has claimed the store leaves the epoch as it is.
        let attempt = format!("{} {}", self.boot_id, self.status.epoch.unwrap_or_default());
        if !ours && !seen.primary && !self.flap_guard.may_take_over(&attempt, SystemTime::now()) {
            self.handle.wake();
            return;
        }
        self.status.set_state(AgentState::Starting, "starting");
        let mut takeover = Takeover::default();
        takeover.by_quorum = true;
        let guard = Guard::default();
        self.interrupted = true;
        self.downtime.begin_start();
        let others = self.resource.others(self.cluster.name()).into_iter();
        let lost = others.filter(|node| !self.connected.contains(*node));
        let lost: Vec<_> = lost.map(str::to_owned).collect();
        takeover.routine = lost.is_empty();
        let request = Request::Takeover(takeover);
        self.work(Busy::Serve(guard.clone()), move |cluster, name| {
            operation(
                &with_failover_reason(cluster, &lost),
                name,
                &request,
                &guard,
            )
        });
    }

    fn step_down(&mut self, drbd: &facts::Drbd) {
        match &self.busy {
            Some(Busy::Up(guard) | Busy::Serve(guard) | Busy::Restart(guard)) => {
                guard.interrupted().store(true, Ordering::SeqCst);
            }
            None if now() >= self.stop_retry_at => {
                let apart: Vec<_> = drbd.peers.iter().filter(|(_, p)| !p.connected()).collect();
                let apart: Vec<_> = apart.into_iter().map(|(name, _)| name.as_str()).collect();
                let cause = if let Some(problem) = self.weak_quorum(drbd) {
                    problem
                } else if drbd.role == Role::Primary {
                    format!("no quorum without {}", apart.join(", "))
                } else {
                    "DRBD demoted this node because a peer has newer data".to_owned()
                };
                self.status
                    .set_state(AgentState::Stopping, format!("stepping down: {cause}"));
                self.stop_retry_at = now() + PAUSE;
                let why = format!(
                    "failover-agent: no quorum without {}, and a peer may be active",
                    apart.join(", ")
                );
                let request = match Attestation::new(&why) {
                    Ok(accept) => Request::stop_failing_writes(accept),
                    Err(_) => Request::Stop,
                };
                self.begin(Busy::StepDown, request, &Guard::default());
            }
            _ => {}
        }
    }

    fn report_wait(&mut self, why: WaitReason, drbd: &facts::Drbd) {
        self.status.why = Some(why.as_str().to_owned());
        if why != WaitReason::NoQuorum {
            self.refused = self.refused.take().filter(|_| why == WaitReason::Refused);
        }
        match (why, self.status.served_by.clone()) {
            _ if matches!(self.busy, Some(Busy::StepDown | Busy::Move(..))) => return,
            _ if matches!(self.busy, Some(Busy::Serve(_))) => {
                self.status.set_state(AgentState::Starting, "starting")
            }
            (WaitReason::Serves, _) => self.status.set_running(self.restarts_exhausted.as_deref()),
            (WaitReason::Served, Some(node)) => self.report_standby(&node, drbd),
            _ => self
                .status
                .set_state(AgentState::Waiting, self.explain_wait(why)),
        }
        // With a weak quorum the trial promotion would succeed.
        if why == WaitReason::NoQuorum
            && drbd.lacks_quorum()
            && self.busy.is_none()
            && now() >= self.asked + ASK_WHY
        {
            self.asked = now();
            self.ask_why();
        }
    }

    fn report_standby(&mut self, active: &str, drbd: &facts::Drbd) {
        let (state, why) = if let Some(blocked) = self.flap_guard.line(now()) {
            (AgentState::Blocked, blocked)
        } else if !drbd.all_disks(Disk::UpToDate) {
            (AgentState::StandbyNotReady, WaitReason::NotFit.to_string())
        } else if self.vote.in_doubt() {
            (AgentState::StandbyNotReady, VOTE_PENDING.to_owned())
        } else {
            return self.status.set_standby(active);
        };
        self.status
            .set_state(state, format!("active on {active}; {why}"));
    }

    fn explain_wait(&self, why: WaitReason) -> String {
        let name = &self.resource.name;
        match (why, &self.refused) {
            (WaitReason::NoQuorum, Some(refused)) => format!(
                "{why}: {refused}. If the missing nodes are powered off, run `failover takeover \
                 {name}` to confirm fencing and start here"
            ),
            (WaitReason::NotCounted, _) if !self.connected.is_empty() => {
                format!("no active node; {VOTE_PENDING}")
            }
            (WaitReason::NotCounted, _) => format!(
                "{why}, so {} may still be active. If that node is permanently down, `failover \
                 takeover {name}` explains how to start here",
                self.resource.others(self.cluster.name()).join(", ")
            ),
            (WaitReason::Refused, Some(refused)) => format!("{why}: {refused}"),
            _ => why.to_string(),
        }
    }

    /// DRBD tells how many nodes are missing only when it refuses a promotion. Nothing else begins
    /// meanwhile: if it does not refuse, the promotion is taken back.
    fn ask_why(&mut self) {
        let (name, handle) = (self.resource.name.clone(), Arc::clone(&self.handle));
        let why = move || {
            let (resource, drbd) = ResourceName::new(&name).ok().zip(Drbd::open().ok())?;
            let Err(e) = drbd.primary(&resource, ASK_WHY) else {
                // If that fails, the next poll sees it, and starts the service.
                let _ = drbd.secondary(&resource, ASK_WHY);
                return None;
            };
            let told: Vec<_> = e.info().iter().map(ToString::to_string).collect();
            let told = if told.is_empty() {
                e.to_string()
            } else {
                told.join("; ")
            };
            Some(told.trim().to_owned())
        };
        let thread = thread::Builder::new().name("ha-why".into());
        // Without a thread it is asked again.
        if thread
            .spawn(move || handle.send(Message::Asked(why())))
            .is_ok()
        {
            self.busy = Some(Busy::Asks);
        }
    }

    /// Configures the resource, and connects it.
    fn bring_up(&mut self) {
        if self.busy.is_none() && now() >= self.up_retry_at {
            self.up_retry_at = now() + 10 * PAUSE;
            let guard = Guard::default();
            self.begin(Busy::Up(guard.clone()), Request::Up, &guard);
        }
    }

    fn begin(&mut self, busy: Busy, request: Request, guard: &Guard) {
        let guard = guard.clone();
        self.work(busy, move |cluster, name| {
            operation(cluster, name, &request, &guard)
        });
    }

    /// Moves the service to `to`. `unwell`: because a container fails its health check here.
    fn move_to(&mut self, to: String, why: &str, unwell: bool) {
        let (why, unwell) = (why.to_owned(), unwell.then(|| why.to_owned()));
        self.status.set_state(
            AgentState::SwitchingOver,
            format!("switching over to {to}: {why}"),
        );
        let (guard, target) = (Guard::default(), to.clone());
        self.work(
            Busy::Move(guard.clone(), to, unwell),
            move |cluster, name| switchover(cluster, name, &target, &why, &guard),
        );
    }

    fn work(
        &mut self,
        busy: Busy,
        work: impl FnOnce(&Cluster, &str) -> Result<Report> + Send + 'static,
    ) {
        let cluster = self.cluster.clone();
        let (name, handle) = (self.resource.name.clone(), Arc::clone(&self.handle));
        let work = move || {
            let ended = work(&cluster, &name);
            handle.send(Message::Ended(ended.map(Box::new)));
        };
        self.busy = Some(busy);
        if let Err(e) = spawn("ha-operation", work) {
            self.handle.send(Message::Ended(Err(e)));
        }
    }

    fn ended(&mut self, result: Result<Box<Report>>) {
        let Some(busy) = self.busy.take() else {
            return;
        };
        let why = match &result {
            Ok(report) => match report.outcome {
                Outcome::Done | Outcome::Incomplete { .. } => None,
                _ => Some(report.error_message().unwrap_or_default()),
            },
            Err(e) => Some(e.to_string()),
        };
        match (busy, why) {
            (Busy::Up(_), None) => self.wants_up = false,
            (Busy::Serve(_), None) => {
                (self.interrupted, self.refused) = (false, None);
                self.flap_guard.serves();
                self.downtime.finish_start(&mut self.status);
            }
            (Busy::StepDown, None) => self.released = true,
            (Busy::Move(..), None) => {
                self.restart_policy = RestartPolicy::new(automatic(&self.resource));
                self.restarts_exhausted = None;
            }
            (Busy::Move(_, to, unwell), Some(why)) => {
                log(
                    &self.resource.name,
                    &format!("switchover to {to} failed: {why}"),
                );
                // As after a command by hand that was interrupted.
                self.external_command = true;
                if let Some(unwell) = unwell {
                    // It is not tried again and again.
                    let _ = failed_nodes::add(&self.resource.mount, &to, &why);
                    self.restarts_exhausted = Some(format!("{unwell}; {to}: {why}"));
                }
            }
            (Busy::Serve(guard), Some(why)) => {
                self.agent.refused(now(), &self.setup);
                let refused = match result.map(|report| report.outcome) {
                    // Locked, or it could not be looked at.
                    Err(_) | Ok(Outcome::Interrupted { .. } | Outcome::Unknown { .. }) => true,
                    Ok(Outcome::Undone { step, .. } | Outcome::Failed { step, .. }) => {
                        step == PROMOTES
                    }
                    Ok(Outcome::Refused(refusal)) => {
                        let passes = [Code::NoQuorum, Code::PeerPrimary, Code::IoSuspended];
                        passes.iter().any(|code| refusal.because_of(*code))
                    }
                    Ok(_) => false,
                };
                if refused || guard.interrupted().load(Ordering::SeqCst) {
                    self.refused = Some(why);
                } else {
                    self.flap_guard.start_failed(now(), why);
                    self.status.failed_starts += 1;
                    // What runs of it is stopped, and another node can have it.
                    self.begin(Busy::StepDown, Request::Stop, &Guard::default());
                }
            }
            _ => {}
        }
    }

    /// Restarts what fails its health check. If that does not help, another node serves; if none
    /// can, it is left as it is.
    fn handle_probes(&mut self, failures: &ProbeFailures) {
        if self.busy.is_some() || !self.probes.load(Ordering::SeqCst) {
            return;
        }
        self.status.set_probes(&self.resource, failures);
        match self.restart_policy.observe(now(), failures) {
            None => {}
            Some(RecoveryAction::Forget) => self.clear_failures(),
            Some(RecoveryAction::Restart(container, why)) => {
                let name = &self.resource.name;
                log(name, &format!("restarting container {container}: {why}"));
                let guard = Guard::default();
                let request = Request::restart(&container);
                self.begin(Busy::Restart(guard.clone()), request, &guard);
            }
            Some(RecoveryAction::Relocate(why)) => {
                let me = self.cluster.name();
                let to = failed_nodes::add(&self.resource.mount, me, &why)
                    .map_err(|e| e.to_string())
                    .and_then(|()| self.target());
                match to {
                    Ok(to) => self.move_to(to, &why, true),
                    Err(no) => self.restarts_exhausted = Some(format!("{why}; {no}")),
                }
            }
        }
    }

    /// The first node that has all of the data, and where no container has failed before.
    fn target(&self) -> Result<String, String> {
        let unwell = failed_nodes::read(&self.resource.mount);
        let mut reasons = Vec::new();
        for node in self.resource.others(self.cluster.name()) {
            let behind = !self.status.current.iter().any(|current| current == node);
            match (behind, unwell.get(node)) {
                (false, None) => return Ok(node.to_owned()),
                (true, _) => reasons.push(format!("{node}: its replica is not up to date")),
                (_, Some(why)) => reasons.push(format!("{node}: {why}")),
            }
        }
        let reasons = reasons.join("; ");
        Err(format!("no peer can take over ({reasons})"))
    }

    fn clear_failures(&mut self) {
        self.restarts_exhausted = None;
        if self.probes.load(Ordering::SeqCst) {
            failed_nodes::forget(&self.resource.mount);
        }
    }

    /// Moves the service back to the preferred node when the placement asks for that. `healthy`: it
    /// is served here.
    fn fail_back(&mut self, healthy: bool) {
        let owner = self.resource.owner.clone();
        let could = owner != self.cluster.name() && self.status.current.contains(&owner);
        if self
            .failback
            .observe(now(), healthy && could && self.restarts_exhausted.is_none())
            && !failed_nodes::read(&self.resource.mount).contains_key(&owner)
        {
            self.move_to(owner, "failback to the preferred node", false);
        }
    }

    fn publish(&mut self) {
        self.status.set_blocked(
            self.cluster.name(),
            &self.flap_guard,
            self.restarts_exhausted.as_deref(),
        );
        self.status.set_watchdog(self.watchdog.status());
        self.handle.publish(&self.status);
    }

    /// Ends what has begun. If the machine goes off, the service stops and the node leaves in
    /// order: connected, so that the others know that its data is older from then on, and keep
    /// their quorum without it.
    fn shut_down(&mut self) {
        self.probes.store(false, Ordering::SeqCst);
        self.await_end();
        let name = self.resource.name.clone();
        if self.stopped.get() == Some(&StopReason::Shutdown)
            && self.resource.has_data(self.cluster.name())
        {
            log(&name, "system shutdown: stopping cleanly");
            self.linger();
            self.work(Busy::StepDown, |cluster, name| {
                let stop = operation(cluster, name, &Request::Stop, &Guard::default())?;
                match stop.outcome {
                    Outcome::Done => operation(cluster, name, &Request::Down, &Guard::default()),
                    _ => Ok(stop),
                }
            });
            self.await_end();
        } else {
            if self.stopped.get() == Some(&StopReason::Stop) {
                self.drain();
            }
            log(
                &name,
                "left unchanged; no automatic failover to this node while failover-agent is \
                 stopped",
            );
        }
        // Other resources may take longer.
        self.watchdog.release(&name);
    }

    /// Serves on until the other copy would take over: once this node is gone, that one could never
    /// become sure.
    fn linger(&mut self) {
        let serves = facts::Drbd::primary_with_quorum;
        let mut until = None;
        while let Some(drbd) = self.node.drbd().ok().flatten().filter(serves) {
            self.count(&drbd);
            let there = self.vote.in_doubt_there();
            // A link that comes and goes does not hold the shutdown up.
            if there.is_none_or(|there| now() >= *until.get_or_insert(there)) {
                return;
            }
            self.status.set_state(
                AgentState::Stopping,
                "staying active until the peer's quorum vote is sure to count",
            );
            self.publish();
            self.handle.mark_polled();
            if let Ok(glance) = self.node.glance() {
                self.guard_only(&drbd, &glance);
            }
            self.inbox.wait();
            self.drain_inbox();
        }
    }

    /// Another node serves from now on, if one can.
    fn drain(&mut self) {
        if self.status.served_by.as_deref() != Some(self.cluster.name()) {
            return;
        }
        let disarmed = self.status.disarmed.as_ref();
        match disarmed.map_or_else(|| self.target(), |disarmed| Err(disarmed.line())) {
            Ok(to) => self.move_to(to, "failover-agent is stopping", false),
            Err(why) => log(&self.resource.name, &format!("no switchover: {why}")),
        }
        self.await_end();
    }

    /// Waits until no operation runs, and keeps the watchdog going.
    fn await_end(&mut self) {
        while self.busy.is_some() {
            self.handle.mark_polled();
            if let (Ok(Some(drbd)), Ok(glance)) = (self.node.drbd(), self.node.glance()) {
                self.guard_only(&drbd, &glance);
            }
            self.inbox.wait();
            self.drain_inbox();
        }
    }
}

/// Whether DRBD has stopped calling a node, with a copy or with only a vote. It does so on both
/// ends when an old Primary returns before it has let go.
fn given_up(drbd: &facts::Drbd) -> bool {
    drbd.given_up() || drbd.peers.values().any(facts::PeerFacts::given_up)
}

/// The nodes whose data is the newest, as far as DRBD here knows.
fn current(drbd: &facts::Drbd, me: &str) -> Vec<String> {
    let others = drbd
        .copies()
        .filter(|(_, p)| p.connected() && p.all_disks(Disk::UpToDate));
    let here = drbd.all_disks(Disk::UpToDate).then_some(me);
    let all = here.into_iter().chain(others.map(|(name, _)| name));
    let mut all: Vec<_> = all.map(str::to_owned).collect();
    all.sort_unstable();
    all
}
