//! Chooses the target of a switchover and plans both halves. Changes nothing.

use std::collections::BTreeMap;

use super::automatic::Delegation;
use super::coordinate::Side;
use super::perform::{internal, query_power};
use super::survey::{NodeState, Survey, preflight_all, reports_on, survey_all};
use crate::control::agent::ResourceStatus;
use crate::control::authority::SWITCH;
use crate::control::cluster::Cluster;
use crate::preflight;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::event::{Event, EventKind, SwitchPlan};
use ha_core::finding::{Code, Finding, Refusal, Severity};
use ha_core::model::evidence::Power;
use ha_core::model::facts::Drbd;
use ha_core::model::plan::{Plan, settle};
use ha_core::model::request::{Armed, Request};
use ha_core::placement::{Resource, differences, digest_of, listed};
use ha_core::planner;

/// The requested destination.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    /// This node, even if it is already active.
    Node(&'a str),
    /// Any standby.
    Other,
    /// Any standby, but only if this node is active.
    AwayFrom(&'a str),
}

impl<'a> Target<'a> {
    pub(super) fn named(node: Option<&'a str>) -> Self {
        node.map_or(Target::Other, Target::Node)
    }
}

/// The result of planning.
pub(super) enum Decision {
    /// Nothing to do, for this reason.
    Stays(String),
    /// The same, but the target has finished alone, and this source has yet to end its release.
    Unrecorded(String, Box<Side>),
    /// All findings against it.
    Refused(Refusal),
    /// The plan, and the facts of the nodes.
    Planned(Box<SwitchPlan>, Vec<NodeState>),
}

impl Decision {
    pub(super) fn into_event(self, cluster: &Cluster, resource: &Resource) -> Event {
        let what = match self {
            Decision::Stays(why) | Decision::Unrecorded(why, _) => EventKind::Stays { why },
            Decision::Refused(refusal) => EventKind::Refused(refusal),
            Decision::Planned(plan, _) => EventKind::SwitchPlanned(plan),
        };
        Event::new(&cluster.name, Some(&resource.name), what)
    }
}

pub(super) fn decide(
    cluster: &Cluster,
    resource: &Resource,
    to: Target<'_>,
    survey: Option<Survey>,
) -> Result<Decision> {
    let name = &resource.name;
    if let Target::Node(node) | Target::AwayFrom(node) = to {
        require_node(resource, node)?;
    }
    match to {
        Target::Node(node) if !resource.has_data(node) => {
            return Err(Error::new(
                ErrorKind::Usage,
                format!("{node} is a diskless tiebreaker for {name} and cannot become active"),
            )
            .remedy(format!("name one of {}", listed(&resource.data_nodes()))));
        }
        Target::AwayFrom(node) if !resource.has_data(node) => {
            return Ok(Decision::Stays(format!("{name} is not active on {node}")));
        }
        _ => {}
    }
    let Survey {
        states,
        mut unreachable,
        reports,
    } = match survey {
        Some(survey) => survey,
        None => survey_all(cluster, &[resource])?.remove(0),
    };
    let active_node = states.iter().find(|s| s.is_primary());
    let active_node = active_node.map(|s| s.node.clone());
    let known = active_node.is_some() || states.iter().any(NodeState::is_source);
    let named = match to {
        Target::Node(node) | Target::AwayFrom(node) => unreachable.remove(node),
        Target::Other => None,
    };
    if let Some(e) = named {
        return Err(e);
    }
    // The active node may be among the unreachable ones.
    if !known && let Some((_, e)) = unreachable.pop_first() {
        return Err(e);
    }
    let started = interrupted_target(&states).and_then(|node| resource.nodes.get_key_value(node));
    let to = match (to, started) {
        (Target::Other, Some((node, _))) => Target::Node(node),
        _ => to,
    };
    let targets = match (to, &active_node) {
        (Target::Node(node), _) => vec![node],
        (Target::AwayFrom(node), _) => {
            let is_source = states.iter().any(|s| s.node == node && s.is_source());
            if !is_source {
                return Ok(Decision::Stays(format!("{name} is not active on {node}")));
            }
            resource.others(node)
        }
        (Target::Other, Some(active_node)) => resource.others(active_node),
        (Target::Other, None) => {
            let source = states.iter().find(|s| s.is_source()).ok_or_else(|| {
                let text = format!("{name} has no active node, so the target is ambiguous");
                Error::new(ErrorKind::Usage, text).remedy("name the target node")
            })?;
            resource.others(&source.node)
        }
    };
    let mut power = BTreeMap::new();
    let mut refused: Option<Refusal> = None;
    for to in targets {
        // After an interruption it may be Primary without running containers; a rerun finishes
        // that.
        let half = |s: &NodeState| s.node == to && s.facts.open.is_some();
        if active_node.as_deref() == Some(to) && !states.iter().any(half) {
            let why = format!("{name} is already active on {to}");
            return Ok(match open_release(resource, states, to) {
                Some(source) => Decision::Unrecorded(why, Box::new(source)),
                None => Decision::Stays(why),
            });
        }
        let Some(target) = states.iter().find(|s| s.node == to) else {
            continue;
        };
        // Once the service is down, finishing the switchover is better than refusing it.
        let active = states
            .iter()
            .find(|s| s.node != to && s.is_primary() && !s.was_interrupted_in("release"));
        let findings = active.map_or_else(Vec::new, |from| {
            preflight::against_switchover(&reports, &from.node, to, cluster.for_agent)
        });
        let checked = match plan_both_sides(cluster, resource, &states, target, &mut power)? {
            Ok(plan) if findings.is_empty() => Ok(plan),
            Ok(_) => Err(switch_refusal(resource, findings)),
            Err(mut refusal) => {
                refusal.findings.extend(findings);
                settle(&mut refusal.findings);
                Err(refusal)
            }
        };
        match checked {
            Ok(plan) => return Ok(Decision::Planned(Box::new(plan), states)),
            Err(refusal) => match &mut refused {
                None => refused = Some(refusal),
                Some(all) => {
                    let new = refusal.findings.into_iter();
                    let new: Vec<_> = new.filter(|f| !all.findings.contains(f)).collect();
                    all.findings.extend(new);
                }
            },
        }
    }
    match (refused, unreachable.pop_first()) {
        (Some(refusal), _) => Ok(Decision::Refused(refusal)),
        (None, Some((_, e))) => Err(e),
        (None, None) => Err(internal("a resource without another node")),
    }
}

pub(super) fn require_node(resource: &Resource, node: &str) -> Result<()> {
    if resource.nodes.contains_key(node) {
        return Ok(());
    }
    let nodes: Vec<_> = resource.nodes.keys().map(String::as_str).collect();
    Err(Error::new(
        ErrorKind::Usage,
        format!(
            "`{node}` is not a node of {}; its nodes are {}",
            resource.name,
            nodes.join(", ")
        ),
    ))
}

/// The target of an interrupted switchover, so that a rerun resumes it instead of reversing it.
fn interrupted_target(states: &[NodeState]) -> Option<&str> {
    let taker = states.iter().find(|s| s.was_interrupted_in("handover"));
    let source = || states.iter().find(|s| s.was_interrupted_in("release"));
    let taken = || {
        let source = source()?;
        let mut others = states.iter().filter(|s| s.node != source.node);
        others.find(|s| s.is_primary())
    };
    taker.or_else(taken).map(|s| s.node.as_str())
}

/// The source whose release to the active node `to` was interrupted, if it can be resumed. While that
/// release is open, every switchover without a named target would count as its repetition.
fn open_release(resource: &Resource, states: Vec<NodeState>, to: &str) -> Option<Side> {
    let target = states.iter().find(|s| s.node == to)?;
    let request = Request::release(
        Some(to),
        Some(digest_of(&target.placement)),
        Armed::No(format!("{to} is already active")),
    );
    let is_source = |s: &NodeState| s.node != to && s.was_interrupted_in("release");
    let source = states.into_iter().find(is_source)?;
    planner::plan(&source.facts, resource, &request).ok()?;
    Some(Side {
        node: source.node,
        session: source.session,
        request,
    })
}

/// What to ask of the agent, unless every possible target fails its preflight checks.
pub(super) fn delegation<'a>(
    cluster: &Cluster,
    resource: &'a Resource,
    to: Target<'a>,
    agent: &ResourceStatus,
    survey: Option<&Survey>,
) -> std::result::Result<Delegation<'a>, Refusal> {
    let owner = agent.owner.as_deref().unwrap_or_default();
    let (delegation, targets) = match to {
        Target::Node(node) if node == owner => return Ok(Delegation::Move(Some(node))),
        Target::AwayFrom(node) if node != owner => return Ok(Delegation::Leave(node)),
        Target::Node(node) => (Delegation::Move(Some(node)), vec![node]),
        Target::Other => (Delegation::Move(None), resource.others(owner)),
        Target::AwayFrom(node) => (Delegation::Leave(node), resource.others(owner)),
    };
    // The agent knows only which replicas have all writes.
    let drbd = cluster
        .node(&resource.name)
        .and_then(|node| node.drbd())
        .ok()
        .flatten();
    let differs = drbd
        .filter(|_| !cluster.for_agent)
        .and_then(|drbd| drbd.differs_here());
    if let Some(kib) = differs {
        let evidence = format!("{} differ between the replicas", ha_core::human::kib(kib));
        let remedy = format!(
            "`failover verify {} --last` says how to repair that",
            resource.name
        );
        return Err(switch_refusal(
            resource,
            vec![Finding::error(
                Code::OutOfSync,
                &resource.name,
                evidence,
                remedy,
            )],
        ));
    }
    let reports = match survey {
        Some(survey) => survey.reports.clone(),
        None => reports_on(resource, &preflight_all(cluster, Some(&resource.name))),
    };
    let against = |to: &&str| preflight::against_switchover(&reports, owner, to, cluster.for_agent);
    let findings: Vec<_> = targets.iter().flat_map(against).collect();
    match targets.into_iter().find(|to| against(to).is_empty()) {
        _ if findings.is_empty() => Ok(delegation),
        Some(ready) => Ok(Delegation::Move(Some(ready))),
        None => Err(switch_refusal(resource, findings)),
    }
}

