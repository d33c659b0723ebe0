//! Turns fencing, automatic failover, monitoring and backups on and off, by editing the files that configure them.

mod automatic;
pub(crate) mod backups;
mod disable;
pub(crate) mod etcd;
pub(crate) mod fencing;
pub(crate) mod monitoring;
pub(crate) mod quorum;
#[cfg(test)]
mod tests;

use ha_failover::{Code, Finding};

use crate::change::Change;
use crate::plan::Plan;
use crate::survey::{NodeSurvey, Survey};
pub use automatic::{EnableAutomatic, Engine, ExistingEtcd};
pub use backups::{BackupTarget, EnableBackups};
pub(crate) use backups::{retention, timers as backup_timers};
pub use disable::Disable;
pub use etcd::Witness;
pub use fencing::{EnableFencing, FenceAgent};
pub use monitoring::{EnableMonitoring, Receiver, ReceiverFormat};
pub use quorum::Tiebreaker;

/// Begins a plan that needs all nodes, with their configuration applied. `except` is a node that gets a new one.
fn begin<'s>(
    operation: &str,
    survey: &'s Survey,
    except: Option<&str>,
) -> (Plan<'static>, Change<'s>) {
    let (mut plan, change) = (Plan::new(operation, None), Change::of(survey));
    plan.suggest(crate::next_step::after(operation, survey));
    plan.require_all_nodes(survey);
    survey
        .nodes
        .iter()
        .for_each(|node| plan.require_upgraded(node, operation));
    change.require_applied(&mut plan, except, &|_| {});
    (plan, change)
}

impl Plan<'_> {
    /// Checks that a node has one of the project's packages.
    pub(crate) fn require_installed(
        &mut self,
        node: &NodeSurvey,
        package: &str,
        is_installed: bool,
    ) {
        if !is_installed && node.revision > 0 {
            let remedy = format!("run `apt install ./{package}_*.deb` there");
            self.finding(Finding::error(
                Code::ProgramMissing,
                &node.name,
                format!("it lacks {package}"),
                remedy,
            ));
        }
    }

    /// Checks that it can also run the package's units.
    fn require_package(&mut self, node: &NodeSurvey, package: &str, is_installed: bool) {
        self.require_installed(node, package, is_installed);
        if node.inventory.units.is_none() {
            let remedy = "follow the manual's steps for a set-up by hand";
            self.finding(Finding::error(
                Code::NotAtBoot,
                &node.name,
                "systemd is not running, so nothing would start the service",
                remedy,
            ));
        }
    }
}
