//! The events of a running operation.

mod plan_record;
mod record;
mod report;
mod switch_plan;

use std::fmt::{self, Write};
use std::time::Duration;

use serde_json::Value;

use crate::base::finding::Refusal;
use crate::base::human;
use crate::exec::Outcome;
use crate::exec::world::{Done, Failure};
use crate::model::action::{AWAITS_RELEASE, Action};
use crate::model::plan::Plan;
use crate::planner::group::GroupPlan;

pub use plan_record::{GroupRecord, PlanRecord, SwitchRecord};
pub use record::{
    EndOutcome, EndRecord, EventBody, EventRecord, FailedStep, StepOutcome, StepRecord, StepResult,
};
pub use report::Report;
pub use switch_plan::SwitchPlan;

/// The version of [`Event::to_json`]. It changes when a field is removed or gets another meaning, not when one is
/// added.
pub const SCHEMA: u32 = 2;

/// A progress report of an operation.
///
/// `Display` renders it as text, with the node before each step; [`Event::record`] returns it as serializable data.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Event {
    /// The resource; `None` for all resources.
    pub resource: Option<String>,
    /// The node it happens on.
    pub node: String,
    /// What happened.
    pub what: EventKind,
    /// The wall clock time of its creation.
    at: String,
}

impl PartialEq for Event {
    fn eq(&self, other: &Self) -> bool {
        (&self.resource, &self.node, &self.what) == (&other.resource, &other.node, &other.what)
    }
}

/// The content of an [`Event`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum EventKind {
    /// The plan that will be run.
    Planned(Box<Plan>),
    /// The plan of a switchover, with the steps of both nodes.
    SwitchPlanned(Box<SwitchPlan>),
    /// The plan for several resources.
    GroupPlanned(Box<GroupPlan>),
    /// The operation was refused.
    Refused(Refusal),
    /// A node was confirmed or attested to be off.
    Proved {
        /// The node.
        off: String,
        /// The proof of fencing, as text.
        evidence: String,
        /// How long it took, in milliseconds.
        ms: u64,
    },
    /// A step is about to start; its intent is in the journal.
    Begun {
        /// Its number, from 1.
        n: usize,
        /// How many steps the plan has.
        of: usize,
        /// The action.
        action: Action,
        /// Whether the step is part of a rollback.
        undo: bool,
        /// Milliseconds since the first step.
        at_ms: u64,
    },
    /// A step has ended; its result is in the journal.
    Ended {
        /// Its number, from 1.
        n: usize,
        /// How many steps the plan has.
        of: usize,
        /// The action.
        action: Action,
        /// Whether the step is part of a rollback.
        undo: bool,
        /// The result.
        result: Result<Done, Failure>,
        /// How long it took, in milliseconds.
        ms: u64,
        /// Milliseconds since the first step.
        at_ms: u64,
    },
    /// The progress of a resync. Only sent after a change.
    #[non_exhaustive]
    Syncing {
        /// What is out of sync, in KiB.
        left_kib: u64,
        /// Whether the peer is connected.
        connected: bool,
        /// The rate of the last seconds; not known at first.
        kib_per_s: Option<u64>,
        /// The remaining time at that rate, in seconds.
        eta_s: Option<u64>,
        /// Milliseconds since the wait began.
        at_ms: u64,
    },
    /// The resource needs no action.
    Stays {
        /// The reason.
        why: String,
    },
    /// The operation ended with an error.
    Error {
        /// The error with its causes.
        message: String,
        /// What to do about it.
        remedy: Option<String>,
    },
    /// The operation has ended; the last event of a resource.
    Over(Report),
    /// An event from a peer or the agent, as received. [`Event::record`] gives typed access to it.
    Relayed(Value),
}

/// Receives events. Every closure that takes an `&Event` is an observer.
pub trait Observer: Send {
    /// Receives an event. The operation waits until this returns.
    fn event(&mut self, event: &Event);
}

impl<F: FnMut(&Event) + Send> Observer for F {
    fn event(&mut self, event: &Event) {
        self(event);
    }
}

impl Event {
    /// An event about `resource`, or about all resources, on `node`.
    #[must_use]
    pub fn new(node: &str, resource: Option<&str>, what: EventKind) -> Self {
        Event {
            at: crate::base::clock::wall_clock(),
            resource: resource.map(str::to_owned),
            node: node.to_owned(),
            what,
        }
    }

