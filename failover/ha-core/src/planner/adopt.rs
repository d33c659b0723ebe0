//! Plans `adopt`, which takes over the management of a resource that other tools run, and its
//! reverse, `hand-back`. Neither request stops or starts anything.

use super::{Planner, QUICK_STEP_DEADLINE};
use crate::base::finding::{Code, Finding, Severity};
use crate::base::remedy::{Subcommand as Run, advice};
use crate::model::action::Action;
use crate::model::facts::{ContainerFacts, ContainerState, Role};
use crate::model::request::Request;

/// The usermode helper of drbd-utils, which `hand-back` restores if the ledger records no other.
const DRBDADM_PATH: &str = "/sbin/drbdadm";

fn is_stopped(container: &ContainerFacts) -> bool {
    container.state == Some(ContainerState::Stopped)
}

impl Planner<'_> {
    /// Returns whether this program may act on the resource. After `hand-back`, every request
    /// except `adopt` and `hand-back` gets an error.
    pub(super) fn check_not_handed_back(&mut self, request: &Request) -> bool {
        let name = self.resource_name();
        if !self.facts.ledger.handed_back || matches!(request, Request::Adopt | Request::HandBack) {
            return true;
        }
        self.add_error(
            Code::HandedBack,
            &name,
            "it was handed back to other tools, which manage it now",
            format!("use those, or `failover adopt {name}` on both nodes"),
        );
        false
    }

    pub(super) fn plan_adopt(&mut self) {
        let facts = self.facts;
        let name = self.resource_name();
        for manager in &facts.managers {
            let line_suffix = match manager.line {
                0 => String::new(),
                line => format!(" (line {line})"),
            };
            self.findings.push(Finding {
                severity: manager.severity,
                ..Finding::error(
                    manager.code,
                    format!("{}{line_suffix}", manager.file.display()),
                    &manager.what,
                    &manager.remedy,
                )
            });
        }
        self.check_usermode_helper_installed();
        for unplaced_resource in &facts.strangers {
            self.add_warning(
                Code::OtherResources,
                unplaced_resource,
                "this resource is not in the placement, but all resources share DRBD's \
                 usermode helper",
                "no action is needed: drbd-helper runs its handlers from drbd.conf",
            );
        }
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        for step in &facts.differs {
            self.add_error(
                Code::ResourceDiffers,
                &name,
                format!("the running resource differs from drbd.conf: `{step}` would correct it"),
                format!("`drbdadm adjust {name}`, or correct drbd.conf"),
            );
        }
        self.check_all_connected(drbd);
        let ledger_says_active_here =
            facts.ledger.owner.as_deref() == Some(&facts.node) && facts.ledger.serving;
        let primary_peer = drbd.primary_peer();
        let ledger_says_active_on_peer = primary_peer.is_some()
            && facts.ledger.owner.as_deref() == primary_peer
            && !facts.ledger.serving;
        let is_adopted = self.foreign_usermode_helper().is_none() && !facts.ledger.handed_back;
        match (drbd.role, primary_peer) {
            (Role::Primary, Some(peer)) => self.add_error(
                Code::PeerPrimary,
                &name,
                format!("this node and {peer} are both Primary"),
                "make one of them Secondary first: a Btrfs cannot be mounted twice",
            ),
            (Role::Primary, _) if ledger_says_active_here && is_adopted => {
                self.warn_already_adopted("this node is active")
            }
            (Role::Primary, _) => {
                self.check_running_store();
                self.add_adoption_and_usermode_helper_steps();
                self.add_step(Action::VerifyStore, QUICK_STEP_DEADLINE);
                self.add_steps_to_keep_container_states();
                self.add_step(Action::Claim { takeover: false }, QUICK_STEP_DEADLINE);
                self.add_step(Action::RecordSeen, QUICK_STEP_DEADLINE);
            }
            (_, Some(peer)) if ledger_says_active_on_peer && is_adopted => {
                self.warn_already_adopted(&format!("{peer} is active"));
            }
            (_, Some(peer)) => {
                self.add_adoption_and_usermode_helper_steps();
                let node = peer.to_owned();
                self.add_step(Action::RecordPeerOwns { node }, QUICK_STEP_DEADLINE);
            }
            _ if drbd.connected() => self.add_error(
                Code::NobodyServes,
                &name,
                "no node is Primary, so there is nothing to adopt",
                format!(
                    "start it on the preferred node first, or run `failover start {name}` \
                 there"
                ),
            ),
            _ => {}
        }
    }

    fn warn_already_adopted(&mut self, why: &str) {
        let name = self.resource_name();
        self.add_warning(
            Code::NothingToDo,
            &name,
            format!("already adopted: {why}"),
            format!("`failover hand-back {name}` returns it to other tools"),
        );
    }

    /// Checks that the mounted store and the running containers match the placement.
    fn check_running_store(&mut self) {
        let facts = self.facts;
        let mount_point = self.resource.mount.display().to_string();
        if facts.mount.store.is_none() {
            let device = self.store_device().display().to_string();
            self.add_error(
                Code::StoreNotMounted,
                mount_point,
                format!("{device} is not mounted there"),
                "mount it there, or correct `mount` in the placement",
            );
        }
        let first_new_finding = self.findings.len();
        self.check_store_has_no_other_users();
        for finding in &mut self.findings[first_new_finding..] {
            // Anything else that keeps the store busy prevents a later switchover but not the
            // adoption, so it is only a warning.
            finding.severity = Severity::Warning;
            finding.replace_remedy("a switchover will be refused until this is resolved");
        }
        self.check_service_can_start_ignoring(is_stopped);
        for (name, _) in facts
            .containers
            .iter()
            .filter(|(_, it)| is_stopped(it) && !it.kept_stopped)
        {
            self.add_warning(
                Code::ContainerState,
                format!("container {name}"),
                "it is not running, so it is kept stopped, also after a switchover or failover",
                advice!(
                    "if it should run, use {}",
                    self.remedy_on_this_node(Run::StartContainer).with(name)
                ),
            );
        }
    }

    /// Adds steps that mark each stopped container as kept stopped, and unmark each running
    /// container.
    fn add_steps_to_keep_container_states(&mut self) {
        let facts = self.facts;
        for (name, container) in &facts.containers {
            let name = name.clone();
            if is_stopped(container) && !container.kept_stopped {
                self.add_step(
                    Action::KeepStopped {
                        name,
                        for_move: false,
                    },
                    QUICK_STEP_DEADLINE,
                );
            } else if container.running() && container.kept_stopped {
                self.add_step(Action::AllowStart { name }, QUICK_STEP_DEADLINE);
            }
        }
    }

    /// Adds the steps that record the adoption and install the wanted usermode helper. The previous
    /// helper is recorded first, so that `hand-back` can restore it even after a crash between the
    /// two steps.
    fn add_adoption_and_usermode_helper_steps(&mut self) {
        let previous_helper = self.foreign_usermode_helper();
        let helper_before = previous_helper
            .clone()
            .or_else(|| self.facts.ledger.helper_before.clone());
        self.add_step(Action::RecordAdopted { helper_before }, QUICK_STEP_DEADLINE);
        if previous_helper.is_some() {
            let helper = self.facts.module.wanted_helper.clone();
            self.add_step(Action::SetHelper { helper }, QUICK_STEP_DEADLINE);
        }
    }

    pub(super) fn plan_hand_back(&mut self) {
        let facts = self.facts;
        let name = self.resource_name();
        let ledger = &facts.ledger;
        let kernel_calls_our_helper =
            facts.module.loaded && self.foreign_usermode_helper().is_none();
        if kernel_calls_our_helper && facts.also_ours.is_empty() {
            let previous_helper = ledger.helper_before.clone();
            let helper = previous_helper
                .unwrap_or_else(|| DRBDADM_PATH.into())
                .into();
            self.add_step(Action::SetHelper { helper }, QUICK_STEP_DEADLINE);
        } else if kernel_calls_our_helper && !ledger.handed_back {
            self.add_warning(
                Code::OtherResources,
                &name,
                format!(
                    "the usermode helper is unchanged, because it is still needed for {}",
                    facts.also_ours.join(", ")
                ),
                "it is restored when the last resource is handed back",
            );
        }
        if !ledger.handed_back {
            self.add_step(Action::RecordHandedBack, QUICK_STEP_DEADLINE);
        } else if self.steps.is_empty() {
            self.add_warning(
                Code::NothingToDo,
                &name,
                "it was handed back already",
                format!("`failover adopt {name}` adopts it again"),
            );
        }
    }
}
