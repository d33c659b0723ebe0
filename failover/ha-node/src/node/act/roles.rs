//! Changes of the DRBD role: promoting, with the peer's consent or with evidence, demoting, and
//! waiting for the peer to demote.

use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use drbd_nl::{Core, ErrorKind, Minor, NewUuidOptions, Operation as DrbdOperation};

use crate::node::Operation;
use crate::node::armed::Answers;
use crate::node::drbd::{failure, outcome};
use crate::node::step::{MIN_TIMEOUT, Performed, Retry, error, failed};
use crate::node::{CURRENT_DIR, Node};
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::human;
use ha_core::model::action::Action;
use ha_core::model::evidence::FenceEvidence;
use ha_core::model::facts::{Disk, Drbd, PeerFacts, Role};
use ha_core::model::ownership;
use ha_core::model::records::guards::GuardEvent;
use ha_core::model::records::ledger::Ledger;
use ha_core::placement::listed;

/// "Refusing to be Primary while peer is not outdated" (drbd_strings.c).
const SS_PRIMARY_NOP: i32 = -7;
const SS_NO_UP_TO_DATE_DISK: i32 = -2;

impl Node {
    /// Checks that every node with a copy is connected, except for those that are confirmed off.
    fn consent(&self, seen: &Drbd, off: &[String], when: &str) -> Performed<()> {
        let mut apart = seen.apart();
        apart.retain(|node| !off.iter().any(|o| o == node));
        if apart.is_empty() {
            return Ok(());
        }
        let (name, peer) = (&self.resource.name, listed(&apart));
        Err(failed(format!(
            "{name}: not connected to {peer} {when}: promoting without its consent could \
             cause a split brain"
        ))
        .remedy(format!(
            "bring the link up; if {peer} is off, `failover takeover {name}`"
        )))
    }
}

