//! Executes a plan: evidence, a second plan with it, the steps, the report.

use std::collections::BTreeMap;
use std::sync::Once;
use std::time::{Duration, Instant};

use super::reporter::{OBSERVE_TIMEOUT, Reporter, lock};
use super::stopping::{BestEffort, needs_no_records};
use crate::control::backend::Backend;
use crate::control::cluster::Cluster;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::event::{EventKind, Report};
use ha_core::exec::{Control, Executor, Outcome};
use ha_core::model::action::{Action, are_off};
use ha_core::model::evidence::{FenceEvidence, Fencer, Power};
use ha_core::model::facts::{ContainerFacts, Facts};
use ha_core::model::plan::{EvidenceNeed, Runnable, Step};
use ha_core::model::request::{Armed, Request};
use ha_core::placement::Resource;
use ha_core::{exec, planner};
use ha_node::threads;

/// Completes the request: asks the peer, and asks the fence agent for the power
/// state, which changes nothing.
pub(super) fn complete_request(
    cluster: &Cluster,
    node: &dyn Backend,
    request: &Request,
    reporter: &Reporter<'_>,
) -> Result<Request> {
    let mut request = request.clone();
    let resource = node.resource();
    match &mut request {
        Request::Release { to, peer_armed, .. } if *peer_armed == Armed::NotAsked => {
            let (armed, waits) = node.peer_armed(to.as_deref());
            let waits = match armed {
                Armed::Yes => waits,
                _ => cluster.waiting_peer(resource, to.as_deref()),
            };
            *peer_armed = if waits.is_some() { Armed::Yes } else { armed };
            *to = to.take().or(waits);
        }
        Request::Takeover(takeover)
            if takeover.attest.is_none() && takeover.granted.is_none() && !takeover.by_quorum =>
        {
            for other in resource.others(&cluster.name) {
                reporter.set_deadline(
                    &format!("query the power state of {other}"),
                    fencing_timeout(cluster, resource),
                );
                if let Some(fencer) = &cluster.fencer {
                    *takeover = std::mem::take(takeover).by(&mut *lock(fencer), other)?;
                } else if let Some(mut fencer) = ha_node::fence::for_resource(resource) {
                    takeover
                        .power
                        .insert(other.to_owned(), fencer.status(other)?);
                }
            }
        }
        // With two nodes there is no third one.
        Request::Handover { power, .. } if resource.others(&cluster.name).len() > 1 => {
            for silent in node.disconnected_peers() {
                let what = format!("query the power state of {silent}");
                reporter.set_deadline(&what, fencing_timeout(cluster, resource));
                query_power(cluster, resource, &silent, power)?;
            }
        }
        _ => {}
    }
    Ok(request)
}

/// Asks the placement's fence agent whether a node that does not answer is powered.
pub(super) fn query_power(
    cluster: &Cluster,
    resource: &Resource,
    node: &str,
    power: &mut BTreeMap<String, Power>,
) -> Result<()> {
    if power.contains_key(node) {
        return Ok(());
    }
    if let Some(fencer) = &cluster.fencer {
        power.insert(node.to_owned(), lock(fencer).status(node)?);
    } else if let Some(mut fencer) = ha_node::fence::for_resource(resource) {
        power.insert(node.to_owned(), fencer.status(node)?);
    }
    Ok(())
}

/// The maximum time for all runs of the fence agent: read the state, switch
/// off, and read the state again.
pub(super) fn fencing_timeout(cluster: &Cluster, resource: &Resource) -> Duration {
    match cluster.fencer {
        // A fencer of the caller has the caller's own deadline.
        Some(_) => Duration::from_secs(3600),
        None => resource.fence.longest(),
    }
}

pub(super) fn internal(text: &str) -> Error {
    Error::new(ErrorKind::Observe, format!("internal: {text}"))
}

/// Plans again after the nodes are proved to be off, and runs that plan.
pub(super) fn perform_fenced(
    cluster: &Cluster,
    node: &mut dyn Backend,
    evidence: Vec<FenceEvidence>,
    before: &Facts,
    request: &Request,
    reporter: &mut Reporter<'_>,
) -> Result<Report> {
    let off: Vec<_> = fenced(&evidence).into_iter().map(str::to_owned).collect();
    replan_with(evidence, node, before, request, reporter)
        .and_then(|planned| match planned {
            Ok((runnable, facts)) => perform(cluster, node, runnable, &facts, request, reporter),
            Err(ended) => Ok(*ended),
        })
        .map_err(|e| after_fencing(&off, &e))
}