    /// The event as plain data, with the same type for local and [relayed](EventKind::Relayed) events.
    #[must_use]
    pub fn record(&self) -> EventRecord {
        let mut resource = self.resource.clone();
        let body = match self.what.clone() {
            EventKind::Planned(plan) => EventBody::Plan {
                text: plan.to_string(),
                plan: Some(Box::new(plan.as_ref().into())),
            },
            EventKind::SwitchPlanned(plan) => EventBody::Switch {
                text: plan.to_string(),
                plan: Box::new(plan.as_ref().into()),
            },
            EventKind::GroupPlanned(plan) => EventBody::Group {
                text: plan.to_string(),
                plan: Box::new(plan.as_ref().into()),
            },
            EventKind::Refused(refusal) => {
                resource.get_or_insert(refusal.resource);
                EventBody::Refused {
                    request: refusal.request,
                    findings: refusal.findings,
                }
            }
            EventKind::Proved { off, evidence, ms } => EventBody::Evidence {
                node: off,
                text: evidence,
                ms,
            },
            EventKind::Begun {
                n,
                of,
                action,
                undo,
                at_ms,
            } => EventBody::Begin(StepRecord::new(n, of, &action, undo, &self.at, at_ms)),
            EventKind::Ended {
                n,
                of,
                action,
                undo,
                result,
                ms,
                at_ms,
            } => {
                let (outcome, note) = StepOutcome::of(&result);
                EventBody::Step(StepResult {
                    step: StepRecord::new(n, of, &action, undo, &self.at, at_ms),
                    outcome,
                    ms,
                    note: note.map(str::to_owned),
                })
            }
            EventKind::Syncing {
                left_kib,
                connected,
                kib_per_s,
                eta_s,
                at_ms,
            } => EventBody::Sync {
                out_of_sync_kib: left_kib,
                connected,
                kib_per_s,
                eta_s,
                at_ms,
            },
            EventKind::Stays { why } => EventBody::Stays { why },
            EventKind::Error { message, remedy } => EventBody::Error { message, remedy },
            EventKind::Over(report) => EventBody::End(report.record()),
            EventKind::Relayed(value) => return EventRecord::parse(&value),
        };
        EventRecord {
            on: Some(self.node.clone()),
            resource,
            ..EventRecord::new(body)
        }
    }

    /// The JSON object that `failover --json` prints. A relayed event keeps any unknown fields.
    #[must_use]
    pub fn to_json(&self) -> Value {
        match &self.what {
            EventKind::Relayed(value) => value.clone(),
            _ => self.record().to_json(),
        }
    }

    /// Wraps a line received from `node`.
    pub fn relayed(node: &str, value: Value) -> Self {
        let resource = EventRecord::parse(&value).resource;
        Event::new(node, resource.as_deref(), EventKind::Relayed(value))
    }

    /// Whether the event only announces a step, so that a log can omit it. False for the step in
    /// which a target waits for the release, because operators wait for that message.
    #[must_use]
    pub fn is_beginning(&self) -> bool {
        match &self.what {
            EventKind::Begun { action, .. } => action.name() != AWAITS_RELEASE,
            EventKind::Relayed(_) => {
                matches!(self.record().body, EventBody::Begin(s) if s.step != AWAITS_RELEASE)
            }
            _ => false,
        }
    }

    /// Whether it reports a problem.
    #[must_use]
    pub fn complains(&self) -> bool {
        match &self.what {
            EventKind::Refused(_) | EventKind::Error { .. } => true,
            EventKind::Over(report) => report.outcome != Outcome::Done,
            EventKind::Relayed(_) => self.record().complains == Some(true),
            _ => false,
        }
    }
}

/// [`Event::text`], after the node's name if it is about a step: both nodes of a switchover number their own steps.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use EventKind::{Begun, Ended, Proved, Relayed, Syncing};
        let text = self.text();
        let (Begun { .. } | Ended { .. } | Proved { .. } | Syncing { .. } | Relayed(_)) = self.what
        else {
            return text.fmt(f);
        };
        let node = node_ops::shown(&self.node);
        let lines: Vec<_> = text.lines().map(|line| format!("{node}: {line}")).collect();
        lines.join("\n").fmt(f)
    }
}

impl Event {
    /// The event as text, without its node. Text from programs, containers and peers is escaped with
    /// [`node_ops::shown_lines`].
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string does not fail.
        let _ = self.line(&mut text);
        node_ops::shown_lines(&text).to_string()
    }

    fn line(&self, f: &mut String) -> fmt::Result {
        match &self.what {
            EventKind::Planned(plan) => write!(f, "{plan}"),
            EventKind::SwitchPlanned(plan) => write!(f, "{plan}"),
            EventKind::GroupPlanned(plan) => write!(f, "{plan}"),
            EventKind::Refused(refusal) => write!(f, "{refusal}"),
            EventKind::Proved { evidence, ms, .. } => {
                write!(f, "   0. {evidence} ({})", human::millis(*ms))
            }
            EventKind::Begun {
                action: Action::AwaitPeerSecondary { .. },
                ..
            } => f.write_str("      armed"),
            EventKind::Begun { n, action, .. } => write!(f, "{n:4}. {action} ..."),
            EventKind::Ended {
                n,
                action,
                undo,
                result,
                ms,
                ..
            } => {
                let (outcome, note) = StepOutcome::of(result);
                if *undo {
                    f.write_str("undo")?;
                } else {
                    write!(f, "{n:4}.")?;
                }
                write!(f, " {action} [{outcome}, {}]", human::millis(*ms))?;
                note.map_or(Ok(()), |note| write!(f, ": {note}"))
            }
            EventKind::Syncing {
                left_kib,
                kib_per_s,
                eta_s,
                ..
            } => {
                write!(f, "{} out of sync", human::kib(*left_kib))?;
                if let Some(rate) = kib_per_s {
                    write!(f, ", {}/s", human::kib(*rate))?;
                }
                eta_s.map_or(Ok(()), |eta| write!(f, ", {} left", human::seconds(eta)))
            }
            EventKind::Stays { why } => f.write_str(why),
            EventKind::Error { message, remedy } => {
                f.write_str(message)?;
                remedy
                    .as_ref()
                    .map_or(Ok(()), |remedy| write!(f, "\n  {remedy}"))
            }
            EventKind::Over(report) => write!(f, "{report}"),
            EventKind::Relayed(_) => f.write_str(&self.record().line.unwrap_or_default()),
        }
    }
}