impl Operation<'_> {
    /// Like [`Node::promote`], but first hears what the peers know of this replica, and afterwards
    /// tells them if this node has given up its fencing policy.
    pub(super) fn promote_with_peers(&self, deadline: Duration) -> Performed {
        let seen = self.node.observed()?;
        let done = self
            .node
            .promote_unless_older(&seen, || self.promote(&seen, deadline))?;
        if self.records.owes_withdrawal(&seen) {
            self.withdraw_policy(deadline, || Ok(Done::already()))?;
        }
        Ok(done)
    }

    /// Becomes Primary with the consent of all nodes that have a copy: they are connected before
    /// and after. A damaged node cannot stay connected to a peer that needs a resync; there the handshake is the consent.
    fn promote(&self, seen: &Drbd, deadline: Duration) -> Performed {
        if seen.role == Role::Primary {
            return self.promote_remaining_volumes(seen, deadline);
        }
        let mut retry = Retry::within(deadline);
        let mut outdated = Vec::new();
        if !seen.connected()
            && self.records.has_refused_as_source(UNIX_EPOCH)
            && self.outdate_by_handshake(deadline / 2)?
        {
            outdated.extend(seen.copies().map(|(peer, _)| peer.to_owned()));
        } else if !seen.connected() {
            self.node.consent(&self.node.observed()?, &[], "any more")?;
        }
        loop {
            let operation = DrbdOperation::Primary {
                resource: self.node.resource_name()?,
            };
            match self.try_run("promoted", &operation, retry.left().max(MIN_TIMEOUT))? {
                Ok(o) => {
                    let done = outcome(o, &operation.to_string())?;
                    return self.still_consent(done, &outdated);
                }
                Err(e) if passing(&e) && retry.again(self.node) => {}
                Err(e) => return Err(failure(&e)),
            }
        }
    }

    /// DRBD 8.4 changes roles one volume at a time, and the resource is Primary while any volume
    /// is. A demotion that failed at one volume has left those before it Secondary.
    fn promote_remaining_volumes(&self, seen: &Drbd, deadline: Duration) -> Performed {
        if seen.volumes.len() < 2 {
            return Ok(Done::already());
        }
        let resource = self.node.resource_name()?;
        outcome(
            self.run("promoted", &DrbdOperation::Primary { resource }, deadline)?,
            "primary",
        )
    }

    /// A link may have broken during the promotion: then it is not known here which node is right.
    fn still_consent(&self, done: Done, off: &[String]) -> Performed {
        let Err(mut lost) = self
            .node
            .consent(&self.node.observed()?, off, "after the promotion")
        else {
            return Ok(done);
        };
        let then = match self.demote(Duration::from_secs(5)) {
            Ok(_) => "the promotion was rolled back".to_owned(),
            Err(why) => format!("the rollback failed ({why}): this node is Primary"),
        };
        lost.message = format!("{}; {then}", lost.message);
        Err(lost)
    }

    /// Becomes Primary with evidence. A node that is off may still be shown as Primary until the
    /// kernel notices its loss.
    pub(super) fn promote_on(
        &self,
        action: &Action,
        off: &[String],
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> Performed {
        let proved = || {
            let mut off = off.iter();
            off.try_for_each(|node| FenceEvidence::check_peer_is_off(evidence, node))
        };
        proved()?;
        let seen = self.node.observed()?;
        if seen.role == Role::Primary {
            return self.promote_remaining_volumes(&seen, deadline);
        }
        self.node.consent(&seen, off, "any more")?;
        self.node.verify_attached_disk(&seen)?;
        self.node.record_peers_before_promotion(&seen);
        let ledger = self.records.ledger().map_err(|e| error(&e))?;
        let looks_ahead_afterwards =
            ledger.owner.as_ref() == Some(&self.node.name) && !seen.has_own_generation();
        if ledger.claimed_in.is_some() || looks_ahead_afterwards {
            self.record(|ledger| {
                ownership::record_takeover_start(ledger);
                ledger.unclaimed_generation |= looks_ahead_afterwards;
            })?;
        }
        let is_declared = matches!(action, Action::DeclareDataCurrent { .. });
        self.suspect_until_mounted(&seen, is_declared);
        if is_declared {
            self.forget_data_was_current()?;
            // A refused resync has outdated the disk, and has taken the generations that it had in common with the peer.
            let has_refused = seen.all_disks(Disk::Outdated) && self.node.diverged().is_some();
            if has_refused && seen.given_up() && self.node.family()?.core == Core::V84 {
                self.make_up_to_date(&seen, deadline)?;
            }
            if ledger.owner.as_ref() != Some(&self.node.name) {
                self.disown_generation(&seen, deadline)?;
            }
        }
        let resource = self.node.resource_name()?;
        let operation = match action {
            Action::DeclareDataCurrent { .. } => DrbdOperation::DeclareDataCurrent { resource },
            Action::PromoteUnfenced { .. } => DrbdOperation::PromoteUnfenced { resource },
            // DRBD has one word for both: it would also declare older data current.
            Action::PromoteWithoutQuorum { .. } if !seen.all_disks(Disk::UpToDate) => {
                return Err(failed(format!(
                    "{}: the local disk is not UpToDate any more",
                    self.resource.name
                )));
            }
            Action::PromoteWithoutQuorum { .. } => DrbdOperation::PromoteUnfenced { resource },
            _ => DrbdOperation::Primary { resource },
        };
        let mut retry = Retry::within(deadline);
        // The call that noticed the loss of the peer has used up the kernel's own retries before the fence-peer handler
        // answered; the next call uses that answer.
        let mut unfenced = 0;
        loop {
            proved()?;
            match self.try_run("promoted", &operation, retry.left().max(MIN_TIMEOUT))? {
                Ok(o) => {
                    let done = outcome(o, &operation.to_string())?;
                    return self.still_consent(done, off);
                }
                Err(e)
                    if (passing(&e) || e.kind() == ErrorKind::PeerIsPrimary)
                        && retry.again(self.node) => {}
                Err(e) if e.ret_code() == Some(SS_PRIMARY_NOP) && unfenced < 2 => unfenced += 1,
                Err(e) => return Err(failure(&e)),
            }
        }
    }

    /// For data that is declared current: DRBD calls it UpToDate from then on, even if the takeover
    /// is rolled back. The next takeover must not consider it current because of an earlier state
    /// in this boot.
    pub(in crate::node) fn forget_data_was_current(&self) -> Performed {
        for word in self.node.handler_reports(CURRENT_DIR) {
            match self.records.tidy(|| fs::remove_file(&word))? {
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                    return Err(failed(format!("{}: {e}", word.display())));
                }
                _ => {}
            }
        }
        self.record(Ledger::forget_data_was_current)
    }

    /// Resumes writes that the kernel suspended because nodes were lost. The evidence must be about
    /// that loss.
    pub(super) fn resume_io(
        &self,
        off: &[String],
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> Performed {
        let seen = self.node.observed()?;
        for node in off.iter().map(String::as_str).chain(seen.apart()) {
            FenceEvidence::check_peer_is_off(evidence, node)?;
        }
        if seen.suspended.is_none() {
            return Ok(Done::already());
        }
        let peer = listed(off);
        if seen.connected() || !seen.waits_for_fencing_alone() || !seen.all_disks(Disk::UpToDate) {
            return Err(failed(format!(
                "{}: I/O is not suspended solely for the fencing of {peer} ({})",
                self.resource.name,
                seen.suspended.unwrap_or_default()
            )));
        }
        for volume in seen.volumes.values() {
            let operation = DrbdOperation::ResumeIo {
                minor: Minor(volume.minor),
            };
            outcome(
                self.run("resumed", &operation, deadline)?,
                &operation.to_string(),
            )?;
        }
        Ok(Done::now())
    }

    /// For reading only: nothing is served, and the data here will be discarded.
    pub(super) fn promote_to_rescue(&self, deadline: Duration) -> Performed {
        let seen = self.node.observed()?;
        if seen.copies().any(|(_, p)| p.connected()) {
            return Err(failed(format!(
                "{}: connected again: there is nothing to rescue",
                self.resource.name
            )));
        }
        if seen.copies().count() == 1 {
            // The generation that this promotion begins must not let the node start alone after an interruption.
            self.node.update_guards(GuardEvent::UnreplicatedWrites)?;
            self.node.update_guards(GuardEvent::SplitBrain)?;
        }
        if seen.role == Role::Primary {
            return Ok(Done::already());
        }
        if seen.all_disks(Disk::Outdated) && self.node.family()?.core == Core::V84 {
            self.make_up_to_date(&seen, deadline).map_err(|failure| {
                let name = &self.resource.name;
                failure.remedy(format!("run `failover up {name}`, then this command again"))
            })?;
        }
        let resource = self.node.resource_name()?;
        let plain = DrbdOperation::Primary {
            resource: resource.clone(),
        };
        let whole = |disk| matches!(disk, Disk::UpToDate | Disk::Consistent | Disk::Outdated);
        // A node that resumed its I/O, or has rebooted since, has no record of a fenced peer.
        let forced = match self.try_run("promoted", &plain, deadline)? {
            Ok(o) => return outcome(o, &plain.to_string()),
            Err(e) => match e.ret_code() {
                Some(SS_PRIMARY_NOP) => DrbdOperation::PromoteUnfenced { resource },
                Some(SS_NO_UP_TO_DATE_DISK) if seen.volumes.values().all(|v| whole(v.disk)) => {
                    DrbdOperation::DeclareDataCurrent { resource }
                }
                _ => return Err(failure(&e)),
            },
        };
        self.forget_data_was_current()?;
        outcome(
            self.run("promoted", &forced, deadline)?,
            &forced.to_string(),
        )
    }

    /// Checks that all disks are new, and records that this node initializes them.
    fn begin_initializing(&self, deadline: Duration) -> Performed<()> {
        let state = self
            .node
            .waiting(|| self.node.with_drbd(|drbd| drbd.snapshot(deadline)))
            .map_err(|e| failure(&e))?;
        let Some(seen) = state.resource(&self.resource.name) else {
            return Err(failed(format!(
                "{}: not configured in the kernel",
                self.resource.name
            )));
        };
        if let Err(against) = seen.day_zero() {
            return Err(failed(format!(
                "these are not two fresh disks: {}",
                against.join("; ")
            )));
        }
        let volume = self.resource.volume;
        if let Some(disk) = self.node.conf.facts.volumes.get(&volume).map(|v| &v.disk)
            && self.records.holds_wiped_replica(volume, disk)
            && node_ops::mounts::find_btrfs(disk).is_ok_and(|found| found.is_some())
        {
            let (name, disk) = (&self.resource.name, disk.display());
            return Err(failed(format!("{disk} still holds the file system of the former store")).remedy(format!(
                "if that is not needed any more, run `failover down {name}`, `blkdiscard --zeroout --force {disk}` and `failover prepare {name}`"
            )));
        }
        // If the run ends after this point, it is continued, and the state is not mistaken for two disks with data.
        self.record(|ledger| ledger.initializing = true).map(drop)
    }

    pub(super) fn skip_initial_sync(&self, deadline: Duration) -> Performed {
        let seen = self.node.observed()?;
        self.begin_initializing(deadline)?;
        for volume in seen.volumes.values() {
            let operation = DrbdOperation::NewCurrentUuid {
                minor: Minor(volume.minor),
                options: NewUuidOptions::new().clear_bitmap(true),
            };
            outcome(
                self.run("skipped", &operation, deadline)?,
                &operation.to_string(),
            )?;
        }
        let in_sync = self
            .node
            .watch(deadline, |drbd| drbd.filter(|d| d.in_sync()).map(drop))?;
        in_sync.map(|()| Done::now()).ok_or_else(|| {
            failed(format!(
                "{}: DRBD has not accepted the zeroed replicas as in sync",
                self.resource.name
            ))
            .remedy("check the replication link, and run the command again")
        })
    }

    pub(super) fn initialize_from_here(&self, deadline: Duration) -> Performed {
        let resource = self.node.resource_name()?;
        self.begin_initializing(deadline)?;
        let operation = DrbdOperation::InitializeFromHere { resource };
        match self.try_run("promoted", &operation, deadline)? {
            Ok(o) => outcome(o, &operation.to_string()),
            Err(e) => {
                self.record(|ledger| ledger.initializing = false)?;
                Err(failure(&e))
            }
        }
    }

    pub(super) fn demote(&self, deadline: Duration) -> Performed {
        // From now on, a peer that connects could overwrite this replica.
        self.node.mark_ahead_of_peer_until_reboot()?;
        // If this fails, the helper tries again before a resync.
        let _ = self.node.conclude_abandoned_segment();
        let resource = self.node.resource_name()?;
        let mut retry = Retry::within(deadline);
        loop {
            let left = retry.left().max(MIN_TIMEOUT);
            match self.change("demoted", || {
                self.node.with_drbd(|d| d.secondary(&resource, left))
            })? {
                Ok(o) => return outcome(o, "secondary"),
                Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Done::already()),
                // A short use, e.g. by udev or blkid. If it lasts, the error names the holders.
                Err(e)
                    if (passing(&e) || e.kind() == ErrorKind::Busy) && retry.again(self.node) => {}
                Err(e) => return Err(self.busy(&e)),
            }
        }
    }

    pub(super) fn await_peer_secondary(&self, peer: &str, deadline: Duration) -> Performed {
        self.node.verify_not_older(&self.node.observed()?)?;
        // The peer asks before it releases. If no address can be bound, it is told that nothing waits here.
        let mut paths = self.node.paths();
        paths.retain(|p| p.node == peer);
        let _answers: Vec<_> = paths
            .iter()
            .filter_map(|p| {
                Answers::begin(
                    p.ours,
                    &self.resource.name,
                    self.node.armed_channels(&paths),
                )
                .ok()
            })
            .collect();
        let limit = Retry::within(deadline);
        let seen = loop {
            let seen = self.node.watch(limit.left(), |drbd| {
                let Some(drbd) = drbd else {
                    return Some(Err("the resource was taken down".to_owned()));
                };
                let Some(source) = drbd.peers.get(peer).filter(|p| p.connected()) else {
                    return Some(Err(format!("the connection to {peer} was lost")));
                };
                if drbd.role == Role::Primary {
                    return Some(Ok(true));
                }
                // A verify may have found differences since this was planned.
                if drbd.differs_from(peer).is_some() {
                    return Some(Ok(false));
                }
                (source.role == Role::Secondary && drbd.all_disks(Disk::UpToDate))
                    .then_some(Ok(true))
            })?;
            match seen {
                Some(Ok(false)) => self.node.still_differs(Some(peer), &limit)?,
                seen => break seen,
            }
        };
        match seen {
            Some(Ok(_)) => Ok(Done::now()),
            Some(Err(why)) => Err(failed(why).remedy(format!(
                "nothing was changed here; if {peer} has failed, `failover takeover {}`",
                self.resource.name
            ))),
            None => Err(Failure::new(
                FailureKind::Timeout,
                format!(
                    "{peer} did not release the store within {}",
                    human::duration(deadline)
                ),
            )
            .remedy(format!(
                "run `failover release {}` there",
                self.resource.name
            ))),
        }
    }

    pub(super) fn await_peer_primary(&self, peer: &str, deadline: Duration) -> Performed {
        let name = &self.resource.name;
        // A lost link may return in this time. A connection that DRBD no longer tries to make will not.
        let seen = self.node.watch(deadline, |drbd| match drbd {
            None => Some(false),
            Some(d) if d.primary_peer().is_some() => Some(true),
            Some(d) => {
                let given_up = d.peers.get(peer).is_none_or(PeerFacts::given_up);
                given_up.then_some(false)
            }
        })?;
        match seen {
            Some(true) => Ok(Done::now()),
            None if self.node.observed()?.connected_to(peer) => Err(Failure::new(
                FailureKind::Timeout,
                format!(
                    "{peer} did not take the store within {}",
                    human::duration(deadline)
                ),
            )
            .remedy(format!(
                "run `failover handover {name}` there first and wait until it is ready to \
                 take over"
            ))),
            _ => Err(failed(format!(
                "the connection to {peer} was lost before it had taken the store"
            ))
            .remedy(format!(
                "check `failover status {name}` on both nodes: if neither is active, restore \
                 the link and run `failover start {name}` here"
            ))),
        }
    }
}

/// Whether the reason may disappear without further action.
pub(super) fn passing(e: &drbd_nl::Error) -> bool {
    e.kind() == ErrorKind::Transient
}
