//! The interface between a store and its engine, which arbitrates by etcd or by DRBD quorum.
//!
//! Every move must get its target from [`Engine::choose_target`]. That method accepts only a peer
//! whose replica is up to date, because any other peer may lack acknowledged writes.

use std::time::Duration;

use ha_arbiter::Revision;
use ha_arbiter::etcd::Event;
use ha_failover::agent::AgentRequest;

use super::node::{Context, EtcdRequester};
use super::service::{Cause, CauseKind, EndedOperation, Service};
use crate::host::{ClientId, EngineSetup, JobResult, StopReason, StoreJob, StoreReading};

pub(super) trait Engine {
    /// Decides whether the store starts, keeps running or steps down, from a reading of DRBD that
    /// began `reading_age` ago.
    fn reconcile(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        reading: &StoreReading,
        reading_age: Duration,
    );

    /// Keeps an active store running, or steps down, while DRBD cannot be read.
    fn reconcile_without_reading(&mut self, service: &mut Service, cx: &mut Context<'_>);

    /// The store calls this method instead of [`Engine::reconcile`] while the DRBD resource is not
    /// configured in the kernel.
    fn reconcile_while_drbd_down(&mut self, service: &mut Service, cx: &mut Context<'_>);

    /// Runs at the end of each step, to update the deadlines and the status and to inform the
    /// peers.
    fn finish_step(&mut self, service: &mut Service, cx: &mut Context<'_>);

    fn operation_ended(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        ended_operation: EndedOperation,
    );

    fn job_ended(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        job: StoreJob,
        result: JobResult,
    );

    /// Handles a request from the agent's socket. On `Ok` the engine answers the client, now or
    /// later. On `Err` the caller sends the error.
    fn handle_request(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        client: ClientId,
        request: &AgentRequest,
    ) -> Result<(), String>;

    /// Whether the store is fully started here, can write, and is not about to move.
    fn is_running_steadily(&self) -> bool;

    /// Why a move for `cause` must not go to `peer`, or `None` if the engine has no objection.
    fn objection_to_target(
        &self,
        service: &Service,
        peer: &str,
        cause: CauseKind,
    ) -> Option<String>;

    /// Begins a switchover to the peer `to`. If the switchover fails, the engine calls
    /// [`Service::switchover_failed`].
    fn switch_over(&mut self, service: &mut Service, cx: &mut Context<'_>, to: &str, cause: Cause);

    /// Prepares to leave the store to the peer `to`, while the caller stops the store by force.
    fn yield_to(&mut self, service: &mut Service, cx: &mut Context<'_>, to: &str, cause: Cause);

    /// Forgets on which nodes containers have exhausted their restarts.
    fn clear_failed_nodes(&mut self, service: &mut Service, cx: &mut Context<'_>);

    /// Moves the store away because the agent stops. Each step calls this method until it returns
    /// `true`.
    fn drain(&mut self, service: &mut Service, cx: &mut Context<'_>, reason: StopReason) -> bool;

    /// Applies the engine's changed settings. Returns `false` if the change needs a restart of the
    /// agent.
    fn apply_changed_setup(&mut self, setup: &EngineSetup) -> bool;

    /// Whether the next reading must include the store's ledger, mount and lock.
    fn needs_local_state(&self, _service: &Service, _now: Duration) -> bool {
        false
    }

    /// The index of the store's etcd session, or `None` with DRBD quorum.
    fn etcd_session(&self) -> Option<usize> {
        None
    }

    fn handle_etcd_event(
        &mut self,
        _service: &mut Service,
        _cx: &mut Context<'_>,
        _event: Event<EtcdRequester>,
    ) {
    }

    /// Reports that `peer` was confirmed off after the store had read its record at `revision`.
    /// Without a revision, the confirmation is no evidence.
    fn peer_fenced(&mut self, _service: &mut Service, _peer: &str, _revision: Option<Revision>) {}

    /// Whether an agent with the same placement runs on `peer`; `None` if this engine cannot tell.
    fn peer_agent_runs(&self, _service: &Service, _cx: &Context<'_>, _peer: &str) -> Option<bool> {
        None
    }

    /// Chooses the target of a move: `requested_target`, or the most preferred peer that can take
    /// over.
    fn choose_target(
        &self,
        service: &Service,
        requested_target: Option<&str>,
        cause: CauseKind,
    ) -> Result<String, String> {
        if let Some(requested_target) =
            requested_target.filter(|target| !service.peers.iter().any(|peer| peer == target))
        {
            return Err(format!(
                "{requested_target} is not a peer with a replica of {}",
                service.name
            ));
        }
        let mut reasons_peers_cannot_take_over = Vec::new();
        for peer in service
            .peers
            .iter()
            .filter(|peer| requested_target.is_none_or(|target| target == *peer))
        {
            let outdated_replica_objection = || {
                (!service.status.current.contains(peer))
                    .then(|| "its replica is not up to date".to_owned())
            };
            let stalled_writes_objection = || {
                service
                    .stalling_peer
                    .as_ref()
                    .is_some_and(|(stalling_peer, _)| stalling_peer == peer)
                    .then(|| "it does not acknowledge writes".to_owned())
            };
            match self
                .objection_to_target(service, peer, cause)
                .or_else(outdated_replica_objection)
                .or_else(stalled_writes_objection)
            {
                None => return Ok(peer.clone()),
                Some(why) => reasons_peers_cannot_take_over.push(format!("{peer}: {why}")),
            }
        }
        Err(format!(
            "no peer can take over ({})",
            reasons_peers_cannot_take_over.join("; ")
        ))
    }
}
