//! Waits for DRBD and the agent.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ha_core::human;
use ha_failover::agent::{AgentState, ResourceStatus};
use ha_failover::facts::Disk;
use ha_failover::operate::EventBody;
use ha_failover::{Request, Result};

use crate::base::error::failed;
use crate::progress::reporter::Reporter;
use crate::protocol::call;
use crate::session::host::Host;

/// How long a resync may make no progress before the wait fails.
const STALL: Duration = Duration::from_secs(600);
/// How long a peer may be disconnected, or have no disk.
const ABSENCE: Duration = Duration::from_secs(90);

/// How long an agent may take to protect a healthy store. With quorum, it waits after each new connection.
const TAKING_CONTROL: Duration = Duration::from_secs(180);

/// Repeats `attempt` until it succeeds, the time is up, or the operation is cancelled.
pub(super) fn persist<T>(
    limit: Duration,
    reporter: &Reporter<'_>,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(e) if e.kind() != ha_failover::ErrorKind::Peer && started.elapsed() < limit => {
                reporter.unless_cancelled()?
            }
            result => return result,
        }
        std::thread::sleep(Duration::from_millis(500));
    }
}

pub(super) fn until_protected(
    host: &Host,
    resources: &[String],
    watchdog: bool,
    armed: bool,
    reporter: &mut Reporter<'_>,
) -> Result<()> {
    let is_settled = |status: &ResourceStatus| {
        let has_watchdog = status.watchdog.is_some() || !watchdog;
        if status.disarmed.is_some() {
            // An agent learns of `arm` a moment later.
            return !armed;
        }
        status.state == AgentState::Tiebreaker
            || (status.decides
                && (status.state == AgentState::Standby
                    || (status.state == AgentState::Active && has_watchdog)))
    };
    let statuses = persist(TAKING_CONTROL, reporter, || {
        let mut statuses = host.call(call::AgentStatuses)?;
        statuses.retain(|status| resources.contains(&status.resource));
        for name in resources {
            let status = statuses.iter().find(|status| status.resource == *name);
            if !status.is_some_and(is_settled) {
                let state = status.map_or("it is not managed", |it| {
                    it.engine.as_deref().unwrap_or(it.description())
                });
                return Err(failed(format!(
                    "the agent on {} does not protect {name} yet: {state}",
                    host.name()
                ))
                .remedy("see `failover status`, and `journalctl -u failover-agent` there"));
            }
        }
        Ok(statuses)
    })?;
    for status in statuses {
        let name = &status.resource;
        match (&status.disarmed, &status.watchdog_error) {
            (Some(_), _) => reporter.omit(format!(
                "automatic failover of {name}, which is disarmed until `failover arm`"
            )),
            (_, Some(why)) if watchdog => {
                reporter.omit(format!("a watchdog on {}: {why}", host.name()))
            }
            _ => reporter.note(format!("{name}: {}", status.description())),
        }
    }
    Ok(())
}

/// Names the peers whose heartbeats are blocked. The agent knows that within seconds, unless no peer is connected.
pub(super) fn for_heartbeats(host: &Host, reporter: &mut Reporter<'_>) {
    let known = persist(Duration::from_secs(15), reporter, || {
        let statuses = host.call(call::AgentStatuses)?;
        let known = BTreeSet::from_iter(statuses.into_iter().flat_map(|it| it.heartbeats));
        (!known.is_empty())
            .then_some(known)
            .ok_or_else(|| failed("no heartbeat has arrived yet"))
    });
    for (peer, _) in known.iter().flatten().filter(|(_, arrives)| !arrives) {
        let why = ha_failover::agent::blocked_heartbeat(peer, host.name());
        reporter.omit(format!("the heartbeat: {why}"));
    }
}

pub(super) fn until_connected(
    host: &Host,
    resource: &str,
    peers: &[String],
    reporter: &Reporter<'_>,
) -> Result<()> {
    let started = Instant::now();
    loop {
        let drbd = host.drbd(resource)?;
        let is_there = |peer: &&String| {
            drbd.as_ref()
                .and_then(|d| d.peers.get(*peer))
                .is_some_and(|p| p.settled())
        };
        let Some(absent) = peers.iter().find(|peer| !is_there(peer)) else {
            // Records it in the node's ledger.
            return host.operate(resource, Request::Reload);
        };
        if started.elapsed() > ABSENCE {
            return Err(failed(format!(
                "{resource} did not connect from {} to {absent}",
                host.name()
            ))
            .remedy(
                "check that the new addresses and ports are reachable, also through firewalls",
            ));
        }
        reporter.unless_cancelled()?;
        std::thread::sleep(Duration::from_millis(300));
    }
}

pub(super) fn follow_resync(
    resource: &str,
    source: &Host,
    target: &str,
    reporter: &mut Reporter<'_>,
) -> Result<()> {
    let (mut last, mut progressed, mut present) = (0_u64, Instant::now(), Instant::now());
    loop {
        reporter.unless_cancelled()?;
        let drbd = source
            .drbd(resource)?
            .ok_or_else(|| failed(format!("{resource} is down on {}", source.name())))?;
        if drbd.in_sync_with(target) {
            return Ok(());
        }
        let volumes = || {
            drbd.peers
                .get(target)
                .into_iter()
                .flat_map(|peer| peer.volumes.values())
        };
        let (left, connected) = (
            volumes().filter_map(|v| v.out_of_sync_kib).sum(),
            drbd.connected_to(target),
        );
        if connected && volumes().all(|v| v.disk != Disk::Diskless) {
            present = Instant::now();
        }
        if present.elapsed() > ABSENCE || progressed.elapsed() > STALL {
            return Err(failed(format!(
                "the resync of {resource} to {target} has stopped with {} left",
                human::kib(left)
            ))
            .remedy(format!(
                "see `failover status {resource}` and the kernel log of {target}"
            )));
        }
        let seconds = progressed.elapsed().as_secs();
        if left != last && (last == 0 || seconds >= 5) {
            let kib_per_s = last
                .checked_sub(left)
                .and_then(|done| done.checked_div(seconds));
            let eta_s = kib_per_s.and_then(|rate| left.checked_div(rate));
            let eta = eta_s
                .map(|eta| format!(", {} left", human::seconds(eta)))
                .unwrap_or_default();
            let body = EventBody::Sync {
                out_of_sync_kib: left,
                connected,
                kib_per_s,
                eta_s,
                at_ms: reporter.elapsed_ms(),
            };
            reporter.emit(body, format!("      {} out of sync{eta}", human::kib(left)));
            (last, progressed) = (left, Instant::now());
        }
        std::thread::sleep(Duration::from_millis(500));
    }
}
