//! Checks the usermode helper that DRBD's kernel module calls.

use crate::base::finding::Code;
use crate::model::action::Action;
use crate::model::facts::{Disk, Drbd, Role};
use crate::planner::{Planner, QUICK_STEP_DEADLINE};

impl Planner<'_> {
    /// Checks that the kernel module calls the right usermode helper, for requests that configure
    /// DRBD. Plans to replace a wrong helper where that is safe, and refuses the request otherwise.
    pub(in crate::planner) fn check_module_usermode_helper(&mut self) {
        let module = &self.facts.module;
        self.check_usermode_helper_installed();
        if !module.loaded {
            return;
        }
        if let Some(helper) = self.foreign_usermode_helper() {
            let wanted_helper = module.wanted_helper.display();
            let name = self.resource_name();
            let has_primary = self
                .facts
                .drbd
                .as_ref()
                .is_some_and(|d| d.role == Role::Primary || d.primary_peer().is_some());
            // drbd-utils loads the module at each boot with drbdadm as its helper, so a wrong
            // helper is normal for a resource that this program already manages.
            let is_resource_managed =
                self.facts.ledger.owner.is_some() || !self.facts.ledger.backing.is_empty();
            if !has_primary && (is_resource_managed || self.facts.strangers.is_empty()) {
                let helper = module.wanted_helper.clone();
                self.add_step(Action::SetHelper { helper }, QUICK_STEP_DEADLINE);
                return;
            }
            let remedy = if has_primary {
                format!(
                    "{name} is active: run `failover adopt {name}` on {} nodes, the active \
                     node first; it sets the helper without downtime",
                    if self.other_replica_nodes().len() > 1 {
                        "all"
                    } else {
                        "both"
                    }
                )
            } else {
                let other_resources_note = match &self.facts.strangers[..] {
                    [] => String::new(),
                    unplaced_resources => format!(
                        " (then the handlers of {} are no longer called as drbd.conf says)",
                        unplaced_resources.join(", ")
                    ),
                };
                // If `failover-agent` decides through etcd, only `drbd-helper` may answer
                // `fence-peer`. An operator who keeps another usermode helper must therefore also
                // set that handler.
                let fence_peer_handler_note = if self.resource.has_record() {
                    ", and make drbd-helper the fence-peer handler in drbd.conf"
                } else {
                    ""
                };
                format!(
                    "first run `printf %s {wanted_helper} > /sys/module/drbd/parameters/usermode_helper`{other_resources_note}, then this command again; if {helper} must stay, name it in the placement as local.usermode_helper{fence_peer_handler_note}"
                )
            };
            self.add_error(
                Code::ModuleHelperDiffers,
                "module drbd",
                format!(
                    "DRBD was loaded before, and the kernel calls {helper} for its handlers, not {wanted_helper}"
                ),
                remedy,
            );
        }
    }

    /// Plans to replace a usermode helper that no longer exists, as after the program was moved.
    pub(in crate::planner) fn replace_missing_usermode_helper(&mut self) {
        if self.is_kernel_helper_missing() && !self.is_wanted_helper_missing() {
            let helper = self.facts.module.wanted_helper.clone();
            self.add_step(Action::SetHelper { helper }, QUICK_STEP_DEADLINE);
        }
    }

    /// Refuses a promotion for which DRBD will call `fence-peer`, if no program can answer that
    /// call. The promotion would otherwise fail only after the peer has been powered off.
    pub(in crate::planner) fn check_fence_peer_can_answer(&mut self, drbd: &Drbd) {
        let has_fencing_policy = drbd
            .fencing
            .as_deref()
            .is_some_and(|policy| policy != "dont-care");
        let are_peers_outdated = drbd
            .copies()
            .all(|(_, peer)| peer.all_disks(Disk::Outdated));
        if has_fencing_policy && !are_peers_outdated && self.is_kernel_helper_missing() {
            self.check_usermode_helper_installed();
        }
    }

    fn is_kernel_helper_missing(&self) -> bool {
        let helper = self.facts.module.helper.as_ref();
        helper.is_some_and(|helper| self.facts.missing_programs.contains(helper))
    }

    fn is_wanted_helper_missing(&self) -> bool {
        let wanted_helper = self.facts.module.wanted_helper.as_os_str();
        !wanted_helper.is_empty()
            && self
                .facts
                .missing_programs
                .iter()
                .any(|path| wanted_helper == path.as_str())
    }

    /// Returns the program that the kernel calls for DRBD's handlers, if it is not the wanted
    /// helper.
    pub(in crate::planner) fn foreign_usermode_helper(&self) -> Option<String> {
        let module = &self.facts.module;
        let wanted_helper = module.wanted_helper.as_os_str();
        module
            .helper
            .clone()
            .filter(|h| wanted_helper != h.as_str())
    }

    pub(in crate::planner) fn check_usermode_helper_installed(&mut self) {
        let module = &self.facts.module;
        if self.is_wanted_helper_missing() {
            self.add_error(
                Code::ProgramMissing,
                module.wanted_helper.display().to_string(),
                "DRBD's usermode helper is missing or not executable",
                "install it there, or name its path in the placement by local.usermode_helper",
            );
        }
    }
}
