//! The model check: explores every history of two and three nodes within limits, with the real state machines.
//!
//! The model check has its own search, instead of a model-checking crate, for two reasons. First,
//! the states need a normal form to make their number finite: revisions, epochs, tickets and times
//! matter only in comparisons. Second, the liveness property ("from every reachable state, a node
//! can serve once enough nodes have returned") needs a second graph. A crate would provide only a
//! queue and a set.

mod explore;
mod tests;
mod world;

use std::cell::Cell;

use crate::refused::Refused;

/// Rules that are broken on purpose. The model check must detect each of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BrokenRule {
    /// The state machines skip the check that would raise this refusal.
    CheckSkipped(Refused),
    /// The fence-peer handler does not check that its node is the owner and is current.
    NonOwnerOutdatesPeers,
    /// DRBD does not suspend the writes of an owner that loses a node.
    IoNotSuspended,
    /// The engine does not compare the revision.
    RevisionNotCompared,
    /// The fence-peer handler skips its write when the current nodes stay the same.
    UnchangedRecordNotWritten,
    /// The agent has read DRBD's state before it read the record.
    DrbdReadBeforeRecord,
    /// The owner resumes I/O after it has only read the record, without writing it.
    IoResumedWithoutSwap,
    /// Before resume-io, the owner records only the disconnected peers as outdated, instead of all
    /// peers.
    OnlyLostPeersOutdated,
    /// The response to an older request is accepted as the response to the latest request.
    TicketNotCompared,
    /// DRBD accepts the result of a fence-peer handler although the peer has reconnected since the
    /// handler was called.
    StaleHandlerResultAccepted,
    /// I/O stays suspended after the fence-peer handler has failed, because the agent never resumes
    /// it.
    IoNeverResumed,
    /// A failed disk of the owner is not recorded.
    OwnDiskFailureNotRecorded,
    /// Another fault happens before a failed disk is recorded. This breaks no rule, but shows the
    /// limit of rule 7.
    FaultBeforeDiskFailureRecorded,
    /// A node that becomes Primary serves at once, without reading the record again.
    ServesWithoutConfirmingRecord,
    /// The owner counts its lease from the response to a renewal, instead of from the request.
    LeaseCountedFromResponse,
    /// A node that hangs is not reset.
    NoWatchdog,
    /// The engine confirms every renewal without checking who holds the lease, as a former etcd
    /// leader may do for a keep-alive.
    RenewalWithoutHolderCheck,
    /// Two clocks may differ by more than the margin.
    ClockDriftExceedsMargin,
    /// DRBD notices a lost connection later than `Config::notices_loss` says.
    LinkFailureNoticedLate,
    /// Proof that a node is off is kept when the record has changed since.
    StaleFencingEvidenceKept,
    /// A new owner does not restart its wait for the former owner's lease, although that node was
    /// connected as Primary during the wait.
    TakeoverWaitNotRestarted,
    /// A missing heartbeat is taken as proof that the node is off.
    MissedHeartbeatCountsAsFenced,
    /// A node that is not current takes over although it does not see all nodes.
    TakeoverWithoutSeeingAllPeers,
    /// A new owner relies on the former owner's last renewal as it was read before the takeover,
    /// instead of reading it again.
    PeerRenewalNotReadAgain,
    /// The engine confirms a renewal that no other node can see.
    RenewalInvisibleToPeers,
    /// The owner counts every disconnected node as outdated for rule 5.
    LostPeerCountsAsOutdated,
    /// I/O resumes without the engine because the peer is confirmed off. This breaks no existing
    /// rule, but shows that this tempting shortcut loses writes.
    PoweredOffPeerCountsAsOutdated,
}

thread_local! {
    static BROKEN_RULE: Cell<Option<BrokenRule>> = const { Cell::new(None) };
}

/// Whether the test on this thread breaks `rule`.
pub(crate) fn is_rule_broken(rule: BrokenRule) -> bool {
    BROKEN_RULE.get() == Some(rule)
}

/// Whether the current test skips the check that raises this refusal.
pub(crate) fn is_check_skipped(refusal: Refused) -> bool {
    match BROKEN_RULE.get() {
        Some(BrokenRule::CheckSkipped(skipped_refusal)) => refusal == skipped_refusal,
        Some(BrokenRule::NonOwnerOutdatesPeers) => {
            matches!(refusal, Refused::NotOwner | Refused::LastCurrent)
        }
        _ => false,
    }
}

/// Runs `check` with a rule broken.
pub(crate) fn with_broken_rule<T>(rule: BrokenRule, check: impl FnOnce() -> T) -> T {
    BROKEN_RULE.set(Some(rule));
    let result = check();
    BROKEN_RULE.set(None);
    result
}
