//! Plans the end of a split brain, in which two nodes have both written.
//!
//! The operator names the victim, whose writes since the split are discarded. The victim must save
//! its data outside the store before it reconnects, because the resync overwrites the store and no
//! other node has those writes.
//!
//! The victim's plan has no rollback once it stops the service: restarting the containers there
//! would create two owners again.

use std::path::Path;

use super::{Planner, QUICK_STEP_DEADLINE};
use crate::base::finding::Code;
use crate::model::action::Action;
use crate::model::evidence::Attestation;

impl Planner<'_> {
    pub(super) fn plan_split_brain_resolution(
        &mut self,
        victim: &str,
        keep: Option<&Path>,
        accept: &Attestation,
    ) {
        let name = self.resource_name();
        let facts = self.facts;
        let deadlines = self.resource.deadlines.clone();
        if !self.resource.has_data(victim) {
            self.add_error(
                Code::NodeNotInPlacement,
                victim,
                format!("it is not a node with a replica of {name}"),
                "name the node whose changes are discarded",
            );
            return;
        }
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        let is_victim = facts.node == victim;
        // A resync from this node does not prove that the split brain is over, because the peer's
        // `before-resync-target` handler may still refuse it.
        let is_sync_source = drbd.unsent_resync_kib().is_some();
        if is_victim && is_sync_source {
            self.add_error(
                Code::ResyncRunning,
                &name,
                "this node is the source of a resync, which its peer may yet refuse",
                format!("run this again if `failover wait-sync {name}` reports a split brain"),
            );
            return;
        }
        if drbd.connected() && facts.split_brain.is_none() && !is_sync_source {
            self.add_warning(
                Code::NothingToDo,
                &name,
                "the nodes are connected: there is no split brain any more",
                format!("`failover wait-sync {name}` waits for the resync"),
            );
            return;
        }
        if facts.split_brain.is_none() && !is_sync_source {
            self.add_warning(
                Code::SplitBrainSuspected,
                &name,
                "DRBD has not reported a split brain to this node since it booted",
                "if only one node has written, `failover up` is enough",
            );
        }
        if is_victim {
            self.add_steps_to_discard_victim_changes(keep, accept);
        } else {
            self.add_step(Action::AwaitVictim, deadlines.handover);
            self.add_step(Action::RecordSeen, QUICK_STEP_DEADLINE);
        }
    }

    /// Plans the victim's part: stop serving, save the data in `save_dir`, then reconnect and
    /// discard the local changes.
    fn add_steps_to_discard_victim_changes(
        &mut self,
        save_dir: Option<&Path>,
        accept: &Attestation,
    ) {
        let name = self.resource_name();
        let facts = self.facts;
        let deadlines = self.resource.deadlines.clone();
        let Some(save_dir) = save_dir else {
            self.add_error(
                Code::NothingKept,
                &name,
                "this node's changes since the split would be lost",
                "name a local directory with enough space to save them: `--keep DIRECTORY`",
            );
            return;
        };
        if !save_dir.is_absolute() || save_dir.starts_with(&self.resource.mount) {
            self.add_error(
                Code::NothingKept,
                save_dir.display().to_string(),
                "not an absolute path outside the store",
                "the store is overwritten, with everything in it",
            );
        }
        let rescue_mount_point = self.resource.rescue_mount();
        // An interrupted run may have left the store mounted at the rescue mount point.
        if facts.mount.elsewhere.contains(&rescue_mount_point) {
            self.add_step(
                Action::Unmount {
                    target: rescue_mount_point,
                },
                deadlines.unmount,
            );
        }
        if facts.mount.store.is_some() {
            self.check_store_has_no_other_users();
        }
        if facts.mount.store.is_some() || self.is_primary() {
            self.add_stop_serving_steps();
            self.add_deactivate_hook_after_stop();
            // The plan has no rollback, because restarting the service here would make both nodes
            // active again.
            self.rollback_steps.clear();
        }
        let peers = self
            .other_replica_nodes()
            .into_iter()
            .map(str::to_owned)
            .collect();
        self.add_step(Action::Disconnect { from: peers }, deadlines.drbd);
        self.add_step(
            Action::KeepAside {
                into: save_dir.join(&name),
                accepted: accept.clone(),
            },
            deadlines.sync,
        );
        self.add_step(Action::RecordReleased, QUICK_STEP_DEADLINE);
        // The ledger must name the survivor as the owner before this node discards its data.
        // Afterwards nothing else would keep this node from starting without the survivor.
        if let [survivor] = self.other_replica_nodes()[..] {
            let node = survivor.to_owned();
            self.add_step(Action::RecordPeerOwns { node }, QUICK_STEP_DEADLINE);
        }
        self.add_step(Action::ConnectDiscarding, deadlines.drbd);
        self.add_step(Action::Settle, deadlines.handover);
        self.add_step(Action::RecordSeen, QUICK_STEP_DEADLINE);
    }
}
