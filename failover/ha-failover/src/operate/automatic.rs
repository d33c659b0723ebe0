//! Delegates switchovers and takeovers to `failover-agent`, and follows their progress.

use std::time::{Duration, Instant};

use super::reporter::{OBSERVE_TIMEOUT, Reporter};
use crate::control::agent;
use crate::control::agent::{AgentState, Client, Obstacle, ResourceStatus};
use crate::control::authority::SWITCH;
use crate::control::cluster::Cluster;
use ha_core::done::{Failure, FailureKind};
use ha_core::event::{EventBody, EventKind, EventRecord, Report};
use ha_core::exec::Outcome;
use ha_core::finding::{Code, Finding, Refusal};
use ha_core::model::request::Request;
use ha_core::placement::{EngineKind, Resource};

/// How long the operation is followed. The agent continues afterwards.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(600);

/// How long the owner's agent may take to accept a switchover.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(40);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

const FOLLOW_STEP: &str = "follow failover-agent";
const TAKEOVER: &str = "takeover";

/// The agent's status, if it controls the resource through an arbiter's record. With DRBD quorum,
/// manual operations are safe and need no delegation.
pub(super) fn decides(resource: &Resource) -> Option<ResourceStatus> {
    if resource.automatic.as_ref()?.engine == EngineKind::Quorum {
        return None;
    }
    agent::status(&resource.name).filter(ResourceStatus::in_control)
}

/// The reason for skipping an operation that the agent performs by itself.
pub(super) fn skip_reason(resource: &str) -> String {
    let state = agent::status(resource).map(|status| format!(": {}", status.description()));
    format!("left to failover-agent{}", state.unwrap_or_default())
}

/// An operation for the agent.
pub(super) enum Delegation<'a> {
    /// Switch over to this node, or to any standby.
    Move(Option<&'a str>),
    /// Switch over if this node is the owner.
    Leave(&'a str),
    /// Take over here, with an optional attestation that the owner is off.
    Take(Option<String>),
}

impl<'a> Delegation<'a> {
    /// The equivalent of `request`, if the agent can carry it out.
    pub(super) fn of(request: &Request) -> Option<Delegation<'a>> {
        match request {
            Request::Takeover(takeover)
                if takeover.declare_data_current.is_none()
                    && takeover.promote_unfenced.is_none()
                    && takeover.fencer.is_none() =>
            {
                let attest = takeover.attest.clone();
                Some(Delegation::Take(attest.map(String::from)))
            }
            _ => None,
        }
    }
}

/// Refuses a takeover on a standby while the agents are frozen.
pub(super) fn refuse_while_frozen(
    cluster: &Cluster,
    name: &str,
    status: &ResourceStatus,
) -> Option<Refusal> {
    let disarmed = status
        .disarmed
        .as_ref()
        .filter(|_| !status.is_active_on(&cluster.name))?;
    let why = format!("automatic failover is disarmed: {}", disarmed.reason);
    Some(refusal(name, TAKEOVER, &why, "run `failover arm` first"))
}

/// Why the agent would not be asked for a takeover.
pub(super) fn refuse_takeover(
    cluster: &Cluster,
    name: &str,
    status: &ResourceStatus,
) -> Option<Refusal> {
    let without_etcd = || {
        let why = format!("failover-agent cannot decide: {}", status.engine.as_ref()?);
        let remedy = format!(
            "start a second member of etcd. If that is impossible, make sure that the peer stays off, stop \
             failover-agent, and run `failover-agent forget {name} --etcd-is-gone` and this command again"
        );
        Some(refusal(name, TAKEOVER, &why, &remedy))
    };
    let beside_active_node = || {
        let active = status
            .served_by
            .as_ref()
            .filter(|active| **active != cluster.name)?;
        let remedy = format!(
            "for a switchover run `failover switch {name}`. If {active} has just failed, \
             automatic failover starts once DRBD detects it"
        );
        Some(refusal(
            name,
            TAKEOVER,
            &format!("{active} is connected and active"),
            &remedy,
        ))
    };
    // The agent does not bring up what an operator has taken down.
    let while_down = || {
        let remedy = format!("run `failover up {name}` first");
        (status.state == AgentState::Down)
            .then(|| refusal(name, TAKEOVER, "DRBD is down on this node", &remedy))
    };
    refuse_while_frozen(cluster, name, status)
        .or_else(while_down)
        .or_else(beside_active_node)
        .or_else(without_etcd)
        .or_else(|| refuse_for_obstacle(name, status))
}

