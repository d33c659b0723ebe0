//! Classifies a store's state, and finds its incidents.

use ha_failover::exit;
use ha_failover::status::{VerdictKind, View};
use ha_failover::watch::{Operation, Store};

use super::notification::{Event, Severity};

/// The part of a store's status whose changes are reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct State {
    pub(super) event: Event,
    pub(super) severity: Severity,
    pub(super) active: Option<String>,
}

impl State {
    pub(super) fn of(store: &Store) -> Self {
        let of = &store.overview;
        let standby = of.nodes.values().any(View::could_serve);
        let drbd = store.facts.as_ref().and_then(|facts| facts.drbd.as_ref());
        let suspended = drbd.is_some_and(|drbd| drbd.suspended.is_some())
            || store.agent.as_ref().is_some_and(|agent| agent.isolated);
        let (event, severity) = match of.exit {
            exit::SPLIT_BRAIN => (Event::SplitBrain, Severity::Critical),
            exit::NOBODY_SERVES => (Event::NoActiveNode, Severity::Critical),
            _ if suspended || of.writes_are_held() => (Event::IoSuspended, Severity::Critical),
            exit::CANNOT_TELL => (Event::StateUnknown, Severity::Critical),
            _ if !standby && of.kind() == VerdictKind::Active => {
                (Event::NoStandby, Severity::Warning)
            }
            exit::DEGRADED => (Event::Degraded, Severity::Warning),
            _ => (Event::Healthy, Severity::Info),
        };

        State {
            event,
            severity,
            active: of.active_node().map(str::to_owned),
        }
    }
}

/// An occurrence that is reported once, in addition to the resulting state.
pub(super) struct Incident<'a> {
    pub(super) event: Event,
    pub(super) severity: Severity,
    pub(super) summary: String,
    pub(super) operation: Option<&'a Operation>,
}

impl<'a> Incident<'a> {
    pub(super) fn all(store: &'a Store) -> Vec<Self> {
        let mut all = Vec::new();
        let mut add = |event, severity, text: &str, operation| {
            let summary = format!("{}: {text}", store.overview.resource);
            all.push(Incident {
                event,
                severity,
                summary,
                operation,
            });
        };
        let drbd = store.facts.as_ref().and_then(|facts| facts.drbd.as_ref());
        if drbd
            .and_then(|d| d.quorum.as_ref())
            .is_some_and(|q| !q.held)
        {
            add(
                Event::QuorumLost,
                Severity::Warning,
                "this node has no quorum",
                None,
            );
        }
        if let Some(agent) = &store.agent {
            for (event, severity, why) in [
                (Event::RecoveryBlocked, Severity::Warning, &agent.held),
                (
                    Event::FencingFailed,
                    Severity::Critical,
                    &agent.fencing_failed,
                ),
            ] {
                why.iter().for_each(|why| add(event, severity, why, None));
            }
        }
        let open = store.facts.as_ref().and_then(|facts| facts.open.as_ref());
        let interrupted = open.filter(|_| store.working.is_none());
        for last in operations(store) {
            let unknown = interrupted.filter(|open| open.began == last.began);
            let outcome = last.outcome.as_deref().or(unknown.map(|_| "unknown"));
            if last.request == "takeover" {
                add(
                    Event::TakeoverBegun,
                    Severity::Warning,
                    "failover has started",
                    Some(last),
                );
            }
            // A restart is usually over before the degraded state would be reported.
            if last.request == "restart" && outcome == Some("done") && last.reason.is_some() {
                add(
                    Event::Restarted,
                    Severity::Warning,
                    "a container was restarted",
                    Some(last),
                );
            }
            // The agent repeats its `up`, and the state shows it if that does not succeed.
            let is_repeated =
                last.request == "up" && last.reason.as_deref() == Some("failover-agent");
            if let Some(outcome) = outcome.filter(|outcome| *outcome != "done" && !is_repeated) {
                let text = format!(
                    "`{}` did not complete ({outcome}). {}",
                    last.request,
                    last.trouble.join(". ")
                );
                add(
                    Event::OperationFailed,
                    Severity::Warning,
                    text.trim_end(),
                    Some(last),
                );
            }
        }
        all
    }

    pub(super) fn key(&self) -> IncidentKey {
        (self.event, self.operation.map(|of| of.began.clone()))
    }
}

pub(super) type IncidentKey = (Event, Option<String>);

fn operations(store: &Store) -> &[Operation] {
    store.figures.as_ref().map_or(&[], |of| &of.operations.last)
}

pub(super) fn last_move(store: &Store) -> Option<&Operation> {
    let moves = ["takeover", "handover", "release", "start", "stop"];
    let mut all = operations(store).iter();
    all.rfind(|of| moves.contains(&of.request.as_str()))
}
