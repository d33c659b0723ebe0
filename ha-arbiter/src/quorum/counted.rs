//! Whether the other of two copies counts this one among the voters.

use std::time::Duration;

/// In less time than this no node is lost, comes back and catches up.
const WATCHED: Duration = Duration::from_secs(2);

/// The DRBD state of a two-replica resource, as seen by one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Pair {
    /// This node is Primary, and has a quorum.
    pub serves: bool,
    /// Its disks are UpToDate or Consistent, and no handler keeps DRBD from telling that.
    pub good: bool,
    /// The peer is connected.
    pub connected: bool,
    /// Changes with each new connection, even one that closes before the next poll.
    pub meetings: u64,
    /// The peer is connected and Inconsistent, or it is Outdated.
    pub behind: bool,
    /// The peer is Primary.
    pub served: bool,
    /// Stands for DRBD's current generation of the data here. A resync changes it.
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
    sure: bool,
    /// Since when both copies are good and connected.
    since: Option<Duration>,
    /// When it has looked last, and what it has seen.
    looked: Option<Duration>,
    connected: bool,
    meetings: u64,
    generation: u64,
}

impl Counted {
    /// Resumes from [`Counted::sure_of`] of an earlier agent. After a boot each connection is a new
    /// one.
    #[must_use]
    pub fn recalled(generation: u64, same_boot: bool) -> Self {
        Counted {
            sure: true,
            connected: same_boot,
            generation,
            ..Counted::default()
        }
    }

    /// Processes the observation at `now`. `notices` is DRBD's failure detection time.
    pub fn poll(&mut self, now: Duration, notices: Duration, seen: &Pair) {
        let watched = self.looked.is_some_and(|looked| now <= looked + WATCHED);
        let missed = !watched && seen.generation != self.generation;
        let met = self.looked.is_some() && seen.meetings != self.meetings;
        // A Primary that catches up from here goes on by itself once it has, which this node may
        // not hear.
        let good = seen.good && !(seen.behind && seen.served);
        if !good || missed || met || (seen.connected && !self.connected) {
            (self.sure, self.since) = (false, None);
        }
        self.since = (good && seen.connected && !seen.behind).then(|| self.since.unwrap_or(now));
        let lasts = |since| now >= since + wait(notices);
        self.sure |= seen.serves || (good && seen.behind) || self.since.is_some_and(lasts);
        (self.looked, self.connected) = (Some(now), seen.connected);
        (self.meetings, self.generation) = (seen.meetings, seen.generation);
    }

    /// The generation of the data here, if the peer cannot keep quorum alone.
    #[must_use]
    pub fn sure_of(&self) -> Option<u64> {
        self.sure.then_some(self.generation)
    }

    /// When the peer's agent will know that its vote counts, if nothing changes. `None` while the
    /// peer is disconnected or behind.
    #[must_use]
    pub fn sure_there(&self, notices: Duration) -> Option<Duration> {
        Some(self.since? + wait(notices) + WATCHED)
    }
}

/// If only the way there is broken, the other node notices it first, and this one after that.
fn wait(notices: Duration) -> Duration {
    2 * notices + WATCHED
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTICES: Duration = Duration::from_secs(4);
    const WELL: Pair = Pair {
        serves: false,
        good: true,
        connected: true,
        meetings: 1,
        behind: false,
        served: false,
        generation: 7,
    };
    const CATCHES_UP: Pair = Pair {
        good: false,
        ..WELL
    };
    const ALONE: Pair = Pair {
        connected: false,
        ..WELL
    };

    /// Looks once a second, at each for so many seconds.
    fn after(mut counted: Counted, history: &[(Pair, u64)]) -> Option<u64> {
        let looks = history
            .iter()
            .flat_map(|(seen, seconds)| (0..*seconds).map(move |_| seen));
        for (seen, second) in looks.zip(100..) {
            counted.poll(Duration::from_secs(second), NOTICES, seen);
        }
        counted.sure_of()
    }

    #[test]
    fn a_connection_must_outlast_one_that_is_broken() {
        let sure = |history: &[(Pair, u64)]| after(Counted::default(), history).is_some();
        assert!(sure(&[(CATCHES_UP, 30), (WELL, 11), (ALONE, 60)]));
        assert!(!sure(&[(CATCHES_UP, 30), (WELL, 10), (ALONE, 60)]));
        assert!(!sure(&[(ALONE, 60)]), "nothing is known");
        for again in [
            CATCHES_UP,
            ALONE,
            Pair {
                meetings: 2,
                ..WELL
            },
        ] {
            assert!(!sure(&[(WELL, 30), (again, 1), (WELL, 10)]), "{again:?}");
            assert!(sure(&[(WELL, 30), (again, 1), (WELL, 11)]), "{again:?}");
        }
        // The Primary may begin a generation at any time.
        let next = Pair {
            generation: 8,
            ..WELL
        };
        assert_eq!(after(Counted::default(), &[(WELL, 30), (next, 1)]), Some(8));
    }

    #[test]
    fn the_node_that_is_ahead_does_not_wait() {
        let sure = |history: &[(Pair, u64)]| after(Counted::default(), history).is_some();
        let serves = |seen| Pair {
            serves: true,
            ..seen
        };
        assert!(sure(&[
            (serves(ALONE), 1),
            (serves(WELL), 1),
            (WELL, 1),
            (ALONE, 1)
        ]));
        assert!(sure(&[(
            Pair {
                behind: true,
                ..ALONE
            },
            1
        )]));
        assert!(!sure(&[(
            Pair {
                behind: true,
                ..CATCHES_UP
            },
            30
        )]));
    }

    #[test]
    fn a_primary_that_catches_up_from_here() {
        let sure = |history: &[(Pair, u64)]| after(Counted::default(), history).is_some();
        let source = Pair {
            behind: true,
            served: true,
            ..WELL
        };
        assert!(!sure(&[(WELL, 30), (source, 30), (ALONE, 60)]));
        assert!(sure(&[(WELL, 30), (source, 30), (WELL, 11), (ALONE, 1)]));
    }

    #[test]
    fn the_other_node_waits_from_the_end_of_its_resync() {
        let at = Duration::from_secs;
        let source = Pair {
            behind: true,
            ..WELL
        };
        let mut counted = Counted::default();
        for (second, seen, there) in [
            (1, source, None),
            (2, WELL, Some(at(14))),
            (3, WELL, Some(at(14))),
            (4, ALONE, None),
        ] {
            counted.poll(at(second), NOTICES, &seen);
            assert_eq!(counted.sure_there(NOTICES), there);
        }
    }

    #[test]
    fn what_happened_while_nobody_looked() {
        let recalled = Counted::recalled;
        for seen in [WELL, ALONE] {
            assert_eq!(after(recalled(7, true), &[(seen, 1)]), Some(7));
            assert_eq!(after(recalled(6, true), &[(seen, 1)]), None, "a resync");
        }
        assert_eq!(after(recalled(7, false), &[(ALONE, 1)]), Some(7));
        assert_eq!(after(recalled(7, false), &[(WELL, 1)]), None);

        // An agent that hangs.
        for (until, sure) in [(2, Some(8)), (3, None)] {
            let mut counted = recalled(7, true);
            counted.poll(Duration::ZERO, NOTICES, &WELL);
            let next = Pair {
                generation: 8,
                ..ALONE
            };
            counted.poll(Duration::from_secs(until), NOTICES, &next);
            assert_eq!(counted.sure_of(), sure);
        }
    }
}
