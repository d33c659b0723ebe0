//! The state of one running plan, through which the executor acts on the real node.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime};

use super::Records;
use super::step::Performed;
use super::timed_call::TimedCall;
use super::{FENCED_DIR, LATE, Node, wall_clock};
use crate::journal::Journal;
use crate::node::timed_call::{GRACE, Limit};
use crate::state::marker::{self, Marker};
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::error::Result;
use ha_core::exec::journal::Record;
use ha_core::exec::world::World;
use ha_core::model::action::Action;
use ha_core::model::evidence::FenceEvidence;
use ha_core::model::facts::Facts;
use ha_core::model::facts::OpenOperation;
use ha_core::model::plan::Plan;
use ha_core::placement::Resource;
use ha_core::runtime;

/// Called with the name of an action and of a point in it, directly after a change to the system.
pub type PointHook = Arc<dyn Fn(&str, &str) + Send + Sync>;

/// Who runs a node's operations.
#[derive(Clone, Default)]
pub struct Caller {
    /// Cancels the operation once it is set: the current step finishes, then the operation is rolled back.
    pub interrupted: Arc<AtomicBool>,
    /// Who wants the operation, and why, for the record in the store.
    pub reason: Option<String>,
    /// Called at each [crash point](Action::points), for tests.
    pub at_point: Option<PointHook>,
}

impl std::fmt::Debug for Caller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Caller")
            .field("reason", &self.reason)
            .finish_non_exhaustive()
    }
}

/// Performs the steps of one plan, or one emergency action that has no plan.
#[derive(Debug)]
pub struct Operation<'a> {
    pub(super) node: &'a Node,
    pub(super) resource: &'a Resource,
    pub(super) records: &'a Records,
    pub(super) progress: Arc<Progress>,
    journal: Journal,
    /// The name of the current action.
    doing: &'static str,
    /// Actions that were started and run in parallel.
    beside: Vec<(Action, TimedCall<Performed>)>,
}

/// What the steps of one plan, which run on threads of their own, know about each other.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The request of the interrupted operation that the plan has found.
    pub(super) open: Option<String>,
    /// When the last connection attempt was started: an earlier split-brain report is not about it.
    pub(super) connect_begun: Mutex<Option<SystemTime>>,
    /// Whether this operation has connected as the victim of a split brain.
    pub(super) discards: AtomicBool,
    /// Processes for the containers that the plan stops or starts.
    pub(super) ahead: Arc<Mutex<Vec<lxc_rs::PreparedCall>>>,
}

impl Node {
    /// Begins an operation. Its steps need the resource's [lock](Records::lock).
    #[must_use]
    pub fn operation(&self) -> Operation<'_> {
        self.operation_after(None)
    }

    /// Like [`Node::operation`], for a plan whose facts show this interrupted operation.
    #[must_use]
    pub fn operation_after(&self, open: Option<&OpenOperation>) -> Operation<'_> {
        let progress = Progress {
            open: open.map(|open| open.request.clone()),
            ..Progress::default()
        };
        Operation::new(self, Arc::new(progress), "")
    }
}

impl<'a> Operation<'a> {
    fn new(node: &'a Node, progress: Arc<Progress>, doing: &'static str) -> Self {
        Operation {
            node,
            resource: &node.resource,
            records: &node.records,
            progress,
            journal: Journal::in_dir(node.records.state.path()),
            doing,
            beside: Vec::new(),
        }
    }

