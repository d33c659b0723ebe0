//! The checks with which every `enable` and `disable` begins.

use ha_failover::{Code, Finding};

use crate::plan::Plan;
use crate::planners::change::Change;
use crate::planners::survey::{NodeSurvey, Survey};

/// Begins a plan that needs all nodes, with their configuration applied. `except` is a node that gets a new one.
pub(super) fn begin<'s>(
    operation: &str,
    survey: &'s Survey,
    except: Option<&str>,
) -> (Plan<'static>, Change<'s>) {
    let (mut plan, change) = (Plan::new(operation, None), Change::of(survey));
    plan.suggest(crate::planners::next_step::after(operation, survey));
    plan.require_all_nodes(survey);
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
        if !is_installed {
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
    pub(super) fn require_package(&mut self, node: &NodeSurvey, package: &str, is_installed: bool) {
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
