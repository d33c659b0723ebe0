//! Plans `resync`, for two replicas that differ although both count as UpToDate, and `reload`, for
//! a placement or drbd.conf that was changed while in use.
//!
//! `resync` overwrites this node's replica, so it is refused on a Primary, whose replica is in use.
//! It is also refused while the nodes are disconnected, unless the ledger records the difference,
//! as it does after an interrupted run. Without that record, DRBD could take the bad replica for
//! the newer replica at the reconnect, and overwrite the good replica.

use super::{Planner, QUICK_STEP_DEADLINE};
use crate::base::finding::{Code, Severity};
use crate::base::human;
use crate::base::remedy::{Subcommand as Run, advice};
use crate::model::action::Action;
use crate::model::facts::{Disk, Drbd, Role};

impl Planner<'_> {
    pub(super) fn plan_resync_from_peer(&mut self) {
        let name = self.resource_name();
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        let peer = self.choose_sync_source(drbd);
        if drbd.role == Role::Primary {
            self.add_error(
                Code::Serving,
                &name,
                "this node is Primary, so its replica is in use",
                advice!(
                    "run it on the node with the bad replica. If that is this node: {}, this command again, then {} \
                     here ({peer} keeps the correct replica)",
                    self.remedy_on_this_node(Run::Stop),
                    self.remedy_on_this_node(Run::Start)
                ),
            );
            return;
        }
        // There is nothing to do only if the peer is connected and in sync. If an interrupted run
        // has left it disconnected, or a resync is still running, planning continues.
        if drbd.in_sync_with(&peer) {
            self.add_warning(
                Code::NothingToDo,
                &name,
                format!("DRBD knows of no difference from the replica on {peer}"),
                "an online verify compares them",
            );
            return;
        }
        // A resync may start from a disconnected state only to continue an interrupted run, which
        // shows in the difference that it recorded in the ledger. After any other disconnect, DRBD
        // might consider this node's bad replica the newer one, and overwrite the good replica.
        let resumes_interrupted_resync =
            self.facts.ledger.differs_kib.is_some() && self.facts.split_brain.is_none();
        let connected_peer = drbd.peers.get(&peer).filter(|p| p.connected());
        if connected_peer.is_none() && !resumes_interrupted_resync {
            self.check_connected_to(drbd, &[&peer]);
            return;
        }
        if connected_peer.is_some_and(|p| !p.all_disks(Disk::UpToDate)) {
            self.add_error(
                Code::PeerDiskNotUpToDate,
                &name,
                format!("the replica on {peer} is not UpToDate, so it cannot be the sync source"),
                "run it on the node with the bad replica",
            );
        }
        if let Some(kib) = drbd.marked(&peer) {
            let out_of_sync_size = human::kib(kib);
            self.add_warning(
                Code::OutOfSync,
                &name,
                format!("{out_of_sync_size} of this replica will be overwritten from {peer}"),
                "until the resync ends this node cannot take over",
            );
            self.add_step(Action::RecordSeen, QUICK_STEP_DEADLINE);
        }
        let deadline = self.resource.deadlines.sync;
        self.add_step(Action::Resync { from: peer }, deadline);
        self.add_step(Action::RecordSeen, QUICK_STEP_DEADLINE);
    }

    /// Chooses the peer whose replica overwrites this node's. The first match wins: the active node
    /// if its replica differs, another node whose replica differs, the active node, the preferred
    /// node.
    fn choose_sync_source(&self, drbd: &Drbd) -> String {
        let peers = self.other_replica_nodes();
        let differing_peer = || peers.iter().copied().find(|n| drbd.marked(n).is_some());
        let preferred_peer = || peers.first().copied();
        let active_peer = drbd.primary_peer();
        let differing_active_peer = active_peer.filter(|n| drbd.marked(n).is_some());
        let sync_source = differing_active_peer
            .or_else(differing_peer)
            .or(active_peer)
            .or_else(preferred_peer);
        sync_source.unwrap_or_default().to_owned()
    }

    /// Adds a step that applies those changed settings of drbd.conf that can change while DRBD
    /// runs, and warns of the changes that cannot be applied.
    fn adjust_drbd_settings(&mut self) {
        let (name, facts) = (self.resource_name(), self.facts);
        for change in &facts.differs_offline {
            self.add_warning(
                Code::ResourceDiffers,
                &name,
                format!("drbd.conf also needs `{change}`, which would interrupt replication and is not applied"),
                format!("`failover apply` changes connections; anything else needs `failover down {name}` and `failover up {name}` on the standby"),
            );
        }
        for drift in &facts.drift {
            let remedy = "the file is applied on this node; reload the other nodes, too";
            self.add_warning(Code::ResourceDiffers, &name, drift.to_string(), remedy);
        }
        let mut changed_settings: Vec<_> = facts.drift.iter().map(|d| d.setting.clone()).collect();
        changed_settings.dedup();
        // A change of settings would block in the kernel while writes are suspended, so
        // `require_drbd_up` must refuse that case.
        if !changed_settings.is_empty() && self.require_drbd_up().is_some() {
            self.add_step(
                Action::Adjust {
                    settings: changed_settings,
                },
                self.resource.deadlines.drbd,
            );
        }
    }

    pub(super) fn plan_config_reload(&mut self) {
        let name = self.resource_name();
        let facts = self.facts;
        self.adjust_drbd_settings();
        for mut finding in facts.unplaced(self.resource) {
            finding.severity = Severity::Warning;
            self.findings.push(finding);
        }
        let Some(record) = facts.store.as_ref().filter(|r| r.owner == facts.node) else {
            if facts.drbd.is_none() {
                self.add_error(
                    Code::NotPrimary,
                    &name,
                    "it is down on this node, so there is nothing to reload",
                    format!("`failover up {name}` uses the current files"),
                );
            } else if self.steps.is_empty() {
                self.add_warning(
                    Code::NothingToDo,
                    &name,
                    "the kernel has the settings of drbd.conf, and this node is not active",
                    "a changed placement is reloaded on the active node; on a standby only failover-agent, if it runs, has anything to reload",
                );
            }
            return;
        };
        let file_placement = self.resource.canonical();
        self.rerun_activate_hook(
            file_placement["hooks"]["activate"] != record.placement["hooks"]["activate"],
        );
        let differences = crate::placement::differences(&file_placement, &record.placement);
        if differences.is_empty() && !self.steps.is_empty() {
            return;
        }
        if differences.is_empty() {
            self.add_warning(
                Code::NothingToDo,
                &name,
                "it already uses the placement of this file",
                format!("`failover start {name}` starts any stopped containers"),
            );
            return;
        }
        let identity_changes =
            crate::placement::identity_differences(&file_placement, &record.placement);
        let other_changes: Vec<_> = differences
            .into_iter()
            .filter(|d| !identity_changes.contains(d))
            .collect();
        for difference in identity_changes {
            self.add_error(
                Code::PlacementDiffers,
                &name,
                format!("the file describes another store: {difference}"),
                "give the new store a resource of its own, or correct the file",
            );
        }
        for difference in other_changes {
            self.add_warning(
                Code::PlacementDiffers,
                &name,
                difference,
                "`here` is the file, `there` is the placement in use; the file will be applied on this node",
            );
        }
        self.check_service_can_start();
        self.add_step(Action::RecordPlacement, QUICK_STEP_DEADLINE);
    }
}
