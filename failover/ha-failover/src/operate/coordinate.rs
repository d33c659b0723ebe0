//! Runs the two halves of a switchover, each locally or on a peer.

use std::sync::mpsc::Sender;
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use super::perform::internal;
use super::reporter::{Reporter, Sink, lock};
use super::single::run_with;
use crate::control::cluster::Cluster;
use crate::control::peer::protocol::{Header, PeerRequest, ReplyKind, read_report};
use crate::control::peer::session::Session;
use ha_core::done::{Failure, FailureKind};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::event::{Event, EventBody, EventKind, Report};
use ha_core::exec::Outcome;
use ha_core::exit;
use ha_core::model::action::{AWAITS_RELEASE, AWAITS_TAKER, RESYNCS};
use ha_core::model::request::Request;
use ha_core::placement::Resource;

/// A node's part, and the connection if it is another node.
pub(super) struct Side {
    pub(super) node: String,
    pub(super) session: Option<Session>,
    pub(super) request: Request,
}

/// Messages from the two sides to the thread that waits for both.
enum SideMessage {
    Event(Event),
    /// The end, with the connection to the other node if it still works.
    Ended(Report, Option<Session>),
    /// The switchover was cancelled.
    Interrupted,
}

/// Cancels one side, before or after it has started.
#[derive(Default)]
struct Canceller(Mutex<CancelState>);

#[derive(Default)]
enum CancelState {
    #[default]
    NotStarted,
    Running(Box<dyn FnOnce() + Send>),
    Cancelled,
}

impl Canceller {
    fn cancel(&self) {
        if let CancelState::Running(callback) =
            std::mem::replace(&mut *lock(&self.0), CancelState::Cancelled)
        {
            callback();
        }
    }

    /// Registers how to cancel the side.
    fn on_cancel(&self, callback: impl FnOnce() + Send + 'static) {
        match &mut *lock(&self.0) {
            CancelState::Cancelled => callback(),
            state => *state = CancelState::Running(Box::new(callback)),
        }
    }
}

pub(super) struct Coordinator<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) resource: &'a Resource,
    pub(super) sink: Sink<'a>,
}

/// The progress of a running switchover.
#[derive(Default)]
struct Progress {
    /// The target is taking over. It is no longer cancelled, because the source may have released.
    target_started: bool,
    /// From the first step with the service down to the last step of the target.
    gap: Option<(Duration, Duration)>,
    /// The first side that failed: the failure of the other one follows from it.
    cause: Option<Report>,
    source_outcome: Option<Outcome>,
    target_report: Option<Report>,
    /// The connection to the source.
    session: Option<Session>,
}

