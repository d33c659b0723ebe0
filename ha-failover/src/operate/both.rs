//! A move as one operation: one part runs here, the other one over the connection to the other node.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use super::perform::internal;
use super::tell::lock;
use super::{Cluster, Event, Report, Sink, Tell, run_side};
use crate::base::error::{Error, Result};
use crate::base::exit;
use crate::control::peer::{self, Ask, Session, Ssh};
use crate::exec::Outcome;
use crate::exec::world::{Failure, FailureKind};
use crate::model::action::{AWAITS_RELEASE, RESYNCS};
use crate::model::request::Request;
use crate::placement::Resource;

/// A node's part, and the connection if it is another node.
pub(super) struct Side {
    pub(super) node: String,
    pub(super) session: Option<Session>,
    pub(super) request: Request,
}

/// Messages from the two sides to the thread that waits for both.
enum Told {
    Event(Event),
    /// The end, with the connection to the other node if it still works.
    Ended(Report, Option<Session>),
    /// The move is asked to end.
    Interrupted,
}

/// Asks one side to end, before or after it has begun.
#[derive(Default)]
struct Stop(Mutex<Stopping>);

#[derive(Default)]
enum Stopping {
    #[default]
    NotBegun,
    By(Box<dyn FnOnce() + Send>),
    Asked,
}

impl Stop {
    fn ask(&self) {
        if let Stopping::By(way) = std::mem::replace(&mut *lock(&self.0), Stopping::Asked) {
            way();
        }
    }

    /// Says how that is done.
    fn by(&self, way: impl FnOnce() + Send + 'static) {
        match &mut *lock(&self.0) {
            Stopping::Asked => way(),
            state => *state = Stopping::By(Box::new(way)),
        }
    }
}

pub(super) struct Both<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) resource: &'a Resource,
    pub(super) sink: Sink<'a>,
}

/// The progress of a move while it runs.
#[derive(Default)]
struct Course {
    /// The target has started to take over, and is not stopped any more: the source may have released for good.
    takes: bool,
    /// From the first step with the service down to the last step of the target.
    gap: Option<(Duration, Duration)>,
    /// The first side that failed: the failure of the other one follows from it.
    cause: Option<Report>,
    given: Option<Outcome>,
    taken: Option<Report>,
    /// The connection to the node that served.
    session: Option<Session>,
}

