//! The interface to `failover-agent`, the daemon that performs automatic failover.
//!
//! The agent listens on a Unix socket that only root can open. Each connection carries one
//! [`AgentRequest`] and one [`AgentResponse`], each as a line of JSON. The daemon itself is the
//! crate `ha-agent`.
//!
//! ```no_run
//! use ha_failover::agent::{AgentState, Client};
//!
//! for status in Client::default().statuses(None)? {
//!     if !matches!(status.state, AgentState::Active | AgentState::Standby) {
//!         println!("{}: {}", status.resource, status.description());
//!     }
//! }
//! # Ok::<(), ha_failover::agent::ClientError>(())
//! ```

mod client;
mod commands;
mod fence_peer;
mod health;
mod promote;
mod protocol;
mod reconnect;
mod records;
mod refusal;
mod reload;
mod resource_status;

pub use client::{Client, ClientError, SOCKET, ask, shown, status};
pub use commands::{arm, disarm, resume};
pub use fence_peer::{FenceAuthority, FenceDecision, FencePeerHandler, foreign_helper};
pub use ha_core::model::automatic::{check_settings, is_helper_call};
pub use ha_node::state::arbiter::{by_hand, noted};
pub use health::{Health, blocked_heartbeat};
pub use promote::promote;
pub use protocol::{AgentRequest, AgentResponse};
pub use reconnect::reset_connection;
pub use records::{
    can_record, enter_manual_mode, enter_manual_mode as leave_to_people, record_owner,
};
pub(crate) use refusal::{frozen, in_charge};
pub(crate) use reload::reload_agent;
pub use reload::{reread_placement, stale_placement};
pub use resource_status::{AgentState, FailoverTimes, Obstacle, ResourceStatus, SwitchoverReply};

/// The reason in the operation journal for what the agent does while no node has failed.
pub const ROUTINE: &str = "failover-agent";
