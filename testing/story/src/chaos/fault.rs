//! Which faults there are, and how a seed chooses them.

use std::fmt;
use std::time::Duration;

use fastrand::Rng;
use uml_lab::{Action, DiskFault, Menu, Schedule};

use super::partial::Partial;
use crate::cluster::{CLIENT, PAIR};
use crate::engine::{Engine, Link, ProcessFault, Where};

/// How long a fault lasts, in milliseconds: from less than DRBD needs to notice it to more than a lease.
const LASTS_MS: std::ops::Range<u64> = 2_000..22_000;

/// Where an agent that takes over can be killed, with either engine.
const POINTS: [&str; 6] = [
    "before:mount",
    "in:mount:mounted",
    "in:claim:store",
    "before:start-container",
    "in:start-container:started",
    "before:announce",
];

/// One fault of a schedule.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// Its number in the schedule, from 1.
    pub number: usize,
    pub(super) what: FaultKind,
    /// How long it lasts at least.
    pub(super) lasts: Duration,
    /// It begins as soon as the service answers again: the other node may still lack data.
    pub(super) early: bool,
    /// If enough is alive, it is not repaired before the service answers again.
    pub(super) stays: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum FaultKind {
    /// Something of the lab: what begins and what ends it.
    Lab(Vec<Action>, Vec<Action>),
    /// These links carry nothing, in either direction.
    Cut(Vec<Link>),
    /// The same for all links of this node.
    CutOff(&'static str, Vec<Link>),
    /// `kill -9` of a program in a node. It is started again at the end.
    Killed(&'static str, &'static str),
    /// A program in a node is stopped, and goes on at the end.
    Stopped(&'static str, &'static str),
    /// The link of DRBD breaks, and the handler that the kernel asks is killed so long after its start.
    HelperKilled(Duration),
    /// The node that serves is lost, and the agent of the other one is killed at this point. The next one starts at once.
    TakerKilled(&'static str),
    /// The disk of the node that serves. Not that of the other one: if that node is lost as well, DRBD 8.4 may forget a
    /// flush, for which the file system here would wait until a reboot.
    Disk(DiskFault),
    Partial(Partial),
    /// Another program uses up the space of the store.
    Full,
    /// The service is moved.
    Switch,
}

impl FaultKind {
    /// Whether the kernel of this node stands still.
    pub(super) fn stops(&self, name: &str) -> bool {
        let hangs = |action: &Action| matches!(action, Action::Hang { node } if node == name);
        matches!(self, FaultKind::Lab(begin, _) if begin.iter().any(hangs))
    }

    /// For the table: what is common to faults of one kind.
    pub(super) fn kind(&self) -> String {
        match self {
            FaultKind::Lab(begin, _) => match begin.first() {
                Some(Action::Kill { .. }) => "node lost".into(),
                Some(Action::PowerCut { .. }) => "power cut".into(),
                Some(Action::Hang { .. }) => "node hangs".into(),
                Some(Action::Wire { .. }) => "bad wire".into(),
                _ => "clock".into(),
            },
            FaultKind::Cut(links) if links.len() == 1 => "one link cut".into(),
            FaultKind::Cut(_) => "two links cut".into(),
            FaultKind::CutOff(..) => "node cut off".into(),
            FaultKind::Killed(_, program) => format!("kill -9 {program}"),
            FaultKind::Stopped(_, program) => format!("{program} hangs"),
            FaultKind::HelperKilled(_) => "kill -9 drbd-helper".into(),
            FaultKind::TakerKilled(_) => "kill -9 in a takeover".into(),
            FaultKind::Disk(_) => "disk fails".into(),
            FaultKind::Partial(fault) => fault.name().into(),
            FaultKind::Full => "store full".into(),
            FaultKind::Switch => "planned move".into(),
        }
    }
}

impl Fault {
    /// Whether enough is alive for the service while this fault lasts, if `owner` served before it and the other node could
    /// take over.
    pub(super) fn leaves_enough(&self, engine: Engine, owner: &str) -> bool {
        match &self.what {
            // A wire that works a little may keep a connection alive that is too slow for any write.
            FaultKind::Lab(begin, _) => !matches!(begin.first(), Some(Action::Wire { .. })),
            // The client is the gateway, so the service leaves a node that has lost only that link.
            FaultKind::Cut(links) if links.len() == 1 && !engine.needs_replaced() => true,
            FaultKind::Partial(fault) => fault.is_survived_by(engine),
            FaultKind::Cut(links) => !links.iter().any(|link| link.leads_clients_to(owner)),
            FaultKind::Full => false,
            _ => true,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn list(all: &[impl ToString]) -> String {
            let all: Vec<_> = all.iter().map(ToString::to_string).collect();
            all.join("; ")
        }
        write!(f, "fault {}: ", self.number)?;
        match &self.what {
            FaultKind::Lab(begin, _) => f.write_str(&list(begin))?,
            FaultKind::Cut(links) => write!(f, "cut {}", list(links))?,
            FaultKind::CutOff(node, _) => write!(f, "{node} is cut off from everybody")?,
            FaultKind::Killed(node, program) => write!(f, "{node}: kill -9 {program}")?,
            FaultKind::Stopped(node, program) => write!(f, "{node}: {program} hangs")?,
            FaultKind::HelperKilled(after) => write!(
                f,
                "cut {}, and kill -9 drbd-helper after {after:?}",
                Link::COPIES
            )?,
            FaultKind::TakerKilled(point) => write!(
                f,
                "the node that serves is lost, and kill -9 the other agent at {point}"
            )?,
            FaultKind::Disk(fault) => write!(f, "disk of the node that serves: {fault}")?,
            FaultKind::Partial(fault) => write!(f, "active node: {}", fault.name())?,
            FaultKind::Full => f.write_str("the store is full")?,
            FaultKind::Switch => return f.write_str("planned move"),
        }
        let least = if self.stays { "at least " } else { "" };
        write!(f, ", for {least}{:.1} s", self.lasts.as_secs_f64())?;
        if self.early {
            f.write_str(", as soon as the service answers")?;
        }
        Ok(())
    }
}

/// The faults of a seed, always the same.
#[must_use]
pub fn schedule(engine: Engine, seed: u64, count: usize) -> Vec<Fault> {
    let mut random = Rng::with_seed(seed);
    let fault = |number| {
        let what = choose(engine, &mut random);
        let lasts = Duration::from_millis(random.u64(LASTS_MS));
        // A move and a takeover need two good copies, and no engine can make up for the disk of the only one.
        let needs_both = matches!(
            what,
            FaultKind::Switch
                | FaultKind::TakerKilled(_)
                | FaultKind::Disk(_)
                | FaultKind::Partial(_)
        );
        Fault {
            number,
            lasts: if what == FaultKind::Switch {
                Duration::ZERO
            } else {
                lasts
            },
            early: random.u8(..4) == 0 && !needs_both,
            stays: random.bool(),
            what,
        }
    };
    (1..=count).map(fault).collect()
}

fn choose(engine: Engine, random: &mut Rng) -> FaultKind {
    let node = PAIR[random.usize(..PAIR.len())];
    let mut links = engine.links();
    random.shuffle(&mut links);
    let menu = Menu::new(Duration::from_millis(LASTS_MS.end / 2));
    // The baselines do not recover from partial failures.
    let menu = match random.u8(..if engine.needs_replaced() { 24 } else { 36 }) {
        24.. => return FaultKind::Partial(Partial::ALL[random.usize(..Partial::ALL.len())]),
        0..5 => {
            let harm = engine.process_faults()[random.usize(..engine.process_faults().len())];
            let mut on = |place| match place {
                Where::Host => node,
                Where::Client => CLIENT,
                Where::Anywhere => [node, CLIENT][random.usize(..2)],
            };
            return match harm {
                ProcessFault::Killed(program, place) => FaultKind::Killed(on(place), program),
                ProcessFault::Hangs(program, place) => FaultKind::Stopped(on(place), program),
                ProcessFault::HelperKilled => {
                    FaultKind::HelperKilled(Duration::from_millis(random.u64(..100)))
                }
                ProcessFault::TakerKilled => {
                    FaultKind::TakerKilled(POINTS[random.usize(..POINTS.len())])
                }
            };
        }
        5 => return FaultKind::Disk([DiskFault::Fail, DiskFault::FailWrites][random.usize(..2)]),
        6 => return FaultKind::Full,
        7 | 8 => return FaultKind::Switch,
        9 | 10 => return FaultKind::Cut(links[..1].to_vec()),
        11 | 12 => return FaultKind::Cut(links[..2].to_vec()),
        13 | 14 => {
            links.retain(|link| link.ends.contains(&node));
            return FaultKind::CutOff(node, links);
        }
        15 | 16 => menu.wire(links[0].wire, links[0].ends[0], links[0].ends[1]),
        17 | 18 => menu.kill(node),
        19 | 20 => menu.power_cut(node),
        21 | 22 => menu.hang(node),
        _ => menu.clock(node),
    };
    let one = Schedule::random(random.u64(..), &menu, 1);
    let first = one.steps().first().map(|(at, _)| *at);
    let actions = |begin: bool| {
        let steps = one.steps().iter();
        let steps = steps.filter(|(at, _)| (Some(*at) == first) == begin);
        steps.map(|(_, action)| action.clone()).collect()
    };
    FaultKind::Lab(actions(true), actions(false))
}

/// Leaves out faults as long as the rest still `fails`: what remains is needed, each of it.
pub fn shortest(mut faults: Vec<Fault>, mut fails: impl FnMut(&[Fault]) -> bool) -> Vec<Fault> {
    let mut part = faults.len().div_ceil(2);
    while part > 0 && !faults.is_empty() {
        let mut at = 0;
        while at < faults.len() {
            let until = (at + part).min(faults.len());
            let rest = [&faults[..at], &faults[until..]].concat();
            if !rest.is_empty() && fails(&rest) {
                faults = rest;
            } else {
                at = until;
            }
        }
        part = if part == 1 { 0 } else { part.div_ceil(2) };
    }
    faults
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_gives_the_same_faults_and_all_kinds_come() {
        assert_eq!(schedule(Engine::Etcd, 7, 40), schedule(Engine::Etcd, 7, 40));
        assert_eq!(
            schedule(Engine::Etcd, 7, 40)[..10],
            schedule(Engine::Etcd, 7, 10)
        );
        assert_ne!(schedule(Engine::Etcd, 7, 40), schedule(Engine::Etcd, 8, 40));
        for (engine, count) in [
            (Engine::Etcd, 27),
            (Engine::Quorum, 24),
            (Engine::Pacemaker, 26),
        ] {
            let all = schedule(engine, 1, 5000);
            let kinds: BTreeSet<_> = all.iter().map(|fault| fault.what.kind()).collect();
            assert_eq!(kinds.len(), count, "{kinds:?}");

            // Each link alone, and each pair of them.
            let cuts = all.iter().filter_map(|fault| match &fault.what {
                FaultKind::Cut(links) => Some(links.iter().map(ToString::to_string).collect()),
                _ => None,
            });
            let cuts: BTreeSet<BTreeSet<_>> = cuts.collect();
            let links = engine.links().len();
            assert_eq!(cuts.len(), links * (links + 1) / 2, "{cuts:?}");
        }
    }

    #[test]
    fn a_service_is_not_expected_where_its_clients_cannot_reach_it() {
        let links = Engine::Etcd.links().into_iter();
        let to_node1: Vec<_> = links.filter(|l| l.leads_clients_to("node1")).collect();
        let fault = |what| Fault {
            number: 1,
            what,
            lasts: Duration::ZERO,
            early: false,
            stays: true,
        };
        let cut = fault(FaultKind::Cut(to_node1.clone()));
        let baseline = Engine::PacemakerUsual;
        assert!(!cut.leaves_enough(baseline, "node1") && cut.leaves_enough(baseline, "node2"));
        assert!(cut.leaves_enough(Engine::Etcd, "node1"));
        // The other node takes over.
        let alone = FaultKind::CutOff("node1", to_node1);
        assert!(fault(alone).leaves_enough(baseline, "node1"));
    }

    #[test]
    fn a_failing_schedule_is_cut_down_to_what_it_needs() {
        for needed in [vec![3], vec![1, 17], vec![5, 6, 20]] {
            let mut runs = 0;
            let short = shortest(schedule(Engine::Etcd, 1, 20), |faults| {
                runs += 1;
                let has = |number: &usize| faults.iter().any(|fault| fault.number == *number);
                needed.iter().all(has)
            });
            let numbers: Vec<_> = short.iter().map(|fault| fault.number).collect();
            assert_eq!(numbers, needed);
            assert!(runs < 40, "{runs}");
        }
    }
}
