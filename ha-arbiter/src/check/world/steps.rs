//! The steps of the state machines, and their requests to the engine.

use super::*;

impl<const N: usize> World<N> {
    pub(super) fn ask_engine(&mut self, request: Request) -> Answer {
        let mut request = request;
        if is_rule_broken(Broken::AnyRevision)
            && let Request::Acquire(swap)
            | Request::Release(swap)
            | Request::MarkOutdated(swap)
            | Request::MarkCurrent(swap) = &mut request
        {
            swap.expect = self.arbiter.revision;
        }
        if let (Request::Renew(_), true) = (request, is_rule_broken(Broken::KeepAliveAlone)) {
            return Answer::Renewed;
        }
        request.put_to(&mut self.arbiter).0
    }

    pub(super) fn poll_agent(&mut self, bounds: &Bounds, me: Node, response_arrives: bool) {
        let mut view = self.drbd_view(me);
        let clean = view.clean;
        let host = self.host_mut(me);
        if let Some(before) = host.clean_nodes_before_record_read.take() {
            view.clean = before;
        }
        let waits_since = host.agent.takeover_wait_started_at;
        host.agent.set_leaves_network(bounds.has_client_lease(me));
        if bounds.allows_clean_shutdowns && host.serving {
            let lost = host.agent.config.nodes.without(me).but(view.connected);
            let is_wrong = is_rule_broken(Broken::LostIsOutdated);
            host.agent
                .set_outdated(if is_wrong { lost } else { host.outdated_peers });
        }
        let mut action = host.agent.poll(NOW, &view);
        if is_rule_broken(Broken::WaitNotBegunAgain) && waits_since > LONG_AGO {
            host.agent.takeover_wait_started_at = waits_since;
        }
        host.lost_connection_since_poll = false;
        if is_rule_broken(Broken::LookedBeforeRead)
            && !matches!(action, Action::Ask(_, Request::Observe))
        {
            host.clean_nodes_at_last_poll = clean;
        }
        if is_rule_broken(Broken::ResumedForTheLostOnly) {
            let lost = host.io_suspended_for_peers;
            action = host.rewrite_outdate_request(action, |current| current.but(lost));
        }
        if bounds.old_release_node_index == Some(me.place()) {
            action = host.convert_to_old_release_action(action);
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
            Action::ResumeIo if is_rule_broken(Broken::NeverResumed) => {}
            Action::Promote | Action::Serve | Action::ResumeIo => {
                host.started_action = Some(action)
            }
            Action::Ask(ticket, request) => {
                let mail = host.agent_message.take();
                host.abandon_message(mail);
                let is_delayed = match request {
                    Request::MarkCurrent(_) => true,
                    Request::Renew(_) => is_rule_broken(Broken::CountedFromAnswer),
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
                        let is_seen = match answer {
                            Answer::Renewed => !is_rule_broken(Broken::RenewalUnseen),
                            _ => matches!(answer, Answer::Acquired(..)),
                        };
                        if is_seen {
                            *engine_confirmed_renewal_at = NOW;
                        }
                        if response_arrives {
                            let before = agent.peer_silence;
                            agent.handle_response(NOW, ticket, answer);
                            if is_rule_broken(Broken::SilenceNotReadAgain) {
                                agent.peer_silence = before;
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
                        if is_rule_broken(Broken::OwnDiskNotRecorded)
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
            self.arbiter.revision,
            self.host(peer).engine_confirmed_renewal_at,
            CLIENT_LEASE,
        );
        self.host_mut(me).agent.report_silence(Some(silence));
    }

    pub(super) fn step_down(&mut self, me: Node) {
        let host = self.host_mut(me);
        (host.primary, host.serving) = (false, false);
        host.io_suspended_for_peers = Nodes::NONE;
        host.abort_handler_call();
    }

    pub(super) fn finish_action(&mut self, bounds: &Bounds, me: Node) {
        let primary_in_reach = self
            .reachable_nodes(me)
            .iter()
            .any(|node| self.host(node).primary);
        let host = self.host_mut(me);
        let in_time = host.agent.until() > NOW;
        match host.started_action.take() {
            Some(Action::Promote)
                if !primary_in_reach && host.disk == Disk::UpToDate && in_time => {}
            Some(Action::Serve) => {
                host.serving = host.primary && in_time;
                return;
            }
            Some(Action::ResumeIo) => {
                host.io_suspended_for_peers = Nodes::NONE;
                return;
            }
            _ => return,
        }
        host.serving = is_rule_broken(Broken::ServedUnconfirmed);
        // DRBD calls the fence-peer handler for every disconnected peer that it does not know to be
        // outdated.
        let others = host.agent.config.nodes.without(me);
        let unknown = others.but(host.connected).but(host.outdated_peers);
        if !bounds.bounded_clocks {
            host.primary = true;
            host.io_suspended_for_peers = unknown;
            return;
        }
        // The promotion succeeds only if the fence-peer handler records each peer in `unknown` as
        // outdated.
        for lost in unknown.iter() {
            let Ok((helper, _)) = Helper::new(me, lost, true) else {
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
        self.host_mut(me).primary = true;
    }

    /// Runs the fence-peer handler from `step` until it sends a swap or exits.
    pub(super) fn continue_fence_handler(
        &mut self,
        me: Node,
        lost: Node,
        step: Result<(Helper, Step), ()>,
    ) {
        let Ok((helper, mut step)) = step else { return };
        // The model answers the handler's read of the record at once, because a delayed read has
        // the same effect as a later call of the handler.
        while let Step::Ask(Request::Observe) = step {
            let answer = self.ask_engine(Request::Observe);
            step = helper.handle_response(&Request::Observe, answer);
        }
        let same = |swap: &Swap| {
            self.arbiter.record.map(|record| record.current) == Some(swap.record.current)
        };
        if matches!(step, Step::Ask(Request::MarkOutdated(swap)) if is_rule_broken(Broken::SameSetNotWritten) && same(&swap))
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
                    lost_peer: lost,
                    message,
                    peer_reconnected,
                });
            }
            Step::Outdated => {
                host.handler_call = None;
                host.io_suspended_for_peers = host.io_suspended_for_peers.without(lost);
                if !host.connected.contains(lost) {
                    host.outdated_peers = host.outdated_peers.with(lost);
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
        if is_rule_broken(Broken::CountedFromAnswer) && answer == Answer::Renewed {
            host.agent_message = Some(Message::FromEngine(request, answer));
            return;
        }
        host.agent_message = None;
        if !response_arrives {
            host.abandon_message(Some(Message::FromEngine(request, answer)));
            return;
        }
        let Some(asked) = host.agent.pending_request else {
            return;
        };
        host.agent.handle_response(NOW, asked.ticket, answer);
        if is_rule_broken(Broken::ResumedForTheLostOnly)
            && matches!(request, Request::MarkOutdated(_))
        {
            host.agent.just_written_current_nodes =
                matches!(answer, Answer::Seen(_)).then(|| Nodes::only(me));
        }
    }

    pub(super) fn deliver_abandoned_message(&mut self, me: Node, mail: Message) {
        let back = match mail {
            Message::ToEngine(request) => {
                Some(Message::FromEngine(request, self.ask_engine(request)))
            }
            Message::FromEngine(..) => None,
        };
        let host = self.host_mut(me);
        host.abandoned_message = back.filter(|_| is_rule_broken(Broken::AnyTicket));
        if let (Message::FromEngine(_, answer), Some(asked)) = (mail, host.agent.pending_request) {
            let mail = host.agent_message.take();
            host.abandon_message(mail);
            host.agent.handle_response(NOW, asked.ticket, answer);
        }
    }
}
