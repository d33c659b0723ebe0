//! Reduces a state to a normal form, so that equivalent states are equal and the search is finite.

use super::*;

impl<const N: usize> World<N> {
    /// Makes equivalent states equal: resets epochs and tickets, reduces revisions and leases to
    /// "latest or not", and caps the age of timestamps.
    pub(super) fn normalize(&mut self, bounds: &Bounds) {
        let World { engine, hosts, .. } = self;
        let (latest_revision, valid_lease) = (engine.revision, engine.lease);
        let normalize_revision =
            |revision: &mut Revision| *revision = Revision(u64::from(*revision == latest_revision));
        let normalize_lease =
            |lease: &mut Lease| *lease = Lease(u64::from(Some(*lease) == valid_lease));
        let reset_epoch = |record: &mut Record| record.epoch = 0;
        let keeps_stale_records = is_rule_broken(BrokenRule::RevisionNotCompared)
            || is_rule_broken(BrokenRule::TicketNotCompared);
        let normalize_record = |stored_record: &mut VersionedRecord| {
            normalize_revision(&mut stored_record.revision);
            reset_epoch(&mut stored_record.record);
        };
        let normalize_request = |request: &mut Request| match request {
            Request::Observe => {}
            Request::Renew(lease) => normalize_lease(lease),
            Request::Acquire(swap)
            | Request::Release(swap)
            | Request::MarkOutdated(swap)
            | Request::MarkCurrent(swap) => {
                normalize_revision(&mut swap.expect);
                reset_epoch(&mut swap.record);
                if swap.expect == Revision::NONE && !keeps_stale_records {
                    // The engine will refuse this stale swap, so its content does not matter.
                    swap.record.current = Nodes::NONE;
                    swap.record.owner = node(0);
                }
            }
        };
        let normalize_message = |message: &mut Message| match message {
            Message::ToEngine(request) => normalize_request(request),
            Message::FromEngine(request, answer) => {
                normalize_request(request);
                match answer {
                    Answer::Seen(Some(new_record)) => normalize_record(new_record),
                    Answer::Acquired(new_record, lease) => {
                        normalize_record(new_record);
                        normalize_lease(lease);
                    }
                    _ => {}
                }
            }
        };
        for host in hosts {
            host.agent_message.iter_mut().for_each(normalize_message);
            host.abandoned_message
                .iter_mut()
                .for_each(normalize_message);
            host.handler_call
                .iter_mut()
                .for_each(|call| normalize_message(&mut call.message));
            let abandoned_message_has_no_effect = match host.abandoned_message {
                Some(Message::ToEngine(
                    Request::Acquire(swap)
                    | Request::Release(swap)
                    | Request::MarkOutdated(swap)
                    | Request::MarkCurrent(swap),
                )) => {
                    swap.expect == Revision::NONE
                        && !is_rule_broken(BrokenRule::RevisionNotCompared)
                }
                Some(Message::ToEngine(_)) => true,
                _ => false,
            };
            if abandoned_message_has_no_effect {
                host.abandoned_message = None;
            }
            let agent = &mut host.agent;
            agent.last_record.iter_mut().for_each(normalize_record);
            agent.lease.iter_mut().for_each(normalize_lease);
            if let Some(last_record) = agent.last_record.filter(|_| !keeps_stale_records) {
                // A swap that is based on a stale record fails, and the agent then reads the record
                // again. So most of a stale record does not matter.
                let is_record_stale = last_record.revision == Revision::NONE;
                if is_record_stale && !host.is_primary && agent.lease.is_none() {
                    agent.last_record = None;
                } else if let Some(last_record) =
                    agent.last_record.as_mut().filter(|_| is_record_stale)
                {
                    last_record.record.current =
                        last_record.record.current.among(Nodes::only(agent.me));
                }
            }
            if let Some(last_record) = agent
                .last_record
                .as_mut()
                .filter(|last_record| last_record.record.owner == agent.me)
            {
                last_record.held = true;
            }
            // Each poll sets `leaves_network` and `outdated_peers` again, so they are reset here to
            // keep them from distinguishing states.
            agent.set_leaves_network(false);
            agent.outdated_peers = Nodes::NONE;
            let one_client_lease_ago = NOW - CLIENT_LEASE;
            let peers_rely_on_client_leases = bounds.client_lease_node_mask.count_ones() == 2;
            let clamp_to_client_lease = |time: Duration, matters| {
                if matters {
                    time.max(one_client_lease_ago)
                } else {
                    one_client_lease_ago
                }
            };
            host.engine_confirmed_renewal_at = clamp_to_client_lease(
                host.engine_confirmed_renewal_at,
                peers_rely_on_client_leases,
            );
            agent.last_peer_contact_at = clamp_to_client_lease(
                agent.last_peer_contact_at,
                peers_rely_on_client_leases && !host.is_serving,
            );
            agent.peer_silence.take_if(|_| host.is_serving);
            if let Some(silence) = &mut agent.peer_silence {
                (silence.revision, silence.since) =
                    (Revision::NONE, clamp_to_client_lease(silence.since, true));
            }
            agent.lease_expired_revision = None;
            normalize_revision(&mut agent.fencing_evidence_revision);
            if agent.fenced_nodes == Nodes::NONE {
                agent.fencing_evidence_revision = Revision::NONE;
            }
            // Reset the fields that postpone a renewal. With `Bounds::allows_agent_delays`, an
            // event sets `has_response_to_act_on` in any state, so no history is lost.
            (
                agent.has_response_to_act_on,
                agent.last_response_at,
                agent.renewal_postponed,
            ) = (false, LONG_AGO, false);
            agent.last_request_ticket = 0;
            agent.connection_losses_at_last_poll = 0;
            (agent.record_read_at, agent.lease_expired_since) = (NOW, LONG_AGO);
            if let Some(pending_request) = &mut agent.pending_request {
                pending_request.ticket = Ticket(0);
                normalize_request(&mut pending_request.request);
                if !bounds.bounded_clocks {
                    pending_request.sent_at = NOW;
                }
            }
            if !bounds.bounded_clocks {
                (
                    agent.confirmed_renewal_at,
                    agent.implied_renewal_at,
                    agent.takeover_wait_started_at,
                ) = (NOW, NOW, LONG_AGO);
                (agent.saw_primary_peer, agent.possibly_current_peers) = (false, Nodes::NONE);
                host.lost_connection_since_poll = false;
                continue;
            }
            if !bounds.connection_renews_lease {
                agent.possibly_current_peers = Nodes::NONE;
            }
            let one_lease_ago = NOW - agent.config.lease;
            for time in [
                &mut agent.confirmed_renewal_at,
                &mut agent.implied_renewal_at,
                &mut agent.takeover_wait_started_at,
            ] {
                *time = (*time).max(one_lease_ago);
            }
            if agent.lease.is_none() && !host.is_primary {
                (agent.confirmed_renewal_at, agent.implied_renewal_at) =
                    (one_lease_ago, one_lease_ago);
            }
            if host.is_serving {
                agent.takeover_wait_started_at = one_lease_ago;
            }
            if agent.implied_renewal_at > agent.confirmed_renewal_at {
                agent.confirmed_renewal_at = one_lease_ago;
            } else {
                agent.implied_renewal_at = one_lease_ago;
            }
            if let Some(pending_request) = &mut agent.pending_request {
                let starts_lease_term = matches!(
                    pending_request.request,
                    Request::Acquire(_) | Request::Renew(_)
                );
                pending_request.sent_at = if starts_lease_term {
                    pending_request.sent_at.max(one_lease_ago)
                } else {
                    NOW
                };
            }
        }
        engine.revision = Revision(1);
        engine.lease.iter_mut().for_each(|lease| *lease = Lease(1));
        engine.record.iter_mut().for_each(reset_epoch);
    }
}
