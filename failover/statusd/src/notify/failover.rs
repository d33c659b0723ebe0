//! The two messages of a failover: when it begins, and when the service answers again.

use std::time::Duration;

use ha_core::human;
use ha_failover::agent;
use ha_failover::watch::{Operation, Store};

use super::detect::last_move;

/// How long the agent may wait for a lease, or a container take to stop or start, before the store's state is reported after all.
const LONGEST_WAIT: Duration = Duration::from_secs(120);

pub(super) fn is_failover(operation: &Operation) -> bool {
    operation.request == "takeover"
}

/// Whether a node is starting or stopping the service, and the state has not lasted too long for that.
pub(super) fn is_in_transition(store: &Store, lasted: Duration) -> bool {
    lasted < LONGEST_WAIT && store.overview.nodes.values().any(|node| node.in_transition)
}

/// Whether a failover to this node explains the state, which has lasted for so long.
pub(super) fn is_under_way(store: &Store, lasted: Duration) -> bool {
    let is_running =
        last_move(store).is_some_and(|last| is_failover(last) && last.outcome.is_none());
    let is_due = store.agent.as_ref().is_some_and(|agent| agent.failing_over);
    (is_running && store.working.is_some()) || (is_due && lasted < LONGEST_WAIT)
}

fn from(node: Option<&str>) -> String {
    node.map_or_else(String::new, |node| format!(" from {node}"))
}

pub(super) fn begun(store: &Store, former: Option<&str>, me: &str) -> String {
    let former = from(former.filter(|node| *node != me));
    format!(
        "{}: failover{former} to {me} has started",
        store.overview.resource
    )
}

/// The agent also counts its wait for the lease and for fencing.
pub(super) fn downtime_ms(store: &Store, operation: &Operation) -> Option<u64> {
    let is_automatic = operation
        .reason
        .as_ref()
        .is_some_and(|reason| reason.starts_with(agent::ROUTINE));
    let agent = store.agent.as_ref().filter(|_| is_automatic);
    agent
        .and_then(|agent| agent.downtime_ms)
        .or(operation.gap_ms)
}

pub(super) fn ended(
    store: &Store,
    operation: &Operation,
    former: Option<&str>,
    me: &str,
) -> String {
    let (name, former) = (
        &store.overview.resource,
        from(former.filter(|node| *node != me)),
    );
    let result = match (operation.outcome.as_deref(), downtime_ms(store, operation)) {
        (Some("done"), Some(ms)) => {
            format!(
                "and answers again after {} of downtime, plus any time until the failure was noticed and acted on",
                human::millis(ms)
            )
        }
        (Some("done"), None) => "and answers again".to_owned(),
        _ => "but not every container has started".to_owned(),
    };
    format!("{name} has failed over{former} to {me}, {result}.")
}
