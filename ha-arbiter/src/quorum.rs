//! Automatic failover by DRBD 9 quorum: when to promote, and when to step down.
//!
//! The kernel promotes a node only in the partition that has quorum, and blocks writes elsewhere.
//! There is no record or lease, and [`Agent`] only decides the timing. Just after a resync two
//! partitions can have quorum, and no promotion may be attempted: see [`Counted`].

mod counted;

use std::fmt;
use std::time::Duration;

pub use counted::{Counted, Pair};

// Released names. Those of enums are re-exports, which cannot warn: a deprecated alias would break `use Old::*`.
#[doc(hidden)]
pub use self::{Action as Turn, WaitReason as Why};
#[doc(hidden)]
#[deprecated(since = "0.2.2", note = "use `Config`")]
pub type Setup = Config;
#[doc(hidden)]
#[deprecated(since = "0.2.2", note = "use `Observation`")]
pub type Sight = Observation;

const FIRST_RETRY: Duration = Duration::from_millis(50);

/// The timeouts of an [`Agent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// How long a standby waits for the previous active node to return.
    pub grace: Duration,
    /// How much longer it waits for each preferred node that could take over as well.
    pub turn: Duration,
    /// The delay before a refused promotion is retried.
    pub pause: Duration,
    /// The time in which a node that has lost quorum must step down.
    pub stop: Duration,
}

/// The state of DRBD and the service on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Observation {
    /// This node is Primary.
    pub primary: bool,
    /// All volumes have a quorum here.
    pub quorum: bool,
    /// Its data may be the newest: DRBD has not outdated it.
    pub fit: bool,
    /// With two replicas, the peer may keep quorum without this node: see [`Counted`]. A connection
    /// proves nothing, because a failed link is not detected at once.
    pub uncounted: bool,
    /// Without quorum, I/O is suspended instead of failing (`on-no-quorum suspend-io`).
    pub waits: bool,
    /// Part of the service is on this node: a mounted store, containers, or a claim in the ledger.
    pub left: bool,
    /// The service is fully started on this node.
    pub whole: bool,
    /// A connected node is Primary.
    pub served: bool,
    /// How many connected nodes are preferred and could take over as well.
    pub preferred: u32,
}

/// What to do now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Ask DRBD, without any force, to make this node Primary; then start what is missing.
    Take,
    /// Stop the service at once: DRBD lets it write nothing more.
    #[doc(alias = "StepDown")]
    LetGo,
    /// Nothing, for this reason.
    Rest(WaitReason),
}

/// Why there is nothing to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WaitReason {
    /// This node is active.
    Serves,
    /// A peer is active.
    Served,
    /// This node was active, and its I/O is suspended until quorum returns.
    WritesWait,
    /// No connected node is active, and this node has no quorum.
    NoQuorum,
    /// This node's replica is not up to date.
    NotFit,
    /// The peer may keep quorum without this node.
    NotCounted,
    /// The old owner may come back, or a preferred node may take over.
    Grace,
    /// The last attempt was refused a moment ago.
    Refused,
}

impl WaitReason {
    /// The stable code for programs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            WaitReason::Serves => "serves",
            WaitReason::Served => "served",
            WaitReason::WritesWait => "writes-wait",
            WaitReason::NoQuorum => "no-quorum",
            WaitReason::NotFit => "not-fit",
            WaitReason::NotCounted => "not-counted",
            WaitReason::Grace => "grace",
            WaitReason::Refused => "refused",
        }
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            WaitReason::Serves => "this node is active",
            WaitReason::Served => "a peer is active",
            WaitReason::WritesWait => "this node has lost quorum, and its I/O is suspended",
            WaitReason::NoQuorum => "this node has no quorum and sees no active node",
            WaitReason::NotFit => "this node's replica is not up to date",
            WaitReason::NotCounted => "the peer may not know yet that this replica is up to date",
            WaitReason::Grace => {
                "no active node; waiting for the previous owner or a preferred node"
            }
            WaitReason::Refused => "DRBD refused the promotion; retrying shortly",
        })
    }
}

