//! Random histories: operations on all nodes at once, while links break, nodes lose power and processes are killed.
//!
//! In every history at most one node serves, no acknowledged write is lost, and every operation ends. An operation that
//! nothing disturbs does what its plan says. At the end everything is repaired: then some node can serve, and all have
//! its data.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::cell::RefCell;
use std::rc::Rc;

use super::*;
use crate::base::finding::Code;
use crate::exec::world::World;
use crate::exec::{self, Control, Event, Executor, Outcome, Progress};
use crate::model::action::{AWAITS_RELEASE, AWAITS_TAKER};
use crate::model::evidence::{FenceEvidence, Fencer, Power};
use crate::model::facts::Facts;
use crate::model::request::{Armed, Request, Takeover};
use crate::placement::Placement;
use crate::planner::plan;
use crate::planner::seeded::{self, Fault};

/// The clusters: the number of nodes with a copy of the data, and the number of those that only vote.
const CLUSTERS: [(usize, usize); 4] = [(2, 0), (3, 0), (2, 1), (4, 1)];

/// The number of events in a history before everything is repaired.
const EVENTS: usize = 60;

/// More than any operation takes.
const ENDLESS: usize = 20_000;

fn resources() -> Vec<Resource> {
    let placed = |(data, votes): (usize, usize)| {
        let nodes = (1..=data + votes).map(|n| {
            let kind = if n > data { "diskless" } else { "data" };
            format!("[[resource.node]]\nname = \"node{n}\"\naddress = \"10.0.254.{n}\"\nkind = \"{kind}\"\n")
        });
        let text = format!(
            "version = 2\n[[resource]]\nname = \"r0\"\nmount = \"/srv/store1\"\nlxcpath = \"/srv/store1/containers\"\n\
             deadlines = {{ handover = \"10s\", take_back = \"5s\" }}\n{}{}",
            nodes.collect::<String>(),
            "[resource.fence]\nmethod = \"command\"\nstatus = [\"/power\", \"status\", \"{node}\"]\noff = [\"/power\", \"off\", \"{node}\"]\n\
             [[resource.container]]\nname = \"db\"\n[[resource.container]]\nname = \"app\"\n",
        );
        Placement::parse(&text, "test").unwrap().resources.remove(0)
    };
    CLUSTERS.into_iter().map(placed).collect()
}

/// A small random number generator with a seed (splitmix64).
struct Rng(u64);

impl Rng {
    fn below(&mut self, n: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % n as u64) as usize
    }

    fn of<T: Clone>(&mut self, all: &[T]) -> Option<T> {
        if all.is_empty() {
            return None;
        }
        all.get(self.below(all.len())).cloned()
    }
}

struct Running {
    request: Request,
    steps: Vec<&'static str>,
    executor: Executor,
    /// No other event has happened since it was planned.
    undisturbed: bool,
    /// A test fault makes one of its steps fail.
    fails: bool,
    /// The state that its undo restores, if it continues no other operation.
    before: Option<Served>,
}

/// Role, mount, containers and record of a node, and the nodes that it tries to connect to.
type Served = (Role, bool, BTreeSet<String>, bool, BTreeSet<String>);

struct History<'a> {
    resource: &'a Resource,
    cluster: Rc<RefCell<Model>>,
    rng: Rng,
    running: BTreeMap<String, Running>,
    /// Who served in which epoch.
    epochs: BTreeMap<u64, String>,
    /// A log of the events, if requested.
    told: Option<Vec<String>>,
    /// The number of operations that have ended.
    ended: usize,
}

type Checked<T = ()> = std::result::Result<T, String>;

impl<'a> History<'a> {
    fn new(resources: &'a [Resource], seed: u64, tell: bool) -> Self {
        let mut rng = Rng(seed);
        let resource = &resources[rng.below(resources.len())];
        let mut cluster = Model::serving(resource);
        cluster.set_freezes(rng.below(3) > 0);
        cluster.set_notices_late(rng.below(2) > 0);
        for node in resource.nodes.keys() {
            cluster.set_clock_ahead(node, Duration::from_secs(rng.below(7200) as u64));
        }
        History {
            resource,
            cluster: Rc::new(RefCell::new(cluster)),
            rng,
            running: BTreeMap::new(),
            epochs: BTreeMap::new(),
            told: tell.then(Vec::new),
            ended: 0,
        }
    }

    fn tell(&mut self, what: impl FnOnce() -> String) {
        if let Some(told) = &mut self.told {
            told.push(what());
        }
    }

