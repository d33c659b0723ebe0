//! The result of a story: verdict, downtimes and timeline, as text, JSON and
//! SVG.

use std::fmt;

use serde::Serialize;
use tools::picture::{Picture, Service, State};

use crate::chaos::Tally;
use crate::losses::Losses;
use crate::play::{BOOT_ALL, Power, Step};
use crate::verdict::Verdict;

/// Why a service did not answer for some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// It was moved.
    Planned,
    /// It was moved by hand, with the manual procedure.
    ByHand,
    /// It was moved by a C program that makes the calls that no move can do without.
    Bare,
    /// The serving node was lost.
    NodeLoss,
    /// Its standby was lost, and its writes waited until that was proved to be
    /// off.
    StandbyLoss,
    /// The link between the nodes was down, and its writes waited until it was
    /// repaired.
    LinkLoss,
    /// One of many random faults.
    Fault,
}

/// The longest time without an answer around one event, as the client saw it.
#[derive(Clone, Debug, Serialize)]
pub struct Downtime {
    /// What happened.
    pub cause: Cause,
    /// Whose answers were missing.
    pub service: &'static str,
    /// For how many milliseconds.
    pub ms: u64,
}

/// How the story ended.
#[derive(Debug, Serialize)]
pub struct RunResult {
    /// The verdict's columns.
    #[serde(flatten)]
    pub verdict: Verdict,
    /// The first planned handover's downtime.
    pub handover_downtime_ms: Option<u64>,
    /// The first downtime by loss of a node.
    pub takeover_downtime_ms: Option<u64>,
    /// All of them.
    pub downtimes: Vec<Downtime>,
    /// The duration of planned moves by `failover` and by the commands of the
    /// post.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comparison: Option<Comparison>,
    /// What each part of the takeovers took, where they were measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub losses: Option<Losses>,
    /// What the clients saw of random faults, where these were played.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub faults: Option<Tally>,
    /// Records without an answer at the last loss of a node.
    pub unanswered_at_loss: Option<u64>,
    /// The steps, with their start and duration.
    pub steps: Vec<Step>,
    /// The acts, with their start.
    #[serde(skip)]
    pub acts: Vec<(u64, String)>,
    /// The services as their clients saw them.
    #[serde(skip)]
    pub services: Vec<Service>,
    /// The observations behind the verdict's count of dual owners.
    #[serde(skip)]
    pub dual_owners: Vec<String>,
}

/// Planned moves of one service between the same nodes, alternating between two
/// ways.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    /// With `failover`.
    pub failover: Handovers,
    /// With the manual procedure.
    pub by_hand: Handovers,
    /// With the bare calls, from C.
    pub bare: Handovers,
    /// The first median downtime divided by the second.
    pub ratio: f64,
    /// The same without the time for stopping and starting the container.
    pub ratio_of_the_rest: f64,
    /// The first's downtime in terms of that of the bare calls.
    pub ratio_to_bare: f64,
}

/// The durations of handovers, in milliseconds.
#[derive(Clone, Debug, Serialize)]
pub struct Handovers {
    /// Downtimes as the client saw them, in ascending order.
    pub downtimes: Vec<u64>,
    /// Their median.
    pub median: u64,
    /// The median time for stopping the container.
    pub stop: u64,
    /// The median time for starting it.
    pub start: u64,
}

impl Handovers {
    /// `stop` and `start` are the names of these steps in the timeline.
    fn new(
        downtimes: &[Downtime],
        cause: Cause,
        steps: &[Step],
        [stop, start]: [&str; 2],
    ) -> Option<Self> {
        let of_cause = downtimes.iter().filter(|downtime| downtime.cause == cause);
        let mut all: Vec<u64> = of_cause.map(|downtime| downtime.ms).collect();
        let took = |name: &str| {
            let steps = steps.iter().filter(|step| match cause {
                Cause::Planned => step.step.as_deref() == Some(name),
                // The baselines report their command lines.
                _ => step.what.trim().starts_with(name),
            });
            median(&mut steps.map(|step| step.ms).collect::<Vec<_>>())
        };
        Some(Self {
            median: median(&mut all)?,
            stop: took(stop)?,
            start: took(start)?,
            downtimes: all,
        })
    }

    /// The time without stopping and starting the container.
    fn rest(&self) -> u64 {
        self.median.saturating_sub(self.stop + self.start).max(1)
    }
}

fn median(all: &mut [u64]) -> Option<u64> {
    all.sort_unstable();
    all.get(all.len() / 2).copied()
}

