//! Answers DRBD's fence-peer handler, by recording the lost peer as outdated (rule 1 of
//! `ha-arbiter`).
//!
//! DRBD resumes I/O when the handler answers `OUTDATED`, and this node then acknowledges writes
//! that the peer lacks. That answer is therefore given only after etcd has confirmed that the peer
//! is no longer current. Otherwise the peer could take over and lose those writes. Every failure is
//! answered with `NOT_FENCED`, which leaves I/O suspended.

use std::net::IpAddr;
use std::time::Duration;

use ha_arbiter::etcd::Event;
use ha_arbiter::{Helper, Node, Step};
use ha_failover::agent::AgentResponse;
use ha_failover::exit::fence_peer::{NOT_FENCED, OUTDATED};

use super::lost_peer::{OutdatingDecision, WAIT_FOR_FENCE_HANDLER};
use super::state::{EtcdEngine, FenceHandlerCall};
use crate::host::ClientId;
use crate::supervisor::node::{Context, EtcdRequester};
use crate::supervisor::service::Service;

/// How long a call of DRBD's fence-peer handler may keep sending requests to etcd. DRBD suspends
/// all writes while its handler runs.
const FENCE_HANDLER_TIMEOUT: Duration = Duration::from_secs(8);

impl EtcdEngine {
    pub(super) fn begin_fence_handler_call(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        client: ClientId,
        peer_address: Option<IpAddr>,
    ) {
        let Some(lost_peer) = self.identify_lost_peer(service, peer_address) else {
            return refuse_fence_handler_call(cx, client, "DRBD did not identify the peer".into());
        };
        let me = self.setup.me;
        let local_replica_is_usable = self.drbd_view.clean.contains(me)
            && cx
                .host
                .announced(&service.name)
                .is_none_or(|events| events.disks_usable);
        match Helper::new(me, lost_peer, local_replica_is_usable) {
            Ok((helper, step)) => {
                let handler_call = FenceHandlerCall {
                    helper,
                    pending_first_step: Some(step),
                    lost_peer,
                    deadline: cx.now + FENCE_HANDLER_TIMEOUT,
                    peer_is_outdated: false,
                };
                if service.is_primary {
                    self.note_lost_peer(service, cx);
                }
                self.fence_handler_calls.insert(client, handler_call);
                self.start_waiting_fence_handlers(service, cx);
            }
            Err(why) => refuse_fence_handler_call(cx, client, why.to_string()),
        }
    }

    /// Starts or refuses the calls of DRBD's fence-peer handler that wait for the decision whether
    /// the lost peer may be recorded as outdated.
    pub(super) fn start_waiting_fence_handlers(&mut self, service: &Service, cx: &mut Context<'_>) {
        let waiting_calls = self
            .fence_handler_calls
            .iter()
            .filter_map(|(client, handler_call)| Some((*client, handler_call.pending_first_step?)));
        for (client, step) in waiting_calls.collect::<Vec<_>>() {
            let outdating_decision = self.decide_whether_to_outdate_peer(service, cx);
            if outdating_decision == OutdatingDecision::Undecided {
                return;
            }
            match (self.fence_handler_calls.remove(&client), outdating_decision) {
                (_, OutdatingDecision::Refused(why)) => refuse_fence_handler_call(cx, client, why),
                (Some(handler_call), _) => {
                    let handler_call = FenceHandlerCall {
                        pending_first_step: None,
                        ..handler_call
                    };
                    self.perform_fence_handler_step(
                        service,
                        cx,
                        (client, handler_call),
                        step,
                        None,
                    );
                }
                _ => {}
            }
        }
    }

    pub(super) fn continue_fence_handler_call(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        client: ClientId,
        event: &Event<EtcdRequester>,
    ) {
        if let Some(state_machine) = &mut self.state_machine {
            state_machine.handled(&event.request, event.answer);
        }
        if let Some(handler_call) = self.fence_handler_calls.remove(&client) {
            let next_step = handler_call
                .helper
                .handle_response(&event.request, event.answer);
            self.perform_fence_handler_step(
                service,
                cx,
                (client, handler_call),
                next_step,
                event.error.as_ref(),
            );
            self.answer_fence_handlers(cx);
        }
    }

    fn perform_fence_handler_step(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        (client, mut handler_call): (ClientId, FenceHandlerCall),
        step: Step,
        error: Option<&ha_arbiter::Error>,
    ) {
        match step {
            Step::Ask(_) if cx.now > handler_call.deadline => {
                return refuse_fence_handler_call(
                    cx,
                    client,
                    "etcd did not respond in time".into(),
                );
            }
            Step::Ask(request) => {
                self.ask_etcd(service, cx, EtcdRequester::FenceHandler(client), request)
            }
            Step::Outdated => handler_call.peer_is_outdated = true,
            Step::Unfenced(why) => {
                let error_suffix = error.map_or(String::new(), |e| format!(" ({e})"));
                return refuse_fence_handler_call(
                    cx,
                    client,
                    format!("{}{error_suffix}", why.meaning()),
                );
            }
        }
        self.fence_handler_calls.insert(client, handler_call);
    }

    /// Answers `OUTDATED`, which lets DRBD resume I/O, to each call of the fence-peer handler whose
    /// peer is recorded as outdated. The answer is held back until the record's new revision is
    /// saved in the state directory, or `revision_save_deadline` has passed.
    pub(super) fn answer_fence_handlers(&mut self, cx: &mut Context<'_>) {
        self.fence_handler_calls.retain(|client, handler_call| {
            let may_answer_outdated =
                handler_call.peer_is_outdated && cx.now >= self.revision_save_deadline;
            if may_answer_outdated {
                self.may_outdate_peer_at = cx.now + WAIT_FOR_FENCE_HANDLER;
                let lost_peer_name = self
                    .setup
                    .members
                    .name(handler_call.lost_peer)
                    .unwrap_or_default();
                let why = format!("{lost_peer_name} is recorded as outdated");
                cx.host.respond(
                    *client,
                    AgentResponse::FencePeer {
                        status: OUTDATED,
                        why,
                    },
                );
            }
            !may_answer_outdated
        });
    }

    /// Finds the lost peer by its address. With a single peer, DRBD passes no address.
    fn identify_lost_peer(&self, service: &Service, address: Option<IpAddr>) -> Option<Node> {
        let peer_name = match &service.peers[..] {
            [only_peer] => only_peer,
            _ => {
                service
                    .resource
                    .nodes
                    .iter()
                    .find(|(_, node)| Some(node.address) == address)?
                    .0
            }
        };
        self.setup.members.node(peer_name)
    }
}

fn refuse_fence_handler_call(cx: &mut Context<'_>, client: ClientId, why: String) {
    cx.host.respond(
        client,
        AgentResponse::FencePeer {
            status: NOT_FENCED,
            why,
        },
    );
}