impl Coordinator<'_> {
    /// Makes the target wait, then makes the source release, and waits for both. If the target fails after the source
    /// has released for good, the source starts the service again.
    pub(super) fn run(&self, target: Side, source: Option<Side>) -> Report {
        let from = source.as_ref().map(|side| side.node.clone());
        let progress = self.run_both(target, source);
        let ended = |r: &Report| matches!(r.outcome, Outcome::Done | Outcome::Incomplete { .. });
        let active = progress.target_report.as_ref().is_some_and(ended);
        let unknown = |r: &Report| r.outcome.exit() == exit::UNKNOWN;
        let lost = progress.target_report.as_ref().is_none_or(unknown);
        let mut report = match (progress.cause, progress.target_report) {
            // The target is active, even if the source reported a late problem.
            (_, Some(target_report)) if active => target_report,
            (Some(cause), _) => cause,
            (None, target_report) => target_report.unwrap_or_else(|| self.report(Outcome::Crashed)),
        };
        if active {
            // It includes the target's part, which that node has timed by its own clock.
            let observed = progress.gap.map(|(from, to)| to.saturating_sub(from));
            (report.gap, report.gap_is_partial) = (observed.max(report.gap), observed.is_none());
        } else if let (Some(from), Some(Outcome::Done), false) =
            (from, progress.source_outcome, lost)
        {
            self.restart_on_source(&from, progress.session, &mut report);
        }
        report
    }

    /// Restores the service after the source has released and the target has failed.
    fn restart_on_source(&self, node: &str, session: Option<Session>, report: &mut Report) {
        let back = self.run_alone(Side {
            node: node.to_owned(),
            session,
            request: Request::handover_back(),
        });
        let name = &self.resource.name;
        if back.outcome == Outcome::Done {
            report.advice = Some(format!("{name} is active on {node} again"));
            return;
        }
        if let Outcome::Incomplete { failed } = back.outcome {
            report.outcome = partly_undone(report.outcome.clone(), failed);
            report.advice = Some(format!(
                "{name} is active on {node} again, but not everything has started; see `failover status {name}`"
            ));
            return;
        }
        report.advice = Some(format!(
            "NO ACTIVE NODE for {name}: it could not be restarted on {node}; run `failover switch {name} --to {node}`"
        ));
        // The rollback is incomplete.
        if matches!(report.outcome.exit(), exit::UNDONE | exit::REFUSED) {
            let message = format!("the switchover of {name} failed, and so did its rollback");
            report.outcome = Outcome::Error { message };
        }
    }

    /// Only one side's part.
    pub(super) fn run_alone(&self, side: Side) -> Report {
        let (sender, inbox) = mpsc::channel();
        let stop = Canceller::default();
        thread::scope(|scope| {
            scope.spawn(|| self.run_side(side, &stop, &sender, true));
            loop {
                match inbox.recv() {
                    Ok((_, SideMessage::Event(event))) => (self.sink)(&event),
                    Ok((_, SideMessage::Ended(report, _))) => return report,
                    Ok((_, SideMessage::Interrupted)) => {}
                    Err(_) => return self.report(Outcome::Crashed),
                }
            }
        })
    }

    fn run_both(&self, target: Side, mut source: Option<Side>) -> Progress {
        let started = Instant::now();
        let (sender, inbox) = mpsc::channel::<(bool, SideMessage)>();
        let stops = [Canceller::default(), Canceller::default()];
        let [stop_target, stop_source] = &stops;
        let mut progress = Progress::default();
        let waker = sender.clone();
        let _listens = self.cluster.guard.on_interrupt(move || {
            // The switchover may just have finished.
            let _ = waker.send((false, SideMessage::Interrupted));
        });
        thread::scope(|scope| {
            let outbox = sender.clone();
            scope.spawn(move || self.run_side(target, stop_target, &outbox, false));
            let mut running = 1;
            while running > 0 {
                if self.cluster.guard.is_interrupted() && !progress.target_started {
                    stops.iter().for_each(Canceller::cancel);
                }
                let Ok((is_source, message)) = inbox.recv() else {
                    break;
                };
                match message {
                    SideMessage::Interrupted => {}
                    SideMessage::Event(event) => {
                        let armed = progress.observe(is_source, &event, started.elapsed());
                        if let Some(side) = source.take_if(|_| armed) {
                            let outbox = sender.clone();
                            running += 1;
                            scope.spawn(move || self.run_side(side, stop_source, &outbox, true));
                        }
                        // Already reported, as a part of another plan.
                        if !is_plan_or_end(&event) {
                            (self.sink)(&event);
                        }
                    }
                    SideMessage::Ended(ended, session) => {
                        running -= 1;
                        let done = ended.outcome == Outcome::Done;
                        if !done
                            && progress
                                .cause
                                .as_ref()
                                .is_none_or(|first| is_consequence(first, &ended))
                        {
                            progress.cause = Some(ended.clone());
                        }
                        if is_source {
                            // No release will come, unless the source is merely unreachable.
                            let over = !done && ended.outcome.exit() != exit::UNKNOWN;
                            if over && !progress.target_started {
                                stop_target.cancel();
                            }
                            progress.source_outcome = Some(ended.outcome);
                            progress.session = session;
                        } else {
                            progress.target_report = Some(ended);
                        }
                    }
                }
            }
        });
        progress
    }

    /// Runs one half, locally or on a peer.
    fn run_side(
        &self,
        side: Side,
        stop: &Canceller,
        outbox: &Sender<(bool, SideMessage)>,
        is_source: bool,
    ) {
        let event = |event: &Event| {
            // The receiver exists until both have ended.
            let _ = outbox.send((is_source, SideMessage::Event(event.clone())));
        };
        let (ended, session) = if side.node == self.cluster.name {
            (
                self.run_local(&side.node, &side.request, stop, &event),
                None,
            )
        } else {
            let session = side
                .session
                .map_or_else(|| self.cluster.connect(self.resource, &side.node), Ok);
            match session {
                Ok(session) => self.run_remote(&side.node, session, side.request, stop, &event),
                Err(e) => (Err(e), None),
            }
        };
        let ended = ended.unwrap_or_else(|e| self.not_started(&e));
        let _ = outbox.send((is_source, SideMessage::Ended(ended, session)));
    }

    fn run_local(
        &self,
        node: &str,
        request: &Request,
        stop: &Canceller,
        event: Sink<'_>,
    ) -> Result<Report> {
        let name = &self.resource.name;
        let (cluster, handle) = self.cluster.cancellable();
        stop.on_cancel(move || handle.cancel());
        let task = format!("{name}@{node}");
        let run = || {
            let reporter = Reporter::new(&cluster, name, event).task(&task);
            run_with(&cluster, name, request, reporter)
        };
        // The receiver of the end must not wait for ever.
        let report = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
        cluster.guard.over(&task);
        report.unwrap_or_else(|_| Err(internal("an operation has panicked")))
    }

    fn run_remote(
        &self,
        node: &str,
        mut session: Session,
        request: Request,
        stop: &Canceller,
        event: Sink<'_>,
    ) -> (Result<Report>, Option<Session>) {
        session.send(&PeerRequest::Run {
            resource: self.resource.name.clone(),
            request,
            reason: self.cluster.reason.clone(),
        });
        stop.on_cancel(session.interrupter());
        loop {
            let value = match session.next(Duration::MAX) {
                Ok(None) => continue,
                Ok(Some(value)) => value,
                Err(e) => return (Ok(self.lost(node, &e)), None),
            };
            if Header::of(&value).event == ReplyKind::End {
                let mut report = read_report(&self.resource.name, node, &value);
                if let Outcome::Error { message, .. } = &report.outcome {
                    // The same outcome as for a local half that cannot start.
                    report.outcome = self
                        .not_started(&Error::new(ErrorKind::Peer, message))
                        .outcome;
                }
                return (Ok(report), Some(session));
            }
            event(&Event::relayed(node, value));
        }
    }

    /// The report for a side whose connection was lost: its operation continues there.
    fn lost(&self, node: &str, error: &Error) -> Report {
        let cause = Failure::new(FailureKind::Unknown, error.chain()).remedy(format!(
            "the operation continues there; `failover status {}` on {node} shows the result",
            self.resource.name
        ));
        let step = format!("follow the operation on {node}");
        self.report(Outcome::Unknown {
            step,
            cause,
            lasting: Vec::new(),
        })
    }

    /// The report for a side that could not start.
    fn not_started(&self, error: &Error) -> Report {
        let mut cause = Failure::new(FailureKind::Failed, error.chain());
        cause.remedy = error.hint().map(str::to_owned);
        self.report(Outcome::Failed {
            step: "begin".into(),
            cause,
            not_undone: Vec::new(),
            lasting: Vec::new(),
        })
    }

    fn report(&self, outcome: Outcome) -> Report {
        Report::new(&self.resource.name, outcome, Duration::ZERO)
    }
}

