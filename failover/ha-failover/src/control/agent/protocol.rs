//! The messages on the agent's socket, shared by both ends.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::resource_status::ResourceStatus;
use crate::control::disarmed::Mode;

/// A request to the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum AgentRequest {
    /// Reports the status of resources.
    Status {
        /// One resource; all if unset.
        #[serde(skip_serializing_if = "Option::is_none")]
        resource: Option<String>,
    },
    /// Records a disconnected peer as outdated, for DRBD's `fence-peer` handler.
    FencePeer {
        /// The resource.
        resource: String,
        /// The peer's replication address. DRBD may omit it if there is only one peer.
        peer: Option<IpAddr>,
    },
    /// Requests a switchover.
    Switch {
        /// The resource.
        resource: String,
        /// The target; any eligible node if unset.
        to: Option<String>,
    },
    /// Unblocks a failover to this node.
    Takeover {
        /// The resource.
        resource: String,
        /// An operator's attestation that the disconnected nodes are powered off.
        attest: Option<String>,
    },
    /// Unblocks automatic recovery.
    Resume {
        /// The resource.
        resource: String,
    },
    /// Pauses automatic failover of all resources that use etcd.
    Disarm {
        /// What remains possible meanwhile.
        mode: Mode,
        /// Who pauses it, and why.
        #[serde(default)]
        reason: String,
        /// The node on which the command was run.
        #[serde(default)]
        on: String,
    },
    /// Enables automatic failover again.
    Arm,
    /// Reads the placement again.
    Reload {
        /// The resource whose changes are applied; all if unset.
        resource: Option<String>,
    },
    /// Stops managing a resource without containers, until its next reload.
    Release {
        /// The resource.
        resource: String,
    },
}

/// The agent's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
#[non_exhaustive]
pub enum AgentResponse {
    /// The request was refused or failed.
    Error {
        /// The reason.
        error: String,
    },
    /// The response to [`AgentRequest::Status`].
    Status {
        /// The requested resources that the agent knows.
        resources: Vec<ResourceStatus>,
    },
    /// The response to [`AgentRequest::FencePeer`].
    FencePeer {
        /// The handler's [exit status](crate::exit::fence_peer).
        status: u8,
        /// The reason.
        why: String,
    },
    /// The response to [`AgentRequest::Switch`].
    Switch {
        /// Identifies the active node's reply in [`ResourceStatus::heard`].
        id: String,
    },
    /// Any other request succeeded.
    Done {},
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::super::resource_status::AgentState;
    use super::*;
    use serde_json::json;

    #[test]
    fn messages_keep_the_wire_form_of_0_2() {
        for wire in [
            json!({"ask": "status"}),
            json!({"ask": "status", "resource": "r0"}),
            json!({"ask": "fence-peer", "resource": "r0", "peer": "10.0.254.1"}),
            json!({"ask": "switch", "resource": "r0", "to": null}),
            json!({"ask": "takeover", "resource": "r0", "attest": "Ann: unplugged"}),
            json!({"ask": "resume", "resource": "r0"}),
            json!({"ask": "disarm", "mode": "freeze", "reason": "Ann: test", "on": "node1"}),
            json!({"ask": "arm"}),
        ] {
            assert_eq!(json!(AgentRequest::deserialize(&wire).unwrap()), wire);
        }
        AgentRequest::deserialize(json!({"ask": "switch", "resource": "r0"})).unwrap();
        AgentRequest::deserialize(json!({"ask": "status", "resource": null})).unwrap();
        for wire in [
            json!({"error": "refused"}),
            json!({"resources": []}),
            json!({"status": 4, "why": "outdated"}),
            json!({"id": "node1-5"}),
            json!({}),
        ] {
            assert_eq!(json!(AgentResponse::deserialize(&wire).unwrap()), wire);
        }
    }

    #[test]
    fn agent_state_from_a_newer_release_decodes_as_unknown() {
        let wire = json!({"resources": [{"state": "later", "new_field": 1}]});
        assert!(matches!(
            AgentResponse::deserialize(&wire).unwrap(),
            AgentResponse::Status { resources } if resources[0].state == AgentState::Unknown
        ));
    }
}
