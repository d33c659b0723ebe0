//! The effect of each action in the simulated cluster.

use std::sync::Arc;
use std::time::Duration;

use super::{Data, FSID, Model};
use crate::exec::world::{Done, Failure, FailureKind};
use crate::model::action::Action;
use crate::model::evidence::FenceEvidence;
use crate::model::facts::{Disk, Role};
use crate::model::ownership;
use crate::model::records::ledger::{Ledger, OwnerRecord};

type Performed<T = Done> = std::result::Result<T, Failure>;

fn failed<T>(message: impl Into<String>) -> Performed<T> {
    Err(Failure::new(FailureKind::Failed, message))
}

fn already(so: bool) -> Performed {
    Ok(if so { Done::already() } else { Done::now() })
}

impl Model {
    /// Carries out an action, or the part of it before the crash that a test
    /// requests.
    pub(super) fn perform(
        &mut self,
        name: &str,
        action: &Action,
        evidence: &[FenceEvidence],
    ) -> Performed {
        self.partly(name, action)?;
        let done = self.act(name, action, evidence)?;
        if let Some(last) = action.points().last() {
            self.crash(name, action, last)?;
        }
        Ok(done)
    }

    #[allow(clippy::too_many_lines, reason = "one arm an action")]
    fn act(&mut self, name: &str, action: &Action, evidence: &[FenceEvidence]) -> Performed {
        let mut apart = self.apart(name);
        // A node decides by what it observes.
        apart.retain(|n| !self.nodes[name].unnoticed.contains_key(n));
        let reaches = self.reaches(name);
        let others = self.others(name);
        let primary = reaches
            .iter()
            .find(|n| self.nodes[*n].role == Role::Primary);
        let primary = primary.cloned();
        if action.needs_evidence() {
            let unproved = |n: &&String| !evidence.iter().any(|e| e.node() == *n);
            if let Some(node) = apart.iter().find(unproved) {
                return failed(format!("no evidence that {node} is off"));
            }
        }
        let quorate = self.quorate(name);
        let node = self.nodes.get_mut(name).expect("a node of the placement");
        if !node.powered {
            return failed("no power");
        }
        let asks = matches!(
            action,
            Action::Promote
                | Action::PromoteQuorate
                | Action::PromoteWithoutQuorum { .. }
                | Action::PromoteFenced { .. }
                | Action::DeclareDataCurrent { .. }
                | Action::PromoteUnfenced { .. }
                | Action::AwaitPeerSecondary { .. }
        );
        if asks && node.role != Role::Primary && !node.unnoticed.is_empty() {
            return self.not_yet("a peer is not responding".into());
        }
        match action {
            Action::EnsureDirectory { .. }
            | Action::Announce { .. }
            | Action::AwaitStartDelay { .. }
            | Action::CheckContainers
            | Action::ActivateHook
            | Action::DeactivateHook
            | Action::Settle
            | Action::SetHelper { .. }
            | Action::AwaitSync => {}
            Action::Adjust { .. } => node.drift.clear(),
            Action::LoadModule { .. } => node.loaded = true,
            Action::Partition { .. } => {
                node.metadata = false;
                let whole = node.whole.get_or_insert_default();
                whole.exists = true;
                whole.holds.clear();
            }
            Action::GrowPartition { to, .. } => {
                node.whole.get_or_insert_default().room = Some((*to, *to));
            }
            Action::MoveMetadata { .. } => node.grown_from = None,
            Action::CreateMetadata { .. } => node.metadata = true,
            Action::WipeMetadata { .. } => {
                node.metadata = false;
                node.needs_log = false;
                node.disk = Disk::Inconsistent;
            }
            Action::ApplyActivityLog { .. } => node.needs_log = false,
            Action::GrowDevice { .. } => self.used = self.offered,
            Action::GrowStore { .. } => self.formatted = self.used,
            Action::Attach => {
                if node.needs_log {
                    return failed("attach: refused with code 165");
                }
                if node.grown_from.is_some() {
                    return failed("attach: no metadata at the end of the disk");
                }
                node.configured = true;
                node.attached = self.resource.has_data(name);
            }
            Action::TakeDown => {
                node.configured = false;
                node.attached = false;
                node.calls.clear();
                node.unnoticed.clear();
                node.ledger.forget_data_was_current();
            }
            Action::Connect | Action::AwaitVictim => node.calls = others,
            Action::ConnectDiscarding => {
                if node.role == Role::Primary {
                    return failed("refused: Primary");
                }
                node.discards = true;
                node.calls = others;
            }
            Action::Disconnect { from } => {
                node.calls.retain(|n| !from.contains(n));
                node.unnoticed.retain(|n, _| !from.contains(n));
            }
            Action::Resync { from } => {
                node.calls.insert(from.clone());
                node.differs = false;
                node.unconfirmed.remove(from);
                self.confirms(from, name);
            }
            Action::ResyncPeer { node: peer } => {
                if !reaches.contains(peer) || node.role != Role::Primary {
                    return failed("not connected, or not Primary");
                }
                node.unconfirmed.remove(peer);
                self.confirms(peer, name);
            }
            Action::KeepAside { .. } => {
                if !reaches.is_empty() {
                    return failed("connected");
                }
                node.kept.push(node.data.version);
                node.role = Role::Secondary;
            }
            Action::ResumeIo { .. } => node.lost.retain(|n| node.unnoticed.contains_key(n)),
            Action::FailHeldWrites { .. } => {
                node.running.clear();
                node.lost.clear();
                node.attached = false;
                node.needs_log = true;
            }
            Action::CutOff { .. } => {
                node.running.clear();
                node.role = Role::Secondary;
            }
            Action::InitializeFromHere => {
                node.ledger.initializing = true;
                node.disk = Disk::UpToDate;
                node.role = Role::Primary;
            }
            Action::SkipInitialSync => {
                node.ledger.initializing = true;
                node.disk = Disk::UpToDate;
            }
            Action::Promote
            | Action::PromoteQuorate
            | Action::PromoteWithoutQuorum { .. }
            | Action::PromoteFenced { .. }
            | Action::DeclareDataCurrent { .. }
            | Action::PromoteUnfenced { .. } => {
                if node.role == Role::Primary {
                    return Ok(Done::already());
                }
                if primary.is_some() {
                    return Err(Failure::new(
                        FailureKind::PeerPrimary,
                        "refused with code -1 (SS_TWO_PRIMARIES)",
                    ));
                }
                if *action == Action::PromoteQuorate && !quorate {
                    return failed("refused with code -25 (SS_NO_QUORUM)");
                }
                if *action == Action::Promote && !apart.is_empty() {
                    return failed("not connected, so without the consent of all");
                }
                if action.needs_evidence() || *action == Action::PromoteQuorate {
                    ownership::record_takeover_start(&mut node.ledger);
                }
                if matches!(action, Action::DeclareDataCurrent { .. }) {
                    node.ledger.forget_data_was_current();
                    node.disk = Disk::UpToDate;
                    // Explicitly discarded.
                    self.acknowledged = node.data.version;
                }
                if node.disk != Disk::UpToDate {
                    return failed("refused with code -2 (SS_NO_UP_TO_DATE_DISK)");
                }
                node.role = Role::Primary;
                if matches!(action, Action::PromoteWithoutQuorum { .. }) {
                    // The others count as outdated from now on.
                    self.votes_with = Some(name.to_owned());
                }
            }
            Action::Demote => {
                if node.mounted || node.rescue {
                    return failed("refused with code -12 (SS_DEVICE_IN_USE)");
                }
                let was = std::mem::replace(&mut node.role, Role::Secondary);
                return already(was == Role::Secondary);
            }
            Action::AwaitPeerSecondary { node: peer } => {
                if !reaches.contains(peer) {
                    return failed("the connection was lost");
                }
                if primary.is_some() {
                    return self.not_yet(format!("{peer} is not Secondary"));
                }
            }
            Action::AwaitPeerPrimary { node: peer } => {
                if primary.as_ref() != Some(peer) {
                    return self.not_yet(format!("{peer} is not Primary"));
                }
            }
            Action::MakeFilesystem { .. } => {
                if node.role != Role::Primary {
                    return failed("not Primary");
                }
                node.ledger.fsid = Some(FSID.into());
                self.written(name, |data| data.made = true)?;
            }
            Action::Mount { .. } => {
                if node.role != Role::Primary {
                    return failed("mount: EMEDIUMTYPE, not Primary");
                }
                if !node.data.made {
                    return failed("mount: no Btrfs there");
                }
                return already(std::mem::replace(&mut node.mounted, true));
            }
            Action::Unmount { target } if *target == self.resource.rescue_mount() => {
                node.rescue = false;
            }
            Action::Unmount { .. } => {
                if !node.running.is_empty() {
                    return failed("unmount: EBUSY");
                }
                return already(!std::mem::replace(&mut node.mounted, false));
            }
            Action::VerifyStore => {
                if !node.mounted {
                    return failed("not mounted");
                }
                node.ledger.fsid = Some(FSID.into());
            }
            Action::KeepStopped {
                name: container, ..
            } => {
                return self.in_store(name, |data| _ = data.kept_stopped.insert(container.clone()));
            }
            Action::AllowStart { name: container } => {
                return self.in_store(name, |data| _ = data.kept_stopped.remove(container));
            }
            Action::DeleteContainer {
                name: container, ..
            } => {
                return self.in_store(name, |data| _ = data.restored.remove(container));
            }
            Action::PrepareRollback { .. }
            | Action::RollBack { .. }
            | Action::CleanUpRollback { .. } => return self.in_store(name, |_| {}),
            Action::StartContainer { name } | Action::AwaitReady { name }
                if node.data.kept_stopped.contains(name) =>
            {
                return already(true);
            }
            Action::StartContainer { name } => {
                if !node.mounted {
                    return failed(format!("container {name}: the store is not mounted"));
                }
                return already(!node.running.insert(name.clone()));
            }
            Action::AwaitReady { name } => {
                if !node.running.contains(name) {
                    return failed("not running");
                }
            }
            Action::StopContainer { name } => return already(!node.running.remove(name)),
            Action::VerifyGone { name } => {
                if node.running.contains(name) {
                    return failed("still there");
                }
            }
            Action::Snapshot {
                container,
                name: snapshot,
                ..
            } => {
                let kept = (container.clone(), snapshot.clone());
                return self.in_store(name, |data| {
                    data.snapshots.insert(kept.clone());
                });
            }
            Action::RestoreSnapshot { into, .. } => {
                return self.in_store(name, |data| {
                    data.restored.insert(into.clone());
                });
            }
            Action::DeleteSnapshot {
                container,
                name: snapshot,
            } => {
                let kept = (container.clone(), snapshot.clone());
                return self.in_store(name, |data| {
                    data.snapshots.remove(&kept);
                });
            }
            Action::Claim { takeover } => return self.claim(name, action, *takeover),
            Action::RecordPlacement => {
                let Some(old) = node.data.owner.clone() else {
                    return failed("no record");
                };
                let mut record = (*old).clone();
                record.placement = self.resource.canonical();
                let record = Arc::new(record);
                self.written(name, |data| data.owner = Some(Arc::clone(&record)))?;
            }
            Action::RecordReleased => ownership::record_release(&mut node.ledger),
            Action::RecordPeerOwns { node: peer } => {
                ownership::record_peer_owns(&mut node.ledger, peer)
            }
            Action::RecordSeen => self.note(name),
            Action::RecordWiped => node.ledger = Ledger::default(),
            Action::RecordAdopted { helper_before } => {
                node.ledger.handed_back = false;
                node.ledger.helper_before.clone_from(helper_before);
            }
            Action::RecordHandedBack => node.ledger.hand_back(),
        }
        Ok(Done::now())
    }

