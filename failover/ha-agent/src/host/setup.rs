//! A store's configuration, and the state that earlier agents have left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ha_arbiter::etcd::Known;
use ha_arbiter::quorum::Counted;
use ha_arbiter::{Config, Members, Node};
use ha_core::model::records::ledger::Ledger;
use ha_failover::Resource;
use ha_failover::agent::FenceAuthority;
use serde::{Deserialize, Serialize};

/// The name of a store.
pub(crate) type Name = Arc<str>;

/// The nodes on which a container exhausted its restarts, and why.
pub(crate) type FailedNodes = BTreeMap<String, String>;

#[derive(Clone, Debug)]
pub(crate) struct StoreSetup {
    /// Has `automatic` set.
    pub(crate) resource: Arc<Resource>,
    pub(crate) digest: String,
    pub(crate) engine: EngineSetup,
    /// The store is mounted, and was claimed in this boot.
    pub(crate) claimed: bool,
    /// An operation other than a container's restart was interrupted.
    pub(crate) interrupted: bool,
    /// The agent must not bring DRBD up.
    pub(crate) handed_back: bool,
    pub(crate) flaps: FlapCounts,
    /// Why the configuration is unusable. The store is active, so it is supervised by the kernel's settings.
    pub(crate) fault: Option<String>,
}

#[derive(Clone, Debug)]
pub(crate) enum EngineSetup {
    Etcd(EtcdSetup),
    Quorum(QuorumSetup),
}

#[derive(Clone, Debug)]
pub(crate) struct EtcdSetup {
    /// Equal for stores with the same etcd, prefix and lease.
    pub(crate) session: usize,
    pub(crate) members: Members,
    pub(crate) me: Node,
    pub(crate) config: Arc<Config>,
    pub(crate) machine: Option<String>,
    /// The UUID of the store's file system, if this node knows it.
    pub(crate) store: Option<String>,
    /// The last renewal by an earlier process of this boot.
    pub(crate) renewed: Option<Duration>,
    pub(crate) known: Option<Known>,
    /// Identifies the deleted record for which manual mode was entered.
    pub(crate) manual_marker: Option<String>,
    /// Manual mode began without etcd, so its record must be deleted unread.
    pub(crate) abandoned: bool,
    pub(crate) fence: FenceSetup,
}

/// What the ledger and drbd.conf say about who answers `fence-peer`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FenceSetup {
    /// `drbd-helper` passes the status of drbd.conf's handler on.
    pub(crate) handler_decides: bool,
    /// That handler is `drbd-helper`.
    pub(crate) calls_helper: bool,
}

impl FenceSetup {
    pub(crate) fn new(resource: &Resource, ledger: &Ledger, calls_helper: bool) -> Self {
        FenceSetup {
            handler_decides: FenceAuthority::of(resource, ledger) == FenceAuthority::Handler,
            calls_helper,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct QuorumSetup {
    pub(crate) boot_id: String,
    /// DRBD's failure detection time according to drbd.conf.
    pub(crate) detection: Duration,
    /// drbd.conf asks for protocol C.
    pub(crate) synchronous: bool,
    /// The owner in the ledger.
    pub(crate) last_active: Option<String>,
    pub(crate) counted: Counted,
}

/// The stored counts of the flap guard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FlapCounts {
    /// Consecutive failed starts.
    pub(crate) failures: u32,
    /// The failovers to this node: a unique name, and the time.
    pub(crate) takeovers: Vec<(String, SystemTime)>,
    /// The nodes that were fenced and are to be switched on again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) fenced: BTreeSet<String>,
    /// When such nodes were switched on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) power_ons: Vec<SystemTime>,
    /// Set by releases up to 0.2.1, which then waited for `failover resume`.
    pub(crate) given_up: Option<String>,
}
