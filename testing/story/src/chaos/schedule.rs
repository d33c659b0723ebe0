//! The schedule of a run: testkit's random incidents, mixed with switchovers and interrupted takeovers.

use std::fmt;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use testkit::{Effect, Incident, IncidentKind, Link, Targets};

use crate::engine::Engine;
use crate::story::{CLIENT, PAIR, other};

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
    pub(super) what: Event,
    /// How long it lasts at least.
    pub(super) lasts: Duration,
    /// It begins as soon as the service answers again: the other node may still lack data.
    pub(super) early: bool,
    /// If enough is alive, it is not repaired before the service answers again.
    pub(super) stays: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Event {
    Incident(Incident),
    /// The active node is lost, and the agent of the other one is killed at this point. The next one starts at once.
    TakerKilled(&'static str),
    /// The service is moved.
    Switch,
}

impl Event {
    pub(super) fn kind(&self) -> Option<IncidentKind> {
        match self {
            Event::Incident(incident) => Some(incident.kind),
            Event::TakerKilled(_) | Event::Switch => None,
        }
    }

    /// For the table: what is common to faults of one kind.
    pub(super) fn title(&self) -> String {
        match self {
            Event::Incident(incident) => incident.title.clone(),
            Event::TakerKilled(_) => "kill -9 in a takeover".into(),
            Event::Switch => "planned move".into(),
        }
    }
}

impl Fault {
    /// The named faults that it consists of, while `active` serves the first store.
    pub(super) fn named(&self, active: &str) -> Result<Vec<testkit::Fault>> {
        let Event::Incident(incident) = &self.what else {
            return Ok(Vec::new());
        };
        let texts = incident.faults(active, other(active));
        texts
            .iter()
            .map(|text| text.parse().map_err(anyhow::Error::msg))
            .collect()
    }

    /// Whether enough is alive for the service while these faults last, if `owner` served before them and the other node
    /// could take over.
    pub(super) fn leaves_enough(
        &self,
        engine: Engine,
        named: &[testkit::Fault],
        owner: &str,
    ) -> bool {
        use IncidentKind as K;
        let to_clients = Link {
            wire: "clients",
            ends: [PAIR[usize::from(owner != PAIR[0])], CLIENT],
        };
        let cuts_clients =
            |it: &testkit::Fault| matches!(it.effect, Effect::Link(link, _) if link == to_clients);
        match self.what.kind() {
            // A wire that works a little may keep a connection alive that is too slow for any write. The recovery from
            // an unkillable container takes a watchdog, and longer than the clients wait.
            Some(K::BadLink | K::FullStore | K::UnkillableContainer) => false,
            // The client is the gateway, so the service leaves a node that has lost only that link.
            Some(K::OneCutLink) if !engine.needs_replaced() => true,
            Some(K::OneCutLink | K::TwoCutLinks) => !named.iter().any(cuts_clients),
            // Here etcd is on the client network, and the node cannot hand its stores over without it.
            Some(K::NoCarrier) => engine != Engine::Etcd,
            _ => true,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fault {}: ", self.number)?;
        match &self.what {
            Event::Incident(incident) => incident.fmt(f)?,
            Event::TakerKilled(point) => write!(
                f,
                "the active node is lost, and kill -9 the other agent at {point}"
            )?,
            Event::Switch => return f.write_str("switchover"),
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
        let needs_both = what.kind().is_none_or(|kind| {
            kind == IncidentKind::FailedDisk || IncidentKind::PARTIAL.contains(&kind)
        });
        Fault {
            number,
            lasts: if what == Event::Switch {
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

fn choose(engine: Engine, random: &mut Rng) -> Event {
    use IncidentKind as K;
    match random.u8(..32) {
        0 | 1 => return Event::Switch,
        2 if matches!(engine, Engine::Etcd | Engine::Quorum) => {
            return Event::TakerKilled(POINTS[random.usize(..POINTS.len())]);
        }
        _ => {}
    }
    let mut kinds = [K::OUTAGES, K::OUTAGES].concat();
    kinds.extend([
        K::PowerCut,
        K::PowerCut,
        K::BadLink,
        K::BadLink,
        K::WrongClock,
        K::FailedDisk,
        K::FullStore,
    ]);
    kinds.extend([K::Process; 4]);
    kinds.extend((engine == Engine::Etcd).then_some(K::KilledHelper));
    // The baselines do not recover from partial failures.
    kinds.extend(K::PARTIAL.iter().filter(|_| !engine.needs_replaced()));
    let targets = Targets {
        nodes: &PAIR,
        links: &engine.links(),
        processes: &engine.process_faults(),
        // The process name of the database.
        server: "story",
        kinds: &kinds,
    };
    Event::Incident(Incident::draw(random, &targets))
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
    fn schedule_is_determined_by_the_seed_and_covers_every_kind_of_fault() {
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
            let kinds: BTreeSet<_> = all.iter().map(|fault| fault.what.title()).collect();
            assert_eq!(kinds.len(), count, "{kinds:?}");

            // Each link alone, and each pair of them.
            let is_cut = |fault: &&Fault| {
                fault.what.title().ends_with(" cut") && fault.what.title().contains("link")
            };
            let texts = |fault: &Fault| {
                fault
                    .named("node1")
                    .unwrap()
                    .iter()
                    .map(ToString::to_string)
                    .collect()
            };
            let cuts: BTreeSet<BTreeSet<_>> = all.iter().filter(is_cut).map(texts).collect();
            assert!(all.iter().all(|fault| fault.named("node2").is_ok()));
            let links = engine.links().len();
            assert_eq!(cuts.len(), links * (links + 1) / 2, "{cuts:?}");
        }
    }

    #[test]
    fn service_is_not_expected_from_stock_ocf_agents_if_the_owner_loses_its_client_link() {
        let baseline = Engine::PacemakerUsual;
        let all = schedule(baseline, 1, 1000);
        let leaves_enough = |text: &str, engine, owner| {
            let named: [testkit::Fault; 1] = [text.parse().unwrap()];
            let fault = all.iter().find(|it| it.named(owner).unwrap() == named);
            fault.unwrap().leaves_enough(engine, &named, owner)
        };
        let cut = "cut-link clients node1 client";
        assert!(!leaves_enough(cut, baseline, "node1") && leaves_enough(cut, baseline, "node2"));
        assert!(leaves_enough(cut, Engine::Etcd, "node1"));
        // The other node takes over.
        assert!(leaves_enough("isolation node1", baseline, "node1"));
    }

    #[test]
    fn failing_schedule_shrinks_to_the_faults_that_cause_the_failure() {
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
