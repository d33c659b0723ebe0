//! Tracks whether the peer of a two-replica resource counts this node as a voter.
//!
//! # Invariants
//!
//! [`Counted::sure_of`] returns a value only if the peer cannot keep quorum without this node. If
//! this node were promoted while the peer keeps quorum alone, both would acknowledge writes.
//!
//! The peer may stop counting this node at any reconnection or resync, and this node is not told.
//! So the certainty is dropped at each new connection, whenever the local disk is not good, and
//! when the data generation has changed during a gap between polls. It returns only if this node
//! serves, is ahead of the peer, or has stayed connected for longer than a failed link can go
//! unnoticed.

use std::time::Duration;

/// The longest gap between two polls that cannot hide a resync: no node disconnects, reconnects and
/// catches up in less time.
const MAX_POLL_GAP: Duration = Duration::from_secs(2);

/// The DRBD state of a two-replica resource, as seen by one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Pair {
    /// This node is Primary, and has a quorum.
    pub serves: bool,
    /// This node's disks are UpToDate or Consistent, and the source of its last resync has confirmed
    /// the end.
    pub good: bool,
    /// The peer is connected.
    pub connected: bool,
    /// A counter that changes with each new connection, even one that closes before the next poll.
    pub meetings: u64,
    /// The peer is connected and Inconsistent, or it is Outdated.
    pub behind: bool,
    /// The peer is Primary.
    pub served: bool,
    /// Identifies DRBD's current data generation on this node. A resync changes it.
    pub generation: u64,
}

/// Tracks whether the peer of a two-replica resource counts this node as a voter.
///
/// DRBD gives no vote to a disconnected node that it last saw Inconsistent or Outdated
/// (`calc_quorum`, drbd_state.c), and so keeps a quorum alone. But the target of a resync is
/// UpToDate before its source learns of that. If the source is isolated in between, it keeps its
/// quorum alone, and the target keeps one with the tie-breaker. The same holds for a node that has
/// only just connected.
///
/// The target cannot distinguish this from the failure of a source that did learn of it. So it
/// waits until the connection has outlasted DRBD's failure detection time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Counted {
    /// The peer is known to count this node as a voter, so it cannot keep quorum alone.
    is_counted_as_voter: bool,
    /// Since when both replicas have been connected and up to date without interruption.
    in_sync_since: Option<Duration>,
    /// The time of the last poll. The fields below hold the [`Pair`] values of that poll.
    last_poll_at: Option<Duration>,
    was_connected: bool,
    last_connection_counter: u64,
    last_data_generation: u64,
}

impl Counted {
    /// Resumes from the value of [`Counted::sure_of`] that an earlier agent has stored. After a
    /// reboot, an existing connection counts as a new connection.
    #[must_use]
    pub fn recalled(generation: u64, same_boot: bool) -> Self {
        Counted {
            is_counted_as_voter: true,
            was_connected: same_boot,
            last_data_generation: generation,
            ..Counted::default()
        }
    }

    /// Processes the observation at `now`. `loss_detection_time` is DRBD's failure detection time.
    pub fn poll(&mut self, now: Duration, loss_detection_time: Duration, pair: &Pair) {
        let polled_recently = self
            .last_poll_at
            .is_some_and(|last_poll_at| now <= last_poll_at + MAX_POLL_GAP);
        let may_have_missed_resync =
            !polled_recently && pair.generation != self.last_data_generation;
        let has_reconnected =
            self.last_poll_at.is_some() && pair.meetings != self.last_connection_counter;
        // This node cannot rely on its vote while the peer is a Primary that resyncs from it. That
        // peer can keep quorum alone as soon as the resync ends, and this node may never learn that
        // it has ended.
        let is_local_disk_eligible = pair.good && !(pair.behind && pair.served);
        if !is_local_disk_eligible
            || may_have_missed_resync
            || has_reconnected
            || (pair.connected && !self.was_connected)
        {
            (self.is_counted_as_voter, self.in_sync_since) = (false, None);
        }
        self.in_sync_since = (is_local_disk_eligible && pair.connected && !pair.behind)
            .then(|| self.in_sync_since.unwrap_or(now));
        let has_outlasted_loss_detection =
            |in_sync_since| now >= in_sync_since + required_connection_time(loss_detection_time);
        self.is_counted_as_voter |= pair.serves
            || (is_local_disk_eligible && pair.behind)
            || self.in_sync_since.is_some_and(has_outlasted_loss_detection);
        (self.last_poll_at, self.was_connected) = (Some(now), pair.connected);
        (self.last_connection_counter, self.last_data_generation) =
            (pair.meetings, pair.generation);
    }

    /// Returns this node's DRBD data generation if the peer is known to count this node as a voter,
    /// and so cannot keep quorum alone.
    #[must_use]
    pub fn sure_of(&self) -> Option<u64> {
        self.is_counted_as_voter
            .then_some(self.last_data_generation)
    }

    /// The time at which the peer's agent will know that this node counts the peer as a voter, if
    /// nothing changes. Returns `None` while the peer is disconnected or behind.
    #[must_use]
    pub fn sure_there(&self, loss_detection_time: Duration) -> Option<Duration> {
        Some(self.in_sync_since? + required_connection_time(loss_detection_time) + MAX_POLL_GAP)
    }
}

/// How long a connection must last to prove that it works in both directions. If only the direction
/// towards the peer has failed, the peer detects that first, and this node up to one detection time
/// later.
fn required_connection_time(loss_detection_time: Duration) -> Duration {
    2 * loss_detection_time + MAX_POLL_GAP
}

