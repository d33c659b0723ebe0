//! The request of an operator.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::base::error::Result;
use crate::model::evidence::{Attestation, FenceEvidence, Fencer, Power};

/// The request of an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", tag = "request")]
#[non_exhaustive]
pub enum Request {
    /// Load the module, create metadata on blank disks, configure as Secondary.
    Prepare,
    /// Configure as Secondary: apply the activity log if needed, attach, connect. Never promotes.
    Up,
    /// Like [`Request::Up`], with more time for a peer that is booting too.
    Boot,
    /// Remove the resource from the kernel.
    Down,
    /// Before the first initialization: create one partition on each disk, for the volumes that use a partition in
    /// drbd.conf.
    #[non_exhaustive]
    Partition {
        /// Allows the contents of the disks to be destroyed: who decided it, and why.
        erase: Option<Attestation>,
    },
    /// Before another first initialization: remove DRBD's metadata from this node's disks, and delete this node's
    /// records about the store.
    #[non_exhaustive]
    WipeMetadata {
        /// Allows this node's copy of an existing store to be destroyed: who decided it, and why.
        erase: Option<Attestation>,
    },
    /// This node's part of using larger disks: partition, DRBD's device, file system.
    #[non_exhaustive]
    Grow {
        /// The space that the peer's disk offers for the store's volume, according to its facts, in bytes.
        peer_offers: Option<u64>,
        /// Wait until the peer has the new part too.
        wait_sync: bool,
    },
    /// This node's part of taking over the management of what other tools run. Stops and starts nothing.
    Adopt,
    /// This node's part of returning the management to other tools. Stops and starts nothing.
    HandBack,
    /// The first initialization, once: this node's empty disk becomes the source of the data, with a new file system.
    #[non_exhaustive]
    Initialize {
        /// Wait until the peer has a complete copy.
        wait_sync: bool,
    },
    /// Serve what this node owns: promote if needed, mount, start the containers.
    Start,
    /// Stop serving: stop the containers, unmount, demote.
    Stop,
    /// Like [`Request::Stop`], when the kernel suspends the writes because the peer was lost: the containers are
    /// killed, and those writes fail. Afterwards the resource is not in the kernel.
    #[non_exhaustive]
    StopFailingWrites {
        /// Who accepts it, and why.
        accept: Attestation,
    },
    /// Planned handover, for the node that serves: stop, then wait for the other node; if it does not take over, start
    /// again.
    #[non_exhaustive]
    Release {
        /// The node that will serve; by default the one that waits.
        #[serde(default)]
        to: Option<String>,
        /// The digest of the peer's placement, to compare before anything stops.
        peer_placement: Option<String>,
        /// Whether the peer waits to take over, as just determined.
        #[serde(default)]
        peer_armed: Armed,
    },
    /// Planned handover, for the node that will serve: wait until the peer releases, then serve.
    #[non_exhaustive]
    Handover {
        /// The digest of the peer's placement, to compare before anything stops.
        peer_placement: Option<String>,
        /// The power states, as read by a fence agent, of nodes that are not part of the move and do not answer.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        power: BTreeMap<String, Power>,
    },
    /// Serve without the consent of nodes that are proved to be off.
    Takeover(Takeover),
    /// Replace this node's copy by the peer's, if the two differ although both count as UpToDate.
    #[non_exhaustive]
    Resync {
        /// Accepts the loss of this node's copy: who decided it, and why.
        accept: Attestation,
    },
    /// Apply a changed placement file while this node serves.
    Reload,
    /// Stop one container and start it again, while the others go on.
    #[non_exhaustive]
    Restart {
        /// The container.
        container: String,
        /// Only start it, if it has ended, and do not wait until it is ready.
        #[serde(default)]
        if_ended: bool,
    },
    /// After a split brain: this node's part of the resolution.
    #[non_exhaustive]
    ResolveSplitBrain {
        /// The node whose changes since the split are discarded.
        victim: String,
        /// On the victim: a directory of this node, outside the store, to save the data that it would lose.
        keep: Option<PathBuf>,
        /// Accepts the loss of this node's changes: who decided it, and why.
        accept: Attestation,
    },
    /// Take a snapshot of a container.
    #[non_exhaustive]
    Snapshot {
        /// The container.
        container: String,
        /// The snapshot's name.
        name: String,
    },
    /// Create a new container from a snapshot.
    #[non_exhaustive]
    RestoreSnapshot {
        /// The container that was kept.
        container: String,
        /// The snapshot's name.
        name: String,
        /// The new container's name.
        into: String,
    },
    /// Delete a snapshot.
    #[non_exhaustive]
    DeleteSnapshot {
        /// The container that was kept.
        container: String,
        /// The snapshot's name.
        name: String,
    },
}

/// Whether the peer of a planned move waits for this node to release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", tag = "armed", content = "text")]
#[non_exhaustive]
pub enum Armed {
    /// The output said so.
    Yes,
    /// It does not, or did not answer; the text says how it was asked.
    No(String),
    /// It was not asked.
    #[default]
    NotAsked,
    /// The operator wants to release whether or not it waits (`release --alone`).
    Alone,
}

