//! The etcd engine: drives [`ha_arbiter::Agent`] for one store.

mod actions;
mod client_lease;
mod deadlines;
mod failed_peer;
mod fence_handler;
mod fencing;
mod lost_peer;
mod members;
pub(super) mod notes;
mod premises;
mod readiness;
mod record;
mod state;
mod switchover;
mod view;

use std::time::Duration;

use ha_arbiter::etcd::Event;
use ha_arbiter::{Nodes, Revision};
use ha_failover::agent::{AgentRequest, AgentResponse, AgentState};
use ha_failover::facts::Drbd;
use tracing::{info, warn};

use super::engine::Engine;
use super::node::{Asker, Context};
use super::service::{Cause, CauseKind, Ended, Service};
use crate::host::{
    ClientId, EngineSetup, FailureKind, JobResult, Operation, StopReason, StoreJob, StoreReading,
};
pub(super) use state::EtcdEngine;
use state::{Evidence, Phase, Switchover, Urgency};

impl Engine for EtcdEngine {
    fn reconcile(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        reading: &StoreReading,
        age: Duration,
    ) {
        let drbd = &*reading.drbd;
        self.read_notes(service, cx);
        self.follow_deletion(service);
        self.follow_kernel(cx.now, drbd, age);
        self.check_premises(service, cx, drbd);
        premises::follow_disk(service, cx, drbd);
        if service.is_idle() {
            self.follow_service(service, cx);
        }
        let serving = self.phase != Phase::Stopped;
        self.view = view::view(
            drbd,
            &self.setup.members,
            self.setup.me,
            serving,
            reading.counts.losses,
        );
        self.restrict_view(service, drbd);
        self.outdated = self.outdated_peers(drbd, cx.now);
        self.follow_loss(service, cx);
        let here = service.primary
            && !service.is_evicting()
            && (self.phase == Phase::Running || self.machine.is_none());
        service.set_active_node(
            cx.now,
            if here {
                Some(cx.me())
            } else {
                drbd.primary_peer()
            },
        );
        if service.is_evicting() && service.primary {
            return self.stay_evicted(service, cx);
        }
        if self.in_manual_mode() && service.is_idle() {
            return self.stay_manual(service, cx);
        }
        // The record is gone, but the refused connection shows that the peer has taken over. No write here was acknowledged
        // since the link failed.
        if self.machine.is_none() && self.is_isolated && drbd.given_up() {
            return service.step_down(cx, "the peer has taken over", true, None);
        }
        // A damaged owner ends each connection at once, and each would restart its wait for the peer's lease.
        let lease = self
            .seen()
            .filter(|seen| seen.record.owner == self.setup.me)
            .map(|seen| seen.record.lease);
        let awaits_lease = !service.primary
            && (service.up_failed_at.zip(lease)).is_some_and(|(at, lease)| cx.now < at + 2 * lease);
        // DRBD gives a connection up when both ends were Primary.
        if drbd.given_up()
            && !awaits_lease
            && self.urgency == Urgency::None
            && !self.resuming
            && !(service.primary && drbd.fails_all_io())
        {
            service.bring_up(cx);
        }
        if self.machine.is_none() {
            if let Some(local) = &reading.local {
                self.claimed = local.claimed && local.command.is_none();
            }
            self.find_record(service, cx, drbd);
        } else {
            self.advance_switchover(service, cx);
            self.leave_without_etcd(service, cx);
            self.remind_sync_source(service, cx, drbd);
        }
        if !service.primary && self.must_stand_aside(service, cx) {
            self.observe(service, cx);
        } else {
            self.stands_aside = false;
            self.believe_owner();
            self.decide(service, cx);
        }
        if !self.view.primaries.is_empty() {
            self.evidence = None;
        }
        if self.phase == Phase::Failed && !service.escalated {
            service.step_down(cx, "the start failed", drbd.cannot_write(), None);
        }
    }

    fn reconcile_without_reading(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.read_notes(service, cx);
        self.follow_deletion(service);
        if cx
            .host
            .announced(&service.name)
            .is_some_and(|events| events.disk_lost && events.current_peers > 0)
        {
            service.mark_disk(cx, true);
        }
        if service.is_evicting() && service.primary {
            return self.stay_evicted(service, cx);
        }
        if self.machine.is_none() {
            return self.observe(service, cx);
        }
        #[cfg(test)]
        if crate::sim::regression::Regression::RenewalNeedsReading.is_active() {
            return;
        }
        self.decide_without_reading(service, cx);
    }

