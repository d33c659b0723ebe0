//! Brings one resource up at boot, and starts it if this node is its owner.

use super::pending;
use super::slots::Slots;
use crate::control::authority;
use crate::control::backend::Backend;
use crate::control::cluster::Cluster;
use crate::operate::attestation::ActivePeers;
use crate::operate::automatic;
use crate::operate::driver::{self, Prepared, Purpose};
use crate::operate::execute::execute;
use crate::operate::reporter::{OBSERVE_TIMEOUT, Reporter};
use ha_core::error::Result;
use ha_core::event::{EventKind, Report};
use ha_core::exec::Outcome;
use ha_core::finding::Refusal;
use ha_core::model::action::Action;
use ha_core::model::facts::{Drbd, Facts, Role};
use ha_core::model::plan::Plan;
use ha_core::model::request::Request;

/// The number of attempts to start a resource.
const ATTEMPTS: usize = 4;

pub(super) fn up_and_start(
    cluster: &Cluster,
    name: &str,
    slots: &Slots,
    reporter: &mut Reporter<'_>,
) -> Result<Report> {
    reporter.set_deadline("read the system state", OBSERVE_TIMEOUT);
    let mut node = cluster.backend(name)?;
    // A diskless tiebreaker is useful even without its agent.
    if node.resource().automatic.is_some() && node.resource().has_data(&cluster.name) {
        return Ok(reporter.skip(automatic::skip_reason(&reporter.resource)));
    }
    if let Some(why) = authority::managed_by_pacemaker(cluster, node.resource()) {
        return Ok(reporter.skip(why));
    }
    node.ask_holders(false);
    if let Some(node) = node.host() {
        pending::arm(node);
    }
    let _lock = node.lock(&format!("boot {name}"))?;
    // Retry, because boot is unattended and DRBD can briefly disconnect on a busy node.
    let attempts = (0..ATTEMPTS).rev();
    let mut was_connected = false;
    for (left, request) in attempts.flat_map(|left| [(left, Request::Boot), (left, Request::Start)])
    {
        let waiting = || reporter.set_deadline("wait for other stores to start", OBSERVE_TIMEOUT);
        let _slot = (request == Request::Start).then(|| slots.take(waiting));
        let Prepared { facts, plan, .. } =
            driver::prepare(cluster, &mut *node, &request, Purpose::Continue, reporter)?;
        if facts.ledger.handed_back {
            return Ok(reporter.skip(HANDED_BACK.into()));
        }
        let connected = facts.drbd.as_ref().is_some_and(Drbd::settled);
        let lost =
            (was_connected || node.host().is_some_and(|node| node.has_met_peers())) && !connected;
        was_connected = connected;
        if request == Request::Start {
            node.note(&facts)?;
            let owner = node.ledger()?.owner;
            let why = stays_secondary(&cluster.name, owner.as_deref());
            // An interrupted operation may have promoted the node without recording it.
            if let Some(why) = why.filter(|_| !is_primary(&facts)) {
                return Ok(reporter.skip(why));
            }
        }
        match authority::refuse(cluster, node.resource(), &request).map_or(plan, Err) {
            Ok(plan) => {
                reporter.planned(&plan);
                let report = execute(cluster, &mut *node, facts, plan, &request, reporter)?;
                // A damaged replica ends the connection itself, and can start nevertheless.
                let ended = request == Request::Start
                    || report.outcome != Outcome::Done && !may_start_alone(&mut *node);
                if request == Request::Start
                    && report.outcome == Outcome::Done
                    && node.host().is_some()
                {
                    pending::cancel(name);
                }
                if ended && (left == 0 || !is_not_promoted(&report.outcome)) {
                    return Ok(reporter.finish(report));
                }
            }
            Err(_) if request == Request::Start && lost && left > 0 => {}
            // Without its peer's consent the node must stay standby.
            Err(refusal) if request == Request::Start => {
                reporter.emit(EventKind::Refused(refusal));
                let how = if is_primary(&facts) {
                    "stays Primary"
                } else {
                    "stays Secondary"
                };
                return Ok(reporter.skip(how.into()));
            }
            Err(refusal) => return Ok(reporter.refuse(refusal)),
        }
    }
    Ok(reporter.succeed())
}

pub(super) fn is_primary(facts: &Facts) -> bool {
    let drbd = facts.drbd.as_ref();
    drbd.is_some_and(|drbd| drbd.role == Role::Primary)
}

/// Whether it could not become Primary, as when the link breaks at that moment, and all is as before.
fn is_not_promoted(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Undone { step, .. } if step == Action::Promote.name())
}

/// The reason for staying standby, if the node is not the recorded owner.
pub(super) fn stays_secondary(node: &str, owner: Option<&str>) -> Option<String> {
    match owner {
        Some(owner) if owner == node => None,
        Some(owner) => Some(format!(
            "stays Secondary: {owner} is the owner as far as this node knows"
        )),
        None => Some("stays Secondary: it has never been active".to_owned()),
    }
}

pub(super) const HANDED_BACK: &str = "skipped: it was handed back to other tools";

fn may_start_alone(node: &mut dyn Backend) -> bool {
    node.facts().is_ok_and(|facts| {
        facts.refused_as_source
            && facts.replica().is_ahead()
            && stays_secondary(&facts.node, facts.ledger.owner.as_deref()).is_none()
    })
}

/// Plans a request that involves no fencing, without reporting anything.
pub(super) fn plan_alone(
    cluster: &Cluster,
    node: &mut dyn Backend,
    facts: &mut Facts,
    request: &Request,
) -> std::result::Result<Plan, Refusal> {
    let reporter = Reporter::new(cluster, &facts.resource, &|_| {});
    driver::plan(
        cluster,
        node,
        facts,
        request,
        &ActivePeers::default(),
        &reporter,
    )
}

pub(super) fn plan_event(
    cluster: &Cluster,
    node: &mut dyn Backend,
    facts: &mut Facts,
    request: &Request,
) -> EventKind {
    match plan_alone(cluster, node, facts, request) {
        Ok(plan) => EventKind::Planned(plan.into()),
        Err(refusal) => EventKind::Refused(refusal),
    }
}
