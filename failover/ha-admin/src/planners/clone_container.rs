//! Makes a stopped copy of a container, with its own data and MAC address.

use ha_failover::placement::is_plain_name;
use ha_failover::{Code, Finding, Result};

use crate::action::Action;
use crate::base::error::usage;
use crate::model::backup_program::{Place, Selection};
use crate::model::blueprint::{
    ContainerNetwork, ContainerSource, CreateContainer, InterfaceAddress, derived_mac,
};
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
    /// The name of a backup; by default the original is copied as it is now.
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
        // Only its entry in the placement is made from this. The original's health check may name the original's address.
        let mut entry =
            CreateContainer::new(resource, name, ContainerSource::Directory("/".into()));
        entry.network = None;
        let mac = derived_mac(facts.ledger.fsid.as_ref().unwrap_or(resource), name);
        if let Some(address) = self.address {
            let original = placed.iter().find(|it| it.name == *container);
            let bridge = original.and_then(|it| Some(it.addresses.first()?.bridge.clone()));
            if bridge.is_none() {
                let (problem, remedy) = (
                    "the placement has no address of it to replace",
                    "leave --address out",
                );
                plan.finding(Finding::error(
                    Code::ContainerAddress,
                    container,
                    problem,
                    remedy,
                ));
            }
            let network = ContainerNetwork {
                bridge,
                mac: Some(mac),
                addresses: vec![address],
                ..ContainerNetwork::default()
            };
            entry.check_addresses(&mut plan, &placement, &network);
            entry.network = Some(network);
        }
        let call = call::CloneContainer {
            resource: resource.clone(),
            selection: Selection {
                place: Place::Settings(resource.clone()),
                containers: vec![container.clone()],
                snapshot: self.snapshot.clone(),
            },
            name: name.clone(),
            network: self.address.map(|address| (address, mac)),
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
