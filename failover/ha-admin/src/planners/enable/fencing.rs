//! `enable fencing`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ha_core::secret::Secret;
use ha_failover::placement::is_plain_name;
use ha_failover::{Resource, Result};
use toml_edit::{Array, InlineTable, Item, Table, value};

use super::prerequisites::begin;
use crate::base::error::usage;
use crate::model::named::NamedFile;
use crate::plan::Plan;
use crate::planners::change::{Activation, Stage};
use crate::planners::survey::Survey;
use crate::protocol::call;
use crate::session::hosts::Hosts;

/// A password that only one node's device has is in a file with a dot and that node's name appended.
pub(super) const PASSWORD_FILE: &str = "/etc/ha-failover/fence-password";

/// Gives all stores a fence device, and tests it from each node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum EnableFencing {
    /// One of the fence-agents.
    Agent(FenceAgent),
    /// A program that is called with `status NODE` and `off NODE`.
    Command(PathBuf),
}

/// A fence agent with its settings.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FenceAgent {
    /// The name of a program in /usr/sbin, or an absolute path.
    pub agent: String,
    /// The parameters for all nodes, such as `username`.
    pub parameters: BTreeMap<String, String>,
    /// Those for the device of each node, such as `ip`.
    pub nodes: BTreeMap<String, BTreeMap<String, String>>,
    /// The password for all devices.
    pub password: Option<Secret>,
    /// The passwords of devices that have their own, by node.
    pub passwords: BTreeMap<String, Secret>,
}

impl FenceAgent {
    /// An agent without settings.
    #[must_use]
    pub fn new(agent: &str) -> Self {
        FenceAgent {
            agent: agent.to_owned(),
            parameters: BTreeMap::new(),
            nodes: BTreeMap::new(),
            password: None,
            passwords: BTreeMap::new(),
        }
    }

    fn password_files(&self) -> impl Iterator<Item = (PathBuf, &Secret)> {
        let own = self
            .passwords
            .iter()
            .map(|(node, password)| (format!("{PASSWORD_FILE}.{node}").into(), password));
        self.password
            .iter()
            .map(|password| (PASSWORD_FILE.into(), password))
            .chain(own)
    }

    fn table(&self, resource: &Resource) -> Table {
        let mut table = Table::new();
        (table["method"], table["agent"]) = (value("agent"), value(&self.agent));
        let mut parameters = InlineTable::from_iter(&self.parameters);
        // The agent's default is IPMI 1.5, which current BMCs have switched off.
        if Path::new(&self.agent).ends_with("fence_ipmilan") {
            parameters.entry("lanplus").or_insert(true.into());
        }
        if !parameters.is_empty() {
            table["parameters"] = value(parameters);
        }
        if self.password.is_some() {
            table["password_file"] = value(PASSWORD_FILE);
        }
        let mut nodes = Table::new();
        nodes.set_dotted(true);
        for node in resource.nodes.keys().filter(|node| resource.has_data(node)) {
            let mut device = InlineTable::new();
            device.extend(
                self.nodes
                    .get(node)
                    .map(|own| ("parameters", InlineTable::from_iter(own))),
            );
            device.extend(
                self.passwords
                    .get(node)
                    .map(|_| ("password_file", format!("{PASSWORD_FILE}.{node}"))),
            );
            nodes.extend((!device.is_empty()).then_some((node, device)));
        }
        if !nodes.is_empty() {
            table["nodes"] = Item::Table(nodes);
        }
        table
    }

    fn validate(&self, survey: &Survey) -> Result<()> {
        let names = Vec::from_iter(survey.data_nodes().iter().map(|node| node.name.as_str()));
        if let Some(stranger) = self
            .nodes
            .keys()
            .chain(self.passwords.keys())
            .find(|node| !names.contains(&node.as_str()) || !is_plain_name(node))
        {
            return Err(usage(format!("`{stranger}` is not a node with a replica"))
                .remedy(format!("name the devices of {}", names.join(" and "))));
        }
        let is_by_name = self
            .parameters
            .values()
            .any(|value| value.contains("{node}"));
        match names
            .iter()
            .find(|node| !is_by_name && !self.nodes.contains_key(**node))
        {
            Some(node) => Err(usage(format!("{node} has no fence device")).remedy(format!(
                "add {node}=ADDRESS, or --parameter {node}:plug=NUMBER"
            ))),
            None => Ok(()),
        }
    }
}

/// `[resource.fence]` for a program.
pub(crate) fn command_table(program: &Path) -> Table {
    let (program, mut fence) = (program.to_string_lossy(), Table::new());
    fence["method"] = value("command");
    for action in ["status", "off"] {
        fence[action] = value(Array::from_iter([&*program, action, "{node}"]));
    }
    fence
}

impl EnableFencing {
    /// Plans the change, which is rolled back unless each node can log in to its peers' devices.
    ///
    /// # Errors
    ///
    /// If the settings are invalid, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let mut survey = Survey::take(hosts)?;
        survey.read_named(
            hosts,
            self.agent()
                .into_iter()
                .flat_map(FenceAgent::password_files)
                .map(|(path, _)| path),
        )?;
        self.plan_from(&survey)?.bound(hosts)
    }

    fn agent(&self) -> Option<&FenceAgent> {
        match self {
            Self::Agent(agent) => Some(agent),
            Self::Command(_) => None,
        }
    }

    pub(crate) fn plan_from(&self, survey: &Survey) -> Result<Plan<'static>> {
        let (mut plan, mut change) = begin("enable fencing", survey, None);
        if plan.is_refused() {
            return Ok(plan);
        }
        if let Some(agent) = self.agent() {
            agent.validate(survey)?;
            for (path, password) in agent.password_files() {
                change.write(
                    path,
                    Some(NamedFile::private(format!("{}\n", password.expose()))),
                );
            }
        }
        let drbd9 = survey.data_nodes().iter().all(|node| node.inventory.drbd9);
        for resource in change.local().placement()?.resources {
            let table = match self {
                Self::Agent(agent) => agent.table(&resource),
                Self::Command(program) => command_table(program),
            };
            change.edit(|files| {
                files.set_table(&resource.name, "fence", Some(table.clone()))?;
                // With a tiebreaker, and under Pacemaker, the policy is not ours to choose.
                let is_pair = resource.nodes.keys().all(|node| resource.has_data(node))
                    && !resource.by_quorum();
                if is_pair && !survey.pacemaker.contains_key(&resource.name) {
                    files.set_safe_fencing(&resource, drbd9)?;
                }
                Ok(())
            })?;
        }
        change.local().placement()?;
        change.add_with(&mut plan, Activation::Reload, &|plan, stage| {
            for node in survey
                .data_nodes()
                .iter()
                .filter(|_| stage == Stage::Installed)
            {
                plan.call(
                    &node.name,
                    "test-fence-device",
                    "ask the peers' fence devices for the power state",
                    call::TestFenceDevices,
                );
            }
        });
        Ok(plan)
    }
}
