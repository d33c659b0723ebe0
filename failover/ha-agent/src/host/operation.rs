//! The request behind an [`Operation`], and what its outcome means to the supervisor.

use ha_failover::{Action, Attestation, Code, Outcome, Refusal, Request, Takeover};

use super::job::{FailureKind, Operation};

impl Operation {
    /// `None` unless it is one request to the local planner.
    pub(crate) fn request(&self) -> Option<Request> {
        Some(match self {
            Self::Promote | Self::ExplainQuorum | Self::Examine | Self::Switch(_) => return None,
            Self::Up => Request::Up,
            Self::Down => Request::Down,
            Self::Stop => Request::Stop,
            Self::ForceStop => Attestation::new("failover-agent: a peer may be active")
                .map_or(Request::Stop, Request::stop_failing_writes),
            Self::Restart(containers) => {
                let (first, others) = containers.split_first()?;
                Request::restart_together(first, others)
            }
            Self::Start {
                epoch,
                routine,
                requested,
                from,
            } => {
                let mut takeover = Takeover::default();
                (takeover.routine, takeover.by_quorum) = (*routine, epoch.is_none());
                (takeover.requested, takeover.from) = (*requested, from.clone());
                takeover.granted = epoch.map(|epoch| format!("etcd, epoch {epoch}"));
                Request::Takeover(takeover)
            }
        })
    }

    pub(crate) fn restarted_containers(&self) -> &[String] {
        match self {
            Self::Restart(containers) => containers,
            _ => &[],
        }
    }

    /// `None` if it has succeeded.
    pub(crate) fn failure(&self, outcome: &Outcome) -> Option<FailureKind> {
        Some(match outcome {
            Outcome::Done | Outcome::Incomplete { .. } => return None,
            Outcome::Interrupted { .. } => FailureKind::NotBegun,
            // That is no sign of a store that cannot be stopped.
            _ if matches!(self, Self::Restart(_)) && is_overdue_start(outcome) => {
                FailureKind::Failed
            }
            Outcome::Unknown { .. } => FailureKind::TimedOut,
            Outcome::Undone { step, .. } | Outcome::Failed { step, .. }
                if step == Action::PromoteQuorate.name() =>
            {
                FailureKind::NotPromoted
            }
            Outcome::Refused(refusal) => self.refused(refusal),
            _ => FailureKind::Failed,
        })
    }

    pub(crate) fn refused(&self, refusal: &Refusal) -> FailureKind {
        let passing = [Code::NoQuorum, Code::PeerPrimary, Code::IoSuspended];
        match self {
            Self::Start { .. } if passing.iter().any(|code| refusal.because_of(*code)) => {
                FailureKind::NotPromoted
            }
            // The obstacle is on this node, not on the target.
            Self::Switch(_) if refusal.because_of(Code::ContainerState) => FailureKind::NotBegun,
            Self::Switch(_) if is_only_in_use(refusal) => FailureKind::InUse,
            _ => FailureKind::Refused,
        }
    }
}

/// Whether a container has not started within its deadline.
pub(crate) fn is_overdue_start(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Unknown { step, .. } if step == "start-container")
}

fn is_only_in_use(refusal: &Refusal) -> bool {
    let codes = refusal.findings.iter().map(|finding| finding.code);
    codes
        .filter(|code| refusal.because_of(*code))
        .all(|code| code == Code::MountHeld)
        && refusal.because_of(Code::MountHeld)
}
