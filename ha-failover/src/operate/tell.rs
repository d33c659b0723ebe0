//! Reports the progress of an operation: to the observer, and to the process
//! that waits for this one.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::child::{self, Guard};
use super::spans::Spans;
use super::{Cluster, Event, Observer, Report, What};
use crate::Refusal;
use crate::exec::{self, Outcome};
use crate::model::action::Action;
use crate::model::plan::Plan;

/// Receives events; parallel operations share one.
pub(super) type Sink<'a> = &'a (dyn Fn(&Event) + Sync);

/// Lets parallel operations share an observer.
pub(super) fn sink_to(observer: &mut dyn Observer) -> impl Fn(&Event) + Sync {
    let observer = Mutex::new(observer);
    move |event| lock(&observer).event(event)
}

/// Reports for one resource, to the observer and to the process that waits for
/// this one.
pub(super) struct Tell<'a> {
    sink: Sink<'a>,
    pub(super) guard: &'a Guard,
    pub(super) task: String,
    pub(super) resource: String,
    node: String,
    pub(super) begun: Instant,
    /// Steps of the running plan, and which of them are in the gap.
    in_gap: Vec<bool>,
    /// The deadlines of the steps, and those of the undo.
    deadlines: [Vec<Duration>; 2],
    /// How many steps run.
    under_way: usize,
    gap: Option<(u64, u64)>,
    epoch: Option<u64>,
    spans: Spans,
}

impl<'a> Tell<'a> {
    pub(super) fn new(cluster: &'a Cluster, resource: &str, sink: Sink<'a>) -> Self {
        Tell {
            sink,
            guard: &cluster.guard,
            task: child::MAIN.to_owned(),
            resource: resource.to_owned(),
            node: cluster.name.clone(),
            begun: Instant::now(),
            in_gap: Vec::new(),
            deadlines: [Vec::new(), Vec::new()],
            under_way: 0,
            gap: None,
            epoch: None,
            spans: Spans::new(resource, &cluster.name),
        }
    }

    /// For one of several resources that are worked on in parallel: each has
    /// its own deadline.
    pub(super) fn one_of_several(self) -> Self {
        let task = self.resource.clone();
        self.task(&task)
    }

    /// With a deadline of its own under this name.
    pub(super) fn task(mut self, task: &str) -> Self {
        task.clone_into(&mut self.task);
        self
    }

    /// Announces a step that may hang.
    pub(super) fn begins(&self, what: &str, deadline: Duration) {
        self.guard.begin(&self.task, what, deadline);
    }

    pub(super) fn event(&self, what: What) {
        (self.sink)(&Event::new(&self.node, Some(&self.resource), what));
    }

    /// Takes a plan that was already reported as part of another one.
    pub(super) fn knows(&mut self, plan: &Plan) {
        self.in_gap = plan.steps().iter().map(|s| s.in_gap).collect();
        let ms = Duration::from_millis;
        self.deadlines = [
            plan.steps().iter().map(|s| s.deadline()).collect(),
            plan.undo().iter().map(|u| ms(u.deadline_ms)).collect(),
        ];
    }

    pub(super) fn planned(&mut self, plan: &Plan) {
        self.knows(plan);
        self.event(What::Planned(Box::new(plan.clone())));
    }

    pub(super) fn refused(&self, refusal: Refusal) -> Report {
        self.event(What::Refused(refusal.clone()));
        self.over(Report::new(
            &self.resource,
            Outcome::Refused(refusal),
            Duration::ZERO,
        ))
    }

    fn step_task(&self, n: usize) -> String {
        format!("{}/{n}", self.task)
    }

    pub(super) fn step(&mut self, event: &exec::Event) {
        let of = self.in_gap.len();
        match event.clone() {
            exec::Event::Begun {
                n,
                action,
                undo,
                at_ms,
            } => {
                let deadlines = &self.deadlines[usize::from(undo)];
                let deadline = deadlines.get(n - 1).copied().unwrap_or_default();
                let deadline = deadline.saturating_add(crate::node::LATE);
                // Other steps may run in parallel: each has its own deadline.
                self.guard
                    .begin(&self.step_task(n), &action.to_string(), deadline);
                self.guard.over(&self.task);
                self.under_way += 1;
                self.spans.begin((undo, n), action.name());
                if !undo && self.in_gap.get(n - 1) == Some(&true) && self.gap.is_none() {
                    self.gap = Some((at_ms, at_ms));
                }
                self.event(What::Begun {
                    n,
                    of,
                    action,
                    undo,
                    at_ms,
                });
            }
            exec::Event::Ended {
                n,
                action,
                undo,
                result,
                ms,
                at_ms,
            } => {
                self.under_way = self.under_way.saturating_sub(1);
                if self.under_way == 0 {
                    self.guard.between(&self.task);
                }
                self.guard.over(&self.step_task(n));
                self.spans.end((undo, n));
                if (undo || self.in_gap.get(n - 1) == Some(&true))
                    && let Some((_, end)) = &mut self.gap
                {
                    *end = at_ms;
                }
                if let (Action::Claim { .. }, Ok(done)) = (&action, &result) {
                    let epoch = done.note.as_deref().and_then(|n| n.strip_prefix("epoch "));
                    self.epoch = epoch.and_then(|e| e.parse().ok()).or(self.epoch);
                }
                self.event(What::Ended {
                    n,
                    of,
                    action,
                    undo,
                    result,
                    ms,
                    at_ms,
                });
            }
        }
    }

    /// Completes a report and sends it.
    pub(super) fn over(&self, mut report: Report) -> Report {
        report.took = self.begun.elapsed();
        let gap = self.gap.map(|(from, to)| to.saturating_sub(from));
        report.gap = gap.map(Duration::from_millis).or(report.gap);
        report.epoch = self.epoch.or(report.epoch);
        self.spans.over(&report);
        self.event(What::Over(report.clone()));
        report
    }
}

pub(super) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
