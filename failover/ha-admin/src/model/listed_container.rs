//! What an active node reports about one container.

use ha_core::model::records::backups::BackupState;
use ha_failover::facts::ContainerState;
use ha_node::node::ContainerUsage;
use serde::{Deserialize, Serialize};

/// One container of the placement, or another in its store.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ListedContainer {
    /// Its name.
    pub name: String,
    /// Its resource.
    pub resource: String,
    /// The active node of that resource.
    pub node: Option<String>,
    /// Its state; absent if that is unknown.
    pub state: Option<ContainerState>,
    /// Whether it is only in the store, like one that `restore` has replaced, so that no failover starts it.
    #[serde(default)]
    pub unplaced: bool,
    /// Whether an operator keeps it stopped.
    pub kept_stopped: bool,
    /// Whether it passes its health check; absent if it has none, or does not run.
    pub healthy: Option<bool>,
    /// What it uses.
    pub usage: ContainerUsage,
    /// The verdict on its backup, if backups are scheduled.
    pub backup: Option<BackupState>,
    /// The age of its newest backup, in seconds.
    pub backup_age_s: Option<u64>,
}
