//! Automatic failover by DRBD 9 quorum: when to promote, and when to step down.
//!
//! The kernel promotes a node only in the partition that has quorum, and blocks writes elsewhere.
//! There is no record or lease, and [`Agent`] only decides the timing. Just after a resync two
//! partitions can have quorum, and no promotion may be attempted: see [`Counted`].
//!
//! # Invariants
//!
//! A Secondary attempts a promotion only if it has quorum, is not outdated, and knows that its peer
//! cannot keep quorum without it. Without the last condition both replicas could write.
//!
//! The watchdog's deadline, [`Agent::until`], advances only while this node is a Primary with
//! quorum, or is Secondary with no part of the service. A node that has lost quorum and cannot stop
//! its service is therefore reset, and does not go on answering clients beside the new active node.

mod counted;

use std::fmt;
use std::time::Duration;

pub use counted::{Counted, Pair};

/// The delay after DRBD first refuses a promotion. It doubles with each further refusal.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The timeouts of an [`Agent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// How long a standby waits for the previous active node to return.
    pub grace: Duration,
    /// How much longer a standby waits for each preferred node that could take over as well.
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
    /// This node's data may be the newest: DRBD has not outdated it.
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

/// The action that the node must take after a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Ask DRBD, without any force, to make this node Primary; then start what is missing.
    Take,
    /// Stop the service at once, because DRBD no longer lets this node write.
    #[doc(alias = "StepDown")]
    LetGo,
    /// There is nothing to do, for the given reason.
    Rest(WaitReason),
}

/// The reason why the agent takes no action at a poll.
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
    /// This node waits before it takes over, because the previous active node may return or a
    /// preferred node may take over.
    Grace,
    /// This node waits to retry a promotion that was just refused.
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
    /// Since when this node could take over and no connected node is active. The grace period
    /// starts at this time.
    could_take_over_since: Option<Duration>,
    /// When this node stopped being a Primary with quorum, while it is still Primary or still has
    /// part of the service.
    quorum_lost_since: Option<Duration>,
    /// The earliest time for the next promotion attempt.
    next_promotion_at: Duration,
    /// When this node was last a Primary with quorum, or a Secondary with no part of the service.
    /// The watchdog's deadline counts from this time.
    last_safe_at: Duration,
    /// The delay that [`Agent::promotion_refused`] last set before the next promotion attempt.
    promotion_backoff: Duration,
}

impl Agent {
    /// Creates the state machine at `now`.
    #[must_use]
    pub fn new(now: Duration) -> Self {
        Agent {
            could_take_over_since: None,
            quorum_lost_since: None,
            next_promotion_at: Duration::ZERO,
            last_safe_at: now,
            promotion_backoff: Duration::ZERO,
        }
    }

    /// Decides what to do, given the observation at `now`.
    pub fn poll(&mut self, now: Duration, config: &Config, observation: &Observation) -> Action {
        if observation.primary || observation.served {
            self.promotion_backoff = Duration::ZERO;
        }
        if observation.primary && observation.quorum {
            (
                self.could_take_over_since,
                self.quorum_lost_since,
                self.last_safe_at,
            ) = (None, None, now);
            return match observation.whole {
                true => Action::Rest(WaitReason::Serves),
                false if now < self.next_promotion_at => Action::Rest(WaitReason::Refused),
                false => Action::Take,
            };
        }
        if observation.primary || observation.left {
            self.could_take_over_since = None;
            let quorum_lost_at = *self.quorum_lost_since.get_or_insert(now);
            // Only a Primary with suspended I/O waits for quorum to return. A node that DRBD has
            // demoted cannot resume its writes.
            let waits_for_quorum =
                observation.primary && observation.waits && now < quorum_lost_at + config.stop / 2;
            return if waits_for_quorum {
                Action::Rest(WaitReason::WritesWait)
            } else {
                Action::LetGo
            };
        }
        (self.quorum_lost_since, self.last_safe_at) = (None, now);
        if observation.served {
            self.could_take_over_since = None;
            return Action::Rest(WaitReason::Served);
        }
        // The grace period starts only when this node could take over, because a preferred node may
        // have been waiting for the same link and must get its turn first.
        let takeover_obstacles = [
            (!observation.quorum, WaitReason::NoQuorum),
            (!observation.fit, WaitReason::NotFit),
            (observation.uncounted, WaitReason::NotCounted),
        ];
        if let Some((_, why)) = takeover_obstacles.into_iter().find(|(applies, _)| *applies) {
            self.could_take_over_since = None;
            return Action::Rest(why);
        }
        self.could_take_over_since.get_or_insert(now);
        if self
            .grace_ends(config, observation)
            .is_some_and(|end| now < end)
        {
            Action::Rest(WaitReason::Grace)
        } else if now < self.next_promotion_at {
            Action::Rest(WaitReason::Refused)
        } else {
            Action::Take
        }
    }

    /// When the wait before a takeover ([`WaitReason::Grace`]) ends if nothing changes. The caller
    /// should poll again then.
    #[must_use]
    pub fn grace_ends(&self, config: &Config, observation: &Observation) -> Option<Duration> {
        Some(self.could_take_over_since? + config.grace + config.turn * observation.preferred)
    }

    /// Delays the next promotion, after a refusal or while another command works on the resource.
    pub fn refused(&mut self, now: Duration, config: &Config) {
        self.next_promotion_at = now + config.pause;
    }

    /// Delays the next promotion after DRBD has refused one: by 50 ms at first, doubling up to
    /// [`Config::pause`]. The usual cause is brief: the tiebreaker has not detected the failure yet.
    pub fn promotion_refused(&mut self, now: Duration, config: &Config) {
        self.promotion_backoff = (2 * self.promotion_backoff)
            .max(FIRST_RETRY_DELAY)
            .min(config.pause);
        self.next_promotion_at = now + self.promotion_backoff;
    }

    /// The next time after `now` at which a poll may return another action although the observation
    /// is unchanged.
    #[must_use]
    pub fn next_poll(
        &self,
        now: Duration,
        config: &Config,
        observation: &Observation,
    ) -> Option<Duration> {
        let step_down_at = self
            .quorum_lost_since
            .map(|lost_at| lost_at + config.stop / 2);
        let timers = [
            self.grace_ends(config, observation),
            step_down_at,
            Some(self.next_promotion_at),
        ];
        timers.into_iter().flatten().filter(|at| *at > now).min()
    }

    /// The deadline for stepping down, at which a watchdog must reset the node.
    #[must_use]
    pub fn until(&self, config: &Config) -> Duration {
        self.last_safe_at + config.stop
    }
}

#[cfg(test)]
mod tests;
