//! Checks a placement against this node, and reads what earlier agents have left.

use std::collections::BTreeSet;

use ha_arbiter::etcd::Client;
use ha_failover::facts::{ConfProblem, StoreMount};
use ha_failover::placement::Automatic;
use ha_failover::{Cluster, Facts, Node};

use super::catalog::{self, Catalog, Entry};
use super::state_files::RenewalFile;
use crate::config;
use crate::error::Result;
use crate::host::{Name, StoreSetup};
use crate::startup::{self, Saved};

pub(crate) struct Loaded {
    pub(crate) catalog: Catalog,
    pub(crate) stores: Vec<(Name, Result<StoreSetup>)>,
    /// By session.
    pub(crate) clients: Vec<(usize, Client)>,
}

/// Numbers the etcd sessions consistently across reloads.
#[derive(Default)]
pub(crate) struct Loader {
    sessions: Vec<Automatic>,
    /// The placement of the last load, and the stores whose configuration was unusable then.
    last: Option<Cluster>,
    faulty: BTreeSet<Name>,
    /// Those of them that were not active, and so have no setup.
    skipped: BTreeSet<Name>,
}

impl Loader {
    /// Sets up one store, or all. Can block on a hung disk.
    pub(crate) fn load(&mut self, cluster: &Cluster, only: Option<&str>) -> Result<Loaded> {
        let catalog = catalog::build(cluster)?;
        let resources = cluster
            .placement()
            .resources
            .iter()
            .filter(|r| r.needs_agent(cluster.name()));
        let names = resources.map(|resource| resource.name.as_str());
        let names: Vec<_> = names
            .filter(|name| only.is_none_or(|only| only == *name))
            .collect();
        let mut nodes = cluster.nodes(&names)?;
        for node in &mut nodes {
            node.ask_holders(false);
            node.only_shows();
        }
        let (mut stores, mut clients) = (Vec::new(), Vec::new());
        for (facts, mut node) in Node::facts_of(&mut nodes).into_iter().zip(nodes) {
            let name = Name::from(node.resource().name.as_str());
            // One hung store fails the gathering for all.
            let facts = facts.or_else(|_| node.facts());
            let facts = facts.unwrap_or_else(|e| least_facts(cluster, &node, &e));
            let setup = self.store(&catalog[&name], &facts, &mut clients);
            if setup.as_ref().is_ok_and(|setup| setup.fault.is_none()) {
                self.faulty.remove(&name);
            } else {
                self.faulty.insert(name.clone());
            }
            if setup.is_ok() {
                self.skipped.remove(&name);
            } else {
                self.skipped.insert(name.clone());
            }
            stores.push((name.clone(), setup.map_err(|e| e.context(name))));
        }
        self.last = Some(cluster.clone());
        Ok(Loaded {
            catalog,
            stores,
            clients,
        })
    }

    /// Sets up the stores whose files have been corrected since they were loaded, and those that have become active.
    pub(crate) fn retry(&mut self) -> Vec<Loaded> {
        let Some(cluster) = self.last.clone() else {
            return Vec::new();
        };
        self.faulty.retain(|name| {
            cluster
                .placement()
                .resource(name)
                .is_ok_and(|r| r.needs_agent(cluster.name()))
        });
        let names = self.faulty.clone().into_iter();
        let improved = names.filter_map(|name| {
            let was_skipped = self.skipped.contains(&name);
            let loaded = self.load(&cluster, Some(&name)).ok()?;
            let is_active = was_skipped && !self.skipped.contains(&name);
            (is_active || !self.faulty.contains(&name)).then_some(loaded)
        });
        improved.collect()
    }

    fn store(
        &mut self,
        entry: &Entry,
        facts: &Facts,
        clients: &mut Vec<(usize, Client)>,
    ) -> Result<StoreSetup> {
        let (resource, files) = (&entry.resource, entry.files());
        let with_etcd = resource
            .automatic
            .as_ref()
            .filter(|_| !resource.by_quorum());
        let session = with_etcd.map_or(0, |automatic| self.session(automatic));
        let saved = Saved {
            machine: config::machine(),
            store: entry.with_node(|node| node.store_id())?,
            renewed: RenewalFile::read(&resource.name),
            known: files.known()?,
            manual_marker: files.manual_marker(),
            abandoned: files.is_abandoned(),
            counted: files.vote(&facts.boot_id),
            flaps: files.flaps(),
        };
        let mut setup = startup::store_setup(resource, facts, session, saved)?;
        if let Some(automatic) = with_etcd
            && clients.iter().all(|(known, _)| *known != session)
        {
            // Without a client, etcd counts as unreachable.
            match config::etcd_options(automatic, &facts.node)
                .and_then(|options| Ok(Client::new(options)?))
            {
                Ok(client) => clients.push((session, client)),
                Err(error) => setup.fault = Some(startup::tolerate(facts, error)?),
            }
        }
        Ok(setup)
    }

    fn session(&mut self, automatic: &Automatic) -> usize {
        fn key(a: &Automatic) -> impl PartialEq + '_ {
            let login = (&a.ca, &a.certificate, &a.key, &a.user, &a.password_file);
            let times = (a.lease, config::renewal_interval(a));
            (&a.endpoints, &a.prefix, times, a.single_witness, login)
        }
        let known = self
            .sessions
            .iter()
            .position(|known| key(known) == key(automatic));
        known.unwrap_or_else(|| {
            self.sessions.push(automatic.clone());
            self.sessions.len() - 1
        })
    }
}

/// What tells whether the store is active, if its facts cannot be gathered.
fn least_facts(cluster: &Cluster, node: &Node, error: &ha_failover::Error) -> Facts {
    let mut facts = Facts::default();
    cluster.name().clone_into(&mut facts.node);
    facts.boot_id = node_ops::host::boot_id().unwrap_or_default();
    facts.conf.problem = Some(ConfProblem::Unusable(error.chain()));
    facts.drbd = node.drbd().ok().flatten();
    facts.ledger = node.records().ledger().unwrap_or_default();
    facts.mount.store = node
        .store_mounted()
        .unwrap_or(true)
        .then(StoreMount::default);
    facts
}
