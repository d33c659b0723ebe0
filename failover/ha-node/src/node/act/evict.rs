//! Gives a store up to a peer without a lock, a plan or an unmount.

use std::time::Duration;

use super::held::Held;
use crate::node::Operation;
use crate::node::silence::{abort_starts, silence};
use crate::node::step::{MIN_TIMEOUT, Retry, error, failed};
use ha_core::done::{Done, Failure};
use ha_core::model::facts::Role;

impl Operation<'_> {
    /// Takes the containers off the network, kills every process that uses the store, and makes its I/O fail. A peer can
    /// then become active, even if those processes never exit. The store stays mounted until a forced stop succeeds.
    ///
    /// Without DRBD's quorum, the node disconnects and detaches its disk. `fence-peer` must be refused meanwhile, so
    /// that no write completes which the peers lack.
    ///
    /// # Errors
    ///
    /// If a container may still answer, or DRBD refuses a request or exceeds `deadline`. It can be repeated.
    pub fn evict(&self, deadline: Duration) -> Result<Done, Failure> {
        let limit = Retry::within(deadline);
        abort_starts(self.resource);
        let silenced = silence(self.resource, Duration::ZERO);
        if !silenced.errors.is_empty() {
            return Err(failed(silenced.to_string()));
        }
        let drbd = self.node.snapshot().map_err(|e| error(&e))?;
        let Some(drbd) = drbd.filter(|drbd| drbd.role == Role::Primary && !drbd.fails_all_io())
        else {
            return Ok(Done::already());
        };
        self.kill_holders(&limit, true)?;
        if self.resource.by_quorum() {
            return self.demote_failing_io(&limit);
        }
        for (peer, _) in drbd.copies().filter(|(_, peer)| peer.connected()) {
            self.disconnect_from(peer, true, limit.left().max(MIN_TIMEOUT))?;
        }
        self.fail_writes(&limit, Held::Any).map(|()| Done::now())
    }

    /// Runs the `deactivate` hook, for an [evicted](Self::evict) store whose stop does not get that far.
    ///
    /// # Errors
    ///
    /// If the hook fails.
    pub fn deactivate(&self) -> Result<Done, Failure> {
        self.deactivate_hook()
    }
}