/// The state machine of one quorum resource on one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Agent {
    /// Since when no connected node serves, and this one could.
    alone: Option<Duration>,
    /// Since when this node has something of the service and no quorum.
    lost: Option<Duration>,
    /// No attempt before then.
    again: Duration,
    /// When this node was last seen to have a quorum, or nothing of the service.
    good: Duration,
    /// The last delay of [`Agent::promotion_refused`].
    backoff: Duration,
}

impl Agent {
    /// Creates the state machine at `now`.
    #[must_use]
    pub fn new(now: Duration) -> Self {
        Agent {
            alone: None,
            lost: None,
            again: Duration::ZERO,
            good: now,
            backoff: Duration::ZERO,
        }
    }

    /// Decides what to do, given the observation at `now`.
    pub fn poll(&mut self, now: Duration, config: &Config, seen: &Observation) -> Action {
        if seen.primary || seen.served {
            self.backoff = Duration::ZERO;
        }
        if seen.primary && seen.quorum {
            (self.alone, self.lost, self.good) = (None, None, now);
            return match seen.whole {
                true => Action::Rest(WaitReason::Serves),
                false if now < self.again => Action::Rest(WaitReason::Refused),
                false => Action::Take,
            };
        }
        if seen.primary || seen.left {
            self.alone = None;
            let since = *self.lost.get_or_insert(now);
            // One that DRBD has demoted does not get its writes back.
            let hopes = seen.primary && seen.waits && now < since + config.stop / 2;
            return if hopes {
                Action::Rest(WaitReason::WritesWait)
            } else {
                Action::LetGo
            };
        }
        (self.lost, self.good) = (None, now);
        if seen.served {
            self.alone = None;
            return Action::Rest(WaitReason::Served);
        }
        // The wait begins when this node could take over: others may have waited for the same link.
        let lacks = [
            (!seen.quorum, WaitReason::NoQuorum),
            (!seen.fit, WaitReason::NotFit),
            (seen.uncounted, WaitReason::NotCounted),
        ];
        if let Some((_, why)) = lacks.into_iter().find(|(lacks, _)| *lacks) {
            self.alone = None;
            return Action::Rest(why);
        }
        self.alone.get_or_insert(now);
        if self.grace_ends(config, seen).is_some_and(|end| now < end) {
            Action::Rest(WaitReason::Grace)
        } else if now < self.again {
            Action::Rest(WaitReason::Refused)
        } else {
            Action::Take
        }
    }

    /// When [`WaitReason::Grace`] ends if nothing changes: the time of the next poll.
    #[must_use]
    pub fn grace_ends(&self, config: &Config, seen: &Observation) -> Option<Duration> {
        Some(self.alone? + config.grace + config.turn * seen.preferred)
    }

    /// Delays the next promotion, after a refusal or while another command works on the resource.
    pub fn refused(&mut self, now: Duration, config: &Config) {
        self.again = now + config.pause;
    }

    /// Delays the next promotion after DRBD has refused one: by 50 ms at first, doubling up to
    /// [`Config::pause`]. The usual cause is brief: the tiebreaker has not detected the failure yet.
    pub fn promotion_refused(&mut self, now: Duration, config: &Config) {
        self.backoff = (2 * self.backoff).max(FIRST_RETRY).min(config.pause);
        self.again = now + self.backoff;
    }

    /// The next time after `now` at which the same observation may give another action.
    #[must_use]
    pub fn next_poll(
        &self,
        now: Duration,
        config: &Config,
        seen: &Observation,
    ) -> Option<Duration> {
        let gives_up = self.lost.map(|since| since + config.stop / 2);
        let timers = [self.grace_ends(config, seen), gives_up, Some(self.again)];
        timers.into_iter().flatten().filter(|at| *at > now).min()
    }

    /// The deadline for stepping down, at which a watchdog must reset the node.
    #[must_use]
    pub fn until(&self, config: &Config) -> Duration {
        self.good + config.stop
    }
}

#[cfg(test)]
mod tests;