/// Measures the speed of a resync.
#[derive(Debug, Default)]
pub struct Syncing {
    total: Vec<(Duration, u64)>,
}

impl Syncing {
    /// The rate is that of the last seconds, because the speed of a resync changes.
    const WINDOW: Duration = Duration::from_secs(10);

    /// Starts to follow a resync of which nothing has been seen yet.
    pub fn new() -> Self {
        Syncing { total: Vec::new() }
    }

    /// The event for the current remainder, if it has changed.
    pub fn shows(&mut self, at: Duration, left_kib: u64, connected: bool) -> Option<EventKind> {
        if self.total.last().is_some_and(|(_, last)| *last == left_kib) {
            return None;
        }
        self.total.push((at, left_kib));
        // A smaller remainder belongs to an earlier resync.
        self.total
            .retain(|(then, was)| at.saturating_sub(*then) <= Self::WINDOW && *was >= left_kib);
        let kib_per_s = self
            .total
            .first()
            .and_then(|(then, was)| rate(was.saturating_sub(left_kib), at.saturating_sub(*then)));
        Some(EventKind::Syncing {
            left_kib,
            connected,
            kib_per_s,
            eta_s: kib_per_s.filter(|r| *r > 0).map(|rate| left_kib / rate),
            at_ms: u64::try_from(at.as_millis()).unwrap_or(u64::MAX),
        })
    }
}

/// KiB per second; not known before some time has passed.
fn rate(kib: u64, time: Duration) -> Option<u64> {
    let ms = u64::try_from(time.as_millis())
        .ok()
        .filter(|ms| *ms >= 100)?;
    kib.checked_mul(1000).map(|k| k / ms)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
    use super::*;
    use serde_json::json;

    #[test]
    fn control_characters_from_peers_and_programs_are_escaped_in_events() {
        let evil = || "evil\x1b[2J".to_owned();
        let report = |outcome| EventKind::Over(Report::new("r0", outcome, Duration::ZERO));
        for what in [
            EventKind::Relayed(json!({"line": evil()})),
            EventKind::Stays { why: evil() },
            EventKind::Proved {
                off: "node1".into(),
                evidence: evil(),
                ms: 1,
            },
            EventKind::Error {
                message: String::new(),
                remedy: Some(evil()),
            },
            report(Outcome::Elsewhere {
                node: "node2".into(),
                exit: 1,
                text: evil(),
            }),
        ] {
            let text = Event::new("node1", None, what).to_string();
            assert!(text.contains(r"evil\x1b[2J"), "{text:?}");
        }
    }

    #[test]
    fn rate_is_per_second_and_absent_for_short_intervals_or_overflow() {
        assert_eq!(rate(1000, Duration::from_millis(99)), None);
        assert_eq!(rate(1000, Duration::from_millis(500)), Some(2000));
        assert_eq!(rate(0, Duration::from_secs(1)), Some(0));
        assert_eq!(rate(u64::MAX, Duration::from_secs(1)), None);
    }

    #[test]
    fn resync_event_with_rate_and_eta_is_emitted_only_on_progress() {
        let mut syncing = Syncing::new();
        let at = Duration::from_secs;
        assert!(syncing.shows(at(0), 5000, true).is_some());
        assert!(syncing.shows(at(1), 5000, true).is_none());
        let Some(EventKind::Syncing {
            kib_per_s, eta_s, ..
        }) = syncing.shows(at(2), 3000, true)
        else {
            panic!("no news")
        };
        assert_eq!((kib_per_s, eta_s), (Some(1000), Some(3)));
    }

    #[test]
    fn rate_of_a_full_resync_ignores_the_partial_one_before_it() {
        let mut syncing = Syncing::new();
        let samples = [(0, 500), (1, 0), (2, 9000), (3, 8000)];
        let events = samples.map(|(at, left)| syncing.shows(Duration::from_secs(at), left, true));
        let Some(EventKind::Syncing { kib_per_s, .. }) = events[3] else {
            panic!("no news")
        };
        assert_eq!(kib_per_s, Some(1000));
    }
}
