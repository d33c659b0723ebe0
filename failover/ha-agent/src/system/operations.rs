//! Runs an [`Operation`], logs its events and classifies its result.

use std::fmt::Display;
use std::time::Duration;

use drbd_nl::{Drbd, ResourceName};
use ha_failover::operate::{self, Guard};
use ha_failover::{ErrorKind, Event, EventKind, Step, agent};

use super::catalog::Entry;
use crate::host::{Failure, FailureKind, JobResult, Operation, Output, is_overdue_start};
use crate::runtime::{now, point};

/// How long DRBD may take for a request, including its call of the fence-peer handler.
pub(super) const DRBD_TIMEOUT: Duration = Duration::from_secs(15);

/// How long an OOM kill counts as the cause of a restart. Health checks may need several rounds to fail.
const OOM_MEMORY: Duration = Duration::from_secs(120);

/// Each report of progress wakes the supervisor, whose timeouts are far longer than this.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn failed(why: impl Display) -> Failure {
    Failure::new(FailureKind::Failed, why)
}

impl From<ha_failover::Error> for Failure {
    fn from(error: ha_failover::Error) -> Self {
        match error.kind() {
            ErrorKind::Locked => Failure::new(FailureKind::NotBegun, error.chain()),
            _ if error.is_hang() => Failure::new(FailureKind::TimedOut, error.chain()),
            _ => failed(error.chain()),
        }
    }
}

/// `progress` receives the time that the next step may take.
pub(super) fn run(
    entry: &Entry,
    operation: &Operation,
    reason: Option<&str>,
    guard: &Guard,
    progress: &(dyn Fn(Duration) + Sync),
) -> JobResult {
    let name = &entry.resource.name;
    let mut reason = reason.map_or(agent::ROUTINE.to_owned(), |why| {
        format!("{}: {why}", agent::ROUTINE)
    });
    for container in operation.restarted_containers() {
        if let Some(process) = ha_node::node::probe::oom_victim(container, OOM_MEMORY) {
            let cause = format!("{container} ran out of memory, and the kernel killed {process}");
            tracing::warn!(resource = %name, "container {cause}");
            reason = format!("{reason}; {cause}");
        }
    }
    let cluster = entry
        .cluster
        .clone()
        .guarded(guard)
        .with_reason(Some(reason));
    let mut observer = observer(entry, progress);
    let report = match (operation, operation.request()) {
        (_, Some(request)) => operate::run(&cluster, name, &request, &mut observer)?,
        (Operation::Switch(to), _) => {
            // Its outcome would not tell this node's lock from a fault of the target.
            match entry.with_node(|node| node.records().lock("switch").map(drop))? {
                Err(e) if e.kind() == ErrorKind::Locked => return Err(e.into()),
                _ => operate::switch(&cluster, name, Some(to), &mut observer)?,
            }
        }
        (Operation::Promote, _) => return promote(entry),
        (Operation::ExplainQuorum, _) => return explain_quorum(name),
        (_, None) => {
            let facts = entry.with_node(|node| node.facts())??;
            return Ok(Output::Interrupted(facts.open.is_some()));
        }
    };
    if is_overdue_start(&report.outcome) {
        abort_starts(entry)?;
    }
    match operation.failure(&report.outcome) {
        None => Ok(Output::Done),
        Some(kind) => Err(Failure::new(
            kind,
            report.error_message().unwrap_or_default(),
        )),
    }
}

/// Also waits for the abandoned step to release the lock, which the next attempt needs.
fn abort_starts(entry: &Entry) -> ha_failover::Result<()> {
    ha_node::node::silence::abort_starts(&entry.resource);
    let until = now() + ABORT_TIMEOUT;
    while now() < until && entry.with_node(|node| node.records().working().is_some())? {
        std::thread::sleep(ABORT_TIMEOUT / 50);
    }
    Ok(())
}

fn observer(entry: &Entry, progress: &(dyn Fn(Duration) + Sync)) -> impl FnMut(&Event) {
    // Steps run in parallel and may be rolled back, so each gets the time of the longest.
    let containers = entry.resource.containers.iter();
    let mut longest = containers
        .map(|c| c.start_deadline.max(c.stop_within()))
        .max()
        .unwrap_or_default();
    let mut report_at = Duration::ZERO;
    move |event| {
        match &event.what {
            EventKind::Planned(plan) => {
                longest = plan
                    .steps()
                    .iter()
                    .map(Step::deadline)
                    .fold(longest, Duration::max)
            }
            EventKind::Begun { action, .. } => point("before", action.name()),
            EventKind::Ended { action, .. } => point("after", action.name()),
            _ => {}
        }
        let now = now();
        if now >= report_at || matches!(event.what, EventKind::Planned(_)) {
            report_at = now + PROGRESS_INTERVAL;
            progress(longest.saturating_add(PROGRESS_INTERVAL));
        }
        if !event.is_beginning() {
            tracing::info!(resource = %entry.resource.name, "{}", event.text());
        }
    }
}

fn promote(entry: &Entry) -> JobResult {
    point("before", "primary");
    let promoted = entry.with_node(|node| agent::promote(node, DRBD_TIMEOUT))?;
    promoted.map_err(|failure| {
        let why = format!("promotion failed: {}", failure.message);
        Failure::new(FailureKind::NotPromoted, why)
    })?;
    point("after", "primary");
    Ok(Output::Done)
}

/// DRBD says how many nodes are missing only when it refuses a promotion.
fn explain_quorum(name: &str) -> JobResult {
    let (resource, drbd) = (
        ResourceName::new(name).map_err(failed)?,
        Drbd::open().map_err(failed)?,
    );
    let Err(e) = drbd.primary(&resource, DRBD_TIMEOUT) else {
        // If this fails, the next reading shows a Primary, whose service is then started.
        let _ = drbd.secondary(&resource, DRBD_TIMEOUT);
        return Ok(Output::Done);
    };
    let details: Vec<_> = e.info().iter().map(ToString::to_string).collect();
    let why = if details.is_empty() {
        e.to_string()
    } else {
        details.join("; ")
    };
    Err(Failure::new(FailureKind::NotPromoted, why.trim()))
}
