//! Switches a resource from etcd to manual failover.

use std::time::Duration;

use ha_arbiter::etcd::{Etcd, EtcdOptions};
use ha_arbiter::{Engine, ErrorKind, Members};
use ha_failover::runtime::resolve;
use ha_failover::{Cluster, Node, agent};

use crate::config::{ArbiterConfig, automatic, etcd_options};
use crate::error::Result;
use crate::host::FlapCounts;
use crate::server;
use crate::system::{RenewalFile, StateFiles};

/// Far less than the time that a peer needs to take over.
const RETRY: Duration = Duration::from_secs(1);

/// Deletes a resource's ownership record, and switches this node to manual failover.
///
/// Call it on each node, with all agents stopped or no longer managing it. With `etcd_is_gone`, etcd is not contacted:
/// [`discard_abandoned`] or the next agent on this node deletes the record if it reappears.
///
/// # Errors
///
/// [`AlreadyRunning`](crate::ErrorKind::AlreadyRunning) if an agent on this node manages it,
/// [`Etcd`](crate::ErrorKind::Etcd) if the record cannot be deleted or is that of another store, and
/// [`Config`](crate::ErrorKind::Config) if the resource does not use etcd.
pub fn forget(cluster: &Cluster, resource: &str, etcd_is_gone: bool) -> Result<()> {
    let is_released = agent::Client::default()
        .statuses(None)
        .is_ok_and(|all| all.iter().all(|it| it.resource != resource));
    let _lock = (!is_released)
        .then(|| server::lock_instance(&resolve(agent::SOCKET)))
        .transpose()?;
    let mut node = cluster.node(resource)?;
    let files = StateFiles {
        state_dir: &cluster.placement().local.state_dir,
        store: resource,
    };
    let has_all = if etcd_is_gone {
        files.set_abandoned(true)?;
        None
    } else {
        node.ask_holders(false);
        let facts = node.facts()?;
        delete_record(
            &ArbiterConfig::new(node.resource(), &facts)?,
            &store_options(cluster, &node)?,
            &files,
            cluster.name(),
        )?
    };
    agent::enter_manual_mode(
        &node,
        if files.disk_failed() {
            Some(false)
        } else {
            has_all
        },
    )?;
    files.clear_disk_failed()?;
    // No peer takes over by itself any more.
    ha_node::node::silence::open_gate(node.resource())?;
    files.set_manual_marker(Some(""))?;
    files.set_flaps(&FlapCounts::default())?;
    RenewalFile::remove(resource)
}

/// Deletes the record that [`forget`] has abandoned as soon as etcd answers, so that no peer that returns acts on it.
///
/// Blocks until then, or until an agent on this node has taken that over.
///
/// # Errors
///
/// [`Config`](crate::ErrorKind::Config) if the resource does not use etcd, or its credentials cannot be read.
pub fn discard_abandoned(cluster: &Cluster, resource: &str) -> Result<()> {
    let (placement, me) = (cluster.placement(), cluster.name());
    let files = StateFiles {
        state_dir: &placement.local.state_dir,
        store: resource,
    };
    let node = cluster.node(resource)?;
    let members = Members::new(node.resource().data_nodes())?;
    let options = store_options(cluster, &node)?;
    let is_due = || files.is_abandoned() && agent::status(resource).is_none();
    while is_due() {
        let etcd = Etcd::connect(options.clone(), resource, members.clone(), me);
        match etcd.and_then(|mut etcd| is_due().then(|| etcd.discard()).transpose()) {
            Ok(Some(())) => return files.set_abandoned(false),
            Err(e) if e.kind() == ErrorKind::Config => return Err(e.into()),
            _ => std::thread::sleep(RETRY),
        }
    }
    Ok(())
}

fn store_options(cluster: &Cluster, node: &Node) -> Result<EtcdOptions> {
    let options = etcd_options(automatic(node.resource())?, cluster.name())?;
    Ok(node
        .store_id()
        .into_iter()
        .fold(options, EtcdOptions::store))
}

/// Returns whether this node has every acknowledged write, if the record can tell.
fn delete_record(
    config: &ArbiterConfig,
    options: &EtcdOptions,
    files: &StateFiles<'_>,
    me: &str,
) -> Result<Option<bool>> {
    let connect = |options| Etcd::connect(options, files.store, config.members.clone(), me);
    let mut etcd = connect(options.clone())?;
    // An unreadable record is among what this command forgets.
    let as_known = files
        .known()
        .unwrap_or_default()
        .into_iter()
        .fold(options.clone(), |options, known| options.known(known));
    match connect(as_known).and_then(|mut etcd| etcd.observe()) {
        Ok(_) if !files.is_abandoned() => {
            Ok(etcd.forget()?.map(|current| current.contains(config.me)))
        }
        Err(e) if e.kind() == ErrorKind::Silent => Err(e.into()),
        // The record in another etcd, or from a backup, says nothing about the data.
        _ => {
            etcd.discard()?;
            files.set_abandoned(false)?;
            Ok(None)
        }
    }
}
