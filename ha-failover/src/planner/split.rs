//! Plans the end of a split brain, in which two nodes have both written.

use std::path::Path;

use super::{Planner, QUICK};
use crate::base::finding::Code;
use crate::model::action::Action;
use crate::model::evidence::Attestation;

impl Planner<'_> {
    pub(super) fn resolve_split_brain(
        &mut self,
        victim: &str,
        keep: Option<&Path>,
        accept: &Attestation,
    ) {
        let name = self.name();
        let facts = self.facts;
        let deadlines = self.resource.deadlines.clone();
        if !self.resource.has_data(victim) {
            self.error(
                Code::NodeNotInPlacement,
                victim,
                format!("it is not a node with a replica of {name}"),
                "name the node whose changes are discarded",
            );
            return;
        }
        let Some(drbd) = self.running_resource() else {
            return;
        };
        if drbd.connected() {
            self.warn(
                Code::NothingToDo,
                &name,
                "the nodes are connected: there is no split brain any more",
                format!("`failover wait-sync {name}` waits for the resync"),
            );
            return;
        }
        if facts.split_brain.is_none() {
            self.warn(
                Code::SplitBrainSuspected,
                &name,
                "DRBD has not reported a split brain to this node since it booted",
                "if the victim took over with `--declare-data-current`, keep the survivor active: DRBD 8.4 can miss that \
                 split brain and overwrite it. If only one node has written, `failover up` is enough",
            );
        }
        if facts.node == victim {
            self.victim(keep, accept);
        } else {
            self.step(Action::AwaitVictim, deadlines.handover);
            self.step(Action::RecordSeen, QUICK);
        }
    }

    fn victim(&mut self, keep: Option<&Path>, accept: &Attestation) {
        let name = self.name();
        let facts = self.facts;
        let deadlines = self.resource.deadlines.clone();
        let Some(keep) = keep else {
            self.error(
                Code::NothingKept,
                &name,
                "this node's changes since the split would be lost",
                "name a local directory with enough space to save them: `--keep DIRECTORY`",
            );
            return;
        };
        if !keep.is_absolute() || keep.starts_with(&self.resource.mount) {
            self.error(
                Code::NothingKept,
                keep.display().to_string(),
                "not an absolute path outside the store",
                "the store is overwritten, with everything in it",
            );
        }
        let rescue = self.resource.rescue_mount();
        // Left by an interrupted run.
        if facts.mount.elsewhere.contains(&rescue) {
            self.step(Action::Unmount { target: rescue }, deadlines.unmount);
        }
        if facts.mount.store.is_some() {
            self.holders();
        }
        if facts.mount.store.is_some() || self.is_primary() {
            self.leave();
            self.deactivate_after_stop();
            // Every undo would create two owners again.
            self.undo.clear();
        }
        let from = self.others().into_iter().map(str::to_owned).collect();
        self.step(Action::Disconnect { from }, deadlines.drbd);
        self.step(
            Action::KeepAside {
                into: keep.join(&name),
                accepted: accept.clone(),
            },
            deadlines.sync,
        );
        self.step(Action::RecordReleased, QUICK);
        self.step(Action::ConnectDiscarding, deadlines.drbd);
        self.step(Action::Settle, deadlines.handover);
        // DRBD does not show the owner while the survivor is stopped.
        if let [survivor] = self.others()[..] {
            let node = survivor.to_owned();
            self.step(Action::RecordPeerOwns { node }, QUICK);
        }
        self.step(Action::RecordSeen, QUICK);
    }
}
