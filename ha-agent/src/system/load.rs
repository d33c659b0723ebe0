//! Checks a placement against this node, and reads what earlier agents have left.

use ha_arbiter::etcd::Client;
use ha_failover::placement::Automatic;
use ha_failover::{Cluster, Facts, Node};

use super::catalog::{self, Catalog, Entry};
use super::state_files::RenewalFile;
use crate::config;
use crate::error::{Error, Result};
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
        nodes.iter_mut().for_each(|node| node.ask_holders(false));
        let (mut stores, mut clients) = (Vec::new(), Vec::new());
        for (facts, mut node) in Node::facts_of(&mut nodes).into_iter().zip(nodes) {
            let name = Name::from(node.resource().name.as_str());
            // One hung store fails the gathering for all.
            let facts = facts.or_else(|_| node.facts()).map_err(Error::from);
            let setup = facts.and_then(|facts| self.store(&catalog[&name], &facts, &mut clients));
            stores.push((name.clone(), setup.map_err(|e| e.context(name))));
        }
        Ok(Loaded {
            catalog,
            stores,
            clients,
        })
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
            renewed: RenewalFile::read(&resource.name),
            known: files.known(),
            manual_marker: files.manual_marker(),
            abandoned: files.is_abandoned(),
            counted: files.vote(&facts.boot_id),
            flaps: files.flaps(),
        };
        let setup = startup::store_setup(resource, facts, session, saved)?;
        if let Some(automatic) = with_etcd
            && clients.iter().all(|(known, _)| *known != session)
        {
            let options = config::etcd_options(automatic, &facts.node)?;
            clients.push((session, Client::new(options)?));
        }
        Ok(setup)
    }

    fn session(&mut self, automatic: &Automatic) -> usize {
        fn key(a: &Automatic) -> impl PartialEq + '_ {
            let login = (&a.ca, &a.certificate, &a.key, &a.user, &a.password_file);
            (&a.endpoints, &a.prefix, a.lease, a.single_witness, login)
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