/// A rollback that has left a container down is not complete, so its exit status must not say so.
pub(super) fn partly_undone(outcome: Outcome, not_undone: Vec<(String, Failure)>) -> Outcome {
    let (step, cause, lasting) = match outcome {
        Outcome::Undone {
            step,
            cause,
            lasting,
        } => (step, cause, lasting),
        Outcome::Elsewhere {
            node,
            exit: exit::UNDONE | exit::REFUSED,
            text,
        } => {
            let cause = Failure::new(FailureKind::Failed, text);
            (format!("start on {node}"), cause, Vec::new())
        }
        other => return other,
    };
    Outcome::Failed {
        step,
        cause,
        not_undone,
        lasting,
    }
}

impl Progress {
    /// Processes an event of one of the sides. Returns whether the target waits now.
    fn observe(&mut self, is_source: bool, event: &Event, at: Duration) -> bool {
        match event.record().body {
            EventBody::Begin(s) if s.step == AWAITS_RELEASE => return !is_source,
            EventBody::Begin(s) if RESYNCS.contains(&s.step.as_str()) => {}
            EventBody::Begin(s) if !s.step.starts_with("record") => {
                self.target_started |= !is_source;
                self.gap.get_or_insert((at, at));
            }
            EventBody::Step(result) if !is_source && !result.step.undo => {
                if let Some((_, end)) = &mut self.gap {
                    *end = at;
                }
            }
            _ => {}
        }
        false
    }
}

fn is_plan_or_end(event: &Event) -> bool {
    match &event.what {
        EventKind::Relayed(line) => Header::of(line).event == ReplyKind::Plan,
        what => matches!(what, EventKind::Planned(_) | EventKind::Over(_)),
    }
}

/// Whether the source merely timed out waiting for a target that failed.
fn is_consequence(source: &Report, target: &Report) -> bool {
    let timed_out = |(step, cause): (&str, &Failure)| {
        step == AWAITS_TAKER && cause.kind == FailureKind::Timeout
    };
    let failed = |(_, cause): (&str, &Failure)| cause.kind == FailureKind::Failed;
    source.outcome.failure().is_some_and(timed_out) && target.outcome.failure().is_some_and(failed)
}
