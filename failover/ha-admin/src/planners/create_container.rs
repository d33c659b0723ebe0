//! Plans [`CreateContainer`].

use std::collections::BTreeSet;
use std::net::IpAddr;

use ha_container::export::Export;
use ha_failover::placement::{MacAddress, is_plain_name};
use ha_failover::{Code, Finding, Placement, Request, Resource, Result};
use toml_edit::{Array, InlineTable, Table, value};

use crate::action::Action;
use crate::base::error::usage;
use crate::model::blueprint::{
    ContainerHost, ContainerNetwork, CreateContainer, Inspection, connects_nodes, derived_mac,
};
use crate::model::container_tables::{container_tables, is_named};
use crate::model::ready::ReadyCheck;
use crate::plan::Plan;
use crate::planners::change::{Activation, Change};
use crate::planners::containers::active_store;
use crate::planners::survey::Survey;
use crate::protocol::call;
use crate::session::hosts::Hosts;

const OPERATION: &str = "create-container";

impl CreateContainer {
    /// Inspects the nodes and plans the remaining steps.
    ///
    /// # Errors
    ///
    /// If an option is invalid, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        self.validate()?;
        let mut survey = Survey::take(hosts)?;
        for (node, host) in survey.nodes.iter_mut().zip(hosts.iter()) {
            node.offers = host.call(call::ContainerHost)?;
        }
        let mut plan = Plan::new(OPERATION, Some(&self.resource));
        survey
            .local()
            .config
            .files
            .placement()?
            .resource(&self.resource)?;
        let Some((active, _)) = active_store(&mut plan, &survey, &self.resource) else {
            return Ok(plan);
        };
        let (host, mut new) = (hosts.get(&active.name)?, self.clone());
        new.unprivileged = self.unprivileged && !self.has_own_id_map();
        let mut findings = Vec::new();
        if let Some(export) = host.call(call::ReadExport(new.clone().into()))? {
            findings = new.take_over(export, &survey)?;
        }
        let mut new = new.completed(&survey)?;
        let mut inspection = host.call(call::InspectContainer(new.clone().into()))?;
        if new.unprivileged && inspection.maps_own_users {
            new.unprivileged = false;
            inspection = host.call(call::InspectContainer(new.clone().into()))?;
        }
        if self.unprivileged && inspection.is_privileged {
            findings.push(Finding::error(
                Code::ContainerConfig,
                &self.name,
                "--config or /etc/lxc/default.conf gives up the user namespace or maps the host's root, which makes it privileged",
                "keep that namespace, with an `lxc.idmap` in decimal numbers and without the host's ID 0, or add --privileged",
            ));
        }
        inspection.findings.extend(findings);
        new.plan_from(&survey, &inspection)?.bound(hosts)
    }

    /// Whether the user's settings decide its IDs, as far as this node can read them.
    fn has_own_id_map(&self) -> bool {
        let extra = lxc_rs::ConfigFile::parse(self.extra_config.as_bytes());
        let clears = (extra.items()).any(|it| it.key == "lxc.idmap" && it.value.is_empty());
        clears || self.maps_own_users()
    }

    /// Takes the archive's settings where the options are silent. Returns findings on those that are left out.
    fn take_over(&mut self, mut export: Export, survey: &Survey) -> Result<Vec<Finding>> {
        let placement = survey.local().config.files.placement()?;
        let resource = placement.resource(&self.resource)?;
        if let Some(network) = &mut self.network {
            let placed = resource.containers.iter().find(|it| it.name == self.name);
            let placed = placed.and_then(|it| Some(it.addresses.first()?.mac));
            network.mac = network.mac.or(placed).or(export.mac.map(MacAddress));
            let is_replaced = |old: &&IpAddr| {
                let mut of_family = network
                    .addresses
                    .iter()
                    .filter(|new| new.ip.is_ipv4() == old.is_ipv4());
                of_family.clone().next().is_some() && of_family.all(|new| new.ip != **old)
            };
            export.lacks.extend(export.addresses.iter().filter(is_replaced).map(|old| {
                format!("the removal of its former address: its own network configuration still sets {old}")
            }));
        } else {
            export
                .settings
                .retain(|(key, _)| !key.starts_with("lxc.net."));
        }
        let lists = [
            ("will lack", &export.lacks),
            (
                "does not get these settings of the archive",
                &export.ignored,
            ),
        ];
        let warnings = lists
            .into_iter()
            .filter(|(_, all)| !all.is_empty())
            .map(|(what, all)| {
                let text = format!("it {what}: {}", all.join("; "));
                Finding::warning(
                    Code::ContainerConfig,
                    &self.name,
                    text,
                    "add what it needs with --config",
                )
            });
        let mut findings = Vec::from_iter(warnings);
        if self.unprivileged && !export.unprivileged {
            findings.push(Finding::warning(
                Code::ContainerConfig,
                &self.name,
                "it was privileged, and becomes unprivileged",
                "add --privileged if it needs devices or mounts of its own",
            ));
        }
        findings.extend(export.foreign_architecture.map(|architecture| {
            Finding::error(
                Code::ContainerConfig,
                &self.name,
                format!("its programs are for {architecture}, which these nodes cannot run"),
                "import it into a cluster of that architecture",
            )
        }));
        (self.converted, self.lacks) = (export.settings, export.lacks);
        Ok(findings)
    }

    /// Fills in its bridge and MAC address.
    pub(crate) fn completed(&self, survey: &Survey) -> Result<Self> {
        let (mut new, placement) = (self.clone(), survey.local().config.files.placement()?);
        if let Some((network, (active, facts))) =
            new.network.as_mut().zip(survey.active(&self.resource))
        {
            // The placement may list the container already.
            let placed = placement
                .resource(&self.resource)?
                .containers
                .iter()
                .find(|c| c.name == self.name);
            let placed = placed.and_then(|c| c.addresses.first());
            let bridge = network.bridge.take().or(placed.map(|a| a.bridge.clone()));
            network.bridge = Some(bridge.map_or_else(|| only_bridge(&active.offers), Ok)?);
            let derived = derived_mac(
                facts.ledger.fsid.as_ref().unwrap_or(&self.resource),
                &self.name,
            );
            network.mac.get_or_insert(placed.map_or(derived, |a| a.mac));
        }
        Ok(new)
    }

    pub(crate) fn plan_from(
        &self,
        survey: &Survey,
        inspection: &Inspection,
    ) -> Result<Plan<'static>> {
        let (name, placement) = (&self.name, survey.local().config.files.placement()?);
        let resource = placement.resource(&self.resource)?;
        let mut plan = Plan::new(OPERATION, Some(&self.resource));
        let Some((active, _)) = active_store(&mut plan, survey, &self.resource) else {
            return Ok(plan);
        };
        let is_first = placement
            .resources
            .iter()
            .flat_map(|it| &it.containers)
            .all(|it| it.name == *name);
        let next = crate::planners::next_step::after(OPERATION, survey).filter(|_| is_first);
        plan.suggest(next.or_else(|| self.start.then(|| format!("failover shell {name}"))));
        let mut text = format!("create container {name} from {}", self.source);
        if let Some(network) = &self.network {
            text.extend(
                network
                    .mac
                    .zip(network.bridge.as_ref())
                    .map(|(mac, bridge)| format!(", with MAC {mac} on {bridge}")),
            );
            self.check_addresses(&mut plan, &placement, network);
        }
        self.check_hosts(&mut plan, survey, resource, &active.offers);
        inspection
            .findings
            .iter()
            .for_each(|finding| plan.finding(finding.clone()));
        if inspection.built && inspection.unfinished {
            plan.finding(Finding::warning(
                Code::ContainerExists,
                name,
                format!(
                    "an interrupted run has created it, so {} is not read again",
                    self.source
                ),
                format!(
                    "if the source has changed since, run `failover remove-container {} {name} --erase \"WHO: WHY\"`, and create it anew",
                    self.resource
                ),
            ));
        }
        if !inspection.built {
            plan.act(
                &active.name,
                "build-container",
                text,
                Action::Build(call::BuildContainer(self.clone().into())),
            );
            plan.checkpoint();
        }
        plan.set_limits(survey, active, (&self.resource, name), self.limits);
        let mut change = Change::of(survey);
        change.require_applied(&mut plan, None, &|resource| {
            resource.containers.retain(|c| c.name != *name)
        });
        change.edit(|files| {
            files.edit_resource(&self.resource, |table| {
                self.register(table, inspection.systemd)
            })
        })?;
        change.local().placement()?;
        change.add_to(&mut plan, Activation::Reload);
        if inspection.unfinished {
            let finish = call::FinishContainer {
                resource: self.resource.clone(),
                name: name.clone(),
            };
            plan.act(
                &active.name,
                "finish-container",
                format!("record container {name} as created"),
                Action::Finish(finish),
            );
        }
        if self.start {
            let start = Action::operate(&self.resource, Request::start_container(name));
            plan.act(
                &active.name,
                "start-container",
                format!("start container {name}"),
                start,
            );
        }
        Ok(plan)
    }

    fn validate(&self) -> Result<()> {
        if !is_plain_name(&self.name) {
            return Err(
                usage(format!("`{}` is not a valid container name", self.name)).remedy(
                    "use up to 64 letters, digits, `.`, `_` and `-`, not starting with `.` or `-`",
                ),
            );
        }
        let Some(network) = &self.network else {
            return Ok(());
        };
        if let Some(mac) = network
            .mac
            .filter(|MacAddress(bytes)| bytes[0] & 1 == 1 || *bytes == [0; 6])
        {
            return Err(usage(format!("{mac} is not a unicast MAC address")));
        }
        for ipv4 in [true, false] {
            let gateways = network
                .gateways
                .iter()
                .filter(|ip| ip.is_ipv4() == ipv4)
                .count();
            if gateways > usize::from(network.addresses.iter().any(|a| a.ip.is_ipv4() == ipv4)) {
                return Err(usage(
                    "a gateway needs an address of its family, and each family can have only one",
                ));
            }
        }
        Ok(())
    }

    pub(super) fn check_addresses(
        &self,
        plan: &mut Plan<'_>,
        placement: &Placement,
        network: &ContainerNetwork,
    ) {
        let wanted = |ip| network.addresses.iter().any(|a| a.ip == ip);
        let mut taken = |owner: &str, address: String| {
            plan.finding(Finding::error(
                Code::ContainerAddress,
                address,
                format!("{owner} already has it"),
                "choose another address",
            ));
        };
        for resource in &placement.resources {
            for (name, node) in resource
                .nodes
                .iter()
                .filter(|(_, node)| wanted(node.address))
            {
                taken(name, node.address.to_string());
            }
            let others = resource
                .containers
                .iter()
                .filter(|c| (&resource.name, &c.name) != (&self.resource, &self.name));
            for (other, address) in
                others.flat_map(|c| c.addresses.iter().map(move |a| (&c.name, a)))
            {
                if wanted(address.ip) && network.bridge.as_ref() == Some(&address.bridge) {
                    taken(other, address.ip.to_string());
                } else if network.mac == Some(address.mac) {
                    taken(other, address.mac.to_string());
                }
            }
        }
    }

    /// Checks that every node with a replica could start the container.
    fn check_hosts(
        &self,
        plan: &mut Plan<'_>,
        survey: &Survey,
        resource: &Resource,
        active: &ContainerHost,
    ) {
        let extra = lxc_rs::ConfigFile::parse(self.extra_config.as_bytes());
        let further = extra.items().filter_map(|item| {
            let network = item
                .key
                .strip_suffix(".link")
                .filter(|it| it.starts_with("lxc.net."))?;
            let value = |part| extra.get(&format!("{network}.{part}"))?.to_str();
            let is_bridged = value("type") == Some("veth") && value("veth.mode") != Some("router");
            value("link").filter(|_| is_bridged)
        });
        let first = self.network.as_ref().and_then(|it| it.bridge.as_deref());
        let bridges = BTreeSet::from_iter(first.into_iter().chain(further));
        for host in survey
            .nodes
            .iter()
            .filter(|host| resource.has_data(&host.name))
        {
            let offered = &host.offers;
            for bridge in bridges
                .iter()
                .filter(|it| !offered.bridges.iter().any(|has| has == *it))
            {
                plan.finding(Finding::error(
                    Code::BridgeMissing,
                    &host.name,
                    format!("it has no bridge {bridge}"),
                    "create it on every node, or select another with --bridge",
                ));
            }
            if self.unprivileged
                && (offered.first_ids.is_none() || offered.first_ids != active.first_ids)
            {
                plan.finding(Finding::error(
                    Code::RequirementMissing,
                    &host.name,
                    "root needs the same range of 65536 subordinate IDs on every node",
                    "make `root:1000000:65536` root's first line in /etc/subuid and /etc/subgid on all nodes",
                ));
            }
        }
    }

    pub(super) fn register(&self, resource: &mut Table, systemd: bool) -> Result<()> {
        let containers = container_tables(resource)?;
        let address = self
            .network
            .iter()
            .flat_map(|network| &network.addresses)
            .next()
            .map(|address| address.ip);
        let ready = |check: &ReadyCheck| Some(("ready", check.to_toml(address)?));
        if let Some(table) = containers
            .iter_mut()
            .find(|table| is_named(table, &self.name))
        {
            // An earlier run may have failed for a wrong one.
            if let Some(check) = &self.ready {
                table.remove("ready");
                table.extend(ready(check));
            }
            return Ok(());
        }
        let mut table = Table::new();
        table["name"] = value(&self.name);
        table.extend(
            self.ready
                .clone()
                .or(systemd.then(ReadyCheck::systemd))
                .as_ref()
                .and_then(ready),
        );
        if systemd {
            // Above systemd's own timeouts for a unit.
            (table["start_deadline"], table["stop_deadline"]) = (value("5m"), value("2m"));
        }
        if let Some(ContainerNetwork {
            bridge: Some(bridge),
            mac: Some(mac),
            addresses,
            ..
        }) = &self.network
            && !addresses.is_empty()
        {
            let entries = addresses.iter().map(|address| {
                InlineTable::from_iter([
                    ("ip", address.ip.to_string()),
                    ("mac", mac.to_string()),
                    ("bridge", bridge.clone()),
                ])
            });
            table["address"] = value(Array::from_iter(entries));
        }
        containers.push(table);
        Ok(())
    }
}

fn only_bridge(host: &ContainerHost) -> Result<String> {
    let mut bridges = host.bridges.clone();
    bridges.retain(|name| connects_nodes(name));
    match &bridges[..] {
        [only] => Ok(only.clone()),
        [] => Err(
            usage("the active node has no bridge to the clients' network")
                .remedy("create one on every node, or use --bridge or --no-network"),
        ),
        _ => Err(usage(format!(
            "the active node has several bridges: {}",
            bridges.join(", ")
        ))
        .remedy("select one with --bridge")),
    }
}
