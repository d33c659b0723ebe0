//! Overwrites the blocks in which a peer differs from the active replica, unless that one is damaged.

use std::fs;
use std::path::PathBuf;

use drbd_nl::{Core, ErrorKind};
use node_ops::files;

use crate::base::error::{Error, Result};
use crate::exec::world::World;
use crate::model::facts::{Drbd, Role};
use crate::node::Node;
use crate::node::drbd::failure;
use crate::node::step::{Performed, Retry, failed};
use crate::state::checks::{CheckKind, CheckRecord, CheckResult};
use crate::state::damage;

/// A reconnect can end without a resync, or stall in its handshake.
const ATTEMPTS: u32 = 3;

impl Node {
    fn verdict(&self) -> PathBuf {
        self.state.path().join(damage::FILE)
    }

    pub(crate) fn record_damage(&self) -> Result<()> {
        let verdict = self.verdict();
        let written = crate::base::reserve::retry(&verdict, || {
            files::replace(&verdict, self.wall().as_bytes())
        });
        written.map_err(|e| Error::host(crate::ErrorKind::State, e))?;
        self.publish_damage()
            .map_err(|failure| Error::new(crate::ErrorKind::State, failure.message))
    }

    /// Protects the former active node's blocks, if a verify there found this replica to differ and left it so.
    pub(super) fn suspect_damage(&self) {
        let verify = CheckRecord::read(&self.resource.mount, CheckKind::Verify);
        let left_it = |result: &CheckResult| {
            result.peers.contains(&self.name)
                && !result.resynced.contains(&self.name)
                && !result.differences.is_unused()
                && !result.damage.explains(&result.differences)
        };
        let was_active = self
            .ledger()
            .is_ok_and(|ledger| ledger.owner.as_ref() == Some(&self.name));
        if !was_active && (verify.checkpoint.is_some() || verify.last.as_ref().is_some_and(left_it))
        {
            // The service matters more, and `status` reports an unusable state directory.
            let _ = self.record_damage();
        }
    }

    /// Lets DRBD's helper find the verdict, if there is one.
    pub(super) fn publish_damage(&self) -> Performed<()> {
        if !self.verdict().exists() {
            return Ok(());
        }
        let linked =
            self.tidy(|| damage::link(&self.verdict(), &self.handler_reports(damage::DIR)))?;
        linked.map_err(|e| {
            failed(format!(
                "cannot protect the peers from the damaged replica: {e}"
            ))
        })
    }

    pub(crate) fn clear_damage(&self) {
        for path in self
            .handler_reports(damage::DIR)
            .into_iter()
            .chain([self.verdict()])
        {
            // It may not exist.
            let _ = self.tidy(|| fs::remove_file(path));
        }
    }

    /// Starts a resync of the marked blocks from this Primary. Returns `false` if DRBD can only resync everything.
    pub(crate) fn begin_overwrite(&self, peer: &str) -> Performed<bool> {
        let deadline = self.resource.deadlines.drbd;
        let is_settled = |drbd: &Drbd| drbd.peers.get(peer).is_some_and(|p| p.settled());
        let reconnects = self.family()?.core == Core::V84;
        for _ in 0..ATTEMPTS {
            let (seen, limit) = (self.observed()?, Retry::within(deadline));
            if seen.role != Role::Primary || seen.suspended.is_some() {
                return Err(failed("this node is no longer active"));
            }
            let is_stuck = seen.connected_to(peer) && !is_settled(&seen);
            if reconnects && (seen.marked(peer).is_some() || is_stuck) {
                // DRBD 8.4 resyncs them at a reconnect: the peer outdates itself, and this node begins a generation.
                self.disconnect(&[peer.to_owned()], &[], limit.left())?;
                self.connect(deadline)?;
            } else if seen.marked(peer).is_some() {
                match self.send_marked(&seen, peer, &limit)? {
                    Err(e) if e.kind() == ErrorKind::Unsupported => return Ok(false),
                    sent => sent.map_err(|e| failure(&e))?,
                }
            } else if !seen.connected_to(peer) {
                self.connect(deadline)?;
            }
            let has_begun = |drbd: &&Drbd| is_settled(drbd) && drbd.marked(peer).is_none();
            if self
                .watch(deadline, |drbd| drbd.filter(has_begun).map(drop))?
                .is_some()
            {
                return Ok(true);
            }
        }
        Err(failed("DRBD did not begin the resync")
            .remedy("see `failover status` and the kernel log"))
    }
}
