//! Runs operations with the shipped planner and executor. [`actions`](super::actions) performs their steps.

use std::time::Duration;

use ha_core::done::Done;
use ha_core::exec::{Control, Executor, Progress};
use ha_failover::journal::{self, Entry, Record};
use ha_failover::{
    Action, Armed, Error, ErrorKind, Facts, Failure, FenceEvidence, Outcome, Request, Step,
};

use super::actions::Attempt;
use super::drbd::UP_TO_DATE;
use super::jobs::{RETRY, failure};
use super::scenario::{AGENT_OUT, Kind, Kinds, Millis, NODES, SECOND};
use super::world::{At, Event, Task, World, node_index};
use crate::host::{FailureKind, Input, Operation, Output};

const GATHER_TIMEOUT: Millis = 90 * SECOND;

/// One node's part of an operation.
pub(super) struct Run {
    at: At,
    executor: Executor,
    steps: Steps,
    /// `Some(None)` after a success.
    result: Option<Option<FailureKind>>,
}

/// The state of a run's steps.
#[derive(Default)]
struct Steps {
    /// When the current one began, and when it ends unless it is blocked.
    current: Option<(Millis, Millis)>,
    /// It has exceeded its deadline, keeps the lock, and may still take effect.
    hung: Option<Action>,
    interrupted: bool,
    /// A step has failed, so the following ones roll back.
    failed: bool,
    /// Has no rollback.
    forced: bool,
    needs_journal: bool,
}

/// A node as the executor sees it.
struct Port<'a> {
    world: &'a mut World,
    task: &'a Task,
    at: At,
    steps: &'a mut Steps,
}

impl World {
    /// Whether only the target of a switchover, which is a process of its own, is still at work.
    pub(super) fn has_left(&self, task: &Task) -> bool {
        matches!(&task.runs[..], [source, _] if source.result.is_some() || !self[source.at].drbd.primary)
    }

    /// Advances an operation that has a plan.
    pub(super) fn operate(&mut self, mut task: Box<Task>, at: At, operation: &Operation) {
        let cancelled = task.agent.is_some_and(|(pid, id)| {
            self.process(pid)
                .is_some_and(|process| process.cancelled.contains(&id))
        });
        if task.runs.is_empty() {
            let since = *task.blocked_since.get_or_insert(self.now);
            let planned = match self.cannot_gather(at) {
                _ if cancelled => Err(FailureKind::NotBegun),
                true if self.now >= since + GATHER_TIMEOUT => Err(FailureKind::TimedOut),
                true => {
                    let _ = self.lock(at, &task);
                    return self.after(RETRY, Event::Work(task));
                }
                false => self.plan_runs(&task, at, operation),
            };
            match planned {
                Ok(runs) => task.runs = runs,
                Err(kind) => return self.end_operation(at, &mut task, Some(kind)),
            }
        }
        let mut runs = std::mem::take(&mut task.runs);
        let has_failed = runs.iter().any(|run| matches!(run.result, Some(Some(_))));
        for run in &mut runs {
            run.steps.interrupted |= cancelled || has_failed;
            self.advance(run, &task, operation);
        }
        // The source takes the store back if the target has failed after its promotion.
        if let [source, target] = &runs[..]
            && source.result == Some(None)
            && target.result.is_some_and(|failure| failure.is_some())
            && target.steps.hung.is_none()
            && let Ok(back) = self.plan_run(&task, at, operation, &Request::handover(None))
        {
            runs.insert(0, back);
        }
        let ends = runs.iter().filter_map(|run| run.steps.current);
        let next = ends.map(|(_, end)| end).filter(|end| *end > self.now).min();
        if runs.iter().all(|run| run.result.is_some()) {
            let kinds = || runs.iter().rev().filter_map(|run| run.result.flatten());
            let kind = kinds()
                .find(|kind| *kind == FailureKind::TimedOut)
                .or(kinds().next());
            if runs.iter().all(|run| run.steps.hung.is_none()) {
                return self.end_operation(at, &mut task, kind);
            }
            for run in &runs {
                if self.has_lock(run.at, &task) {
                    let volatile = &mut self[run.at].volatile;
                    volatile.holder_hangs = run.steps.hung.is_some();
                    volatile.lock.take_if(|_| !volatile.holder_hangs);
                }
            }
            self.report(&mut task, failure(FailureKind::TimedOut));
        }
        task.runs = runs;
        self.proceed(next.map_or(RETRY, |end| end - self.now), task);
    }

