//! Plans a takeover, in which this node serves without the consent of the failed nodes.
//!
//! Two nodes must never write independently, because the writes of one of them would have to be
//! discarded. So the plan demands evidence that every lost peer is off, and it is refused while a
//! live, connected peer is Primary. There are two exceptions, in which the decision is made
//! elsewhere: an arbiter has granted the ownership, or DRBD's quorum permits the promotion.
//!
//! The local replica must have every acknowledged write, or clients would silently get old data.
//! DRBD's UpToDate does not prove that, so the replica's standing must also be current or ahead.
//! `--declare-data-current` turns the errors about the local data into warnings. It accepts a loss
//! of data but never a second owner, so the evidence is still required.
//!
//! A rollback reconnects last, after the demotion, so that a returning peer does not connect to a
//! Primary that is about to step down.

use std::time::Duration;

use super::{Planner, QUICK_STEP_DEADLINE};
use crate::base::finding::Code;
use crate::base::human;
use crate::base::remedy::{Subcommand as Run, advice};
use crate::model::action::Action;
use crate::model::evidence::Power;
use crate::model::facts::{Disk, Drbd, Role};
use crate::model::plan::{EvidenceNeed, Irreversible, Step};
use crate::model::readiness::Blocks;
use crate::model::replica::{Behind, Doubt, Proof, Standing};
use crate::model::request::Takeover;
use crate::placement::{StartFailed, listed};