/// An error, with the nodes that were switched off before it.
fn after_fencing(off: &[impl AsRef<str>], error: &Error) -> Error {
    match off {
        [] => prefixed("", error),
        _ => prefixed(&format!("{} now; ", are_off(off)), error),
    }
}

/// An error, with what was done before it.
pub(super) fn prefixed(done: &str, error: &Error) -> Error {
    let told = Error::new(error.kind(), format!("{done}{}", error.chain()));
    match error.hint() {
        Some(remedy) => told.remedy(remedy),
        None => told,
    }
}

/// Runs a complete plan, with the lock held.
pub(super) fn perform(
    cluster: &Cluster,
    node: &mut dyn Backend,
    runnable: Runnable,
    facts: &Facts,
    request: &Request,
    reporter: &mut Reporter<'_>,
) -> Result<Report> {
    if cluster.guard.is_interrupted() {
        let off = fenced(runnable.evidence());
        let left = if off.is_empty() {
            "nothing was changed".to_owned()
        } else {
            format!(
                "nothing was changed for {}, but {}",
                reporter.resource,
                are_off(&off)
            )
        };
        let interrupted = Outcome::Interrupted { left };
        return Ok(Report::new(&reporter.resource, interrupted, Duration::ZERO));
    }
    let _threads = threads::Reuse::begin();
    let connects = matches!(request, Request::Prepare | Request::Up | Request::Boot);
    let settles = connects && facts.open.is_some();
    let starts = |s: &Step| matches!(s.action, Action::StartContainer { .. });
    if runnable.plan().steps().iter().any(starts) && node.host().is_some() {
        open_liblxc();
    }
    let executor = Executor::new(runnable).with_reason(cluster.reason.clone());
    reporter.guard.between(&reporter.task);
    let mut watch = |event: &exec::Event| {
        reporter.step(event);
        Control::Continue
    };
    let (outcome, timings) = if needs_no_records(request) {
        executor.run(&mut BestEffort::new(node, facts), &mut watch)?
    } else {
        node.note(facts)?;
        executor.run(&mut *node.operation(facts.open.as_ref()), &mut watch)?
    };
    if let Some(node) = node.host() {
        node.records().keep_timings(&timings);
        let reads_conf = (*request == Request::Reload && facts.differs_offline.is_empty())
            || (connects && facts.drbd.is_none());
        if reads_conf && outcome == Outcome::Done {
            node.note_conf_in_effect();
        }
        if *request == Request::Down
            && outcome == Outcome::Done
            && let Some(before) = &facts.drbd
        {
            cluster.report_departure(node, before);
        }
    }
    if settles && outcome == Outcome::Done {
        let facts = node.facts()?;
        if let Some(open) = facts.open.as_ref().filter(|_| facts.open_is_settled()) {
            exec::close(&mut *node.operation(None), open)?;
        }
    }
    let mut report = Report::new(&reporter.resource, outcome, Duration::ZERO);
    let served = matches!(report.outcome, Outcome::Done | Outcome::Incomplete { .. });
    if matches!(request, Request::Handover { .. }) && !served {
        let resource = &node.resource().name;
        let drbd = facts.drbd.as_ref();
        let served = drbd.and_then(|d| d.primary_peer());
        let others = node.resource().others(&facts.node);
        let peer = served.or(others.first().copied()).unwrap_or("the peer");
        report.advice = Some(format!(
            "If {peer} had already stopped {resource}, no node is active. Run this again here, or \
            `failover handover {resource}` on {peer}."
        ));
    }
    Ok(report)
}

/// Loads liblxc while the node waits, or while the store is promoted and
/// mounted, so that this does not extend the interruption.
fn open_liblxc() {
    static OPENED: Once = Once::new();
    // If this fails, the step that needs it reports the error.
    let open = || drop(lxc_rs::global_config_item("lxc.lxcpath"));
    OPENED.call_once(|| drop(threads::spawn("ha-open", open)));
}

/// Nodes that are off, with more proof than an operator's statement.
fn fenced(evidence: &[FenceEvidence]) -> Vec<&str> {
    let fenced = evidence.iter().filter(|e| !e.is_attested());
    fenced.map(FenceEvidence::node).collect()
}