/// Refuses a takeover that the agent would never begin, because its replica may lack writes.
fn refuse_for_obstacle(name: &str, status: &ResourceStatus) -> Option<Refusal> {
    let obstacle = status.obstacle.as_ref();
    let obstacle = obstacle.filter(|_| status.served_by.is_none())?;
    let Obstacle { why, remedy } = obstacle;
    Some(Refusal {
        request: TAKEOVER.to_owned(),
        resource: name.to_owned(),
        findings: vec![Finding::error(Code::DataMayBeStale, name, why, remedy)],
    })
}

/// Hands the operation to the agent, whose status was `before`, and waits for the result.
pub(super) fn follow(
    cluster: &Cluster,
    resource: &Resource,
    delegation: &Delegation<'_>,
    before: &ResourceStatus,
    reporter: &Reporter<'_>,
) -> Report {
    let name = &resource.name;
    reporter.set_deadline(FOLLOW_STEP, FOLLOW_TIMEOUT + POLL_INTERVAL * 50);
    let owner = before.owner.as_deref().unwrap_or_default();
    let already_active = |node: &str| reporter.skip(format!("{name} is already active on {node}"));
    let client = Client::default();
    let mut target = None;
    let (request, submitted) = match delegation {
        Delegation::Move(Some(to)) if before.is_active_on(to) => return already_active(to),
        Delegation::Move(to) => (SWITCH, client.switchover(name, *to).map(Some)),
        Delegation::Leave(from) if owner != *from => {
            return reporter.skip(format!("{name} is not active on {from}"));
        }
        Delegation::Leave(_) => (SWITCH, client.switchover(name, None).map(Some)),
        // The agent may have been faster, and left a container behind.
        Delegation::Take(_)
            if before.served_by.as_ref() == Some(&cluster.name)
                && !matches!(before.state, AgentState::Starting | AgentState::Waiting) =>
        {
            return match service_on(cluster, resource, &cluster.name) {
                Outcome::Done => already_active(&cluster.name),
                outcome => reporter.finish(Report::new(name, outcome, Duration::ZERO)),
            };
        }
        Delegation::Take(attestation) => {
            if let Some(refusal) = refuse_takeover(cluster, name, before) {
                return reporter.refuse(refusal);
            }
            target = Some(cluster.name.clone());
            let has_begun = before.served_by.is_some();
            (
                TAKEOVER,
                if has_begun {
                    Ok(None)
                } else {
                    client.takeover(name, attestation.clone()).map(|()| None)
                },
            )
        }
    };
    let see_status = format!("`failover status {name}` shows the cause");
    let refuse = |why: &str| reporter.refuse(refusal(name, request, why, &see_status));
    let finish = |outcome| reporter.finish(Report::new(name, outcome, Duration::ZERO));
    let id = match submitted {
        Ok(id) => id,
        Err(e) => return refuse(&e.to_string()),
    };
    let mut progress = String::new();
    let started = Instant::now();
    while !cluster.guard.is_interrupted() && started.elapsed() <= FOLLOW_TIMEOUT {
        // A restarting agent responds again soon.
        let status = agent::status(name).unwrap_or_default();
        let reply = status
            .heard
            .as_ref()
            .filter(|reply| Some(&reply.id) == id.as_ref());
        let rejection = reply.and_then(|reply| reply.why.as_deref());
        if target.is_none() {
            if let Some(why) = rejection {
                return refuse(why);
            }
            target = reply.and_then(|reply| reply.to.clone());
        }
        if target.is_none() && started.elapsed() > ACCEPT_TIMEOUT {
            return refuse(&format!(
                "the agent on {owner} did not respond to the request"
            ));
        }
        if !status.description().is_empty() && status.description() != progress {
            status.description().clone_into(&mut progress);
            reporter.emit(progress_event(cluster, name, &progress));
        }
        if let Some(refusal) = refuse_for_obstacle(name, &status).filter(|_| request == TAKEOVER) {
            return reporter.refuse(refusal);
        }
        if let Some(target) = &target {
            if status.is_active_on(target) {
                reporter.set_deadline("query the active node", OBSERVE_TIMEOUT);
                let mut report =
                    Report::new(name, service_on(cluster, resource, target), Duration::ZERO);
                report.epoch = status.epoch;
                report.advice = Some(format!("{name} is active on {target}"));
                return reporter.finish(report);
            }
            // After a switchover the former node takes the store back, which is awaited below.
            if *target == cluster.name
                && request == TAKEOVER
                && status.failed_starts > before.failed_starts
                && let Some(why) = &status.held
            {
                return finish(start_failed(
                    why,
                    &format!("fix that, then run `failover resume {name}`"),
                ));
            }
            if status.epoch > before.epoch.map(|epoch| epoch.saturating_add(1))
                && status.is_active_on(owner)
            {
                let why = format!("{target} could not start {name}; it is active on {owner} again");
                let undone = Outcome::Undone {
                    step: "start".to_owned(),
                    cause: Failure::new(FailureKind::Failed, why)
                        .remedy(format!("see `failover history {name}` on {target}")),
                    lasting: Vec::new(),
                };
                return finish(match service_on(cluster, resource, owner) {
                    Outcome::Incomplete { failed } => {
                        super::coordinate::partly_undone(undone, failed)
                    }
                    _ => undone,
                });
            }
        }
        // The switchover was abandoned after it had been accepted.
        if let Some(why) = rejection {
            return refuse(why);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let message = format!("failover-agent has not finished yet: {progress}");
    let remedy = format!("the agent continues; `failover status {name}` shows the result");
    finish(Outcome::Unknown {
        step: FOLLOW_STEP.to_owned(),
        cause: Failure::new(FailureKind::Unknown, message).remedy(remedy),
        lasting: Vec::new(),
    })
}

/// Whether the containers run on the node that has become active. An agent counts as active without them.
fn service_on(cluster: &Cluster, resource: &Resource, node: &str) -> Outcome {
    let facts = match node == cluster.name {
        true => cluster
            .node(&resource.name)
            .and_then(|mut node| node.facts())
            .ok(),
        false => (0..2).find_map(|_| super::peer_checks::facts_of(cluster, resource, node)),
    };
    // The agents need no ssh, so a placement without it promises no check.
    if facts.is_none() && (node == cluster.name || cluster.reaches(resource, node)) {
        let name = &resource.name;
        let text =
            format!("{name} is active on {node}, but the state of its containers cannot be read");
        let failure = Failure::new(FailureKind::Unknown, text)
            .remedy(format!("run `failover status {name}` on {node}"));
        let failed = vec![("check the containers".to_owned(), failure)];
        return Outcome::Incomplete { failed };
    }
    let containers = facts.iter().flat_map(|facts| &facts.containers);
    let failed: Vec<_> = containers
        .filter(|(_, container)| !container.running() && !container.kept_stopped)
        .map(|(name, _)| {
            let failure = Failure::new(
                FailureKind::Failed,
                format!("container {name} does not run on {node}"),
            );
            (
                format!("start container {name}"),
                failure.remedy(format!("see `failover history {}` there", resource.name)),
            )
        })
        .collect();
    if failed.is_empty() {
        Outcome::Done
    } else {
        Outcome::Incomplete { failed }
    }
}

pub(super) fn progress_event(cluster: &Cluster, resource: &str, text: &str) -> EventKind {
    let record = EventRecord {
        on: Some(cluster.name.clone()),
        resource: Some(resource.to_owned()),
        line: Some(format!("failover-agent: {text}")),
        ..EventRecord::new(EventBody::Agent {
            text: text.to_owned(),
        })
    };
    EventKind::Relayed(record.to_json())
}

fn start_failed(why: &str, remedy: &str) -> Outcome {
    Outcome::Failed {
        step: "start".to_owned(),
        cause: Failure::new(FailureKind::Failed, why).remedy(remedy),
        not_undone: Vec::new(),
        lasting: Vec::new(),
    }
}

fn refusal(name: &str, request: &str, why: &str, remedy: &str) -> Refusal {
    // A finding is one line, and the agent may pass on a whole refusal.
    let why = why.lines().map(str::trim).collect::<Vec<_>>().join("; ");
    Refusal {
        request: request.to_owned(),
        resource: name.to_owned(),
        findings: vec![Finding::error(Code::AgentRefuses, name, why, remedy)],
    }
}
