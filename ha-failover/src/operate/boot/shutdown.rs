//! Stops a resource for a shutdown: in the ordinary way if possible, otherwise by force. Nothing is rolled back.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use super::{HANDED_BACK, NOT_UP, done, planned};
use crate::base::error::Result;
use crate::base::finding::{Code, Finding, Refusal, Severity};
use crate::control::pacemaker;
use crate::exec::{self, Control, Executor, Outcome};
use crate::model::facts::{Facts, Role};
use crate::model::plan::Plan;
use crate::model::request::Request;
use crate::node::Node;
use crate::operate::{Cluster, LOOK, Report, Tell, What, execute, internal};
use crate::placement::Placement;
use crate::planner;

/// The cluster, plus the resources that are still up although the placement no longer has them.
pub(super) fn with_dropped(cluster: &Cluster) -> Cluster {
    let mut all = cluster.clone();
    let entries = fs::read_dir(&cluster.placement.local.state_dir);
    let entries = entries.into_iter().flatten().flatten();
    for name in entries.filter_map(|e| e.file_name().into_string().ok()) {
        if all.placement.resource(&name).is_err()
            && let Ok(last) = Placement::load_or_last(&cluster.path, Some(&name))
            && let Ok(node) = Node::new(&last, &name, &cluster.name, &cluster.helper)
            && matches!(node.drbd(), Ok(Some(_)))
        {
            let placement = Arc::make_mut(&mut all.placement);
            placement.resources.push(node.resource().clone());
            // Also protects the saved copy from being replaced.
            placement.unusable = last.unusable;
        }
    }
    all
}

/// Why a shutdown does not touch the resource, if so.
fn left_alone(facts: &Facts) -> Option<&'static str> {
    let module = &facts.module;
    let other_helper = module.helper.as_deref() != module.wanted_helper.to_str();
    if facts.ledger.handed_back {
        Some(HANDED_BACK)
    } else if facts.drbd.is_none() && facts.mount.store.is_none() {
        Some(NOT_UP)
    } else if other_helper && facts.ledger.owner.is_none() && !facts.ledger_unseen() {
        Some("left alone: it has not been adopted")
    } else {
        None
    }
}

/// Whether force cannot help: the command was run by the wrong user or on the wrong machine.
fn misdirected(refusal: &Refusal) -> bool {
    let mut codes = refusal.findings.iter().map(|f| f.code);
    codes.any(|code| matches!(code, Code::NotPrivileged | Code::NodeNotInPlacement))
}

fn forced_plan(node: &Node, mut obstacles: Vec<Finding>) -> Plan {
    for finding in obstacles
        .iter_mut()
        .filter(|f| f.severity == Severity::Error)
    {
        finding.severity = Severity::Warning;
        finding.remedy = "the shutdown proceeds by force".into();
    }
    let mut plan = node.plan_teardown();
    plan.findings = obstacles;
    plan
}

pub(super) fn plan(node: &Node, mut facts: Facts) -> Vec<What> {
    if let Some(why) = left_alone(&facts) {
        return vec![What::Stays { why: why.into() }];
    }
    let stop = match planner::plan(&facts, node.resource(), &Request::Stop) {
        Ok(plan) => What::Planned(plan.without_undo().into()),
        Err(refusal) if misdirected(&refusal) => return vec![What::Refused(refusal)],
        Err(refusal) => return vec![What::Planned(forced_plan(node, refusal.findings).into())],
    };
    // With the values from that time.
    facts.mount.store = None;
    if let Some(drbd) = &mut facts.drbd {
        drbd.role = Role::Secondary;
    }
    vec![stop, planned(&facts, node.resource(), &Request::Down)]
}

