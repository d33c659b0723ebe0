//! Asks peers that reconnect whether the cluster was disarmed or armed in the meantime.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_failover::facts::Drbd;

use crate::host::{JobResult, StoreJob};
use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

/// How long a failover waits for the first answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The peer's sshd may start later than its DRBD.
const RETRY: Duration = Duration::from_secs(30);

/// The connected peers that can be asked.
#[derive(Default)]
pub(super) struct Rejoins(BTreeMap<String, Query>);

struct Query {
    awaited_until: Duration,
    ask_at: Duration,
}

impl Rejoins {
    pub(super) fn follow(&mut self, service: &Service, cx: &mut Context<'_>, drbd: &Drbd) {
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
            let query = self.0.entry(peer.clone()).or_insert(Query {
                awaited_until: cx.now + TIMEOUT,
                ask_at: cx.now,
            });
            if cx.now >= query.ask_at {
                query.ask_at = Duration::MAX;
                service.submit(cx, StoreJob::SyncMode(peer.clone()));
            }
        }
    }

    pub(super) fn synced(
        &mut self,
        service: &mut Service,
        now: Duration,
        peer: String,
        result: JobResult,
    ) {
        service.schedule.invalidate();
        let Some(query) = self.0.get_mut(&peer) else {
            return;
        };
        query.awaited_until = Duration::ZERO;
        if let Err(failure) = result {
            query.ask_at = now + RETRY;
            let why = failure.why;
            tracing::warn!(resource = %service.name, "{peer} did not report whether automatic failover is disarmed: {why}");
        }
    }

    pub(super) fn is_waiting(&self, now: Duration) -> bool {
        self.0.values().any(|query| now < query.awaited_until)
    }
}
