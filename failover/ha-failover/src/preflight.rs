//! Checks ahead of time whether a standby could run the service.
//!
//! A standby cannot read the store, so the active node publishes its containers' requirements over
//! the [peer protocol](crate::peer), and each node checks its own host. Findings degrade the
//! [status](crate::status) and refuse a switchover. The planner never sees them, so they cannot
//! block a takeover.

mod authentication;
pub mod behind;
mod bounded;
mod cache;
mod container;
mod exchange;
mod fence_devices;
mod host;
pub(crate) mod installed;
mod outside_store;
mod proposal;
mod rehearsal;
mod report;
mod requirements;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ha_container::MountEntry;

use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use ha_core::finding::{Code, Finding, Severity};
use ha_core::model::facts::{Disk, Facts};
use ha_core::model::readiness::{self, Blocks};
use ha_core::model::request::{Armed, Request};
use ha_core::placement::Resource;
use ha_node::node::Node;
use ha_node::node::managers::boot_findings;

pub(crate) use exchange::{Reply, exchange};
pub use fence_devices::take_unfinished;
pub(crate) use ha_core::model::preflight::{Published, Reuse};
pub use ha_core::reserve;
pub use outside_store::mounts_outside_store;
pub use proposal::Proposal;
pub use rehearsal::rehearse;
pub use report::Report;
use report::is_active;
pub(crate) use report::{Reports, Subject};
pub(crate) use requirements::read_on_host;
pub use requirements::required_links;

/// The findings that refuse a switchover, from the nodes' reports on one resource.
///
/// If it is `urgent`, or the active node is failing, only those count with which the service would
/// not start.
pub(crate) fn against_switchover(
    by_node: &BTreeMap<String, Report>,
    from: &str,
    to: &str,
    urgent: bool,
) -> Vec<Finding> {
    let urgent = urgent || by_node.get(from).is_some_and(|report| report.failing);
    let of = |node: &str| -> Vec<_> {
        let findings = by_node.get(node).into_iter().flat_map(|r| &r.findings);
        let named = findings.map(|f| Finding {
            subject: if f.subject == node {
                node.to_owned()
            } else {
                format!("{node}: {}", f.subject)
            },
            severity: Severity::Error,
            ..f.clone()
        });
        named.collect()
    };
    let (mut target, mut source) = (of(to), of(from));
    let least = if urgent {
        Blocks::Container
    } else {
        Blocks::Switchover
    };
    target.retain(|f| f.blocks() >= least);
    // An outage that affects both nodes is no reason to stay.
    if source.iter().any(|f| f.code == Code::ClientNetworkDown) {
        target.retain(|f| f.code != Code::ClientNetworkDown);
    }
    // Only the active node can tell whether the options select the right subvolume, and where the containers write.
    source.retain(|f| {
        !urgent && matches!(f.code, Code::MountOptionRejected | Code::MountOutsideStore)
    });
    [target, source].concat()
}

/// A finding of `node` with its remedy, in one line.
pub(crate) fn line(node: &str, finding: &Finding) -> String {
    let said = finding.said();
    let said = said.strip_prefix(&format!("{node}: ")).unwrap_or(&said);
    node_ops::shown(&format!("{node}: {said}; {}", finding.remedy)).to_string()
}