    fn confirms(&mut self, node: &str, other: &str) {
        if let Some(node) = self.nodes.get_mut(node) {
            node.unconfirmed.remove(other);
        }
    }

    fn not_yet(&mut self, why: String) -> Performed {
        self.pass(Duration::from_secs(1));
        Err(Failure::new(FailureKind::Pending, why))
    }

    /// Writes into the store that a node has mounted.
    fn in_store(&mut self, name: &str, change: impl Fn(&mut Data)) -> Performed {
        if !self.nodes[name].mounted {
            return failed("not mounted");
        }
        self.written(name, change)?;
        Ok(Done::now())
    }

    /// Writes, or hangs like a program whose writes are suspended.
    fn written(&mut self, name: &str, change: impl Fn(&mut Data)) -> Performed<()> {
        if self.store(name, change) {
            return Ok(());
        }
        Err(Failure::new(FailureKind::Unknown, "I/O is suspended"))
    }

    fn claim(&mut self, name: &str, action: &Action, takeover: bool) -> Performed {
        let node = &self.nodes[name];
        if !node.mounted || node.role != Role::Primary {
            return failed("not mounted");
        }
        let boot_id = format!("boot-{}", node.boot);
        let canonical = self.resource.canonical();
        let old = node.data.owner.as_deref();
        let claim = ownership::decide_claim(&node.ledger, old, name, &boot_id, takeover);
        if claim.is_recorded && old.is_some_and(|o| o.placement == canonical) {
            return Ok(Done::already());
        }
        let mut record = OwnerRecord::new(name, claim.epoch, canonical);
        record.fsid = Some(FSID.into());
        let record = Arc::new(record);
        self.written(name, |data| data.owner = Some(Arc::clone(&record)))?;
        self.crash(name, action, "store")?;
        let node = self.nodes.get_mut(name).expect("looked at above");
        ownership::record_claim(&mut node.ledger, name, claim.epoch, &boot_id);
        Ok(Done::now().with_epoch(claim.epoch))
    }