#[cfg(test)]
mod tests {
    use super::*;

    const DETECTION_TIME: Duration = Duration::from_secs(4);
    const IN_SYNC: Pair = Pair {
        serves: false,
        good: true,
        connected: true,
        meetings: 1,
        behind: false,
        served: false,
        generation: 7,
    };
    const RESYNC_TARGET: Pair = Pair {
        good: false,
        ..IN_SYNC
    };
    const DISCONNECTED: Pair = Pair {
        connected: false,
        ..IN_SYNC
    };

    /// Polls once a second, with each state of `history` for its number of seconds.
    fn sure_of_after(mut counted: Counted, history: &[(Pair, u64)]) -> Option<u64> {
        let observations = history
            .iter()
            .flat_map(|(seen, seconds)| (0..*seconds).map(move |_| seen));
        for (seen, second) in observations.zip(100..) {
            counted.poll(Duration::from_secs(second), DETECTION_TIME, seen);
        }
        counted.sure_of()
    }

    #[test]
    fn standby_counts_as_a_voter_only_once_in_sync_for_longer_than_loss_detection() {
        let sure = |history: &[(Pair, u64)]| sure_of_after(Counted::default(), history).is_some();
        assert!(sure(&[
            (RESYNC_TARGET, 30),
            (IN_SYNC, 11),
            (DISCONNECTED, 60)
        ]));
        assert!(!sure(&[
            (RESYNC_TARGET, 30),
            (IN_SYNC, 10),
            (DISCONNECTED, 60)
        ]));
        assert!(!sure(&[(DISCONNECTED, 60)]), "nothing is known");
        for again in [
            RESYNC_TARGET,
            DISCONNECTED,
            Pair {
                meetings: 2,
                ..IN_SYNC
            },
        ] {
            assert!(
                !sure(&[(IN_SYNC, 30), (again, 1), (IN_SYNC, 10)]),
                "{again:?}"
            );
            assert!(
                sure(&[(IN_SYNC, 30), (again, 1), (IN_SYNC, 11)]),
                "{again:?}"
            );
        }
        // The Primary may begin a generation at any time.
        let next = Pair {
            generation: 8,
            ..IN_SYNC
        };
        assert_eq!(
            sure_of_after(Counted::default(), &[(IN_SYNC, 30), (next, 1)]),
            Some(8)
        );
    }

    #[test]
    fn node_that_served_or_is_ahead_of_its_peer_counts_as_a_voter_without_waiting() {
        let sure = |history: &[(Pair, u64)]| sure_of_after(Counted::default(), history).is_some();
        let serves = |seen| Pair {
            serves: true,
            ..seen
        };
        assert!(sure(&[
            (serves(DISCONNECTED), 1),
            (serves(IN_SYNC), 1),
            (IN_SYNC, 1),
            (DISCONNECTED, 1)
        ]));
        assert!(sure(&[(
            Pair {
                behind: true,
                ..DISCONNECTED
            },
            1
        )]));
        assert!(!sure(&[(
            Pair {
                behind: true,
                ..RESYNC_TARGET
            },
            30
        )]));
    }

    #[test]
    fn resync_source_of_a_primary_counts_as_a_voter_only_after_the_loss_detection_time() {
        let sure = |history: &[(Pair, u64)]| sure_of_after(Counted::default(), history).is_some();
        let source = Pair {
            behind: true,
            served: true,
            ..IN_SYNC
        };
        assert!(!sure(&[(IN_SYNC, 30), (source, 30), (DISCONNECTED, 60)]));
        assert!(sure(&[
            (IN_SYNC, 30),
            (source, 30),
            (IN_SYNC, 11),
            (DISCONNECTED, 1)
        ]));
    }

    #[test]
    fn wait_until_the_peer_counts_as_a_voter_starts_at_the_end_of_its_resync() {
        let at = Duration::from_secs;
        let source = Pair {
            behind: true,
            ..IN_SYNC
        };
        let mut counted = Counted::default();
        for (second, seen, there) in [
            (1, source, None),
            (2, IN_SYNC, Some(at(14))),
            (3, IN_SYNC, Some(at(14))),
            (4, DISCONNECTED, None),
        ] {
            counted.poll(at(second), DETECTION_TIME, &seen);
            assert_eq!(counted.sure_there(DETECTION_TIME), there);
        }
    }

    #[test]
    fn voter_status_survives_a_gap_between_polls_only_in_the_same_data_generation() {
        let recalled = Counted::recalled;
        for seen in [IN_SYNC, DISCONNECTED] {
            assert_eq!(sure_of_after(recalled(7, true), &[(seen, 1)]), Some(7));
            assert_eq!(
                sure_of_after(recalled(6, true), &[(seen, 1)]),
                None,
                "a resync"
            );
        }
        assert_eq!(
            sure_of_after(recalled(7, false), &[(DISCONNECTED, 1)]),
            Some(7)
        );
        assert_eq!(sure_of_after(recalled(7, false), &[(IN_SYNC, 1)]), None);

        // The agent hangs between two polls, and the data generation changes meanwhile.
        for (until, sure) in [(2, Some(8)), (3, None)] {
            let mut counted = recalled(7, true);
            counted.poll(Duration::ZERO, DETECTION_TIME, &IN_SYNC);
            let next = Pair {
                generation: 8,
                ..DISCONNECTED
            };
            counted.poll(Duration::from_secs(until), DETECTION_TIME, &next);
            assert_eq!(counted.sure_of(), sure);
        }
    }
}
