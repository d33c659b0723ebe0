//! Where DRBD 9's quorum decides: when to try to serve, and when to let go.
//!
//! The kernel holds both keys itself. It makes a node Primary only in the one part of the cluster
//! that has a quorum, and lets a node that has lost it write nothing. So there is no record and no
//! lease here, and [`Agent`] only chooses the moments. There is one moment in which the kernel gives
//! two parts a quorum, and in which no attempt may be made: see [`Counted`].

mod counted;

use std::fmt;
use std::time::Duration;

pub use counted::{Counted, Pair};

// The names of version 0.2.0.
#[doc(no_inline)]
pub use self::{Action as Turn, Config as Setup, Observation as Sight, WaitReason as Why};

/// The times of an [`Agent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// How long a node that could take over lets the old one come back.
    pub grace: Duration,
    /// How much longer it waits for each preferred node that could take over as well.
    pub turn: Duration,
    /// From a refusal to the next attempt.
    pub pause: Duration,
    /// In this time a node that has lost its quorum has let go.
    pub stop: Duration,
}

/// What one node sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Observation {
    /// This node is Primary.
    pub primary: bool,
    /// All volumes have a quorum here.
    pub quorum: bool,
    /// Its data may be the newest: DRBD has not outdated it.
    pub fit: bool,
    /// The other of two copies may keep a quorum without this node: [`Counted`] is not sure. That it is shown as connected
    /// proves nothing, because a broken link is not noticed at once.
    pub uncounted: bool,
    /// Writes without quorum wait instead of failing (`on-no-quorum suspend-io`).
    pub waits: bool,
    /// Something of the service is here: a mounted store, containers, or a record that says so.
    pub left: bool,
    /// The whole service is here.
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
    /// This node serves.
    Serves,
    /// Another node serves.
    Served,
    /// This node served, and its writes wait for the quorum to come back.
    WritesWait,
    /// No node that is connected serves, and this one has no quorum.
    NoQuorum,
    /// This node lacks data that others have.
    NotFit,
    /// The other copy may go on without this one.
    NotCounted,
    /// The old owner may come back, or a preferred node may take over.
    Grace,
    /// The last attempt was refused a moment ago.
    Refused,
}

impl WaitReason {
    /// A stable word.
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
            WaitReason::Serves => "this node serves",
            WaitReason::Served => "another node serves",
            WaitReason::WritesWait => "this node has lost its quorum, and its writes wait for it",
            WaitReason::NoQuorum => "this node has no quorum, and sees no other node serve",
            WaitReason::NotFit => "this node lacks data that other nodes have",
            WaitReason::NotCounted => {
                "the other copy may not have heard yet that this one has all data"
            }
            WaitReason::Grace => "nobody serves; the old owner or a preferred node may still do so",
            WaitReason::Refused => "DRBD has refused, and is asked again soon",
        })
    }
}

/// The decisions of one node about one resource.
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
}

impl Agent {
    /// A node that has looked at nothing yet.
    #[must_use]
    pub fn new(now: Duration) -> Self {
        Agent {
            alone: None,
            lost: None,
            again: Duration::ZERO,
            good: now,
        }
    }

    /// Decides by what is seen at `now`.
    pub fn poll(&mut self, now: Duration, config: &Config, seen: &Observation) -> Action {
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

    /// When [`WaitReason::Grace`] ends if nothing changes: the time for the next look.
    #[must_use]
    pub fn grace_ends(&self, config: &Config, seen: &Observation) -> Option<Duration> {
        Some(self.alone? + config.grace + config.turn * seen.preferred)
    }

    /// The attempt at `now` was refused, or something else works on the resource.
    pub fn refused(&mut self, now: Duration, config: &Config) {
        self.again = now + config.pause;
    }

    /// Until when something of the service may be here. A watchdog resets the node then.
    #[must_use]
    pub fn until(&self, config: &Config) -> Duration {
        self.good + config.stop
    }
}

#[cfg(test)]
mod tests;
