//! Polls the state machine, and carries out its actions.

use std::time::Duration;

use ha_arbiter::quorum::{Action, Observation, WaitReason};
use ha_failover::agent::AgentState;
use ha_failover::disarmed::Disarmed;
use ha_failover::facts::Drbd;

use super::state::{QuorumEngine, config, given_up, set_reset};
use crate::host::{Failure, FailureKind, Operation};
use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

impl QuorumEngine {
    pub(super) fn decide(&mut self, service: &mut Service, cx: &mut Context<'_>, drbd: &Drbd) {
        let config = config(service);
        // It can write nothing, so the node needs no reset once the containers are silent.
        if !self.seen.primary
            && self.local.mounted
            && cx.now + config.stop * 3 / 4 >= self.machine.until(&config)
        {
            return service.evict(cx, "DRBD has demoted it, and it has not stopped yet");
        }
        if let Some(command) = &self.local.command {
            service.status.set_state(
                AgentState::Busy,
                format!("`failover {command}` is in progress"),
            );
            self.machine.refused(cx.now, &config);
            self.unexamined = true;
            return self.guard_only(service, cx.now);
        }
        if service.is_idle()
            && std::mem::take(&mut self.unexamined)
            && self.seen.primary
            && self.seen.quorum
        {
            service.begin(cx, Operation::Examine, None);
        }
        if service.is_stopping()
            || matches!(
                service.operation(),
                Some(Operation::Switch(_) | Operation::Examine)
            )
        {
            if self.seen.primary && !self.seen.quorum {
                service.interrupt(cx);
            }
            return self.guard_only(service, cx.now);
        }
        // The containers were silenced, but this node may keep the store after all.
        if service.is_idle() && std::mem::take(&mut service.silenced) {
            (self.incomplete, self.seen.whole) = (true, false);
        }
        let action = self.poll(service, cx.now, self.seen);
        if action != Action::LetGo && given_up(drbd) {
            service.bring_up(cx);
        }
        // A delayed start must not promote on the strength of a vote that no longer counts.
        if service.is_starting() && !self.seen.primary && self.seen.uncounted {
            service.interrupt(cx);
        }
        self.settled = action == Action::Rest(WaitReason::Serves);
        service.status.why = None;
        match action {
            Action::LetGo => self.step_down(service, cx, drbd),
            Action::Take => self.take(service, cx),
            Action::Rest(why) => self.report_wait(service, cx, why, drbd),
        }
        self.advance_move(service, cx);
    }

    /// Keeps only the deadlines up to date, while something else changes the service. The node is
    /// reset if it lacks quorum for too long, and not because that work is slow.
    pub(super) fn guard_only(&mut self, service: &mut Service, now: Duration) {
        self.poll(
            service,
            now,
            Observation {
                whole: true,
                left: self.local.mounted,
                ..self.seen
            },
        );
    }

    fn poll(&mut self, service: &mut Service, now: Duration, seen: Observation) -> Action {
        let config = config(service);
        let action = self.machine.poll(now, &config, &seen);
        if let Some(at) = self.machine.next_poll(now, &config, &seen) {
            service.schedule.wake_at(now, at);
        }
        // A start promotes by itself, perhaps before the next reading.
        let starting = service.is_starting() || action == Action::Take;
        let exposed = seen.primary || self.local.mounted || starting;
        set_reset(service, exposed.then(|| self.machine.until(&config)));
        // With a weak quorum, no peer can be promoted while all are connected.
        let connected = |drbd: &Drbd| drbd.connected() && !drbd.lacks_quorum();
        let has_time = seen.quorum
            || (self.weak_quorum.is_some() && service.drbd.as_deref().is_some_and(connected));
        if action == Action::LetGo && (seen.served || !has_time) {
            service.deadlines.silence = Some(Duration::ZERO);
        }
        action
    }

    fn take(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if service.may_start(cx.now)
            && (self.seen.primary || self.may_promote(service, cx))
            && cx.take_start_slot(&service.name)
        {
            self.incomplete = true;
            let reason = service
                .failover_reason()
                .map(|lost| format!("{lost}; it has no quorum, and was not fenced"))
                // A switchover starts the store by itself.
                .or_else(|| {
                    Some(format!(
                        "{} has stepped down, and was not fenced",
                        service.former.as_ref()?
                    ))
                });
            service.begin(
                cx,
                Operation::Start {
                    epoch: None,
                    routine: reason.is_none(),
                    requested: false,
                    from: service.former.clone(),
                },
                reason,
            );
        } else if !self.seen.primary && !service.is_starting() {
            service.clear_deadlines();
        }
    }

    /// If not, reports why.
    fn may_promote(&mut self, service: &mut Service, cx: &mut Context<'_>) -> bool {
        if let Some(line) = service.flap_guard.line(cx.now) {
            service.status.set_state(AgentState::Blocked, line);
            return false;
        }
        // The last active node restarts its own service even while disarmed.
        let is_failover = self.setup.last_active.as_deref() != Some(cx.me());
        let status = &service.status;
        let why_not = if self.rejoins.is_waiting(cx.now) {
            Some("checking whether the rejoined peers are disarmed".to_owned())
        } else if !is_failover {
            (cx.now < self.yield_until).then(|| "leaving the store to a peer".to_owned())
        } else {
            status
                .unprotected
                .clone()
                .or_else(|| status.disarmed.as_ref().map(Disarmed::line))
        };
        if let Some(why) = service.unavailable(cx).or(why_not) {
            service.report_not_ready(&why);
            return false;
        }
        // A failover that crashes this node before its claim leaves the epoch unchanged.
        !is_failover
            || service.count_failover(cx, &format!("{} {}", self.setup.boot_id, self.local.epoch))
    }

    pub(super) fn start_failed(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        failure: Failure,
        cancelled: bool,
    ) {
        let config = config(service);
        service.keeps_failing(cx.now, &failure.why);
        match failure.kind {
            FailureKind::NotPromoted => self.machine.promotion_refused(cx.now, &config),
            _ => self.machine.refused(cx.now, &config),
        }
        if cancelled
            || matches!(
                failure.kind,
                FailureKind::NotPromoted | FailureKind::NotBegun
            )
        {
            self.refusal = Some(failure.why);
        } else {
            service.start_failed(cx.now, failure.why);
            service.step_down(cx, "the start failed", false, None);
        }
    }

    fn step_down(&self, service: &mut Service, cx: &mut Context<'_>, drbd: &Drbd) {
        let why = if let Some(problem) = &self.weak_quorum {
            problem.clone()
        } else if service.primary {
            let lost = drbd.peers.iter().filter(|(_, peer)| !peer.connected());
            let lost: Vec<_> = lost.map(|(name, _)| name.as_str()).collect();
            format!("no quorum without {}", lost.join(", "))
        } else {
            "DRBD demoted this node because a peer has newer data".to_owned()
        };
        service.step_down(cx, &why, true, Some(why.clone()));
    }
}
