//! What `failover-agent` or Pacemaker says of the resources that it decides about.

use std::path::Path;

use ha_failover::{Cluster, Resource, agent};
use serde_json::{Value, json};
use tools::exit;

/// What this node's agent knows, does and waits for, or what Pacemaker could not do; `None` where neither is to decide.
pub(crate) fn says(resource: &Resource, here: &str) -> Option<Value> {
    if resource.automatic.is_none() {
        return Some(match ha_pacemaker::failures(&resource.name)? {
            Ok(failed) => json!({"pacemaker": {"failed": failed}}),
            Err(why) => json!({"pacemaker": {"failed": [why.to_string()]}}),
        });
    }
    if !resource.needs_agent(here) {
        return None;
    }
    Some(agent::shown(&resource.name).unwrap_or_else(|| json!({"runs": false})))
}

/// The same in a line.
pub(crate) fn line(resource: &str, told: &Value) -> String {
    if told["runs"] == false {
        return format!(
            "  failover-agent does not run here: this node does not take {resource} over by itself"
        );
    }
    if let Some(failed) = told["pacemaker"]["failed"].as_array() {
        let failed = failed.iter().filter_map(Value::as_str);
        let first = format!("  Pacemaker decides which node serves {resource}");
        return [first]
            .into_iter()
            .chain(failed.map(|f| format!("  {f}")))
            .collect::<Vec<_>>()
            .join("\n");
    }
    let text = |key: &str| told[key].as_str().unwrap_or_default();
    let etcd = match text("engine") {
        "" => String::new(),
        why => format!("; {why}"),
    };
    let mut line = format!("  failover-agent, {resource}: {}{etcd}", text("text"));
    let disarmed = &told["disarmed"];
    if let (Some(mode), Some(since)) = (disarmed["mode"].as_str(), disarmed["since"].as_str()) {
        let (reason, on) = (&disarmed["reason"], &disarmed["on"]);
        let (reason, on) = (
            reason.as_str().unwrap_or_default(),
            on.as_str().unwrap_or_default(),
        );
        line.push_str(&format!(
            "\n  DISARMED ({mode}) since {since}, on {on}: {reason}; `failover arm` ends that"
        ));
    }
    if let Some(differs) = told["differs"].as_array().filter(|all| !all.is_empty()) {
        let nodes: Vec<_> = differs.iter().filter_map(Value::as_str).collect();
        line.push_str(&format!(
            "\n  another placement is used on {}",
            nodes.join(", ")
        ));
    }
    line
}

/// For packages: whether `failover-agent` may go from this node. Its record in etcd would go on to say who may serve.
pub(crate) fn may_be_removed(placement: &Path) -> u8 {
    let Ok(cluster) = Cluster::load_to_stop(placement, None) else {
        return exit::DONE;
    };
    let placement = cluster.placement();
    let noted = |name: &str| agent::noted(&placement.local.state_dir, name).exists();
    let decides = |r: &&Resource| r.automatic.is_some() && noted(&r.name);
    let Some(first) = placement.resources.iter().find(decides) else {
        return exit::DONE;
    };
    tools::complain(&format!(
        "failover-agent decides which node serves {0}. Before it is removed, let people decide: run `failover disarm freeze --reason TEXT`, stop it on all nodes, then run `failover-agent forget {0}` on each.",
        first.name
    ));
    exit::REFUSED
}