    pub(super) fn cannot_gather(&self, at: At) -> bool {
        self.has(at.node, Kinds::of(&[Kind::NetlinkHung, Kind::StateDirHung]))
            || (self[at].volatile.mounted && self.has_at(at, Kind::StoreFrozen))
    }

    fn plan_runs(
        &mut self,
        task: &Task,
        at: At,
        operation: &Operation,
    ) -> Result<Vec<Run>, FailureKind> {
        let requests = match (operation, operation.request()) {
            (Operation::Switch(to), _) if self.accepts_switchover(at, node_index(to)) => vec![
                (at, Request::release(Some(to), None, Armed::Yes)),
                (at.on(node_index(to)), Request::handover(None)),
            ],
            (_, request) => vec![(at, request.ok_or(FailureKind::Refused)?)],
        };
        let runs = requests.iter();
        runs.map(|(at, request)| self.plan_run(task, *at, operation, request))
            .collect()
    }

    fn plan_run(
        &mut self,
        task: &Task,
        at: At,
        operation: &Operation,
        request: &Request,
    ) -> Result<Run, FailureKind> {
        let locked = self.lock(at, task);
        let planned = ha_failover::plan(&self.facts(at), &self.stores[at.store].resource, request);
        let plan = planned.map_err(|refusal| {
            self.log(at.node, format_args!("{refusal}"));
            let kind = operation.failure(&Outcome::Refused(refusal));
            kind.expect("a refusal is a failure")
        })?;
        locked?;
        let leaves = ["stop", "release", "down"].contains(&request.name());
        Ok(Run {
            at,
            executor: Executor::new(plan.ready().expect("the agent needs no evidence")),
            steps: Steps {
                forced: *operation == Operation::ForceStop,
                needs_journal: !leaves,
                ..Steps::default()
            },
            result: None,
        })
    }

    fn has_lock(&self, at: At, task: &Task) -> bool {
        let lock = self[at].volatile.lock;
        lock.is_some_and(|(holder, _)| holder == task.id)
    }

    fn lock(&mut self, at: At, task: &Task) -> Result<(), FailureKind> {
        if self[at].volatile.lock.is_none() && !self.has_at(at, Kind::Locked) {
            self[at].volatile.lock = Some((task.id, task.agent.map(|(pid, _)| pid)));
            self[at].volatile.holder_hangs = false;
        }
        let has_lock = self.has_lock(at, task);
        has_lock.then_some(()).ok_or(FailureKind::NotBegun)
    }

    fn advance(&mut self, run: &mut Run, task: &Task, operation: &Operation) {
        let at = run.at;
        if !self.has_lock(at, task) {
            run.steps.hung = None;
            run.result.get_or_insert(Some(FailureKind::Failed));
        }
        if let Some(action) = run.steps.hung.take()
            && self.attempt_action(at, &action) == Attempt::Hangs
        {
            run.steps.hung = Some(action);
        }
        let before = run.steps.current;
        while run.result.is_none() {
            let mut port = Port {
                world: self,
                task,
                at,
                steps: &mut run.steps,
            };
            match run.executor.advance(&mut port, &mut |_| Control::Continue) {
                Ok(Progress::Waiting) => break,
                Ok(Progress::Over(outcome)) => run.result = Some(operation.failure(&outcome)),
                Ok(_) => {}
                Err(_) => run.result = Some(Some(FailureKind::Failed)),
            }
            if run.steps.forced && run.result == Some(Some(FailureKind::Failed)) {
                self.kill_holders(at);
            }
        }
        if let Some((pid, id)) = task.agent.filter(|_| run.steps.current != before) {
            let longest = run.executor.plan().steps().iter().map(Step::deadline).max();
            self.send(pid.node, Input::Progress(id, longest.unwrap_or_default()));
        }
    }

