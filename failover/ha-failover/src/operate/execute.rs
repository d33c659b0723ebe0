//! Takes a plan to its report: obtains the evidence that it needs, resumes the bystanders, and has it performed.

use std::time::Duration;

use super::bystanders::Bystanders;
use super::peer_checks::accept_sources;
use super::perform::{internal, nothing_to_do, obtain_evidence, perform, perform_fenced};
use super::reporter::Reporter;
use crate::control::backend::Backend;
use crate::control::cluster::Cluster;
use ha_core::error::Result;
use ha_core::event::Report;
use ha_core::exec::Outcome;
use ha_core::model::facts::Facts;
use ha_core::model::plan::Plan;
use ha_core::model::request::Request;

/// Runs a plan after reporting it, with the lock held.
pub(super) fn execute(
    cluster: &Cluster,
    node: &mut dyn Backend,
    facts: Facts,
    plan: Plan,
    request: &Request,
    reporter: &mut Reporter<'_>,
) -> Result<Report> {
    let report = |outcome| Report::new(&reporter.resource, outcome, Duration::ZERO);
    if plan.is_empty() {
        return nothing_to_do(node, facts, request).map(report);
    }
    if cluster.guard.is_interrupted() {
        return Ok(report(Outcome::not_begun()));
    }
    accept_sources(cluster, node.resource(), request)?;
    let needs = plan.evidence().to_vec();
    if needs.is_empty() {
        let runnable = plan
            .ready()
            .map_err(|_| internal("the plan needs evidence and does not say so"))?;
        return perform(cluster, node, runnable, &facts, request, reporter);
    }
    let mut bystanders = Bystanders::of(cluster, &facts.resource, request, &needs);
    let evidence = obtain_evidence(cluster, node.resource(), request, &needs, reporter);
    let result = evidence.and_then(|evidence| {
        bystanders.resume(cluster, &evidence, reporter);
        perform_fenced(cluster, node, evidence, &facts, request, reporter)
    });
    bystanders.report(result)
}
