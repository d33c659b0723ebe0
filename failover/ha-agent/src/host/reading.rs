//! The observed state of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use ha_failover::disarmed::Disarmed;
use ha_failover::facts::Drbd;

use super::setup::Name;

#[derive(Clone, Debug, Default)]
pub(crate) struct Reading {
    /// The stores that are configured in the kernel.
    pub(crate) stores: BTreeMap<Name, StoreReading>,
    /// The peers that are connected for any resource, including those in manual mode.
    pub(crate) connected: BTreeSet<String>,
    /// The program that DRBD calls instead of `drbd-helper`.
    pub(crate) foreign_helper: Option<PathBuf>,
    /// `None` if the state directory did not respond in time.
    pub(crate) modes: Option<Modes>,
}

#[derive(Clone, Debug)]
pub(crate) struct StoreReading {
    pub(crate) drbd: Arc<Drbd>,
    /// Includes every event from before `drbd` was read.
    pub(crate) counts: EventCounts,
    /// As [`Facts::resync_unconfirmed`](ha_failover::Facts::resync_unconfirmed), and read after
    /// `drbd`. A hung state directory hides a part of it, but no store starts then.
    pub(crate) resync_unconfirmed: bool,
    /// `None` unless it was requested and could be read in time.
    pub(crate) local: Option<LocalState>,
}

/// What only DRBD's events show.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EventCounts {
    /// Lost connections, counted from 1. Missed events count as one.
    pub(crate) losses: u64,
    /// Connections that were made to nodes with a disk.
    pub(crate) meetings: u64,
    /// Grows whenever the local disk is behind, or is lost while DRBD can continue on a peer's.
    /// Missed events count as one.
    pub(crate) lapses: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LocalState {
    /// The ledger records this node as active in this boot. Equals `mounted` if it is unreadable.
    pub(crate) claimed: bool,
    pub(crate) mounted: bool,
    pub(crate) epoch: u64,
    /// The command of another process that holds the store's lock, unless it hangs.
    pub(crate) command: Option<String>,
}

/// The modes that operators set in the state directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Modes {
    pub(crate) maintenance: Option<String>,
    /// Applies to quorum stores only.
    pub(crate) disarmed: Option<Disarmed>,
}

/// The state according to DRBD's events, which keep arriving while a hung request blocks readings.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Announced {
    pub(crate) primary: bool,
    pub(crate) quorum: bool,
    /// All local disks are UpToDate or Consistent.
    pub(crate) disks_usable: bool,
    /// The number of connected peers whose disks are all UpToDate.
    pub(crate) current_peers: usize,
}
