//! Operations on resources that `failover-agent` decides about: it gets the wish, carries it out, and is followed.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::reporter::Reporter;
use crate::base::done::{Failure, FailureKind};
use crate::base::finding::{Code, Finding, Refusal};
use crate::control::agent;
use crate::control::agent::ask;
use crate::control::cluster::Cluster;
use crate::event::{Report, What};
use crate::exec::Outcome;
use crate::model::request::Request;
use crate::placement::{EngineKind, Resource};

/// How long it is followed. It goes on by itself after that.
const FOLLOWED: Duration = Duration::from_secs(600);

/// Within this the node that serves has answered a wish.
const HEARD: Duration = Duration::from_secs(40);

/// Between two questions.
const TICK: Duration = Duration::from_millis(200);

/// Whether the agent of this node decides about a resource by a record: then what it knows. Where DRBD's quorum decides,
/// operations by hand are as safe as without an agent.
pub(super) fn decides(resource: &Resource) -> Option<Value> {
    let automatic = resource.automatic.as_ref()?;
    if automatic.engine == EngineKind::Quorum {
        return None;
    }
    let shown = agent::shown(&resource.name)?;
    (shown["decides"] == true || shown["disarmed"]["mode"] == "freeze").then_some(shown)
}

/// What is asked of the agent.
pub(super) enum Delegation<'a> {
    /// The service is to be on this node, or on any other one.
    Move(Option<&'a str>),
    /// It is to be away from this node.
    Leave(&'a str),
    /// This node is to serve; the lost one is off by this statement, if there is one.
    Take(Option<String>),
}

impl<'a> Delegation<'a> {
    /// What of a request the agent can do.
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

/// Hands a wish to the agent that `knows` about the resource, and follows what it does.
pub(super) fn follow(
    cluster: &Cluster,
    resource: &Resource,
    delegation: &Delegation<'_>,
    knows: &Value,
    reporter: &Reporter<'_>,
) -> Report {
    let name = &resource.name;
    reporter.set_deadline("follow failover-agent", FOLLOWED + TICK * 50);
    let done = || Report::new(name, Outcome::Done, Duration::ZERO);
    let serving = |shown: &Value, node: &str| {
        let all = shown["serving"].as_array();
        let by = all.is_some_and(|all| all.iter().any(|n| n == node));
        shown["owner"] == node && (by || shown["text"] == "serves here")
    };
    let stays = |why: String| {
        reporter.emit(What::Stays { why });
        reporter.finish(done())
    };
    let owner = knows["owner"].as_str().unwrap_or_default();
    let (question, wanted) = match delegation {
        Delegation::Move(Some(to)) if serving(knows, to) => {
            return stays(format!("{name} is served by {to} already"));
        }
        Delegation::Leave(from) if owner != *from => {
            return stays(format!("{from} does not serve {name}"));
        }
        Delegation::Take(_) if serving(knows, &cluster.name) => {
            return stays(format!("{} serves {name} already", cluster.name));
        }
        Delegation::Move(to) => (json!({"ask": "switch", "to": to}), None),
        Delegation::Leave(_) => (json!({"ask": "switch"}), None),
        Delegation::Take(attest) => {
            if let Some(refusal) = refuse_while_frozen(cluster, name, knows) {
                return reporter.refuse(refusal);
            }
            // A node that answers is not taken over.
            if let Some(serves) = knows["served_by"].as_str() {
                let evidence = format!("{serves} is connected and serves it");
                let remedy = format!(
                    "to move it, run `failover switch {name}`. If {serves} was lost just now, DRBD notices that within seconds, and failover-agent takes it over by itself"
                );
                return refused(name, "takeover", evidence, remedy, reporter);
            }
            let question = json!({"ask": "takeover", "attest": attest});
            (question, Some(cluster.name.clone()))
        }
    };
    let asks = |mut question: Value| {
        question["resource"] = json!(name);
        let told = ask(agent::SOCKET.as_ref(), &question, Duration::from_secs(30));
        let told = told.map_err(|e| format!("failover-agent does not answer: {e}"))?;
        match told["error"].as_str() {
            Some(why) => Err(why.to_owned()),
            None => Ok(told),
        }
    };
    let request = match delegation {
        Delegation::Take(_) => "takeover",
        _ => "switch",
    };
    let look = || format!("`failover status {name}` shows what prevents it");
    let id = match asks(question) {
        Ok(told) => told["id"].clone(),
        Err(why) => return refused(name, request, why, look(), reporter),
    };
    let (mut wanted, mut said) = (wanted, String::new());
    let started = Instant::now();
    loop {
        if cluster.guard.is_interrupted() || started.elapsed() > FOLLOWED {
            let text = format!("failover-agent has not ended it yet: {said}");
            let cause = Failure::new(FailureKind::Unknown, text).remedy(format!(
                "it goes on by itself; `failover status {name}` shows the result"
            ));
            let step = "follow failover-agent".to_owned();
            let outcome = Outcome::Unknown {
                step,
                cause,
                lasting: Vec::new(),
            };
            return reporter.finish(Report::new(name, outcome, Duration::ZERO));
        }
        // An agent that restarts answers again soon.
        let shown = agent::shown(name).unwrap_or_default();
        let heard = &shown["heard"];
        if wanted.is_none() && heard["id"] == id {
            if let Some(why) = heard["why"].as_str() {
                return refused(name, request, why.to_owned(), look(), reporter);
            }
            wanted = heard["to"].as_str().map(str::to_owned);
        }
        if wanted.is_none() && started.elapsed() > HEARD {
            let why = format!("the agent of {owner}, which has it, has not heard of this");
            return refused(name, request, why, look(), reporter);
        }
        let text = shown["text"].as_str().unwrap_or_default();
        if text != said && !text.is_empty() {
            text.clone_into(&mut said);
            let line = format!("failover-agent: {text}");
            let event = json!({
                "event": "agent", "text": text, "line": line, "resource": name, "on": cluster.name,
            });
            reporter.emit(What::Relayed(event));
        }
        if let Some(node) = wanted.as_deref().filter(|node| serving(&shown, node)) {
            let mut report = done();
            report.epoch = shown["epoch"].as_u64();
            report.advice = Some(format!("{node} serves {name}"));
            return reporter.finish(report);
        }
        if wanted.as_ref() == Some(&cluster.name)
            && shown["failed_starts"].as_u64() > knows["failed_starts"].as_u64()
            && let Some(why) = shown["held"].as_str()
        {
            let remedy = format!("correct that, then run `failover resume {name}`");
            return failed(name, why.to_owned(), remedy, reporter);
        }
        if let Some(target) = &wanted
            && shown["epoch"].as_u64()
                > knows["epoch"].as_u64().map(|epoch| epoch.saturating_add(1))
            && serving(&shown, owner)
        {
            let why = format!("{target} could not start {name}, and {owner} has taken it back");
            return failed(name, why, look(), reporter);
        }
        // A move that was given up after it had been accepted.
        if heard["id"] == id
            && let Some(why) = heard["why"].as_str()
        {
            return refused(name, request, why.to_owned(), look(), reporter);
        }
        std::thread::sleep(TICK);
    }
}

fn failed(name: &str, why: String, remedy: String, reporter: &Reporter<'_>) -> Report {
    let outcome = Outcome::Failed {
        step: "start".to_owned(),
        cause: Failure::new(FailureKind::Failed, why).remedy(remedy),
        not_undone: Vec::new(),
        lasting: Vec::new(),
    };
    reporter.finish(Report::new(name, outcome, Duration::ZERO))
}

fn refused(
    name: &str,
    request: &str,
    why: String,
    remedy: String,
    reporter: &Reporter<'_>,
) -> Report {
    // A finding is one line, and the agent may pass on a whole refusal.
    let why = why.lines().map(str::trim).collect::<Vec<_>>().join("; ");
    reporter.refuse(Refusal {
        request: request.to_owned(),
        resource: name.to_owned(),
        findings: vec![Finding::error(Code::AgentRefuses, name, why, remedy)],
    })
}

/// The reason for skipping an operation that the agent performs by itself.
pub(super) fn skip_reason(resource: &str) -> String {
    let shown = agent::shown(resource);
    let text = shown.as_ref().and_then(|shown| shown["text"].as_str());
    let text = text.map_or(String::new(), |text| format!(": {text}"));
    format!("left to failover-agent{text}")
}

/// Refuses a takeover on a standby while the agents are frozen.
pub(super) fn refuse_while_frozen(cluster: &Cluster, name: &str, agent: &Value) -> Option<Refusal> {
    let reason = agent["disarmed"]["reason"]
        .as_str()
        .filter(|_| agent["served_by"] != cluster.name)?;
    let evidence = format!("nothing is taken over, because the agents are disarmed: {reason}");
    let finding = Finding::error(
        Code::AgentRefuses,
        name,
        evidence,
        "`failover arm` ends that",
    );
    Some(Refusal {
        request: "takeover".to_owned(),
        resource: name.to_owned(),
        findings: vec![finding],
    })
}
