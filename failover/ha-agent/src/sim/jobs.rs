//! Runs the supervisor's jobs. Each kind can fail, be slow or hang.

use ha_failover::{Power, Trouble};

use super::drbd::UP_TO_DATE;
use super::regression::Regression;
use super::scenario::{Kind, Kinds, Millis, NODES, SECOND};
use super::world::{At, Event, Pid, Task, World, node_index, store_index};
use crate::host::{
    Failure, FailureKind, FenceSetup, Input, Job, JobId, JobResult, Operation, Output, PowerAction,
    StateFile, StorageFault, StoreJob,
};

/// How often blocked work is attempted again.
pub(super) const RETRY: Millis = 200;

const STORAGE_PROBE_DEADLINE: Millis = 5 * SECOND;

pub(super) fn failure(kind: FailureKind) -> JobResult {
    Err(Failure::new(kind, format_args!("{kind:?}")))
}

/// The bit that selects this kind of job in a fault's detail.
fn bit(job: &Job) -> u32 {
    let job = match job {
        Job::Read { .. } => return 0,
        Job::ProbeNetwork(_) => return 1,
        Job::Power { .. } => return 2,
        Job::Store(_, job) => job,
    };
    match job {
        StoreJob::Operate(Operation::Promote, _) => 3,
        StoreJob::Operate(Operation::Start { .. }, _) => 4,
        StoreJob::Operate(Operation::Stop | Operation::Switch(_), _) => 5,
        StoreJob::Operate(Operation::ForceStop, _) => 6,
        StoreJob::Operate(..) => 7,
        StoreJob::ResumeIo => 8,
        StoreJob::Evict | StoreJob::Detach | StoreJob::Disconnect(_) => 9,
        StoreJob::ProbeContainers | StoreJob::FindExits | StoreJob::ProbeStorage { .. } => 10,
        StoreJob::Save(_) => 11,
        StoreJob::CheckStateDir => 12,
        _ => 13,
    }
}

impl World {
    pub(super) fn submit(&mut self, node: usize, agent: Option<(Pid, JobId)>, job: Job) {
        let task = Box::new(Task {
            id: self.new_id(),
            node,
            agent,
            job,
            runs: Vec::new(),
            blocked_since: None,
            reported: false,
        });
        let mut duration = 2;
        match &task.job {
            Job::Store(name, StoreJob::Operate(operation, _)) => {
                self.log(node, format_args!("{name} begins {operation:?}"));
                let at = At {
                    node,
                    store: store_index(name),
                };
                match operation {
                    Operation::Restart(_) => self.judge_restart(at),
                    Operation::ForceStop => self.judge_stop(at),
                    _ => {}
                }
            }
            Job::Store(_, StoreJob::Save(_)) => {
                if let (Some(process), Some((_, id))) = (&mut self.machines[node].process, agent) {
                    process.saves.push_back(id);
                }
            }
            Job::Power {
                node: victim,
                action,
                ..
            } => {
                duration = self.rng.u64(50..3 * SECOND);
                if matches!(action, PowerAction::Fence | PowerAction::FenceLate) {
                    self.judge_fencing(node_index(victim));
                }
            }
            _ => {}
        }
        self.proceed(duration, task);
    }

    pub(super) fn proceed(&mut self, duration: Millis, task: Box<Task>) {
        let delay = duration + self.slowness(&task);
        self.after(delay, Event::Work(task));
    }

    pub(super) fn afflicts(&self, kind: Kind, task: &Task) -> bool {
        self.has(task.node, kind)
            && self.active_faults().any(|fault| {
                fault.kind == kind
                    && fault.node == task.node
                    && (fault.detail >> bit(&task.job)) & 1 == 1
            })
    }

    fn slowness(&mut self, task: &Task) -> Millis {
        if self.afflicts(Kind::JobsSlow, task) {
            self.rng.u64(..6 * SECOND)
        } else {
            0
        }
    }

    pub(super) fn work(&mut self, mut task: Box<Task>) {
        if task
            .agent
            .is_some_and(|(pid, _)| self.process(pid).is_none())
        {
            return;
        }
        let is_frozen = task.agent.is_some() && self.has(task.node, Kind::AgentFrozen);
        if (self.afflicts(Kind::JobsHang, &task) || is_frozen) && !self.has_left(&task) {
            return self.after(RETRY, Event::Work(task));
        }
        if let Job::Store(name, StoreJob::Operate(operation, _)) = task.job.clone()
            && (operation.request().is_some() || matches!(operation, Operation::Switch(_)))
        {
            let at = At {
                node: task.node,
                store: store_index(&name),
            };
            return self.operate(task, at, &operation);
        }
        // A job can fail before it has had its effect, or after.
        let fails = self.afflicts(Kind::JobsFail, &task);
        if fails && self.rng.bool() {
            return self.report(&mut task, failure(FailureKind::Failed));
        }
        match self.attempt(&task) {
            Some(_) if fails => self.report(&mut task, failure(FailureKind::Failed)),
            Some(result) => self.report(&mut task, result),
            None => {
                task.blocked_since.get_or_insert(self.now);
                self.after(RETRY, Event::Work(task));
            }
        }
    }

