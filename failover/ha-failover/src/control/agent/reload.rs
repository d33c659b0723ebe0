//! Keeps a running agent's placement in step with the file.

use super::client::{Client, ClientError, status};
use crate::control::cluster::Cluster;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::finding::{Code, Finding};
use ha_core::placement::Resource;

/// Returns the same cluster with the current contents of its placement file.
///
/// # Errors
///
/// [`ErrorKind::Placement`] if the file cannot be used.
pub fn reread_placement(cluster: &Cluster) -> Result<Cluster> {
    let mut cluster = cluster.clone();
    cluster.reload(None);
    match &cluster.placement().unusable {
        Some(why) => Err(Error::new(ErrorKind::Placement, why.clone())),
        None => Ok(cluster),
    }
}

/// Warns if the local agent uses a different placement of `resource`. Waits up to 2 s.
#[must_use]
pub fn stale_placement(resource: &Resource) -> Option<Finding> {
    let name = &resource.name;
    (status(name)?.placement? != resource.digest()).then(|| {
        Finding::warning(
            Code::AgentPlacementStale,
            name,
            "failover-agent still uses an earlier placement, so a failover would ignore the change",
            format!("run `failover reload {name}` on every node"),
        )
    })
}

/// Makes the local agent, if there is one, reload `resource`. Warns if it has not.
pub(crate) fn reload_agent(resource: &Resource) -> Option<Finding> {
    let result = Client::default().reload(Some(&resource.name));
    let why = match result {
        Err(ClientError::Refused(why)) if resource.automatic.is_some() => why,
        _ => stale_placement(resource)?.evidence,
    };
    let remedy = "correct any error in the configuration first. If the change needs a restart, run \
         `systemctl restart failover-agent` on every node; the containers keep running";
    Some(Finding::warning(
        Code::AgentPlacementStale,
        &resource.name,
        why,
        remedy,
    ))
}
