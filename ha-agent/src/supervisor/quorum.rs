//! The quorum engine: drives [`ha_arbiter::quorum::Agent`] for one store.
//!
//! There is no record and no lease: the kernel promotes a node only where no other one can write.

mod actions;
mod moves;
mod rejoin;
mod report;
mod state;
mod vote;

use std::time::Duration;

use ha_arbiter::quorum::Agent;
use ha_failover::agent::{AgentRequest, AgentResponse, AgentState};
use ha_failover::disarmed::{Disarmed, Mode};
use ha_failover::exit::fence_peer::NOT_FENCED;

use super::engine::Engine;
use super::node::Context;
use super::service::{Cause, CauseKind, Ended, Service};
use crate::host::{
    ClientId, EngineSetup, FailedNodes, JobResult, Operation, Output, StopReason, StoreJob,
    StoreReading,
};
pub(super) use state::QuorumEngine;
use state::{Move, given_up};

/// How often the local state of a quiet store is read.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(10);

/// How long a command counts as running while a hung state directory hides its end.
const UNSEEN_COMMAND: Duration = Duration::from_secs(60);

/// How long a peer has to take a store that was stopped here by force.
const YIELD_TIME: Duration = Duration::from_secs(20);

impl Engine for QuorumEngine {
    fn reconcile(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        reading: &StoreReading,
        age: Duration,
    ) {
        let (drbd, manual) = (&*reading.drbd, follow_mode(service, cx));
        self.settled = false;
        if !self.has_data {
            service.set_active_node(cx.now, drbd.primary_peer());
            service
                .status
                .set_state(AgentState::Tiebreaker, "diskless tiebreaker");
            if !manual && given_up(drbd) {
                service.bring_up(cx);
            }
            return;
        }
        self.follow_demotion(service, service.primary, !drbd.lacks_quorum());
        if let Some(local) = &reading.local {
            self.local.clone_from(local);
            self.inspect_at = cx.now + INSPECTION_INTERVAL;
        } else if cx.now > self.inspect_at + UNSEEN_COMMAND && self.local.command.take().is_some() {
            // Health checks must resume. They notice it if the command has left the service incomplete.
            (self.local.claimed, self.local.mounted) = (service.primary, service.primary);
            self.unexamined = false;
        }
        self.released &= !service.primary;
        self.rejoins.follow(service, cx, drbd);
        if let Some(file) = self.vote.poll(cx.now, drbd, reading.counts) {
            service.submit(cx, StoreJob::Save(file));
        }
        let before = self.seen;
        self.seen = self.observation(service, cx, drbd, age);
        self.report_roles(service, cx, drbd);
        if !self.seen.primary && !self.seen.left {
            service.end_eviction();
        }
        if service.is_evicting() {
            self.guard_only(service, cx.now);
            service.clean_up(cx, None);
        } else if manual && service.is_idle() {
            service.clear_deadlines();
            service.clear_stuck();
            (self.machine, self.unexamined) = (Agent::new(cx.now), true);
            let text = service.status.disarmed.as_ref().map(Disarmed::line);
            service
                .status
                .set_state(AgentState::Manual, text.unwrap_or_default());
        } else if self.seen != before && !service.schedule.inspected {
            // A command may have caused the change.
            service.schedule.reread();
            self.guard_only(service, cx.now);
        } else {
            self.decide(service, cx, drbd);
        }
    }

    fn reconcile_without_reading(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let manual = follow_mode(service, cx);
        if manual || !self.has_data {
            return service.clear_deadlines();
        }
        // Without events either, the deadlines stay where they are.
        if let Some(announced) = cx.host.announced(&service.name) {
            self.follow_demotion(service, announced.primary, announced.quorum);
            self.seen.primary = announced.primary;
            self.seen.quorum = announced.quorum && self.weak_quorum.is_none();
            self.guard_only(service, cx.now);
        }
    }

    fn reconcile_down(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let manual = follow_mode(service, cx);
        (self.seen, self.local, self.settled) = Default::default();
        service.end_eviction();
        service.report_down(cx, manual);
    }

    fn operation_ended(&mut self, service: &mut Service, cx: &mut Context<'_>, ended: Ended) {
        match (ended.operation, ended.result) {
            (Operation::Start { .. }, Ok(_)) => {
                (self.incomplete, self.refusal) = (false, None);
                (self.local.claimed, self.local.mounted) = (true, true);
            }
            (Operation::Start { .. }, Err(failure)) => {
                self.start_failed(service, cx, failure, ended.cancelled)
            }
            (Operation::Stop | Operation::ForceStop | Operation::Switch(_), Ok(_)) => {
                (self.released, self.local.mounted, self.moving) = (true, false, Move::None);
            }
            (Operation::Stop | Operation::ForceStop, Err(failure)) => {
                self.incomplete = true;
                service.retry_later(cx.now);
                service.keeps_failing(cx.now, &failure.why);
            }
            (Operation::Switch(to), Err(failure)) => self.switch_failed(service, cx, to, &failure),
            (Operation::ExplainQuorum, result) => {
                self.refusal = result.err().map(|failure| failure.why)
            }
            (Operation::Examine, result) => {
                self.incomplete = matches!(result, Ok(Output::Interrupted(true)))
            }
            _ => {}
        }
    }

