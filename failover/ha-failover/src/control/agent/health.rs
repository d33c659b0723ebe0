//! Whether the agent of a node could perform a failover.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::client::{Client, STATUS_TIMEOUT};
use super::resource_status::{AgentState, ResourceStatus};
use crate::control::cluster::Cluster;
use ha_core::placement::{Resource, Watchdog};
use ha_core::remedy::{Advice, Subcommand as Run, advice};
use ha_node::state::arbiter::by_hand;

/// Whether the agent of a node can fail a resource over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Health {
    /// The agent responds and knows the resource. If not, all other fields are unset.
    pub runs: bool,
    /// Why etcd is unavailable.
    pub engine: Option<String>,
    /// The operator's reason for pausing automatic failover.
    pub disarmed: Option<String>,
    /// What the agent waits for while etcd is reachable but has no ownership record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_record: Option<String>,
    /// The record in etcd does not list this standby as up to date.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub outdated: bool,
    /// Why this standby would not take over if the active node failed now, with the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// The node is in manual mode, so an operator can take over without the agent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub manual: bool,
    /// Whether a watchdog is usable; unset until one is first needed.
    pub watchdog: Option<bool>,
    /// The node does not become active without a watchdog.
    pub needs_watchdog: bool,
    /// Seconds left of the etcd lease, on the active node.
    pub lease_left_s: Option<u64>,
    /// Why automatic recovery has not succeeded yet.
    pub held: Option<String>,
    /// Why a failed peer could not be fenced, until it reconnects.
    pub fencing_failed: Option<String>,
    /// Whether each container passed its last health check, on the active node.
    pub ready: BTreeMap<String, bool>,
    /// The digest of the placement that the agent was started with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<String>,
    /// Which premise of a safe automatic failover does not hold, and the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unprotected: Option<String>,
    /// etcd has raised an alarm, or is near its quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub engine_warning: Option<String>,
    /// The peers whose agents run, and whose heartbeats do not arrive.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unheard: Vec<String>,
    /// The agent of a disconnected peer says through etcd that the resource is active there.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub served_elsewhere: bool,
    /// The client lease has ended, so the containers are off the network.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
    /// No node is active, and this one is starting the resource or waits for its turn to do so.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub failing_over: bool,
    /// The downtime before the agent's last start on this node, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub downtime_ms: Option<u64>,
}

/// Says that the heartbeats of `peer` do not reach `node`, with the remedy.
#[must_use]
pub fn blocked_heartbeat(peer: &str, node: &str) -> String {
    format!(
        "no heartbeat of {peer} reaches {node}, which delays a failover; open the UDP port of `heartbeat` between \
         their replication addresses, and give drbd.conf a `shared-secret`"
    )
}

impl Health {
    /// Queries the local agent once for all resources that [need it](Resource::needs_agent).
    /// Waits up to 2 s.
    #[must_use]
    pub fn ask(cluster: &Cluster) -> BTreeMap<String, Health> {
        cluster.machine.agents(cluster)
    }

    pub(crate) fn ask_on_host(cluster: &Cluster) -> BTreeMap<String, Health> {
        let client = Client::default().with_timeout(STATUS_TIMEOUT);
        let statuses = LazyCell::new(|| client.statuses(None).unwrap_or_default());
        let resources = cluster.placement().resources.iter();
        resources
            .filter(|r| r.needs_agent(cluster.name()))
            .map(|r| {
                let mut health = Health::from_statuses(r, &statuses);
                health.manual |=
                    !health.runs && by_hand(&cluster.placement().local.state_dir, &r.name).exists();
                (r.name.clone(), health)
            })
            .collect()
    }

