//! Checks and steps that several planners share.

use std::collections::BTreeSet;

use ha_failover::{Code, Finding};

use crate::action::{Action, Notes, ReadableAs};
use crate::plan::Plan;
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::{TypedCall, call};

impl Plan<'_> {
    pub(crate) fn require_all_nodes(&mut self, survey: &Survey) {
        survey
            .unreachable
            .values()
            .for_each(|finding| self.finding(finding.clone()));
    }

    /// Checks that a node has the software to run a store.
    pub(crate) fn require_software(&mut self, node: &NodeSurvey) {
        for what in &node.inventory.missing {
            self.finding(Finding::error(
                Code::ProgramMissing,
                &node.name,
                format!("it lacks {what}"),
                "install it",
            ));
        }
    }

    pub(crate) fn exchange_keys(&mut self, survey: &Survey) {
        let text = "install restricted peer keys and host keys on all nodes";
        self.act(
            &survey.local().name,
            "exchange-keys",
            text,
            Action::ExchangeKeys,
        );
    }

    pub(crate) fn join(&mut self, resource: &str, active: &str, target: &str) {
        let text = format!("create the metadata of {resource}, attach and connect");
        self.act(
            target,
            "prepare",
            text,
            Action::Join {
                resource: resource.to_owned(),
                active: active.to_owned(),
            },
        );
    }

    pub(crate) fn reload_agent(&mut self, resource: &str, node: &str, text: &str) {
        self.act(
            node,
            "reload-agent",
            text,
            Action::call(call::ReloadAgent {
                resource: resource.to_owned(),
            }),
        );
    }

    pub(crate) fn enable_units(&mut self, node: &NodeSurvey, units: BTreeSet<String>) {
        if node.inventory.units.is_none() {
            self.finding(Finding::warning(
                Code::NotAtBoot,
                &node.name,
                "systemd is not running, so no unit is enabled",
                "run `failover boot` at boot, and start failover-agent if the placement uses it",
            ));
        } else if !units.is_empty() {
            let text = format!("enable {}", Vec::from_iter(units.clone()).join(", "));
            self.act(
                &node.name,
                "enable-units",
                text,
                Action::call(call::EnableUnits(units)),
            );
        }
    }

    /// Disables those of the units that are enabled.
    pub(crate) fn disable_units(
        &mut self,
        node: &NodeSurvey,
        units: impl IntoIterator<Item = String>,
    ) {
        let units = BTreeSet::from_iter(units.into_iter().filter(|unit| node.has_enabled(unit)));
        if !units.is_empty() {
            let text = format!(
                "stop and disable {}",
                Vec::from_iter(units.clone()).join(", ")
            );
            self.call(&node.name, "disable-units", text, call::DisableUnits(units));
        }
    }

    pub(crate) fn call(
        &mut self,
        node: &str,
        name: &str,
        text: impl Into<String>,
        call: impl TypedCall<Reply: ReadableAs<Notes>>,
    ) {
        self.act(node, name, text, Action::call(call));
    }

    pub(crate) fn wait_sync(&mut self, resource: &str, source: &str, target: &str) {
        let text = format!("wait until its replica of {resource} is in sync");
        self.act(
            target,
            "wait-sync",
            text,
            Action::WaitSync {
                resource: resource.to_owned(),
                source: source.to_owned(),
            },
        );
    }

    pub(crate) fn preflight(&mut self, node: &str) {
        self.act(
            node,
            "preflight",
            "run the preflight checks",
            Action::call(call::Preflight),
        );
    }
}
