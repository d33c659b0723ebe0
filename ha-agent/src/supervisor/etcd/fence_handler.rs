//! Answers DRBD's fence-peer handler, by recording the lost peer as outdated (rule 1).

use std::net::IpAddr;
use std::time::Duration;

use ha_arbiter::etcd::Event;
use ha_arbiter::{Helper, Node, Step};
use ha_failover::agent::AgentResponse;
use ha_failover::exit::fence_peer::{NOT_FENCED, OUTDATED};

use super::lost_peer::{HANDLER_TIME, Outdating};
use super::state::{EtcdEngine, Handler};
use crate::host::ClientId;
use crate::supervisor::node::{Asker, Context};
use crate::supervisor::service::Service;

/// DRBD suspends all writes while its handler runs.
const TIMEOUT: Duration = Duration::from_secs(8);

impl EtcdEngine {
    pub(super) fn begin_handler(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        client: ClientId,
        peer: Option<IpAddr>,
    ) {
        let Some(lost) = self.identify(service, peer) else {
            return refuse(cx, client, "DRBD did not identify the peer".into());
        };
        let me = self.setup.me;
        let has_data = self.view.clean.contains(me)
            && cx
                .host
                .announced(&service.name)
                .is_none_or(|a| a.disks_usable);
        match Helper::new(me, lost, has_data) {
            Ok((helper, step)) => {
                let handler = Handler {
                    helper,
                    first: Some(step),
                    lost,
                    deadline: cx.now + TIMEOUT,
                    recorded: false,
                };
                if service.primary {
                    self.note_loss(service, cx);
                }
                self.handlers.insert(client, handler);
                self.release_handlers(service, cx);
            }
            Err(why) => refuse(cx, client, why.to_string()),
        }
    }

    /// Starts or refuses the handlers that wait for the decision whether a peer may be outdated.
    pub(super) fn release_handlers(&mut self, service: &Service, cx: &mut Context<'_>) {
        let waiting = self
            .handlers
            .iter()
            .filter_map(|(client, handler)| Some((*client, handler.first?)));
        for (client, step) in waiting.collect::<Vec<_>>() {
            let outdating = self.outdating(service, cx);
            if outdating == Outdating::Undecided {
                return;
            }
            match (self.handlers.remove(&client), outdating) {
                (_, Outdating::Refused(why)) => refuse(cx, client, why),
                (Some(handler), _) => {
                    let handler = Handler {
                        first: None,
                        ..handler
                    };
                    self.handler_step(service, cx, (client, handler), step, None);
                }
                _ => {}
            }
        }
    }

    pub(super) fn continue_handler(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        client: ClientId,
        event: &Event<Asker>,
    ) {
        if let Some(machine) = &mut self.machine {
            machine.handled(&event.request, event.answer);
        }
        if let Some(handler) = self.handlers.remove(&client) {
            let step = handler.helper.handle_response(&event.request, event.answer);
            self.handler_step(service, cx, (client, handler), step, event.error.as_ref());
            self.answer_handlers(cx);
        }
    }

    fn handler_step(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        (client, mut handler): (ClientId, Handler),
        step: Step,
        error: Option<&ha_arbiter::Error>,
    ) {
        match step {
            Step::Ask(_) if cx.now > handler.deadline => {
                return refuse(cx, client, "etcd did not respond in time".into());
            }
            Step::Ask(request) => self.ask(service, cx, Asker::FenceHandler(client), request),
            Step::Outdated => handler.recorded = true,
            Step::Unfenced(why) => {
                let detail = error.map_or(String::new(), |e| format!(" ({e})"));
                return refuse(cx, client, format!("{}{detail}", why.meaning()));
            }
        }
        self.handlers.insert(client, handler);
    }

    /// Lets I/O resume once the new revision is saved, or the wait for that has expired.
    pub(super) fn answer_handlers(&mut self, cx: &mut Context<'_>) {
        self.handlers.retain(|client, handler| {
            let done = handler.recorded && cx.now >= self.saving_until;
            if done {
                self.thaw_at = cx.now + HANDLER_TIME;
                let peer = self.setup.members.name(handler.lost).unwrap_or_default();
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

    /// DRBD names no peer where it has only one.
    fn identify(&self, service: &Service, address: Option<IpAddr>) -> Option<Node> {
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

fn refuse(cx: &mut Context<'_>, client: ClientId, why: String) {
    cx.host.respond(
        client,
        AgentResponse::FencePeer {
            status: NOT_FENCED,
            why,
        },
    );
}
