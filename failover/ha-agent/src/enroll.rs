//! Binds this node's name to this machine in etcd.

use ha_arbiter::etcd::Etcd;
use ha_failover::Cluster;
use ha_failover::placement::EngineKind;
use serde::Serialize;

use crate::config::{ArbiterConfig, automatic, etcd_options, machine};
use crate::error::{Error, Result};

/// An agent stops at any note that has its node's name and another machine's id.
#[derive(Serialize)]
struct Binding<'a> {
    node: &'a str,
    machine: String,
}

/// Locks every other machine with this node's name out of the resources that use etcd, even while
/// this one is off. Call it on a machine that replaces another.
///
/// # Errors
///
/// If the machine has no `/etc/machine-id`, or etcd cannot be written.
pub fn enroll(cluster: &Cluster) -> Result<()> {
    let name = cluster.name();
    let machine = machine().ok_or_else(|| {
        Error::io(
            "/etc/machine-id",
            std::io::Error::other("it is missing or invalid"),
        )
    })?;
    let note = serde_json::to_string(&Binding {
        node: name,
        machine,
    })
    .expect("strings always serialize");
    for resource in &cluster.placement().resources {
        if resource.engine() == Some(EngineKind::Etcd) && resource.has_data(name) {
            let config = ArbiterConfig::new(resource, &cluster.node(&resource.name)?.facts()?)?;
            let options = etcd_options(automatic(resource)?, name)?;
            let mut etcd = Etcd::connect(options, &resource.name, config.members, name)?;
            etcd.leave(&format!("machine-{name}"), Some(&note), None)?;
        }
    }
    Ok(())
}