impl Planner<'_> {
    pub(super) fn plan_takeover(&mut self, takeover: &Takeover) {
        if takeover.granted.is_some() {
            self.plan_takeover_granted_by_arbiter(takeover.requested);
            return;
        }
        if takeover.by_quorum {
            self.plan_takeover_by_quorum();
            return;
        }
        let name = self.resource_name();
        let facts = self.facts;
        if let Some(drbd) = &facts.drbd
            && drbd.role == Role::Primary
            && self.writes_wait_for_lost_peer(drbd, takeover)
        {
            self.plan_resume_io_without_peer(drbd, takeover);
            return;
        }
        self.check_service_can_start_for_takeover();
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        let resumes_takeover = self.has_interrupted_operation("takeover");
        let disconnected_by_earlier_run = self.disconnected_by_earlier_takeover(drbd);
        if drbd.role == Role::Primary {
            self.check_primary_is_recorded_owner(drbd, &["takeover", "start", "handover"]);
            if facts.ledger.owner.as_deref() == Some(&facts.node) && !resumes_takeover {
                let mut peers = self.other_replica_nodes().into_iter();
                let is_attested_but_connected =
                    |n: &&str| takeover.attest.is_some() && drbd.connected_to(n);
                if let Some(peer) = peers
                    .find(is_attested_but_connected)
                    .filter(|_| drbd.freezes())
                {
                    self.refuse_until_io_is_suspended(peer);
                    return;
                }
                self.add_warning(
                    Code::NothingToDo,
                    &name,
                    "this node is already active",
                    format!("`failover start {name}` starts any stopped containers"),
                );
                return;
            }
        }
        let lost_peers = self.find_lost_peers(drbd, takeover);
        let data_current_declaration = takeover.declare_data_current.as_ref();
        if drbd.role != Role::Primary {
            self.check_local_data(
                drbd,
                data_current_declaration.is_some(),
                disconnected_by_earlier_run,
                &lost_peers,
            );
        }
        self.require_fence_evidence(takeover, &lost_peers);
        let is_attested = takeover.attest.is_some();
        let mut promote_action = None;
        let surviving_peers = drbd
            .copies()
            .filter(|(node, _)| !lost_peers.iter().any(|g| g == node));
        let surviving_peers: Vec<_> = surviving_peers.map(|(node, _)| node.to_owned()).collect();
        // An interrupted takeover that promoted this node may have disconnected the peers, so this
        // run's rollback must reconnect them. If the interrupted run had already begun to reconnect
        // them, doing so again is harmless.
        let promoted_by_earlier_run =
            resumes_takeover && drbd.role == Role::Primary && drbd.given_up();
        let mut disconnect_step_index =
            (disconnected_by_earlier_run || promoted_by_earlier_run).then_some(0);
        if drbd.role != Role::Primary {
            // Lost peers are disconnected first, because the promotion would wait for a connection
            // that still looks established.
            let needs_disconnect = |node: &&String| {
                let peer = drbd.peers.get(*node);
                peer.is_some_and(|p| (is_attested || p.connected()) && !p.given_up())
            };
            let peers_to_disconnect: Vec<_> = lost_peers
                .iter()
                .filter(needs_disconnect)
                .cloned()
                .collect();
            if !peers_to_disconnect.is_empty() {
                disconnect_step_index = Some(self.steps.len());
                self.add_downtime_step(
                    Action::Disconnect {
                        from: peers_to_disconnect,
                    },
                    self.resource.deadlines.drbd,
                );
            }
            if takeover.promote_unfenced.is_none() {
                self.check_fence_peer_can_answer(drbd);
            }
            let powered_off_nodes = lost_peers;
            // Two lost replicas may share writes in this replica's generation, and only the step
            // that declares the data current keeps DRBD from overwriting them.
            let may_overwrite_shared_writes = powered_off_nodes.len() > 1
                && surviving_peers.is_empty()
                && facts.replica().standing != Standing::Current;
            promote_action = Some(
                match (data_current_declaration, &takeover.promote_unfenced) {
                    (Some(accepted), _)
                        if !drbd.all_disks(Disk::UpToDate) || may_overwrite_shared_writes =>
                    {
                        Action::DeclareDataCurrent {
                            accepted: accepted.clone(),
                            off: powered_off_nodes,
                        }
                    }
                    (_, Some(accepted)) => Action::PromoteUnfenced {
                        accepted: accepted.clone(),
                        off: powered_off_nodes,
                    },
                    _ if drbd.lacks_quorum() => Action::PromoteWithoutQuorum {
                        off: powered_off_nodes,
                    },
                    _ => Action::PromoteFenced {
                        off: powered_off_nodes,
                    },
                },
            );
        }
        // The rollback cannot revert `--declare-data-current` or a promotion without quorum: after
        // either, DRBD treats the other replicas as outdated.
        if matches!(
            promote_action,
            Some(Action::DeclareDataCurrent { .. } | Action::PromoteWithoutQuorum { .. })
        ) {
            self.mark_irreversible(Irreversible::DeclaredCurrent);
        }
        self.add_start_serving_steps(promote_action, true, false);
        if let Some(from_step) = disconnect_step_index {
            // The rollback reconnects last: a returning peer must not connect to a Primary that is
            // about to step down.
            self.append_to_rollback(from_step, Action::Connect, self.resource.deadlines.drbd);
        }
        if drbd.given_up() || disconnect_step_index.is_some() {
            self.add_followup_step(Action::Connect, self.resource.deadlines.drbd);
        }
        // The failed node's last writes may have reached only some of the surviving disks. This
        // node therefore resyncs the surviving peers now, so that they have the data that it serves
        // if it fails too.
        for node in surviving_peers {
            if drbd.unconfirmed_by(&node).is_some() {
                self.add_followup_step(Action::ResyncPeer { node }, self.resource.deadlines.sync);
            }
        }
    }

    /// Plans the rest of a takeover that an arbiter has granted. The agent has already made this
    /// node Primary, so only the store and the containers remain to be started.
    fn plan_takeover_granted_by_arbiter(&mut self, takeover_was_requested: bool) {
        self.check_service_can_start_for_takeover();
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        if drbd.role != Role::Primary {
            let name = self.resource_name();
            self.add_error(
                Code::NotPrimary,
                &name,
                "an arbiter has made this node the owner, and it is not Primary",
                "`failover-agent` makes it Primary first",
            );
            return;
        }
        self.add_start_serving_steps(None, true, takeover_was_requested);
    }

    /// Plans a takeover under the quorum engine. DRBD promotes only a node that has quorum, so the
    /// promotion itself is the evidence, and no node needs to be fenced.
    fn plan_takeover_by_quorum(&mut self) {
        self.check_service_can_start_for_takeover();
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        let name = self.resource_name();
        if let Some(peer) = drbd.primary_peer() {
            self.add_error(
                Code::PeerPrimary,
                &name,
                format!("{peer} is Primary and active"),
                advice!("{} moves it", self.remedy_on_this_node(Run::Switch)),
            );
        }
        if drbd.quorum.is_none() {
            let evidence = "its `quorum` is off, so a promotion would prove nothing";
            let remedy = "options { quorum majority; } in drbd.conf";
            self.add_error(Code::QuorumOff, &name, evidence, remedy);
        } else if drbd.lacks_quorum() {
            let disconnected_nodes = drbd.peers.iter().filter(|(_, p)| !p.connected());
            let disconnected_nodes: Vec<_> = disconnected_nodes.map(|(name, _)| name).collect();
            self.add_error(
                Code::NoQuorum,
                &name,
                format!(
                    "this node has no quorum without {}",
                    listed(&disconnected_nodes)
                ),
                format!("restore {} or the links", listed(&disconnected_nodes)),
            );
        }
        // The promotion is repeated even if an interrupted run left this node Primary, because it
        // proves that the node has quorum now.
        self.add_start_serving_steps(Some(Action::PromoteQuorate), true, false);
    }

    /// Adds a step that runs once the service is up. Its failure is reported, and causes no
    /// rollback.
    fn add_followup_step(&mut self, action: Action, deadline: Duration) {
        let mut step = Step::new(action, deadline);
        step.optional = true;
        step.stays = true;
        self.steps.push(step);
    }

    /// Whether the writes of this Primary wait for a failed peer. Either the kernel has suspended
    /// them, or it sends them to a peer that is off without having noticed that yet. The second
    /// case does not count on an active node whose fencing policy never suspends writes, because
    /// its writes continue by themselves.
    fn writes_wait_for_lost_peer(&self, drbd: &Drbd, takeover: &Takeover) -> bool {
        let mut peers = self.other_replica_nodes().into_iter();
        let has_unnoticed_peer_loss = peers.any(|n| drbd.connected_to(n) && takeover.knows_off(n));
        let is_owner = self.facts.ledger.owner.as_deref() == Some(&self.facts.node);
        let is_active = is_owner && !self.has_interrupted_operation("takeover");
        (drbd.suspended_for_fencing && !drbd.connected())
            || (has_unnoticed_peer_loss && (drbd.freezes() || !is_active))
    }

    /// Plans the resumption of I/O on a Primary that has lost a peer. The kernel suspends its
    /// writes until the peer is confirmed off. If the kernel has not noticed the loss yet, the plan
    /// disconnects the peer instead of waiting.
    fn plan_resume_io_without_peer(&mut self, drbd: &Drbd, takeover: &Takeover) {
        let node = &self.facts.node;
        let name = self.resource_name();
        self.check_primary_is_recorded_owner(
            drbd,
            super::REQUESTS_EXCUSING_UNRECORDED_PRIMARY.as_slice(),
        );
        let lost_peers = self.find_lost_peers(drbd, takeover);
        let lost_peer_names = listed(&lost_peers);
        self.require_fence_evidence(takeover, &lost_peers);
        if !drbd.all_disks(Disk::UpToDate) {
            self.add_error(
                Code::DiskNotUpToDate,
                &name,
                format!("the disk of {node} is not UpToDate: the suspended writes would fail"),
                format!("bring {lost_peer_names} back; its disk has the data"),
            );
        }
        if drbd.suspended.is_some() && !drbd.waits_for_fencing_alone() {
            self.add_error(
                Code::IoSuspended,
                &name,
                format!(
                    "its I/O is suspended for a reason besides the failure of {lost_peer_names} ({})",
                    drbd.suspended.as_deref().unwrap_or_default()
                ),
                "resolve the other reason first",
            );
        }
        let is_lost = |name: &str| lost_peers.iter().any(|g| g == name);
        let surviving_peer_count = drbd.copies().filter(|(name, _)| !is_lost(name)).count();
        let remaining_disks_text = if surviving_peer_count == 0 {
            "this node's disk alone".to_owned()
        } else {
            format!("{} disks", surviving_peer_count + 1)
        };
        self.add_warning(
            Code::WeakPromise,
            &name,
            format!("from then on every write is acknowledged on {remaining_disks_text}, until {lost_peer_names} is back and has resynced"),
            format!("`failover wait-sync {name}` waits for that"),
        );
        let deadline = self.resource.deadlines.drbd;
        let lost_but_connected_peers = lost_peers.iter().filter(|n| drbd.connected_to(n));
        let peers_to_disconnect: Vec<_> = lost_but_connected_peers.cloned().collect();
        let must_disconnect = !peers_to_disconnect.is_empty();
        if must_disconnect {
            self.append_to_rollback(self.steps.len(), Action::Connect, deadline);
            self.add_downtime_step(
                Action::Disconnect {
                    from: peers_to_disconnect,
                },
                deadline,
            );
        }
        self.mark_irreversible(Irreversible::Writes);
        self.add_downtime_step(Action::ResumeIo { off: lost_peers }, deadline);
        let facts = self.facts;
        let is_fully_serving = facts.mount.store.is_some()
            && facts.ledger.owner.as_deref() == Some(&facts.node)
            && facts
                .containers
                .values()
                .all(|container| !container.is_down());
        if is_fully_serving {
            self.add_step(Action::RecordSeen, QUICK_STEP_DEADLINE);
        } else {
            // An interrupted operation has promoted this node, but has not brought the whole
            // service up.
            self.check_service_can_start_for_takeover();
            self.add_start_serving_steps(None, true, false);
        }
        if must_disconnect || self.disconnected_by_earlier_takeover(drbd) {
            self.add_followup_step(Action::Connect, self.resource.deadlines.drbd);
        }
    }

    /// Whether a connection is StandAlone because the interrupted takeover that this run continues
    /// has disconnected it, in this boot.
    fn disconnected_by_earlier_takeover(&self, drbd: &Drbd) -> bool {
        let facts = self.facts;
        let interrupted_takeover = facts
            .open
            .as_ref()
            .filter(|_| self.has_interrupted_operation("takeover"));
        drbd.given_up()
            && interrupted_takeover
                .is_some_and(|run| run.before.disconnected && run.boot_id == facts.boot_id)
    }

    /// Checks that the store and the containers can start here. A problem of a single container is
    /// only a warning, because the others can still serve, unless the placement demands a rollback
    /// after a failed start.
    fn check_service_can_start_for_takeover(&mut self) {
        let store_volume = self.resource.volume;
        for (number, volume) in self
            .facts
            .conf
            .volumes
            .iter()
            .filter(|(n, _)| **n != store_volume)
        {
            self.add_warning(
                Code::VolumeNotPlaced,
                format!("volume {number} of {}", self.resource_name()),
                "it is promoted with the store, but not mounted",
                format!(
                    "if a container uses its data, mount {} and restart that container",
                    volume.device.display()
                ),
            );
        }
        let first_new_finding = self.findings.len();
        self.check_service_can_start();
        if self.resource.start_failed == Some(StartFailed::Undo) {
            return;
        }
        for finding in &mut self.findings[first_new_finding..] {
            if finding.blocks() == Blocks::Container {
                finding.severity = crate::base::finding::Severity::Warning;
            }
        }
    }

    /// Refuses an attested takeover on the active node while DRBD still shows `peer` as connected.
    /// No writes are suspended yet, so there are none to resume.
    fn refuse_until_io_is_suspended(&mut self, peer: &str) {
        let name = self.resource_name();
        let detection_time_text = self.dead_peer_detection_time_text();
        self.add_error(
            Code::PeerConnected,
            &name,
            format!("this node is active, and DRBD still shows {peer} as connected"),
            format!(
                "DRBD notices{detection_time_text} that {peer} is off, and suspends I/O; run this \
             again then"
            ),
        );
    }

    /// Returns " within N s", the time that DRBD needs to notice a dead peer, for use in a message.
    /// The text is empty if that time is unknown.
    fn dead_peer_detection_time_text(&self) -> String {
        let detection_time_in_kernel = self.facts.drbd.as_ref().and_then(|d| d.notices_within);
        let detection_time = detection_time_in_kernel.or(self.facts.conf.notices_within);
        detection_time.map_or_else(String::new, |time| {
            format!(" within {} s", time.as_secs_f64().ceil())
        })
    }

    /// Returns the peers that cannot consent to the takeover: those that are disconnected, and
    /// those that are off although DRBD still shows them as connected.
    ///
    /// A live, connected peer refuses the takeover if it is Primary, or if no peer is lost at all.
    fn find_lost_peers(&mut self, drbd: &Drbd, takeover: &Takeover) -> Vec<String> {
        let name = self.resource_name();
        let mut lost_peers = Vec::new();
        let mut live_peers = Vec::new();
        for node in self.other_replica_nodes() {
            if !drbd.connected_to(node) {
                lost_peers.push(node.to_owned());
            } else if takeover.were_apart.contains(node) {
                self.add_error(
                    Code::LinkCameBack,
                    &name,
                    format!("{node} was confirmed off while disconnected, but has reconnected"),
                    format!(
                        "it is running, so the proof is not valid: check {node}; then \
                    `failover switch {name} --to {}`, or take over again",
                        self.facts.node
                    ),
                );
                lost_peers.push(node.to_owned());
            } else if takeover.knows_off(node) {
                lost_peers.push(node.to_owned());
            } else {
                live_peers.push(node);
            }
        }
        let detection_time_text = self.dead_peer_detection_time_text();
        let role_of = |node: &str| drbd.peers.get(node).map_or(Role::Unknown, |p| p.role);
        let live_primary = live_peers.iter().find(|n| role_of(n) == Role::Primary);
        // If all peers are alive and connected, there is no failed node to take over from, and the
        // request is refused. The exception is a node that became Primary before its peers
        // returned.
        let has_nothing_to_take_over = lost_peers.is_empty() && drbd.role != Role::Primary;
        let blocking_peer =
            live_primary.or_else(|| live_peers.first().filter(|_| has_nothing_to_take_over));
        let Some(peer) = blocking_peer else {
            return lost_peers;
        };
        self.add_error(
            Code::PeerConnected,
            &name,
            format!("DRBD still shows {peer} as connected and {}", role_of(peer)),
            format!(
                "if it just lost power, DRBD notices{detection_time_text}; try again then. If it runs, \
            `failover switch {name} --to {}` moves the service here",
                self.facts.node
            ),
        );
        if live_primary.is_some() {
            self.add_error(
                Code::PeerPrimary,
                &name,
                format!("{peer} is Primary"),
                "two active nodes would cause a split brain",
            );
        }
        lost_peers
    }

    /// Makes the plan require evidence that each lost peer is off, from the operator's attestation
    /// or else from the fence device.
    fn require_fence_evidence(&mut self, takeover: &Takeover, lost_peers: &[String]) {
        let name = self.resource_name();
        for node in lost_peers {
            if let Some(attestation) = &takeover.attest {
                self.add_warning(
                    Code::AttestedOnly,
                    node,
                    format!("only attested to be off: {attestation}"),
                    "a wrong attestation causes a split brain and data loss; prefer fencing",
                );
                self.require_proof_node_is_off(node, format!("attested {attestation}"));
                continue;
            }
            let evidence_source =
                match (&takeover.fencer, self.resource.fence.off_command(node)) {
                    (Some(custom_fencer), _) => custom_fencer.replace("{node}", node),
                    (None, Some(off_command)) => format!("`{off_command}`"),
                    (None, None) => {
                        self.add_error(
                        Code::NoFenceMethod,
                        node,
                        "the placement has no fence device, so the node cannot be confirmed off",
                        format!("power {node} off manually and attest to it: `failover \
                         takeover {name} --attest \"who: what was done\"`"),
                    );
                        continue;
                    }
                };
            match takeover.power.get(node) {
                Some(Power::Unknown(why)) => self.add_warning(
                    Code::PeerWasPowered,
                    node,
                    format!("the fence agent cannot tell its power state ({why})"),
                    "the takeover is aborted if the state is still unknown after fencing",
                ),
                Some(Power::On) => self.add_warning(
                    Code::PeerWasPowered,
                    node,
                    "it is powered on: any writes that it acknowledged after the link failed \
                     are missing here",
                    "if that node can still be reached, prefer `release` there; otherwise the \
                     first step fences it",
                ),
                _ => {}
            }
            if takeover.power.get(node) != Some(&Power::Off) {
                self.mark_irreversible(Irreversible::PeerOff { node: node.clone() });
            }
            self.require_proof_node_is_off(node, format!("{evidence_source}, then read back"));
        }
    }

    fn require_proof_node_is_off(&mut self, node: &str, evidence_source: String) {
        self.fence_evidence_needs.push(EvidenceNeed {
            node: node.to_owned(),
            from: evidence_source,
            bystander: false,
        });
    }

    /// Checks whether the local data may be served without asking the peer. With
    /// `is_declared_current`, the operator has accepted a loss of data, and the errors become
    /// warnings.
    fn check_local_data(
        &mut self,
        drbd: &Drbd,
        is_declared_current: bool,
        disconnected_by_earlier_run: bool,
        lost_peers: &[String],
    ) {
        let node = &self.facts.node;
        let name = self.resource_name();
        let peer_names = if lost_peers.is_empty() {
            self.peer_names_text()
        } else {
            listed(lost_peers)
        };
        let facts = self.facts;
        let declare_current_command = format!(
            "`failover takeover {name} --declare-data-current \"who: I accept losing what {peer_names} acknowledged since\"`"
        );
        let first_new_finding = self.findings.len();
        // A replica that is ahead of its peer need not be UpToDate yet: after a boot, DRBD gives
        // its disk that state only once the peer is fenced.
        if !drbd.all_disks(Disk::UpToDate) && !facts.replica().is_ahead() {
            let disk_states: Vec<_> = drbd
                .volumes
                .iter()
                .map(|(n, v)| format!("volume {n} {}", v.disk))
                .collect();
            let local_disks = || drbd.volumes.values().map(|v| v.disk);
            let has_surviving_peer = drbd
                .copies()
                .any(|(name, p)| p.connected() && !lost_peers.iter().any(|g| g == name));
            let use_other_node_remedy = "use a node with an UpToDate replica";
            let (detail, remedy) = if local_disks().any(Disk::is_lost) {
                (
                    "; it is not attached",
                    format!(
                        "{use_other_node_remedy}; or run `failover up {name}`, which attaches it or says why it cannot"
                    ),
                )
            } else if local_disks().all(|disk| disk >= Disk::Consistent) && has_surviving_peer {
                (
                    "",
                    format!(
                        "wait until the other nodes have noticed the loss of {peer_names}, and run the command again; if the state stays: {declare_current_command}"
                    ),
                )
            } else {
                let has_inconsistent_disk = local_disks().any(|disk| disk < Disk::Outdated);
                (
                    if has_inconsistent_disk {
                        "; it mixes old and new blocks and was never a consistent state"
                    } else {
                        ""
                    },
                    format!(
                        "{use_other_node_remedy}; the only alternative here is dangerous: {declare_current_command}"
                    ),
                )
            };
            let evidence = format!(
                "the disk of {node} is not UpToDate: {}{detail}",
                disk_states.join(", ")
            );
            self.add_error(Code::DiskNotUpToDate, &name, evidence, remedy);
        }
        if let Some(kib) = drbd.differed(&self.facts.ledger, &self.facts.node) {
            self.add_warning(
                Code::OutOfSync,
                &name,
                format!("{} differed from the replica on {peer_names} in an online verify", human::kib(kib)),
                format!("{peer_names} is not resynced while this replica may be damaged; see `failover status {name}` afterwards"),
            );
        }
        // A reported split brain refuses the takeover. So does a StandAlone connection, which
        // suggests one, unless this node dropped the connection itself: in an interrupted takeover,
        // or by refusing a resync from its possibly damaged replica.
        if facts.replica().standing == Standing::Diverged {
            self.report_split_brain();
        } else if drbd.given_up() && !disconnected_by_earlier_run && facts.damaged.is_none() {
            self.add_error(
                Code::SplitBrainSuspected,
                &name,
                format!(
                    "the connection to {peer_names} is not configured (StandAlone): it was \
                 disconnected manually, or DRBD dropped it because the data diverged"
                ),
                advice!(
                    "if it was only disconnected, run {} first, then retry; otherwise compare both nodes; to override: {declare_current_command}",
                    self.remedy_on_this_node(Run::Up)
                ),
            );
        }
        // Without an attached disk, DRBD shows nothing about how current the data is. The check is
        // then skipped, unless a record already marks the replica as outdated.
        if drbd.attached() || facts.outdated.is_some() {
            self.check_data_is_current(drbd, &peer_names, &declare_current_command);
        }
        if is_declared_current {
            // The operator has accepted the risk, so the errors about the local data become
            // warnings. The operation journal keeps the operator's statement.
            for finding in &mut self.findings[first_new_finding..] {
                finding.severity = crate::base::finding::Severity::Warning;
                finding.replace_remedy("accepted by the operator");
            }
        }
    }

    /// Refuses the request if `peer` has continued without this node, or may have: a record says
    /// so, the agent's record is unread, or the last resync is unconfirmed. Returns whether it
    /// refused. `fallback_remedy` is the remedy for the case that the peer's disk is lost.
    pub(super) fn refuse_if_peer_may_have_continued(
        &mut self,
        peer: &str,
        fallback_remedy: &str,
    ) -> bool {
        let mut remedy = format!("connect to {peer} if its disk can still be read");
        let evidence = match self.facts.replica().standing {
            Standing::Behind(Behind::Recorded(record)) => format!(
                "{peer} continued without this node, and acknowledged writes that are missing \
                 here (according to {record})"
            ),
            Standing::Unknown(Doubt::RecordUnseen) => {
                remedy += ", or have the agent read the record with `failover disarm ignore --reason TEXT`";
                format!(
                    "failover-agent may have let {peer} continue without this node: its record in \
                     etcd has not been read here"
                )
            }
            Standing::Unknown(Doubt::ResyncUnconfirmed) => format!(
                "{peer} never confirmed the end of the last resync to this node, and may have acknowledged writes alone since"
            ),
            _ => return false,
        };
        let remedy = format!("{remedy}; otherwise {fallback_remedy}");
        self.add_error(Code::DataMayBeStale, self.resource_name(), evidence, remedy);
        true
    }

    /// Checks whether the local data is known to contain everything that the peer acknowledged.
    fn check_data_is_current(&mut self, drbd: &Drbd, peer: &str, declare_current_command: &str) {
        let node = &self.facts.node;
        let name = self.resource_name();
        let facts = self.facts;
        if self.refuse_if_peer_may_have_continued(peer, declare_current_command) {
            return;
        }
        let replica = facts.replica();
        let last_current_text = match (replica.proof, &facts.ledger.current) {
            (Some(Proof::Connected), _) => "DRBD shows now that it is current".to_owned(),
            (Some(Proof::Resynced(at)), _) => format!("its resync ended at {at}"),
            (Some(Proof::Seen(at)), _) => format!("it was last seen to be current at {at}"),
            (Some(Proof::ReceivedWrites), _) => {
                format!("it has received the writes of {peer} since it was brought up")
            }
            (None, None) => "it was not seen to be current yet".to_owned(),
            (None, Some(seen)) => format!(
                "it was last seen to be current at {}, before this node's last boot",
                seen.at
            ),
        };
        match replica.standing {
            Standing::Ahead { epoch } => self.warn_replica_is_ahead(peer, epoch),
            Standing::Current => self.add_warning(
                Code::DataSeenCurrent,
                &name,
                format!(
                    "the replica on {node}: {last_current_text}; fencing resource-and-stonith has \
                 suspended I/O on {peer} since the link was lost"
                ),
                format!(
                    "no acknowledged write is missing here, unless I/O on {peer} was resumed with an attestation"
                ),
            ),
            Standing::Unknown(Doubt::Unfenced) if facts.policy_unconfirmed => self.add_error(
                Code::FreshnessNotProved,
                &name,
                format!(
                    "the replica on {node}: {last_current_text}; {peer} has not confirmed that it has \
                     `fencing resource-and-stonith` too, and may have acknowledged writes after the link was lost"
                ),
                format!("restore {peer} if possible; otherwise {declare_current_command}"),
            ),
            Standing::Unknown(Doubt::Unfenced) => self.add_error(
                Code::FreshnessNotProved,
                &name,
                format!(
                    "the replica on {node}: {last_current_text}; {peer} may have acknowledged writes after \
                 the link was lost, which it lacks (fencing is {})",
                    drbd.fencing.as_deref().unwrap_or("not known")
                ),
                format!(
                    "restore {peer} if possible; otherwise {declare_current_command}. To prevent this, set \
                 `fencing resource-and-stonith` in drbd.conf, which suspends I/O while the nodes \
                 are disconnected"
                ),
            ),
            // A replica that was current in this boot reaches this arm only with a stale disk or a
            // split brain. `check_local_data` has already reported both, so no finding is added.
            _ if replica.proof.is_some() => {}
            _ => self.add_error(
                Code::DataMayBeStale,
                &name,
                format!(
                    "nothing shows that the replica was current when the link was lost: {last_current_text}"
                ),
                format!("connect to the peer if its disk can still be read; otherwise {declare_current_command}"),
            ),
        }
    }

    /// Adds a warning that states why a replica that is ahead may serve without asking `peer`.
    pub(super) fn warn_replica_is_ahead(&mut self, peer: &str, epoch: u64) {
        self.add_warning(
            Code::DataSeenCurrent,
            self.resource_name(),
            format!(
                "the replica on {} has been ahead of {peer} since epoch {epoch}",
                self.facts.node
            ),
            format!(
                "no acknowledged write is missing here, unless {peer} has taken over with `--declare-data-current`"
            ),
        );
    }
}
