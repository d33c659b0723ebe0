//! A node's preflight results as a checklist.

use std::fmt;

use super::view::View;
use crate::base::finding::Code;

/// One preflight check on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Check {
    /// The subject of the check.
    pub kind: CheckKind,
    /// The result.
    pub result: CheckResult,
    /// The age of the result in seconds; `None` if the check was not run.
    pub age_s: Option<u64>,
}

/// The subjects of the preflight checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CheckKind {
    /// The peers' fence devices respond.
    FenceDevice,
    /// The host provides the bridges, paths and devices that the containers need.
    Requirements,
    /// liblxc accepts the containers' configurations.
    ContainerConfig,
    /// The store can be mounted.
    Mount,
    /// The state directory is writable.
    StateDirectory,
    /// The resource comes up at boot, DRBD can reconnect, and an agent uses the current placement.
    NodeConfig,
}

impl CheckKind {
    /// All checks, in the order of [`View::checklist`].
    pub const ALL: &[Self] = &[
        Self::FenceDevice,
        Self::Requirements,
        Self::ContainerConfig,
        Self::Mount,
        Self::StateDirectory,
        Self::NodeConfig,
    ];

    fn of(code: Code) -> Self {
        match code {
            Code::FenceDeviceUnusable => Self::FenceDevice,
            Code::ContainerConfig => Self::ContainerConfig,
            Code::MountOptionRejected | Code::StoreCopyMounted => Self::Mount,
            Code::StateDirUnusable => Self::StateDirectory,
            Code::SharedSecretDiffers | Code::NotAtBoot | Code::AgentPlacementStale => {
                Self::NodeConfig
            }
            _ => Self::Requirements,
        }
    }
}

impl fmt::Display for CheckKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::FenceDevice => "fence device",
            Self::Requirements => "container requirements",
            Self::ContainerConfig => "container configuration",
            Self::Mount => "mount",
            Self::StateDirectory => "state directory",
            Self::NodeConfig => "node configuration",
        })
    }
}

/// The result of a preflight check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// The check found no problem.
    Passed,
    /// The check has a finding in [`View::preflight`].
    Failed,
    /// The check does not apply to the node, or has not run.
    NotChecked,
}

impl View {
    /// The result of each preflight check; empty if the node has reported none.
    #[must_use]
    pub fn checklist(&self) -> Vec<Check> {
        let Some(report) = &self.preflight else {
            return Vec::new();
        };
        // The report may stand in for one that could not be obtained.
        let incomplete = report.findings.iter().any(|f| f.code == Code::CannotBeRead);
        let check = |&kind: &CheckKind| {
            let cached_for = match kind {
                CheckKind::FenceDevice => report.fence_age_s,
                CheckKind::ContainerConfig => report.liblxc_age_s,
                CheckKind::Requirements => report.requirements_checked.then_some(0),
                CheckKind::Mount if self.tiebreaker => None,
                _ => (!incomplete).then_some(0),
            };
            let failed = report
                .findings
                .iter()
                .any(|f| CheckKind::of(f.code) == kind);
            let result = match cached_for {
                _ if failed => CheckResult::Failed,
                Some(_) => CheckResult::Passed,
                None => CheckResult::NotChecked,
            };
            let age_s = cached_for
                .or(failed.then_some(0))
                .map(|age| age.saturating_add(self.age_ms / 1000));
            Check {
                kind,
                result,
                age_s,
            }
        };
        CheckKind::ALL.iter().map(check).collect()
    }
}
