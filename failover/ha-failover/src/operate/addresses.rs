//! Keeps a container from being started with an address that another one in the cluster uses. A failover does not ask.

use ha_core::finding::{Code, Finding};
use ha_core::model::facts::{ContainerFacts, Facts};
use ha_core::model::request::Request;
use ha_core::placement::Resource;
use ha_node::node::Node;
use ha_node::node::containers::static_addresses;

use super::peer_checks::peer_facts;
use crate::control::cluster::Cluster;

/// The conflicts of the container that `request` starts.
pub(super) fn addresses_in_use(
    cluster: &Cluster,
    node: &Node,
    facts: &Facts,
    request: &Request,
) -> Vec<Finding> {
    let (Request::StartContainer { container, .. }
    | Request::Restart { container, .. }
    | Request::Rollback { container, .. }) = request
    else {
        return Vec::new();
    };
    let Some(own) = facts.containers.get(container) else {
        return Vec::new();
    };
    let addresses = match request {
        Request::StartContainer { .. } if own.running() => Vec::new(),
        Request::StartContainer { .. } => own.addresses.clone(),
        _ if own.kept_stopped => Vec::new(),
        Request::Rollback { name, .. } => (node.usage_in_snapshot(container, name))
            .map_or_else(Vec::new, |(usage, _)| static_addresses(&usage)),
        _ => own.addresses.clone(),
    };
    // A copy must not take the address of a container that is only down, or whose node does not answer.
    let is_cautious = own.kept_stopped;
    let counts = |other: &ContainerFacts| other.running() || is_cautious && !other.kept_stopped;
    let resource = node.resource();
    let mut conflicts = Vec::new();
    for (name, other) in &facts.containers {
        let shared = other.addresses.iter().find(|it| addresses.contains(it));
        let shared = shared.filter(|_| name != container && counts(other));
        conflicts.extend(shared.map(|address| (&resource.name, name, address.clone())));
    }
    // Another store is asked only if the placement shows a conflict.
    let stores = cluster.placement().resources.iter();
    for store in stores.filter(|store| store.name != resource.name) {
        for other in &store.containers {
            let mut placed = other.addresses.iter().flat_map(|it| {
                [it.ip.to_string(), it.mac.to_string()].map(|own| format!("{own} on {}", it.bridge))
            });
            let Some(address) = placed.find(|it| addresses.contains(it)) else {
                continue;
            };
            let has_it = |it: ContainerFacts| {
                // Nodes of release 0.2.3 may not tell the addresses.
                counts(&it) && (it.addresses.is_empty() || it.addresses.contains(&address))
            };
            if container_in(cluster, store, &other.name).map_or(is_cautious, has_it) {
                conflicts.push((&store.name, &other.name, address));
            }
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

/// What the active node of `store` knows of a container; `None` if no active node answers.
fn container_in(cluster: &Cluster, store: &Resource, name: &str) -> Option<ContainerFacts> {
    let of_active = |mut facts: Facts| facts.mount.store.and(facts.containers.remove(name));
    let local = cluster.node(&store.name).and_then(|mut node| {
        node.ask_holders(false);
        node.facts()
    });
    let remote = || peer_facts(cluster, store).into_iter().find_map(of_active);
    local.ok().and_then(of_active).or_else(remote)
}
