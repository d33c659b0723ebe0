//! Runs the operations of `ha-failover` for a task, and logs their events.

use ha_failover::operate::{self, Guard};
use ha_failover::silence::Timer;
use ha_failover::{Cluster, Event, Report, Request, Resource, What};

use crate::error::{Error, Result};
use crate::runtime::{log, point};

/// A timer that silences the containers of `resource`, and logs that.
pub(super) fn silencer(resource: &Resource) -> Result<Timer> {
    let name = resource.name.clone();
    Timer::new(resource, move |done| {
        log(&name, &format!("this node must step down; {done}"))
    })
    .map_err(|e| Error::io("cannot start a thread", e).context(&resource.name))
}

/// The cluster for a start while these nodes are not connected, which the journal names then.
pub(super) fn with_failover_reason(cluster: &Cluster, lost: &[String]) -> Cluster {
    if lost.is_empty() {
        return cluster.clone();
    }
    let reason = format!("failover-agent: disconnected from {}", lost.join(", "));
    cluster.clone().with_reason(Some(reason))
}

/// Carries a request out, and logs its events.
pub(super) fn operation(
    cluster: &Cluster,
    name: &str,
    request: &Request,
    guard: &Guard,
) -> Result<Report> {
    let cluster = cluster.clone().guarded(guard);
    operate::run(&cluster, name, request, &mut event_logger(name)).map_err(Error::from)
}

/// Moves a service to another node as `failover switch` does, for this reason, and logs its events.
pub(super) fn switchover(
    cluster: &Cluster,
    name: &str,
    to: &str,
    why: &str,
    guard: &Guard,
) -> Result<Report> {
    let cluster = cluster.clone().guarded(guard);
    let cluster = cluster.with_reason(Some(format!("failover-agent: {why}")));
    operate::switch(&cluster, name, Some(to), &mut event_logger(name)).map_err(Error::from)
}

fn event_logger(name: &str) -> impl FnMut(&Event) {
    move |event| {
        match &event.what {
            What::Begun { action, .. } => point("before", action.name()),
            What::Ended { action, .. } => point("after", action.name()),
            _ => {}
        }
        if !event.is_beginning() {
            log(name, &event.to_string());
        }
    }
}
