//! One resource: looks at DRBD, asks [`ha_arbiter::Agent`] what to do, and does it.
//!
//! Nothing here waits for etcd or for an operation: both have threads of their
//! own, and meanwhile the lease is renewed. A service counts from the moment
//! when its start has begun until its stop has ended.

mod containers;
mod others;
mod power;
mod safety;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::{Duration, SystemTime};

use drbd_nl::{Drbd, Minor, Operation, ResourceName};
use ha_arbiter::{Action, Agent, Answer, Node, Nodes, Refused, Request, Revision, Setup, Swap};
use ha_failover::facts::{self, Role};
use ha_failover::operate::Guard;
use ha_failover::placement::{Fence, Watchdog};
use ha_failover::silence::Timer;
use ha_failover::{Attestation, Cluster, Outcome, Power, Report, Resource, Takeover};
use node_ops::{files, modules};
use serde::Serialize;

use super::care::{self, Care, Troubles};
use super::desk::{Away, Desk, Inbox, locked, operation, silencer, without};
use super::engine::{Answered, Left, Question, Record};
use super::events::Events;
use super::failback::Failback;
use super::heartbeats::Heartbeats;
use super::hold::Hold;
use super::notes::{Disarmed, Heard, Notes, OfNode, Wish};
use super::setup::Deal;
use super::view::view;
use super::watchdog::Dog;
use super::{End, now, point, say, watchdog};
use others::Wished;
use safety::StepDown;

/// How long DRBD may take for a request, its call of the fence-peer handler included.
const REQUEST: Duration = Duration::from_secs(15);

/// From one failure of the same kind to the next attempt.
const PAUSE: Duration = Duration::from_secs(2);

/// After so many refusals of its stop a planned move is given up. The reason of the first ones may pass.
const REFUSALS: u32 = 4;

/// How long a service may take to move when the agent ends. The unit waits for longer.
const LEAVES: Duration = Duration::from_secs(300);

/// When an earlier process of this boot renewed last, by resource.
pub(super) const RENEWED: &str = "/run/ha-failover/agent";

/// How often a node that is not recorded as current reports the end of its resync again.
const UNHEARD: Duration = Duration::from_secs(15);

/// What a person, or the other node's operator, is told about a resource.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Shown {
    pub(super) resource: String,
    /// The agent decides: there is a record.
    pub(super) decides: bool,
    /// The node that serves, as far as this one knows.
    pub(super) served_by: Option<String>,
    /// What is done or waited for.
    pub(super) text: String,
    /// The stable word of the reason.
    pub(super) why: Option<&'static str>,
    pub(super) owner: Option<String>,
    pub(super) epoch: Option<u64>,
    /// The nodes that have every acknowledged write.
    pub(super) current: Vec<String>,
    /// Why etcd has not answered, or cannot be asked.
    pub(super) engine: Option<String>,
    /// Who has switched the decisions off for a while.
    pub(super) disarmed: Option<Disarmed>,
    /// What became of the last planned move that was asked for.
    pub(super) heard: Option<Heard>,
    /// The nodes whose agents say that they serve, with every container started.
    pub(super) serving: Vec<String>,
    /// The nodes where another placement is used.
    pub(super) differs: Vec<String>,
    /// The device that resets this node if it serves for too long.
    pub(super) watchdog: Option<String>,
    /// For how long this node may serve without another renewal.
    pub(super) lease_left_s: Option<u64>,
    /// Why nothing is tried at present.
    pub(super) held: Option<String>,
    /// Why a node that is still lost could not be switched off.
    pub(super) fencing_failed: Option<String>,
    /// What the last probe of each container has found.
    pub(super) ready: BTreeMap<String, bool>,
    /// The digest of the placement that this process has read.
    pub(super) placement: Option<String>,
    /// Which DRBD setting in the kernel prevents a safe failover.
    pub(super) unprotected: Option<String>,
    /// How many starts have failed in this process.
    pub(super) failed_starts: u64,
}

impl Shown {
    pub(super) fn probed(&mut self, resource: &Resource, troubles: &Troubles) {
        let names = resource.containers.iter().map(|c| &c.name);
        self.ready = names
            .map(|name| (name.clone(), !troubles.contains_key(name)))
            .collect();
    }

    /// Notes what the node `me` has stopped trying: starts, or the care of a container.
    pub(super) fn holds(&mut self, me: &str, hold: &Hold, care: Option<&str>) {
        self.held = hold.why(now()).or(care).map(str::to_owned);
        if self.served_by.as_deref() != Some(me) {
            self.ready.clear();
        }
    }