    fn nodes(&self, wanted: impl Fn(&str, &Node) -> bool) -> Vec<String> {
        let cluster = self.cluster.borrow();
        let nodes = cluster.nodes.iter().filter(|(name, n)| wanted(name, n));
        nodes.map(|(name, _)| name.clone()).collect()
    }

    /// Something happens, to whatever runs.
    fn disturb(&mut self) {
        self.cluster.borrow_mut().faults.clear();
        for running in self.running.values_mut() {
            running.undisturbed = false;
        }
        let off = self.nodes(|_, n| !n.powered);
        self.running.retain(|node, _| !off.contains(node));
    }

    fn event(&mut self) -> Checked {
        match self.rng.below(100) {
            0..62 => {
                let running: Vec<_> = self.running.keys().cloned().collect();
                match self.rng.of(&running) {
                    Some(node) => self.go_on(&node)?,
                    None => self.begin_any()?,
                }
            }
            62..72 => self.begin_any()?,
            72..87 => {
                let mut cluster = self.cluster.borrow_mut();
                cluster.pass(Duration::from_secs(1));
                cluster.write();
            }
            87..90 => self.fail(),
            _ => self.fate(),
        }
        self.audit()
    }

    /// The next step of some operation fails.
    fn fail(&mut self) {
        let running: Vec<_> = self.running.keys().cloned().collect();
        let Some(node) = self.rng.of(&running) else {
            return;
        };
        if let Some(running) = self.running.get_mut(&node) {
            running.fails = true;
            let step = self.rng.of(&running.steps).unwrap();
            self.cluster
                .borrow_mut()
                .fail_next(&node, step, FailureKind::Failed);
        }
    }

    fn served(&self, name: &str) -> Served {
        let node = &self.cluster.borrow().nodes[name];
        let (running, calls) = (node.running.clone(), node.calls.clone());
        // What it served before its loss cannot be restored by an undo.
        let boot = format!("boot-{}", node.boot);
        let serves = node.ledger.serving && node.ledger.claimed_in == Some(boot);
        (node.role, node.mounted, running, serves, calls)
    }

    /// An invalid use.
    fn fate(&mut self) {
        let names: Vec<_> = self.resource.nodes.keys().cloned().collect();
        let one = self.rng.of(&names).unwrap();
        let others = |one: &str| {
            let others = names.iter().filter(|n| *n != one);
            others.cloned().collect::<Vec<_>>()
        };
        match self.rng.below(14) {
            0..4 => {
                let other = self.rng.of(&others(&one)).unwrap();
                let up = self.rng.below(2) == 0;
                self.tell(|| format!("link {one} {other}: {up}"));
                let mut cluster = self.cluster.borrow_mut();
                cluster.set_link_between(&one, &other, up);
            }
            4 => {
                self.tell(|| "all links are there".into());
                self.cluster.borrow_mut().set_link(true);
            }
            5..7 => {
                self.tell(|| format!("{one} loses power"));
                self.cluster.borrow_mut().power_off(&one);
            }
            7..10 => {
                let off = self.nodes(|_, n| !n.powered);
                let one = self.rng.of(&off).unwrap_or(one);
                self.tell(|| format!("{one} has power"));
                self.cluster.borrow_mut().power_on(&one);
            }
            10..12 => {
                self.tell(|| format!("what runs on {one} is killed"));
                self.running.remove(&one);
            }
            // Only if there is a third copy.
            _ if self.resource.data_nodes().len() > 2 => {
                let other = self.rng.of(&others(&one)).unwrap();
                self.tell(|| format!("{one} has what {other} has not confirmed"));
                self.cluster.borrow_mut().leave_unconfirmed(&one, &other);
            }
            _ => {}
        }
        self.disturb();
    }

