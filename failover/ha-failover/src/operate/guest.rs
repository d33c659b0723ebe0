//! What a test of automatic failover needs: the agents start no [guest container](Cluster::hosting), and move no store
//! while one runs.

use std::time::{Duration, Instant};

use super::reporter::{OBSERVE_TIMEOUT, Reporter, sink_to};
use super::single;
use crate::control::agent::{self, AgentState, ResourceStatus};
use crate::control::cluster::Cluster;
use crate::control::peer::protocol::{Header, PeerRequest, ReplyKind, read_report};
use crate::control::peer::ssh::guest_of;
use ha_core::done::{Failure, FailureKind};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::event::{Event, Observer, Report};
use ha_core::exec::Outcome;
use ha_core::model::request::Request;
use ha_node::child;

/// Covers two leases, and the start of slow containers.
const AGENT_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const GUEST_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a peer that has just started its containers may be too busy for a login.
const BUSY_PEER: Duration = Duration::from_secs(120);

/// Starts or stops a resource's guest container on its active node, which may be a peer.
///
/// # Errors
///
/// If the resource has no guest, or the node does not answer.
pub fn set_guest_running(
    cluster: &Cluster,
    resource: &str,
    node: &str,
    running: bool,
) -> Result<Report> {
    let placed = cluster.placement().resource(resource)?;
    let (_, guest) = guest_of(placed).ok_or_else(|| {
        Error::new(
            ErrorKind::Usage,
            format!("{resource} has no guest container"),
        )
    })?;
    let request = if running {
        Request::start_container(&guest)
    } else {
        Request::stop_container(&guest)
    };
    if node == cluster.name {
        return single::run(cluster, resource, &request, &mut |_: &Event| {});
    }
    let reporter = Reporter::new(cluster, resource, &|_| {});
    let attempt = || {
        reporter.set_deadline(request.name(), GUEST_TIMEOUT + OBSERVE_TIMEOUT);
        let mut session = cluster.connect(placed, node)?;
        session.send(&PeerRequest::Run {
            resource: resource.to_owned(),
            request: request.clone(),
            reason: cluster.reason.clone(),
        });
        while let Some(line) = session.next(GUEST_TIMEOUT)? {
            if Header::of(&line).event == ReplyKind::End {
                return Ok(reporter.finish(read_report(resource, node, &line)));
            }
        }
        Err(Error::new(
            ErrorKind::Peer,
            format!("{node}: no reply about container {guest}"),
        ))
    };
    let started = Instant::now();
    // Both requests can be repeated.
    loop {
        match attempt() {
            Err(_) if started.elapsed() < BUSY_PEER && !cluster.guard.is_interrupted() => {
                std::thread::sleep(Duration::from_secs(1));
            }
            result => return result,
        }
    }
}

/// Tells the [supervising process](super::in_child) that the caller's next step may take this long. Between
/// operations it otherwise allows one minute.
pub fn announce_step(cluster: &Cluster, what: &str, limit: Duration) {
    let limit = limit.saturating_add(OBSERVE_TIMEOUT);
    cluster.guard.begin(child::MAIN, what, limit);
}

/// Waits until the local agent has found each container healthy. An agent counts as active without them.
///
/// # Errors
///
/// If a container still fails its health check after two minutes plus `probe_every`.
pub fn await_healthy_containers(cluster: &Cluster, resource: &str) -> Result<()> {
    let placed = cluster.placement().resource(resource)?;
    let failing = |status: &ResourceStatus| -> Vec<String> {
        let own = placed.containers.iter().filter(|c| !c.guest);
        own.filter(|c| status.ready.get(&c.name) != Some(&true))
            .map(|c| c.name.clone())
            .collect()
    };
    let interval = placed.automatic.as_ref().map(|a| a.probe_every);
    let limit = READY_TIMEOUT.saturating_add(interval.unwrap_or_default());
    let reporter = Reporter::new(cluster, resource, &|_| {});
    let result = follow(cluster, resource, &reporter, limit, |it| {
        failing(it).is_empty()
    });
    _ = reporter.succeed();
    result.map_err(|_| {
        let names = failing(&agent::status(resource).unwrap_or_default()).join(", ");
        let text = format!(
            "{resource} is active on {}, but these containers are not healthy: {names}",
            cluster.name
        );
        Error::new(ErrorKind::NotDone, text)
            .remedy(format!("`failover history {resource}` shows the cause"))
    })
}

/// Waits up to two minutes until the local agent would take the resource over if its active node failed.
///
/// # Errors
///
/// With the agent's reason if it would not.
pub fn await_standby(cluster: &Cluster, resource: &str) -> Result<()> {
    let is_ready = |it: &ResourceStatus| {
        it.state == AgentState::Standby && it.disarmed.is_none() && it.engine_warning.is_none()
    };
    let reporter = Reporter::new(cluster, resource, &|_| {});
    let result = follow(cluster, resource, &reporter, READY_TIMEOUT, is_ready);
    _ = reporter.succeed();
    result.map_err(|state| {
        Error::new(
            ErrorKind::NotDone,
            format!(
                "failover-agent on {} would not take {resource} over: {state}",
                cluster.name
            ),
        )
    })
}

/// Follows the local agent until it has taken the resource over by itself.
pub fn await_failover(cluster: &Cluster, resource: &str, observer: &mut dyn Observer) -> Report {
    let sink = sink_to(observer);
    let reporter = Reporter::new(cluster, resource, &sink);
    let outcome = match follow(cluster, resource, &reporter, AGENT_TIMEOUT, |it| {
        it.is_active_on(&cluster.name)
    }) {
        Ok(()) => Outcome::Done,
        Err(state) => Outcome::Unknown {
            step: "follow failover-agent".into(),
            cause: Failure::new(
                FailureKind::Unknown,
                format!("failover-agent has not taken over: {state}"),
            )
            .remedy(format!(
                "power the peer on again; `failover status {resource}` shows the cause"
            )),
            lasting: Vec::new(),
        },
    };
    reporter.finish(Report::new(resource, outcome, Duration::ZERO))
}

/// Reports each new state of the agent until one is `wanted`. Otherwise returns the last.
fn follow(
    cluster: &Cluster,
    resource: &str,
    reporter: &Reporter<'_>,
    limit: Duration,
    wanted: impl Fn(&ResourceStatus) -> bool,
) -> Result<(), String> {
    reporter.set_deadline("follow failover-agent", limit + OBSERVE_TIMEOUT);
    let (started, mut last) = (Instant::now(), String::new());
    while started.elapsed() < limit && !cluster.guard.is_interrupted() {
        let status = agent::status(resource).unwrap_or_default();
        let state = status
            .engine_warning
            .as_deref()
            .filter(|_| status.state == AgentState::Standby)
            .unwrap_or(status.description());
        if !state.is_empty() && state != last {
            state.clone_into(&mut last);
            reporter.emit(super::automatic::progress_event(cluster, resource, state));
        }
        if wanted(&status) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Err(last)
}
