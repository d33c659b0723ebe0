//! Roles where DRBD 9's quorum decides: promoted by it, and letting go without it.

use std::time::Duration;

use drbd_nl::{ErrorKind, Operation as DrbdOperation};

use super::roles::passing;
use crate::node::Operation;
use crate::node::drbd::{failure, outcome};
use crate::node::step::{MIN_TIMEOUT, Performed, Retry, error, failed};
use ha_core::done::Done;
use ha_core::model::facts::{Drbd, Role};
use ha_core::model::ownership;
use ha_core::model::quorum::Grant;
use ha_core::placement::listed;

impl Operation<'_> {
    /// Becomes Primary without any force, so that only a node with quorum does. What DRBD shows
    /// then is the evidence that no other node can write.
    pub(super) fn promote_quorate(&self, deadline: Duration) -> Performed {
        let operation = DrbdOperation::Primary {
            resource: self.node.resource_name()?,
        };
        let mut done = Done::already();
        let seen = self.node.observed()?;
        if seen.role != Role::Primary {
            if self
                .records
                .ledger()
                .map_err(|e| error(&e))?
                .claimed_in
                .is_some()
            {
                self.record(ownership::record_takeover_start)?;
            }
            let mut retry = Retry::within(deadline);
            done = self.node.promote_unless_older(&seen, || {
                loop {
                    match self.try_run("promoted", &operation, retry.left().max(MIN_TIMEOUT))? {
                        Ok(o) => break outcome(o, &operation.to_string()),
                        // After the loss of a node the others first agree whose data is the newest.
                        Err(e)
                            if (passing(&e) || e.kind() == ErrorKind::NoCurrentData)
                                && retry.again(self.node) => {}
                        Err(e) => break Err(failure(&e)),
                    }
                }
            })?;
        }
        let why = match Grant::seen(&self.node.observed()?) {
            Ok(grant) => return Ok(done.note(grant.to_string())),
            Err(why) => format!("{}: {why}", self.resource.name),
        };
        match self.demote(Duration::from_secs(5)) {
            Ok(_) => Err(failed(format!("{why}; the promotion was rolled back"))),
            Err(mut also) => {
                also.message = format!("{why}; this node is still Primary: {also}");
                Err(also)
            }
        }
    }

    /// Lets go of a store whose reads and writes fail or wait. Nobody is told that such a write was
    /// done: the containers are killed first.
    pub(super) fn cut_off(&self, deadline: Duration) -> Performed {
        let limit = Retry::within(deadline);
        self.kill_holders(&limit, false)?;
        if self.node.observed()?.role == Role::Primary {
            self.demote_failing_io(&limit)?;
        }
        let done = self.await_end(limit)?;
        // An interrupted demotion leaves connections closed. They look like those that an operator has closed on purpose.
        let peers = self.node.observed()?.peers;
        let closed = peers.iter().filter(|(_, peer)| peer.given_up());
        let closed: Vec<_> = closed.map(|(name, _)| name.as_str()).collect();
        if closed.is_empty() {
            return Ok(done);
        }
        Ok(done.note(format!(
            "DRBD does not connect to {} (StandAlone); unless the agent reconnects it, run `failover up {}`",
            listed(&closed),
            self.resource.name
        )))
    }

    /// Becomes Secondary although the store is in use.
    ///
    /// DRBD 9.3.3 defers a demotion while a handshake is pending, and a peer with newer data may repeat the handshake for
    /// as long as this node is Primary. A node without quorum therefore stops connecting until it is Secondary.
    pub(super) fn demote_failing_io(&self, limit: &Retry) -> Performed {
        let operation = DrbdOperation::DemoteFailingIo {
            resource: self.node.resource_name()?,
        };
        let connecting = self.peers_connecting_without_quorum();
        for peer in &connecting {
            // The demotion matters more, and usually succeeds anyway.
            let _ = self.disconnect_from(peer, true, MIN_TIMEOUT);
        }
        let demoted = self.run("demoted", &operation, limit.left().max(MIN_TIMEOUT));
        // This also follows a failed demotion, because a Primary without connections could never regain quorum.
        for peer in &connecting {
            // If this fails, `status` reports the connection as StandAlone, and an armed agent restores it.
            let _ = self.reconnect_unchanged(peer, MIN_TIMEOUT);
        }
        outcome(demoted?, &operation.to_string())
    }

    fn peers_connecting_without_quorum(&self) -> Vec<String> {
        let drbd = self.node.observed().ok().filter(Drbd::lacks_quorum);
        let peers = drbd.into_iter().flat_map(|drbd| drbd.peers);
        peers
            .filter(|(_, peer)| !peer.connected() && !peer.given_up())
            .map(|(name, _)| name)
            .collect()
    }

    /// Lets DRBD connect again with the settings that the connection has, whatever drbd.conf says.
    fn reconnect_unchanged(&self, peer: &str, deadline: Duration) -> Performed {
        let Some(connection) = self.node.connection_to(peer)? else {
            return Ok(Done::already());
        };
        let operation = DrbdOperation::Connect {
            connection,
            name: None,
            options: Box::default(),
        };
        self.run_all(&[operation], deadline)
    }
}
