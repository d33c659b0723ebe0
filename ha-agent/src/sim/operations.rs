//! The operations of `ha-failover` as sequences of steps, which take time and can block or fail.

use std::collections::VecDeque;
use std::time::Duration;

use super::drbd::UP_TO_DATE;
use super::jobs::{RETRY, failure};
use super::regression::Regression;
use super::scenario::{Kind, Kinds, Millis, NODES, SECOND};
use super::world::{At, Event, Step, Task, World, node_index};
use crate::host::{FailureKind, Input, Job, Operation, Output, StoreJob};

const STEP_DEADLINE: Millis = 30 * SECOND;

const START: [Step; 4] = [
    Step::Promote,
    Step::Mount,
    Step::StartContainers,
    Step::AwaitReady,
];
const STOP: [Step; 3] = [Step::StopContainers, Step::Unmount, Step::Demote];

enum Progress {
    Done,
    Blocked,
    Failed(FailureKind),
}

fn steps(parts: &[(At, &[Step])]) -> VecDeque<(At, Step)> {
    parts
        .iter()
        .flat_map(|(at, steps)| steps.iter().map(|step| (*at, *step)))
        .collect()
}

impl World {
    pub(super) fn plan(&self, at: At, operation: &Operation) -> VecDeque<(At, Step)> {
        use Step::*;
        let lock: &[Step] = if Regression::StopNeedsJournal.is_active() {
            &[Lock, Journal]
        } else {
            &[Lock]
        };
        match operation {
            Operation::Up => steps(&[(at, &[Lock, Configure])]),
            Operation::Down => steps(&[(at, &[Lock, Deconfigure])]),
            Operation::Promote => steps(&[(at, &[FencePeers, Promote])]),
            Operation::ExplainQuorum | Operation::Examine => steps(&[(at, &[Inspect])]),
            Operation::Start { epoch: Some(_), .. } => {
                steps(&[(at, &[Lock, Journal]), (at, &START[1..])])
            }
            Operation::Start { epoch: None, .. } => steps(&[(at, &[Lock, Journal]), (at, &START)]),
            Operation::Stop => steps(&[(at, lock), (at, &[CheckUnused]), (at, &STOP)]),
            Operation::ForceStop if self[at].drbd.primary && !self.cannot_write(at) => {
                steps(&[(at, lock), (at, &STOP)])
            }
            Operation::ForceStop => {
                steps(&[(at, lock), (at, &[Kill, FailWrites, Unmount, Demote])])
            }
            Operation::Restart(_) => {
                steps(&[(at, &[Lock, StopContainers, StartContainers, AwaitReady])])
            }
            Operation::Switch(to) => {
                let to = at.on(node_index(to));
                steps(&[
                    (at, &[Lock, CheckTarget(to.node), CheckUnused]),
                    (to, &[Lock]),
                    (at, &STOP),
                    (to, &START),
                ])
            }
        }
    }

