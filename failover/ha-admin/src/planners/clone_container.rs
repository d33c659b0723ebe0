//! Makes a stopped copy of a container, with its own data and MAC address.

use ha_failover::placement::is_plain_name;
use ha_failover::{Code, Finding, Result};

use crate::action::Action;
use crate::base::error::{refusal, usage};
use crate::model::backup_program::{Place, Selection};
use crate::model::blueprint::{ContainerSource, CreateContainer, InterfaceAddress, derived_mac};
use crate::plan::Plan;
use crate::planners::change::{Activation, Change};
use crate::planners::containers::active_store;
use crate::planners::survey::Survey;
use crate::protocol::call;
use crate::session::hosts::Hosts;

const OPERATION: &str = "clone";

/// Copies a container with its mounted data, and adds the copy to the placement. It stays stopped until it is started.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CloneContainer {
    /// The resource.
    pub resource: String,
    /// The original.
    pub container: String,
    /// The name of the copy.
    pub name: String,
    /// The name or time of a snapshot; by default the original is copied as it is now.
    pub snapshot: Option<String>,
    /// Replaces the original's static address of this family.
    pub address: Option<InterfaceAddress>,
}

impl CloneContainer {
    /// Copies `container` as it is now, with its addresses.
    #[must_use]
    pub fn new(resource: &str, container: &str, name: &str) -> Self {
        CloneContainer {
            resource: resource.to_owned(),
            container: container.to_owned(),
            name: name.to_owned(),
            snapshot: None,
            address: None,
        }
    }

    /// Plans the steps.
    ///
    /// # Errors
    ///
    /// If the resource is unknown, a name is invalid, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let (resource, container, name) = (&self.resource, &self.container, &self.name);
        if let Some(name) = [container, name].into_iter().find(|it| !is_plain_name(it)) {
            let name = node_ops::shown(name);
            return Err(usage(format!("`{name}` is not a valid container name")));
        }
        let survey = Survey::take(hosts)?;
        let placement = survey.local().config.files.placement()?;
        let placed = &placement.resource(resource)?.containers;
        let mut plan = Plan::new(OPERATION, Some(resource));
        let Some((active, facts)) = active_store(&mut plan, &survey, resource) else {
            return Ok(plan);
        };
        if placed.iter().any(|it| it.name == *name) {
            let remedy = "choose another name: a container is never overwritten";
            plan.finding(Finding::error(
                Code::ContainerExists,
                name,
                "it already exists",
                remedy,
            ));
        }
        let inspect = call::InspectClone {
            resource: resource.clone(),
            container: container.clone(),
            name: name.clone(),
        };
        let mut network = match hosts.get(&active.name)?.call(inspect) {
            Ok(network) => network,
            Err(error) => {
                plan.finding(refusal(Code::ContainerState, name, &error));
                return Ok(plan);
            }
        };
        network.mac = Some(derived_mac(
            facts.ledger.fsid.as_ref().unwrap_or(resource),
            name,
        ));
        // Only its entry in the placement is made from this. The original's health check may name the original's address.
        let mut entry =
            CreateContainer::new(resource, name, ContainerSource::Directory("/".into()));
        if let Some(address) = self.address {
            if network.bridge.is_none() {
                let (problem, remedy) =
                    ("its first interface is on no bridge", "leave --address out");
                plan.finding(Finding::error(
                    Code::ContainerAddress,
                    container,
                    problem,
                    remedy,
                ));
            }
            let mut kept = std::mem::replace(&mut network.addresses, vec![address]);
            entry.check_addresses(&mut plan, &placement, &network);
            kept.retain(|it| it.ip.is_ipv4() != address.ip.is_ipv4());
            network.addresses.extend(kept);
        }
        entry.network = network.bridge.is_some().then_some(network);
        let call = call::CloneContainer {
            resource: resource.clone(),
            selection: Selection {
                place: Place::Settings(resource.clone()),
                containers: vec![container.clone()],
                snapshot: self.snapshot.clone(),
            },
            name: name.clone(),
            network: entry.network.clone(),
        };
        let text = format!("copy container {container} to {name}");
        plan.call(&active.name, "clone-container", text, call);
        plan.checkpoint();
        let mut change = Change::of(&survey);
        change.require_applied(&mut plan, None, &|_| {});
        change.edit(|files| files.edit_resource(resource, |table| entry.register(table, false)))?;
        change.add_to(&mut plan, Activation::Reload);
        let finish = call::FinishContainer {
            resource: resource.clone(),
            name: name.clone(),
        };
        let text = format!("record container {name} as created");
        plan.act(
            &active.name,
            "finish-container",
            text,
            Action::Finish(finish),
        );
        plan.suggest(Some(format!("failover start-container {resource} {name}")));
        plan.bound(hosts)
    }
}