impl Comparison {
    fn new(downtimes: &[Downtime], steps: &[Step]) -> Option<Self> {
        let handovers = |cause, names| Handovers::new(downtimes, cause, steps, names);
        let by_hand = handovers(Cause::ByHand, ["lxc-stop", "lxc-start"])?;
        let bare = handovers(Cause::Bare, ["floor: stop", "floor: start"])?;
        let failover = handovers(Cause::Planned, ["stop-container", "start-container"])?;
        Some(Self {
            ratio: failover.median as f64 / by_hand.median.max(1) as f64,
            ratio_of_the_rest: failover.rest() as f64 / by_hand.rest() as f64,
            ratio_to_bare: failover.median as f64 / bare.median.max(1) as f64,
            failover,
            by_hand,
            bare,
        })
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "\n  switchover, medians         downtime   stop  start   rest  (least to most)"
        )?;
        for (way, took) in [
            ("failover", &self.failover),
            ("the manual procedure", &self.by_hand),
            ("the bare calls, from C", &self.bare),
        ] {
            let [least, .., most] = took.downtimes[..] else {
                continue;
            };
            writeln!(
                f,
                "  {way:<25} {:>8} {:>6} {:>6} {:>6}  ({least} to {most}, {} times)",
                took.median,
                took.stop,
                took.start,
                took.rest(),
                took.downtimes.len()
            )?;
        }
        writeln!(
            f,
            "  in ms; failover takes {:.2} of the commands' downtime, {:.2} of what is not stop and start, and {:.2} of the bare calls'",
            self.ratio, self.ratio_of_the_rest, self.ratio_to_bare
        )
    }
}

impl RunResult {
    pub(crate) fn new(
        verdict: Verdict,
        downtimes: Vec<Downtime>,
        unanswered_at_loss: Option<u64>,
        steps: Vec<Step>,
    ) -> Self {
        let first = |cause| {
            let mut all = downtimes.iter();
            all.find(|downtime| downtime.cause == cause)
                .map(|downtime| downtime.ms)
        };
        Self {
            verdict,
            handover_downtime_ms: first(Cause::Planned),
            takeover_downtime_ms: first(Cause::NodeLoss),
            comparison: Comparison::new(&downtimes, &steps),
            downtimes,
            unanswered_at_loss,
            steps,
            acts: Vec::new(),
            services: Vec::new(),
            dual_owners: Vec::new(),
            losses: None,
            faults: None,
        }
    }

    /// Every step with its start and duration, as text.
    #[must_use]
    pub fn timeline(&self) -> String {
        self.steps.iter().fold("timeline".into(), |text, step| {
            let Step {
                ms, place, what, ..
            } = step;
            let at = step.at_ms as f64 / 1000.0;
            text + &format!("\n{at:>8.2} s {ms:>7} ms  {place:<7} {what}")
        })
    }

    /// The timeline as a picture, from the first act on.
    #[must_use]
    pub fn to_svg(&self) -> String {
        let begin = self.acts.first().map_or(0, |(at, _)| *at);
        let since = |at: u64| at.saturating_sub(begin);
        let mut picture = Picture {
            title: "Timeline of services and nodes".into(),
            parts: self.acts.clone(),
            services: self.services.clone(),
            ..Picture::default()
        };
        for (at, _) in &mut picture.parts {
            *at = since(*at);
        }
        for service in &mut picture.services {
            let away = service.away.iter_mut().flat_map(|(from, to)| [from, to]);
            for at in away.chain([&mut service.from_ms, &mut service.to_ms]) {
                *at = since(*at);
            }
        }
        for step in self.steps.iter().filter(|step| step.what != BOOT_ALL) {
            let (at, end) = (since(step.at_ms), since(step.at_ms + step.ms));
            if step.place == "lab" {
                picture.events.push((at, step.what.clone()));
                match &step.power {
                    Some(Power::Off(node)) => picture.node(node).states.push((at, State::Off)),
                    Some(Power::On(node)) => {
                        let states = [(at, State::Boots), (end, State::Runs)];
                        picture.node(node).states.extend(states);
                    }
                    None => {}
                }
            } else if let Some(name) = &step.step {
                let state = State::after(name).map(|state| (end, state));
                picture.node(&step.place).states.extend(state);
            } else {
                let command = (at, step.ms, step.what.clone());
                picture.node(&step.place).commands.push(command);
            }
        }
        picture.to_svg()
    }
}

