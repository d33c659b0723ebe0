//! An operation to plan and run on one node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::base::error::Result;
use crate::model::evidence::{Attestation, FenceEvidence, Fencer, Power};

/// An operation to plan and run on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", tag = "request")]
#[non_exhaustive]
pub enum Request {
    /// Load the module, create metadata on blank disks, configure as Secondary.
    #[doc(alias = "failover prepare")]
    Prepare,
    /// Configure as Secondary: apply the activity log if needed, attach, connect. Never promotes.
    #[doc(alias = "failover up")]
    Up,
    /// Like [`Request::Up`], with more time for a peer that is booting too.
    Boot,
    /// Remove the resource from the kernel.
    #[doc(alias = "failover down")]
    Down,
    /// Before the first initialization: create one partition on each disk, for the volumes that use
    /// a partition in drbd.conf.
    #[doc(alias = "failover partition")]
    #[non_exhaustive]
    Partition {
        /// Allows the contents of the disks to be destroyed: who decided it, and why.
        erase: Option<Attestation>,
    },
    /// Before another first initialization: remove DRBD's metadata from this node's disks, and
    /// delete this node's records about the store.
    #[doc(alias = "failover wipe-metadata")]
    #[non_exhaustive]
    WipeMetadata {
        /// Allows this node's replica of an existing store to be destroyed: who decided it, and
        /// why.
        erase: Option<Attestation>,
    },
    /// This node's part of using larger disks: partition, DRBD's device, file system.
    #[doc(alias = "failover grow")]
    #[non_exhaustive]
    Grow {
        /// The space that the peer's disk offers for the store's volume, according to its facts, in
        /// bytes.
        peer_offers: Option<u64>,
        /// Wait until the peer has the new part too.
        wait_sync: bool,
    },
    /// Adopt a running resource on this node, without downtime.
    #[doc(alias = "failover adopt")]
    Adopt,
    /// Hand the resource back to other tools on this node, without downtime.
    #[doc(alias = "failover hand-back")]
    HandBack,
    /// The first initialization, once: this node's empty disk becomes the source of the data, with
    /// a new file system.
    #[doc(alias = "failover initialize")]
    #[non_exhaustive]
    Initialize {
        /// Wait until the peer has a complete replica.
        wait_sync: bool,
        /// The caller has zeroed the backing devices of all nodes, so there is no initial sync.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        zeroed: bool,
        /// The size of a Btrfs metadata node in bytes, instead of the default of `mkfs.btrfs`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node_size: Option<u32>,
    },
    /// Activate the resource on its owner: promote if needed, mount, start the containers.
    Start,
    /// Stop the containers, unmount and demote.
    Stop,
    /// Like [`Request::Stop`], when the kernel suspends the writes because the peer failed: the
    /// containers are killed, and those writes fail. Afterwards the resource is not in the kernel.
    #[non_exhaustive]
    StopFailingWrites {
        /// Who accepts it, and why.
        accept: Attestation,
    },
    /// The active node's half of a switchover: stop and wait for the target. Rolls back if the
    /// target does not take over.
    #[doc(alias = "failover release")]
    #[non_exhaustive]
    Release {
        /// The target node; by default the one that is waiting.
        #[serde(default)]
        to: Option<String>,
        /// The digest of the peer's placement, to compare before anything stops.
        peer_placement: Option<String>,
        /// Whether the peer waits to take over, as just determined.
        #[serde(default)]
        peer_armed: Armed,
    },
    /// The target's half of a switchover: wait until the peer releases, then become active.
    #[doc(alias = "failover handover")]
    #[non_exhaustive]
    Handover {
        /// The digest of the peer's placement, to compare before anything stops.
        peer_placement: Option<String>,
        /// The power states of unreachable nodes that are not part of the switchover.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        power: BTreeMap<String, Power>,
        /// It rolls back a switchover whose target has failed, so maintenance does not prevent it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        rolls_back: bool,
    },
    /// Fail over to this node, after the unreachable peers are confirmed off.
    Takeover(Takeover),
    /// Replace this node's replica by the peer's, if the two differ although both count as
    /// UpToDate.
    #[doc(alias = "failover resync")]
    #[non_exhaustive]
    Resync {
        /// Accepts the loss of this node's replica: who decided it, and why.
        accept: Attestation,
    },
    /// Apply a changed placement file while this node is active.
    #[doc(alias = "failover reload")]
    Reload,
    /// Restart one container.
    #[doc(alias = "failover restart")]
    #[non_exhaustive]
    Restart {
        /// The container.
        container: String,
        /// Start the container only if it has exited, and skip its health check.
        #[serde(default)]
        if_ended: bool,
        /// Further containers that the same plan restarts.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        together_with: Vec<String>,
    },
    /// After a split brain: this node's part of the resolution.
    #[doc(alias = "failover resolve-split-brain")]
    #[non_exhaustive]
    ResolveSplitBrain {
        /// The node whose changes since the split are discarded.
        victim: String,
        /// On the victim: a directory of this node, outside the store, to save the data that it
        /// would lose.
        keep: Option<PathBuf>,
        /// Accepts the loss of this node's changes: who decided it, and why.
        accept: Attestation,
    },
    /// Take a snapshot of a container.
    #[doc(alias = "failover snapshot")]
    #[non_exhaustive]
    Snapshot {
        /// The container.
        container: String,
        /// The snapshot's name.
        name: String,
    },
    /// Create a new container from a snapshot.
    #[doc(alias = "failover restore-snapshot")]
    #[non_exhaustive]
    RestoreSnapshot {
        /// The container that the snapshot was taken of.
        container: String,
        /// The snapshot's name.
        name: String,
        /// The new container's name.
        into: String,
    },
    /// Delete a snapshot.
    #[doc(alias = "failover delete-snapshot")]
    #[non_exhaustive]
    DeleteSnapshot {
        /// The container that the snapshot was taken of.
        container: String,
        /// The snapshot's name.
        name: String,
    },
    /// Stop one container, and keep it stopped on whichever node is active.
    #[doc(alias = "failover stop-container")]
    #[non_exhaustive]
    StopContainer {
        /// The container.
        container: String,
    },
    /// Start one container, and end a [`Request::StopContainer`].
    #[doc(alias = "failover start-container")]
    #[non_exhaustive]
    StartContainer {
        /// The container.
        container: String,
    },
    /// Replace a container's root file system and configuration with a snapshot's.
    #[doc(alias = "failover rollback")]
    #[non_exhaustive]
    Rollback {
        /// The container.
        container: String,
        /// The snapshot's name.
        name: String,
        /// The name of the snapshot that keeps the replaced state. A number is appended if it is taken.
        keep_as: String,
    },
    /// Delete a stopped container that is not in the placement, with its snapshots.
    #[non_exhaustive]
    RemoveContainer {
        /// The container.
        container: String,
        /// Accepts the loss of its data: who decided it, and why.
        erase: Attestation,
    },
}