pub(super) fn switch_refusal(resource: &Resource, findings: Vec<Finding>) -> Refusal {
    Refusal {
        request: SWITCH.into(),
        resource: resource.name.clone(),
        findings,
    }
}

/// Where the placement of a node differs from that of another one, and what to do.
fn placement_differences(states: &[NodeState], node: &str) -> (String, String) {
    let own = states.iter().find(|s| s.node == node);
    let differences = states.iter().filter_map(|other| {
        let differ = differences(&own?.placement, &other.placement);
        let text = format!("that of {}: {}", other.node, differ.join("; "));
        (!differ.is_empty()).then_some(text)
    });
    let differences: Vec<_> = differences.collect();
    (
        format!(
            "its placement differs from {}",
            differences.join("; and from ")
        ),
        "make the files identical except for [local]".to_owned(),
    )
}

/// Both plans, or all findings against either of them.
fn plan_both_sides(
    cluster: &Cluster,
    resource: &Resource,
    states: &[NodeState],
    target: &NodeState,
    power: &mut BTreeMap<String, Power>,
) -> Result<std::result::Result<SwitchPlan, Refusal>> {
    let to = target.node.as_str();
    let others = || states.iter().filter(|s| s.node != to);
    let active_node = others().find(|s| s.is_primary());
    let from = active_node.or_else(|| others().find(|s| s.is_source()));
    if resource.data_nodes().len() > 2 {
        let apart = target.facts.drbd.as_ref().map(Drbd::apart);
        let bystanders = apart.unwrap_or_default().into_iter();
        for node in bystanders.filter(|n| from.is_none_or(|f| f.node != *n)) {
            query_power(cluster, resource, node, power)?;
        }
    }
    // The placement of another node, preferably one that differs.
    let placement = |but: &str| {
        let ours = resource.digest();
        let others = states.iter().filter(|s| s.node != but);
        let digests: Vec<_> = others.map(|s| digest_of(&s.placement)).collect();
        let differs = digests.iter().find(|d| **d != ours);
        differs.or(digests.first()).cloned()
    };
    let handover = Request::handover_with_power(placement(to), power.clone());
    let take = Some(planner::plan(&target.facts, resource, &handover));
    let give = from.map(|source| {
        let release = Request::release(Some(to), placement(&source.node), Armed::Yes);
        planner::plan(&source.facts, resource, &release)
    });
    let mut findings = Vec::new();
    let mut kept = |plan: Option<std::result::Result<Plan, Refusal>>, node: &str| match plan {
        Some(Err(refusal)) => {
            for mut finding in refusal.findings {
                if finding.code == Code::PlacementDiffers && finding.severity == Severity::Error {
                    let (evidence, remedy) = placement_differences(states, node);
                    finding.evidence = evidence;
                    finding.replace_remedy(remedy);
                }
                finding.subject = format!("{node}: {}", finding.subject);
                findings.push(finding);
            }
            None
        }
        Some(Ok(plan)) => Some(plan),
        None => None,
    };
    let source = from.map(|s| s.node.clone());
    let give = kept(give, source.as_deref().unwrap_or_default());
    let take = kept(take, to);
    Ok(match take {
        Some(take) if findings.is_empty() => Ok(SwitchPlan {
            from: source.filter(|_| give.is_some()),
            to: to.to_owned(),
            take,
            give,
        }),
        _ => Err(switch_refusal(resource, findings)),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
    use super::*;
    use ha_core::model::facts::{Facts, Role};

    /// A node in this role, on which the command `left` was cut short.
    fn state(node: &str, role: Role, left: Option<&str>) -> NodeState {
        let mut drbd = Drbd::bare();
        drbd.role = role;
        let open = left.map(|request| {
            serde_json::from_value(serde_json::json!({
                "id": "1", "pid": 1, "request": request, "began": "then", "last": null, "running": [],
            }))
            .unwrap()
        });
        NodeState {
            node: node.to_owned(),
            facts: Facts {
                node: node.to_owned(),
                drbd: Some(drbd),
                open,
                ..Facts::default()
            },
            placement: serde_json::Value::Null,
            running_command: None,
            session: None,
        }
    }

    #[test]
    fn rerun_of_an_interrupted_switchover_keeps_its_original_target_node() {
        use Role::{Primary, Secondary};
        for (node1, node2, goes_to) in [
            (
                (Secondary, None),
                (Primary, Some("handover")),
                Some("node2"),
            ),
            (
                (Primary, None),
                (Secondary, Some("handover")),
                Some("node2"),
            ),
            // It has released, and the other one serves.
            ((Secondary, Some("release")), (Primary, None), Some("node2")),
            // It still has to release: the move goes to the other one as if it began now.
            ((Primary, Some("release")), (Secondary, None), None),
            ((Primary, None), (Secondary, None), None),
        ] {
            let all = [
                state("node1", node1.0, node1.1),
                state("node2", node2.0, node2.1),
            ];
            assert_eq!(interrupted_target(&all), goes_to, "{node1:?} {node2:?}");
        }
        let mut waits = state("node2", Secondary, Some("handover"));
        waits.running_command = Some("handover r0".into());
        assert_eq!(
            interrupted_target(&[state("node1", Primary, None), waits]),
            None
        );
    }

    #[test]
    fn switch_that_needs_an_unreachable_node_fails_with_the_error_of_that_node() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("placement.toml");
        std::fs::write(&path, include_str!("../../examples/placement.toml")).unwrap();
        let cluster = Cluster::load(&path).unwrap();
        let resource = cluster.placement.resource("r0").unwrap();
        for (role, to) in [
            (Role::Primary, Target::Other),
            (Role::Primary, Target::Node("node2")),
            (Role::Primary, Target::AwayFrom("node1")),
            (Role::Secondary, Target::Other),
        ] {
            let why = Error::new(ErrorKind::Peer, "node2: no route");
            let survey = Survey {
                states: vec![state("node1", role, None)],
                unreachable: [("node2".to_owned(), why)].into(),
                ..Survey::default()
            };
            let error = match decide(&cluster, resource, to, Some(survey)) {
                Err(e) => e.chain(),
                Ok(_) => panic!("{role}: node2 is needed"),
            };
            assert_eq!(error, "node2: no route", "{role}");
        }
    }
}
