//! `failover status`.

use ha_failover::status::{rank, survey, with_warnings, worst};
use ha_failover::{Cluster, Result, exit};

use crate::agent;
use crate::documents::{Document, StatusEntry};
use crate::output::Output;

pub(crate) fn run(
    cluster: &Cluster,
    only: Option<&str>,
    local: bool,
    output: &Output,
) -> Result<u8> {
    let (statuses, overviews) = if !local && has_ssh(cluster, only) {
        survey(cluster, only)?
    } else {
        (with_warnings(cluster, only)?, Vec::new())
    };
    let mut resources = Vec::new();
    for (index, status) in statuses.iter().enumerate() {
        let overview = overviews.get(index);
        output.say(&match overview {
            Some(overview) if only.is_some() => format!("{overview}\n{}", status.details(overview)),
            Some(overview) => overview.to_string(),
            None => status.to_string(),
        });
        let controller = agent::says(&status.resource, &status.facts.node);
        if let Some(line) = controller
            .as_ref()
            .and_then(|c| agent::summary(&status.resource.name, c))
        {
            output.say(&line);
        }
        resources.push(StatusEntry {
            local: status.record(),
            everywhere: overview,
            agent: controller,
        });
    }
    let worst = match overviews.iter().max_by_key(|overview| rank(overview.exit)) {
        Some(overview) => Some((overview.kind(), overview.exit)),
        None => worst(&statuses).map(|verdict| (verdict.kind(), verdict.exit)),
    };
    let exit = worst.map_or(exit::DONE, |(_, exit)| exit);
    output.json(&Document::Status {
        node: cluster.name(),
        placement: &cluster.path().to_string_lossy(),
        verdict: worst.map(|(kind, _)| kind),
        exit,
        resources,
    });
    Ok(exit)
}

fn has_ssh(cluster: &Cluster, only: Option<&str>) -> bool {
    let resources = cluster.placement().resources.iter();
    resources
        .filter(|r| only.is_none_or(|name| r.name == name) && r.nodes.contains_key(cluster.name()))
        .flat_map(|r| r.nodes.values())
        .any(|node| node.ssh.is_some())
}
