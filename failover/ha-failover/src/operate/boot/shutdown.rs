//! Stops a resource for a shutdown: in the ordinary way if possible, otherwise by force. Nothing is rolled back.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use super::pending;
use super::startup::{HANDED_BACK, is_primary, plan_alone, plan_event};
use crate::control::authority;
use crate::control::backend::Backend;
use crate::control::cluster::Cluster;
use crate::operate::driver::{self, Prepared, Purpose};
use crate::operate::execute::execute;
use crate::operate::perform::internal;
use crate::operate::reporter::{OBSERVE_TIMEOUT, Reporter};
use ha_core::error::Result;
use ha_core::error::{Error, ErrorKind};
use ha_core::event::{EventKind, Report};
use ha_core::exec;
use ha_core::exec::{Control, Executor, Outcome};
use ha_core::finding::{Code, Finding, Refusal, Severity};
use ha_core::model::facts::{Facts, Role};
use ha_core::model::plan::Plan;
use ha_core::model::request::Request;
use ha_core::placement::Placement;
use ha_node::node::Node;

/// The cluster, plus the resources that are still up although the placement no longer has them.
pub(super) fn with_dropped(cluster: &Cluster) -> Cluster {
    let mut all = cluster.clone();
    if !cluster.has_file() {
        return all;
    }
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
    // A standby that was never active knows no owner, but has recorded its disks.
    let is_prepared_standby = !facts.ledger.backing.is_empty() && !is_primary(facts);
    let is_managed = facts.ledger.owner.is_some() || facts.ledger_unseen() || is_prepared_standby;
    if facts.ledger.handed_back {
        Some(HANDED_BACK)
    } else if facts.drbd.is_none() && facts.mount.store.is_none() {
        Some("nothing to do: the resource is down")
    } else if other_helper && !is_managed {
        Some("skipped: it has not been adopted")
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
        finding.replace_remedy("the shutdown proceeds by force");
    }
    let mut plan = node.plan_teardown();
    *plan.findings_mut() = obstacles;
    plan
}

pub(super) fn plan(cluster: &Cluster, node: &mut dyn Backend, mut facts: Facts) -> Vec<EventKind> {
    if let Some(why) = left_alone(&facts) {
        return vec![EventKind::Stays { why: why.into() }];
    }
    let stop = match plan_alone(cluster, node, &mut facts, &Request::Stop) {
        Ok(plan) => EventKind::Planned(plan.without_undo().into()),
        Err(refusal) if misdirected(&refusal) => return vec![EventKind::Refused(refusal)],
        Err(refusal) => {
            return vec![match node.host() {
                Some(node) => EventKind::Planned(forced_plan(node, refusal.findings).into()),
                None => EventKind::Refused(refusal),
            }];
        }
    };
    // With the values from that time.
    facts.mount.store = None;
    if let Some(drbd) = &mut facts.drbd {
        drbd.role = Role::Secondary;
    }
    vec![stop, plan_event(cluster, node, &mut facts, &Request::Down)]
}

/// [`stop_and_down`], unless the agent would start the service again.
pub(super) fn unless_agent_decides(
    cluster: &Cluster,
    name: &str,
    reporter: &mut Reporter<'_>,
) -> Result<Report> {
    reporter.set_deadline("read the system state", OBSERVE_TIMEOUT);
    let resource = cluster.placement.resource(name)?;
    if authority::managed_by_pacemaker(cluster, resource).is_none()
        && let Some(refusal) = authority::refuse(cluster, resource, &Request::Stop)
    {
        return Ok(reporter.refuse(refusal));
    }
    stop_and_down(cluster, name, reporter)
}

