//! What the agent reports about one resource.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::control::disarmed::{Disarmed, Mode};

/// The status of one resource, as seen by the agent of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ResourceStatus {
    /// The name of the resource.
    pub resource: String,
    /// What the agent is doing.
    pub state: AgentState,
    /// The state in words, with its cause. Programs should read `state` and `why`.
    pub text: String,
    /// The stable code of the reason for which the agent last waited.
    pub why: Option<String>,
    /// Whether the agent manages the resource. With etcd, this needs an ownership record.
    pub decides: bool,
    /// The active node, as far as this node knows.
    pub served_by: Option<String>,
    /// The recorded owner.
    pub owner: Option<String>,
    /// The ownership epoch.
    pub epoch: Option<u64>,
    /// The nodes that have every acknowledged write.
    pub current: Vec<String>,
    /// Why etcd is unavailable, or why the resource is misconfigured.
    pub engine: Option<String>,
    /// Set while automatic failover is paused.
    pub disarmed: Option<Disarmed>,
    /// The reply to the last switchover request.
    pub heard: Option<SwitchoverReply>,
    /// The nodes whose agents report that all containers are started.
    pub serving: Vec<String>,
    /// The nodes that use a different placement.
    pub differs: Vec<String>,
    /// `watchdog_device`, or `none: ` followed by `watchdog_error`.
    pub watchdog: Option<String>,
    /// The watchdog in use: path, driver and timeout.
    pub watchdog_device: Option<String>,
    /// Why no watchdog is usable. Both fields are unset until a watchdog is first needed.
    pub watchdog_error: Option<String>,
    /// Seconds for which this node may stay active without renewing its lease.
    pub lease_left_s: Option<u64>,
    /// Why automatic recovery has not succeeded yet.
    pub held: Option<String>,
    /// Why a peer that is still disconnected could not be fenced.
    pub fencing_failed: Option<String>,
    /// Whether each container passed its last health check.
    pub ready: BTreeMap<String, bool>,
    /// The digest of the placement that the agent was started with.
    pub placement: Option<String>,
    /// Which premise of a safe failover does not hold.
    pub unprotected: Option<String>,
    /// The number of failed starts since the agent was started.
    pub failed_starts: u64,
    /// The times of this agent's last start of the resource, after a failover or a switchover.
    pub last_failover: Option<FailoverTimes>,
    /// etcd has raised an alarm, is near its quota or lacks a member, or a certificate is about to expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub engine_warning: Option<String>,
    /// Whether the heartbeats of each peer arrive. A peer is missing until that is known, and while it is down.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub heartbeats: BTreeMap<String, bool>,
    /// Why this standby would not take over if the active node failed now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
    /// The client lease has ended, so the containers are off the network.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
}

/// Why a standby would not take over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Obstacle {
    /// The cause.
    pub why: String,
    /// What an operator can do about it.
    pub remedy: String,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.why, self.remedy)
    }
}

/// What the agent of a node is doing with a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum AgentState {
    /// The agent has just started.
    Initializing,
    /// The configuration does not allow automatic failover; `engine` says why.
    Misconfigured,
    /// The DRBD resource is down.
    Down,
    /// The DRBD resource is being brought up.
    Configuring,
    /// etcd has no ownership record yet, so automatic failover is not enabled.
    NoRecord,
    /// Manual mode, after `failover disarm ignore`.
    Manual,
    /// A `failover` command is working on the resource.
    Busy,
    /// This node is a diskless tiebreaker.
    Tiebreaker,
    /// A peer is active, and this node is ready for failover.
    Standby,
    /// This node cannot take over at present.
    StandbyNotReady,
    /// The agent waits for a lease, quorum or a peer; `why` has the code.
    Waiting,
    /// Automatic recovery pauses before its next attempt; `held` says why.
    Blocked,
    /// This node is being promoted, or is starting the containers.
    Starting,
    /// The resource is active on this node.
    Active,
    /// The resource is active, but restarts did not repair a container and no peer can take over.
    ActiveDegraded,
    /// A switchover from this node is in progress.
    SwitchingOver,
    /// This node is stepping down.
    Stopping,
    /// The agent cannot read the node's state, or is of a version that reports it differently.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The active node's reply to a switchover request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SwitchoverReply {
    /// The id of the request.
    pub id: String,
    /// The target node.
    pub to: Option<String>,
    /// The epoch at the time. An agent that restarts within it resumes the switchover.
    #[serde(default)]
    pub epoch: Option<u64>,
    /// Why the switchover was refused or aborted.
    pub why: Option<String>,
}

/// How long it took to make a resource active on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct FailoverTimes {
    /// Milliseconds since the last heartbeat of the failed node, or else since this node saw that none was active.
    pub downtime_ms: u64,
    /// The part of the downtime that the start operation took.
    pub start_ms: u64,
}

impl ResourceStatus {
    /// Creates the status of a resource that has not been examined yet.
    #[must_use]
    pub fn new(resource: &str) -> Self {
        ResourceStatus {
            resource: resource.to_owned(),
            state: AgentState::Initializing,
            text: "initializing".to_owned(),
            ..Self::default()
        }
    }

    /// Sets the state and its description.
    pub fn set_state(&mut self, state: AgentState, text: impl Into<String>) {
        (self.state, self.text) = (state, text.into());
    }

    /// Sets [`AgentState::Active`].
    pub fn set_active(&mut self) {
        self.set_state(AgentState::Active, "serves here");
    }

    /// Sets [`AgentState::Standby`].
    pub fn set_standby(&mut self, active_node: &str) {
        let text = format!("{active_node} serves, this node could take over");
        self.set_state(AgentState::Standby, text);
    }

    /// Sets the watchdog fields from the device in use, or from the reason why there is none.
    pub fn set_watchdog(&mut self, device: Option<Result<String, String>>) {
        self.watchdog = device
            .clone()
            .map(|device| device.unwrap_or_else(|reason| format!("none: {reason}")));
        self.watchdog_device = device.clone().and_then(Result::ok);
        self.watchdog_error = device.and_then(Result::err);
    }

    /// Describes the state for an operator.
    #[must_use]
    pub fn description(&self) -> &str {
        match self.state {
            AgentState::Active => "active on this node",
            AgentState::Standby => "standby, ready for failover",
            _ => &self.text,
        }
    }

    /// Whether changes must go through the agent: it manages the resource, or is frozen.
    #[must_use]
    pub fn in_control(&self) -> bool {
        self.decides
            || self
                .disarmed
                .as_ref()
                .is_some_and(|d| d.mode == Mode::Freeze)
    }

    /// Whether `node` owns the resource and has finished starting it.
    #[must_use]
    pub fn is_active_on(&self, node: &str) -> bool {
        let is_primary = self.served_by.as_deref() == Some(node);
        let here = is_primary && self.state == AgentState::Active;
        // Without etcd, `serving` is what the agents said before it failed.
        let is_recent = self.engine.is_none() || (is_primary && self.state == AgentState::Standby);
        let has_said = is_recent && self.serving.iter().any(|n| n == node);
        self.owner.as_deref() == Some(node) && (here || has_said)
    }

    pub(super) fn is_failing_over(&self) -> bool {
        let awaits_turn = matches!(
            self.why.as_deref(),
            Some("lease-held" | "grace" | "may-speak" | "refused")
        );
        self.state == AgentState::Starting
            || (self.state == AgentState::Waiting && awaits_turn && self.engine.is_none())
    }
}