/// An operator's decisions for a takeover, in addition to the placement's fence method.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Takeover {
    /// The operator's statement that the nodes which do not answer are off, instead of fencing.
    pub attest: Option<Attestation>,
    /// Accepts the loss of acknowledged writes, because the local data may be outdated.
    pub declare_data_current: Option<Attestation>,
    /// Accept that the kernel's own fencing policy is not satisfied.
    pub promote_unfenced: Option<Attestation>,
    /// The power states of the other nodes, as read by the fencer before planning.
    pub power: BTreeMap<String, Power>,
    /// The description of the caller's own fencer, which replaces the placement's fence method.
    pub fencer: Option<String>,
    /// The nodes that were not connected when the evidence about them was requested. If a connection has returned
    /// since, the evidence is not valid.
    pub were_apart: BTreeSet<String>,
    /// This node is Primary already, because an arbiter has made it the owner: which one, and in which epoch. Only what
    /// stands on the device is left to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub granted: Option<String>,
    /// DRBD 9's quorum decides: this node becomes Primary if it has one, and needs no other evidence.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub by_quorum: bool,
    /// Set by the agent when no node has failed. Metrics then count a start, not a failover.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub routine: bool,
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

    /// Uses the caller's own fencer to obtain the evidence, and asks it now for the power state of `node`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Fence`](crate::ErrorKind::Fence) when the fencer cannot be asked.
    pub fn by(mut self, fencer: &mut dyn Fencer, node: &str) -> Result<Self> {
        self.power.insert(node.to_owned(), fencer.status(node)?);
        self.fencer = Some(fencer.describe());
        Ok(self)
    }

    /// Whether a node is known to be off with more proof than an operator's statement.
    pub(crate) fn knows_off(&self, node: &str) -> bool {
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
pub(crate) const BEGINS_TO_SERVE: [&str; 3] = ["start", "handover", "takeover"];

/// The requests that stop serving. Each of them can continue another one.
pub(crate) const CEASES_TO_SERVE: [&str; 3] = ["stop", "release", "resolve-split-brain"];

/// Variants with fields may get more of them, so other crates create them by these functions.
impl Request {
    /// A [`Request::Partition`]. With `erase` the contents of the disks may be destroyed.
    #[must_use]
    pub fn partition(erase: Option<Attestation>) -> Self {
        Request::Partition { erase }
    }

    /// A [`Request::WipeMetadata`]. With `erase` this node's copy of an existing store may be destroyed.
    #[must_use]
    pub fn wipe_metadata(erase: Option<Attestation>) -> Self {
        Request::WipeMetadata { erase }
    }

    /// A [`Request::Grow`]. `peer_offers` is the space of the peer's disk for the store's volume, in bytes, if known.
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
        Request::Initialize { wait_sync }
    }

    /// A [`Request::StopFailingWrites`].
    #[must_use]
    pub fn stop_failing_writes(accept: Attestation) -> Self {
        Request::StopFailingWrites { accept }
    }

    /// A [`Request::Release`] for the node `to`, or for the one that waits. `peer_placement` is the digest of the other
    /// node's placement, if known.
    #[must_use]
    pub fn release(to: Option<&str>, peer_placement: Option<String>, peer_armed: Armed) -> Self {
        Request::Release {
            to: to.map(str::to_owned),
            peer_placement,
            peer_armed,
        }
    }

    /// A [`Request::Handover`] to this node. `peer_placement` is the digest of the other node's placement, if known.
    #[must_use]
    pub fn handover(peer_placement: Option<String>) -> Self {
        Request::Handover {
            peer_placement,
            power: BTreeMap::new(),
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
        Request::Restart {
            container: container.to_owned(),
            if_ended: false,
        }
    }

    /// A [`Request::Restart`] that leaves a running `container` alone, and does not wait until one that it starts is ready.
    #[must_use]
    pub fn restart_if_ended(container: &str) -> Self {
        Request::Restart {
            container: container.to_owned(),
            if_ended: true,
        }
    }

    /// A [`Request::ResolveSplitBrain`]. `keep` is a directory for the data that the victim would lose.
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

    /// The same request with evidence about other nodes. `apart` are the nodes with a copy of the data that were not
    /// connected before it was obtained.
    pub(crate) fn knowing(&self, evidence: &[FenceEvidence], apart: &[&str]) -> Self {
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

    /// Whether it changes who serves, so that an interrupted run must be continued.
    #[must_use]
    pub fn serves(&self) -> bool {
        Self::name_serves(self.name())
    }

    /// Whether a request of the first name continues an interrupted one of the second name, so that its undo restores
    /// the state before that one.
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
    pub(crate) fn begins_to_serve(&self) -> bool {
        BEGINS_TO_SERVE.contains(&self.name()) || matches!(self, Request::Initialize { .. })
    }

    /// Whether a node without a copy of the data cannot do it.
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
        )
    }

    /// Whether its plan names the holders of the store.
    pub(crate) fn asks_holders(&self) -> bool {
        CEASES_TO_SERVE.contains(&self.name()) || matches!(self, Request::Adopt | Request::HandBack)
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
