//! Lets the executor run plans on the real node.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use super::{FENCED_DIR, LATE, Node, wall_clock};
use crate::base::error::Result;
use crate::base::runtime;
use crate::exec::journal::Record;
use crate::exec::world::{Done, Failure, FailureKind, World};
use crate::model::action::Action;
use crate::model::evidence::FenceEvidence;
use crate::model::facts::Facts;
use crate::model::plan::Plan;
use crate::node::timed_call::{GRACE, Limit};
use crate::state::marker::{self, Marker};

impl World for Node {
    fn facts(&mut self) -> Result<Facts> {
        Node::facts(self)
    }

    fn perform(
        &mut self,
        action: &Action,
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> std::result::Result<Done, Failure> {
        self.locked()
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
        let result = self.run_timed(&action.to_string(), Limit::of_step(deadline), move |node| {
            node.act(&task, &evidence, deadline)
        });
        drop(marked);
        result?
    }

    fn perform_beside(
        &mut self,
        action: &Action,
        deadline: Duration,
    ) -> Option<std::result::Result<Done, Failure>> {
        let known = self.beside.iter().position(|(a, _)| a == action);
        let at = known.unwrap_or(self.beside.len());
        if known.is_none() {
            let begun = self
                .locked()
                .map_err(|e| Failure::new(FailureKind::Failed, e.chain()));
            self.doing = action.name();
            let task = action.clone();
            let begun = begun.and_then(|()| {
                self.spawn_timed(&action.to_string(), Limit::of_step(deadline), move |node| {
                    node.act(&task, &[], deadline)
                })
            });
            match begun {
                Ok(begun) => self.beside.push((action.clone(), begun)),
                Err(failure) => return Some(Err(failure)),
            }
            // Another step may have ended while this thread waited for something else: all are asked before a rest.
            thread::current().unpark();
        }
        let ended = self.beside[at].1.ended(Duration::ZERO)?;
        self.beside.swap_remove(at);
        Some(ended.and_then(|(result, drbd)| {
            let mut ours = self.drbd.borrow_mut();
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
            self.request_cancel();
        }
        self.begin_ahead(plan);
    }

    fn rest(&self) {
        // The end of any of them wakes it. Only a deadline or a panic is noticed this late.
        thread::park_timeout(Duration::from_millis(500));
    }

    fn journal(&mut self, record: &Record) -> Result<()> {
        self.locked()?;
        self.journal.append(record)
    }

    fn interrupted(&self) -> bool {
        self.interrupted.load(Ordering::SeqCst)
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

impl Node {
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
        let paths = self.paths();
        let addresses = |node: &str| {
            let placed = self.resource.nodes.get(node).map(|n| n.address);
            let theirs = paths.iter().filter(|p| p.node == node);
            theirs.map(|p| p.theirs.ip()).chain(placed).collect()
        };
        let off = evidence.iter().map(FenceEvidence::node);
        let off = off.map(|node| (node.to_owned(), addresses(node))).collect();
        let proofs: Vec<_> = evidence.iter().map(ToString::to_string).collect();
        let limit = deadline.saturating_add(GRACE + LATE);
        let now = crate::base::clock::since_boot().map_err(|e| failed(e.to_string()))?;
        let marker = Marker {
            resource: self.resource.name.clone(),
            off,
            only_peer: matches!(self.dialect(), Ok(drbd_nl::Dialect::V84)),
            epoch: self.state.ledger().map_err(|e| failed(e.chain()))?.epoch,
            ledger: self.state.ledger_path(),
            boot_id: self.boot_id.clone(),
            until_ms: now.saturating_add(u64::try_from(limit.as_millis()).unwrap_or(u64::MAX)),
            pid: std::process::id(),
            evidence: proofs.join("; "),
        };
        marker
            .write_and_lock(dir)
            .map_err(|e| failed(e.to_string()))
    }
}
