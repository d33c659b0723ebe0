//! One node's entry in an overview.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::preflight::Report;
use ha_core::model::facts::{ContainerState, Disk, Link, Role};
use ha_core::remedy::Remedy;

/// One resource on one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct View {
    /// Why the node's state is unknown.
    pub unknown: Option<String>,
    /// The DRBD role.
    pub role: Option<String>,
    /// The DRBD disk state.
    pub disk: Option<String>,
    /// Whether the node is active.
    #[doc(alias = "active")]
    pub serves: bool,
    /// Whether an operation is starting or stopping the service there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_transition: bool,
    /// The numbers of running and of all containers.
    pub containers: Option<(usize, usize)>,
    /// Why the node cannot take over.
    pub cannot_serve: Option<String>,
    /// The commands that `cannot_serve` recommends, unless it is `explained`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedies: Vec<Remedy>,
    /// Whether `summary` or `degraded` already covers `cannot_serve`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub explained: bool,
    /// The age of this entry, in milliseconds.
    pub age_ms: u64,
    /// The preflight results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preflight: Option<Report>,
    /// Whether the node is a diskless tiebreaker.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tiebreaker: bool,
    /// The replication links, by peer.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub links: BTreeMap<String, Link>,
    /// The container states, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub container_states: BTreeMap<String, ContainerState>,
    /// The size and free space of the mounted store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<Space>,
    /// The containers that an operator has stopped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_stopped: Vec<String>,
    /// The last completed verify and scrub of the mounted store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<ha_core::model::records::checks::CheckSummary>,
    /// The scheduled backup jobs of the mounted store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<ha_core::model::records::backups::BackupJob>,
    /// The backup of each of its containers on each target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub container_backups: Vec<ha_core::model::records::backups::ContainerBackup>,
}

impl View {
    /// The node's part in the resource.
    #[must_use]
    pub fn state(&self) -> NodeState {
        match self {
            View {
                unknown: Some(_), ..
            } => NodeState::Unknown,
            View { serves: true, .. } => NodeState::Active,
            View {
                tiebreaker: true, ..
            } => NodeState::Tiebreaker,
            View {
                cannot_serve: Some(_),
                ..
            } => NodeState::NotReady,
            _ => NodeState::Standby,
        }
    }

    /// Whether the node is a standby that is ready to take over.
    #[must_use]
    #[doc(alias = "can_take_over")]
    pub fn could_serve(&self) -> bool {
        self.state() == NodeState::Standby
    }

    /// [`View::role`] as an enum. A role without a name is [`Role::Unknown`].
    #[must_use]
    pub fn drbd_role(&self) -> Option<Role> {
        Some(self.role.as_ref()?.parse().unwrap_or(Role::Unknown))
    }

    /// [`View::disk`] as an enum. A state without a name is [`Disk::Unknown`].
    #[must_use]
    pub fn disk_state(&self) -> Option<Disk> {
        Some(self.disk.as_ref()?.parse().unwrap_or(Disk::Unknown))
    }

    /// Why a node with a replica cannot take over, unless the overview states it elsewhere.
    pub(super) fn obstacle(&self) -> Option<&str> {
        self.cannot_serve
            .as_deref()
            .filter(|_| !self.explained && !self.tiebreaker)
    }
}

/// A node's part in a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// The node runs the containers.
    Active,
    /// The node is ready to take over.
    Standby,
    /// The node has a replica, but cannot take over.
    NotReady,
    /// The node has no replica, and only counts towards quorum.
    Tiebreaker,
    /// The node has not reported its status.
    Unknown,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Active => "active",
            Self::Standby => "standby",
            Self::NotReady => "not ready",
            Self::Tiebreaker => "tiebreaker",
            Self::Unknown => "unknown",
        })
    }
}

/// The capacity of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Space {
    /// The size of the file system, in bytes.
    pub size: u64,
    /// The free space, in bytes.
    pub free: u64,
}
