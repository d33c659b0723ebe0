//! What one node knows about the items of the production checklist.

use std::collections::{BTreeMap, BTreeSet};

use ha_failover::agent::ResourceStatus;
use ha_failover::status::Overview;
use ha_failover::{Finding, LastDrill};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Examination {
    /// Its wall clock, in seconds since 1970.
    pub(crate) now: i64,
    /// What `failover status` shows there.
    pub(crate) overviews: Vec<Overview>,
    /// Settings of drbd.conf that can lose writes, or admit strangers.
    pub(crate) replication: Vec<Finding>,
    /// Other programs that would start a store.
    pub(crate) conflicts: Vec<Finding>,
    /// Whether `doctor` has found no error, if it was run.
    pub(crate) doctor: Option<bool>,
    /// The enabled and the active ones of the project's units; `None` without systemd.
    pub(crate) units: Option<Units>,
    pub(crate) receivers: usize,
    /// For each file of backup settings, whether its target is another host.
    pub(crate) backups: BTreeMap<String, bool>,
    /// For those whose target could not be examined, the reason.
    pub(crate) unseen_targets: BTreeMap<String, String>,
    pub(crate) drills: BTreeMap<String, LastDrill>,
    pub(crate) agent: Vec<ResourceStatus>,
    pub(crate) has_watchdog: bool,
    /// The containers without an ID map in the stores that are active there, each as `RESOURCE/NAME`.
    #[serde(default)]
    pub(crate) privileged: Vec<String>,
    /// A digest of /etc/machine-id.
    pub(crate) machine: Option<u64>,
    /// By the name of the item.
    pub(crate) ticks: BTreeMap<String, Tick>,
}

/// A person's statement that an item holds. This is a stored format.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Tick {
    pub(crate) by: String,
    /// As RFC 3339.
    pub(crate) at: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Units {
    pub(crate) enabled: BTreeSet<String>,
    pub(crate) active: BTreeSet<String>,
}
