//! Carries out actions on the real system: maps each action to its method.

mod connection;
mod disks;
mod evict;
mod forced;
mod generations;
mod held;
mod overwrite;
mod quorum;
mod records;
pub(super) mod rescue;
mod resource;
mod roles;
mod store;
mod sync;

use std::time::Duration;

use super::step::{Performed, failed};
use crate::node::Operation;
use crate::state::store_reserve;
use ha_core::done::Done;
use ha_core::model::action::Action;
use ha_core::model::evidence::FenceEvidence;
use ha_core::model::records::ledger::STORE_DIR;

impl Operation<'_> {
    pub(super) fn act(
        &self,
        action: &Action,
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> Performed {
        let renames = match action {
            Action::StartContainer { .. } | Action::DeleteSnapshot { .. } => Some(false),
            Action::PrepareRollback { .. }
            | Action::RollBack { .. }
            | Action::DeleteContainer { .. } => Some(true),
            _ => None,
        };
        if let Some(renames) = renames.filter(|_| self.node.ensure_mounted().is_ok()) {
            self.records.tidy(|| {
                store_reserve::release_until_file_fits(
                    &self.resource.mount.join(STORE_DIR),
                    renames,
                )
            })?;
        }
        #[deny(
            clippy::wildcard_enum_match_arm,
            reason = "a new variant needs an arm of its own"
        )]
        match action {
            Action::LoadModule { helper, .. } => self.load_module(helper),
            Action::SetHelper { helper, .. } => self.set_helper(helper),
            Action::Attach => self.attach(deadline),
            Action::Adjust { .. } => self.adjust(deadline),
            Action::TakeDown => self.take_down(deadline),

            Action::Partition { disk, .. } => self.partition(disk, deadline),
            Action::GrowPartition { disk, number, .. } => self.grow_partition(disk, *number),
            Action::CreateMetadata { volume, disk, .. } => self.create_metadata(*volume, disk),
            Action::WipeMetadata { volume, disk, .. } => self.wipe_metadata(*volume, disk),
            Action::ApplyActivityLog { volume, disk, .. } => {
                if *volume == self.resource.volume {
                    self.node.judge_interrupted_verify(disk)?;
                }
                self.apply_activity_log(*volume, disk)
            }
            Action::MoveMetadata {
                volume, disk, from, ..
            } => self.move_metadata(*volume, disk, *from),
            Action::GrowDevice { volume, .. } => self.grow_device(*volume, deadline),
            Action::GrowStore { target, .. } => self.grow_store(target),

            Action::Connect => self.connect(deadline),
            Action::ConnectDiscarding => self.connect_discarding(deadline),
            Action::Disconnect { from, .. } => self.disconnect(from, evidence, deadline),
            Action::Settle => self.settle(deadline),
            Action::AwaitVictim => self.await_victim(deadline),
            Action::AwaitSync => self.await_sync(deadline),
            Action::Resync { from, .. } => self.resync(from, deadline),
            Action::ResyncPeer { node, .. } => self.resync_peer(node, deadline),

            Action::InitializeFromHere => self.initialize_from_here(deadline),
            Action::SkipInitialSync => self.skip_initial_sync(deadline),
            Action::Promote => self.promote_with_peers(deadline),
            Action::PromoteQuorate => self.promote_quorate(deadline),
            Action::PromoteFenced { off, .. }
            | Action::PromoteWithoutQuorum { off, .. }
            | Action::DeclareDataCurrent { off, .. }
            | Action::PromoteUnfenced { off, .. } => self
                .records
                .promoting(|| self.promote_on(action, off, evidence, deadline)),
            Action::ResumeIo { off, .. } => self.resume_io(off, evidence, deadline),
            Action::FailHeldWrites { .. } => self.fail_held_writes(deadline),
            Action::CutOff { .. } => self.cut_off(deadline),
            Action::Demote => self.demote(deadline),
            Action::AwaitPeerSecondary { node, .. } => self.await_peer_secondary(node, deadline),
            Action::AwaitPeerPrimary { node, .. } => self.await_peer_primary(node, deadline),
            Action::KeepAside { into, .. } => self.keep_aside(into, deadline),

            Action::EnsureDirectory { path, .. } => self.ensure_directory(path),
            Action::MakeFilesystem {
                device,
                node_size,
                zeroed,
                ..
            } => {
                let mut options = node_ops::mounts::MkfsOptions::default();
                (options.node_size, options.no_discard) = (*node_size, *zeroed);
                self.make_filesystem(device, options, deadline)
            }
            Action::Mount { device, target, .. } => self.mount_store(device, target),
            Action::Unmount { target, .. } => self.unmount_store(target, deadline),
            Action::VerifyStore => self.verify_store(),

            Action::Claim { takeover, .. } => self.claim(*takeover),
            Action::RecordPlacement => self.record_placement(),
            Action::RecordReleased => self.record_released(),
            Action::RecordPeerOwns { node, .. } => self.record_peer_owns(node),
            Action::RecordSeen => self.record_seen(true),
            Action::RecordWiped => self.record_wiped(),
            Action::RecordAdopted { helper_before, .. } => {
                self.record_adopted(helper_before.as_ref())
            }
            Action::RecordHandedBack => self.record_handed_back(),

            Action::ActivateHook => self.activate_hook(),
            Action::DeactivateHook => self.deactivate_hook(),

            Action::KeepStopped {
                name,
                for_move: true,
                ..
            } => self.keep_stopped_for_move(name),
            Action::KeepStopped { name, .. } => self.keep_stopped(name),
            Action::AllowStart { name, .. } => self.allow_start(name),
            Action::RollBack {
                container, name, ..
            } => self.roll_back(container, name),
            Action::PrepareRollback {
                container, name, ..
            } => self.prepare_rollback(container, name),
            Action::CleanUpRollback { container, .. } => self.discard_restore(container),
            Action::DeleteContainer { name, .. } => self.delete_container(name),
            Action::StartContainer { name, .. }
            | Action::AwaitReady { name, .. }
            | Action::AwaitStartDelay { name, .. }
            | Action::Announce { name, .. }
                if self.node.kept_stopped(name) =>
            {
                Ok(Done::already().note("skipped: it is kept stopped"))
            }
            Action::CheckContainers => self.node.check_containers(),
            Action::StartContainer { name, .. } => self.start_container(name, deadline),
            Action::AwaitReady { name, .. } => self.node.await_ready(name, deadline),
            Action::AwaitStartDelay { name, .. } => self.node.await_start_delay(name),
            Action::Announce { name, .. } => self.announce(name),
            Action::StopContainer { name, .. } => self.stop_container(name, deadline),
            Action::VerifyGone { name, .. } => self.verify_gone(name, deadline),
            Action::Snapshot {
                container,
                name,
                defers_trim,
                ..
            } => self.take_snapshot(container, name, *defers_trim),
            Action::RestoreSnapshot {
                container,
                name,
                into,
                ..
            } => self.restore_snapshot(container, name, into),
            Action::DeleteSnapshot {
                container, name, ..
            } => self.delete_snapshot(container, name),
            _ => Err(failed(format!("{action}: this node has no such action"))),
        }
    }
}
