//! `failover-agent status` for a terminal.

use std::collections::BTreeMap;

use ha_failover::disarmed::Disarmed;
use serde::Deserialize;
use serde_json::Value;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    resource: String,
    text: String,
    served_by: Option<String>,
    owner: Option<String>,
    epoch: Option<u64>,
    current: Vec<String>,
    lease_left_s: Option<u64>,
    ready: BTreeMap<String, bool>,
    watchdog: Option<String>,
    placement: Option<String>,
    differs: Vec<String>,
    engine: Option<String>,
    disarmed: Option<Disarmed>,
    held: Option<String>,
    unprotected: Option<String>,
    fencing_failed: Option<String>,
}

/// Formats the agent's list of resources. An answer that this version cannot read is shown as JSON.
#[must_use]
pub fn summary(resources: &Value) -> String {
    let Ok(all) = Vec::<Status>::deserialize(resources) else {
        return format!("{resources:#}");
    };
    if all.is_empty() {
        return "failover-agent manages no such resource".to_owned();
    }
    let text = all.into_iter().map(describe).collect::<Vec<_>>().join("\n");
    node_ops::shown_lines(&text).to_string()
}

fn describe(status: Status) -> String {
    let list = |names: Vec<String>| (!names.is_empty()).then(|| names.join(", "));
    let health = |(name, ready)| format!("{name} {}", if ready { "healthy" } else { "UNHEALTHY" });
    let owner = status.owner.zip(status.epoch);
    let rows = [
        ("active node", status.served_by.or(Some("none".into()))),
        (
            "owner",
            owner.map(|(owner, epoch)| format!("{owner}, epoch {epoch}")),
        ),
        ("up to date", list(status.current)),
        (
            "lease",
            status.lease_left_s.map(|left| format!("{left} s left")),
        ),
        (
            "containers",
            list(status.ready.into_iter().map(health).collect()),
        ),
        ("watchdog", status.watchdog),
        ("placement", status.placement),
        ("differs on", list(status.differs)),
        ("error", status.engine),
        ("mode", status.disarmed.as_ref().map(Disarmed::line)),
        ("blocked", status.held),
        ("unsafe", status.unprotected),
        ("fencing", status.fencing_failed),
    ];
    let mut text = format!("{}: {}", status.resource, status.text);
    text.extend(
        rows.into_iter()
            .filter_map(|(label, value)| Some(format!("\n  {label:12} {}", value?))),
    );
    text
}

#[cfg(test)]
mod tests {
    use super::super::task::Shown;
    use super::*;

    #[test]
    fn empty_rows_are_left_out() {
        let shown = Shown {
            resource: "r0".into(),
            text: "serves here".into(),
            served_by: Some("node1".into()),
            ready: [("db".into(), false)].into(),
            ..Shown::default()
        };
        assert_eq!(
            summary(&serde_json::json!([shown])),
            "r0: serves here\n  active node  node1\n  containers   db UNHEALTHY"
        );
    }
}