/// Whether the target of a switchover is waiting in a handover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", tag = "armed", content = "text")]
#[non_exhaustive]
pub enum Armed {
    /// The target confirmed that it is waiting.
    Yes,
    /// The target is not waiting or is unreachable, with details.
    No(String),
    /// The target has not been queried.
    #[default]
    NotAsked,
    /// Release without checking the target.
    Alone,
}

/// Options for a failover. Start from `default()` and use the `with_*` methods. The fields marked
/// internal are set by this crate and by `ha-agent`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Takeover {
    /// An attestation that the unreachable nodes are off, used instead of fencing.
    pub attest: Option<Attestation>,
    /// Accepts the loss of acknowledged writes, because the local data may be outdated.
    pub declare_data_current: Option<Attestation>,
    /// Accept that the kernel's own fencing policy is not satisfied.
    pub promote_unfenced: Option<Attestation>,
    /// Internal: the peers' power states, read before planning.
    pub power: BTreeMap<String, Power>,
    /// Internal: the description of a custom fencer.
    pub fencer: Option<String>,
    /// Internal: the nodes that were disconnected when fencing began. A reconnect invalidates the
    /// evidence.
    pub were_apart: BTreeSet<String>,
    /// Internal: the arbiter and epoch that made this node the owner. Skips fencing; refused unless
    /// the node is already Primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub granted: Option<String>,
    /// Internal: use DRBD 9's quorum instead of fencing evidence.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub by_quorum: bool,
    /// Set by the agent when no node has failed. Metrics then count a start, not a failover.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub routine: bool,
    /// The agent's start is the second half of a switchover that an operator has requested.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub requested: bool,
    /// Set by the agent: the peer that it has last seen active.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

/// What an operator would call the agent's start when no node has failed.
pub(crate) fn routine_title(from_a_peer: bool) -> &'static str {
    if from_a_peer { "switchover" } else { "start" }
}

