//! The observations of all nodes at one time, and what the operator has asked for.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use testkit::{BOTH, PLACEMENT_FILE};

use super::command::Id;
use crate::observation::{Container, Observation, Replica, Store};

#[derive(Default, Deserialize)]
struct Placement {
    resource: Vec<Resource>,
}

#[derive(Deserialize)]
struct Resource {
    name: String,
    #[serde(default)]
    container: Vec<Named>,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

/// The nodes that have answered.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    pub(crate) nodes: BTreeMap<&'static str, Observation>,
}

impl State {
    /// The containers in a node's placement, by store; nothing if it cannot be parsed.
    pub(crate) fn placement(&self, node: &str) -> BTreeMap<String, BTreeSet<String>> {
        let text = self
            .nodes
            .get(node)
            .and_then(|it| it.files.get(PLACEMENT_FILE));
        let placement: Placement = text
            .and_then(|it| toml::from_str(it).ok())
            .unwrap_or_default();
        let names = |all: Vec<Named>| all.into_iter().map(|it| it.name).collect();
        (placement
            .resource
            .into_iter()
            .map(|it| (it.name, names(it.container))))
        .collect()
    }

    /// The stores that are in the placement of a node.
    pub(crate) fn stores(&self) -> BTreeSet<String> {
        (self
            .nodes
            .keys()
            .flat_map(|node| self.placement(node).into_keys()))
        .collect()
    }

    /// Whether the placement of a node has the container.
    pub(crate) fn is_placed(&self, id: &Id) -> bool {
        self.nodes.keys().any(|node| self.places(node, id))
    }

    pub(crate) fn places(&self, node: &str, id: &Id) -> bool {
        (self.placement(node).get(&id.store)).is_some_and(|names| names.contains(&id.name))
    }

    pub(crate) fn replica(&self, node: &str, store: &str) -> Option<&Replica> {
        self.nodes.get(node)?.replicas.get(store)
    }

    /// The nodes on which the store is mounted and can be written.
    pub(crate) fn writers(&self, store: &str) -> Vec<&'static str> {
        let writes = |it: &Replica| it.primary && !it.blocked && it.mount.is_some();
        (self
            .nodes
            .keys()
            .copied()
            .filter(|node| self.replica(node, store).is_some_and(writes)))
        .collect()
    }

    pub(crate) fn active(&self, store: &str) -> Option<&'static str> {
        self.writers(store).first().copied()
    }

    /// The files of a store, if they have been read.
    pub(crate) fn files(&self, store: &str) -> Option<&Store> {
        self.replica(self.active(store)?, store)?
            .store
            .as_ref()?
            .as_ref()
            .ok()
    }

    pub(crate) fn container(&self, id: &Id) -> Option<&Container> {
        self.files(&id.store)?.containers.get(&id.name)
    }

    /// All containers of the stores that have been read.
    pub(crate) fn containers(&self) -> Vec<(Id, &Container)> {
        let mut all = Vec::new();
        for store in self.stores() {
            for (name, container) in self.files(&store).into_iter().flat_map(|it| &it.containers) {
                all.push((
                    Id {
                        store: store.clone(),
                        name: name.clone(),
                    },
                    container,
                ));
            }
        }
        all
    }

    /// The containers that run on their store's active node.
    pub(crate) fn running(&self) -> BTreeSet<Id> {
        let mut running = BTreeSet::new();
        for (store, replica) in self.nodes.values().flat_map(|it| &it.replicas) {
            let names = replica.running.keys().filter(|_| !replica.blocked);
            running.extend(names.map(|name| Id {
                store: store.clone(),
                name: name.clone(),
            }));
        }
        running
    }

    /// The node, the directory, the container, and the number of its backups there.
    pub(crate) fn backups(&self) -> impl Iterator<Item = (&str, &String, &String, usize)> {
        let dirs = self
            .nodes
            .iter()
            .flat_map(|(node, it)| it.backups.iter().map(move |(dir, all)| (*node, dir, all)));
        dirs.flat_map(|(node, dir, all)| {
            all.iter()
                .map(move |(name, times)| (node, dir, name, times.len()))
        })
    }

    /// Whether both replicas are connected and up to date.
    pub(crate) fn is_in_sync(&self, store: &str) -> bool {
        let in_sync = |it: &Replica| it.connected && it.current && !it.syncing;
        BOTH.iter()
            .all(|node| self.replica(node, store).is_some_and(in_sync))
    }

    /// Whether a command of the product is running.
    pub(crate) fn is_busy(&self) -> bool {
        self.commands().next().is_some()
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = &String> {
        self.processes().filter(|it| !it.contains(" serve"))
    }

    /// The number of processes that serve another node. One whose peer has failed may stay for hours.
    pub(crate) fn sessions(&self) -> usize {
        self.processes().count() - self.commands().count()
    }

    fn processes(&self) -> impl Iterator<Item = &String> {
        let all = self.nodes.values().flat_map(|it| &it.commands);
        all.filter(|it| !it.contains(" --socket"))
    }
}

/// The containers that the operator has stopped, or may have.
#[derive(Debug, Default)]
pub(crate) struct Stopped(pub(crate) BTreeSet<Id>);

impl Stopped {
    /// The containers of a store that should run, and do not. With `excuse`, apart from those that have no init.
    pub(crate) fn missing(&self, state: &State, store: &str, excuse: bool) -> Vec<String> {
        let Some(node) = state.active(store) else {
            return Vec::new();
        };
        let (placed, running) = (state.placement(node).remove(store), state.running());
        let ids = placed.into_iter().flatten().map(|name| Id {
            store: store.to_owned(),
            name,
        });
        let due = |id: &Id| match state.container(id) {
            Some(container) => !excuse || container.can_start(),
            // An edit may name a container that does not exist.
            None => state.files(store).is_none(),
        };
        let missing = ids.filter(|id| !self.0.contains(id) && !running.contains(id) && due(id));
        missing.map(|id| id.name).collect()
    }

    /// Why the store is not in service, if it is not.
    pub(crate) fn outage(&self, state: &State, store: &str, excuse: bool) -> Option<String> {
        let missing = self.missing(state, store, excuse);
        match state.active(store) {
            None => Some(format!("{store} has no active node")),
            Some(_) if missing.is_empty() => None,
            Some(node) => Some(format!(
                "{store} is active on {node} without {}",
                missing.join(", ")
            )),
        }
    }

    /// Why the store is not in service or has no standby.
    pub(crate) fn defect(&self, state: &State, store: &str) -> Option<String> {
        let alone = || {
            (!state.is_in_sync(store)).then(|| format!("the replicas of {store} are not in sync"))
        };
        self.outage(state, store, false).or_else(alone)
    }
}