    pub(super) fn report(&mut self, task: &mut Task, result: JobResult) {
        if std::mem::replace(&mut task.reported, true) {
            return;
        }
        if let Job::Store(
            name,
            job @ (StoreJob::Operate(..)
            | StoreJob::ResumeIo
            | StoreJob::Evict
            | StoreJob::Detach
            | StoreJob::Disconnect(_)),
        ) = &task.job
        {
            let outcome = result.as_ref().map_err(|failure| failure.kind);
            self.log(task.node, format_args!("{name} {job:?}: {outcome:?}"));
        }
        if let Some((pid, id)) = task.agent {
            if let Some(process) = self.process(pid) {
                process.saves.retain(|save| *save != id);
            }
            match self.slowness(task) {
                0 => self.send(pid.node, Input::Finished(id, result)),
                delay => self.after(
                    delay,
                    Event::Deliver(pid, Box::new(Input::Finished(id, result))),
                ),
            }
        }
    }

    /// `None` while the job is blocked.
    fn attempt(&mut self, task: &Task) -> Option<JobResult> {
        let node = task.node;
        match &task.job {
            Job::Read { .. } if self.has(node, Kind::NetlinkHung) => None,
            Job::Read { inspect } => Some(Ok(Output::Reading(self.reading(node, inspect)))),
            Job::ProbeNetwork(_) => {
                let fault = (!self.has_clients(node)).then(|| "no carrier".to_owned());
                Some(Ok(Output::Network(fault)))
            }
            Job::Power {
                node: peer, action, ..
            } => Some(self.use_fence_device(node_index(peer), *action)),
            Job::Store(name, job) => self.attempt_on_store(
                At {
                    node,
                    store: store_index(name),
                },
                job,
                task,
            ),
        }
    }

    fn use_fence_device(&mut self, node: usize, action: PowerAction) -> JobResult {
        let powered = self.machines[node].powered;
        match action {
            _ if self.has(node, Kind::FenceDeviceBroken) => failure(FailureKind::Failed),
            PowerAction::Test => Ok(Output::Power(if powered { Power::On } else { Power::Off })),
            PowerAction::ConfirmOff if powered => failure(FailureKind::Refused),
            PowerAction::On => {
                self.log(node, format_args!("is switched on"));
                self.counts.power_ons += 1;
                if std::mem::take(&mut self.machines[node].fenced) {
                    self.machines[node].powered = !self.has(node, Kind::PowerLoss);
                    self.between(10 * SECOND, 45 * SECOND, Event::Boot(node));
                }
                Ok(Output::Done)
            }
            _ => {
                self.log(node, format_args!("is off by {action:?}"));
                // Also a confirmation sends `off`, so that the node does not boot when its power returns.
                self.machines[node].fenced = true;
                if powered {
                    self.counts.fenced += 1;
                    self.power_cycle(node);
                }
                Ok(Output::Fenced(String::new()))
            }
        }
    }

