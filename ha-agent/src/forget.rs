//! Switches a resource from etcd to manual failover.

use std::io::ErrorKind;

use ha_arbiter::Request;
use ha_arbiter::etcd::Etcd;
use ha_failover::runtime::resolve;
use ha_failover::{Cluster, agent};

use crate::config::ArbiterConfig;
use crate::error::{Error, Result};
use crate::etcd_client::{EtcdClient, mark_manual_mode};
use crate::flap_guard::FlapGuard;
use crate::{server, task};

/// Deletes a resource's ownership record, and switches this node to manual failover.
///
/// Call it on each node, with all agents stopped. With `etcd_is_gone`, etcd is not contacted, and
/// the next agent on this node deletes the record if it reappears.
///
/// # Errors
///
/// [`AlreadyRunning`](crate::ErrorKind::AlreadyRunning) if an agent runs on this node,
/// [`Etcd`](crate::ErrorKind::Etcd) if the record cannot be deleted, and
/// [`Config`](crate::ErrorKind::Config) if the resource does not use etcd.
pub fn forget(cluster: &Cluster, resource: &str, etcd_is_gone: bool) -> Result<()> {
    let _lock = server::lock_instance(&resolve(agent::SOCKET))?;
    let mut node = cluster.node(resource)?;
    let mut has_all = None;
    let state_dir = &cluster.placement().local.state_dir;
    if etcd_is_gone {
        EtcdClient::abandon(state_dir, resource)?;
    } else {
        node.ask_holders(false);
        let facts = node.facts()?;
        let ArbiterConfig {
            members, me, etcd, ..
        } = ArbiterConfig::new(node.resource(), &facts)?;
        let mut known =
            EtcdClient::new(etcd.clone(), resource, &members, cluster.name(), state_dir);
        let forget = move || {
            // Whatever cluster it was before.
            let mut etcd = Etcd::connect(etcd, resource, members, cluster.name())?;
            match known.ask(&Request::Observe) {
                (_, None) => etcd.forget(),
                (_, Some(e)) if e.kind() == ha_arbiter::ErrorKind::Silent => Err(e),
                // The record of another cluster, or of a backup, tells no node who has the data.
                _ => etcd.discard().map(|()| None),
            }
        };
        let current = forget()?;
        has_all = current.map(|current| current.contains(me));
    }
    agent::enter_manual_mode(&node, has_all)?;
    mark_manual_mode(state_dir, resource, "")?;
    FlapGuard::load(state_dir, resource, 0).resume();
    let renewed = resolve(task::RENEWED).join(resource);
    match std::fs::remove_file(&renewed) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(Error::io(renewed.display(), e)),
        _ => Ok(()),
    }
}
