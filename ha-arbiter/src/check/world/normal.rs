//! Reduces a state to a normal form, so that equivalent states are equal and the search is finite.

use super::*;

impl<const N: usize> World<N> {
    /// Makes equivalent states equal: resets epochs and tickets, reduces revisions and leases to
    /// "latest or not", and caps the age of timestamps.
    pub(super) fn normalize(&mut self, bounds: &Bounds) {
        let World { arbiter, hosts, .. } = self;
        let (latest_revision, lease) = (arbiter.revision, arbiter.lease);
        let revision =
            |revision: &mut Revision| *revision = Revision(u64::from(*revision == latest_revision));
        let token = |token: &mut Lease| *token = Lease(u64::from(Some(*token) == lease));
        let record = |record: &mut Record| record.epoch = 0;
        let exact = is_rule_broken(Broken::AnyRevision) || is_rule_broken(Broken::AnyTicket);
        let seen = |seen: &mut VersionedRecord| {
            revision(&mut seen.revision);
            record(&mut seen.record);
        };
        let request = |request: &mut Request| match request {
            Request::Observe => {}
            Request::Renew(lease) => token(lease),
            Request::Acquire(swap)
            | Request::Release(swap)
            | Request::MarkOutdated(swap)
            | Request::MarkCurrent(swap) => {
                revision(&mut swap.expect);
                record(&mut swap.record);
                if swap.expect == Revision::NONE && !exact {
                    // The engine will refuse this stale swap, so its content does not matter.
                    swap.record.current = Nodes::NONE;
                    swap.record.owner = node(0);
                }
            }
        };
        let mail = |mail: &mut Message| match mail {
            Message::ToEngine(asked) => request(asked),
            Message::FromEngine(asked, answer) => {
                request(asked);
                match answer {
                    Answer::Seen(Some(now)) => seen(now),
                    Answer::Acquired(now, lease) => {
                        seen(now);
                        token(lease);
                    }
                    _ => {}
                }
            }
        };
        for host in hosts {
            host.agent_message.iter_mut().for_each(mail);
            host.abandoned_message.iter_mut().for_each(mail);
            host.handler_call
                .iter_mut()
                .for_each(|call| mail(&mut call.message));
            let worthless = match host.abandoned_message {
                Some(Message::ToEngine(
                    Request::Acquire(swap)
                    | Request::Release(swap)
                    | Request::MarkOutdated(swap)
                    | Request::MarkCurrent(swap),
                )) => swap.expect == Revision::NONE && !is_rule_broken(Broken::AnyRevision),
                Some(Message::ToEngine(_)) => true,
                _ => false,
            };
            if worthless {
                host.abandoned_message = None;
            }
            let agent = &mut host.agent;
            agent.last_record.iter_mut().for_each(seen);
            agent.lease.iter_mut().for_each(token);
            if let Some(seen) = agent.last_record.filter(|_| !exact) {
                // A swap that is based on a stale record fails, and the agent then reads the record
                // again. So most of a stale record does not matter.
                let old = seen.revision == Revision::NONE;
                if old && !host.primary && agent.lease.is_none() {
                    agent.last_record = None;
                } else if let Some(seen) = agent.last_record.as_mut().filter(|_| old) {
                    seen.record.current = seen.record.current.among(Nodes::only(agent.me));
                }
            }
            if let Some(seen) = agent
                .last_record
                .as_mut()
                .filter(|seen| seen.record.owner == agent.me)
            {
                seen.held = true;
            }
            // Each poll sets `leaves_network` and `outdated_peers` again, so they are reset here to
            // keep them from distinguishing states.
            agent.set_leaves_network(false);
            agent.outdated_peers = Nodes::NONE;
            let lapsed = NOW - CLIENT_LEASE;
            let is_relied_on = bounds.client_lease_node_mask.count_ones() == 2;
            let clamp = |time: Duration, matters| if matters { time.max(lapsed) } else { lapsed };
            host.engine_confirmed_renewal_at =
                clamp(host.engine_confirmed_renewal_at, is_relied_on);
            agent.last_peer_contact_at =
                clamp(agent.last_peer_contact_at, is_relied_on && !host.serving);
            agent.peer_silence.take_if(|_| host.serving);
            if let Some(silence) = &mut agent.peer_silence {
                (silence.revision, silence.since) = (Revision::NONE, clamp(silence.since, true));
            }
            agent.lease_expired_revision = None;
            revision(&mut agent.fencing_evidence_revision);
            if agent.fenced_nodes == Nodes::NONE {
                agent.fencing_evidence_revision = Revision::NONE;
            }
            // Reset the fields that postpone a renewal. With `Bounds::allows_agent_delays`, an
            // event sets `has_unused_response` in any state, so no history is lost.
            (
                agent.has_unused_response,
                agent.last_response_at,
                agent.renewal_postponed,
            ) = (false, LONG_AGO, false);
            agent.tickets_issued = 0;
            agent.connection_losses_at_last_poll = 0;
            (agent.record_read_at, agent.lease_expired_since) = (NOW, LONG_AGO);
            if let Some(asked) = &mut agent.pending_request {
                asked.ticket = Ticket(0);
                request(&mut asked.request);
                if !bounds.bounded_clocks {
                    asked.sent_at = NOW;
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
            if agent.lease.is_none() && !host.primary {
                (agent.confirmed_renewal_at, agent.implied_renewal_at) =
                    (one_lease_ago, one_lease_ago);
            }
            if host.serving {
                agent.takeover_wait_started_at = one_lease_ago;
            }
            if agent.implied_renewal_at > agent.confirmed_renewal_at {
                agent.confirmed_renewal_at = one_lease_ago;
            } else {
                agent.implied_renewal_at = one_lease_ago;
            }
            if let Some(asked) = &mut agent.pending_request {
                let counts = matches!(asked.request, Request::Acquire(_) | Request::Renew(_));
                asked.sent_at = if counts {
                    asked.sent_at.max(one_lease_ago)
                } else {
                    NOW
                };
            }
        }
        arbiter.revision = Revision(1);
        arbiter.lease.iter_mut().for_each(|lease| *lease = Lease(1));
        arbiter.record.iter_mut().for_each(record);
    }
}
