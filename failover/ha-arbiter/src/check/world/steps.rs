//! Runs single steps of the agent and the fence-peer handler, and delivers their requests to the
//! engine.

use super::*;

impl<const N: usize> World<N> {
    pub(super) fn ask_engine(&mut self, request: Request) -> Answer {
        let mut request = request;
        if is_rule_broken(BrokenRule::RevisionNotCompared)
            && let Request::Acquire(swap)
            | Request::Release(swap)
            | Request::MarkOutdated(swap)
            | Request::MarkCurrent(swap) = &mut request
        {
            swap.expect = self.engine.revision;
        }
        if let (Request::Renew(_), true) = (
            request,
            is_rule_broken(BrokenRule::RenewalWithoutHolderCheck),
        ) {
            return Answer::Renewed;
        }
        request.put_to(&mut self.engine).0
    }

    pub(super) fn poll_agent(&mut self, bounds: &Bounds, me: Node, response_arrives: bool) {
        let mut drbd_state = self.drbd_view(me);
        let actual_clean_nodes = drbd_state.clean;
        let host = self.host_mut(me);
        if let Some(stale_clean_nodes) = host.clean_nodes_before_record_read.take() {
            drbd_state.clean = stale_clean_nodes;
        }
        let previous_wait_started_at = host.agent.takeover_wait_started_at;
        host.agent.set_leaves_network(bounds.has_client_lease(me));
        if bounds.allows_clean_shutdowns && host.is_serving {
            let disconnected_peers = host
                .agent
                .config
                .nodes
                .without(me)
                .but(drbd_state.connected);
            let counts_disconnected_as_outdated =
                is_rule_broken(BrokenRule::LostPeerCountsAsOutdated);
            host.agent.set_outdated(if counts_disconnected_as_outdated {
                disconnected_peers
            } else {
                host.outdated_peers
            });
        }
        let mut action = host.agent.poll(NOW, &drbd_state);
        if is_rule_broken(BrokenRule::TakeoverWaitNotRestarted)
            && previous_wait_started_at > LONG_AGO
        {
            host.agent.takeover_wait_started_at = previous_wait_started_at;
        }
        host.lost_connection_since_poll = false;
        if is_rule_broken(BrokenRule::DrbdReadBeforeRecord)
            && !matches!(action, Action::Ask(_, Request::Observe))
        {
            host.clean_nodes_at_last_poll = actual_clean_nodes;
        }
        if is_rule_broken(BrokenRule::OnlyLostPeersOutdated) {
            let lost_peers = host.io_suspended_for_peers;
            action =
                host.rewrite_outdate_request(action, |current_nodes| current_nodes.but(lost_peers));
        }
        self.start_action(bounds, me, action, response_arrives);
    }

    pub(super) fn start_action(
        &mut self,
        bounds: &Bounds,
        me: Node,
        action: Action,
        response_arrives: bool,
    ) {
        let host = self.host_mut(me);
        match action {
            Action::Wait(_) => {}
            Action::LetGo(_) => self.step_down(me),
            Action::ResumeIo if is_rule_broken(BrokenRule::IoNeverResumed) => {}
            Action::Promote | Action::Serve | Action::ResumeIo => {
                host.started_action = Some(action)
            }
            Action::Ask(ticket, request) => {
                let message = host.agent_message.take();
                host.abandon_message(message);
                let is_delayed = match request {
                    Request::MarkCurrent(_) => true,
                    Request::Renew(_) => is_rule_broken(BrokenRule::LeaseCountedFromResponse),
                    _ => false,
                };
                match request {
                    // The model answers a read of the record at once. That loses no history,
                    // because a late response has the same effect as a request that is sent later.
                    Request::Observe => {
                        let answer = self.ask_engine(request);
                        let host = self.host_mut(me);
                        host.agent.handle_response(NOW, ticket, answer);
                        host.inject_bugs_after_record_read();
                    }
                    // The request is answered at once. A slow response would only make an owner
                    // stop earlier, and a new owner wait longer.
                    _ if bounds.bounded_clocks && !is_delayed => {
                        let answer = self.ask_engine(request);
                        let Host {
                            agent,
                            engine_confirmed_renewal_at,
                            ..
                        } = self.host_mut(me);
                        let is_renewal_visible_to_peers = match answer {
                            Answer::Renewed => !is_rule_broken(BrokenRule::RenewalInvisibleToPeers),
                            _ => matches!(answer, Answer::Acquired(..)),
                        };
                        if is_renewal_visible_to_peers {
                            *engine_confirmed_renewal_at = NOW;
                        }
                        if response_arrives {
                            let previous_peer_silence = agent.peer_silence;
                            agent.handle_response(NOW, ticket, answer);
                            if is_rule_broken(BrokenRule::PeerRenewalNotReadAgain) {
                                agent.peer_silence = previous_peer_silence;
                            }
                        } else {
                            agent.pending_request = None;
                            agent.abandon_request(&request);
                        }
                    }
                    Request::Renew(_) if !bounds.bounded_clocks => {
                        let answer = self.ask_engine(request);
                        self.host_mut(me).agent.handle_response(NOW, ticket, answer);
                    }
                    Request::MarkOutdated(swap)
                        if is_rule_broken(BrokenRule::OwnDiskFailureNotRecorded)
                            && !swap.record.current.contains(me) => {}
                    _ => host.agent_message = Some(Message::ToEngine(request)),
                }
            }
        }
    }

    /// Reports the peer's last renewal to the agent, with its exact time. A real read sees the
    /// renewal later, which only lengthens the wait.
    pub(super) fn report_peer_last_renewal(&mut self, me: Node, peer: Node) {
        let silence = Silence::new(
            self.engine.revision,
            self.host(peer).engine_confirmed_renewal_at,
            CLIENT_LEASE,
        );
        self.host_mut(me).agent.report_silence(Some(silence));
    }

