//! The model check: explores every history of two and three nodes within limits, with the real state machines.
//!
//! This uses its own search and not a crate for two reasons. The states need a normal form (revisions, epochs, tickets
//! and times only matter in comparisons), which makes their number finite. And the liveness property ("from every
//! reachable state, once enough has returned, a node can serve") is a question about a second graph. A crate would only
//! provide a queue and a set.

mod explore;
mod tests;
mod world;

use std::cell::Cell;

use crate::refused::Refused;

/// Rules that are broken on purpose. The model check must detect each of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Broken {
    /// The state machines skip the check that would raise this refusal.
    Comparison(Refused),
    /// The fence-peer handler does not check that its node is the owner and is current.
    AnyoneOutdates,
    /// DRBD does not suspend the writes of an owner that loses a node.
    NoFreeze,
    /// The engine does not compare the revision.
    AnyRevision,
    /// The fence-peer handler skips its write when the current nodes stay the same.
    SameSetNotWritten,
    /// The agent has read DRBD's state before it read the record.
    LookedBeforeRead,
    /// The owner resumes I/O after it has only read the record, without writing it.
    ResumedByReading,
    /// Before resume-io, the owner records only the disconnected peers as outdated, instead of all
    /// peers.
    ResumedForTheLostOnly,
    /// The response to an older request is accepted as the response to the latest request.
    AnyTicket,
    /// DRBD accepts the result of a fence-peer handler although the peer has reconnected since the
    /// handler was called.
    OldVerdict,
    /// I/O stays suspended after the fence-peer handler has failed, because the agent never resumes
    /// it.
    NeverResumed,
    /// A failed disk of the owner is not recorded.
    OwnDiskNotRecorded,
    /// Another fault happens before a failed disk is recorded. This breaks no rule, but shows the
    /// limit of rule 7.
    InTheWindow,
    /// A node that becomes Primary serves at once, without reading the record again.
    ServedUnconfirmed,
    /// The owner counts its lease from the response to a renewal, instead of from the request.
    CountedFromAnswer,
    /// A node that hangs is not reset.
    NoWatchdog,
    /// The engine confirms every renewal without checking who holds the lease, as a former etcd
    /// leader may do for a keep-alive.
    KeepAliveAlone,
    /// Two clocks may differ by more than the margin.
    NoMargin,
    /// DRBD notices a lost connection later than `Config::notices_loss` says.
    LossNoticedLate,
    /// Proof that a node is off is kept when the record has changed since.
    OldProof,
    /// A new owner does not restart its wait for the former owner's lease, although that node was
    /// connected as Primary during the wait.
    WaitNotBegunAgain,
    /// A missing heartbeat is taken as proof that the node is off.
    AlarmIsEvidence,
    /// A node that is not current takes over although it does not see all nodes.
    InSyncWithOnePeer,
    /// A new owner relies on the former owner's last renewal as it was read before the takeover,
    /// instead of reading it again.
    SilenceNotReadAgain,
    /// The engine confirms a renewal that no other node can see.
    RenewalUnseen,
    /// The owner counts every disconnected node as outdated for rule 5.
    LostIsOutdated,
    /// I/O resumes without the engine because the peer is confirmed off. This breaks no existing
    /// rule, but shows that this tempting shortcut loses writes.
    OffIsOutdated,
}

thread_local! {
    static BROKEN_RULE: Cell<Option<Broken>> = const { Cell::new(None) };
}

/// Whether the test on this thread breaks `rule`.
pub(crate) fn is_rule_broken(rule: Broken) -> bool {
    BROKEN_RULE.get() == Some(rule)
}

/// Whether the current test skips the check that raises this refusal.
pub(crate) fn is_check_skipped(comparison: Refused) -> bool {
    match BROKEN_RULE.get() {
        Some(Broken::Comparison(skipped)) => comparison == skipped,
        Some(Broken::AnyoneOutdates) => {
            matches!(comparison, Refused::NotOwner | Refused::LastCurrent)
        }
        _ => false,
    }
}

/// Runs `check` with a rule broken.
pub(crate) fn with_broken_rule<T>(rule: Broken, check: impl FnOnce() -> T) -> T {
    BROKEN_RULE.set(Some(rule));
    let result = check();
    BROKEN_RULE.set(None);
    result
}