    fn crash(&mut self, node: &str, action: &Action, point: &str) -> Performed<()> {
        let here = (node.to_owned(), action.name().to_owned(), point.to_owned());
        if self.crash_at.as_ref() == Some(&here) {
            self.crash_at = None;
            return Err(Failure::new(FailureKind::Unknown, "crashed"));
        }
        Ok(())
    }

    /// The effect of a step that ends at a point before its last; the claim
    /// handles this itself.
    fn partly(&mut self, name: &str, action: &Action) -> Performed<()> {
        let points = action.points();
        for point in points.iter().take(points.len().saturating_sub(1)) {
            // Data that is only not confirmed is fetched without disconnecting
            // (9).
            let connected = matches!(action, Action::Resync { .. }) && !self.nodes[name].differs;
            if connected || matches!(action, Action::Claim { .. }) {
                break;
            }
            let Err(crashed) = self.crash(name, action, point) else {
                continue;
            };
            let Some(node) = self.nodes.get_mut(name) else {
                return Err(crashed);
            };
            match (action, *point) {
                (Action::KeepAside { .. }, "promoted" | "mounted" | "sent" | "unmounted") => {
                    node.role = Role::Primary;
                    node.rescue = matches!(*point, "mounted" | "sent");
                }
                (Action::FailHeldWrites { .. }, _) => {
                    node.running.clear();
                    node.attached = *point == "killed";
                    node.needs_log = true;
                }
                (Action::CutOff { .. }, _) => node.running.clear(),
                (Action::InitializeFromHere | Action::SkipInitialSync, "ledger") => {
                    node.ledger.initializing = true
                }
                (Action::MakeFilesystem { .. }, "made") => node.data.made = true,
                (Action::TakeDown, "down") => {
                    node.configured = false;
                    node.attached = false;
                    node.calls.clear();
                }
                (Action::Resync { from }, "disconnected") => {
                    node.calls.remove(from);
                }
                _ => {}
            }
            return Err(crashed);
        }
        Ok(())
    }
}