    /// Attempts the next step of an operation.
    pub(super) fn operate(&mut self, mut task: Box<Task>) {
        let (at, step) = task.steps[0];
        let cancelled = task.agent.is_some_and(|(pid, id)| {
            self.process(pid)
                .is_some_and(|process| process.cancelled.contains(&id))
        });
        let is_check = matches!(
            step,
            Step::Lock | Step::Journal | Step::CheckUnused | Step::CheckTarget(_) | Step::Inspect
        );
        let is_bare = matches!(
            task.job,
            Job::Store(_, StoreJob::Operate(Operation::Promote, _))
        );
        let has_lock = self[at]
            .volatile
            .lock
            .is_some_and(|(holder, _)| holder == task.id);
        let interruptible = task.blocked_since.is_none() || is_check || step == Step::AwaitReady;
        if (cancelled && interruptible && !is_bare) || !(has_lock || is_check || is_bare) {
            task.failure = Some(if task.begun {
                FailureKind::Failed
            } else {
                FailureKind::NotBegun
            });
            return self.end_operation(at, &mut task);
        }
        task.begun |= !is_check;
        let progress = if !is_check && self.afflicts(Kind::JobsFail, &task) && self.rng.bool() {
            Progress::Failed(FailureKind::Failed)
        } else {
            self.take_step(at, step, &task)
        };
        if let Progress::Blocked = progress {
            let overdue = self.now >= *task.blocked_since.get_or_insert(self.now) + STEP_DEADLINE;
            if !overdue || step != Step::AwaitReady {
                // A step that has timed out keeps the lock, and may still take effect.
                if overdue && !is_check {
                    self.report(&mut task, failure(FailureKind::TimedOut));
                }
                return self.after(RETRY, Event::Work(task));
            }
        }
        task.blocked_since = None;
        task.steps.pop_front();
        match progress {
            _ if task.reported => task.steps.clear(),
            Progress::Done => {}
            // A start keeps the store active although a container has failed.
            _ if step == Step::AwaitReady
                && matches!(
                    task.job,
                    Job::Store(_, StoreJob::Operate(Operation::Start { .. }, _))
                ) =>
            {
                self[at].volatile.interrupted = false
            }
            Progress::Blocked => undo(at, &mut task, FailureKind::Failed),
            Progress::Failed(kind) => undo(at, &mut task, kind),
        }
        self.settle(at.store);
        let longest = match task.steps.front() {
            None => return self.end_operation(at, &mut task),
            Some((at, Step::StopContainers)) if !self[*at].volatile.populated => 2,
            Some((_, Step::StartContainers | Step::AwaitReady | Step::StopContainers)) => {
                2 * SECOND
            }
            Some((_, Step::Mount | Step::Unmount | Step::Promote)) => 300,
            Some(_) => 30,
        };
        if let Some((pid, id)) = task.agent {
            self.send(
                pid.node,
                Input::Progress(id, Duration::from_millis(STEP_DEADLINE)),
            );
        }
        let duration = self.rng.u64(1..longest);
        self.proceed(duration, task);
    }

    fn end_operation(&mut self, at: At, task: &mut Task) {
        for replica in &mut self.stores[at.store].replicas {
            replica
                .volatile
                .lock
                .take_if(|(holder, _)| *holder == task.id);
        }
        let result = match (task.failure, &task.job) {
            (Some(kind), _) => failure(kind),
            (_, Job::Store(_, StoreJob::Operate(Operation::Examine, _))) => {
                Ok(Output::Interrupted(self[at].volatile.interrupted))
            }
            (_, Job::Store(_, StoreJob::Operate(Operation::ExplainQuorum, _))) => {
                failure(FailureKind::NotPromoted)
            }
            _ => Ok(Output::Done),
        };
        self.report(task, result);
    }

    /// The preflight checks of a switchover.
    pub(super) fn accepts_switchover(&self, at: At, to: usize) -> bool {
        use Kind::*;
        let (drbd, peer) = (&self[at].drbd, self[at].drbd.peers[to]);
        let obstacles = Kinds::of(&[
            Maintenance,
            StateDirFull,
            StateDirHung,
            ClientNetworkDown,
            NetlinkHung,
        ]);
        drbd.primary
            && drbd.quorum
            && peer.is_live()
            && peer.disk == UP_TO_DATE
            && !self.has(to, obstacles)
    }

    fn is_blocked(&self, at: At, step: Step) -> bool {
        use Step::*;
        let volatile = &self[at].volatile;
        let netlink = self.has(at.node, Kind::NetlinkHung);
        let unkillable = volatile.populated && self.has_at(at, Kind::Unkillable);
        match step {
            // An operation begins by gathering facts.
            Lock | Inspect => netlink || self.has(at.node, Kind::StateDirHung),
            Configure | Deconfigure | FencePeers | FailWrites | Demote => netlink,
            Promote => {
                netlink
                    || self[at]
                        .drbd
                        .peers
                        .iter()
                        .any(|peer| peer.handler.is_some())
            }
            Mount => !volatile.mounted && self.writes_block(at),
            StartContainers => {
                volatile.answering.is_none() && (unkillable || self.writes_block(at))
            }
            AwaitReady => volatile.populated && self.container_trouble(at).is_some(),
            StopContainers | Unmount => volatile.mounted && (unkillable || self.writes_block(at)),
            Journal | CheckUnused | CheckTarget(_) | Kill => false,
        }
    }