/// [`stop_and_down`], unless the agent would start the service again.
pub(super) fn unless_agent_decides(
    cluster: &Cluster,
    name: &str,
    tell: &mut Tell<'_>,
) -> Result<Report> {
    tell.begins("look at the system", LOOK);
    let resource = cluster.placement.resource(name)?;
    if pacemaker::left_to(name, &cluster.name).is_none()
        && let Some(refusal) = cluster.left_to_agent(resource, &Request::Stop)
    {
        return Ok(tell.refused(refusal));
    }
    stop_and_down(cluster, name, tell)
}

pub(super) fn stop_and_down(cluster: &Cluster, name: &str, tell: &mut Tell<'_>) -> Result<Report> {
    tell.begins("take the lock", LOOK);
    let mut node = cluster.node(name)?;
    if let Some(why) = pacemaker::left_to(name, &cluster.name) {
        return Ok(tell.stays(why));
    }
    super::retry::cancel(name);
    let lock = node.seize_lock(format!("shutdown {name}"));
    let obstacles = match ordinary(cluster, &mut node, lock.is_some(), tell) {
        Ok(Ordinary::Over(report)) => return Ok(*report),
        Ok(Ordinary::Blocked(findings)) => findings,
        Err(e) if !nix::unistd::geteuid().is_root() => return Err(e),
        Err(_) if node.ledger().is_ok_and(|l| l.handed_back) => {
            return Ok(tell.stays(HANDED_BACK.into()));
        }
        Err(e) => vec![Finding::error(Code::CannotBeRead, name, e.chain(), "")],
    };
    if cluster.guard.is_interrupted() {
        return Ok(tell.over(Report::new(name, Outcome::not_begun(), Duration::ZERO)));
    }
    tell.begins("look at the system", LOOK);
    let plan = forced_plan(&node, obstacles);
    tell.planned(&plan);
    let runnable = plan
        .ready()
        .map_err(|_| internal("a stop needs evidence"))?;
    let executor = Executor::new(runnable).because(cluster.reason.clone());
    let (outcome, _) = executor.run(&mut node.forcing(), &mut |event: &exec::Event| {
        tell.step(event);
        Control::Continue
    })?;
    let outcome = match outcome {
        Outcome::Incomplete { .. } if matches!(node.drbd(), Ok(None)) => Outcome::Done,
        Outcome::Incomplete { failed } => {
            let failed: Vec<_> = failed
                .iter()
                .map(|(step, why)| format!("{step}: {why}"))
                .collect();
            let message = format!("{name} is still up: {}", failed.join("; "));
            Outcome::Error { message }
        }
        other => other,
    };
    Ok(tell.over(Report::new(name, outcome, Duration::ZERO)))
}

/// The result of the ordinary `stop` and `down`.
enum Ordinary {
    Over(Box<Report>),
    Blocked(Vec<Finding>),
}

fn ordinary(
    cluster: &Cluster,
    node: &mut Node,
    locked: bool,
    tell: &mut Tell<'_>,
) -> Result<Ordinary> {
    let over = |report: Report| Ok(Ordinary::Over(report.into()));
    for request in [Request::Stop, Request::Down] {
        tell.begins("look at the system", LOOK);
        let facts = node.facts()?;
        if request == Request::Stop {
            if let Some(why) = left_alone(&facts) {
                return over(tell.stays(why.into()));
            }
            if facts.mount.store.is_some() {
                node.unfreeze_store();
            }
        }
        let plan = match planner::plan(&facts, node.resource(), &request) {
            Ok(plan) if locked => plan.without_undo(),
            Ok(plan) => return Ok(Ordinary::Blocked(plan.findings)),
            Err(refusal) if misdirected(&refusal) => return over(tell.refused(refusal)),
            Err(refusal) => return Ok(Ordinary::Blocked(refusal.findings)),
        };
        tell.planned(&plan);
        let report = execute(cluster, node, facts, plan, &request, tell)?;
        match report.outcome {
            Outcome::Done => {}
            _ if cluster.guard.is_interrupted() => return over(tell.over(report)),
            _ => return Ok(Ordinary::Blocked(Vec::new())),
        }
    }
    over(tell.over(done(&tell.resource)))
}
