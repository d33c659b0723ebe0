//! Decides when missed heartbeats may reset a DRBD connection, which speeds up a failover.
//!
//! Heartbeats can go missing while the active node is healthy, so a standby disconnects only if
//! such a false alarm would cost no more than a pause. The standby's replica must be in sync with
//! the active node, and the active node must be able to write without it. Otherwise a false alarm
//! could stop a healthy service, or a reconnect could overwrite the only good replica.

use std::net::IpAddr;
use std::time::Duration;

use ha_failover::agent::AgentState;
use ha_failover::facts::Drbd;

use super::Service;
use crate::supervisor::node::Context;

/// The minimum time between two disconnects for missed heartbeats.
const HEARTBEAT_RESET_PAUSE: Duration = Duration::from_secs(60);

/// How long a connected peer's heartbeats may be missing before the status says so.
const REPORT_MISSING_HEARTBEATS_AFTER: Duration = Duration::from_secs(5);

impl Service {
    /// Publishes whether the heartbeats of each connected peer arrive. `agent_runs` tells whether a
    /// peer's agent is running, if that is known.
    pub(in crate::supervisor) fn update_peer_heartbeat_status(
        &mut self,
        cx: &Context<'_>,
        agent_runs: impl Fn(&str) -> Option<bool>,
    ) {
        let uses_heartbeats =
            self.automatic_settings().heartbeat.is_some() && self.resource.has_data(cx.me());
        let mut previously_missing_since = std::mem::take(&mut self.heartbeats_missing_since);
        self.status.heartbeats.clear();
        for peer in self.peers.iter().filter(|_| uses_heartbeats) {
            let heartbeats_arrive = cx.host.hears(self.resource.nodes[peer].address);
            let peer_is_connected = self
                .drbd
                .as_ref()
                .is_some_and(|drbd| drbd.connected_to(peer));
            if heartbeats_arrive == Some(true) {
                self.status.heartbeats.insert(peer.clone(), true);
            } else if peer_is_connected && agent_runs(peer).unwrap_or(heartbeats_arrive.is_some()) {
                let missing_since = previously_missing_since.remove(peer).unwrap_or(cx.now);
                self.heartbeats_missing_since
                    .insert(peer.clone(), missing_since);
                if cx.now >= missing_since + REPORT_MISSING_HEARTBEATS_AFTER {
                    self.status.heartbeats.insert(peer.clone(), false);
                }
            }
        }
    }

    /// Drops the connection to the active peer if `silent_address` is its address, so that DRBD
    /// need not wait for its own timeout. Whether this node takes over is decided as after any lost
    /// connection.
    pub(in crate::supervisor) fn handle_missed_heartbeat(
        &mut self,
        cx: &mut Context<'_>,
        silent_address: IpAddr,
    ) {
        let is_silent_peer = |peer: &String| {
            let node = self.resource.nodes.get(peer);
            node.is_some_and(|node| node.address == silent_address)
        };
        let peer = self.status.served_by.clone().filter(is_silent_peer);
        let Some((peer, heartbeat)) = peer.zip(self.automatic_settings().heartbeat) else {
            return;
        };
        self.downtime
            .note_missed_heartbeat(cx.now.saturating_sub(heartbeat.timeout));
        if self.status.state == AgentState::Standby
            && self.status.engine.is_none()
            // Disconnect only while this node is in sync with the active peer. Otherwise this node
            // may have the only good replica, which the resync after a reconnect would overwrite.
            && self.drbd.as_ref().is_some_and(|drbd| drbd.in_sync_with(&peer))
            // With quorum only the first standby disconnects: all standbys miss the heartbeats, but
            // the active node can spare only one vote.
            && (!self.resource.by_quorum() || self.resource.others(&peer).first() == Some(&cx.me()))
            && self.status.disarmed.is_none()
            && cx.node.why_unavailable().is_none()
            && self.may_start(cx.now)
            && cx.now >= self.next_heartbeat_reset_at
        {
            self.next_heartbeat_reset_at = cx.now + HEARTBEAT_RESET_PAUSE;
            self.reset_connection(cx, &peer, "no heartbeat");
        }
    }

    /// Whether this node is active, and could not go on writing if a standby disconnected.
    pub(in crate::supervisor) fn needs_standby(&self, me: &str) -> bool {
        let can_write_without_standby = |drbd: &Drbd| {
            if self.resource.by_quorum() {
                self.has_spare_vote(drbd, me)
            } else {
                self.status.engine.is_none()
            }
        };
        self.is_primary
            && self.automatic_settings().heartbeat.is_some()
            && !self.drbd.as_deref().is_some_and(can_write_without_standby)
    }

    fn has_spare_vote(&self, drbd: &Drbd, me: &str) -> bool {
        let (nodes, replica_count) = (&self.resource.nodes, self.resource.data_nodes().len());
        let contributes_vote = |node: &String| {
            let peer = drbd.peers.get(node);
            peer.is_some_and(|peer| peer.connected() && (peer.diskless || peer.has_all()))
        };
        let quorum_setting = drbd.quorum.as_ref().map_or("", |quorum| &quorum.needs);
        let quorum_survives_one_node_loss = if replica_count == 2 {
            nodes.len() > replica_count
        } else {
            quorum_setting == "majority"
                || quorum_setting
                    .parse()
                    .is_ok_and(|votes: usize| votes < replica_count)
        };
        quorum_survives_one_node_loss
            && nodes
                .keys()
                .filter(|node| *node != me)
                .all(contributes_vote)
    }
}