    fn take_step(&mut self, at: At, step: Step, task: &Task) -> Progress {
        use FailureKind::{Failed, NotBegun, NotPromoted, Refused};
        use Step::*;
        if self.is_blocked(at, step) {
            return Progress::Blocked;
        }
        let (drbd, volatile) = (self[at].drbd, &self[at].volatile);
        let suspended = drbd.peers.iter().any(|peer| peer.awaited);
        let require = |holds: bool, kind| {
            if holds {
                Progress::Done
            } else {
                Progress::Failed(kind)
            }
        };
        match step {
            Inspect => {}
            Lock if volatile.lock.is_some() || self.has_at(at, Kind::Locked) => {
                return Progress::Failed(NotBegun);
            }
            Lock => self[at].volatile.lock = Some((task.id, task.agent.map(|(pid, _)| pid))),
            Journal => return require(!self.has(at.node, Kind::StateDirFull), Failed),
            CheckUnused
                if volatile.shell
                    && matches!(
                        task.job,
                        Job::Store(_, StoreJob::Operate(Operation::Switch(_), _))
                    ) =>
            {
                return Progress::Failed(FailureKind::InUse);
            }
            CheckUnused => return require(!volatile.shell && !suspended, Refused),
            CheckTarget(to) => return require(self.accepts_switchover(at, to), Refused),
            Configure => self.bring_up(at),
            Deconfigure if drbd.primary => return Progress::Failed(Refused),
            Deconfigure => self.take_down(at),
            FencePeers => {
                for peer in self.peers_of(at).map(|peer| peer.node) {
                    if self.fences(at)
                        && drbd.peers[peer].connection.is_none()
                        && !drbd.peers[peer].is_behind()
                    {
                        self.call_handler(at, peer);
                    }
                }
            }
            Promote => return require(self.promote(at), NotPromoted),
            Mount if !drbd.primary || !drbd.quorum || self.source(at).is_none() => {
                return Progress::Failed(Failed);
            }
            Mount => {
                self.stores[at.store].epoch += 1;
                self[at].files.last_active = Some(NODES[at.node].to_owned());
                let volatile = &mut self[at].volatile;
                (volatile.mounted, volatile.claimed, volatile.interrupted) = (true, true, true);
            }
            StartContainers if !volatile.mounted || volatile.read_only => {
                return Progress::Failed(Failed);
            }
            StartContainers => {
                let now = self.now;
                self[at].volatile.answering.get_or_insert(now);
                self[at].volatile.populated = true;
                self.counts.starts += 1;
            }
            AwaitReady if !volatile.populated => return Progress::Failed(Failed),
            AwaitReady => self[at].volatile.interrupted = false,
            StopContainers => {
                let volatile = &mut self[at].volatile;
                (volatile.populated, volatile.answering, volatile.interrupted) =
                    (false, None, true);
            }
            Kill => {
                self[at].volatile.interrupted = true;
                return require(self.kill(at), Refused);
            }
            FailWrites if drbd.quorum && self.cannot_write(at) => self.unload(at),
            FailWrites => self[at].drbd.primary &= drbd.quorum,
            Unmount if volatile.shell => return Progress::Failed(Failed),
            Unmount => {
                let volatile = &mut self[at].volatile;
                (volatile.mounted, volatile.populated, volatile.read_only) = (false, false, false);
            }
            Demote if volatile.mounted => return Progress::Failed(Failed),
            Demote => {
                self.resume_io(at);
                self[at].drbd.primary = false;
                (self[at].volatile.claimed, self[at].volatile.interrupted) = (false, false);
            }
        }
        Progress::Done
    }
}

/// Replaces the remaining steps after a failure `at`: a stop and a switchover are rolled back.
fn undo(at: At, task: &mut Task, kind: FailureKind) {
    let rolls_back = task.begun && task.failure.is_none();
    task.failure.get_or_insert(kind);
    task.steps = match &task.job {
        Job::Store(_, StoreJob::Operate(Operation::Switch(_), _))
            if rolls_back && at.node != task.node =>
        {
            steps(&[(at, &STOP), (at.on(task.node), &START)])
        }
        Job::Store(_, StoreJob::Operate(Operation::Stop | Operation::Switch(_), _))
            if rolls_back && task.was_active =>
        {
            steps(&[(at, &START[1..])])
        }
        _ => VecDeque::new(),
    };
}
