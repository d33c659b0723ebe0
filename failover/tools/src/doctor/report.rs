//! The result of a check, as `doctor --json` prints it.

use std::collections::BTreeSet;

use serde::Serialize;

/// The result of checking a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Report {
    /// The nodes that were checked.
    pub nodes: Vec<String>,
    /// The DRBD version that the files were checked for.
    pub drbd: DrbdVersion,
    /// The number of errors.
    pub errors: usize,
    /// The number of warnings.
    pub warnings: usize,
    /// The problems, errors first. After corrections, only the remaining ones.
    pub findings: Vec<Finding>,
    /// The corrections, if they were requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fixed: Option<Vec<Fix>>,
}

impl Report {
    /// Keeps only the most severe finding about each `become-primary-on` line, since removing the
    /// line resolves them all.
    pub fn collapse_duplicates(&mut self) {
        const CODES: [&str; 3] = ["startup-owner", "boot-promotion", "become-primary-on"];
        let mut seen = BTreeSet::new();
        self.findings.retain(|f| {
            let line = f.evidence.first().map(|at| (at.file.clone(), at.line));
            !CODES.contains(&f.code.as_str()) || seen.insert((f.node.clone(), line))
        });
        self.count();
    }

    pub(super) fn count(&mut self) {
        self.errors = self
            .findings
            .iter()
            .filter(|f| f.severity == Severity::Error)
            .count();
        self.warnings = self.findings.len() - self.errors;
    }
}

/// The DRBD versions, which accept different options in drbd.conf.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum DrbdVersion {
    /// DRBD 8.4.
    #[serde(rename = "8.4")]
    V84,
    /// DRBD 9.
    #[serde(rename = "9")]
    V9,
}

/// A problem in the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Finding {
    /// The stable identifier, such as `missing-bridge`.
    pub code: String,
    /// How serious the problem is.
    pub severity: Severity,
    /// The affected node, if there is just one.
    pub node: Option<String>,
    /// The description.
    pub message: String,
    /// The lines that cause the problem.
    pub evidence: Vec<Position>,
    /// How to resolve it.
    pub remedy: String,
}

impl Finding {
    /// A finding of the failover manager's checks about a node. It has no position in a file.
    pub(super) fn of_node(node: &str, finding: ha_failover::Finding) -> Self {
        Finding {
            code: finding.code.as_str().into(),
            severity: match finding.severity {
                ha_failover::Severity::Error => Severity::Error,
                _ => Severity::Warning,
            },
            node: Some(node.to_owned()),
            message: format!("{}: {}", finding.subject, finding.evidence),
            evidence: Vec::new(),
            remedy: finding.remedy,
        }
    }
}

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum Severity {
    /// The setup will fail, or lose data.
    Error,
    /// The setup works, but should be changed.
    Warning,
}

/// A position in a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Position {
    /// The path.
    pub file: String,
    /// The line number, from 1.
    pub line: usize,
    /// The column, from 1.
    pub column: usize,
    /// The line, with secrets masked.
    pub text: String,
}

/// One correction to one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Fix {
    /// The node.
    pub node: String,
    /// The path, relative to the node's root.
    pub file: String,
    /// The description of the change.
    pub what: String,
}
