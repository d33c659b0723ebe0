//! Stopping a service on a node that cannot write its state directory, or whose stop does not get through.

use std::time::Duration;

use crate::control::backend::Backend;
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::error::Result;
use ha_core::exec::journal::Record;
use ha_core::exec::world::World;
use ha_core::model::action::Action;
use ha_core::model::evidence::FenceEvidence;
use ha_core::model::facts::Facts;
use ha_core::model::plan::Plan;
use ha_core::model::request::Request;
use ha_core::placement::Resource;
use ha_node::node::Node;
use ha_node::node::silence::{Timer, silence};

/// How long the plan of a forced stop has to kill the containers itself.
const PLAN_KILLS_WITHIN: Duration = Duration::from_secs(10);

/// Whether a request goes on without its records. They are then as stale as after a power loss.
pub(super) fn needs_no_records(request: &Request) -> bool {
    matches!(
        request,
        Request::Stop | Request::StopFailingWrites { .. } | Request::Release { .. } | Request::Down
    )
}

/// A node on which a failed write to the journal or the ledger becomes a note on a step.
pub(super) struct BestEffort<'a> {
    world: Box<dyn World + 'a>,
    /// After a failure nothing more is appended, so that the journal has no gaps.
    journal_failed: bool,
    unreported: Option<String>,
}

impl<'a> BestEffort<'a> {
    pub(super) fn new(node: &'a dyn Backend, facts: &Facts) -> Self {
        BestEffort {
            unreported: node.note(facts).err().map(|e| e.chain()),
            journal_failed: false,
            world: node.operation(facts.open.as_ref()),
        }
    }
}

impl World for BestEffort<'_> {
    fn facts(&mut self) -> Result<Facts> {
        self.world.facts()
    }

    fn perform(
        &mut self,
        action: &Action,
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> std::result::Result<Done, Failure> {
        let records = matches!(
            action,
            Action::RecordReleased | Action::RecordPeerOwns { .. }
        );
        let done = match self.world.perform(action, evidence, deadline) {
            Err(failure) if records && failure.kind == FailureKind::Failed => {
                self.unreported = Some(failure.message);
                Done::now()
            }
            result => result?,
        };
        Ok(match self.unreported.take_if(|_| done.note.is_none()) {
            Some(why) => done.note(format!("not recorded: {why}")),
            None => done,
        })
    }

    fn perform_beside(
        &mut self,
        action: &Action,
        deadline: Duration,
    ) -> Option<std::result::Result<Done, Failure>> {
        self.world.perform_beside(action, deadline)
    }

    fn make_ready(&mut self, plan: &Plan) {
        self.world.make_ready(plan);
    }

    fn rest(&self) {
        self.world.rest();
    }

    fn journal(&mut self, record: &Record) -> Result<()> {
        if !self.journal_failed
            && let Err(e) = self.world.journal(record)
        {
            (self.journal_failed, self.unreported) = (true, Some(e.chain()));
        }
        Ok(())
    }

    fn interrupted(&self) -> bool {
        self.world.interrupted()
    }

    fn now(&self) -> Duration {
        self.world.now()
    }

    fn wall(&self) -> String {
        self.world.wall()
    }
}

/// Silences the containers if a forced stop hangs, fails, is refused, or does not get the lock.
pub(super) struct LastResort {
    resource: Resource,
    timer: Option<Timer>,
}

impl LastResort {
    /// `None` unless the request is a forced stop and DRBD lets nothing be written: otherwise the containers can shut down.
    pub(super) fn arm(node: &Node, request: &Request) -> Option<Self> {
        if !matches!(request, Request::StopFailingWrites { .. }) {
            return None;
        }
        let drbd = node.drbd().ok()??;
        if !drbd.cannot_write() && !drbd.lacks_quorum() {
            return None;
        }
        let timer = Timer::new(node.resource(), |_| {}).ok();
        Some(LastResort {
            resource: node.resource().clone(),
            timer: timer.inspect(|timer| timer.set(PLAN_KILLS_WITHIN)),
        })
    }

    /// Silences what still runs, and says what was done.
    pub(super) fn apply(self) -> Option<String> {
        let done = silence(&self.resource, Duration::ZERO);
        if !done.is_empty() {
            return Some(done.to_string());
        }
        let fired = self.timer?.take_fired();
        fired.then(|| "the containers were taken off the network and killed".to_owned())
    }
}
