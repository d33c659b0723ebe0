//! The reasons why an agent or the fence-peer handler may not take its next step.

use std::fmt;

/// The condition that prevents a node from being active, taking over or changing the record.
///
/// The safety checks raise their refusals through `unless`, so that the model check can skip a
/// check and must then find a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Refused {
    /// The record names another node as owner.
    NotOwner,
    /// The record does not count this node's replica as current.
    NotCurrent,
    /// This node's disk is not UpToDate, or something is out of sync.
    DiskNotUpToDate,
    /// Neither this node nor a connected one has usable data.
    NoData,
    /// The owner's lease is valid.
    LeaseHeld,
    /// The owner's lease has expired, but not long enough ago.
    Grace,
    /// A connected node is Primary.
    PeerPrimary,
    /// A node that is not connected may still answer clients.
    MaySpeak,
    /// This node's lease has ended or is about to end, so it can no longer be sure that no peer is
    /// active.
    EvidenceOver,
    /// The record would no longer name a current replica.
    LastCurrent,
    /// The switchover target is not connected, or not current.
    TargetNotReady,
    /// I/O is suspended until a disconnected peer is recorded as outdated.
    WritesWait,
    /// The engine has no record of this resource.
    NoRecord,
    /// The engine has not answered yet.
    NoAnswer,
}

impl Refused {
    /// Returns this refusal as an error unless `condition_holds` is true.
    pub(crate) fn unless(self, condition_holds: bool) -> Result<(), Self> {
        #[cfg(test)]
        if crate::check::is_check_skipped(self) {
            return Ok(());
        }
        if condition_holds { Ok(()) } else { Err(self) }
    }

    /// The stable name for programs and messages.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Refused::NotOwner => "not-owner",
            Refused::NotCurrent => "not-current",
            Refused::DiskNotUpToDate => "disk-not-up-to-date",
            Refused::NoData => "no-data",
            Refused::LeaseHeld => "lease-held",
            Refused::Grace => "grace",
            Refused::PeerPrimary => "peer-primary",
            Refused::MaySpeak => "may-speak",
            Refused::EvidenceOver => "evidence-over",
            Refused::LastCurrent => "last-current",
            Refused::TargetNotReady => "target-not-ready",
            Refused::WritesWait => "writes-wait",
            Refused::NoRecord => "no-record",
            Refused::NoAnswer => "no-answer",
        }
    }

    /// The meaning of the refusal, as a sentence for people.
    #[must_use]
    pub fn meaning(self) -> &'static str {
        match self {
            Refused::NotOwner => "the ownership record names another node as owner",
            Refused::NotCurrent => "according to the ownership record, another node has newer data",
            Refused::DiskNotUpToDate => {
                "the local disk is not UpToDate, or something is out of sync"
            }
            Refused::NoData => "no connected disk has the data",
            Refused::LeaseHeld => "the owner's lease is still valid",
            Refused::Grace => "the owner holds no lease; waiting for the grace period",
            Refused::PeerPrimary => "a connected node is Primary",
            Refused::MaySpeak => "a disconnected node may answer clients until its lease expires",
            Refused::EvidenceOver => "this node's lease was not renewed in time",
            Refused::LastCurrent => "no up-to-date replica would be left in the ownership record",
            Refused::TargetNotReady => "the switchover target is disconnected or not up to date",
            Refused::WritesWait => {
                "I/O is suspended until the disconnected peer is recorded as outdated"
            }
            Refused::NoRecord => "the witness has no record of this resource",
            Refused::NoAnswer => "the witness has not responded yet",
        }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.as_str(), self.meaning())
    }
}
