//! Reports the progress of an operation: to the observer, and to the process
//! that waits for this one.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::spans::Spans;
use crate::control::cluster::Cluster;
use ha_core::error::Result;
use ha_core::event::{Event, EventKind, Observer, Report};
use ha_core::exec;
use ha_core::exec::Outcome;
use ha_core::finding::Refusal;
use ha_core::model::plan::Plan;
use ha_node::child;
use ha_node::child::Guard;

/// Gathering facts has its own timeout; this one covers a hang before that starts.
pub(super) const OBSERVE_TIMEOUT: Duration = Duration::from_secs(120);

/// Receives events; parallel operations share one.
pub(super) type Sink<'a> = &'a (dyn Fn(&Event) + Sync);

/// Lets parallel operations share an observer.
pub(super) fn sink_to(observer: &mut dyn Observer) -> impl Fn(&Event) + Sync {
    let observer = Mutex::new(observer);
    move |event| lock(&observer).event(event)
}

/// Reports for one resource, to the observer and to the process that waits for
/// this one.
pub(super) struct Reporter<'a> {
    pub(super) sink: Sink<'a>,
    pub(super) guard: &'a Guard,
    pub(super) task: String,
    pub(super) resource: String,
    node: String,
    pub(super) started: Instant,
    /// Steps of the running plan, and which of them are in the gap.
    in_gap: Vec<bool>,
    /// The deadlines of the steps, and those of the undo.
    deadlines: [Vec<Duration>; 2],
    /// How many steps run.
    running_steps: usize,
    gap: Option<(u64, u64)>,
    /// The plan stops the containers and starts them again.
    spans_whole_gap: bool,
    /// When the last step ended.
    last_step_ms: u64,
    epoch: Option<u64>,
    spans: Spans,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(cluster: &'a Cluster, resource: &str, sink: Sink<'a>) -> Self {
        Reporter {
            sink,
            guard: &cluster.guard,
            task: child::MAIN.to_owned(),
            resource: resource.to_owned(),
            node: cluster.name.clone(),
            started: Instant::now(),
            in_gap: Vec::new(),
            deadlines: [Vec::new(), Vec::new()],
            running_steps: 0,
            gap: None,
            spans_whole_gap: false,
            last_step_ms: 0,
            epoch: None,
            spans: Spans::new(resource, &cluster.name),
        }
    }

    /// For one of several resources that are worked on in parallel: each has
    /// its own deadline.
    pub(super) fn per_resource(self) -> Self {
        let task = self.resource.clone();
        self.task(&task)
    }

    /// With a deadline of its own under this name.
    pub(super) fn task(mut self, task: &str) -> Self {
        task.clone_into(&mut self.task);
        self
    }

    /// Announces a step that may hang.
    pub(super) fn set_deadline(&self, what: &str, deadline: Duration) {
        self.guard.begin(&self.task, what, deadline);
    }

    pub(super) fn emit(&self, what: EventKind) {
        (self.sink)(&Event::new(&self.node, Some(&self.resource), what));
    }

    /// Takes a plan that was already reported as part of another one.
    pub(super) fn track(&mut self, plan: &Plan) {
        self.in_gap = plan.steps().iter().map(|s| s.in_gap).collect();
        let ms = Duration::from_millis;
        self.deadlines = [
            plan.steps().iter().map(|s| s.deadline()).collect(),
            plan.undo().iter().map(|u| ms(u.deadline_ms)).collect(),
        ];
    }

    pub(super) fn planned(&mut self, plan: &Plan) {
        self.track(plan);
        let mut actions = plan.steps().iter().map(|step| &step.action);
        self.spans_whole_gap = !plan.stops().is_empty()
            && actions.any(|action| {
                matches!(
                    action,
                    ha_core::model::action::Action::StartContainer { .. }
                )
            });
        self.emit(EventKind::Planned(Box::new(plan.clone())));
    }

    pub(super) fn refuse(&self, refusal: Refusal) -> Report {
        self.emit(EventKind::Refused(refusal.clone()));
        self.finish(Report::new(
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
                ..
            } => {
                let deadlines = &self.deadlines[usize::from(undo)];
                let deadline = deadlines.get(n - 1).copied().unwrap_or_default();
                let deadline = deadline.saturating_add(ha_node::node::LATE);
                // Other steps may run in parallel: each has its own deadline.
                self.guard
                    .begin(&self.step_task(n), &action.to_string(), deadline);
                self.guard.over(&self.task);
                self.running_steps += 1;
                self.spans.begin((undo, n), action.name());
                if !undo && self.in_gap.get(n - 1) == Some(&true) && self.gap.is_none() {
                    self.gap = Some((at_ms, at_ms));
                }
                self.emit(EventKind::Begun {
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
                ..
            } => {
                self.last_step_ms = at_ms;
                self.running_steps = self.running_steps.saturating_sub(1);
                if self.running_steps == 0 {
                    self.guard.between(&self.task);
                }
                self.guard.over(&self.step_task(n));
                self.spans.end((undo, n));
                if (undo || self.in_gap.get(n - 1) == Some(&true))
                    && let Some((_, end)) = &mut self.gap
                {
                    *end = at_ms;
                }
                if let Ok(done) = &result {
                    self.epoch = done.epoch.or(self.epoch);
                }
                self.emit(EventKind::Ended {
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
    pub(super) fn finish(&self, mut report: Report) -> Report {
        let gap = self.gap.map(|(from, to)| to.saturating_sub(from));
        report.gap = gap.map(Duration::from_millis).or(report.gap);
        report.gap_is_partial |= gap.is_some() && !self.spans_whole_gap;
        // Steps are timed by their node's clock, which in the simulator runs ahead of this one.
        let steps = Duration::from_millis(self.last_step_ms).max(report.gap.unwrap_or_default());
        report.took = self.started.elapsed().max(steps);
        report.epoch = self.epoch.or(report.epoch);
        self.spans.over(&report);
        self.emit(EventKind::Over(report.clone()));
        report
    }

    /// Finishes an operation that has nothing to do.
    pub(super) fn skip(&self, why: String) -> Report {
        self.emit(EventKind::Stays { why });
        self.succeed()
    }

    pub(super) fn succeed(&self) -> Report {
        self.finish(Report::new(&self.resource, Outcome::Done, Duration::ZERO))
    }

    /// Finishes one of several parallel operations, turning an error into its report.
    pub(super) fn finish_task(&self, result: Result<Report>) -> Report {
        let report = result.unwrap_or_else(|e| {
            self.emit(EventKind::Error {
                message: e.chain(),
                remedy: e.hint().map(str::to_owned),
            });
            let message = e.chain();
            self.finish(Report::new(
                &self.resource,
                Outcome::Error { message },
                Duration::ZERO,
            ))
        });
        self.guard.over(&self.task);
        report
    }
}

pub(super) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