impl fmt::Display for RunResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "verdict\n{}", self.verdict)?;
        for downtime in &self.downtimes {
            let what = match downtime.cause {
                Cause::Planned => "downtime, switchover",
                Cause::ByHand => "downtime, manual",
                Cause::Bare => "downtime, bare calls",
                Cause::NodeLoss => "downtime, failover",
                Cause::StandbyLoss => "suspended, standby down",
                Cause::LinkLoss => "suspended, link down",
                // There is a table of them.
                Cause::Fault => continue,
            };
            writeln!(
                f,
                "  {what:<25} {:>8} ms  {}",
                downtime.ms, downtime.service
            )?;
        }
        if let Some(comparison) = &self.comparison {
            write!(f, "{comparison}")?;
        }
        if let Some(faults) = &self.faults {
            write!(f, "{faults}")?;
        }
        if let Some(losses) = &self.losses {
            write!(f, "{losses}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn step(at_ms: u64, ms: u64, place: &str, what: &str) -> Step {
        Step {
            at_ms,
            ms,
            place: place.into(),
            what: what.into(),
            step: None,
            power: None,
        }
    }

    #[test]
    fn svg_shows_the_boot_role_and_power_changes_of_a_node() {
        let mut mounted = step(1300, 100, "node1", "  mount /dev/drbd0 at /srv");
        mounted.step = Some("mount".into());
        let steps = vec![
            step(0, 1000, "lab", BOOT_ALL),
            step(1000, 500, "node1", "failover start r0"),
            mounted,
            Step {
                power: Some(Power::Off("node1".into())),
                ..step(5000, 20, "lab", "node1 loses power")
            },
            Step {
                power: Some(Power::On("node1".into())),
                ..step(7000, 900, "lab", "node1 is switched on")
            },
        ];
        let svg = RunResult::new(Verdict::default(), Vec::new(), None, steps).to_svg();
        for part in [
            "<title>booting</title>",
            "<title>Primary, store mounted</title>",
            "failover start r0: 500 ms",
            "node1 loses power",
            "node1 is switched on",
        ] {
            assert!(svg.contains(part), "no {part} in {svg}");
        }
        assert!(!svg.contains(">lab<"), "{svg}");
    }

    #[test]
    fn switchover_methods_are_compared_by_their_median_downtime() {
        let downtimes = [
            (Cause::Planned, 700),
            (Cause::Planned, 600),
            (Cause::ByHand, 1500),
            (Cause::ByHand, 1000),
            (Cause::NodeLoss, 9000),
            (Cause::Planned, 5000),
            (Cause::ByHand, 1400),
            (Cause::Bare, 500),
        ]
        .map(|(cause, ms)| Downtime {
            cause,
            service: "app",
            ms,
        });
        let steps = [
            step(0, 900, "node1", "failover release r0"),
            Step {
                step: Some("stop-container".into()),
                ..step(0, 200, "node1", "")
            },
            Step {
                step: Some("start-container".into()),
                ..step(200, 100, "node2", "")
            },
            step(900, 400, "node1", "  lxc-stop --name=app"),
            step(1300, 200, "node2", "  lxc-start --name=app"),
            step(1500, 200, "node1", "  floor: stop"),
            step(1700, 200, "node2", "  floor: start"),
        ];
        let found = Comparison::new(&downtimes, &steps).unwrap();
        assert_eq!(found.failover.downtimes, [600, 700, 5000]);
        assert_eq!((found.failover.median, found.by_hand.median), (700, 1400));
        assert_eq!(found.ratio, 0.5);
        assert_eq!((found.failover.rest(), found.by_hand.rest()), (400, 800));
        assert_eq!(found.ratio_of_the_rest, 0.5);
        assert_eq!((found.bare.rest(), found.ratio_to_bare), (100, 1.4));
        assert!(
            found.to_string().contains("0.50 of the commands' downtime"),
            "{found}"
        );
        // Nothing to compare with.
        assert!(Comparison::new(&downtimes[..2], &steps).is_none());
    }

    #[test]
    fn result_reports_the_first_handover_and_first_takeover_downtime() {
        let downtime = |cause, ms| Downtime {
            cause,
            service: "app",
            ms,
        };
        let all = vec![
            downtime(Cause::Planned, 5),
            downtime(Cause::NodeLoss, 7),
            downtime(Cause::Planned, 9),
        ];
        let result = RunResult::new(Verdict::default(), all, None, Vec::new());
        assert_eq!(result.handover_downtime_ms, Some(5));
        assert_eq!(result.takeover_downtime_ms, Some(7));
    }
}
