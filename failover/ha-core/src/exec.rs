//! Executes a plan: for each step it records the intent, acts, and records the
//! result. If a step fails, it undoes the steps before it.

pub mod journal;
mod outcome;
pub mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::base::error::Result;
use crate::base::human;
use crate::exec::journal::{Entry, Record};
use crate::exec::world::{Done, Failure, FailureKind, World};
use crate::model::action::{self, Action};
use crate::model::evidence::FenceEvidence;
use crate::model::facts::{OpenOperation, StepOutcome};
use crate::model::plan::{self, Irreversible, Ordered, Plan, Runnable};

pub use outcome::Outcome;

/// The start or end of a step, as reported to a [`Watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A step is about to start; its intent is in the journal.
    #[non_exhaustive]
    Begun {
        /// Its number, from 1.
        n: usize,
        /// What is done.
        action: Action,
        /// It is part of the rollback.
        undo: bool,
        /// Milliseconds since the operation began.
        at_ms: u64,
    },
    /// A step has ended; its result is in the journal.
    #[non_exhaustive]
    Ended {
        /// Its number, from 1.
        n: usize,
        /// The action.
        action: Action,
        /// It is part of the rollback.
        undo: bool,
        /// The result.
        result: std::result::Result<Done, Failure>,
        /// How long it took, in milliseconds.
        ms: u64,
        /// Milliseconds since the operation began.
        at_ms: u64,
    },
}

/// Whether an executor continues after an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// Continue.
    Continue,
    /// Stop as in a crash: no rollback, no end in the journal.
    Crash,
}

/// A callback for step events. It can simulate a crash at each of them.
pub type Watch<'a> = dyn FnMut(&Event) -> Control + 'a;

/// Executes one plan to its end.
///
/// It works step by step, so that a program (or a simulator) can interleave
/// several executors: [`Executor::run`] loops over [`Executor::advance`]. Steps
/// for containers that do not depend on each other run in parallel. Dropping it
/// leaves the operation open in the journal; the cluster is not touched.
#[derive(Debug)]
#[must_use = "an executor does nothing until it is advanced"]
pub struct Executor {
    runnable: Runnable,
    reason: Option<String>,
    op: String,
    begun: Duration,
    phase: Phase,
    /// The steps that have ended or were skipped, counted from 0.
    ended: BTreeSet<usize>,
    /// When each running step was started: whether it is part of the rollback, and its number,
    /// counted from 0.
    under_way: BTreeMap<(bool, usize), Duration>,
    /// The first failure, if any. After it only the rollback is started.
    failed: Option<(String, Failure)>,
    /// The first step that exceeded its deadline. Nothing is started after it.
    unknown: Option<(String, Failure)>,
    not_undone: Vec<(String, Failure)>,
    /// Failures that do not stop the service.
    missing: Vec<(String, Failure)>,
    /// Containers that are skipped from now on.
    not_started: Vec<String>,
    /// The parts of the rollback that have ended or were left out, counted from 0.
    back: BTreeSet<usize>,
    /// How many of them were tried.
    undone: usize,
    timings: Vec<(String, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Start,
    Forward,
    Back,
    Over(Outcome),
}

/// Ends an interrupted operation that has nothing left to do.
///
/// # Errors
///
/// When the journal cannot be written.
pub fn close(world: &mut dyn World, open: &OpenOperation) -> Result<()> {
    let record = Record {
        op: open.id.clone(),
        mono_ms: millis(world.now()),
        wall: world.wall(),
        entry: Entry::End {
            outcome: "done".into(),
        },
    };
    world.journal(&record)
}

/// The result of one call of [`Executor::advance`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Progress {
    /// A step was done; there is more.
    Running,
    /// The current step waits for something; ask again later.
    Waiting,
    /// The operation ended.
    Over(Outcome),
}

impl Executor {
    /// Prepares to execute a plan. The operation gets its id when it starts.
    pub fn new(runnable: Runnable) -> Self {
        Executor {
            runnable,
            reason: None,
            op: String::new(),
            begun: Duration::ZERO,
            phase: Phase::Start,
            ended: BTreeSet::new(),
            under_way: BTreeMap::new(),
            failed: None,
            unknown: None,
            not_undone: Vec::new(),
            missing: Vec::new(),
            not_started: Vec::new(),
            back: BTreeSet::new(),
            undone: 0,
            timings: Vec::new(),
        }
    }

    /// Sets the reason that is recorded in the journal.
    pub fn with_reason(mut self, reason: Option<String>) -> Self {
        self.reason = reason;
        self
    }