    pub(super) fn step_down(&mut self, me: Node) {
        let host = self.host_mut(me);
        (host.is_primary, host.is_serving) = (false, false);
        host.io_suspended_for_peers = Nodes::NONE;
        host.abort_handler_call();
    }

    pub(super) fn finish_action(&mut self, bounds: &Bounds, me: Node) {
        let is_primary_reachable = self
            .reachable_nodes(me)
            .iter()
            .any(|node| self.host(node).is_primary);
        let host = self.host_mut(me);
        let is_lease_valid = host.agent.until() > NOW;
        match host.started_action.take() {
            Some(Action::Promote)
                if !is_primary_reachable && host.disk == Disk::UpToDate && is_lease_valid => {}
            Some(Action::Serve) => {
                host.is_serving = host.is_primary && is_lease_valid;
                return;
            }
            Some(Action::ResumeIo) => {
                host.io_suspended_for_peers = Nodes::NONE;
                return;
            }
            _ => return,
        }
        host.is_serving = is_rule_broken(BrokenRule::ServesWithoutConfirmingRecord);
        // DRBD calls the fence-peer handler for every disconnected peer that it does not know to be
        // outdated.
        let peers = host.agent.config.nodes.without(me);
        let peers_to_fence = peers.but(host.connected_peers).but(host.outdated_peers);
        if !bounds.bounded_clocks {
            host.is_primary = true;
            host.io_suspended_for_peers = peers_to_fence;
            return;
        }
        // The promotion succeeds only if the fence-peer handler records each peer in
        // `peers_to_fence` as outdated.
        for lost_peer in peers_to_fence.iter() {
            let Ok((helper, _)) = Helper::new(me, lost_peer, true) else {
                return;
            };
            let Step::Ask(request) =
                helper.handle_response(&Request::Observe, self.ask_engine(Request::Observe))
            else {
                return;
            };
            let answer = self.ask_engine(request);
            self.host_mut(me).agent.handled(&request, answer);
            if helper.handle_response(&request, answer) != Step::Outdated {
                return;
            }
        }
        self.host_mut(me).is_primary = true;
    }

    /// Runs the fence-peer handler from `step` until it sends a swap or exits.
    pub(super) fn continue_fence_handler(
        &mut self,
        me: Node,
        lost_peer: Node,
        step: Result<(Helper, Step), ()>,
    ) {
        let Ok((helper, mut step)) = step else { return };
        // The model answers the handler's read of the record at once, because a delayed read has
        // the same effect as a later call of the handler.
        while let Step::Ask(Request::Observe) = step {
            let answer = self.ask_engine(Request::Observe);
            step = helper.handle_response(&Request::Observe, answer);
        }
        let keeps_current_nodes = |swap: &Swap| {
            self.engine.record.map(|record| record.current) == Some(swap.record.current)
        };
        if matches!(step, Step::Ask(Request::MarkOutdated(swap)) if is_rule_broken(BrokenRule::UnchangedRecordNotWritten) && keeps_current_nodes(&swap))
        {
            step = Step::Outdated;
        }
        let host = self.host_mut(me);
        match step {
            Step::Ask(request) => {
                let peer_reconnected = host.handler_call.is_some_and(|call| call.peer_reconnected);
                let message = Message::ToEngine(request);
                host.handler_call = Some(HandlerCall {
                    helper,
                    lost_peer,
                    message,
                    peer_reconnected,
                });
            }
            Step::Outdated => {
                host.handler_call = None;
                host.io_suspended_for_peers = host.io_suspended_for_peers.without(lost_peer);
                if !host.connected_peers.contains(lost_peer) {
                    host.outdated_peers = host.outdated_peers.with(lost_peer);
                }
            }
            Step::Unfenced(_) => host.handler_call = None,
        }
    }

    /// Delivers the agent's request to the engine. The response arrives at once or never, because a
    /// later response is equivalent to a later request.
    pub(super) fn deliver_request(&mut self, me: Node, request: Request, response_arrives: bool) {
        let answer = self.ask_engine(request);
        let host = self.host_mut(me);
        if is_rule_broken(BrokenRule::LeaseCountedFromResponse) && answer == Answer::Renewed {
            host.agent_message = Some(Message::FromEngine(request, answer));
            return;
        }
        host.agent_message = None;
        if !response_arrives {
            host.abandon_message(Some(Message::FromEngine(request, answer)));
            return;
        }
        let Some(pending_request) = host.agent.pending_request else {
            return;
        };
        host.agent
            .handle_response(NOW, pending_request.ticket, answer);
        if is_rule_broken(BrokenRule::OnlyLostPeersOutdated)
            && matches!(request, Request::MarkOutdated(_))
        {
            host.agent.just_written_current_nodes =
                matches!(answer, Answer::Seen(_)).then(|| Nodes::only(me));
        }
    }

    pub(super) fn deliver_abandoned_message(&mut self, me: Node, message: Message) {
        let response = match message {
            Message::ToEngine(request) => {
                Some(Message::FromEngine(request, self.ask_engine(request)))
            }
            Message::FromEngine(..) => None,
        };
        let host = self.host_mut(me);
        host.abandoned_message = response.filter(|_| is_rule_broken(BrokenRule::TicketNotCompared));
        if let (Message::FromEngine(_, answer), Some(pending_request)) =
            (message, host.agent.pending_request)
        {
            let awaited_message = host.agent_message.take();
            host.abandon_message(awaited_message);
            host.agent
                .handle_response(NOW, pending_request.ticket, answer);
        }
    }
}