/// Proves that nodes are off: by fencing, by an operator's statement, or, for
/// nodes that are not part of the operation, by reading the power state.
pub(super) fn obtain_evidence(
    cluster: &Cluster,
    resource: &Resource,
    request: &Request,
    needs: &[EvidenceNeed],
    reporter: &Reporter<'_>,
) -> Result<Vec<FenceEvidence>> {
    let attest = match request {
        Request::Takeover(takeover) => takeover.attest.as_ref(),
        _ => None,
    };
    // No node is fenced for an operation that would fail at its first record.
    cluster.machine.can_record(cluster, &resource.name)?;
    let mut all: Vec<FenceEvidence> = Vec::new();
    for need in needs {
        let peer = &need.node;
        let started = Instant::now();
        let obtain = |fencer: &mut dyn Fencer| {
            if need.bystander {
                FenceEvidence::seen(fencer, peer)
            } else {
                FenceEvidence::obtain(fencer, peer)
            }
        };
        let proved = match (attest, &cluster.fencer) {
            (Some(text), _) => Ok(FenceEvidence::attested(peer, text.clone())),
            (None, own) => {
                reporter.set_deadline(
                    &format!("confirm that {peer} is off"),
                    fencing_timeout(cluster, resource),
                );
                match own {
                    Some(fencer) => obtain(&mut *lock(fencer)),
                    None => {
                        let mut fencer = ha_node::fence::for_resource(resource)
                            .ok_or_else(|| internal("no fence method"))?;
                        obtain(&mut fencer)
                    }
                }
            }
        };
        let evidence = proved.map_err(|e| after_fencing(&fenced(&all), &e))?;
        reporter.emit(EventKind::Proved {
            off: peer.clone(),
            evidence: evidence.to_string(),
            ms: u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX),
        });
        all.push(evidence);
    }
    Ok(all)
}

/// Plans again after the nodes are proved to be off: if a connection has
/// returned meanwhile, the proof is not valid.
fn replan_with(
    evidence: Vec<FenceEvidence>,
    node: &mut dyn Backend,
    before: &Facts,
    request: &Request,
    reporter: &mut Reporter<'_>,
) -> Result<std::result::Result<(Runnable, Facts), Box<Report>>> {
    let request = request.knowing(&evidence, &before.apart());
    reporter.set_deadline("read the system state", OBSERVE_TIMEOUT);
    let mut facts = node.facts()?;
    facts.answers.off.clone_from(&before.answers.off);
    let all_run = !facts.containers.values().any(ContainerFacts::is_down);
    let outcome = match planner::plan(&facts, node.resource(), &request) {
        // DRBD's handler may have let the held writes go on meanwhile.
        Ok(plan) if plan.is_empty() && all_run => nothing_to_do(node, facts, &request)?,
        Ok(plan) => {
            reporter.track(&plan);
            let outrun = |_| {
                let text = "the state changed during fencing, or the proof of fencing has expired";
                Error::new(ErrorKind::Observe, text)
                    .remedy("nothing was changed on this node: run the command again")
            };
            return Ok(Ok((plan.with_evidence(evidence).map_err(outrun)?, facts)));
        }
        Err(refusal) => {
            reporter.emit(EventKind::Refused(refusal.clone()));
            Outcome::Refused(refusal)
        }
    };
    let mut report = Report::new(&reporter.resource, outcome, Duration::ZERO);
    let off = fenced(&evidence);
    if !off.is_empty() {
        report.advice = Some(format!("{} now", are_off(&off)));
    }
    Ok(Err(Box::new(report)))
}

/// Ends a request whose plan is empty, and an interrupted run of it.
pub(super) fn nothing_to_do(
    node: &mut dyn Backend,
    facts: Facts,
    request: &Request,
) -> Result<Outcome> {
    if *request == Request::Reload
        && let Some(node) = node.host()
    {
        ha_node::node::purge_secrets(node, &facts)?;
        node.note_conf_if_running(&facts);
    }
    if let Some(open) = facts.open.filter(|open| open.request == request.name()) {
        let closed = exec::close(&mut *node.operation(None), &open);
        if !needs_no_records(request) {
            closed?;
        }
    }
    Ok(Outcome::Done)
}
