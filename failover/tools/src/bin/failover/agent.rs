//! Renders what `failover-agent` or Pacemaker reports about a resource.

use std::path::Path;

use ha_failover::agent::{self, AgentState, ResourceStatus};
use ha_failover::disarmed::{Disarmed, Mode};
use ha_failover::{Cluster, Resource};
use serde::Serialize;
use tools::exit;

/// The report of whichever manages a resource.
#[derive(Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ControllerStatus {
    Pacemaker {
        failed: Vec<String>,
    },
    #[serde(untagged)]
    Agent(Box<ResourceStatus>),
    /// `runs` is always false.
    #[serde(untagged)]
    AgentDown {
        runs: bool,
    },
}

/// Queries the local agent or Pacemaker. `None` if neither manages the resource.
pub(crate) fn says(resource: &Resource, here: &str) -> Option<ControllerStatus> {
    if resource.automatic.is_none() {
        let failures = ha_pacemaker::failures(&resource.name)?;
        let failed = failures.unwrap_or_else(|e| vec![e.to_string()]);
        return Some(ControllerStatus::Pacemaker { failed });
    }
    resource
        .needs_agent(here)
        .then(|| match agent::status(&resource.name) {
            Some(status) => ControllerStatus::Agent(Box::new(status)),
            None => ControllerStatus::AgentDown { runs: false },
        })
}

/// Formats the report as indented lines.
pub(crate) fn line(resource: &str, status: &ControllerStatus) -> String {
    let mut lines = Vec::new();
    match status {
        ControllerStatus::AgentDown { .. } => {
            lines.push(format!("failover-agent, {resource}: not running"))
        }
        ControllerStatus::Pacemaker { failed } => {
            lines.push(format!("Pacemaker manages {resource}"));
            lines.extend_from_slice(failed);
        }
        ControllerStatus::Agent(status) => {
            let error = status
                .engine
                .as_ref()
                .map_or(String::new(), |why| format!("; {why}"));
            lines.push(format!(
                "failover-agent, {resource}: {}{error}",
                status.description()
            ));
            if let Some(Disarmed {
                mode,
                since,
                on,
                reason,
                ..
            }) = &status.disarmed
            {
                let mode = match mode {
                    Mode::Freeze => "freeze",
                    Mode::Ignore => "ignore",
                };
                lines.push(format!(
                    "DISARMED ({mode}) since {since}, on {on}: {reason}; `failover arm` reverts it"
                ));
            }
            if !status.differs.is_empty() {
                lines.push(format!(
                    "the placement differs on {}",
                    status.differs.join(", ")
                ));
            }
        }
    }
    format!("  {}", lines.join("\n  "))
}

/// Like [`line()`], without what `failover status` already lists as a problem.
pub(crate) fn summary(resource: &str, status: &ControllerStatus) -> Option<String> {
    let mut status = match status {
        ControllerStatus::AgentDown { .. } => return None,
        ControllerStatus::Pacemaker { .. } => return Some(line(resource, status)),
        ControllerStatus::Agent(status) => status.clone(),
    };
    let brief = match status.state {
        AgentState::Blocked => "blocked",
        AgentState::ActiveDegraded => "active but degraded",
        AgentState::NoRecord => "not managed yet",
        AgentState::StandbyNotReady if status.disarmed.is_some() => "cannot take over",
        _ => &status.text,
    };
    status.text = brief.to_owned();
    (status.engine, status.disarmed) = (None, None);
    Some(line(resource, &ControllerStatus::Agent(status)))
}

/// For packages: whether `failover-agent` may be removed. Its record in etcd would stay in force.
pub(crate) fn may_be_removed(placement: &Path) -> u8 {
    let Ok(cluster) = Cluster::load_to_stop(placement, None) else {
        return exit::DONE;
    };
    let placement = cluster.placement();
    let noted = |name: &str| agent::noted(&placement.local.state_dir, name).exists();
    let decides = |r: &&Resource| r.automatic.is_some() && noted(&r.name);
    let Some(first) = placement.resources.iter().find(decides) else {
        return exit::DONE;
    };
    tools::complain(&format!(
        "failover-agent manages {0}. Before removing it, change to manual failover: run \
         `failover disarm freeze --reason TEXT`, stop it on all nodes, then run `failover-agent \
         forget {0}` on each.",
        first.name
    ));
    exit::REFUSED
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn controller_status_serializes_to_the_same_json_as_in_release_0_2() {
        let pacemaker = ControllerStatus::Pacemaker { failed: Vec::new() };
        assert_eq!(json!(pacemaker), json!({"pacemaker": {"failed": []}}));
        assert_eq!(
            json!(ControllerStatus::AgentDown { runs: false }),
            json!({"runs": false})
        );
        let agent = ControllerStatus::Agent(Box::new(ResourceStatus::new("r0")));
        assert_eq!(json!(agent)["resource"], "r0");
    }
}
