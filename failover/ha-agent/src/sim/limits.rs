//! The limits in the manual. A violation that matches none of them fails the history.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    /// A write is lost, after an operator has switched DRBD's protection off.
    UnrecordedSetting,
    /// Two nodes answer.
    UnguardedNode,
    UndetectedIsolation,
    /// The service is down although a capable node exists.
    OutdatedReplica,
    UncomparedReplica,
    ImpairedAgent,
    VoteInDoubt,
    TooManyFailovers,
    /// A node is reset.
    SlowStop,
    /// An operator has to switch a node on.
    LeftOff,
}

const LIMITS: &str = "introduction/limits.md";
const QUORUM: &str = "automatic-failover/quorum.md";

/// Each limit with its page, the beginning of its row there, and the most histories in 10 000 that may meet it.
#[rustfmt::skip]
pub(super) const ALL: [(Limit, &str, &str, u64); 10] = [
    (Limit::UnrecordedSetting,   LIMITS, "**Switching DRBD's protection off by hand**", 20),
    (Limit::UnguardedNode,       LIMITS, "**A dead or frozen agent cannot stop its isolated node**", 15),
    (Limit::UndetectedIsolation, QUORUM, "an isolated node runs until it detects the loss", 130),
    (Limit::OutdatedReplica,     LIMITS, "**A replica that is recorded as outdated needs its peers**", 110),
    (Limit::UncomparedReplica,   LIMITS, "**A replica that cannot rule out missed writes needs its peers**", 150),
    (Limit::ImpairedAgent,       LIMITS, "**A connected node keeps its store while its agent cannot act**", 200),
    (Limit::VoteInDoubt,         QUORUM, "a replica that loses its peer during the wait after a resync", 15),
    (Limit::TooManyFailovers,    LIMITS, "**Failovers to one node are limited**", 3),
    (Limit::SlowStop,            LIMITS, "**A node whose etcd lease ends has 3 s to stop**", 3),
    (Limit::LeftOff,             LIMITS, "**A fenced node can stay off**", 15),
];
