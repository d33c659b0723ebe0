//! Answers DRBD's fence-peer handler, by recording the lost peer as outdated (rule 1).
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

/// How long a call of the handler may keep sending requests to etcd. DRBD suspends all writes while
/// its handler runs.
const FENCE_HANDLER_TIMEOUT: Duration = Duration::from_secs(8);

impl EtcdEngine {
    pub(super) fn begin_fence_handler_call(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        client: ClientId,
        peer: Option<IpAddr>,
    ) {
        let Some(lost_peer) = self.identify_lost_peer(service, peer) else {
            return refuse_fence_handler_call(cx, client, "DRBD did not identify the peer".into());
        };
        let me = self.setup.me;
        let has_data = self.view.clean.contains(me)
            && cx
                .host
                .announced(&service.name)
                .is_none_or(|a| a.disks_usable);
        match Helper::new(me, lost_peer, has_data) {
            Ok((helper, step)) => {
                let handler = FenceHandlerCall {
                    helper,
                    pending_first_step: Some(step),
                    lost_peer,
                    deadline: cx.now + FENCE_HANDLER_TIMEOUT,
                    peer_is_outdated: false,
                };
                if service.primary {
                    self.note_lost_peer(service, cx);
                }
                self.fence_handlers.insert(client, handler);
                self.start_waiting_fence_handlers(service, cx);
            }
            Err(why) => refuse_fence_handler_call(cx, client, why.to_string()),
        }
    }

    /// Starts or refuses the calls of DRBD's fence-peer handler that wait for the decision whether
    /// the lost peer may be recorded as outdated.
    pub(super) fn start_waiting_fence_handlers(&mut self, service: &Service, cx: &mut Context<'_>) {
        let waiting = self
            .fence_handlers
            .iter()
            .filter_map(|(client, handler)| Some((*client, handler.pending_first_step?)));
        for (client, step) in waiting.collect::<Vec<_>>() {
            let outdating = self.decide_whether_to_outdate_peer(service, cx);
            if outdating == OutdatingDecision::Undecided {
                return;
            }
            match (self.fence_handlers.remove(&client), outdating) {
                (_, OutdatingDecision::Refused(why)) => refuse_fence_handler_call(cx, client, why),
                (Some(handler), _) => {
                    let handler = FenceHandlerCall {
                        pending_first_step: None,
                        ..handler
                    };
                    self.perform_fence_handler_step(service, cx, (client, handler), step, None);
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
        if let Some(machine) = &mut self.state_machine {
            machine.handled(&event.request, event.answer);
        }
        if let Some(handler) = self.fence_handlers.remove(&client) {
            let step = handler.helper.handle_response(&event.request, event.answer);
            self.perform_fence_handler_step(
                service,
                cx,
                (client, handler),
                step,
                event.error.as_ref(),
            );
            self.answer_fence_handlers(cx);
        }
    }

    fn perform_fence_handler_step(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        (client, mut handler): (ClientId, FenceHandlerCall),
        step: Step,
        error: Option<&ha_arbiter::Error>,
    ) {
        match step {
            Step::Ask(_) if cx.now > handler.deadline => {
                return refuse_fence_handler_call(
                    cx,
                    client,
                    "etcd did not respond in time".into(),
                );
            }
            Step::Ask(request) => {
                self.ask_etcd(service, cx, EtcdRequester::FenceHandler(client), request)
            }
            Step::Outdated => handler.peer_is_outdated = true,
            Step::Unfenced(why) => {
                let detail = error.map_or(String::new(), |e| format!(" ({e})"));
                return refuse_fence_handler_call(cx, client, format!("{}{detail}", why.meaning()));
            }
        }
        self.fence_handlers.insert(client, handler);
    }

    /// Answers `OUTDATED`, which lets DRBD resume I/O, to each call of the fence-peer handler whose
    /// peer is recorded as outdated. The answer is held back until the record's new revision is
    /// saved in the state directory, or `revision_save_deadline` has passed.
    pub(super) fn answer_fence_handlers(&mut self, cx: &mut Context<'_>) {
        self.fence_handlers.retain(|client, handler| {
            let done = handler.peer_is_outdated && cx.now >= self.revision_save_deadline;
            if done {
                self.may_outdate_peer_at = cx.now + WAIT_FOR_FENCE_HANDLER;
                let peer = self
                    .setup
                    .members
                    .name(handler.lost_peer)
                    .unwrap_or_default();
                let why = format!("{peer} is recorded as outdated");
                cx.host.respond(
                    *client,
                    AgentResponse::FencePeer {
                        status: OUTDATED,
                        why,
                    },
                );
            }
            !done
        });
    }

    /// Finds the lost peer by its address. With a single peer, DRBD passes no address.
    fn identify_lost_peer(&self, service: &Service, address: Option<IpAddr>) -> Option<Node> {
        let name = match &service.peers[..] {
            [only] => only,
            _ => {
                service
                    .resource
                    .nodes
                    .iter()
                    .find(|(_, node)| Some(node.address) == address)?
                    .0
            }
        };
        self.setup.members.node(name)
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