pub(super) fn stop_and_down(
    cluster: &Cluster,
    name: &str,
    reporter: &mut Reporter<'_>,
) -> Result<Report> {
    reporter.set_deadline("take the lock", OBSERVE_TIMEOUT);
    let mut node = cluster.backend(name)?;
    if let Some(why) = authority::managed_by_pacemaker(cluster, node.resource()) {
        return Ok(reporter.skip(why));
    }
    let Some(node) = node.host() else {
        let _lock = node.lock(&format!("shutdown {name}"))?;
        return match ordinary(cluster, &mut *node, true, reporter)? {
            Ordinary::Over(report) => Ok(*report),
            Ordinary::Blocked(_) => Err(Error::new(
                ErrorKind::Usage,
                "a forced shutdown is not available on a simulated cluster",
            )
            .remedy("test it on real nodes")),
        };
    };
    pending::cancel(name);
    let lock = node.seize_lock(format!("shutdown {name}"));
    let obstacles = match ordinary(cluster, &mut *node, lock.is_some(), reporter) {
        Ok(Ordinary::Over(report)) => return Ok(*report),
        Ok(Ordinary::Blocked(findings)) => findings,
        Err(e) if !nix::unistd::geteuid().is_root() => return Err(e),
        Err(_) if Node::ledger(node).is_ok_and(|l| l.handed_back) => {
            return Ok(reporter.skip(HANDED_BACK.into()));
        }
        Err(e) => vec![Finding::error(Code::CannotBeRead, name, e.chain(), "")],
    };
    if cluster.guard.is_interrupted() {
        return Ok(reporter.finish(Report::new(name, Outcome::not_begun(), Duration::ZERO)));
    }
    reporter.set_deadline("read the system state", OBSERVE_TIMEOUT);
    let plan = forced_plan(node, obstacles);
    reporter.planned(&plan);
    let runnable = plan
        .ready()
        .map_err(|_| internal("a stop needs evidence"))?;
    let executor = Executor::new(runnable).with_reason(cluster.reason.clone());
    let (outcome, _) = executor.run(
        &mut node.operation().forcing(),
        &mut |event: &exec::Event| {
            reporter.step(event);
            Control::Continue
        },
    )?;
    let outcome = match outcome {
        Outcome::Incomplete { .. } if matches!(node.drbd(), Ok(None)) => Outcome::Done,
        Outcome::Incomplete { failed, .. } => {
            let failed: Vec<_> = failed
                .iter()
                .map(|(step, why)| format!("{step}: {why}"))
                .collect();
            let message = format!("{name} is still up: {}", failed.join("; "));
            Outcome::Error { message }
        }
        other => other,
    };
    Ok(reporter.finish(Report::new(name, outcome, Duration::ZERO)))
}

/// The result of the ordinary `stop` and `down`.
enum Ordinary {
    Over(Box<Report>),
    Blocked(Vec<Finding>),
}

fn ordinary(
    cluster: &Cluster,
    node: &mut dyn Backend,
    locked: bool,
    reporter: &mut Reporter<'_>,
) -> Result<Ordinary> {
    let over = |report: Report| Ok(Ordinary::Over(report.into()));
    for request in [Request::Stop, Request::Down] {
        let Prepared { facts, plan, .. } =
            driver::prepare(cluster, node, &request, Purpose::Continue, reporter)?;
        if request == Request::Stop {
            if let Some(why) = left_alone(&facts) {
                return over(reporter.skip(why.into()));
            }
            if facts.mount.store.is_some()
                && let Some(node) = node.host()
            {
                node.unfreeze_store();
            }
        }
        let plan = match plan {
            Ok(plan) if locked => plan.without_undo(),
            Ok(plan) => return Ok(Ordinary::Blocked(plan.findings().to_vec())),
            Err(refusal) if misdirected(&refusal) => return over(reporter.refuse(refusal)),
            Err(refusal) => return Ok(Ordinary::Blocked(refusal.findings)),
        };
        reporter.planned(&plan);
        let report = execute(cluster, node, facts, plan, &request, reporter)?;
        match report.outcome {
            Outcome::Done => {}
            _ if cluster.guard.is_interrupted() => return over(reporter.finish(report)),
            _ => return Ok(Ordinary::Blocked(Vec::new())),
        }
    }
    over(reporter.succeed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ha_core::model::facts::Drbd;
    use ha_core::model::records::ledger::Backing;

    #[test]
    fn with_a_foreign_usermode_helper_shutdown_skips_a_standby_only_if_never_prepared() {
        let mut facts = Facts {
            drbd: Some(Drbd::bare()),
            ..Facts::default()
        };
        facts.module.helper = Some("/opt/v1/program".into());
        facts.module.wanted_helper = "/opt/v2/program".into();
        assert_eq!(left_alone(&facts), Some("skipped: it has not been adopted"));
        facts
            .ledger
            .backing
            .insert(0, Backing::new(1 << 30, 1, 32 << 10));
        assert_eq!(left_alone(&facts), None);
    }
}