    fn job_ended(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        job: StoreJob,
        result: JobResult,
    ) {
        match (job, result) {
            (StoreJob::SyncMode(peer), result) => {
                self.rejoins.synced(service, cx.now, peer, result)
            }
            (StoreJob::ReadFailedNodes, Ok(Output::FailedNodes(failed))) => {
                self.failed_nodes = Some(failed)
            }
            (StoreJob::AskStandby(_), result) => self.target_checked(service, result),
            (StoreJob::WriteFailedNodes(_), result) => self.failed_nodes_written(service, result),
            _ => {}
        }
    }

    fn request(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        client: ClientId,
        request: &AgentRequest,
    ) -> Result<(), String> {
        if !matches!(request, AgentRequest::FencePeer { .. }) {
            return Err(format!(
                "{} uses DRBD quorum: run `failover switch`, `failover takeover` or `failover \
                 maintenance`",
                service.name
            ));
        }
        let why = "DRBD quorum does not fence peers; set `fencing dont-care`".into();
        cx.host.respond(
            client,
            AgentResponse::FencePeer {
                status: NOT_FENCED,
                why,
            },
        );
        Ok(())
    }

    fn is_settled(&self) -> bool {
        self.settled && matches!(self.moving, Move::None)
    }

    fn objection(&self, _: &Service, peer: &str, cause: CauseKind) -> Option<String> {
        if cause == CauseKind::Stuck && self.peer_in_doubt {
            return Some("its quorum vote is not yet sure to count".into());
        }
        self.failed_nodes
            .as_ref()?
            .get(peer)
            .filter(|_| cause.avoids_failed_nodes())
            .cloned()
    }

    fn switch_over(&mut self, service: &mut Service, cx: &mut Context<'_>, to: &str, cause: Cause) {
        if cause.kind == CauseKind::Stuck {
            return self.check_target(service, cx, to, cause);
        }
        if cause.kind != CauseKind::Container {
            return self.begin_switch(service, cx, to.to_owned(), cause);
        }
        self.add_failed_node(service, cx, cx.me().to_owned(), &cause.text);
        self.moving = Move::Recording(to.to_owned(), cause);
    }

    fn yield_to(&mut self, service: &mut Service, cx: &mut Context<'_>, _: &str, _: Cause) {
        self.yield_until = cx.now + service.automatic().grace + YIELD_TIME;
    }

    fn clear_failed_nodes(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if let Some(failed) = self
            .failed_nodes
            .as_mut()
            .filter(|failed| !failed.is_empty())
        {
            failed.clear();
            service.submit(cx, StoreJob::WriteFailedNodes(FailedNodes::new()));
        }
    }

    fn drain(&mut self, service: &mut Service, cx: &mut Context<'_>, reason: StopReason) -> bool {
        match reason {
            _ if !self.has_data || service.is_evicted() => true,
            _ if !service.is_idle() => false,
            StopReason::Shutdown => self.shut_down(service, cx),
            _ => {
                self.hand_over(service, cx);
                true
            }
        }
    }

    fn reload(&mut self, setup: &EngineSetup) -> bool {
        let EngineSetup::Quorum(new) = setup else {
            return false;
        };
        self.setup.synchronous = new.synchronous;
        true
    }

    fn needs_local_state(&self, service: &Service, now: Duration) -> bool {
        let standby = self.seen.served && !self.seen.left && self.local.command.is_none();
        let quiet = (self.settled || standby) && !service.schedule.has_changed();
        self.has_data && (!quiet || now >= self.inspect_at)
    }
}

impl QuorumEngine {
    /// With quorum, only an eviction demotes a mounted store. That counts even while the local state
    /// cannot be read.
    fn follow_demotion(&mut self, service: &Service, primary: bool, quorum: bool) {
        if self.seen.primary && self.seen.quorum && !primary && quorum && !service.is_evicting() {
            (self.local.mounted, self.local.claimed) = (false, false);
        }
    }
}

/// Returns whether the store is in manual mode.
fn follow_mode(service: &mut Service, cx: &Context<'_>) -> bool {
    let disarmed = cx.node.modes.disarmed.as_ref();
    service.set_disarmed(disarmed);
    service.status.decides = disarmed.is_none_or(|disarmed| disarmed.mode != Mode::Ignore);
    !service.status.decides
}