    fn go_on(&mut self, node: &str) -> Checked {
        let Some(mut running) = self.running.remove(node) else {
            return Ok(());
        };
        let mut world = SimWorld::new(&self.cluster, node);
        let told = &mut self.told;
        let mut observer = |event: &Event| {
            if let (Some(told), Event::Ended { action, result, .. }) = (&mut *told, event) {
                let failed = result.as_ref().err().map(|e| format!(": {e:?}"));
                told.push(format!("{node}: {action}{}", failed.unwrap_or_default()));
            }
            Control::Continue
        };
        let progress = running.executor.advance(&mut world, &mut observer);
        let Progress::Over(outcome) = progress.map_err(|e| e.to_string())? else {
            self.running.insert(node.to_owned(), running);
            return Ok(());
        };
        self.ended += 1;
        let name = running.request.name();
        self.tell(|| format!("{node}: {name} ends: {outcome:?}"));
        // In a move, the other side may be missing.
        if running.fails {
            self.cluster.borrow_mut().faults.clear();
        }
        if !running.undisturbed {
            return Ok(());
        }
        let waits = |step: &str| [AWAITS_RELEASE, AWAITS_TAKER].contains(&step);
        match &outcome {
            Outcome::Done => {}
            Outcome::Undone { step, .. } if running.fails || waits(step) => {
                let now = self.served(node);
                if let Some(before) = running.before.filter(|before| *before != now) {
                    return Err(format!("{name} on {node} is undone: {before:?} is {now:?}"));
                }
            }
            Outcome::Failed {
                step, not_undone, ..
            } if running.fails || waits(step) => {
                // No node becomes Primary again without the missing nodes.
                if !not_undone.is_empty() && self.cluster.borrow().apart(node).is_empty() {
                    return Err(format!("{name} on {node} cannot be undone: {not_undone:?}"));
                }
            }
            _ if running.fails => {}
            _ => return Err(format!("{name} on {node}, undisturbed: {outcome:?}")),
        }
        if outcome == Outcome::Done && !self.is_reached(node, &running.request) {
            return Err(format!("{name} on {node} is done, and has not done it"));
        }
        Ok(())
    }

    /// Whether the cluster is in the state that a request should reach.
    fn is_reached(&self, name: &str, request: &Request) -> bool {
        let cluster = self.cluster.borrow();
        let node = &cluster.nodes[name];
        let serves = cluster.serves().contains(&name);
        match request {
            Request::Start | Request::Handover { .. } | Request::Takeover(_) => {
                serves && node.role == Role::Primary && node.ledger.serving && node.lost.is_empty()
            }
            Request::Stop | Request::Release { .. } => {
                !node.mounted && node.role == Role::Secondary && !node.ledger.serving
            }
            Request::Boot => {
                node.configured && (node.split_brain || node.calls.len() == cluster.nodes.len() - 1)
            }
            Request::Down => !node.configured,
            _ => true,
        }
    }

    fn begin_any(&mut self) -> Checked {
        let running = &self.running;
        let idle = self.nodes(|name, n| n.powered && !running.contains_key(name));
        let Some(node) = self.rng.of(&idle) else {
            return Ok(());
        };
        let request = self.any_request(&node);
        self.begin(&node, request).map(drop)
    }

    fn any_request(&mut self, node: &str) -> Request {
        let waits = self.running.iter().find(|(other, running)| {
            *other != node && matches!(running.request, Request::Handover { .. })
        });
        let to = waits.map(|(name, _)| name.clone());
        match self.rng.below(13) {
            0..4 => Request::Boot,
            4..6 => Request::Start,
            6 => Request::Stop,
            7 => Request::Down,
            8..10 => self.takeover(node),
            _ if to.is_some() => Request::Release {
                to,
                peer_placement: None,
                peer_armed: Armed::Yes,
            },
            10 => Request::Release {
                to: self.resource.others(node).first().map(|n| (*n).to_owned()),
                peer_placement: None,
                peer_armed: Armed::Alone,
            },
            _ => self.handover(node),
        }
    }

    fn power(&self, node: &str) -> BTreeMap<String, Power> {
        let mut fencer = SimFencer::new(&self.cluster);
        let others = self.resource.others(node).into_iter();
        others
            .map(|n| (n.to_owned(), fencer.status(n).unwrap()))
            .collect()
    }

    fn takeover(&self, node: &str) -> Request {
        Request::Takeover(Takeover {
            power: self.power(node),
            ..Takeover::default()
        })
    }

    fn handover(&self, node: &str) -> Request {
        Request::Handover {
            peer_placement: None,
            power: self.power(node),
            rolls_back: false,
        }
    }