impl Takeover {
    /// Uses an operator's attestation that the unreachable nodes are off, instead of fencing them.
    #[must_use]
    pub fn with_attestation(mut self, attestation: Attestation) -> Self {
        self.attest = Some(attestation);
        self
    }

    /// Declares the local data current, and accepts that acknowledged writes may be lost.
    #[must_use]
    pub fn with_data_declared_current(mut self, accepted: Attestation) -> Self {
        self.declare_data_current = Some(accepted);
        self
    }

    /// Promotes even if DRBD's own fencing policy is not satisfied.
    #[must_use]
    pub fn with_unfenced_promotion(mut self, accepted: Attestation) -> Self {
        self.promote_unfenced = Some(accepted);
        self
    }

    /// Uses the caller's own fencer to obtain the evidence, and asks it now for the power state of
    /// `node`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Fence`](crate::ErrorKind::Fence) when the fencer cannot be asked.
    pub fn by(mut self, fencer: &mut dyn Fencer, node: &str) -> Result<Self> {
        self.power.insert(node.to_owned(), fencer.status(node)?);
        self.fencer = Some(fencer.describe());
        Ok(self)
    }

    /// Whether a node is known to be off with more proof than an operator's attestation.
    pub fn knows_off(&self, node: &str) -> bool {
        self.attest.is_none() && self.power.get(node) == Some(&Power::Off)
    }
}

impl From<Takeover> for Request {
    fn from(takeover: Takeover) -> Self {
        Request::Takeover(takeover)
    }
}

/// Options for [`Request::Release`], the active node's half of a switchover.
///
/// ```
/// # use ha_core as ha_failover;
/// use ha_failover::{ReleaseOptions, Request};
///
/// let request = Request::from(ReleaseOptions::default().with_target("node2"));
/// assert_eq!(request.name(), "release");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct ReleaseOptions {
    target: Option<String>,
    peer_placement: Option<String>,
    peer_armed: Armed,
}

impl ReleaseOptions {
    /// Names the target node. The default is the node that is waiting in a handover.
    pub fn with_target(mut self, node: impl Into<String>) -> Self {
        self.target = Some(node.into());
        self
    }

    /// Refuses the release unless the local placement has this digest.
    pub fn with_peer_placement(mut self, digest: impl Into<String>) -> Self {
        self.peer_placement = Some(digest.into());
        self
    }

    /// Releases without checking that the target is waiting in a handover.
    pub fn without_target_check(mut self) -> Self {
        self.peer_armed = Armed::Alone;
        self
    }
}

impl From<ReleaseOptions> for Request {
    fn from(options: ReleaseOptions) -> Self {
        Request::Release {
            to: options.target,
            peer_placement: options.peer_placement,
            peer_armed: options.peer_armed,
        }
    }
}

/// Options for [`Request::Grow`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct GrowOptions {
    peer_capacity: Option<u64>,
    wait_sync: bool,
}

impl GrowOptions {
    /// Sets the usable size of the peer's backing device, in bytes.
    pub fn with_peer_capacity(mut self, bytes: u64) -> Self {
        self.peer_capacity = Some(bytes);
        self
    }

    /// Waits until the added space has been synchronized.
    pub fn wait_for_sync(mut self) -> Self {
        self.wait_sync = true;
        self
    }
}

impl From<GrowOptions> for Request {
    fn from(options: GrowOptions) -> Self {
        Request::grow(options.peer_capacity, options.wait_sync)
    }
}

/// The requests that start to serve an existing store. Each of them can continue another one.
pub const BEGINS_TO_SERVE: [&str; 3] = ["start", "handover", "takeover"];

/// The requests that stop serving. Each of them can continue another one.
pub(crate) const CEASES_TO_SERVE: [&str; 3] = ["stop", "release", "resolve-split-brain"];

/// Constructors for the non-exhaustive variants.
impl Request {
    /// A [`Request::Partition`]. With `erase` the contents of the disks may be destroyed.
    #[must_use]
    pub fn partition(erase: Option<Attestation>) -> Self {
        Request::Partition { erase }
    }

    /// A [`Request::WipeMetadata`]. With `erase` this node's replica of an existing store may be
    /// destroyed.
    #[must_use]
    pub fn wipe_metadata(erase: Option<Attestation>) -> Self {
        Request::WipeMetadata { erase }
    }

    /// A [`Request::Grow`]. `peer_offers` is the space of the peer's disk for the store's volume,
    /// in bytes, if known.
    #[must_use]
    pub fn grow(peer_offers: Option<u64>, wait_sync: bool) -> Self {
        Request::Grow {
            peer_offers,
            wait_sync,
        }
    }

