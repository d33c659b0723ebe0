//! Plans [`CreateContainer`].

use std::time::Duration;

use ha_failover::placement::{MacAddress, is_plain_name};
use ha_failover::{Code, Finding, Placement, Request, Resource, Result};
use toml_edit::{Array, InlineTable, Table, value};

use crate::blueprint::{ContainerHost, ContainerNetwork, CreateContainer, Inspection, derived_mac};
use crate::change::{self, Change};
use crate::containers::{active_store, container_tables, is_named};
use crate::error::usage;
use crate::hosts::Hosts;
use crate::plan::Plan;
use crate::protocol::Call;

/// NAT bridges that other software creates. They do not connect the nodes.
const LOCAL_BRIDGES: [&str; 5] = ["lxcbr", "lxdbr", "incusbr", "virbr", "docker"];
/// For mapping the IDs and flushing, after the root file system is filled.
const FINISHING: Duration = Duration::from_secs(1800);

impl CreateContainer {
    /// Inspects the nodes and plans the remaining steps.
    ///
    /// # Errors
    ///
    /// If an option is invalid, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        self.validate()?;
        let placement = Placement::load(hosts.placement_path())?;
        let resource = placement.resource(&self.resource)?;
        let mut plan = Plan::new("create-container", Some(&self.resource));
        let Some((active, facts)) = active_store(&mut plan, hosts, &self.resource, None)? else {
            return Ok(plan);
        };
        let offered: ContainerHost = active.call(&Call::ContainerHost)?;
        let (mut new, name) = (self.clone(), &self.name);
        let mut text = format!("create container {name} from {}", self.source);
        if let Some(network) = &mut new.network {
            // The placement may list the container already.
            let placed = resource
                .containers
                .iter()
                .find(|c| c.name == *name)
                .and_then(|c| c.addresses.first());
            let bridge = network.bridge.take().or(placed.map(|a| a.bridge.clone()));
            let bridge = network
                .bridge
                .insert(bridge.map_or_else(|| only_bridge(&offered), Ok)?);
            let derived = derived_mac(facts.ledger.fsid.as_ref().unwrap_or(&self.resource), name);
            let mac = network.mac.get_or_insert(placed.map_or(derived, |a| a.mac));
            text += &format!(", with MAC {mac} on {bridge}");
            self.check_addresses(&mut plan, &placement, network);
        }
        new.check_hosts(&mut plan, hosts, resource, &offered)?;
        // Takes the configuration lock, so that another run cannot build it after the inspection.
        Change::begin(hosts)?;
        let inspection: Inspection = active.call(&Call::InspectContainer(new.clone().into()))?;
        inspection
            .findings
            .into_iter()
            .for_each(|finding| plan.finding(finding));
        if !inspection.built {
            let (call, timeout) = (
                Call::BuildContainer(new.clone().into()),
                new.deadline.saturating_add(FINISHING),
            );
            if !offered.is_confined {
                plan.finding(Finding::warning(
                    Code::RequirementMissing,
                    active.name(),
                    "it runs release 0.2.1, whose imports may lose files and keep device nodes",
                    "upgrade it first",
                ));
            }
            plan.step(active.name(), "build-container", text, move |_| {
                active.call_within(&call, timeout)
            });
            plan.checkpoint();
        }
        change::edit(&mut plan, hosts, |files| {
            files.edit_resource(&self.resource, |table| new.register(table))
        })?;
        if inspection.unfinished {
            let (resource, name) = (self.resource.clone(), name.clone());
            let text = format!("record container {name} as created");
            plan.step(active.name(), "finish-container", text, move |reporter| {
                let lost: Vec<String> = active.call(&Call::FinishContainer { resource, name })?;
                lost.into_iter().for_each(|what| reporter.omit(what));
                Ok(())
            });
        }
        if self.start {
            plan.step(
                active.name(),
                "start-container",
                format!("start container {name}"),
                move |_| active.operate(&new.resource, Request::start_container(&new.name)),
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

    fn check_addresses(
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
        hosts: &Hosts,
        resource: &Resource,
        active: &ContainerHost,
    ) -> Result<()> {
        let bridge = self
            .network
            .as_ref()
            .and_then(|network| network.bridge.as_ref());
        for host in hosts.iter().filter(|host| resource.has_data(host.name())) {
            let offered: ContainerHost = host.call(&Call::ContainerHost)?;
            if let Some(bridge) = bridge.filter(|bridge| !offered.bridges.contains(bridge)) {
                plan.finding(Finding::error(
                    Code::BridgeMissing,
                    host.name(),
                    format!("it has no bridge {bridge}"),
                    "create it on every node, or select another with --bridge",
                ));
            }
            if self.unprivileged
                && (offered.first_ids.is_none() || offered.first_ids != active.first_ids)
            {
                plan.finding(Finding::error(
                    Code::RequirementMissing,
                    host.name(),
                    "root needs the same range of 65536 subordinate IDs on every node",
                    "make `root:1000000:65536` root's first line in /etc/subuid and /etc/subgid",
                ));
            }
        }
        Ok(())
    }

    fn register(&self, resource: &mut Table) -> Result<()> {
        let containers = container_tables(resource)?;
        if containers.iter().any(|table| is_named(table, &self.name)) {
            return Ok(());
        }
        let mut table = Table::new();
        table["name"] = value(&self.name);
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
    bridges.retain(|name| !LOCAL_BRIDGES.iter().any(|prefix| name.starts_with(prefix)));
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