/// Runs all checks on this node. Requirements that are not in `published` are taken from the state
/// directory.
pub(crate) fn check_host(
    cluster: &Cluster,
    subjects: &[Subject<'_>],
    agents: &BTreeMap<String, Health>,
    published: &Published,
    reuse: Reuse,
) -> Reports {
    let managed = subjects.iter().filter(|(_, f)| !f.ledger.handed_back);
    let managed: Vec<_> = managed.copied().collect();
    let known = requirements::latest(cluster, &managed, published);
    let mut reports = container::check(cluster, &managed, &known, reuse);
    let mut host = host::Host::new(cluster);
    let behind = behind::nodes(&cluster.placement().local.state_dir);
    for &(resource, facts) in &managed {
        let report = reports.entry(resource.name.clone()).or_default();
        let state_dir = host.state_dir(resource);
        let network = host.client_network(resource, facts, &known);
        report.failing =
            is_active(facts) && (state_dir.is_some() || network.is_some() || storage_fails(facts));
        // No move of the agent depends on these findings, so it does not wait for the store.
        if !cluster.for_agent && outside_store::is_readable(facts) {
            // As errors they would fail `init --check`, and with it the replacement of a node.
            let outside = outside_store::of_placed_containers(resource).into_iter();
            report.findings.extend(outside.map(|finding| Finding {
                severity: Severity::Warning,
                ..finding
            }));
        }
        let agent = agents.get(&resource.name);
        report.findings.extend(state_dir);
        if report
            .findings
            .iter()
            .all(|f| f.code != Code::BridgeMissing)
        {
            report.findings.extend(network);
        }
        report.findings.extend(behind::findings(&behind, resource));
        report
            .findings
            .extend(authentication::check(facts, published));
        report.findings.extend(host.mount(resource, facts, &known));
        // The planner reports the disks of a resource that is not attached.
        if facts.drbd.as_ref().is_some_and(|drbd| drbd.attached()) {
            report
                .findings
                .extend(installed::disks(&facts.conf, resource));
        }
        report.findings.extend(host::agent(resource, agent));
        report
            .findings
            .extend(boot_findings(Path::new("/"), facts, resource));
    }
    rehearsal::check(cluster, &managed, &known, reuse, &mut reports);
    fence_devices::check(cluster, &managed, reuse, &mut reports);
    reports
}

/// The first finding with which the service would not start on this standby, apart from its client network and its
/// state directory. Uses the requirements that the active node has last published.
///
/// # Errors
///
/// If the facts cannot be gathered.
pub fn obstacle(cluster: &Cluster, resource: &str) -> ha_core::error::Result<Option<Finding>> {
    let mut node = cluster.node(resource)?;
    node.ask_holders(false);
    let facts = node.facts()?;
    let (resource, reuse) = (node.resource(), Reuse::Passes);
    let subjects = [(resource, &facts)];
    let known = requirements::latest(cluster, &subjects, &Published::new());
    let mut reports = container::check(cluster, &subjects, &known, reuse);
    rehearsal::check(cluster, &subjects, &known, reuse, &mut reports);
    let mut findings = readiness::drbd_conf(&facts.conf, resource, &facts.node);
    findings.retain(|finding| finding.severity == Severity::Error);
    let exists = |name: &str| facts.bridges.get(name) != Some(&false);
    findings.extend(readiness::bridges(
        readiness::placed_bridges(resource),
        exists,
    ));
    findings.extend(reports.into_values().flat_map(|report| report.findings));
    findings.extend(host::Host::new(cluster).mount(resource, &facts, &known));
    Ok(findings
        .into_iter()
        .find(|f| f.blocks() >= Blocks::Container))
}

/// The first mount whose data a switchover from this node would leave behind. A move that has no urgent cause, such as a
/// failback, must not begin with one.
#[must_use]
pub fn data_left_behind(resource: &Resource) -> Option<Finding> {
    outside_store::of_placed_containers(resource)
        .into_iter()
        .next()
}

/// Checks that this node can write the resource's state directory.
#[must_use]
pub fn state_dir(cluster: &Cluster, resource: &Resource) -> Option<Finding> {
    host::Host::new(cluster).state_dir(resource)
}

fn storage_fails(facts: &Facts) -> bool {
    let mut volumes = facts.drbd.iter().flat_map(|d| d.volumes.values());
    let store = facts.mount.store.as_ref();
    volumes.any(|v| v.disk != Disk::UpToDate)
        || store.is_some_and(|s| s.read_only || !s.device_errors.is_empty())
}

/// The mounts whose data an operator's `release` would leave behind, unless this node is failing or the service is down
/// already.
pub(crate) fn check_release(
    cluster: &Cluster,
    (resource, facts): Subject<'_>,
    request: &Request,
) -> Vec<Finding> {
    let is_planned = matches!(request, Request::Release { peer_armed, .. } if *peer_armed != Armed::Alone)
        && !cluster.for_agent
        && facts
            .open
            .as_ref()
            .is_none_or(|open| open.request != request.name());
    if !is_planned || !outside_store::is_readable(facts) || storage_fails(facts) {
        return Vec::new();
    }
    let findings = outside_store::of_placed_containers(resource);
    let host_fails = || {
        let known = requirements::latest(cluster, &[(resource, facts)], &Published::new());
        let mut host = host::Host::new(cluster);
        host.state_dir(resource).is_some() || host.client_network(resource, facts, &known).is_some()
    };
    if findings.is_empty() || host_fails() {
        return Vec::new();
    }
    findings
}

/// The mounts that a `rollback` would bring back with the snapshot's configuration: from outside the store, or of data
/// that is gone.
pub(crate) fn check_rollback(node: &Node, facts: &Facts, request: &Request) -> Vec<Finding> {
    let (
        Request::Rollback {
            container, name, ..
        },
        true,
    ) = (request, outside_store::is_readable(facts))
    else {
        return Vec::new();
    };
    let resource = node.resource();
    let home = resource.lxcpath.join(container);
    let findings = |usage: Option<&ha_container::Usage>, restored: &[PathBuf]| {
        let mounts = usage.map_or(&[][..], |usage| usage.mounts());
        let is_restored =
            |it: &&MountEntry| restored.iter().any(|data| it.source.starts_with(data));
        let mounts = Vec::from_iter(mounts.iter().filter(|it| !is_restored(it)).cloned());
        let mut findings = mounts_outside_store(container, &mounts, &resource.mount, resource);
        let needed = mounts
            .iter()
            .filter(|it| it.is_bind() && !it.has("optional"));
        // The snapshot may bring back what is in the container's directory.
        let is_gone =
            |path: &&Path| path.is_absolute() && !path.starts_with(&home) && !path.exists();
        let gone = needed.map(|it| it.source.as_path()).filter(is_gone);
        findings.extend(gone.map(|path| {
            Finding::new(
                Severity::Error,
                Code::ContainerConfig,
                format!("container {container}"),
                format!(
                    "snapshot `{name}` mounts {}, which does not exist",
                    node_ops::shown(path)
                ),
                "put the data or a symbolic link to it there, or choose another snapshot",
            )
        }));
        findings
    };
    let present = findings(ha_container::Usage::read(&home).ok().as_ref(), &[]);
    let (usage, restored) = node.usage_in_snapshot(container, name).unzip();
    let mut new = findings(usage.as_ref(), &restored.unwrap_or_default());
    new.retain(|finding| !present.contains(finding));
    new
}

/// Why the service would not start on this node after a `handover`, while another node still runs it.
pub(crate) fn check_handover(
    cluster: &Cluster,
    (resource, facts): Subject<'_>,
    request: &Request,
) -> Vec<Finding> {
    let is_served = (facts.drbd.as_ref()).is_some_and(|drbd| drbd.primary_peer().is_some());
    if !is_served || cluster.for_agent || !matches!(request, Request::Handover { .. }) {
        return Vec::new();
    }
    cluster
        .machine
        .handover_obstacles(cluster, (resource, facts))
}

/// The host's part of [`check_handover`].
pub(crate) fn check_host_for_handover(
    cluster: &Cluster,
    (resource, facts): Subject<'_>,
) -> Vec<Finding> {
    let subjects = [(resource, facts)];
    let known = requirements::latest(cluster, &subjects, &Published::new());
    let reports = container::check(cluster, &subjects, &known, Reuse::Passes);
    let mut findings: Vec<_> = reports.into_values().flat_map(|r| r.findings).collect();
    for finding in &mut findings {
        finding.remedy += ". If the container no longer needs it, run `failover status` first";
    }
    let host = host::Host::new(cluster);
    findings.extend(host.state_dir(resource));
    findings.extend(host.mount(resource, facts, &known));
    findings
}
