//! Asks peers that reconnect whether the cluster was disarmed or armed in the meantime.
//!
//! A node that was away may have missed `failover disarm`, and would then take over against the
//! operator's will. A promotion therefore waits for the answer of each newly connected peer, for at
//! most [`FIRST_MODE_ANSWER_TIMEOUT`].

use std::collections::BTreeMap;
use std::time::Duration;

use ha_failover::facts::Drbd;

use crate::host::{JobResult, StoreJob};
use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

/// How long a promotion waits for the first answer of a peer that has reconnected.
const FIRST_MODE_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause before a failed query is repeated. The peer's sshd may start later than its DRBD.
const QUERY_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The query about the disarmed mode for each connected peer that has an ssh address.
#[derive(Default)]
pub(super) struct DisarmedModeQueries(BTreeMap<String, DisarmedModeQuery>);

struct DisarmedModeQuery {
    blocks_promotion_until: Duration,
    next_query_at: Duration,
}

impl DisarmedModeQueries {
    pub(super) fn query_connected_peers(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        drbd: &Drbd,
    ) {
        self.0.retain(|peer, _| drbd.connected_to(peer));
        let has_ssh = |peer: &String| {
            service
                .resource
                .nodes
                .get(peer)
                .is_some_and(|node| node.ssh.is_some())
        };
        for peer in service
            .peers
            .iter()
            .filter(|peer| drbd.connected_to(peer) && has_ssh(peer))
        {
            let query = self.0.entry(peer.clone()).or_insert(DisarmedModeQuery {
                blocks_promotion_until: cx.now + FIRST_MODE_ANSWER_TIMEOUT,
                next_query_at: cx.now,
            });
            if cx.now >= query.next_query_at {
                query.next_query_at = Duration::MAX;
                service.submit(cx, StoreJob::SyncMode(peer.clone()));
            }
        }
    }

    pub(super) fn query_ended(
        &mut self,
        service: &mut Service,
        now: Duration,
        peer: String,
        result: JobResult,
    ) {
        service.schedule.invalidate_readings();
        let Some(query) = self.0.get_mut(&peer) else {
            return;
        };
        query.blocks_promotion_until = Duration::ZERO;
        if let Err(failure) = result {
            query.next_query_at = now + QUERY_RETRY_DELAY;
            let why = failure.why;
            tracing::warn!(resource = %service.name, "{peer} did not report whether automatic failover is disarmed: {why}");
        }
    }

    pub(super) fn blocks_promotion(&self, now: Duration) -> bool {
        self.0
            .values()
            .any(|query| now < query.blocks_promotion_until)
    }
}
