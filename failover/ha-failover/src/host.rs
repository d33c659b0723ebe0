//! The real machine behind a [`Cluster`].

use std::collections::BTreeMap;

use ha_core::error::Result;
use ha_core::finding::Finding;
use ha_core::model::preflight::{Published, Reuse};
use ha_core::model::records::maintenance::Maintenance;
use ha_core::placement::Resource;
use ha_node::journal::{HistoryEntry, Journal};
use ha_node::node::cib::Control;
use ha_node::state::arbiter::noted;
use ha_node::state::ledger::StateDir;

use crate::control::agent::{self, Health};
use crate::control::backend::{Backend, Controllers};
use crate::control::cluster::Cluster;
use crate::control::machine::Machine;
use crate::preflight::{self, Reports, Subject};
use crate::status::Transition;

/// The machine that this process runs on.
pub(crate) struct Host;

impl Machine for Host {
    fn backends(&self, cluster: &Cluster, resources: &[&str]) -> Result<Vec<Box<dyn Backend>>> {
        let nodes = cluster.nodes(resources)?.into_iter();
        Ok(nodes.map(|node| Box::new(node) as _).collect())
    }

    fn require_host(&self, _: &str) -> Result<()> {
        Ok(())
    }

    fn set_maintenance(&self, cluster: &Cluster, reason: Option<&str>) -> Result<()> {
        Maintenance::set(&cluster.placement.local.state_dir, reason)
    }

    fn can_record(&self, cluster: &Cluster, resource: &str) -> Result<()> {
        agent::can_record(&cluster.placement.local.state_dir, resource)
    }

    fn controllers(&self, cluster: &Cluster, resource: &Resource, asks_agent: bool) -> Controllers {
        let name = &resource.name;
        let engine = resource.engine().filter(|_| asks_agent);
        Controllers {
            agent: engine.and_then(|_| agent::status(name)),
            has_noted_record: asks_agent
                && noted(&cluster.placement.local.state_dir, name).exists(),
            pacemaker: Control::of(name, &cluster.name),
        }
    }

    fn agents(&self, cluster: &Cluster) -> BTreeMap<String, Health> {
        Health::ask_on_host(cluster)
    }

    fn history(&self, cluster: &Cluster, resource: &str) -> Vec<HistoryEntry> {
        let state = StateDir::at(&cluster.placement.local.state_dir, resource);
        let latest = Journal::in_dir(state.path()).latest_history(Transition::are_recent_in);
        latest.unwrap_or_default()
    }

    fn requirements(&self, subjects: &[Subject<'_>]) -> Published {
        preflight::read_on_host(subjects)
    }

    fn handover_obstacles(&self, cluster: &Cluster, subject: Subject<'_>) -> Vec<Finding> {
        preflight::check_host_for_handover(cluster, subject)
    }

    fn preflight(
        &self,
        cluster: &Cluster,
        subjects: &[Subject<'_>],
        agents: &BTreeMap<String, Health>,
        published: &Published,
        reuse: Reuse,
    ) -> Reports {
        preflight::check_host(cluster, subjects, agents, published, reuse)
    }
}