    /// Wraps `work`, so that it continues this operation on the detached node of another thread.
    fn on_thread<W>(&self, work: W) -> impl FnOnce(&mut Node) -> Performed + use<W>
    where
        W: FnOnce(&Operation<'_>) -> Performed,
    {
        let (progress, doing) = (Arc::clone(&self.progress), self.doing);
        move |node| work(&Operation::new(node, progress, doing))
    }

    /// Whether `action` was started in parallel, and its result has not been collected.
    pub(super) fn is_running(&self, action: &Action) -> bool {
        self.beside.iter().any(|(begun, _)| begun == action)
    }

    /// Starts `work` as the step `action`, whose result [`World::perform_beside`] collects.
    pub(super) fn begin_beside(
        &mut self,
        action: &Action,
        deadline: Duration,
        work: impl FnOnce(&Operation<'_>) -> Performed + Send + 'static,
    ) -> Performed<()> {
        self.doing = action.name();
        let call = self.node.spawn_timed(
            &action.to_string(),
            Limit::of_step(deadline),
            self.on_thread(work),
        )?;
        self.beside.push((action.clone(), call));
        Ok(())
    }

    /// The only way to change anything: `work` is not started if no caller waits for it any more.
    /// `point` names the moment after it ([`Action::points`]).
    pub(super) fn change<T>(
        &self,
        point: &'static str,
        work: impl FnOnce() -> T,
    ) -> std::result::Result<T, Failure> {
        self.records.wanted()?;
        let result = work();
        self.point(point);
        Ok(result)
    }

    pub(super) fn point(&self, point: &'static str) {
        if let Some(hook) = &self.node.caller.at_point {
            hook(self.doing, point);
        }
    }
}

impl World for Operation<'_> {
    fn facts(&mut self) -> Result<Facts> {
        self.node.facts_with(&[]).remove(0)
    }

    fn perform(
        &mut self,
        action: &Action,
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> std::result::Result<Done, Failure> {
        self.records
            .locked()
            .map_err(|e| Failure::new(FailureKind::Failed, e.chain()))?;
        self.doing = action.name();
        // Set and removed by this process, not by the thread, which may have to be abandoned.
        let promotes = !matches!(action, Action::ResumeIo { .. });
        let marked = if promotes && action.needs_evidence() {
            Some(self.mark(evidence, deadline)?)
        } else {
            None
        };
        if marked.is_some() {
            self.point("marked");
        }
        let again = evidence.iter().map(FenceEvidence::duplicate);
        let (task, evidence) = (action.clone(), again.collect::<Vec<_>>());
        let work = self.on_thread(move |step| step.act(&task, &evidence, deadline));
        let result = self
            .node
            .run_timed(&action.to_string(), Limit::of_step(deadline), work);
        drop(marked);
        result?
    }

    fn perform_beside(
        &mut self,
        action: &Action,
        deadline: Duration,
    ) -> Option<std::result::Result<Done, Failure>> {
        if !self.is_running(action) {
            let task = action.clone();
            let locked = self
                .records
                .locked()
                .map_err(|e| Failure::new(FailureKind::Failed, e.chain()));
            let work = move |step: &Operation<'_>| step.act(&task, &[], deadline);
            if let Err(failure) = locked.and_then(|()| self.begin_beside(action, deadline, work)) {
                return Some(Err(failure));
            }
            // Another step may have ended while this thread waited for something else: all are asked before a rest.
            thread::current().unpark();
        }
        let at = self.beside.iter().position(|(begun, _)| begun == action)?;
        let ended = self.beside[at].1.ended(Duration::ZERO)?;
        self.beside.swap_remove(at);
        Some(ended.and_then(|(result, drbd)| {
            let mut ours = self.node.drbd.borrow_mut();
            *ours = ours.take().or(drbd);
            result
        }))
    }

    fn make_ready(&mut self, plan: &Plan) {
        if plan
            .steps()
            .iter()
            .any(|step| matches!(step.action, Action::Unmount { .. }))
        {
            self.records.request_cancel();
        }
        self.begin_ahead(plan);
    }

    fn rest(&self) {
        // The end of any of them wakes it. Only a deadline or a panic is noticed this late.
        thread::park_timeout(Duration::from_millis(500));
    }

    fn journal(&mut self, record: &Record) -> Result<()> {
        self.records.locked()?;
        self.journal.append(record)
    }

    fn interrupted(&self) -> bool {
        self.node.is_interrupted()
    }

    fn now(&self) -> Duration {
        let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_MONOTONIC)
            .expect("this clock exists on every Linux");
        Duration::from(now)
    }

    fn wall(&self) -> String {
        wall_clock()
    }
}

impl Operation<'_> {
    /// Sets the marker of a takeover, for as long as this process waits for the step.
    fn mark(
        &self,
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> std::result::Result<marker::MarkerLock, Failure> {
        let dir = &runtime::resolve(FENCED_DIR);
        let failed = |why: String| {
            Failure::new(
                FailureKind::Failed,
                format!(
                    "{}: the marker of the takeover cannot be set: {why}",
                    runtime::resolve(FENCED_DIR)
                        .join(&self.resource.name)
                        .display()
                ),
            )
        };
        let paths = self.node.paths();
        let addresses = |node: &str| {
            let placed = self.resource.nodes.get(node).map(|n| n.address);
            let theirs = paths.iter().filter(|p| p.node == node);
            theirs.map(|p| p.theirs.ip()).chain(placed).collect()
        };
        let off = evidence.iter().map(FenceEvidence::node);
        let off = off.map(|node| (node.to_owned(), addresses(node))).collect();
        let proofs: Vec<_> = evidence.iter().map(ToString::to_string).collect();
        let limit = deadline.saturating_add(GRACE + LATE);
        let now = ha_core::clock::since_boot().map_err(|e| failed(e.to_string()))?;
        let marker = Marker {
            resource: self.resource.name.clone(),
            off,
            only_peer: matches!(self.node.dialect(), Ok(drbd_nl::Dialect::V84)),
            epoch: self
                .records
                .state
                .ledger()
                .map_err(|e| failed(e.chain()))?
                .epoch,
            ledger: self.records.state.ledger_path(),
            boot_id: self.node.boot_id.clone(),
            until_ms: now.saturating_add(u64::try_from(limit.as_millis()).unwrap_or(u64::MAX)),
            pid: std::process::id(),
            evidence: proofs.join("; "),
        };
        marker
            .write_and_lock(dir)
            .map_err(|e| failed(e.to_string()))
    }
}
