//! One resource for which DRBD 9's quorum decides: looks at DRBD, asks [`ha_arbiter::quorum::Agent`] what to do, and does it.
//!
//! There is no record and no lease: the kernel makes a node Primary only where no other one can write. All that lasts is in
//! the kernel, the mount table and the node's files, so the next agent goes on where one was killed. Only an
//! `after-resync-target` handler that runs when it starts is unknown to it: DRBD tells of a handler by events alone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, SystemTime};

use drbd_nl::{Drbd, ResourceName};
use ha_arbiter::quorum::{Agent, Setup, Sight, Turn, Why};
use ha_failover::disarmed::{self, Disarmed, Mode};
use ha_failover::facts::{self, Disk, Role};
use ha_failover::node::Glance;
use ha_failover::operate::Guard;
use ha_failover::placement::{Automatic, Watchdog};
use ha_failover::silence::Timer;
use ha_failover::{
    Attestation, Cluster, Code, Maintenance, Outcome, Report, Request, Resource, Severity,
    Takeover, quorum,
};
use node_ops::modules;
use serde_json::{Value, json};

use super::care::{self, Care, Cure, Troubles};
use super::desk::{Away, Desk, Inbox, TICK, moved, operation, silencer, without};
use super::events::Events;
use super::failback::Failback;
use super::hold::Hold;
use super::setup::unusable;
use super::task::Shown;
use super::vote::Vote;
use super::watchdog::Dog;
use super::{End, kernel, now, say, unwell};
use ha_failover::exit::fence_peer;

/// How much longer a node waits for each preferred one that could take over as well.
const TURN: Duration = Duration::from_secs(2);

/// From one failure of the same kind to the next attempt.
const PAUSE: Duration = Duration::from_secs(2);

/// How often DRBD is asked why this node has no quorum.
const ASK_WHY: Duration = Duration::from_secs(10);

/// How long nothing is taken over while a node that is back is asked whether the agents are disarmed.
const MEETS: Duration = Duration::from_secs(10);

/// What is done when the service starts: a promotion that DRBD refuses.
const PROMOTES: &str = "promote-quorate";

pub(super) enum News {
    Ended(Result<Box<Report>, String>),
    /// Why DRBD does not make this node Primary; `None` if it would.
    Asked(Option<String>),
    Looked(Troubles),
    /// A node that is back has said whether the agents are disarmed, or (`false`) cannot be asked.
    Met(String, bool),
    Resume,
}

/// A task, for other threads.
pub(super) struct Handle {
    pub(super) name: String,
    desk: Desk<News>,
}

impl Deref for Handle {
    type Target = Desk<News>;

    fn deref(&self) -> &Self::Target {
        &self.desk
    }
}

impl Handle {
    /// Answers a question about this resource.
    pub(super) fn answer(&self, question: &Value) -> Value {
        match question["ask"].as_str() {
            Some("fence-peer") => json!({
                "status": fence_peer::NOT_FENCED,
                "why": "DRBD's quorum decides about it, and proves nothing about a lost node; set `fencing dont-care`",
            }),
            Some("resume") => {
                self.tell(News::Resume);
                json!({})
            }
            _ => json!({"error": format!(
                "DRBD's quorum decides about {}: use `failover switch`, `failover takeover` and `failover maintenance`",
                self.name
            )}),
        }
    }
}

enum Busy {
    Up(Guard),
    /// DRBD, why this node has no quorum.
    Asks,
    Serve(Guard),
    LetGo,
    /// Of a container.
    Restart(Guard),
    /// To this node. The reason, if a container gives no service here.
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
    stopped: Arc<OnceLock<End>>,
    inbox: Inbox<News>,
    setup: Setup,
    agent: Agent,
    busy: Option<Busy>,
    /// An operation that starts the service was cut short.
    cut_short: bool,
    /// Another process worked on the resource at the last look.
    by_hand: bool,
    /// The node that served last, as far as this one knows.
    last: Option<String>,
    /// The connected nodes with a copy.
    connected: BTreeSet<String>,
    /// Until when the answer of each node that is back is waited for.
    meets: BTreeMap<String, Duration>,
    /// When each connected node is asked next; never, unless its last answer has failed.
    to_ask: BTreeMap<String, Duration>,
    failback: Failback,
    /// The resource is to be in the kernel.
    wants_up: bool,
    /// Not before then: the next attempt to bring it up, and to let go.
    up_again: Duration,
    stop_again: Duration,
    /// When the grace time ends.
    due: Duration,
    away: Away,
    /// DRBD's reason, and when it was last asked for it.
    refused: Option<String>,
    asked: Duration,
    care: Care,
    probes: Arc<AtomicBool>,
    /// Restarts did not help.
    tired: Option<String>,
    dog: Arc<Dog>,
    hold: Hold,
    vote: Vote,
    silencer: Timer,
    /// The service was stopped, although a ledger that cannot be written may still claim it.
    released: bool,
    /// drbd.conf asks for protocol C.
    synchronous: bool,
    events: Arc<Events>,
    shows: Shown,
}

