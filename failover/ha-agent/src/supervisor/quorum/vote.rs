//! Tracks whether the peer of a two-replica resource counts this node's vote ([`Counted`]).
//!
//! DRBD gives no vote to a disconnected node that it last saw Inconsistent or Outdated, so the peer
//! can keep quorum alone while this node has quorum with the tiebreaker. This node must not be
//! promoted while its vote is in doubt, or both nodes could write.
//!
//! The result is saved in the state directory, because the next agent may start only after the peer
//! is lost, and could then not find out whether its vote counts.

use std::time::Duration;

use ha_arbiter::quorum::{Counted, Pair};
use ha_failover::facts::{Disk, QuorumFacts, Role};

use crate::host::{StateFile, StoreReading};

pub(super) struct VoteTracker {
    detection_time: Duration,
    vote_state: Counted,
    /// The last value that this process has queued for its vote file, or `None` before the first.
    /// The value is the data generation in which this node's vote is sure to count, if there is one.
    saved_generation: Option<Option<u64>>,
    /// With more replicas than two, only an unconfirmed resync puts the vote in doubt.
    has_two_replicas: bool,
    /// The source of an unconfirmed resync may keep quorum alone. A numeric `quorum` prevents that.
    source_may_keep_quorum: bool,
}

impl VoteTracker {
    pub(super) fn new(counted: Counted, detection_time: Duration) -> Self {
        VoteTracker {
            detection_time,
            vote_state: counted,
            saved_generation: None,
            has_two_replicas: true,
            source_may_keep_quorum: false,
        }
    }

    /// Updates the vote from a reading of DRBD. Returns the state file to save for the next agent,
    /// if the result has changed.
    pub(super) fn update_from_reading(
        &mut self,
        now: Duration,
        reading: &StoreReading,
    ) -> Option<StateFile> {
        let drbd = &*reading.drbd;
        self.detection_time = self
            .detection_time
            .max(drbd.notices_within.unwrap_or_default());
        self.has_two_replicas = drbd.copies().count() == 1;
        let is_numeric = |quorum: &QuorumFacts| quorum.needs.parse::<u32>().is_ok();
        self.source_may_keep_quorum =
            reading.resync_unconfirmed && !drbd.quorum.as_ref().is_some_and(is_numeric);
        let (_, peer) = drbd.copies().next().filter(|_| self.has_two_replicas)?;
        let is_usable_disk = |disk| matches!(disk, Disk::UpToDate | Disk::Consistent);
        // A peer that was Inconsistent at the disconnect may have been a Primary that has since
        // caught up, so only Outdated proves that a disconnected peer is behind.
        let peer_is_outdated = peer
            .volumes
            .values()
            .any(|volume| volume.disk == Disk::Outdated);
        // The lowest bit of a current UUID only says whether a Primary created it, so that bit is
        // shifted out below.
        let current_uuids = drbd
            .volumes
            .values()
            .filter_map(|volume| volume.current_uuid);
        let pair_state = Pair {
            serves: drbd.primary_with_quorum(),
            good: !reading.resync_unconfirmed
                && drbd
                    .volumes
                    .values()
                    .all(|volume| is_usable_disk(volume.disk)),
            connected: peer.connected(),
            meetings: reading.counts.meetings,
            behind: peer_is_outdated || (peer.connected() && peer.counted_out()),
            served: peer.role == Role::Primary,
            generation: current_uuids
                .fold(0, |combined, uuid| combined.rotate_left(1) ^ (uuid >> 1)),
        };
        self.vote_state.poll(now, self.detection_time, &pair_state);
        let generation_with_sure_vote = self.vote_state.sure_of();
        (self.saved_generation.replace(generation_with_sure_vote)
            != Some(generation_with_sure_vote))
        .then_some(StateFile::Vote(generation_with_sure_vote))
    }

    /// Whether the peer may keep quorum without this node.
    pub(super) fn own_vote_is_in_doubt(&self) -> bool {
        self.source_may_keep_quorum
            || (self.has_two_replicas && self.vote_state.sure_of().is_none())
    }

    /// Until when the peer's agent may be unsure that its own quorum vote counts, and so would not
    /// take over, although its replica has all data.
    pub(super) fn peer_unsure_of_quorum_until(&self) -> Option<Duration> {
        self.vote_state
            .sure_there(self.detection_time)
            .filter(|_| self.has_two_replicas)
    }
}