impl Both<'_> {
    /// Makes the target wait, then makes the source release, and waits for both. If the target fails after the source
    /// has released for good, the source starts the service again.
    pub(super) fn run(&self, target: Side, source: Option<Side>) -> Report {
        let from = source.as_ref().map(|side| side.node.clone());
        let course = self.both(target, source);
        let ended = |r: &Report| matches!(r.outcome, Outcome::Done | Outcome::Incomplete { .. });
        let served = course.taken.as_ref().is_some_and(ended);
        let unknown = |r: &Report| r.outcome.exit() == exit::UNKNOWN;
        let lost = course.taken.as_ref().is_none_or(unknown);
        let mut report = match (course.cause, course.taken) {
            // It serves there, even if the other side reported a problem at its end.
            (_, Some(taken)) if served => taken,
            (Some(cause), _) => cause,
            (None, taken) => taken.unwrap_or_else(|| self.report(Outcome::Crashed)),
        };
        if served {
            report.gap = course.gap.map(|(from, to)| to.saturating_sub(from));
        } else if let (Some(from), Some(Outcome::Done), false) = (from, course.given, lost) {
            report.advice = Some(self.take_back(&from, course.session));
        }
        report
    }

    /// The node that served has released for good, and the other one does not serve.
    fn take_back(&self, node: &str, session: Option<Session>) -> String {
        let back = self.alone(Side {
            node: node.to_owned(),
            session,
            request: Request::handover(None),
        });
        if back.outcome == Outcome::Done {
            return format!("{node} has taken the service back");
        }
        let name = &self.resource.name;
        format!(
            "NO NODE SERVES {name}: {node} could not take it back; run `failover switch {name} --to {node}`"
        )
    }

    /// Only one side's part.
    pub(super) fn alone(&self, side: Side) -> Report {
        let (sender, told) = mpsc::channel();
        let stop = Stop::default();
        thread::scope(|scope| {
            scope.spawn(|| self.side(side, &stop, &sender, true));
            loop {
                match told.recv() {
                    Ok((_, Told::Event(event))) => (self.sink)(&event),
                    Ok((_, Told::Ended(report, _))) => return report,
                    Ok((_, Told::Interrupted)) => {}
                    Err(_) => return self.report(Outcome::Crashed),
                }
            }
        })
    }

    fn both(&self, target: Side, mut source: Option<Side>) -> Course {
        let begun = Instant::now();
        let (sender, told) = mpsc::channel::<(bool, Told)>();
        let stops = [Stop::default(), Stop::default()];
        let [stop_target, stop_source] = &stops;
        let mut course = Course::default();
        let wakes = sender.clone();
        let _listens = self.cluster.guard.on_interrupt(move || {
            // The move may just have ended.
            let _ = wakes.send((false, Told::Interrupted));
        });
        thread::scope(|scope| {
            let tells = sender.clone();
            scope.spawn(move || self.side(target, stop_target, &tells, false));
            let mut waits = 1;
            while waits > 0 {
                if self.cluster.guard.is_interrupted() && !course.takes {
                    stops.iter().for_each(Stop::ask);
                }
                let Ok((gives, told)) = told.recv() else {
                    break;
                };
                match told {
                    Told::Interrupted => {}
                    Told::Event(event) => {
                        let armed = course.sees(gives, &event, begun.elapsed());
                        if let Some(side) = source.take_if(|_| armed) {
                            let tells = sender.clone();
                            waits += 1;
                            scope.spawn(move || self.side(side, stop_source, &tells, true));
                        }
                        // Already reported, as a part of another plan.
                        let whole = event.to_json();
                        if !matches!(whole["event"].as_str(), Some("plan" | "end")) {
                            (self.sink)(&event);
                        }
                    }
                    Told::Ended(ended, session) => {
                        waits -= 1;
                        let done = ended.outcome == Outcome::Done;
                        if !done && course.cause.is_none() {
                            course.cause = Some(ended.clone());
                        }
                        if gives {
                            // No node releases any more, so there is nothing to wait for. But a node that cannot be
                            // reached may still release.
                            let over = !done && ended.outcome.exit() != exit::UNKNOWN;
                            if over && !course.takes {
                                stop_target.ask();
                            }
                            course.given = Some(ended.outcome);
                            course.session = session;
                        } else {
                            course.taken = Some(ended);
                        }
                    }
                }
            }
        });
        course
    }

    /// Does one side's part, here or there.
    fn side(&self, side: Side, stop: &Stop, tells: &Sender<(bool, Told)>, gives: bool) {
        let event = |event: &Event| {
            // The receiver exists until both have ended.
            let _ = tells.send((gives, Told::Event(event.clone())));
        };
        let (ended, session) = if side.node == self.cluster.name {
            (self.here(&side.node, &side.request, stop, &event), None)
        } else {
            let session = side
                .session
                .map_or_else(|| Session::open(&Ssh::to(self.resource, &side.node)), Ok);
            match session {
                Ok(session) => self.there(&side.node, session, side.request, stop, &event),
                Err(e) => (Err(e), None),
            }
        };
        let ended = ended.unwrap_or_else(|e| self.not_begun(&e));
        let _ = tells.send((gives, Told::Ended(ended, session)));
    }

    fn here(&self, node: &str, request: &Request, stop: &Stop, event: Sink<'_>) -> Result<Report> {
        let name = &self.resource.name;
        let apart = self.cluster.clone().apart();
        let flag = Arc::clone(apart.interrupted());
        stop.by(move || flag.store(true, Ordering::SeqCst));
        let task = format!("{name}@{node}");
        let run = || {
            let tell = Tell::new(&apart, name, event).task(&task);
            run_side(&apart, name, request, tell)
        };
        // The receiver of the end must not wait for ever.
        let report = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
        apart.guard.over(&task);
        report.unwrap_or_else(|_| Err(internal("an operation has panicked")))
    }

    fn there(
        &self,
        node: &str,
        mut session: Session,
        request: Request,
        stop: &Stop,
        event: Sink<'_>,
    ) -> (Result<Report>, Option<Session>) {
        session.ask(&Ask::Run {
            resource: self.resource.name.clone(),
            request,
            reason: self.cluster.reason.clone(),
        });
        stop.by(session.interrupter());
        loop {
            let value = match session.next(Duration::MAX) {
                Ok(None) => continue,
                Ok(Some(value)) => value,
                Err(e) => return (Ok(self.lost(node, &e)), None),
            };
            if value["event"] == "end" {
                let report = Report::relayed(&self.resource.name, node, &value);
                return (Ok(report), Some(session));
            }
            event(&peer::event_of(node, value));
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
    fn not_begun(&self, error: &Error) -> Report {
        let mut cause = Failure::new(FailureKind::Failed, error.chain());
        cause.remedy = error.how_to_go_on().map(str::to_owned);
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

impl Course {
    /// Processes an event of one of the sides. Returns whether the target waits now.
    fn sees(&mut self, gives: bool, event: &Event, at: Duration) -> bool {
        let json = event.to_json();
        let step = json["step"].as_str().unwrap_or_default();
        match json["event"].as_str() {
            Some("begin") if step == AWAITS_RELEASE => return !gives,
            Some("begin") if RESYNCS.contains(&step) => {}
            Some("begin") if !step.starts_with("record") => {
                self.takes |= !gives;
                self.gap.get_or_insert((at, at));
            }
            Some("step") if !gives && json["undo"] == false => {
                if let Some((_, end)) = &mut self.gap {
                    *end = at;
                }
            }
            _ => {}
        }
        false
    }
}
