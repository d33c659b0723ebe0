//! Reduces a state to a normal form, so that equivalent states are equal and the search is finite.

use super::*;

impl<const N: usize> World<N> {
    /// Removes differences that no rule can detect: the size of numbers, and
    /// the age of old events.
    pub(super) fn normalize(&mut self, bounds: &Bounds) {
        let World { arbiter, hosts, .. } = self;
        let (latest_revision, lease) = (arbiter.revision, arbiter.lease);
        let revision =
            |revision: &mut Revision| *revision = Revision(u64::from(*revision == latest_revision));
        let token = |token: &mut Lease| *token = Lease(u64::from(Some(*token) == lease));
        let record = |record: &mut Record| record.epoch = 0;
        let exact = is_broken(Broken::AnyRevision) || is_broken(Broken::AnyTicket);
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
                )) => swap.expect == Revision::NONE && !is_broken(Broken::AnyRevision),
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
            // Each poll sets these two values again, so they need not distinguish states.
            agent.set_leaves_network(false);
            agent.outdated_peers = Nodes::NONE;
            let lapsed = NOW - CLIENT_LEASE;
            let is_relied_on = bounds.client_lease_nodes.count_ones() == 2;
            let clamp = |time: Duration, matters| if matters { time.max(lapsed) } else { lapsed };
            host.renewal_at = clamp(host.renewal_at, is_relied_on);
            agent.last_peer_contact_at =
                clamp(agent.last_peer_contact_at, is_relied_on && !host.serving);
            agent.peer_silence.take_if(|_| host.serving);
            if let Some(silence) = &mut agent.peer_silence {
                (silence.revision, silence.since) = (Revision::NONE, clamp(silence.since, true));
            }
            agent.vacant_revision = None;
            revision(&mut agent.fenced_revision);
            if agent.fenced_nodes == Nodes::NONE {
                agent.fenced_revision = Revision::NONE;
            }
            // `Bounds::delays` sets `has_unused_response` at any time, so the state need not keep
            // it.
            (
                agent.has_unused_response,
                agent.last_response_at,
                agent.renewal_postponed,
            ) = (false, LONG_AGO, false);
            agent.tickets_issued = 0;
            agent.losses_at_last_poll = 0;
            (agent.record_read_at, agent.vacant_since) = (NOW, LONG_AGO);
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
                    agent.takeover_wait_from,
                ) = (NOW, NOW, LONG_AGO);
                (agent.saw_primary_peer, agent.possibly_current_peers) = (false, Nodes::NONE);
                host.has_new_loss = false;
                continue;
            }
            if !bounds.connection_renews {
                agent.possibly_current_peers = Nodes::NONE;
            }
            let one_lease_ago = NOW - agent.config.lease;
            for time in [
                &mut agent.confirmed_renewal_at,
                &mut agent.implied_renewal_at,
                &mut agent.takeover_wait_from,
            ] {
                *time = (*time).max(one_lease_ago);
            }
            if agent.lease.is_none() && !host.primary {
                (agent.confirmed_renewal_at, agent.implied_renewal_at) =
                    (one_lease_ago, one_lease_ago);
            }
            if host.serving {
                agent.takeover_wait_from = one_lease_ago;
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