    fn attempt_on_store(&mut self, at: At, job: &StoreJob, task: &Task) -> Option<JobResult> {
        use StoreJob::*;
        let refused = || Some(failure(FailureKind::Refused));
        let changes_drbd = matches!(
            job,
            ResumeIo | Evict | Detach | Disconnect(_) | ReportResyncEnd
        );
        let writes_state = matches!(job, CheckStateDir | RecordOwner(_) | Save(_));
        match job {
            _ if changes_drbd && self.has(at.node, Kind::NetlinkHung) => return None,
            _ if writes_state && self.has(at.node, Kind::StateDirHung) => return None,
            _ if writes_state && self.has(at.node, Kind::StateDirFull) => {
                return Some(failure(FailureKind::Failed));
            }
            Operate(Operation::Promote, _) => return self.attempt_promotion(at),
            Operate(..) if self.cannot_gather(at) => return None,
            Operate(Operation::Examine, _) => {
                return Some(Ok(Output::Interrupted(self.is_interrupted(at))));
            }
            Operate(..) => return Some(failure(FailureKind::NotPromoted)),
            ResumeIo => self.resume_alone(at),
            Evict if !self.evict(at) => return Some(failure(FailureKind::Failed)),
            InterruptCommand { .. } => self.interrupt_command(at),
            Preflight | ReadFenceSetup if self.has(at.node, Kind::StateDirHung) => return None,
            Preflight => {
                let obstacle = self
                    .has(at.node, Kind::ConfBroken)
                    .then(|| "drbd.conf".to_owned());
                return Some(Ok(Output::Obstacle(obstacle)));
            }
            ReadFenceSetup => {
                let fence =
                    FenceSetup::new(&self.stores[at.store].resource, &self.ledger(at), false);
                return Some(Ok(Output::FenceSetup(fence)));
            }
            CheckSwitchover(_) if self.cannot_gather(at) => return None,
            Detach
                if !self[at]
                    .drbd
                    .peers
                    .iter()
                    .any(|peer| peer.disk == UP_TO_DATE) =>
            {
                return refused();
            }
            Detach => self.lose_disk(at),
            Disconnect(peer) => self.disconnect(at, node_index(peer)),
            ProbeContainers => {
                let trouble = self
                    .container_trouble(at)
                    .map(|trouble| ("db".to_owned(), trouble));
                let has_failed_check = trouble
                    .as_ref()
                    .is_some_and(|(_, trouble)| *trouble != Trouble::Ended);
                if let Some(peer) = self.stalling_peer(at).filter(|_| has_failed_check) {
                    return Some(Ok(Output::Stalled(NODES[peer.node].to_owned())));
                }
                return Some(Ok(Output::Containers(trouble.into_iter().collect())));
            }
            FindExits => {
                let exit = self
                    .container_trouble(at)
                    .filter(|it| *it == Trouble::Ended);
                let exits = exit.map(|trouble| ("db".to_owned(), trouble));
                return Some(Ok(Output::Containers(exits.into_iter().collect())));
            }
            ProbeStorage { has_disk } => return self.probe_storage(at, task, *has_disk).map(Ok),
            CheckSwitchover(to) if !self.accepts_switchover(at, node_index(to)) => {
                return refused();
            }
            AskStandby(peer) if !self.could_take_over(at, node_index(peer)) => return refused(),
            SyncMode(peer) if !self.link_works(at.node, node_index(peer)) => return refused(),
            RecordOwner(_) if self[at].drbd.primary => {}
            RecordOwner(peer) => self.record_release(at, Some(peer)),
            ReadFailedNodes => {
                return Some(Ok(Output::FailedNodes(
                    self.stores[at.store].failed_nodes.clone(),
                )));
            }
            WriteFailedNodes(_) if self.writes_block(at) => return None,
            WriteFailedNodes(_) if !self.is_writable(at) => return refused(),
            WriteFailedNodes(failed) => self.stores[at.store].failed_nodes.clone_from(failed),
            Save(file) => {
                let (pid, id) = task.agent?;
                self.process(pid)?
                    .saves
                    .front()
                    .filter(|first| **first == id)?;
                self.save(at, file);
            }
            Evict | Deactivate | ReportResyncEnd | CheckStateDir | CheckMounts
            | CheckSwitchover(_) | AskStandby(_) | SyncMode(_) => {}
        }
        if changes_drbd {
            self.settle(at.store);
        }
        Some(Ok(Output::Done))
    }

    /// DRBD first asks its helper about each disconnected peer.
    fn attempt_promotion(&mut self, at: At) -> Option<JobResult> {
        if self.has(at.node, Kind::NetlinkHung) {
            return None;
        }
        if !std::mem::replace(&mut self[at].volatile.promoting, true) {
            for other in self.peers_of(at) {
                let peer = self[at].drbd.peers[other.node];
                if self.fences(at) && peer.connection.is_none() && !peer.is_behind() {
                    self.call_handler(at, other.node);
                }
            }
        }
        if self[at]
            .drbd
            .peers
            .iter()
            .any(|peer| peer.handler.is_some())
        {
            return None;
        }
        self[at].volatile.promoting = false;
        let promoted = self.promote(at);
        self.settle(at.store);
        Some(if promoted {
            Ok(Output::Done)
        } else {
            failure(FailureKind::NotPromoted)
        })
    }

    pub(super) fn container_trouble(&self, at: At) -> Option<Trouble> {
        let volatile = &self[at].volatile;
        if !volatile.populated {
            return Some(Trouble::Ended);
        }
        let hangs = !volatile.answers()
            || self.has_at(at, Kinds::of(&[Kind::ContainerBroken, Kind::StoreFrozen]))
            || (self.cluster.check_writes && self.writes_block(at));
        hangs.then(|| Trouble::NotReady("no response".to_owned()))
    }

    fn probe_storage(&self, at: At, task: &Task, has_disk: bool) -> Option<Output> {
        let hung =
            has_disk && self.has_at(at, Kind::DiskHung) && !Regression::HungDiskIgnored.is_active();
        if hung && self.now < task.blocked_since? + STORAGE_PROBE_DEADLINE {
            return None;
        }
        let read_only = self[at]
            .volatile
            .read_only
            .then_some(StorageFault::ReadOnly);
        let fault = hung.then_some(StorageFault::DiskHung).or(read_only);
        Some(Output::Storage(
            fault.map(|fault| (fault, format!("{fault:?}"))),
        ))
    }

    fn save(&mut self, at: At, file: &StateFile) {
        let boot = self.machines[at.node].boots;
        let files = &mut self[at].files;
        match file {
            StateFile::Flaps(flaps) => files.flaps.clone_from(flaps),
            StateFile::Vote(vote) => files.vote = vote.map(|generation| (generation, boot)),
            StateFile::Known(known) => files.known = Some(*known),
            StateFile::EnterManual { marker, .. } => {
                files.known = None;
                files.manual_marker = marker.clone().or(files.manual_marker.take());
            }
            StateFile::ClearManualMarker => files.manual_marker = None,
            StateFile::ClearAbandoned => {}
        }
    }
}