    /// A resource that is not set up for the agent, for this reason.
    pub(super) fn refused(resource: &str, why: String) -> Self {
        Shown {
            resource: resource.to_owned(),
            text: "is left alone until its set-up is corrected and failover-agent is restarted"
                .to_owned(),
            engine: Some(why),
            ..Shown::default()
        }
    }

    pub(super) fn line(&self) -> String {
        let Shown { resource, text, .. } = self;
        let engine = self.engine.as_ref();
        let engine = engine.map_or(String::new(), |why| format!(" ({why})"));
        let disarmed = self.disarmed.as_ref();
        let disarmed = disarmed.map_or(String::new(), |d| format!("; {}", d.line()));
        format!("{resource}: {text}{engine}{disarmed}")
    }
}

/// What a task is told by other threads.
pub(super) enum News {
    Answered(Box<Answered>),
    /// An operation has ended, or could not be carried out.
    Ended(Result<Box<Report>, String>),
    Off(Node, Revision, Result<String, String>),
    /// What DRBD's handler has asked etcd, and the answer.
    Handled(Request, Answer),
    /// The fence command has said whether the lost owner is off, or has failed to.
    PowerAsked,
    /// What the fence device says about a node that was connected.
    DeviceTested(Node, Power),
    Wished(Wish),
    /// The preferred node has passed its preflight checks.
    MayFailBack,
    /// Somebody says that the lost nodes are off.
    Attested(String),
    /// The containers that give no service.
    Looked(Troubles),
    Resume,
}

/// A task, for other threads.
pub(super) struct Handle {
    pub(super) name: String,
    pub(super) deal: Deal,
    /// Where DRBD reaches the nodes.
    pub(super) addresses: Vec<(String, IpAddr)>,
    /// For DRBD's handler, which must not wait for the task.
    pub(super) record: Mutex<Record>,
    /// This node's disk has the data, as far as is known.
    pub(super) fit: AtomicBool,
    /// It is served, and nothing waits for etcd's answers.
    calm: AtomicBool,
    desk: Desk<News>,
}

impl Deref for Handle {
    type Target = Desk<News>;

    fn deref(&self) -> &Self::Target {
        &self.desk
    }
}

impl Handle {
    /// Hands a planned move to the node that serves, and returns the name by which its answer is known.
    pub(super) fn wish(&self, to: Option<&str>) -> Result<String, String> {
        let shown = self.shown();
        let me = self.deal.members.name(self.deal.me).unwrap_or_default();
        let Some(owner) = shown.owner else {
            return Err(format!("no node has {}: {}", self.name, shown.text));
        };
        let wish = Wish {
            id: format!("{me}-{}", now().as_millis()),
            from: owner,
            to: to.map(str::to_owned),
        };
        let id = wish.id.clone();
        if wish.from == me {
            self.tell(News::Wished(wish));
        } else {
            others::leave_wish(&mut locked(&self.record), &wish)?;
        }
        Ok(id)
    }

    pub(super) fn attest(&self, text: &str) {
        self.tell(News::Attested(text.to_owned()));
    }

    pub(super) fn resume(&self) {
        self.tell(News::Resume);
    }
}

/// The operation that runs.
enum Busy {
    Up(Guard),
    Serve(Guard),
    LetGo,
    /// Of a container.
    Restart(Guard),
}