    /// Like [`operate`](crate::operate); returns whether the plan was accepted.
    fn begin(&mut self, node: &str, request: Request) -> Checked<bool> {
        let facts = || SimWorld::new(&self.cluster, node).facts().unwrap();
        let mut seen = facts();
        let name = request.name();
        let mut planned = match plan(&seen, self.resource, &request) {
            Ok(plan) => plan,
            Err(refusal) => {
                let codes: Vec<_> = refusal.findings.iter().map(|f| f.code).collect();
                self.tell(|| format!("{node}: {name} is refused: {codes:?}"));
                return Ok(false);
            }
        };
        if planned.is_empty() {
            self.close(node, &seen, &request);
            return Ok(true);
        }
        let needs = planned.evidence().to_vec();
        let runnable = if needs.is_empty() {
            planned.ready().map_err(|_| "no evidence asked for")?
        } else {
            let mut fencer = SimFencer::new(&self.cluster);
            let proofs = needs.iter().map(|need| {
                if need.bystander {
                    FenceEvidence::seen(&mut fencer, &need.node)
                } else {
                    FenceEvidence::obtain(&mut fencer, &need.node)
                }
            });
            let proofs = proofs.collect::<crate::Result<Vec<_>>>();
            self.tell(|| format!("{node}: {name} proves {needs:?}"));
            self.disturb();
            let Ok(proofs) = proofs else {
                return Ok(false);
            };
            if self.rng.below(4) == 0 {
                self.fate();
            }
            if self.nodes(|name, n| name == node && n.powered).is_empty() {
                return Ok(false);
            }
            let request = request.knowing(&proofs, &seen.apart());
            seen = SimWorld::new(&self.cluster, node).facts().unwrap();
            match plan(&seen, self.resource, &request) {
                Ok(again) => planned = again,
                Err(refusal) => {
                    self.tell(|| format!("{node}: {name} is refused with proof: {refusal}"));
                    return Ok(false);
                }
            }
            match planned.with_evidence(proofs) {
                Ok(runnable) => runnable,
                Err(_) => return Ok(false),
            }
        };
        self.cluster.borrow_mut().note(node);
        self.tell(|| format!("{node}: {name} begins"));
        self.disturb();
        // DRBD may still show a node that is off as connected; only the proof shows otherwise.
        let proved = |node: &String| runnable.evidence().iter().any(|e| e.node() == node);
        let misled = self.nodes(|_, n| !n.unnoticed.keys().all(proved));
        let steps = runnable.plan().steps().iter().map(|s| s.action.name());
        let running = Running {
            request,
            steps: steps.collect(),
            fails: false,
            before: seen.open.is_none().then(|| self.served(node)),
            executor: Executor::new(runnable),
            undisturbed: self.running.is_empty() && misled.is_empty(),
        };
        self.running.insert(node.to_owned(), running);
        Ok(true)
    }

    /// An interrupted operation has nothing left to do.
    fn close(&self, node: &str, facts: &Facts, request: &Request) {
        let open = facts.open.as_ref();
        if let Some(open) = open.filter(|open| open.request == request.name()) {
            let mut world = SimWorld::new(&self.cluster, node);
            exec::close(&mut world, open).unwrap();
        }
    }

    fn audit(&mut self) -> Checked {
        let cluster = self.cluster.borrow();
        if let Some(violation) = cluster.violations().first() {
            return Err(violation.clone());
        }
        for (name, node) in &cluster.nodes {
            let ledger = &node.ledger;
            if ledger.serving && ledger.owner.as_deref() == Some(name) {
                let owner = self
                    .epochs
                    .entry(ledger.epoch)
                    .or_insert_with(|| name.clone());
                if owner != name {
                    return Err(format!(
                        "{owner} and {name} both served in epoch {}",
                        ledger.epoch
                    ));
                }
            }
        }
        Ok(())
    }

    /// Lets running operations end.
    fn let_end(&mut self) -> Checked {
        for _ in 0..ENDLESS {
            let running: Vec<_> = self.running.keys().cloned().collect();
            let Some(node) = self.rng.of(&running) else {
                return Ok(());
            };
            self.go_on(&node)?;
            self.audit()?;
        }
        let running: Vec<_> = self
            .running
            .iter()
            .map(|(n, r)| (n, r.request.name()))
            .collect();
        Err(format!("no end: {running:?}"))
    }

    /// Runs one operation to its end; returns whether it was accepted.
    fn run(&mut self, node: &str, request: Request) -> Checked<bool> {
        let accepted = self.begin(node, request)?;
        self.let_end()?;
        Ok(accepted)
    }