fn automatic(resource: &Resource) -> &Automatic {
    let automatic = resource.automatic.as_ref();
    automatic.expect("only such resources have a task")
}

impl Task {
    pub(super) fn new(
        cluster: &Cluster,
        resource: &Resource,
        stopped: &Arc<OnceLock<End>>,
        dog: &Arc<Dog>,
        events: &Arc<Events>,
    ) -> Result<(Self, Arc<Handle>), String> {
        let name = resource.name.clone();
        let fail = |why: String| format!("{name}: {why}");
        let mut node = cluster.node(&name).map_err(|e| e.chain())?;
        node.ask_holders(false);
        let facts = node.facts().map_err(|e| e.chain())?;
        if let Some(problem) = &facts.conf.problem {
            return Err(fail(unusable(&facts.conf.path, problem)));
        }
        for finding in quorum::findings(&facts.conf, resource) {
            if finding.severity == Severity::Error {
                return Err(finding.to_string());
            }
            say(&name, &finding.to_string());
        }
        let settings = automatic(resource);
        let (desk, inbox) = Desk::new(&name, events);
        let handle = Arc::new(Handle {
            name: name.clone(),
            desk,
        });
        let (probes, tells) = (Arc::new(AtomicBool::new(false)), Arc::clone(&handle));
        if settings.failed_probes > 0 {
            let tell = move |troubles| tells.tell(News::Looked(troubles));
            care::watch(cluster, &name, settings, Arc::clone(&probes), tell)?;
        }
        let setup = Setup {
            grace: settings.grace,
            turn: TURN,
            pause: PAUSE,
            stop: settings.lease,
        };
        let notices = facts.conf.notices_within.unwrap_or_default();
        say(
            &name,
            &format!(
                "when its node is lost, another one begins to start it within {:.1} s; a node without quorum has let go \
                 {} s after it has noticed that",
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
            cut_short: facts.open.as_ref().is_some_and(|o| o.request != "restart"),
            by_hand: false,
            last: facts.ledger.owner.clone(),
            connected: BTreeSet::new(),
            meets: BTreeMap::new(),
            to_ask: BTreeMap::new(),
            failback: Failback::new(settings),
            wants_up: !facts.ledger.handed_back,
            up_again: Duration::ZERO,
            stop_again: Duration::ZERO,
            due: Duration::MAX,
            away: Away::default(),
            refused: None,
            asked: Duration::ZERO,
            care: Care::new(settings),
            probes,
            tired: None,
            dog: Arc::clone(dog),
            hold: Hold::load(state_dir, &name, settings.takeovers),
            vote: Vote::load(state_dir, &name, &facts.boot_id, notices),
            silencer: silencer(resource)?,
            released: false,
            synchronous: facts.conf.protocol.as_deref().is_none_or(|p| p == "C"),
            events: Arc::clone(events),
            shows: Shown {
                resource: name.clone(),
                decides: true,
                placement: Some(resource.digest()),
                ..Shown::default()
            },
            node,
        };
        Ok((task, handle))
    }

    pub(super) fn run(mut self) {
        while self.stopped.get().is_none() {
            self.handle.looked();
            self.hear();
            self.act();
            self.show();
            self.inbox.rest_until(self.due);
        }
        self.leave();
    }

    fn hear(&mut self) {
        while let Some(news) = self.inbox.next() {
            match news {
                News::Ended(result) => self.ended(result),
                News::Asked(why) => (self.busy, self.refused) = (None, why),
                News::Looked(troubles) => self.look_after(&troubles),
                News::Met(node, answered) => {
                    self.meets.remove(&node);
                    // Its sshd may start later than its DRBD. No takeover waits for that.
                    if !answered {
                        self.to_ask.insert(node, now() + 3 * MEETS);
                    }
                }
                News::Resume => {
                    self.hold.resume();
                    self.care = Care::new(automatic(&self.resource));
                    self.forget_troubles();
                }
            }
        }
    }

    fn act(&mut self) {
        self.shows.disarmed = self.disarmed();
        let ignores = self.shows.disarmed.as_ref().map(|d| d.mode) == Some(Mode::Ignore);
        self.shows.decides = !ignores;
        let drbd = match self.node.drbd_since(self.inbox.since()) {
            Ok(Some(drbd)) => drbd,
            // Busy, or out of order: what is served may go on.
            Err(e) if modules::is_loaded("drbd").unwrap_or(true) => {
                self.shows.text = e.chain();
                return;
            }
            _ => {
                self.missing();
                return;
            }
        };
        self.wants_up &= self.busy.is_some();
        if !self.resource.has_data(self.cluster.name()) {
            self.shows.served_by = drbd.primary_peer().map(str::to_owned);
            self.dog.frees(&self.resource.name);
            self.shows.text = "this node only votes".to_owned();
            if !ignores && given_up(&drbd) {
                self.bring_up();
            }
            return;
        }
        self.released &= drbd.role != Role::Primary;
        self.follow_kernel(&drbd);
        self.meet(&drbd);
        self.count(&drbd);
        let glance = match self.node.glance() {
            Ok(glance) => glance,
            Err(e) => {
                self.shows.text = e.chain();
                let mut unknown = Glance::default();
                unknown.mounted = true;
                self.stands_by(&drbd, &unknown);
                return;
            }
        };
        let seen = self.sight(&drbd, &glance);
        self.shows.epoch = Some(glance.epoch);
        self.shows.served_by = if seen.primary && seen.whole {
            Some(self.cluster.name().to_owned())
        } else {
            drbd.primary_peer().map(str::to_owned)
        };
        self.away.sees(self.shows.served_by.is_some());
        self.shows.owner.clone_from(&self.shows.served_by);
        if self.shows.served_by.is_some() {
            self.last.clone_from(&self.shows.served_by);
        }
        self.shows.current = current(&drbd, self.cluster.name());
        if seen.primary && seen.whole {
            // Somebody may have started it by hand.
            self.hold.serves();
        }
        let quorate = seen.primary && seen.quorum;
        let calm = self.busy.is_none() && self.shows.disarmed.is_none();
        self.probes
            .store(quorate && seen.whole && calm, Ordering::SeqCst);
        if ignores && self.busy.is_none() {
            self.ignore();
            return;
        }
        let own = std::process::id().to_string();
        let working = glance.working.as_ref().filter(|w| w.pid != own);
        if let Some(working) = working {
            self.shows.text = format!("`failover {}` works on it", working.command);
            self.agent.refused(now(), &self.setup);
            self.by_hand = true;
            self.stands_by(&drbd, &glance);
            return;
        }
        if let Some(Busy::Move(guard, ..)) = &self.busy {
            if seen.primary && !seen.quorum {
                guard.interrupted().store(true, Ordering::SeqCst);
            }
            self.stands_by(&drbd, &glance);
            return;
        }
        if std::mem::take(&mut self.by_hand) {
            // It may have been cut short.
            let open = self.node.facts().ok().and_then(|facts| facts.open);
            self.cut_short = open.is_some();
        }
        let turn = self.agent.look(now(), &self.setup, &seen);
        self.due = self
            .agent
            .grace_ends(&self.setup, &seen)
            .unwrap_or(Duration::MAX);
        self.set_deadline(turn, &seen, &drbd);
        let guarded = self.guard(&seen);
        // The containers were silenced, but this node has kept the service after all.
        self.cut_short |= self.busy.is_none() && self.silencer.take_fired();
        if turn != Turn::LetGo && given_up(&drbd) {
            self.bring_up();
        }
        self.fail_back(calm && quorate && seen.whole);
        self.shows.why = None;
        match turn {
            Turn::LetGo => self.let_go(&drbd),
            Turn::Take => self.take(&seen, guarded),
            Turn::Rest(why) => self.rests(why, &drbd),
        }
    }

    fn weak_quorum(&self, drbd: &facts::Drbd) -> Option<String> {
        kernel::weak_quorum(drbd, self.resource.data_nodes().len())
    }

    /// Notes the settings in the kernel with which a failover would be unsafe.
    fn follow_kernel(&mut self, drbd: &facts::Drbd) {
        let name = &self.resource.name;
        self.shows.unprotected = match self.weak_quorum(drbd) {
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

    /// Has the containers silenced when another node may start them, whatever becomes of this thread and of the stop.
    fn set_deadline(&self, turn: Turn, seen: &Sight, drbd: &facts::Drbd) {
        // While all peers are connected none of them can be promoted, so there is time for a clean stop.
        let partitioned = drbd.lacks_quorum() || (!seen.quorum && !drbd.connected());
        if turn == Turn::LetGo && (partitioned || seen.served) {
            self.silencer.set(Duration::ZERO);
        } else if seen.primary || seen.left {
            self.silencer
                .set(self.agent.until(&self.setup).saturating_sub(now()));
        } else {
            self.silencer.cancel();
        }
    }

    fn count(&mut self, drbd: &facts::Drbd) {
        let heard = self.events.heard(&self.resource.name);
        self.vote.look(now(), drbd, heard);
    }

    /// What the state machine needs to know.
    fn sight(&self, drbd: &facts::Drbd, glance: &Glance) -> Sight {
        let good = |disk: Disk| matches!(disk, Disk::UpToDate | Disk::Consistent);
        let me = self.cluster.name();
        let mut preferred = self.resource.data_nodes();
        preferred.truncate(preferred.iter().position(|n| *n == me).unwrap_or_default());
        preferred.retain(|node| {
            let peer = drbd.peers.get(*node);
            peer.is_some_and(|p| p.connected() && p.all_disks(Disk::UpToDate))
        });
        let starts = matches!(self.busy, Some(Busy::Serve(_)));
        Sight {
            primary: drbd.role == Role::Primary,
            quorum: !drbd.lacks_quorum() && self.weak_quorum(drbd).is_none(),
            fit: drbd.volumes.values().all(|v| good(v.disk)),
            uncounted: self.vote.in_doubt(),
            waits: drbd.lacks_quorum()
                && drbd.quorum.as_ref().is_some_and(|quorum| quorum.suspends),
            left: (glance.claimed && !self.released) || glance.mounted,
            whole: glance.claimed && glance.mounted && !self.cut_short && !starts,
            served: drbd.primary_peer().is_some(),
            preferred: u32::try_from(preferred.len()).unwrap_or(u32::MAX),
        }
    }

    /// Something else than the decisions here changes what is served. Only the watchdog goes on: it resets this node when it
    /// has had no quorum for too long, and not because that takes long.
    fn stands_by(&mut self, drbd: &facts::Drbd, glance: &Glance) {
        let mut seen = self.sight(drbd, glance);
        // A demoted node without a mounted store serves nothing, whatever its record says by then.
        (seen.whole, seen.left) = (true, glance.mounted);
        let turn = self.agent.look(now(), &self.setup, &seen);
        self.set_deadline(turn, &seen, drbd);
        // It says itself why there is none.
        let _ = self.guard(&seen);
    }

    /// Who has switched the decisions off for a while.
    fn disarmed(&self) -> Option<Disarmed> {
        let disarmed = Disarmed::read(&self.state_dir);
        let disarmed = disarmed.unwrap_or_else(|_| Some(Disarmed::unclear()));
        if disarmed != self.shows.disarmed {
            let text = disarmed.as_ref().map(Disarmed::line);
            let text = text.unwrap_or_else(|| "armed again".to_owned());
            say(&self.resource.name, &text);
        }
        disarmed
    }

    /// People decide for a while: nothing is done.
    fn ignore(&mut self) {
        self.silencer.cancel();
        self.dog.frees(&self.resource.name);
        self.agent = Agent::new(now());
        // What they leave is looked at when the agents are armed again.
        self.by_hand = true;
        let disarmed = self.shows.disarmed.as_ref();
        self.shows.text = disarmed.map_or(String::new(), Disarmed::line);
    }

    /// Asks the nodes that are back whether the agents were disarmed, or armed again, while they or this one were away.
    fn meet(&mut self, drbd: &facts::Drbd) {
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
            self.meets.insert(node.clone(), now() + MEETS);
            self.to_ask.insert(node.clone(), now());
        }
        self.to_ask.retain(|node, _| self.connected.contains(node));
        for (node, at) in self.to_ask.iter_mut().filter(|(_, at)| now() >= **at) {
            let (cluster, resource) = (self.cluster.clone(), self.resource.clone());
            let (handle, node) = (Arc::clone(&self.handle), node.clone());
            let ask = move || {
                let agreed = disarmed::agree(&cluster, &resource, &node);
                if let Err(e) = &agreed {
                    let text = "cannot be asked whether failover-agent is disarmed";
                    say(&resource.name, &format!("{node} {text}: {}", e.chain()));
                }
                handle.tell(News::Met(node, agreed.is_ok()));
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
        self.dog.frees(&self.resource.name);
        self.shows.served_by = None;
        if let Some(disarmed) = self.shows.disarmed.as_ref().filter(|_| !self.shows.decides) {
            self.shows.text = disarmed.line();
        } else if self.wants_up {
            self.shows.text = "to be brought up".to_owned();
            self.bring_up();
        } else if self.busy.is_none() {
            let name = &self.resource.name;
            self.shows.text = format!("not in the kernel; `failover up {name}` brings it back");
        }
    }

    /// Has the watchdog reset this node if it does not let go in time.
    fn guard(&self, seen: &Sight) -> Result<(), String> {
        let name = &self.resource.name;
        let required = automatic(&self.resource).watchdog;
        if required == Watchdog::Off {
            return Ok(());
        }
        let timeout = Duration::from_secs(self.setup.stop.as_secs() / 2);
        let until = self.agent.until(&self.setup);
        let guarded = self.dog.guards(name, until, timeout);
        if !seen.primary && !seen.left {
            self.dog.frees(name);
        }
        guarded.or_else(|why| match required {
            Watchdog::Required => Err(why),
            _ => Ok(()),
        })
    }

    fn take(&mut self, seen: &Sight, guarded: Result<(), String>) {
        if self.busy.is_some() {
            return;
        }
        if let Some(line) = self.hold.line(now()).filter(|_| !seen.primary) {
            self.shows.text = line;
            return;
        }
        // What this node has served last it serves again.
        let ours = self.last.as_deref() == Some(self.cluster.name());
        let disarmed = self.shows.disarmed.as_ref().filter(|_| !ours);
        let why_not = match Maintenance::read(&self.state_dir) {
            Ok(Some(maintenance)) => Some(format!("in maintenance: {}", maintenance.reason)),
            _ if self.meets.values().any(|until| now() < *until) => {
                Some("it asks the nodes that are back whether it may".to_owned())
            }
            _ if !ours && self.shows.unprotected.is_some() => self.shows.unprotected.clone(),
            _ => disarmed.map(Disarmed::line).or_else(|| {
                let why = guarded.err();
                why.map(|why| format!("it needs a watchdog: {why}"))
            }),
        };
        if let Some(why) = why_not.filter(|_| !seen.primary) {
            self.shows.text = format!("takes nothing over: {why}");
            return;
        }
        // A takeover that ends this node before it has claimed the store leaves the epoch as it is.
        let attempt = format!("{} {}", self.boot_id, self.shows.epoch.unwrap_or_default());
        if !ours && !seen.primary && !self.hold.may_take_over(&attempt, SystemTime::now()) {
            self.handle.wake();
            return;
        }
        self.shows.text = "is being started".to_owned();
        let mut takeover = Takeover::default();
        takeover.by_quorum = true;
        let guard = Guard::default();
        self.cut_short = true;
        self.away.starts();
        let request = Request::Takeover(takeover);
        let others = self.resource.others(self.cluster.name()).into_iter();
        let lost = others.filter(|node| !self.connected.contains(*node));
        let lost: Vec<_> = lost.map(str::to_owned).collect();
        self.work(Busy::Serve(guard.clone()), move |cluster, name| {
            operation(&without(cluster, &lost), name, &request, &guard)
        });
    }

    fn let_go(&mut self, drbd: &facts::Drbd) {
        match &self.busy {
            Some(Busy::Up(guard) | Busy::Serve(guard) | Busy::Restart(guard)) => {
                guard.interrupted().store(true, Ordering::SeqCst);
            }
            None if now() >= self.stop_again => {
                let apart: Vec<_> = drbd.peers.iter().filter(|(_, p)| !p.connected()).collect();
                let apart: Vec<_> = apart.into_iter().map(|(name, _)| name.as_str()).collect();
                self.shows.text = if let Some(problem) = self.weak_quorum(drbd) {
                    format!("is being stopped: {problem}")
                } else if drbd.role == Role::Primary {
                    format!("is being stopped: no quorum without {}", apart.join(", "))
                } else {
                    "is being stopped: DRBD has made this node Secondary, because another one has newer data".to_owned()
                };
                self.stop_again = now() + PAUSE;
                let why = format!(
                    "failover-agent: no quorum without {}, and another node may serve",
                    apart.join(", ")
                );
                let request = match Attestation::new(&why) {
                    Ok(accept) => Request::stop_failing_writes(accept),
                    Err(_) => Request::Stop,
                };
                self.begin(Busy::LetGo, request, &Guard::default());
            }
            _ => {}
        }
    }

    fn rests(&mut self, why: Why, drbd: &facts::Drbd) {
        let name = &self.resource.name;
        self.shows.why = Some(why.as_str());
        if why != Why::NoQuorum {
            self.refused = self.refused.take().filter(|_| why == Why::Refused);
        }
        self.shows.text = match (why, &self.shows.served_by) {
            _ if matches!(self.busy, Some(Busy::LetGo | Busy::Move(..))) => return,
            _ if matches!(self.busy, Some(Busy::Serve(_))) => "is being started".to_owned(),
            (Why::Serves, _) => match &self.tired {
                Some(why) => {
                    format!(
                        "serves here, and is left as it is: {why}; `failover resume {name}` tries again"
                    )
                }
                None => "serves here".to_owned(),
            },
            (Why::Served, Some(node)) => {
                let lacks = !drbd.all_disks(Disk::UpToDate);
                let could = if lacks {
                    "lacks data"
                } else if self.vote.in_doubt() {
                    "waits until its vote is sure to count"
                } else {
                    "could take over"
                };
                match self.hold.line(now()) {
                    Some(held) => format!("{node} serves; {held}"),
                    None => format!("{node} serves, this node {could}"),
                }
            }
            (Why::NoQuorum, _) => match &self.refused {
                Some(refused) => format!(
                    "{why}: {refused}. If the missing nodes are off, `failover takeover {name}` proves it and starts it here"
                ),
                None => why.to_string(),
            },
            (Why::NotCounted, _) if !self.connected.is_empty() => {
                "nobody serves; this node waits until its vote is sure to count".to_owned()
            }
            (Why::NotCounted, _) => format!(
                "{why}, so {} may go on without it. If that node is off for good, `failover takeover {name}` says how to start it here",
                self.resource.others(self.cluster.name()).join(", ")
            ),
            (Why::Refused, _) => match &self.refused {
                Some(refused) => format!("{why}: {refused}"),
                None => why.to_string(),
            },
            _ => why.to_string(),
        };
        // With a weak quorum the trial promotion would succeed.
        if why == Why::NoQuorum
            && drbd.lacks_quorum()
            && self.busy.is_none()
            && now() >= self.asked + ASK_WHY
        {
            self.asked = now();
            self.ask_why();
        }
    }

    /// DRBD tells how many nodes are missing only when it refuses a promotion. Nothing else begins meanwhile: if it does not
    /// refuse, the promotion is taken back.
    fn ask_why(&mut self) {
        let (name, handle) = (self.resource.name.clone(), Arc::clone(&self.handle));
        let why = move || {
            let (resource, drbd) = ResourceName::new(&name).ok().zip(Drbd::open().ok())?;
            let Err(e) = drbd.primary(&resource, ASK_WHY) else {
                // If that fails, the next look sees it, and starts the service.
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
            .spawn(move || handle.tell(News::Asked(why())))
            .is_ok()
        {
            self.busy = Some(Busy::Asks);
        }
    }

    /// Configures the resource, and connects it.
    fn bring_up(&mut self) {
        if self.busy.is_none() && now() >= self.up_again {
            self.up_again = now() + 10 * PAUSE;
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

    /// Moves the service to `to`. `unwell`: because a container gives no service here.
    fn move_to(&mut self, to: String, why: &str, unwell: bool) {
        let (why, unwell) = (why.to_owned(), unwell.then(|| why.to_owned()));
        self.shows.text = format!("is being moved to {to}: {why}");
        let (guard, target) = (Guard::default(), to.clone());
        self.work(
            Busy::Move(guard.clone(), to, unwell),
            move |cluster, name| moved(cluster, name, &target, &why, &guard),
        );
    }

    fn work(
        &mut self,
        busy: Busy,
        work: impl FnOnce(&Cluster, &str) -> Result<Report, String> + Send + 'static,
    ) {
        let cluster = self.cluster.clone();
        let (name, handle) = (self.resource.name.clone(), Arc::clone(&self.handle));
        let work = move || {
            let ended = work(&cluster, &name);
            handle.tell(News::Ended(ended.map(Box::new)));
        };
        self.busy = Some(busy);
        let thread = thread::Builder::new().name("ha-operation".into());
        if let Err(e) = thread.spawn(work) {
            self.handle.tell(News::Ended(Err(e.to_string())));
        }
    }

    fn ended(&mut self, result: Result<Box<Report>, String>) {
        let Some(busy) = self.busy.take() else {
            return;
        };
        let why = match &result {
            Ok(report) => match report.outcome {
                Outcome::Done | Outcome::Incomplete { .. } => None,
                _ => Some(report.complaint().unwrap_or_default()),
            },
            Err(why) => Some(why.clone()),
        };
        match (busy, why) {
            (Busy::Up(_), None) => self.wants_up = false,
            (Busy::Serve(_), None) => {
                (self.cut_short, self.refused) = (false, None);
                self.hold.serves();
                self.away.started(&self.resource.name);
            }
            (Busy::LetGo, None) => self.released = true,
            (Busy::Move(..), None) => {
                self.care = Care::new(automatic(&self.resource));
                self.tired = None;
            }
            (Busy::Move(_, to, unwell), Some(why)) => {
                say(
                    &self.resource.name,
                    &format!("has not moved to {to}: {why}"),
                );
                // As after a command by hand that was cut short.
                self.by_hand = true;
                if let Some(unwell) = unwell {
                    // It is not tried again and again.
                    let _ = unwell::add(&self.resource.mount, &to, &why);
                    self.tired = Some(format!("{unwell}; {to}: {why}"));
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
                    self.hold.start_failed(now(), why);
                    self.shows.failed_starts += 1;
                    // What runs of it is stopped, and another node can have it.
                    self.begin(Busy::LetGo, Request::Stop, &Guard::default());
                }
            }
            _ => {}
        }
    }

    /// Restarts what gives no service. If that does not help, another node serves; if none can, it is left as it is.
    fn look_after(&mut self, troubles: &Troubles) {
        if self.busy.is_some() || !self.probes.load(Ordering::SeqCst) {
            return;
        }
        self.shows.probed(&self.resource, troubles);
        match self.care.sees(now(), troubles) {
            None => {}
            Some(Cure::Forget) => self.forget_troubles(),
            Some(Cure::Restart(container, why)) => {
                let name = &self.resource.name;
                say(name, &format!("container {container} is restarted: {why}"));
                let guard = Guard::default();
                let request = Request::restart(&container);
                self.begin(Busy::Restart(guard.clone()), request, &guard);
            }
            Some(Cure::Elsewhere(why)) => {
                let me = self.cluster.name();
                let to = unwell::add(&self.resource.mount, me, &why).and_then(|()| self.target());
                match to {
                    Ok(to) => self.move_to(to, &why, true),
                    Err(no) => self.tired = Some(format!("{why}; {no}")),
                }
            }
        }
    }

    /// The first node that has all of the data, and where no container has failed before.
    fn target(&self) -> Result<String, String> {
        let unwell = unwell::read(&self.resource.mount);
        let mut reasons = Vec::new();
        for node in self.resource.others(self.cluster.name()) {
            let behind = !self.shows.current.iter().any(|current| current == node);
            match (behind, unwell.get(node)) {
                (false, None) => return Ok(node.to_owned()),
                (true, _) => reasons.push(format!("{node} does not have all of the data")),
                (_, Some(why)) => reasons.push(format!("{node}: {why}")),
            }
        }
        let reasons = reasons.join("; ");
        Err(format!("no other node can serve it ({reasons})"))
    }

    fn forget_troubles(&mut self) {
        self.tired = None;
        if self.probes.load(Ordering::SeqCst) {
            unwell::forget(&self.resource.mount);
        }
    }

    /// Moves the service back to the preferred node when the placement asks for that. `well`: it is served here.
    fn fail_back(&mut self, well: bool) {
        let owner = self.resource.owner.clone();
        let could = owner != self.cluster.name() && self.shows.current.contains(&owner);
        if self
            .failback
            .sees(now(), well && could && self.tired.is_none())
            && !unwell::read(&self.resource.mount).contains_key(&owner)
        {
            self.move_to(owner, "it goes back", false);
        }
    }

    fn show(&mut self) {
        self.shows
            .holds(self.cluster.name(), &self.hold, self.tired.as_deref());
        self.shows.watchdog = self.dog.shown();
        self.handle.show(&self.shows);
    }

    /// Ends what has begun. If the machine goes off, the service stops and the node leaves in order: connected, so that the
    /// others know that its data is older from then on, and keep their quorum without it.
    fn leave(&mut self) {
        self.probes.store(false, Ordering::SeqCst);
        self.await_end();
        let name = self.resource.name.clone();
        if self.stopped.get() == Some(&End::Shutdown) && self.resource.has_data(self.cluster.name())
        {
            say(&name, "this machine is shut down: it leaves in order");
            self.linger();
            self.work(Busy::LetGo, |cluster, name| {
                let stop = operation(cluster, name, &Request::Stop, &Guard::default())?;
                match stop.outcome {
                    Outcome::Done => operation(cluster, name, &Request::Down, &Guard::default()),
                    _ => Ok(stop),
                }
            });
            self.await_end();
        } else {
            if self.stopped.get() == Some(&End::Stop) {
                self.move_away();
            }
            say(
                &name,
                "is left as it is, and is not taken over while failover-agent does not run",
            );
        }
        // Other resources may take longer.
        self.dog.frees(&name);
    }

    /// Serves on until the other copy would take over: once this node is gone, that one could never become sure.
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
            self.shows.text = "serves here until the other copy's vote is sure to count".to_owned();
            self.show();
            self.handle.looked();
            if let Ok(glance) = self.node.glance() {
                self.stands_by(&drbd, &glance);
            }
            self.inbox.rest();
            self.hear();
        }
    }

    /// Another node serves from now on, if one can.
    fn move_away(&mut self) {
        if self.shows.served_by.as_deref() != Some(self.cluster.name()) {
            return;
        }
        let disarmed = self.shows.disarmed.as_ref();
        match disarmed.map_or_else(|| self.target(), |disarmed| Err(disarmed.line())) {
            Ok(to) => self.move_to(to, "failover-agent ends here", false),
            Err(why) => say(&self.resource.name, &format!("stays here: {why}")),
        }
        self.await_end();
    }

    /// Waits until no operation runs, and keeps the watchdog going.
    fn await_end(&mut self) {
        while self.busy.is_some() {
            self.handle.looked();
            if let (Ok(Some(drbd)), Ok(glance)) = (self.node.drbd(), self.node.glance()) {
                self.stands_by(&drbd, &glance);
            }
            self.inbox.rest();
            self.hear();
        }
    }
}

/// Whether DRBD has stopped calling a node, with a copy or with only a vote. It does so on both ends when an old Primary
/// returns before it has let go.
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