    fn end_operation(&mut self, at: At, task: &mut Task, kind: Option<FailureKind>) {
        for replica in &mut self.stores[at.store].replicas {
            replica
                .volatile
                .lock
                .take_if(|(holder, _)| *holder == task.id);
        }
        self.report(task, kind.map_or(Ok(Output::Done), failure));
    }

    /// Whether the target answers by ssh, and passes the preflight checks.
    pub(super) fn accepts_switchover(&self, at: At, to: usize) -> bool {
        use Kind::*;
        let (drbd, peer) = (&self[at].drbd, self[at].drbd.peers[to]);
        let obstacles = Kinds::of(&[StateDirFull, ConfBroken]);
        drbd.primary
            && peer.is_live()
            && peer.disk == UP_TO_DATE
            && self.has_clients(to)
            && !self.cannot_gather(at.on(to))
            && !self.has(to, obstacles)
    }

    /// What the peer's status says over ssh.
    pub(super) fn could_take_over(&self, at: At, peer: usize) -> bool {
        let link = self[at].drbd.peers[peer];
        let has_agent = self.machines[peer].process.is_some() && !self.has(peer, AGENT_OUT);
        link.is_live()
            && link.disk == UP_TO_DATE
            && has_agent
            && !self.cannot_gather(at.on(peer))
            && !self.has(peer, Kinds::of(&[Kind::Maintenance, Kind::ConfBroken]))
    }

    pub(super) fn is_interrupted(&self, at: At) -> bool {
        journal::open_operation(&self[at].files.journal).is_some()
    }
}

impl ha_core::exec::world::World for Port<'_> {
    fn facts(&mut self) -> ha_failover::Result<Facts> {
        Ok(self.world.facts(self.at))
    }

    fn perform(
        &mut self,
        action: &Action,
        _: &[FenceEvidence],
        deadline: Duration,
    ) -> Result<Done, Failure> {
        use ha_failover::FailureKind::{Failed, Interrupted, Pending, Timeout, Unknown};
        let (world, steps, at) = (&mut *self.world, &mut *self.steps, self.at);
        if steps.forced && steps.failed {
            return Ok(Done::already());
        }
        let now = world.now;
        let (began, ends) = *steps
            .current
            .get_or_insert_with(|| (now, now + world.duration(at, action)));
        if now < ends {
            return Err(Failure::new(Pending, ""));
        }
        let fails = world.afflicts(Kind::JobsFail, self.task) && world.rng.u8(..4) == 0;
        let attempt = if fails {
            Attempt::Failed
        } else {
            world.attempt_action(at, action)
        };
        let overdue = Duration::from_millis(now - began) >= deadline;
        let kind = match attempt {
            Attempt::Done => None,
            Attempt::Failed => Some(Failed),
            Attempt::Waits if *action == Action::Settle && overdue => None,
            Attempt::Waits if steps.interrupted && !steps.failed => Some(Interrupted),
            _ if !overdue => return Err(Failure::new(Pending, "")),
            Attempt::Waits => Some(Timeout),
            Attempt::Survives | Attempt::Hangs => Some(Unknown),
        };
        steps.current = None;
        steps.hung = (attempt == Attempt::Hangs).then(|| action.clone());
        steps.failed |= kind.is_some();
        let Some(kind) = kind else {
            return Ok(Done::now());
        };
        world.log(at.node, format_args!("r{} {action}: {kind:?}", at.store));
        Err(Failure::new(
            kind,
            format!("{action} on {}", NODES[at.node]),
        ))
    }

    fn journal(&mut self, record: &Record) -> ha_failover::Result<()> {
        let is_full = self.world.has(self.at.node, Kind::StateDirFull);
        let records = &mut self.world[self.at].files.journal;
        match record.entry {
            _ if is_full && self.steps.needs_journal => {
                return Err(Error::new(ErrorKind::State, "the disk is full"));
            }
            _ if is_full => {}
            Entry::End { .. } => records.clear(),
            _ => records.push(record.clone()),
        }
        Ok(())
    }

    fn interrupted(&self) -> bool {
        self.steps.interrupted
    }

    fn now(&self) -> Duration {
        Duration::from_millis(self.world.now)
    }

    fn wall(&self) -> String {
        String::new()
    }
}
