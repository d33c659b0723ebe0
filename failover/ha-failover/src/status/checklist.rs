//! A node's preflight results as a checklist.

use super::view::View;
use ha_core::finding::Code;
pub use ha_core::model::readiness::CheckKind;
use ha_core::model::readiness::Rule;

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
                .any(|f| Rule::of(f.code).kind == kind);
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
