//! Checks a placement against this node, and reads what earlier agents have left.

use std::sync::Arc;

use ha_arbiter::etcd::Client;
use ha_failover::placement::Automatic;
use ha_failover::{Cluster, Facts, Node, Severity, quorum};

use super::catalog::{self, Catalog, Entry};
use super::state_files::RenewalFile;
use crate::config::{self, ArbiterConfig};
use crate::error::{Error, Result};
use crate::host::{EngineSetup, EtcdSetup, Name, QuorumSetup, StoreSetup};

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
        let (resource, files, ledger) = (&entry.resource, entry.files(), &facts.ledger);
        let engine = match resource
            .automatic
            .as_ref()
            .filter(|_| !resource.by_quorum())
        {
            None => EngineSetup::Quorum(quorum_setup(entry, facts)?),
            Some(automatic) => {
                let config = ArbiterConfig::new(resource, facts)?;
                let session = self.session(automatic);
                if clients.iter().all(|(known, _)| *known != session) {
                    clients.push((session, Client::new(config.etcd)?));
                }
                EngineSetup::Etcd(EtcdSetup {
                    session,
                    members: config.members,
                    me: config.me,
                    config: config.setup,
                    machine: config::machine(),
                    renewed: RenewalFile::read(&resource.name),
                    known: files.known(),
                    manual_marker: files.manual_marker(),
                    abandoned: files.is_abandoned(),
                })
            }
        };
        Ok(StoreSetup {
            resource: Arc::clone(resource),
            digest: resource.digest(),
            engine,
            claimed: ledger.serving
                && ledger.claimed_in.as_ref() == Some(&facts.boot_id)
                && facts.mount.store.is_some(),
            interrupted: facts
                .open
                .as_ref()
                .is_some_and(|open| open.request != "restart"),
            handed_back: ledger.handed_back,
            flaps: files.flaps(),
        })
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

fn quorum_setup(entry: &Entry, facts: &Facts) -> Result<QuorumSetup> {
    if let Some(problem) = &facts.conf.problem {
        return Err(config::unusable(&facts.conf.path, problem));
    }
    for finding in quorum::findings(&facts.conf, &entry.resource) {
        if finding.severity == Severity::Error {
            return Err(Error::config(finding));
        }
        tracing::warn!(resource = %entry.resource.name, "{finding}");
    }
    Ok(QuorumSetup {
        boot_id: facts.boot_id.clone(),
        detection: facts.conf.notices_within.unwrap_or_default(),
        synchronous: facts.conf.protocol.as_deref().is_none_or(|p| p == "C"),
        last_active: facts.ledger.owner.clone(),
        counted: entry.files().vote(&facts.boot_id),
    })
}