    /// `auto`, `held` or `disarmed`.
    #[must_use]
    pub fn mode(&self) -> &'static str {
        match (&self.disarmed, &self.held) {
            (Some(_), _) => "disarmed",
            (None, Some(_)) => "held",
            (None, None) => "auto",
        }
    }

    /// Describes each problem that prevents an automatic failover to `node`.
    #[must_use]
    #[doc(alias = "problems")]
    pub fn troubles(&self, node: &str) -> Vec<String> {
        let troubles = self.troubles_of("RESOURCE", node, false).into_iter();
        let risks = self.risks("RESOURCE", node, false);
        troubles.chain(risks).map(|it| it.text).collect()
    }

    /// Describes what needs attention on `node`, although it could take over today.
    pub(crate) fn risks(&self, resource: &str, node: &str, active: bool) -> Vec<Advice> {
        let mut all = Vec::new();
        if self.manual {
            all = self.reasons_not_to_act(resource, node, active);
        }
        let unprotected = self.unprotected.iter();
        let unprotected = unprotected.map(|why| format!("failover-agent on {node}: {why}"));
        let blocked = self.unheard.iter();
        let blocked = blocked.map(|peer| blocked_heartbeat(peer, node));
        let of_devices = self.fencing_failed.iter().chain(&self.engine_warning);
        let risks = unprotected.chain(of_devices.cloned()).chain(blocked);
        all.extend(risks.map(Advice::from));
        all
    }

    /// Describes what keeps a standby from taking over, or an `active` node from recovering. In
    /// manual mode the agent has no say in that.
    pub(crate) fn troubles_of(&self, resource: &str, node: &str, active: bool) -> Vec<Advice> {
        if self.manual {
            return Vec::new();
        }
        self.reasons_not_to_act(resource, node, active)
    }

    fn reasons_not_to_act(&self, resource: &str, node: &str, active: bool) -> Vec<Advice> {
        let mut all = Vec::new();
        let lacks = if active {
            "no automatic recovery on"
        } else {
            "no automatic failover to"
        };
        if self.isolated && active {
            all.push(format!("NO SERVICE: the containers on {node} are off the network until its peer or etcd answers").into());
        }
        if !self.runs {
            all.push(
                format!(
                    "{lacks} {node}: failover-agent is not responding. \
                 Run `systemctl status failover-agent` there"
                )
                .into(),
            );
        }
        if let Some(why) = self.engine.as_ref().or(self.no_record.as_ref()) {
            all.push(format!("{lacks} {node}: {why}").into());
        }
        if let Some(why) = &self.obstacle {
            all.push(format!("{lacks} {node}: {why}").into());
        }
        if let Some(reason) = &self.disarmed {
            all.push(advice!(
                "automatic failover is disarmed: {reason}. Run {} to enable it",
                Run::Arm.alone().on(node)
            ));
        }
        if let Some(why) = &self.held {
            all.push(advice!(
                "automatic recovery is delayed on {node}: {why}. Run {} there to retry now",
                Run::Resume.of(resource).on(node)
            ));
        }
        if self.needs_watchdog && self.watchdog == Some(false) {
            all.push(
                format!(
                    "{node} has no watchdog, but the placement requires one. \
                 Run `failover-agent status` there for the cause"
                )
                .into(),
            );
        }
        all
    }

    /// The health according to an undecoded response.
    #[cfg(any(test, feature = "unstable-fuzz"))]
    pub(crate) fn of(resource: &Resource, response: &serde_json::Value) -> Self {
        use super::protocol::AgentResponse;
        match AgentResponse::deserialize(response) {
            Ok(AgentResponse::Status { resources }) => Health::from_statuses(resource, &resources),
            _ => Health::default(),
        }
    }

    fn from_statuses(resource: &Resource, statuses: &[ResourceStatus]) -> Self {
        let Some(status) = statuses
            .iter()
            .find(|s| s.resource == resource.name)
            .cloned()
        else {
            return Health::default();
        };
        let automatic = resource.automatic.as_ref();
        let no_record = !status.decides && status.disarmed.is_none() && status.engine.is_none();
        let has_watchdog = status.watchdog_device.is_some();
        let unheard = status.heartbeats.iter().filter(|(_, arrive)| !**arrive);
        Health {
            runs: true,
            outdated: status.why.as_deref() == Some("not-current"),
            manual: status.state == AgentState::Manual,
            obstacle: status.obstacle.as_ref().map(ToString::to_string),
            unheard: unheard.map(|(peer, _)| peer.clone()).collect(),
            served_elsewhere: status.served_by.is_none()
                && status.why.as_deref() == Some("not-current")
                && (status.owner.as_ref()).is_some_and(|owner| status.is_active_on(owner)),
            isolated: status.isolated,
            failing_over: status.is_failing_over(),
            downtime_ms: status.last_failover.map(|times| times.downtime_ms),
            engine_warning: status.engine_warning.clone(),
            no_record: no_record.then(|| status.description().to_owned()),
            placement: status.placement,
            unprotected: status.unprotected,
            lease_left_s: status.lease_left_s,
            held: status.held,
            fencing_failed: status.fencing_failed,
            ready: status.ready,
            engine: status.engine,
            disarmed: status.disarmed.map(|disarmed| disarmed.reason),
            watchdog: (has_watchdog || status.watchdog_error.is_some()).then_some(has_watchdog),
            needs_watchdog: automatic.is_some_and(|a| a.watchdog == Watchdog::Required),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::control::disarmed::{Disarmed, Mode};
    use serde_json::{Value, json};

    #[test]
    fn health_reports_the_watchdog_engine_and_disarm_state_of_the_agent() {
        const PLACEMENT: &str = r#"
version = 2
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
node = [
    { name = "node1", address = "10.0.254.1" },
    { name = "node2", address = "10.0.254.2" },
    { name = "node3", address = "10.0.254.3", kind = "diskless" },
]
automatic = { engine = "quorum", watchdog = "required" }
"#;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("placement.toml");
        std::fs::write(&file, PLACEMENT).unwrap();
        let on = |node| Cluster::load(&file).unwrap().with_node_name(node);
        assert!(!Health::ask(&on("node3"))["r0"].runs, "its vote needs one");
        let cluster = on("node1");
        assert!(Health::ask(&cluster).contains_key("r0"));
        let resource = &cluster.placement().resources[0];
        let with = |field: &str, value: Value, problems: usize| {
            let mut status = json!({"resource": "r0", "decides": true, "text": "waiting"});
            status[field] = value;
            let response = json!({"resources": [{"resource": "r1", "engine": "other"}, status]});
            let health = Health::of(resource, &response);
            assert_eq!(health.troubles("node1").len(), problems, "{health:?}");
            health
        };
        assert_eq!(
            Health::of(resource, &Value::Null).troubles("node1").len(),
            1
        );
        assert_eq!(
            with("decides", json!(false), 1).no_record.unwrap(),
            "waiting"
        );
        assert_eq!(
            with("watchdog_error", json!("busy"), 1).watchdog,
            Some(false)
        );
        assert_eq!(
            with("watchdog_device", json!("/dev/watchdog"), 0).watchdog,
            Some(true)
        );
        assert_eq!(with("watchdog_device", Value::Null, 0).watchdog, None);
        assert_eq!(
            with("engine", json!("timeout"), 1).engine.unwrap(),
            "timeout"
        );
        let disarmed = json!(Disarmed::new(Mode::Freeze, "Ann: a new switch", "node1"));
        assert_eq!(
            with("disarmed", disarmed, 1).disarmed.unwrap(),
            "Ann: a new switch"
        );
    }
}