    /// The plan.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        self.runnable.plan()
    }

    /// How long the steps of this run took, for later predictions.
    #[must_use]
    pub fn timings(&self) -> &[(String, u64)] {
        &self.timings
    }

    /// Runs to the end. Blocks until all steps are done.
    ///
    /// # Errors
    ///
    /// When the journal cannot be written. Then nothing more is done; a rerun inspects the state
    /// and continues.
    pub fn run(
        mut self,
        world: &mut dyn World,
        watch: &mut Watch<'_>,
    ) -> Result<(Outcome, Vec<(String, u64)>)> {
        loop {
            match self.advance(world, watch)? {
                Progress::Running => {}
                Progress::Waiting => world.rest(),
                Progress::Over(outcome) => return Ok((outcome, self.timings)),
            }
        }
    }

    /// Does one step.
    ///
    /// # Errors
    ///
    /// As [`Executor::run`].
    pub fn advance(&mut self, world: &mut dyn World, watch: &mut Watch<'_>) -> Result<Progress> {
        match self.phase.clone() {
            Phase::Start if world.interrupted() => {
                // Not even started: what an earlier run left open stays open in
                // the journal.
                self.phase = Phase::Over(Outcome::Undone {
                    step: "begin".into(),
                    cause: Failure::interrupted(),
                    lasting: self.lasting(),
                });
                Ok(Progress::Running)
            }
            Phase::Start => {
                self.begun = world.now();
                self.op = operation_id(&world.wall());
                let entry = Entry::Begin {
                    plan: serde_json::to_value(&self.runnable.plan)
                        .expect("own types always serialize"),
                    evidence: written(&self.runnable.evidence),
                    reason: self.reason.clone(),
                    pid: std::process::id(),
                };
                self.record(world, entry)?;
                world.make_ready(&self.runnable.plan);
                self.phase = Phase::Forward;
                Ok(Progress::Running)
            }
            Phase::Forward => self.forward(world, watch),
            Phase::Back => self.back(world, watch),
            Phase::Over(outcome) => Ok(Progress::Over(outcome)),
        }
    }

    fn forward(&mut self, world: &mut dyn World, watch: &mut Watch<'_>) -> Result<Progress> {
        let ends = self.failed.is_some() || self.unknown.is_some();
        if let Some(i) = self.next().filter(|_| !ends) {
            let action = &self.runnable.plan.steps[i].action;
            if let Action::AwaitReady { name }
            | Action::Announce { name }
            | Action::AwaitStartDelay { name } = action
                && self.not_started.contains(name)
            {
                self.ended.insert(i);
                return Ok(Progress::Running);
            }
            if world.interrupted() && !self.only_finishing() && !self.has_replaced_data() {
                self.failed = Some((action.name().to_owned(), Failure::interrupted()));
                return Ok(Progress::Running);
            }
            return match self.step(world, watch, i)? {
                // Other steps may be started in parallel.
                Progress::Waiting if self.next().is_some() => Ok(Progress::Running),
                progress => Ok(progress),
            };
        }
        if let Some(progress) = self.ask(|executor, i| executor.step(world, watch, i))? {
            return Ok(progress);
        }
        if let Some((step, cause)) = self.unknown.take() {
            // What may still happen cannot be undone; a rerun looks at the
            // state first.
            let outcome = self.left_unknown(step, cause);
            return self.over(world, outcome);
        }
        if self.failed.is_some() {
            self.phase = Phase::Back;
            return Ok(Progress::Running);
        }
        let outcome = self.at_the_end();
        self.over(world, outcome)
    }

    /// Asks what runs what has become of it; `None` when nothing runs.
    fn ask(
        &mut self,
        mut go_on: impl FnMut(&mut Self, usize) -> Result<Progress>,
    ) -> Result<Option<Progress>> {
        let under_way: Vec<usize> = self.under_way.keys().map(|(_, i)| *i).collect();
        for i in &under_way {
            let progress = go_on(self, *i)?;
            if progress != Progress::Waiting {
                return Ok(Some(progress));
            }
        }
        Ok((!under_way.is_empty()).then_some(Progress::Waiting))
    }

    /// The first step that has not started and waits for no other step.
    fn next(&self) -> Option<usize> {
        self.next_of(&self.runnable.plan.steps, false, &self.ended)
    }

    /// The same of the rollback.
    fn next_back(&self) -> Option<usize> {
        self.next_of(&self.runnable.plan.undo, true, &self.back)
    }

    fn next_of<T: Ordered>(&self, all: &[T], undo: bool, ended: &BTreeSet<usize>) -> Option<usize> {
        let ahead = |i: &usize| !ended.contains(i) && !self.under_way.contains_key(&(undo, *i));
        let may_begin = |i: &usize| plan::waits(all, *i).all(|at| ended.contains(&at));
        (0..all.len()).filter(ahead).find(may_begin)
    }

    /// Starts a step, or asks for its result.
    fn step(&mut self, world: &mut dyn World, watch: &mut Watch<'_>, i: usize) -> Result<Progress> {
        let step = self.runnable.plan.steps[i].clone();
        let result = match self.attempt(world, watch, i, &step.action, step.deadline(), false)? {
            Attempt::Waiting => return Ok(Progress::Waiting),
            Attempt::Crashed => return Ok(self.crash()),
            Attempt::Result(result) => result,
        };
        self.ended.insert(i);
        match result {
            Ok(done) if done.omitted.is_empty() || self.saves_for_rollback(&step.action) => {}
            Ok(done) => self
                .missing
                .push((step.action.to_string(), Failure::omitted(&done.omitted))),
            Err(cause)
                if step.stays
                    && (cause.kind != FailureKind::Interrupted || self.has_replaced_data()) =>
            {
                if let Action::StartContainer { name } = &step.action {
                    self.not_started.push(name.clone());
                }
                self.missing.push((step.action.to_string(), cause));
            }
            Err(_) if step.optional => {}
            Err(cause) => {
                let first = match cause.kind {
                    FailureKind::Unknown => &mut self.unknown,
                    _ => &mut self.failed,
                };
                first.get_or_insert_with(|| (step.action.name().to_owned(), cause));
            }
        }
        Ok(Progress::Running)
    }

    /// Whether a container has been rolled back to a snapshot. No undo takes that back, so the plan runs to its end.
    fn has_replaced_data(&self) -> bool {
        let steps = &self.runnable.plan.steps;
        self.failed.is_none()
            && (self.ended.iter()).any(|i| matches!(steps[*i].action, Action::RollBack { .. }))
    }

    /// Such a snapshot need not be whole, because what it lacks is not overwritten.
    fn saves_for_rollback(&self, action: &Action) -> bool {
        let mut steps = self.runnable.plan.steps.iter();
        matches!(action, Action::Snapshot { .. })
            && steps.any(|step| matches!(step.action, Action::RollBack { .. }))
    }

    /// What a rollback does not revert of the steps that have started.
    fn lasting(&self) -> Vec<Irreversible> {
        let begun = self.ended.last().map_or(0, |last| last + 1);
        self.runnable.plan.lasts_after(begun)
    }

    fn left_unknown(&self, step: String, cause: Failure) -> Outcome {
        Outcome::Unknown {
            step,
            cause,
            lasting: self.lasting(),
        }
    }

    /// The outcome after all steps.
    fn at_the_end(&mut self) -> Outcome {
        let mut failed = std::mem::take(&mut self.missing);
        let unknown = |(_, cause): &(String, Failure)| cause.kind == FailureKind::Unknown;
        if let Some(at) = failed.iter().position(unknown) {
            // It may still happen. The operation stays open, so that a rerun
            // looks at the state.
            let (step, mut cause) = failed.remove(at);
            for (step, other) in failed {
                cause.message.push_str(&format!("; {step}: {other}"));
            }
            return self.left_unknown(step, cause);
        }
        if failed.is_empty() {
            Outcome::Done
        } else {
            Outcome::Incomplete { failed }
        }
    }

    /// Whether only records of what has happened are left to write.
    fn only_finishing(&self) -> bool {
        let steps = self.runnable.plan.steps.iter().enumerate();
        let mut left = steps.filter(|(i, _)| !self.ended.contains(i));
        !self.ended.is_empty() && left.all(|(_, s)| s.optional || s.action.only_records())
    }

    fn back(&mut self, world: &mut dyn World, watch: &mut Watch<'_>) -> Result<Progress> {
        if let Some(i) = self.next_back().filter(|_| self.unknown.is_none()) {
            if !self.is_undone(i) {
                self.back.insert(i);
                return Ok(Progress::Running);
            }
            return match self.step_back(world, watch, i)? {
                // Others may be begun beside it.
                Progress::Waiting if self.next_back().is_some() => Ok(Progress::Running),
                progress => Ok(progress),
            };
        }
        if let Some(progress) = self.ask(|executor, i| executor.step_back(world, watch, i))? {
            return Ok(progress);
        }
        if let Some((step, cause)) = self.unknown.take() {
            let outcome = self.left_unknown(step, cause);
            return self.over(world, outcome);
        }
        let (step, cause) = self
            .failed
            .clone()
            .expect("going back only after a failure");
        let not_undone = std::mem::take(&mut self.not_undone);
        let lasting = self.lasting();
        let nothing_done = cause.kind == FailureKind::Interrupted
            && (self.ended.is_empty() || !lasting.contains(&Irreversible::StepsDone));
        let outcome = if (self.undone > 0 || nothing_done) && not_undone.is_empty() {
            Outcome::Undone {
                step,
                cause,
                lasting,
            }
        } else {
            Outcome::Failed {
                step,
                cause,
                not_undone,
                lasting,
            }
        };
        self.over(world, outcome)
    }

    /// Whether a part of the rollback has something to take back, and may.
    fn is_undone(&mut self, i: usize) -> bool {
        let plan = &self.runnable.plan;
        let undo = &plan.undo[i];
        if !self.ended.contains(&undo.once_begun) {
            return false;
        }
        if !self.still_serves() {
            return true;
        }
        if undo.action.connects() {
            let left_out = Failure::new(
                FailureKind::Failed,
                format!(
                    "skipped: {} is still Primary, and another node may be too",
                    plan.node
                ),
            )
            .remedy(format!(
                "when it is Secondary: `failover up {}`",
                plan.resource
            ));
            let name = undo.action.name().to_owned();
            self.not_undone.push((name, left_out));
            return false;
        }
        undo.action != Action::RecordReleased
    }

    /// Begins a part of the rollback, or asks what has become of it.
    fn step_back(
        &mut self,
        world: &mut dyn World,
        watch: &mut Watch<'_>,
        i: usize,
    ) -> Result<Progress> {
        let undo = self.runnable.plan.undo[i].clone();
        let deadline = Duration::from_millis(undo.deadline_ms);
        let result = match self.attempt(world, watch, i, &undo.action, deadline, true)? {
            Attempt::Waiting => return Ok(Progress::Waiting),
            Attempt::Crashed => return Ok(self.crash()),
            Attempt::Result(result) => result,
        };
        self.undone += 1;
        self.back.insert(i);
        match result {
            Ok(_) => {}
            Err(_) if undo.action == Action::DeactivateHook => {}
            Err(cause) if cause.kind == FailureKind::PeerPrimary && self.handed_over() => {
                // The peer was late, not absent: it has the store, and this
                // side is done.
                let plan = &self.runnable.plan;
                let records = |a: &Action| matches!(a, Action::RecordPeerOwns { .. });
                let rest = plan
                    .steps
                    .iter()
                    .position(|s| records(&s.action))
                    .unwrap_or(plan.steps.len());
                self.failed = None;
                self.ended = (0..rest).collect();
                self.phase = Phase::Forward;
            }
            Err(cause) if cause.kind == FailureKind::Unknown => {
                let step = format!("undo {}", undo.action.name());
                self.unknown.get_or_insert((step, cause));
            }
            Err(cause) => self.not_undone.push((undo.action.name().to_owned(), cause)),
        }
        Ok(Progress::Running)
    }

    /// Whether the rollback left this node in its role, so that nothing was released.
    fn still_serves(&self) -> bool {
        let demote = Action::Demote;
        self.not_undone
            .iter()
            .any(|(step, _)| step == demote.name())
    }

    /// Whether this side had released everything and only waited for the peer.
    fn handed_over(&self) -> bool {
        self.failed
            .as_ref()
            .is_some_and(|(step, _)| step == action::AWAITS_TAKER)
    }

    fn attempt(
        &mut self,
        world: &mut dyn World,
        watch: &mut Watch<'_>,
        i: usize,
        action: &Action,
        deadline: Duration,
        undo: bool,
    ) -> Result<Attempt> {
        let n = i + 1;
        let begun = match self.under_way.get(&(undo, i)) {
            Some(begun) => *begun,
            None => {
                self.record(
                    world,
                    Entry::Intent {
                        n,
                        action: action.clone(),
                        undo,
                    },
                )?;
                let begun = world.now();
                self.under_way.insert((undo, i), begun);
                let event = Event::Begun {
                    n,
                    action: action.clone(),
                    undo,
                    at_ms: millis(begun.saturating_sub(self.begun)),
                };
                if watch(&event) == Control::Crash {
                    return Ok(Attempt::Crashed);
                }
                begun
            }
        };
        let plan = &self.runnable.plan;
        let beside = if undo {
            plan.undo[i].waits_for.is_some()
        } else {
            plan.steps[i].waits_for.is_some()
        };
        let evidence = &self.runnable.evidence;
        let mut needs = plan.evidence.iter();
        let proved = if action.needs_evidence() {
            needs.try_for_each(|need| FenceEvidence::check_peer_is_off(evidence, &need.node))
        } else {
            Ok(())
        };
        let performed = match proved {
            Err(failure) => Some(Err(failure)),
            Ok(()) if beside => world.perform_beside(action, deadline),
            Ok(()) => Some(world.perform(action, evidence, deadline)),
        };
        let Some(mut result) = performed else {
            return Ok(Attempt::Waiting);
        };
        let took = world.now().saturating_sub(begun);
        if let Err(failure) = &mut result
            && failure.kind == FailureKind::Pending
        {
            if took < deadline {
                return Ok(Attempt::Waiting);
            }
            failure.kind = FailureKind::Timeout;
        }
        if let Err(failure) = &mut result
            && failure.kind == FailureKind::Unknown
            && matches!(action, Action::AwaitReady { .. })
        {
            // It only asks, so nothing can happen later.
            let text = format!("{action}: timed out after {}", human::duration(deadline));
            *failure = Failure::new(FailureKind::Timeout, text);
        }
        self.under_way.remove(&(undo, i));
        let (outcome, note) = match &result {
            Ok(done) if done.already => (StepOutcome::Already, done.note.clone()),
            Ok(done) => (StepOutcome::Done, done.note.clone()),
            Err(failure) if failure.kind == FailureKind::Unknown => {
                (StepOutcome::Unknown, Some(failure.message.clone()))
            }
            Err(failure) => (StepOutcome::Failed, Some(failure.message.clone())),
        };
        let ms = millis(took);
        self.record(
            world,
            Entry::Result {
                n,
                outcome: outcome.as_str().into(),
                ms,
                note,
                undo,
            },
        )?;
        if !undo && outcome == StepOutcome::Done {
            self.timings.push((action.name().to_owned(), ms));
        }
        let event = Event::Ended {
            n,
            action: action.clone(),
            undo,
            result: result.clone(),
            ms,
            at_ms: millis(world.now().saturating_sub(self.begun)),
        };
        if watch(&event) == Control::Crash {
            return Ok(Attempt::Crashed);
        }
        Ok(Attempt::Result(result))
    }

    fn crash(&mut self) -> Progress {
        self.phase = Phase::Over(Outcome::Crashed);
        Progress::Over(Outcome::Crashed)
    }

    fn over(&mut self, world: &mut dyn World, outcome: Outcome) -> Result<Progress> {
        let word = match &outcome {
            Outcome::Done => Some("done"),
            Outcome::Incomplete { .. } => Some("incomplete"),
            // Nothing was started, so what an earlier run left is still open.
            Outcome::Undone { cause, .. }
                if cause.kind == FailureKind::Interrupted
                    && self.undone == 0
                    && self.runnable.plan.resumes.is_some() =>
            {
                None
            }
            Outcome::Undone { .. } => Some("undone"),
            // Left open on purpose: a rerun must know that it continues an
            // operation.
            Outcome::Failed {
                not_undone,
                lasting,
                ..
            } if not_undone.is_empty() && !lasting.contains(&Irreversible::StepsDone) => {
                Some("failed")
            }
            Outcome::Failed { .. }
            | Outcome::Unknown { .. }
            | Outcome::Refused(_)
            | Outcome::Interrupted { .. }
            | Outcome::Error { .. }
            | Outcome::Elsewhere { .. }
            | Outcome::Crashed => None,
        };
        if let Some(word) = word {
            self.record(
                world,
                Entry::End {
                    outcome: word.into(),
                },
            )?;
        }
        self.phase = Phase::Over(outcome.clone());
        Ok(Progress::Over(outcome))
    }

    fn record(&self, world: &mut dyn World, entry: Entry) -> Result<()> {
        let record = Record {
            op: self.op.clone(),
            mono_ms: millis(world.now()),
            wall: world.wall(),
            entry,
        };
        world.journal(&record)
    }
}

enum Attempt {
    Waiting,
    Crashed,
    Result(std::result::Result<Done, Failure>),
}

/// Evidence for the journal: an object for one node, a list for several.
fn written(evidence: &[FenceEvidence]) -> Option<serde_json::Value> {
    let value = match evidence {
        [] => return None,
        [one] => serde_json::to_value(one),
        several => serde_json::to_value(several),
    };
    Some(value.expect("own types always serialize"))
}

/// Unique on this node: made from the clock, the process id, and a counter.
fn operation_id(wall: &str) -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let n = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("{wall}-{}-{n}", std::process::id())
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
