//! Checks of the planner: conditions for requests, and warnings.

mod module;
mod replication;
mod store;

use super::Planner;
use crate::base::finding::{Code, Severity};
use crate::base::remedy::{Subcommand as Run, advice};
use crate::model::facts::{Drbd, Role, UnseenKind};
use crate::model::readiness;
use crate::model::request::Request;
use crate::placement::differences;

impl Planner<'_> {
    /// Checks the preconditions that all requests share. Returns `false` if planning cannot
    /// continue: the node is not in the placement, lacks privileges, or has no disk for a request
    /// that needs one.
    pub(super) fn check_preconditions(&mut self, request: &Request) -> bool {
        let facts = self.facts;
        let name = self.resource_name();
        if let Err(e) = self.resource.has(&facts.node) {
            self.add_error(
                Code::NodeNotInPlacement,
                &name,
                e.to_string(),
                e.hint().unwrap_or("correct the placement"),
            );
            return false;
        }
        if !facts.privileged {
            self.add_error(
                Code::NotPrivileged,
                &facts.node,
                "not running as root (CAP_SYS_ADMIN and CAP_NET_ADMIN are needed)",
                "run it as root",
            );
            return false;
        }
        if !self.resource.has_data(&facts.node) && request.needs_disk() {
            self.add_error(
                Code::NoDisk,
                &facts.node,
                format!("it is a diskless tiebreaker for {name} and cannot become active"),
                "run the command on a node with a disk",
            );
            return false;
        }
        for line in &facts.journal_damage {
            self.add_warning(
                Code::JournalDamaged,
                &name,
                format!("{line} of this node's journal cannot be read"),
                "an interrupted operation may be missing from it: check that the expected \
                 containers are running; the line is kept",
            );
        }
        self.report_unreadable_facts(request);
        self.refuse_activation_in_maintenance(request);
        let conf_findings_start = self.findings.len();
        self.add_findings(readiness::drbd_conf(
            &facts.conf,
            self.resource,
            &facts.node,
        ));
        self.add_findings(facts.small_metadata());
        let stops_serving = matches!(
            request,
            Request::Stop
                | Request::StopFailingWrites { .. }
                | Request::Down
                | Request::Release { .. }
        );
        let address_findings_start = self.findings.len();
        self.add_findings(readiness::addresses(
            &facts.conf,
            self.resource,
            &facts.node,
        ));
        // Some requests do not depend on drbd.conf, so its errors become warnings from this index
        // on. A stop relies on the kernel's state, and a container's restart leaves DRBD alone. For
        // a takeover, only the errors about addresses become warnings.
        let first_downgraded_finding = match request {
            Request::Restart { .. } => conf_findings_start,
            _ if stops_serving => conf_findings_start,
            Request::Takeover(_) => address_findings_start,
            _ => self.findings.len(),
        };
        for finding in &mut self.findings[first_downgraded_finding..] {
            finding.severity = Severity::Warning;
        }
        true
    }

    /// Refuses a request that would make a node in maintenance active. A node that is already
    /// Primary continues, and the rollback of a switchover is allowed.
    fn refuse_activation_in_maintenance(&mut self, request: &Request) {
        let is_switchover_rollback = matches!(
            request,
            Request::Handover {
                rolls_back: true,
                ..
            }
        );
        let becomes_active =
            request.begins_to_serve() && !self.is_primary() && !is_switchover_rollback;
        let Some(maintenance) = self.facts.maintenance.as_ref().filter(|_| becomes_active) else {
            return;
        };
        let node = self.facts.node.clone();
        self.add_error(
            Code::Maintenance,
            &node,
            format!(
                "in maintenance since {}: {}",
                maintenance.since, maintenance.reason
            ),
            advice!(
                "{} ends the maintenance",
                Run::Maintenance.of(&node).with("off").on(&node)
            ),
        );
    }

    /// Reports each file or fact that could not be read: as an error if the request depends on it,
    /// and otherwise as a warning. An unreadable fact never prevents a stop.
    fn report_unreadable_facts(&mut self, request: &Request) {
        let needs_snapshots = matches!(
            request,
            Request::Snapshot { .. }
                | Request::RestoreSnapshot { .. }
                | Request::Rollback { .. }
                | Request::RemoveContainer { .. }
                | Request::DeleteSnapshot { .. }
        );
        for unreadable in &self.facts.unseen {
            let refuses_request = match (request, unreadable.kind) {
                (Request::Stop | Request::StopFailingWrites { .. } | Request::Down, _) => false,
                (_, UnseenKind::OwnerRecord) if unreadable.damaged => false,
                // Of all unreadable facts, only the store's owner record refuses a switchover. The
                // target must read that record to become the new owner.
                (Request::Release { .. }, kind) => kind == UnseenKind::OwnerRecord,
                (_, UnseenKind::Snapshots) => needs_snapshots,
                _ => true,
            };
            let consequence_note = match unreadable.kind {
                UnseenKind::Ledger => "; nothing is recorded on this node",
                UnseenKind::Placement => "; the last used version is used",
                _ => "",
            };
            let remedy_for_kind = match unreadable.kind {
                UnseenKind::Ledger => {
                    "if the file is damaged, move it away: this node then takes owner and \
                     epoch from the store's record"
                }
                UnseenKind::OwnerRecord if unreadable.damaged => {
                    "the next node that claims the store replaces the record, with a higher \
                     epoch, and keeps a copy of this one"
                }
                UnseenKind::Journal => {
                    "if the file is damaged, move it away; any record of an interrupted \
                     operation is lost with it"
                }
                UnseenKind::Placement => "correct the file",
                _ => "correct that first",
            };
            let remedy = match &unreadable.remedy {
                Some(remedy) if !unreadable.damaged => format!("{remedy}; {remedy_for_kind}"),
                _ => remedy_for_kind.to_owned(),
            };
            let (subject, evidence) = (
                self.resource_name(),
                format!("{}{consequence_note}", unreadable.why),
            );
            if refuses_request {
                self.add_error(Code::CannotBeRead, subject, evidence, remedy);
            } else {
                self.add_warning(Code::CannotBeRead, subject, evidence, remedy);
            }
        }
    }

    /// Refuses the request if the digest of the peer's placement is known and differs from this
    /// node's.
    pub(super) fn check_peer_placement_matches(&mut self, peer_digest: Option<&str>) {
        let local_digest = self.resource.digest();
        if let Some(peer_digest) = peer_digest.filter(|t| *t != local_digest) {
            let peer_names = self.peer_names_text();
            self.add_error(
                Code::PlacementDiffers,
                self.resource_name(),
                format!(
                    "the placement here is {local_digest}, on {peer_names} it is {peer_digest}"
                ),
                "make the two files equal (all but [local]); to see the differences, pass a \
                 copy of the peer's file as `--peer-placement FILE`",
            );
        }
    }

    /// Warns if this node last started the store with a placement that differs from the current
    /// file.
    pub(super) fn warn_of_changed_placement(&mut self) {
        let Some(record) = &self.facts.store else {
            return;
        };
        let placement_changes = differences(&self.resource.canonical(), &record.placement);
        if placement_changes.is_empty() || record.owner != self.facts.node {
            return;
        }
        let name = self.resource_name();
        self.add_warning(
            Code::PlacementDiffers,
            &name,
            format!(
                "it was last started with another placement: {}",
                placement_changes.join("; ")
            ),
            advice!(
                "run {} to apply the changed file",
                self.remedy_on_this_node(Run::Reload)
            ),
        );
    }

    /// Refuses the request if this node is Primary but is not the recorded owner, because another
    /// tool must then have promoted it. An interrupted operation among `excusing_requests`, or an
    /// unreadable ledger, excuses the missing record.
    pub(super) fn check_primary_is_recorded_owner(
        &mut self,
        drbd: &Drbd,
        excusing_requests: &[&str],
    ) {
        let is_recorded_owner = self.facts.ledger.owner.as_deref() == Some(&self.facts.node);
        let is_missing_record_excused = excusing_requests
            .iter()
            .any(|r| self.has_interrupted_operation(r))
            || self.facts.ledger_unseen();
        if !is_recorded_owner && !is_missing_record_excused && drbd.role == Role::Primary {
            let without_peer_note = if drbd.connected() {
                ""
            } else {
                " without its peer"
            };
            self.add_error(
                Code::PrimaryWithoutRecord,
                self.resource_name(),
                format!("this node is Primary{without_peer_note}, but is not the recorded owner"),
                advice!(
                    "another tool promoted it: find out which; {} starts to manage it",
                    self.remedy_on_this_node(Run::Adopt)
                ),
            );
        }
    }
}