    /// A [`Request::Initialize`].
    #[must_use]
    pub fn initialize(wait_sync: bool) -> Self {
        Self::initialize_with(wait_sync, false, None)
    }

    /// A [`Request::Initialize`] with all of its fields.
    #[must_use]
    pub fn initialize_with(wait_sync: bool, zeroed: bool, node_size: Option<u32>) -> Self {
        Request::Initialize {
            wait_sync,
            zeroed,
            node_size,
        }
    }

    /// A [`Request::StopFailingWrites`].
    #[must_use]
    pub fn stop_failing_writes(accept: Attestation) -> Self {
        Request::StopFailingWrites { accept }
    }

    /// Creates a [`Request::Release`]. [`ReleaseOptions`] does the same with named options.
    #[must_use]
    pub fn release(to: Option<&str>, peer_placement: Option<String>, peer_armed: Armed) -> Self {
        Request::Release {
            to: to.map(str::to_owned),
            peer_placement,
            peer_armed,
        }
    }

    /// A [`Request::Handover`] to this node. `peer_placement` is the digest of the peer's
    /// placement, if known.
    #[must_use]
    pub fn handover(peer_placement: Option<String>) -> Self {
        Request::Handover {
            peer_placement,
            power: BTreeMap::new(),
            rolls_back: false,
        }
    }

    /// Like [`Request::handover`], with the `power` of the nodes that are disconnected.
    #[must_use]
    pub fn handover_with_power(
        peer_placement: Option<String>,
        power: BTreeMap<String, Power>,
    ) -> Self {
        Request::Handover {
            peer_placement,
            power,
            rolls_back: false,
        }
    }

    /// The [`Request::Handover`] that returns a store to the source of a failed switchover.
    #[must_use]
    pub fn handover_back() -> Self {
        Request::Handover {
            peer_placement: None,
            power: BTreeMap::new(),
            rolls_back: true,
        }
    }

    /// A [`Request::Resync`].
    #[must_use]
    pub fn resync(accept: Attestation) -> Self {
        Request::Resync { accept }
    }

    /// A [`Request::Restart`] of `container`.
    #[must_use]
    pub fn restart(container: &str) -> Self {
        Self::restart_together(container, &[])
    }

    /// A [`Request::Restart`] of `container` and `others`, in parallel as far as their order allows.
    #[must_use]
    pub fn restart_together(container: &str, others: &[String]) -> Self {
        Request::Restart {
            container: container.to_owned(),
            if_ended: false,
            together_with: others.to_vec(),
        }
    }

    /// A [`Request::Restart`] that leaves a running `container` alone, and does not wait until one
    /// that it starts is ready.
    #[must_use]
    pub fn restart_if_ended(container: &str) -> Self {
        Request::Restart {
            container: container.to_owned(),
            if_ended: true,
            together_with: Vec::new(),
        }
    }

    /// A [`Request::ResolveSplitBrain`]. `keep` is a directory for the data that the victim would
    /// lose.
    #[must_use]
    pub fn resolve_split_brain(victim: &str, keep: Option<PathBuf>, accept: Attestation) -> Self {
        Request::ResolveSplitBrain {
            victim: victim.to_owned(),
            keep,
            accept,
        }
    }

    /// A [`Request::Snapshot`] of `container`.
    #[must_use]
    pub fn snapshot(container: &str, name: &str) -> Self {
        Request::Snapshot {
            container: container.to_owned(),
            name: name.to_owned(),
        }
    }

    /// A [`Request::RestoreSnapshot`]: creates the container `into`.
    #[must_use]
    pub fn restore_snapshot(container: &str, name: &str, into: &str) -> Self {
        Request::RestoreSnapshot {
            container: container.to_owned(),
            name: name.to_owned(),
            into: into.to_owned(),
        }
    }

    /// A [`Request::DeleteSnapshot`].
    #[must_use]
    pub fn delete_snapshot(container: &str, name: &str) -> Self {
        Request::DeleteSnapshot {
            container: container.to_owned(),
            name: name.to_owned(),
        }
    }

    /// A [`Request::StopContainer`].
    #[must_use]
    pub fn stop_container(container: &str) -> Self {
        Request::StopContainer {
            container: container.to_owned(),
        }
    }