    /// Everything that was lost returns, and an operator runs the documented commands on one node after the other.
    fn recover(&mut self) -> Checked {
        self.let_end()?;
        let all = self.nodes(|_, _| true);
        {
            let mut cluster = self.cluster.borrow_mut();
            cluster.set_link(true);
            for node in &all {
                cluster.power_on(node);
            }
        }
        self.disturb();
        self.tell(|| "all is back".into());
        for again in [false, true] {
            for node in &all {
                if !again || !self.is_reached(node, &Request::Boot) {
                    self.run(node, Request::Boot)?;
                }
            }
        }
        let data = self.nodes(|name, _| self.resource.has_data(name));
        let serves = |history: &Self| !history.cluster.borrow().serves().is_empty();
        for node in &data {
            if !serves(self) {
                self.run(node, Request::Start)?;
            }
        }
        for node in &data {
            if !serves(self) {
                let request = self.handover(node);
                self.run(node, request)?;
            }
        }
        self.cluster.borrow_mut().write();
        self.audit()?;
        let cluster = self.cluster.borrow();
        let serves = cluster.serves();
        if serves.len() != 1 {
            return Err(format!("all is back, and it is served by {serves:?}"));
        }
        let newest = cluster.acknowledged;
        let behind = data
            .iter()
            .find(|n| cluster.data_version(n) != Some(newest));
        match behind {
            Some(node) => Err(format!("all is back, and {node} lacks the last write")),
            None => Ok(()),
        }
    }

    fn happen(&mut self) -> Checked<usize> {
        for _ in 0..EVENTS {
            self.event()?;
        }
        self.recover()?;
        Ok(self.ended)
    }
}

/// The first history that fails, and how; or the number of operations.
fn histories(seeds: std::ops::Range<u64>) -> std::result::Result<usize, (u64, String)> {
    let resources = resources();
    let mut ended = 0;
    for seed in seeds {
        let mut history = History::new(&resources, seed, false);
        ended += history.happen().map_err(|why| (seed, why))?;
    }
    Ok(ended)
}

/// Each of these alone gives a planner that looks correct to a reader.
const FAULTS: &[Fault] = &[
    Fault::Ignores(Code::AskThePeer),
    Fault::Ignores(Code::NotConnected),
    Fault::Ignores(Code::DiskNotUpToDate),
    Fault::Ignores(Code::PeerConnected),
    Fault::Ignores(Code::DataMayBeStale),
    Fault::Ignores(Code::FreshnessNotProved),
    Fault::Ignores(Code::IoSuspended),
    Fault::Omits("attach"),
    Fault::Omits("connect"),
    Fault::Omits("promote"),
    Fault::Omits("promote-fenced"),
    Fault::Omits("mount"),
    Fault::Omits("claim"),
    Fault::Omits("start-container"),
    Fault::Omits("await-peer-secondary"),
    Fault::Omits("stop-container"),
    Fault::Omits("unmount"),
    Fault::Omits("demote"),
    Fault::Omits("record-released"),
    Fault::Omits("resume-io"),
    Fault::Omits("apply-activity-log"),
    Fault::DoesNotUndo("demote"),
    Fault::DoesNotUndo("unmount"),
    Fault::DoesNotUndo("record-released"),
    Fault::DoesNotUndo("promote"),
    Fault::DoesNotUndo("mount"),
    Fault::DoesNotUndo("start-container"),
    Fault::RequiresEvidenceForFirstNodeOnly,
];

#[test]
fn random_histories_detect_every_seeded_planner_bug() {
    let mut missed = Vec::new();
    for fault in FAULTS {
        seeded::inject_planner_fault(Some(*fault));
        let found = histories(0..5000);
        seeded::inject_planner_fault(None);
        match found {
            Err((seed, why)) => eprintln!("{fault:?}: history {seed}: {why}"),
            Ok(_) => missed.push(fault),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn whatever_happens_in_random_histories_no_data_is_lost() {
    let many: u64 = std::env::var("HISTORIES").map_or(1000, |n| n.parse().unwrap());
    let threads = std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
    let parts = (0..threads).map(|n| many * n / threads..many * (n + 1) / threads);
    let running: Vec<_> = parts
        .map(|part| std::thread::spawn(|| histories(part)))
        .collect();
    let ended = running.into_iter().map(|thread| thread.join().unwrap());
    match ended.sum::<std::result::Result<usize, _>>() {
        Ok(ended) => eprintln!("{many} histories, {ended} operations"),
        Err((seed, why)) => {
            let resources = resources();
            let mut history = History::new(&resources, seed, true);
            let nodes = history.resource.data_nodes().len();
            let _ = history.happen();
            let told = history.told.unwrap_or_default().join("\n");
            panic!("{told}\nhistory {seed}, {nodes} copies: {why}");
        }
    }
}
