//! Rule 10: the promise to be off the network soon after losing both the peer and etcd, and the use of the peer's promise.
//!
//! A node keeps a promise before it publishes it, and until it has read that it is withdrawn. Otherwise its peer could
//! serve beside it.

use std::time::Duration;

use ha_arbiter::{Agent, Answer, Config, Nodes, Request, Silence};
use ha_failover::facts::{Disk, Drbd};

use super::state::{EtcdEngine, Phase};
use crate::supervisor::node::{Asker, Context, TICK};
use crate::supervisor::service::Service;

/// How long before the end of the client lease the containers leave the network.
const MARGIN: Duration = Duration::from_secs(1);

/// After an outage, each node reaches etcd again within this time of the other.
const LONGEST_HEAD_START: Duration = Duration::from_secs(7);

/// When etcd last answered, and how much of a head start its last outage has earned the owner.
#[derive(Default)]
pub(super) struct Reachability {
    answered_at: Option<Duration>,
    head_start_until: Duration,
}

impl Reachability {
    pub(super) fn note_answer(&mut self, now: Duration, timing: &Config) {
        let gap = now.saturating_sub(self.answered_at.replace(now).unwrap_or(now));
        // A slow etcd leaves a short gap before every answer, which must not put off a takeover for ever.
        let is_recent = !self.head_start_until.is_zero()
            && now < self.head_start_until + 2 * LONGEST_HEAD_START;
        let allowance = if is_recent {
            timing.patience
        } else {
            Duration::ZERO
        };
        if gap > timing.renew + allowance + TICK {
            self.head_start_until = (now + gap.min(LONGEST_HEAD_START)).max(self.head_start_until);
        }
    }

    /// Whether etcd has returned so recently that the peer may not have reached it yet, or corrected its notes.
    pub(super) fn has_just_returned(&self, now: Duration) -> bool {
        now < self.head_start_until
    }
}

impl EtcdEngine {
    /// The configured client lease, if this node can keep it without interrupting a healthy service.
    pub(super) fn offered_client_lease(&self, service: &Service) -> Option<Duration> {
        let (length, timing) = (service.automatic().client_lease, &self.timing);
        // The connection alone must renew it while etcd is down.
        let fits = timing.notices_loss? + 2 * TICK + MARGIN <= length
            && length + timing.stop + timing.margin <= timing.lease;
        // That hook takes something off the network that is not in a container.
        let has_hook = service.resource.hooks.deactivate.is_some();
        (fits && service.peers.len() == 1 && !has_hook).then_some(length)
    }

    /// The same, with a warning whenever a configured one ceases to fit.
    pub(super) fn client_lease_to_publish(&mut self, service: &Service) -> Option<Duration> {
        let offered = self.offered_client_lease(service);
        let is_ignored = offered.is_none() && !service.automatic().client_lease.is_zero();
        if !std::mem::replace(&mut self.ignores_client_lease, is_ignored) && is_ignored {
            tracing::warn!(
                resource = %service.name,
                "`client_lease` has no effect: it needs two replicas, no `deactivate` hook, the default `engine_lost`, \
                 3 s more than DRBD's detection time, and 5 s less than `lease`"
            );
        }
        offered
    }

    fn promise_of(&self, node: &str) -> Option<Duration> {
        let millis = self.notes.nodes.get(node)?.client_lease_ms;
        millis.map(Duration::from_millis)
    }

    /// When the containers must leave the network.
    pub(super) fn isolation_deadline(&self, service: &Service) -> Option<Duration> {
        let published = self.promise_of(self.name(self.setup.me));
        let length = self
            .offered_client_lease(service)
            .into_iter()
            .chain(published)
            .min()?;
        Some(self.machine.as_ref()?.renewed() + length.saturating_sub(MARGIN))
    }

    /// Tells the machine what it needs for this rule before a poll.
    pub(super) fn report_client_leases(
        &self,
        machine: &mut Agent,
        service: &Service,
        cx: &mut Context<'_>,
    ) {
        // Killed containers have nothing to wait for, and without an agent nothing would reconnect isolated ones.
        let may_wait = !service.silenced && !self.draining;
        machine.set_leaves_network(may_wait && self.isolation_deadline(service).is_some());
        let session = cx.session(self.setup.session);
        let silence = || {
            let peer = service.peers.first()?;
            let revision = session.read_revision(&service.name)?;
            Some(Silence::new(
                revision,
                session.heard(peer)?,
                self.promise_of(peer)?,
            ))
        };
        let is_wanted = !service.automatic().client_lease.is_zero();
        #[cfg(test)]
        let is_wanted = is_wanted && !crate::sim::regression::Regression::TwoLeases.is_active();
        machine.report_silence(silence().filter(|_| is_wanted));
    }

    /// Only a read after the takeover of the record shows the former owner's last renewal.
    pub(super) fn read_after_takeover(
        &self,
        service: &Service,
        cx: &mut Context<'_>,
        answer: Answer,
    ) {
        let is_promised = |peer: &String| self.promise_of(peer).is_some();
        if matches!(answer, Answer::Acquired(..)) && service.peers.iter().any(is_promised) {
            self.ask(service, cx, Asker::Store(cx.now), Request::Observe);
        }
    }

    /// Whether a disconnected owner gets time to reach etcd, because it may be waiting with its containers running.
    pub(super) fn gives_head_start(&self, service: &Service, now: Duration) -> bool {
        !service.automatic().client_lease.is_zero()
            && self.reachability.has_just_returned(now)
            && self.view.connected.is_empty()
            && self.proved_in != self.seen().map(|seen| seen.revision)
    }

    /// The disconnected peers that DRBD has marked as Outdated, which keeps them from taking over.
    pub(super) fn outdated_peers(&mut self, drbd: &Drbd, now: Duration) -> Nodes {
        let marked: Nodes = (drbd.copies())
            .filter(|(_, it)| !it.connected() && it.all_disks(Disk::Outdated))
            .filter_map(|(name, _)| self.setup.members.node(name))
            .collect();
        if marked != self.marked_outdated.0 {
            self.marked_outdated = (marked, now);
        }
        // Until the record was written for a start, that mark may be from before another owner.
        // A foreign fence-peer handler can also set it, so this node must know that it had none then.
        let counts = self.phase != Phase::Stopped
            && !self.loses_writes
            && self.knew_fence_setup(self.marked_outdated.1);
        #[cfg(test)]
        let counts = counts && !crate::sim::regression::Regression::DepartedPeerIsRival.is_active();
        if counts { marked } else { Nodes::NONE }
    }
}
