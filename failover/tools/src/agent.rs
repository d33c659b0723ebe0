//! The interface of version 0.2.0, forwarded to [`ha_agent`].

use std::os::unix::net::UnixStream;

use ha_failover::Cluster;

use crate::failpoint::Failpoint;

#[doc(hidden)]
#[deprecated(note = "use `ha_agent::forget`")]
pub fn forget(cluster: &Cluster, resource: &str, etcd_is_gone: bool) -> Result<(), String> {
    ha_agent::forget(cluster, resource, etcd_is_gone).map_err(|e| e.to_string())
}

#[doc(hidden)]
#[deprecated(note = "use `ha_agent::run`")]
pub fn run(cluster: &Cluster, stop: UnixStream, dies_at: Option<String>) -> Result<(), String> {
    let cluster = match dies_at {
        Some(point) => Failpoint::new(&point).install_in_agent(cluster.clone()),
        None => cluster.clone(),
    };
    crate::agent_log::run(&cluster, stop).map_err(|e| e.to_string())
}