/// What has become of the stops for a planned move.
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
    stopped: Arc<OnceLock<End>>,
    inbox: Inbox<News>,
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
    up_again: Duration,
    again: Duration,
    /// A planned move that goes on when the service has stopped.
    moving: Option<Node>,
    stops: Stops,
    /// A planned move that was asked for.
    wished: Option<Wished>,
    /// The last one that was seen in etcd.
    wish: Option<String>,
    /// The last one that this process has answered.
    answered: Option<String>,
    failback: Failback,
    may_fail_back: bool,
    notes: Notes,
    /// The record as it was last read or written.
    record: Option<ha_arbiter::Record>,
    /// There was none when etcd was last asked.
    no_record: bool,
    /// The text of this node's note that people decide.
    by_hand: Option<String>,
    /// What DRBD said at the last look.
    last: ha_arbiter::Drbd,
    leaves: Sender<Left>,
    /// What this node has last said of itself, and when.
    said: Option<(OfNode, Duration)>,
    /// When the notes were last asked for, while nothing else is.
    asked_notes: Duration,
    care: Care,
    away: Away,
    /// The containers are to be looked at.
    probes: Arc<AtomicBool>,
    /// Restarts did not help, and no other node can serve it.
    tired: Option<String>,
    dog: Arc<Dog>,
    /// Why this node has no watchdog, where it needs one.
    unwatched: Option<String>,
    /// The last question of the node that serves, whether this one can.
    asked: Option<String>,
    hold: Hold,
    /// Since when this node is connected, is not recorded as current, and has not reported again.
    unheard: Option<Duration>,
    /// It was held at the last look.
    held: bool,
    /// For which record, and when, lost nodes were to be switched off.
    fenced: Option<(Revision, Duration)>,
    /// Not before then: the next question whether the lost owner is off.
    power_again: Duration,
    /// The former owner and the new epoch, from this node's failover until its start.
    taken_from: Option<(Node, u64)>,
    heartbeats: Heartbeats,
    /// The node whose fence device was tested last, and when the next test is due.
    device_tested: Option<(Node, Duration)>,
    /// The nodes that their fence devices reported as off while they were connected.
    misreported: Nodes,
    /// The protocol's times with the kernel's ping times.
    timing: Setup,
    /// The last moment at which all peers were certainly connected.
    connected_at: Duration,
    /// Why the state directory could not be written at the last check.
    unwritable: Option<String>,
    silencer: Timer,
    step_down: StepDown,
    shows: Shown,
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
        let deal = Deal::new(resource, &facts).map_err(fail)?;
        let state_dir = &cluster.placement().local.state_dir;
        files::make_dirs(&state_dir.join(&name), files::PRIVATE_DIR).map_err(|e| e.to_string())?;
        files::make_dirs(Path::new(RENEWED), files::PRIVATE_DIR).map_err(|e| e.to_string())?;
        let record = || {
            let (etcd, members) = (deal.etcd.clone(), &deal.members);
            Record::new(etcd, &name, members, cluster.name(), state_dir)
        };
        let (desk, inbox) = Desk::new(&name, events);
        let handle = Arc::new(Handle {
            name: name.clone(),
            record: Mutex::new(record()),
            fit: AtomicBool::new(false),
            calm: AtomicBool::new(false),
            desk,
            addresses: resource
                .nodes
                .iter()
                .map(|(name, node)| (name.clone(), node.address))
                .collect(),
            deal: deal.clone(),
        });
        let tells = Arc::clone(&handle);
        let questions = record().apart(move |answered| {
            let news = News::Answered(answered.into());
            if tells.calm.load(Ordering::SeqCst) {
                tells.leave(news);
            } else {
                tells.tell(news);
            }
        });
        let automatic = resource.automatic.as_ref();
        let automatic = automatic.ok_or_else(|| fail("it has no [resource.automatic]".into()))?;
        let (probes, tells) = (Arc::new(AtomicBool::new(false)), Arc::clone(&handle));
        if automatic.failed_probes > 0 {
            let tell = move |troubles| tells.tell(News::Looked(troubles));
            care::watch(cluster, &name, automatic, Arc::clone(&probes), tell)?;
        }
        let (setup, fences) = (&deal.setup, resource.fence != Fence::Operator);
        let within = setup.takeover_within() - if fences { setup.lease } else { Duration::ZERO };
        say(
            &name,
            &format!(
                "when its node is lost, another one begins to start it within {} s (counted from the election, if etcd loses its leader with it){}",
                within.as_secs(),
                if fences {
                    " and the time to switch that node off; as soon as DRBD notices the loss if it is off already"
                } else {
                    ""
                }
            ),
        );
        // An earlier process of this boot has noted it, so there is a record.
        let renewed = std::fs::read_to_string(Path::new(RENEWED).join(&name)).ok();
        let renewed = renewed.and_then(|text| text.trim().parse().ok());
        let renewed = renewed.map(Duration::from_millis);
        let agent = renewed.map(|at| Agent::new(deal.me, Arc::clone(&deal.setup), at));
        if let Some(agent) = agent.as_ref().filter(|agent| now() < agent.until())
            && automatic.watchdog != Watchdog::Off
        {
            // One that was killed has left it armed.
            let _ = dog.guards(&name, agent.until(), watchdog::timeout(&deal.setup));
        }
        // A container that was being restarted does not end the service.
        let cut_short = facts.open.as_ref().is_some_and(|o| o.request != "restart");
        let task = Task {
            cluster: cluster.clone(),
            resource: resource.clone(),
            digest: resource.digest(),
            machine: super::setup::machine(),
            state_dir: state_dir.clone(),
            handle: Arc::clone(&handle),
            stopped: Arc::clone(stopped),
            inbox,
            questions: questions?,
            events: Arc::clone(events),
            first: First::Unknown,
            agent,
            noted: renewed.unwrap_or_default(),
            serving: !cut_short && claimed(&facts),
            busy: None,
            wants_up: !facts.ledger.handed_back,
            up_again: Duration::ZERO,
            again: Duration::ZERO,
            moving: None,
            stops: Stops::default(),
            wished: None,
            wish: None,
            answered: None,
            failback: Failback::new(automatic),
            may_fail_back: false,
            notes: Notes::default(),
            record: None,
            no_record: false,
            by_hand: std::fs::read_to_string(ha_failover::agent::by_hand(state_dir, &name)).ok(),
            last: ha_arbiter::Drbd::default(),
            leaves: record().leaves()?,
            said: None,
            asked_notes: Duration::ZERO,
            care: Care::new(automatic),
            away: Away::default(),
            probes,
            tired: None,
            dog: Arc::clone(dog),
            unwatched: None,
            asked: None,
            hold: Hold::load(state_dir, &name, automatic.takeovers),
            unheard: None,
            held: false,
            fenced: None,
            power_again: Duration::ZERO,
            taken_from: None,
            heartbeats: Heartbeats::default(),
            device_tested: None,
            misreported: Nodes::NONE,
            timing: Setup::clone(&deal.setup),
            connected_at: Duration::ZERO,
            unwritable: None,
            silencer: silencer(resource)?,
            step_down: StepDown::No,
            shows: Shown {
                resource: name.clone(),
                text: "waits for the first answer of etcd".to_owned(),
                placement: Some(resource.digest()),
                ..Shown::default()
            },
            node,
        };
        Ok((task, handle))
    }

    pub(super) fn run(mut self) {
        while self.stopped.get().is_none() {
            self.step();
        }
        if self.serving && self.stopped.get() != Some(&End::Restart) {
            self.move_away();
        }
        self.leave();
    }

    fn step(&mut self) {
        self.handle.looked();
        self.hear();
        self.act();
        self.show();
        self.inbox.rest();
    }

    /// Another node serves from now on. What none takes stays, for `failover shutdown` if the machine goes off.
    fn move_away(&mut self) {
        let name = self.resource.name.clone();
        say(&name, "failover-agent ends here: it moves away");
        if let Err(why) = self.handle.wish(None) {
            say(&name, &format!("stays here: {why}"));
            return;
        }
        let me = self.cluster.name().to_owned();
        let until = now() + LEAVES;
        while now() < until {
            self.step();
            // The other node may have the record, which ends the move, before the stop has ended here.
            let stops = matches!(self.busy, Some(Busy::LetGo));
            let stays = self.serving && !stops && self.wished.is_none() && self.moving.is_none();
            let moved = if self.stopped.get() == Some(&End::Shutdown) {
                self.shows.served_by.as_ref().is_some_and(|by| *by != me)
            } else {
                // If the start fails there, this node takes it back.
                self.shows.serving.iter().any(|node| *node != me)
            };
            if stays || moved {
                return;
            }
        }
    }

    fn hear(&mut self) {
        while let Some(news) = self.inbox.next() {
            match news {
                News::Answered(answered) => {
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
                    if self.shows.engine != error && !lost {
                        let text = error.as_deref().unwrap_or("etcd answers again");
                        say(&self.resource.name, text);
                    }
                    // That a comparison was lost is an answer.
                    self.shows.engine = error.filter(|_| !lost);
                    match ticket {
                        Some(ticket) => {
                            point("heard", name(&request));
                            if let Some(agent) = &mut self.agent {
                                agent.hear(now(), ticket, answer);
                            }
                            self.note();
                        }
                        None => self.heard_first(&request, answer),
                    }
                }
                News::Ended(result) => self.ended(result),
                News::Off(node, revision, proof) => self.heard_off(node, revision, proof),
                News::Handled(request, answer) => {
                    if let Some(agent) = &mut self.agent {
                        agent.handled(&request, answer);
                    }
                }
                News::PowerAsked => self.power_again = now() + PAUSE,
                News::DeviceTested(node, power) => self.heard_test(node, &power),
                News::Wished(wish) => self.wished = Some(Wished::new(wish)),
                News::MayFailBack => self.may_fail_back = true,
                News::Attested(text) => self.attested(&text),
                News::Looked(troubles) => self.look_after(&troubles),
                News::Resume => self.resume(),
            }
        }
    }

    /// Writes down when the lease was renewed last, for a process that follows this one.
    fn note(&mut self) {
        let Some(renewed) = self.agent.as_ref().map(Agent::renewed) else {
            return;
        };
        if renewed != self.noted {
            let path = PathBuf::from(RENEWED).join(&self.resource.name);
            // An older one is only more careful.
            let _ = files::replace(&path, renewed.as_millis().to_string().as_bytes());
            self.noted = renewed;
        }
    }

    fn act(&mut self) {
        let looked = self.node.drbd_since(self.inbox.since());
        // What was lost before that look is told by now.
        let losses = self.events.losses(&self.resource.name);
        let drbd = match looked {
            Ok(Some(drbd)) => drbd,
            // Busy, or out of order: what is served may go on.
            Err(e) if modules::is_loaded("drbd").unwrap_or(true) => {
                self.shows.text = e.chain();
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
        let me = self.handle.deal.me;
        let seen = view(&drbd, &self.handle.deal.members, me, self.serving, losses);
        self.last = seen;
        let fit = seen.clean.contains(me);
        self.handle.fit.store(fit, Ordering::SeqCst);
        let by_hand = seen.primary && self.agent.is_none();
        if by_hand {
            self.hold.serves();
        }
        let starts = matches!(self.busy, Some(Busy::Serve(_))) || self.held;
        self.shows.served_by = if self.serving || by_hand {
            (!starts).then(|| self.cluster.name().to_owned())
        } else {
            drbd.primary_peer().map(str::to_owned)
        };
        if !seen.primary || self.agent.is_none() {
            self.unguard();
        }
        self.away.sees(self.shows.served_by.is_some());
        let healthy = self.busy.is_none() && !seen.frozen && self.notes.disarmed.is_none();
        let probes = self.serving && !starts && seen.primary && healthy && self.agent.is_some();
        self.probes.store(probes, Ordering::SeqCst);
        if self.left_to_people() && self.busy.is_none() {
            self.ignore();
            return;
        }
        // It was deleted while this node did not look. A new one is made as the first one was.
        if self.no_record && self.agent.is_some() && self.busy.is_none() {
            say(&self.resource.name, "etcd has no record of it any more");
            self.forget_record();
        }
        match self.busy {
            None if self.serving && !seen.primary => {
                let text = "became Secondary, and failover-agent has not asked for that";
                say(&self.resource.name, text);
                self.begin_anew();
                return;
            }
            // DRBD gives a connection up when both ends were Primary.
            None if drbd.given_up() => self.bring_up(),
            Some(Busy::Up(_)) if !seen.primary => {
                self.shows.text = "is being brought up".to_owned();
                return;
            }
            _ => {}
        }
        let held = self.hold.line(now());
        if held.is_some() || (self.held && self.busy.is_some()) {
            self.held = true;
            if self.agent.is_none() {
                self.find_record(&drbd, &seen);
            }
            if let Some(line) = held {
                self.shows.text = line;
            }
            if seen.primary {
                self.renew(&seen);
            } else {
                self.ask_notes();
            }
            // Its stop has failed, too, and no other node can have it before that.
            if self.serving && self.busy.is_none() && now() >= self.again {
                self.let_go("it could not be started", drbd.cannot_write());
            }
            return;
        }
        // Its stop has failed, so it is started anew. Otherwise the state machine keeps what it was told meanwhile.
        if std::mem::take(&mut self.held) && self.serving {
            self.begin_anew();
        }
        self.fail_back(&seen);
        self.grant();
        self.remind(&drbd);
        let moves = self.wished.is_some() || self.moving.is_some();
        let whole = seen.connected.with(me) == seen.clean;
        let calm = self.shows.served_by.is_some() && whole && !seen.frozen && !moves;
        self.handle.calm.store(calm, Ordering::SeqCst);
        // A move away from this node ends although it is not to serve.
        if !seen.primary
            && self.moving.is_none()
            && let Some(why) = self.why_not()
        {
            self.shows.text = format!("takes nothing over: {why}");
            self.ask_notes();
            return;
        }
        if self.agent.is_none() {
            self.find_record(&drbd, &seen);
        } else {
            self.decide(&drbd, &seen);
        }
    }

    /// The owner only records this node as current when its DRBD has heard of the end of the resync.
    fn remind(&mut self, drbd: &facts::Drbd) {
        let record = self.agent.as_ref().and_then(Agent::seen);
        let left_out =
            record.is_some_and(|seen| !seen.record.current.contains(self.handle.deal.me));
        if !left_out || !drbd.connected() {
            self.unheard = None;
        } else if now() >= *self.unheard.get_or_insert(now()) + UNHEARD {
            self.unheard = None;
            if let Err(e) = self.node.report_end_of_resync() {
                say(
                    &self.resource.name,
                    &format!("the end of the resync is not reported again: {e}"),
                );
            }
        }
    }

    /// The resource is not in the kernel.
    fn missing(&mut self) {
        self.serving = false;
        self.last = ha_arbiter::Drbd::default();
        self.unguard();
        self.shows.served_by = None;
        if self.wants_up {
            self.shows.text = "to be brought up".to_owned();
            self.bring_up();
        } else {
            let name = &self.resource.name;
            self.shows.text = format!("not in the kernel; `failover up {name}` brings it back");
        }
    }

    /// Keeps the lease while what has failed is being stopped: until then this node may still answer clients.
    fn renew(&mut self, seen: &ha_arbiter::Drbd) {
        let Some(agent) = &mut self.agent else {
            return;
        };
        agent.set_notices_loss(self.timing.notices_loss);
        if let Action::Ask(ticket, request) = agent.look(now(), seen) {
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
        if owner.is_some_and(|owner| owner != self.handle.deal.me) {
            self.moving = None;
        } else if let Some(to) = self.moving {
            agent.hand_over(to);
        }
        agent.set_notices_loss(self.timing.notices_loss);
        let action = agent.look(now(), seen);
        self.step_down = match action {
            Action::LetGo(Refused::NotOwner) if self.moving.is_some() => StepDown::No,
            Action::LetGo(_) if drbd.cannot_write() => StepDown::Now,
            Action::LetGo(_) => self.step_down.max(StepDown::Cleanly),
            _ => StepDown::No,
        };
        if seen.primary {
            self.set_deadline();
            // It says itself why there is none.
            let _ = self.guard();
        }
        let rests = self.busy.is_none() && now() >= self.again;
        self.shows.why = None;
        let former = owner.filter(|owner| *owner != self.handle.deal.me);
        match action {
            // The containers were silenced, but this node has kept the service after all.
            Action::Wait(None) if rests && self.silencer.take_fired() => self.begin_anew(),
            Action::Ask(_, Request::Acquire(_)) if former.is_some() && !self.can_start() => {}
            // Before the record is changed: the owner can go on when it is back.
            Action::Ask(_, Request::Acquire(swap))
                if owner != Some(self.handle.deal.me)
                    && !self
                        .hold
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
            Action::Wait(why) => self.waits(why, seen),
            Action::Promote if rests && self.can_start() => self.promote(),
            Action::Serve if rests => self.serve(),
            // The disk is being given up: a new generation on it could end in a split brain.
            Action::ResumeIo if self.wants_up && matches!(self.busy, Some(Busy::LetGo)) => {}
            Action::ResumeIo => self.resume_io(drbd),
            Action::LetGo(why) => match &self.busy {
                Some(Busy::Up(guard) | Busy::Serve(guard) | Busy::Restart(guard)) => {
                    guard.interrupted().store(true, Ordering::SeqCst);
                }
                None if rests => {
                    let to = self.moving.and_then(|to| self.handle.deal.members.name(to));
                    let moves = to.map(|to| format!("it moves to {to}"));
                    let forced = self.step_down != StepDown::No || drbd.cannot_write();
                    self.let_go(&moves.unwrap_or_else(|| why.meaning().to_owned()), forced);
                }
                _ => {}
            },
            Action::Promote | Action::Serve => {}
        }
        self.note();
    }

    fn waits(&mut self, why: Option<Refused>, seen: &ha_arbiter::Drbd) {
        // An answer comes soon, and changes nothing about what is waited for.
        if why == Some(Refused::NoAnswer) {
            return;
        }
        self.shows.why = why.map(Refused::as_str);
        self.shows.text = match (why, &self.shows.served_by) {
            _ if matches!(self.busy, Some(Busy::Serve(_))) => "is being started".to_owned(),
            _ if self.moving.is_some() => "is being moved".to_owned(),
            (None, _) if self.serving => match &self.tired {
                Some(why) => format!(
                    "serves here, and is left as it is: {why}; `failover resume {}` tries again",
                    self.resource.name
                ),
                None => "serves here".to_owned(),
            },
            (Some(Refused::LeaseHeld | Refused::PeerPrimary) | None, Some(node)) => {
                format!("{node} serves, this node could take over")
            }
            (Some(why), Some(node)) if !self.serving => {
                format!("{node} serves; this node could not: {}", why.meaning())
            }
            (Some(why), _) => why.meaning().to_owned(),
            (None, None) => "nobody serves".to_owned(),
        };
        if let Some(why @ (Refused::TargetNotReady | Refused::WritesWait)) = why
            && self.moving.take().is_some()
        {
            self.stays(why.meaning());
        }
        match why {
            Some(Refused::LeaseHeld | Refused::Grace) => self.ask_power(seen),
            Some(Refused::PeerPrimary) => self.test_device(seen),
            Some(Refused::MaySpeak) => self.switch_off(seen),
            _ => {}
        }
    }

    /// Becomes Primary. DRBD asks its handler about nodes that are not connected, and that asks this program.
    fn promote(&mut self) {
        if let Err(why) = self.guard()
            && self.automatic().watchdog == Watchdog::Required
        {
            self.shows.text = format!("does not serve without a watchdog: {why}");
            self.unwatched = Some(why);
            self.again = now() + PAUSE;
            return;
        }
        point("before", "primary");
        self.shows.text = "becomes Primary".to_owned();
        self.show();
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
                say(name, "is Primary here");
            }
            Err(why) => {
                say(name, &format!("does not become Primary: {why}"));
                self.again = now() + PAUSE;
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
            Ok(()) => say(
                &self.resource.name,
                "writes go on: the lost node is recorded as outdated",
            ),
            Err(e) => say(&self.resource.name, &format!("writes still wait: {e}")),
        }
        self.handle.wake();
    }

    fn serve(&mut self) {
        let Some(agent) = self.agent.as_ref().filter(|agent| now() < agent.until()) else {
            return;
        };
        let epoch = agent.seen().map_or(0, |seen| seen.record.epoch);
        let mut takeover = Takeover::default();
        takeover.granted = Some(format!("etcd, epoch {epoch}"));
        let guard = Guard::default();
        self.serving = true;
        self.taken_from = None;
        // This start covers whatever was silenced before it.
        let _ = self.silencer.take_fired();
        self.away.starts();
        self.shows.text = "is being started".to_owned();
        let request = ha_failover::Request::Takeover(takeover);
        self.begin(Busy::Serve(guard.clone()), request, &guard);
    }

    fn let_go(&mut self, why: &str, forced: bool) {
        self.shows.text = format!("is being stopped: {why}");
        let accept = Attestation::new("failover-agent: another node may serve");
        let request = match accept {
            // This stop has no undo, and takes the resource down if its writes are suspended.
            Ok(accept) if forced => {
                self.wants_up = true;
                ha_failover::Request::stop_failing_writes(accept)
            }
            _ => ha_failover::Request::Stop,
        };
        self.begin(Busy::LetGo, request, &Guard::default());
    }

    /// Configures the resource, and connects it.
    fn bring_up(&mut self) {
        if self.busy.is_none() && now() >= self.up_again && !self.left_to_people() {
            self.up_again = now() + 10 * PAUSE;
            let guard = Guard::default();
            self.begin(Busy::Up(guard.clone()), ha_failover::Request::Up, &guard);
        }
    }

    fn begin(&mut self, busy: Busy, request: ha_failover::Request, guard: &Guard) {
        let lost = self.handle.deal.names(self.lost());
        let cluster = match busy {
            Busy::Serve(_) => without(&self.cluster, &lost),
            _ => self.cluster.clone(),
        };
        let guard = guard.clone();
        let (name, handle) = (self.resource.name.clone(), Arc::clone(&self.handle));
        let work = move || {
            let ended = operation(&cluster, &name, &request, &guard);
            handle.tell(News::Ended(ended.map(Box::new)));
        };
        self.busy = Some(busy);
        let thread = thread::Builder::new().name("ha-operation".into());
        if let Err(e) = thread.spawn(work) {
            self.handle.tell(News::Ended(Err(e.to_string())));
        }
    }

    fn ended(&mut self, ended: Result<Box<Report>, String>) {
        let Some(busy) = self.busy.take() else {
            return;
        };
        let outcome = ended.as_ref().ok().map(|report| &report.outcome);
        let result = match (&ended, outcome) {
            (_, Some(Outcome::Done | Outcome::Incomplete { .. })) => Ok(()),
            (Ok(report), _) => Err(report.complaint().unwrap_or_default()),
            (Err(why), _) => Err(why.clone()),
        };
        if let Err(why) = &result {
            say(&self.resource.name, why);
        }
        match (busy, result) {
            (Busy::Up(_), Ok(())) => self.wants_up = false,
            (Busy::Serve(_), Ok(())) => {
                self.hold.serves();
                self.away.started(&self.resource.name);
            }
            (Busy::Serve(guard), Err(why)) => {
                if !guard.interrupted().load(Ordering::SeqCst) {
                    self.start_failed(why);
                }
                // What runs of it is stopped, and another node can have it.
                self.begin(Busy::LetGo, ha_failover::Request::Stop, &Guard::default());
            }
            (Busy::LetGo, Ok(())) if self.moving.is_some() => self.serving = false,
            (Busy::LetGo, Ok(())) => self.begin_anew(),
            (Busy::Up(_) | Busy::Restart(_), _) => {}
            (Busy::LetGo, Err(why)) => self.not_stopped(outcome, &why),
        }
    }

    /// Tries again soon, or gives a planned move up.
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
        // Another operation, or a step that was too slow, has the lock: then it could not be started either.
        if self.moving.is_none() || !(failed || (refused && self.stops.refused >= REFUSALS)) {
            self.again = now() + PAUSE;
            return;
        }
        self.moving = None;
        self.stays(why);
        match &mut self.agent {
            Some(agent) if !self.stops.begun => agent.stay(),
            // What has been stopped is started again.
            _ => self.begin_anew(),
        }
    }

    /// The service has ended. What the state machine knew of it is worth nothing, as after a restart.
    fn begin_anew(&mut self) {
        self.serving = false;
        self.care = Care::new(self.automatic());
        self.tired = None;
        if let Some(agent) = &self.agent {
            let deal = &self.handle.deal;
            let agent = Agent::new(deal.me, Arc::clone(&deal.setup), agent.renewed());
            self.agent = Some(agent);
        }
        self.handle.wake();
    }

    /// Without a record nobody decides. The node that serves makes the first one when all others have the data.
    fn find_record(&mut self, drbd: &facts::Drbd, seen: &ha_arbiter::Drbd) {
        let deal = &self.handle.deal;
        let all = deal.setup.nodes;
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
                    let swap = Swap::first(deal.me, all, deal.setup.lease);
                    self.first = First::Asked(now());
                    let _ = self.questions.send((None, Request::Acquire(swap)));
                    return;
                }
                self.first = First::Asked(now());
                if self.has_noted()
                    && let Err(why) = self.leave_to_people()
                {
                    self.shows.text = why;
                    return;
                }
                self.shows.text = match drbd.primary_peer() {
                    _ if super::kernel::loses_writes(drbd).is_some() => "not decided yet: DRBD's settings in the kernel are unsafe".to_owned(),
                    Some(node) => format!(
                        "not decided yet: {node} serves it, and etcd has no record of it. Does failover-agent run there, with \
                         the same `endpoints` and `prefix`?"
                    ),
                    None => "not decided yet: that begins when a node serves it and all copies are in sync".to_owned(),
                };
            }
        }
    }

    fn heard_first(&mut self, request: &Request, answer: Answer) {
        let First::Asked(at) = self.first else {
            return;
        };
        if self.agent.is_some() || self.left_to_people() {
            return;
        }
        let renewed = match answer {
            Answer::Seen(Some(_)) => Duration::ZERO,
            Answer::Acquired(..) => {
                say(&self.resource.name, "failover-agent decides from now on");
                at
            }
            Answer::Seen(None) if *request == Request::Observe => {
                self.first = First::Absent;
                return;
            }
            _ => return,
        };
        let deal = &self.handle.deal;
        self.agent = Some(Agent::new(deal.me, Arc::clone(&deal.setup), renewed));
    }

    /// The other nodes that were not connected at the last look.
    fn lost(&self) -> Nodes {
        let deal = &self.handle.deal;
        deal.setup.nodes.without(deal.me).but(self.last.connected)
    }

    fn show(&mut self) {
        let deal = &self.handle.deal;
        self.shows.decides = self.agent.is_some();
        if let Some(record) = self.record {
            self.shows.owner = deal.members.name(record.owner).map(str::to_owned);
            self.shows.epoch = Some(record.epoch);
            self.shows.current = deal.names(record.current);
        }
        let agent = self.agent.as_ref().filter(|_| self.serving);
        self.shows.lease_left_s = agent.map(|agent| agent.until().saturating_sub(now()).as_secs());
        if self.lost().is_empty() {
            self.shows.fencing_failed = None;
        }
        self.shows
            .holds(self.cluster.name(), &self.hold, self.tired.as_deref());
        self.tell_others();
        self.shows.watchdog = self.dog.shown();
        self.handle.show(&self.shows);
    }

    /// Ends what has begun, and leaves the service as it is.
    fn leave(&mut self) {
        while self.busy.is_some() && !matches!(self.busy, Some(Busy::Up(_))) {
            self.handle.looked();
            // It begins nothing while it is busy, and keeps the lease and the watchdog going.
            self.act();
            self.inbox.rest();
            self.hear();
        }
        let name = &self.resource.name;
        // Other resources may take longer.
        self.dog.frees(name);
        if self.serving {
            say(
                name,
                "goes on here without failover-agent. While that does not run, writes wait when the connection to the \
                 other node is lost, and that one takes over then",
            );
        } else {
            say(
                name,
                "is not served here, and not taken over while failover-agent does not run",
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