    /// A [`Request::StartContainer`].
    #[must_use]
    pub fn start_container(container: &str) -> Self {
        Request::StartContainer {
            container: container.to_owned(),
        }
    }

    /// A [`Request::Rollback`] of `container` to the snapshot `name`.
    #[must_use]
    pub fn rollback(container: &str, name: &str, keep_as: &str) -> Self {
        Request::Rollback {
            container: container.to_owned(),
            name: name.to_owned(),
            keep_as: keep_as.to_owned(),
        }
    }

    /// A [`Request::RemoveContainer`].
    #[must_use]
    pub fn remove_container(container: &str, erase: Attestation) -> Self {
        Request::RemoveContainer {
            container: container.to_owned(),
            erase,
        }
    }

    /// The same request with evidence about other nodes. `apart` are the nodes with a replica that
    /// were not connected before it was obtained.
    pub fn knowing(&self, evidence: &[FenceEvidence], apart: &[&str]) -> Self {
        let mut request = self.clone();
        let off = evidence.iter().filter(|e| !e.is_attested());
        let off = off.map(|e| (e.node().to_owned(), Power::Off));
        match &mut request {
            Request::Takeover(takeover) => {
                takeover.were_apart = apart.iter().map(|&node| node.to_owned()).collect();
                takeover.power.extend(off);
            }
            Request::Handover { power, .. } => power.extend(off),
            // Nothing else needs evidence.
            _ => {}
        }
        request
    }

    /// Whether the request changes the active node, so that an interrupted run must be resumed.
    #[must_use]
    pub fn serves(&self) -> bool {
        Self::name_serves(self.name())
    }

    /// Whether a request of the first name continues an interrupted one of the second name, so that
    /// its rollback restores the state before that one.
    pub(crate) fn name_carries_on(name: &str, earlier: &str) -> bool {
        let families = [BEGINS_TO_SERVE, CEASES_TO_SERVE];
        families
            .iter()
            .any(|f| f.contains(&name) && f.contains(&earlier))
    }

    /// [`Request::serves`] of the request that has this name.
    pub(crate) fn name_serves(name: &str) -> bool {
        name == "initialize" || BEGINS_TO_SERVE.contains(&name) || CEASES_TO_SERVE.contains(&name)
    }

    /// Whether this node serves afterwards, and perhaps did not before.
    pub fn begins_to_serve(&self) -> bool {
        BEGINS_TO_SERVE.contains(&self.name()) || matches!(self, Request::Initialize { .. })
    }

    /// Whether a node without a replica cannot do it.
    pub(crate) fn needs_disk(&self) -> bool {
        !matches!(
            self,
            Request::Prepare
                | Request::Up
                | Request::Boot
                | Request::Down
                | Request::Stop
                | Request::Adopt
                | Request::HandBack
                | Request::Reload
        )
    }

    /// Whether its plan names the holders of the store.
    pub fn asks_holders(&self) -> bool {
        CEASES_TO_SERVE.contains(&self.name()) || matches!(self, Request::Adopt | Request::HandBack)
    }

    pub(crate) fn title(&self) -> &'static str {
        match self {
            Request::Takeover(takeover) if takeover.routine => {
                routine_title(takeover.from.is_some())
            }
            _ => self.name(),
        }
    }

    /// Its name on the command line.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Request::Prepare => "prepare",
            Request::Up => "up",
            Request::Boot => "boot",
            Request::Partition { .. } => "partition",
            Request::WipeMetadata { .. } => "wipe-metadata",
            Request::Grow { .. } => "grow",
            Request::Adopt => "adopt",
            Request::HandBack => "hand-back",
            Request::Resync { .. } => "resync",
            Request::Reload => "reload",
            Request::Restart { .. } => "restart",
            Request::ResolveSplitBrain { .. } => "resolve-split-brain",
            Request::Snapshot { .. } => "snapshot",
            Request::RestoreSnapshot { .. } => "restore-snapshot",
            Request::DeleteSnapshot { .. } => "delete-snapshot",
            Request::StopContainer { .. } => "stop-container",
            Request::StartContainer { .. } => "start-container",
            Request::Rollback { .. } => "rollback",
            Request::RemoveContainer { .. } => "remove-container",
            Request::Down => "down",
            Request::Initialize { .. } => "initialize",
            Request::Start => "start",
            Request::Stop | Request::StopFailingWrites { .. } => "stop",
            Request::Release { .. } => "release",
            Request::Handover { .. } => "handover",
            Request::Takeover(_) => "takeover",
        }
    }
}
