//! Locks a resource, gathers its facts, completes them with what only others know, and plans. Single operations, boot,
//! shutdown, a node's takeover and their dry runs all plan here, so that none of them skips a check.

use super::addresses::{addresses_in_use, addresses_of_other_stores};
use super::attestation::ActivePeers;
use super::peer_checks::{damaged_sources, disks_too_small};
use super::perform::{complete_request, fencing_timeout, query_power};
use super::reporter::{OBSERVE_TIMEOUT, Reporter};
use crate::control::backend::{Backend, LockGuard};
use crate::control::cluster::Cluster;
use crate::preflight;
use ha_core::error::Result;
use ha_core::finding::{Code, Finding, Refusal, Severity};
use ha_core::model::evidence::Power;
use ha_core::model::facts::{Facts, Role};
use ha_core::model::plan::Plan;
use ha_core::model::request::Request;
use ha_core::model::what_if::WhatIf;
use ha_core::placement::Resource;
use ha_core::planner;
use ha_core::remedy::{Subcommand as Run, advice};
use ha_node::node::check_keep_directory;
use ha_node::state::change;

/// Why a request is planned.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// To execute it. The lock is taken after the peers have answered.
    Run,
    /// To execute it as one of a sequence, whose caller has the lock and has chosen what is gathered.
    Continue,
    /// To show the plan, for the present or a hypothetical state.
    DryRun(&'a [WhatIf]),
}

/// A request that is ready for [`execute`](super::perform::execute), unless it is refused.
pub(super) struct Prepared {
    /// The request with the answers that it had left open.
    pub(super) request: Request,
    pub(super) facts: Facts,
    pub(super) plan: std::result::Result<Plan, Refusal>,
    /// If the lock cannot be had, a refusal is still worth showing.
    pub(super) lock: Result<Option<LockGuard>>,
}

pub(super) fn prepare(
    cluster: &Cluster,
    node: &mut dyn Backend,
    request: &Request,
    purpose: Purpose<'_>,
    reporter: &Reporter<'_>,
) -> Result<Prepared> {
    let suppose = match purpose {
        Purpose::DryRun(suppose) => suppose,
        _ => &[],
    };
    if !matches!(purpose, Purpose::Continue) {
        node.gather_for(request);
    }
    let mut request = complete_request(cluster, node, request, reporter)?;
    reporter.set_deadline("query the peers", OBSERVE_TIMEOUT);
    let active = match suppose {
        [] => ActivePeers::query(cluster, &[node.resource()], &request),
        _ => ActivePeers::default(),
    };
    let is_by_operator = matches!(purpose, Purpose::Run) && !cluster.for_agent;
    if request == Request::Start
        && is_by_operator
        && let Some(node) = node.host()
    {
        node.refuse_addresses(addresses_of_other_stores(cluster, &node.resource().name));
    }
    reporter.set_deadline("read the system state", OBSERVE_TIMEOUT);
    let command = format!("{} {}", request.name(), node.resource().name);
    let lock = matches!(purpose, Purpose::Run).then(|| node.lock(&command));
    select_conf(cluster, node, &request);
    let mut facts = node.facts()?;
    for what in suppose {
        what.apply(node.resource(), &mut facts, &mut request)?;
    }
    Ok(Prepared {
        plan: plan(cluster, node, &mut facts, &request, &active, reporter),
        request,
        facts,
        lock: lock.transpose(),
    })
}

fn is_unattended(cluster: &Cluster, request: &Request) -> bool {
    *request == Request::Boot || (cluster.for_agent && *request == Request::Up)
}

/// Where no operator is present, brings the resource up with the last applied drbd.conf instead of an edited one. The edit
/// counts if the applied one names a disk or an address that is gone.
pub(super) fn select_conf(cluster: &Cluster, node: &mut dyn Backend, request: &Request) {
    if is_unattended(cluster, request)
        && let Some(node) = node.host()
    {
        node.prefer_applied_conf(|node| {
            let facts = node.facts();
            facts.is_ok_and(|facts| planner::plan(&facts, node.resource(), request).is_ok())
        });
    }
}

/// Plans with facts that were gathered already. `active` is asked before the lock is taken, because a failed peer delays its answer.
pub(super) fn plan(
    cluster: &Cluster,
    node: &mut dyn Backend,
    facts: &mut Facts,
    request: &Request,
    active: &ActivePeers,
    reporter: &Reporter<'_>,
) -> std::result::Result<Plan, Refusal> {
    let is_host = node.host().is_some();
    let ignores_edit = node.host().is_some_and(|node| node.ignores_edit());
    let of_container = node.host().map(|node| {
        let mounts = preflight::check_rollback(node, facts, request);
        [mounts, addresses_in_use(cluster, node, facts, request)].concat()
    });
    let resource = node.resource();
    let mut answers = active.answers(&resource.name);
    if *request == Request::Start {
        answers
            .off
            .extend(off_peers(cluster, resource, facts, reporter));
    }
    let objections = &mut answers.objections;
    objections.extend(disks_too_small(cluster, resource, facts, request));
    objections.extend(damaged_sources(cluster, resource, request));
    objections.extend(of_container.into_iter().flatten());
    let subject = (resource, &*facts);
    if is_host {
        objections.extend(unusable_keep_directory(facts, request));
        objections.extend(preflight::check_release(cluster, subject, request));
    }
    objections.extend(preflight::check_handover(cluster, subject, request));
    facts.answers = answers;
    let mut plan = planner::plan(facts, resource, request)?;
    if is_host && is_unattended(cluster, request) {
        let state_dir = &cluster.placement().local.state_dir;
        plan.findings_mut()
            .extend(change::unreadable_applied_record(state_dir, &facts.node));
    }
    if ignores_edit && *request != Request::Start {
        plan.findings_mut().push(Finding::new(
            Severity::Warning,
            Code::ResourceDiffers,
            facts.conf.path.display().to_string(),
            "it was edited and not applied, so the last applied version is used",
            advice!(
                "run {}, or revert the edit",
                Run::Apply.alone().on(&facts.node)
            ),
        ));
    }
    Ok(plan)
}

/// Asks the fence device, if a peer that is off would let this node start alone. Without an answer it counts as running.
fn off_peers(
    cluster: &Cluster,
    resource: &Resource,
    facts: &Facts,
    reporter: &Reporter<'_>,
) -> Vec<String> {
    let is_secondary = (facts.drbd.as_ref()).is_some_and(|it| it.role != Role::Primary);
    if cluster.for_agent || !is_secondary || !facts.replica().is_ahead() {
        return Vec::new();
    }
    let mut power = std::collections::BTreeMap::new();
    for peer in facts.apart() {
        let what = format!("query the power state of {peer}");
        reporter.set_deadline(&what, fencing_timeout(cluster, resource));
        let _ = query_power(cluster, resource, peer, &mut power);
    }
    power.retain(|_, state| *state == Power::Off);
    power.into_keys().collect()
}

fn unusable_keep_directory(facts: &Facts, request: &Request) -> Option<Finding> {
    let Request::ResolveSplitBrain { victim, keep, .. } = request else {
        return None;
    };
    let into = keep.as_ref().filter(|_| *victim == facts.node)?;
    let is_resumed = (facts.open.as_ref()).is_some_and(|open| open.request == request.name());
    let checked = check_keep_directory(&into.join(&facts.resource), is_resumed);
    checked.err().map(|finding| *finding)
}
