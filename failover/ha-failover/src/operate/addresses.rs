//! Keeps a container from being started with an address that another one in the cluster uses. A failover does not ask.

use std::collections::BTreeMap;

use ha_core::finding::{Code, Finding};
use ha_core::model::facts::{ContainerFacts, Facts};
use ha_core::model::request::Request;
use ha_core::placement::{ContainerSpec, Resource};
use ha_node::node::Node;
use ha_node::node::containers::AddressUsers;

use super::peer_checks::peer_facts;
use crate::control::cluster::Cluster;

/// The conflicts of the containers that `request` starts.
pub(super) fn addresses_in_use(
    cluster: &Cluster,
    node: &Node,
    facts: &Facts,
    request: &Request,
) -> Vec<Finding> {
    let (container, others) = match request {
        Request::Restart {
            container,
            together_with,
            ..
        } => (container, &together_with[..]),
        Request::StartContainer { container, .. } | Request::Rollback { container, .. } => {
            (container, &[][..])
        }
        _ => return Vec::new(),
    };
    let conflicts_of = |container| conflicts_at_start(cluster, node, facts, request, container);
    std::iter::once(container)
        .chain(others)
        .flat_map(conflicts_of)
        .collect()
}

fn conflicts_at_start(
    cluster: &Cluster,
    node: &Node,
    facts: &Facts,
    request: &Request,
    container: &String,
) -> Vec<Finding> {
    let Some(own) = facts.containers.get(container) else {
        return Vec::new();
    };
    let addresses = match request {
        Request::StartContainer { .. } if own.running() => Vec::new(),
        Request::StartContainer { .. } => own.addresses.clone(),
        _ if own.kept_stopped => Vec::new(),
        Request::Rollback { name, .. } => (node.usage_in_snapshot(container, name))
            .map_or_else(Vec::new, |(usage, _)| usage.static_addresses()),
        _ => own.addresses.clone(),
    };
    // A copy must not take the address of a container that is only down, or whose node does not answer.
    let is_cautious = own.kept_stopped;
    let counts = |other: &ContainerFacts| other.running() || is_cautious && !other.kept_stopped;
    let is_placed_with = |spec: &ContainerSpec| {
        let mut placed = spec.addresses.iter().flat_map(|it| {
            [it.ip.to_string(), it.mac.to_string()].map(|own| format!("{own} on {}", it.bridge))
        });
        placed.find(|it| addresses.contains(it))
    };
    // An agent's restart does not wait for other stores, unless the placement shows a conflict.
    let own_store = node.resource();
    let others = cluster.placement().resources.iter().filter(|store| {
        let mut specs = store.containers.iter();
        store.name != own_store.name
            && !addresses.is_empty()
            && specs.any(|spec| !cluster.for_agent || is_placed_with(spec).is_some())
    });
    let others = Vec::from_iter(others);
    let (active, mut conflicts) = (active_facts(cluster, &others), Vec::new());
    for store in others.into_iter().chain([own_store]) {
        let is_own = store.name == own_store.name;
        let facts = if is_own {
            Some(facts)
        } else {
            active.get(&store.name)
        };
        for spec in store
            .containers
            .iter()
            .filter(|it| !is_own || it.name != *container)
        {
            let shared = match facts.and_then(|it| it.containers.get(&spec.name)) {
                Some(other) if !counts(other) => None,
                // Nodes of release 0.2.3 may not tell the addresses.
                Some(other) if other.addresses.is_empty() && !is_own => is_placed_with(spec),
                Some(other) => other
                    .addresses
                    .iter()
                    .find(|it| addresses.contains(it))
                    .cloned(),
                None => is_placed_with(spec).filter(|_| is_cautious),
            };
            conflicts.extend(shared.map(|address| (&store.name, &spec.name, address)));
        }
    }
    let refusal = |(store, name, address)| {
        Finding::error(
            Code::ContainerAddress,
            format!("container {container}"),
            format!("container {name} of {store} has its address, {address}"),
            format!(
                "change the address in the configuration of one of them, or run `failover stop-container {store} {name}` first"
            ),
        )
    };
    conflicts.into_iter().map(refusal).collect()
}

/// The addresses of the containers that run in other stores.
pub(super) fn addresses_of_other_stores(cluster: &Cluster, own: &str) -> AddressUsers {
    let stores = cluster.placement().resources.iter();
    let others = Vec::from_iter(stores.filter(|it| it.name != own && !it.containers.is_empty()));
    let mut users = AddressUsers::new();
    for (store, facts) in active_facts(cluster, &others) {
        for (name, container) in facts.containers.iter().filter(|(_, it)| it.running()) {
            let user = |address: &String| (address.clone(), (store.clone(), name.clone()));
            users.extend(container.addresses.iter().map(user));
        }
    }
    users
}

/// The facts of each store's active node. Peers are asked only about stores that DRBD does not show as stopped.
fn active_facts(cluster: &Cluster, stores: &[&Resource]) -> BTreeMap<String, Facts> {
    let here = stores
        .iter()
        .filter(|it| it.nodes.contains_key(cluster.name()));
    let here = Vec::from_iter(here.map(|it| it.name.as_str()));
    let local = (!here.is_empty())
        .then(|| cluster.observe(&here, false).ok())
        .flatten();
    let mut all = Vec::from_iter(local.into_iter().flatten().flatten());
    let is_elsewhere = |store: &&Resource| {
        let facts = all.iter().find(|it| it.resource == store.name);
        facts.is_none_or(|it| {
            it.drbd
                .as_ref()
                .is_some_and(|it| it.primary_peer().is_some())
        })
    };
    let remote = Vec::from_iter(stores.iter().copied().filter(is_elsewhere));
    all.extend(peer_facts(cluster, &remote));
    let active = all.into_iter().filter(|it| it.mount.store.is_some());
    active.map(|it| (it.resource.clone(), it)).collect()
}
