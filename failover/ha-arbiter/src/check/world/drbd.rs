//! Models the behaviour of DRBD, and the events of nodes, links and clocks.

use super::*;

impl<const N: usize> World<N> {
    pub(super) fn disconnect(&mut self, one: Node, other: Node) {
        for (me, peer) in [(one, other), (other, one)] {
            let is_peer_up_to_date = self.host(peer).disk == Disk::UpToDate;
            let host = self.host_mut(me);
            if !host.connected_peers.contains(peer) {
                continue;
            }
            host.connected_peers = host.connected_peers.without(peer);
            host.lost_connection_since_poll = true;
            if host.is_primary
                && is_peer_up_to_date
                && !is_rule_broken(BrokenRule::IoNotSuspended)
                && !host.has_bounded_clocks()
            {
                host.io_suspended_for_peers = host.io_suspended_for_peers.with(peer);
            }
        }
    }

    /// Connects two nodes. Returns `false`, and changes nothing, if DRBD would refuse the
    /// connection.
    pub(super) fn connect(&mut self, one: Node, other: Node) -> bool {
        let directions = [(one, other), (other, one)];
        if self.host(one).is_primary && self.host(other).is_primary {
            return false;
        }
        let lacks_peer_write = directions.map(|(me, peer)| self.lacks_write_held_by(me, peer));
        for (direction, (me, _)) in directions.into_iter().enumerate() {
            // In DRBD a Primary cannot be the target of a resync.
            if lacks_peer_write[direction]
                && (lacks_peer_write[1 - direction] || self.host(me).is_primary)
                && self.host(me).disk != Disk::Failed
            {
                return false;
            }
        }
        for (direction, (me, peer)) in directions.into_iter().enumerate() {
            let host = self.host_mut(me);
            host.connected_peers = host.connected_peers.with(peer);
            host.undetected_lost_peers = host.undetected_lost_peers.without(peer);
            host.io_suspended_for_peers = host.io_suspended_for_peers.without(peer);
            host.outdated_peers = host.outdated_peers.without(peer);
            if lacks_peer_write[direction] && host.disk == Disk::UpToDate {
                host.disk = Disk::Behind;
            }
            if let Some(call) = host
                .handler_call
                .as_mut()
                .filter(|call| call.lost_peer == peer)
            {
                call.peer_reconnected = true;
            }
            if host.handler_call.is_some_and(|call| call.peer_reconnected)
                && !is_rule_broken(BrokenRule::StaleHandlerResultAccepted)
            {
                host.abort_handler_call();
            }
        }
        true
    }

    pub(super) fn crash(&mut self, me: Node) {
        for peer in self.host(me).connected_peers.iter() {
            self.disconnect(me, peer);
        }
        let host = self.host_mut(me);
        host.is_up = false;
        (host.is_primary, host.is_serving) = (false, false);
        host.undetected_lost_peers = Nodes::NONE;
        host.io_suspended_for_peers = Nodes::NONE;
        host.started_action = None;
        host.lost_connection_since_poll = false;
        host.abort_handler_call();
        host.restart_agent(LONG_AGO);
    }

    /// Disconnects the standby `me` cleanly from `primary`. DRBD marks the standby's disk as
    /// Outdated before it disconnects, and tells the Primary.
    pub(super) fn disconnect_cleanly(&mut self, me: Node, primary: Node) {
        self.host_mut(me).disk = Disk::Behind;
        self.disconnect(me, primary);
        let host = self.host_mut(primary);
        host.outdated_peers = host.outdated_peers.with(me);
    }

    pub(super) fn acknowledge_write(&mut self, me: Node) {
        let host = self.host(me);
        let disks_with_write = host
            .connected_peers
            .with(me)
            .iter()
            .filter(|&node| self.host(node).disk == Disk::UpToDate)
            .fold(0, |disks_with_write, node| {
                disks_with_write | 1 << node.place()
            });
        if disks_with_write != 0 && disks_with_write != Self::ALL_NODE_BITS {
            self.disk_sets_with_acked_writes |= 1 << disks_with_write;
        }
    }

    pub(super) fn finish_resync(&mut self, me: Node, source: Node) {
        let mut disk_sets_after_resync = 0;
        for holders in (0..Self::ALL_NODE_BITS)
            .filter(|holders| self.disk_sets_with_acked_writes & (1 << holders) != 0)
        {
            let source_has_write = holders & (1 << source.place()) != 0;
            let disks_with_write_after_resync = if source_has_write {
                holders | 1 << me.place()
            } else {
                holders & !(1 << me.place())
            };
            if disks_with_write_after_resync != Self::ALL_NODE_BITS {
                disk_sets_after_resync |= 1 << disks_with_write_after_resync;
            }
        }
        self.disk_sets_with_acked_writes = disk_sets_after_resync;
        self.host_mut(me).disk = Disk::UpToDate;
    }

    pub(super) fn boot(&mut self, me: Node) {
        let host = self.host_mut(me);
        host.is_up = true;
        if host.disk == Disk::Failed {
            // After a reboot the disk works again, and does not know which writes it has missed.
            host.disk = Disk::UpToDate;
        }
    }

    /// Disconnects `me` from a healthy `peer` by force, which outdates neither node. The peer sees
    /// a failed link, and may notice it late.
    pub(super) fn disconnect_on_false_alarm(&mut self, bounds: &Bounds, me: Node, peer: Node) {
        self.cut_link(bounds, me, peer);
        let agent = &mut self.host_mut(me).agent;
        if let Some(last_record) = agent
            .last_record
            .filter(|_| is_rule_broken(BrokenRule::MissedHeartbeatCountsAsFenced))
        {
            agent.proved_off(peer, last_record.revision);
        }
    }

    pub(super) fn cut_link(&mut self, bounds: &Bounds, one: Node, other: Node) {
        self.disconnect(one, other);
        for (me, peer) in [(one, other), (other, one)] {
            let host = self.host_mut(me);
            if bounds.connection_renews_lease && host.is_primary {
                host.undetected_lost_peers = host.undetected_lost_peers.with(peer);
            }
        }
    }

    /// Lets one second pass on every clock except that of `slow_node`.
    pub(super) fn advance_clocks(&mut self, bounds: &Bounds, slow_node: Option<Node>) {
        self.primary_clock_may_lag &= slow_node.is_none();
        for host in &mut self.hosts {
            if !is_rule_broken(BrokenRule::LinkFailureNoticedLate) {
                host.undetected_lost_peers = Nodes::NONE;
            }
            host.engine_confirmed_renewal_at -= TICK;
            if Some(host.agent.me) == slow_node {
                continue;
            }
            let agent = &mut host.agent;
            for time in [
                &mut agent.confirmed_renewal_at,
                &mut agent.implied_renewal_at,
                &mut agent.takeover_wait_started_at,
                &mut agent.last_peer_contact_at,
            ] {
                *time -= TICK;
            }
            if let Some(silence) = &mut agent.peer_silence {
                silence.since -= TICK;
            }
            if let Some(pending_request) = &mut agent.pending_request {
                pending_request.sent_at -= TICK;
            }
        }
        for me in (0..N).map(node) {
            // The watchdog resets a Primary whose lease has ended.
            if self.host(me).is_primary
                && !bounds.has_client_lease(me)
                && self.host(me).agent.until() <= NOW
                && !is_rule_broken(BrokenRule::NoWatchdog)
            {
                self.crash(me);
            }
        }
    }
}