    fn reconcile_down(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.read_notes(service, cx);
        self.view = ha_arbiter::Drbd::default();
        self.follow_deletion(service);
        if service.is_idle() {
            self.follow_service(service, cx);
        }
        service.report_down(cx, self.in_manual_mode());
        self.observe(service, cx);
    }

    fn report(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.set_deadlines(service, cx.now);
        self.release_handlers(service, cx);
        self.answer_handlers(cx);
        self.announce(service, cx);
        self.recover_failed_peer(service, cx);
        let status = &mut service.status;
        status.engine_warning = cx
            .node
            .etcd_capacity
            .get(&self.setup.session)
            .cloned()
            .flatten();
        status.decides = self.machine.is_some() || (status.decides && self.entering_manual);
        let machine = self
            .machine
            .as_ref()
            .filter(|_| self.phase != Phase::Stopped);
        status.lease_left_s = machine.map(|m| m.until().saturating_sub(cx.now).as_secs());
        status.fencing_failed = service
            .peers
            .iter()
            .find_map(|peer| cx.node.fencing.failure(peer))
            .cloned();
    }

    fn operation_ended(&mut self, service: &mut Service, cx: &mut Context<'_>, ended: Ended) {
        match (ended.operation, ended.result) {
            (Operation::Promote, Ok(_)) => info!(resource = %service.name, "promoted to Primary"),
            (Operation::Promote, Err(_)) => service.retry_later(cx.now),
            (Operation::Start { .. }, Ok(_)) => {
                (self.phase, self.peer_fault, self.evidence) = (Phase::Running, None, None)
            }
            (Operation::Start { .. }, Err(failure)) => {
                service.keeps_failing(cx.now, &failure.why);
                if failure.kind == FailureKind::NotBegun {
                    self.phase = Phase::Stopped;
                    return service.retry_later(cx.now);
                }
                self.phase = Phase::Failed;
                if !ended.cancelled {
                    service.start_failed(cx.now, failure.why);
                }
            }
            (Operation::Stop | Operation::ForceStop, Ok(_)) => self.stopped(service),
            (Operation::Stop | Operation::ForceStop, Err(failure)) => {
                service.retry_later(cx.now);
                if self.urgency == Urgency::ByDeadline {
                    service.retry_soon(cx.now);
                }
                if service.is_evicting() {
                    return;
                }
                if self.urgency != Urgency::None {
                    self.urgency = Urgency::Now;
                    service.keeps_failing(cx.now, &failure.why);
                } else if self.moving_to().is_some() {
                    self.switchover_not_stopped(service, cx, &failure);
                } else {
                    service.keeps_failing(cx.now, &failure.why);
                    // What cannot be stopped is started again, as soon as that is allowed.
                    if service.flap_guard.why(cx.now).is_none() && !service.escalated {
                        self.reset(service);
                    }
                }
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
        let resource = &service.name;
        match (job, result) {
            (StoreJob::ResumeIo, result) => {
                match result {
                    Ok(_) => {
                        info!(%resource, "I/O resumed: the disconnected peer is recorded as outdated")
                    }
                    Err(failure) => warn!(%resource, "cannot resume I/O: {}", failure.why),
                }
                self.resuming = false;
                service.schedule.invalidate();
            }
            (StoreJob::ReportResyncEnd, Err(failure)) => {
                warn!(%resource, "cannot report the end of the resync again: {}", failure.why);
            }
            (StoreJob::CheckStateDir, result) => {
                self.state_dir.checked(cx.now, result);
                service.schedule.wake();
            }
            (StoreJob::Preflight, result) => {
                self.preflight.checked(cx.now, result);
                service.schedule.wake();
            }
            (StoreJob::ReadFenceSetup, result) => self.fence_setup_read(service, cx.now, result),
            (StoreJob::Save(file), result) => {
                self.saved(service, file, result);
                self.answer_handlers(cx);
            }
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
        match request {
            AgentRequest::FencePeer { peer, .. } => self.begin_handler(service, cx, client, *peer),
            AgentRequest::Switch { to, .. } => {
                let id = self.request_switchover(service, cx, to.clone())?;
                cx.host.respond(client, AgentResponse::Switch { id });
            }
            _ => {
                if let AgentRequest::Takeover {
                    attest: Some(text), ..
                } = request
                {
                    self.attested(service, text);
                }
                cx.host.respond(client, AgentResponse::Done {});
            }
        }
        Ok(())
    }

    fn is_settled(&self) -> bool {
        self.phase == Phase::Running
            && self.view.primary
            && !self.view.frozen
            && !self.is_isolated
            && self.urgency == Urgency::None
            && !self.is_switching()
    }

    fn objection(&self, service: &Service, peer: &str, cause: CauseKind) -> Option<String> {
        let Some(member) = self.notes.nodes.get(peer) else {
            return Some("failover-agent is not running there".into());
        };
        if Some(&member.placement) != service.status.placement.as_ref() {
            return Some("its placement differs".into());
        }
        let no_network = match cause {
            CauseKind::Network => match &member.networks_up {
                Some(theirs) => !self.networks.is_bettered_by(theirs, &service.networks),
                None => member.network_up != Some(true),
            },
            CauseKind::Failback | CauseKind::Disk | CauseKind::Container => {
                member.network_up == Some(false) && self.network_up
            }
            _ => false,
        };
        if no_network {
            return Some("its client network is not known to work".into());
        }
        let failed = self
            .notes
            .unwell
            .get(peer)
            .filter(|_| cause.avoids_failed_nodes());
        let obstacle = member
            .obstacle
            .as_ref()
            .filter(|_| cause != CauseKind::Requested);
        member.why_not.as_ref().or(obstacle).or(failed).cloned()
    }

    fn switch_over(&mut self, service: &mut Service, cx: &mut Context<'_>, to: &str, cause: Cause) {
        if cause.kind == CauseKind::Container {
            let mut failed = self.notes.unwell.clone();
            failed.insert(cx.me().to_owned(), cause.text.clone());
            self.write_failed_nodes(service, cx, &failed);
        }
        self.queue_switchover(service, cx, Some(to.to_owned()), cause);
    }

    fn yield_to(&mut self, _: &mut Service, cx: &mut Context<'_>, to: &str, cause: Cause) {
        self.own_fault.get_or_insert_with(|| cause.reason(cx.me()));
        let reachable = |to: &_| self.view.clean.contains(*to) && !self.view.frozen;
        if let (None, Some(to)) = (
            self.moving_to(),
            self.setup.members.node(to).filter(reachable),
        ) {
            self.switchover = Switchover::moving(to, cause, cx.now);
        }
    }

    fn clear_failed_nodes(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.state_dir.expire();
        if !self.notes.unwell.is_empty() {
            self.write_failed_nodes(service, cx, &Default::default());
        }
    }

    fn drain(&mut self, service: &mut Service, cx: &mut Context<'_>, reason: StopReason) -> bool {
        if !std::mem::replace(&mut self.draining, true) {
            if self.phase == Phase::Stopped || self.machine.is_none() || service.is_evicting() {
                return true;
            }
            info!(resource = %service.name, "failover-agent is stopping: switching over");
            self.queue_switchover(
                service,
                cx,
                None,
                Cause::new(CauseKind::Requested, "failover-agent is stopping"),
            );
        }
        // An isolated store steps down first. Without the peer and etcd, there is no start to wait for then.
        if self.is_isolated && !service.is_evicted() {
            return false;
        }
        if self.phase == Phase::Stopped
            && !service.primary
            && service.status.engine.is_some()
            && self.view.connected.is_empty()
        {
            return true;
        }
        // After an aborted switchover no peer can take over before this node is back.
        let stranded = reason == StopReason::Shutdown && self.is_owner();
        let stays = (self.phase != Phase::Stopped || stranded)
            && !service.is_stopping()
            && !self.is_switching();
        let is_peer = |node: &String| node != cx.me();
        stays
            || match reason {
                StopReason::Shutdown => service.status.served_by.iter().any(is_peer),
                // If the start fails there, this node takes the store back.
                _ => service.status.serving.iter().any(is_peer),
            }
    }

    fn reload(&mut self, setup: &EngineSetup) -> bool {
        let EngineSetup::Etcd(new) = setup else {
            return false;
        };
        let compatible = new.session == self.setup.session && new.members == self.setup.members;
        if compatible {
            self.machine_outdated |= new.config.grace != self.setup.config.grace;
            (self.setup.config, self.setup.fence) = (new.config.clone(), new.fence);
            self.notes_version = 0;
        }
        compatible
    }

    fn needs_local_state(&self, _: &Service, _: Duration) -> bool {
        self.machine.is_none() && !self.in_manual_mode()
    }

    fn session(&self) -> Option<usize> {
        Some(self.setup.session)
    }

    fn etcd_event(&mut self, service: &mut Service, cx: &mut Context<'_>, event: Event<Asker>) {
        match event.tag {
            Asker::ModeChange(_) => service.schedule.wake(),
            Asker::FenceHandler(client) => {
                self.save_known(service, cx, event.answer);
                self.continue_handler(service, cx, client, &event);
            }
            _ => {
                self.read_notes(service, cx);
                self.save_known(service, cx, event.answer);
                self.take_answer(service, cx, &event);
            }
        }
    }

    fn peer_fenced(&mut self, service: &mut Service, peer: &str, revision: Revision) {
        if let Some(node) = self.setup.members.node(peer).filter(|_| !service.primary) {
            self.proved_off(node, revision, Evidence::Fenced);
        }
        self.note_fenced(service, peer);
    }

    fn peer_runs(&self, service: &Service, cx: &Context<'_>, peer: &str) -> Option<bool> {
        let heard = cx.node.sessions.get(&self.setup.session)?.heard(peer);
        let placement = self.notes.nodes.get(peer).map(|it| &it.placement);
        let is_recent = |at| cx.now < at + 2 * self.timing.renew;
        Some(heard.is_some_and(is_recent) && placement == service.status.placement.as_ref())
    }
}

impl EtcdEngine {
    /// Without a record the lease cannot be renewed, so it must not stay in force during an operation.
    fn follow_deletion(&mut self, service: &mut Service) {
        if self.no_record
            && self.machine.is_some()
            && (service.is_idle() || self.urgency == Urgency::None)
        {
            warn!(resource = %service.name, "the record in etcd was deleted");
            self.forget_record(service);
        }
    }

    /// Takes from the view what DRBD alone cannot vouch for.
    fn restrict_view(&mut self, service: &Service, drbd: &Drbd) {
        let (me, current) = (self.setup.me, self.seen().map(|seen| seen.record.current));
        let is_listed = current.is_none_or(|current| current.contains(me));
        let view = &mut self.view;
        // The record then keeps the standby from taking over with writes missing.
        let is_alone = view.primary && self.loses_writes && view.clean.contains(me);
        if is_alone {
            view.clean = Nodes::only(me);
        }
        if !view.primary && service.disk_marker.is_set {
            view.clean = view.clean.without(me);
        }
        // Rule 9 needs more than the states of the disks.
        if !view.primary && !is_listed && view.clean.contains(me) && !drbd.has_all_writes() {
            let in_sync = service.peers.iter().filter(|peer| drbd.in_sync_with(peer));
            let in_sync: Nodes = in_sync
                .filter_map(|peer| self.setup.members.node(peer))
                .collect();
            view.clean = view.clean.among(in_sync.with(me));
        }
        // Only a node that is recorded as up to date can start or resume writes. Any other Primary that would have to do
        // so steps down, which leaves the store to a peer with the data.
        let lacks_replica = current.is_some_and(|current| !current.among(view.clean).contains(me));
        if view.primary && lacks_replica && (view.frozen || !view.serving) {
            view.clean = Nodes::NONE;
        }
    }

    /// The machine rests: it would outdate the peer, or step down in a way that has already failed.
    fn stay_evicted(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        (self.queued, self.switchover) = (None, Switchover::None);
        self.stands_aside = service.is_evicted();
        if self.stands_aside {
            cx.session(self.setup.session).vacate(&service.name);
        }
        self.observe(service, cx);
        service.clean_up(cx, self.own_fault.clone());
    }

    /// Catches up with what has happened to the service outside this agent's operations.
    fn follow_service(&mut self, service: &mut Service, cx: &Context<'_>) {
        if !service.primary {
            service.end_eviction();
        }
        match (self.phase, service.primary) {
            (Phase::Running, true) => service.flap_guard.serves(),
            (_, true) if self.machine.is_none() => service.flap_guard.serves(),
            (Phase::Stopped, true) if service.flap_guard.why(cx.now).is_some() => {
                self.phase = Phase::Failed
            }
            (Phase::Running, false) => {
                warn!(resource = %service.name, "became Secondary unexpectedly");
                self.stopped(service);
            }
            (Phase::Failed, false) => self.stopped(service),
            (Phase::Stopped, false) if self.machine_outdated && !self.view.primaries.is_empty() => {
                self.reset(service)
            }
            _ => {}
        }
    }

    /// Whether this Secondary must not become active. If so, reports why.
    fn must_stand_aside(&mut self, service: &mut Service, cx: &mut Context<'_>) -> bool {
        if self.moving_to().is_some() || service.operation() == Some(&Operation::Promote) {
            return false;
        }
        if service.operation() == Some(&Operation::Up) {
            service
                .status
                .set_state(AgentState::Configuring, "bringing DRBD up");
            return true;
        }
        if let Some(line) = service.flap_guard.line(cx.now) {
            service.status.set_state(AgentState::Blocked, line);
            self.hand_back(service, cx);
        } else if let Some(why) = self.why_not(service, cx) {
            service.report_not_ready(&why);
        } else {
            return false;
        }
        cx.session(self.setup.session).vacate(&service.name);
        self.stands_aside = self.phase == Phase::Stopped && self.moving_to().is_none();
        true
    }
}
