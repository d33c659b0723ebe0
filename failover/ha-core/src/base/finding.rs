//! Findings: what prevents an operation, or should be known before it.

mod code;

use std::fmt;

use node_ops::shown;
use serde::{Deserialize, Serialize};

use super::remedy::{Advice, Remedy};
pub use code::Code;

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Severity {
    /// The operation continues; the operator should know this.
    Warning,
    /// The operation is refused.
    Error,
}

/// A problem that a check found, with its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Finding {
    /// The stable code.
    pub code: Code,
    /// How serious it is.
    pub severity: Severity,
    /// The object, e.g. `r0`, `/srv/store1`, `container app`.
    pub subject: String,
    /// The observation.
    pub evidence: String,
    /// The suggested remedy.
    pub remedy: String,
    /// The commands that `remedy` recommends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedies: Vec<Remedy>,
}

impl Finding {
    /// Creates a finding that refuses the operation.
    pub fn error(
        code: Code,
        subject: impl Into<String>,
        evidence: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Finding::new(Severity::Error, code, subject, evidence, remedy.into())
    }

    /// Creates a finding that does not stop the operation.
    pub fn warning(
        code: Code,
        subject: impl Into<String>,
        evidence: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Finding::new(Severity::Warning, code, subject, evidence, remedy.into())
    }

    /// Creates a finding about `subject`, with what was seen and what to do.
    pub fn new(
        severity: Severity,
        code: Code,
        subject: impl Into<String>,
        evidence: impl Into<String>,
        remedy: impl Into<Advice>,
    ) -> Self {
        let Advice { text, remedies } = remedy.into();
        Finding {
            code,
            severity,
            subject: subject.into(),
            evidence: evidence.into(),
            remedy: text,
            remedies,
        }
    }

    /// Replaces the remedy by a text that recommends no command.
    pub fn replace_remedy(&mut self, text: impl Into<String>) {
        self.remedy = text.into();
        self.remedies.clear();
    }

    /// The remedy as text, with the commands that it recommends.
    pub fn advice(&self) -> Advice {
        Advice {
            text: self.remedy.clone(),
            remedies: self.remedies.clone(),
        }
    }

    /// The object and the observation, without naming the object twice: the
    /// text of an error in a file already begins with the file.
    pub fn said(&self) -> String {
        let (of, object) = match self.subject.rsplit_once(": ") {
            Some((of, object)) => (format!("{of}: "), object),
            None => (String::new(), self.subject.as_str()),
        };
        match self.evidence.strip_prefix(object) {
            Some(rest) if !rest.starts_with(char::is_alphanumeric) => {
                format!("{of}{}", self.evidence)
            }
            _ => format!("{}: {}", self.subject, self.evidence),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let weight = match self.severity {
            Severity::Warning => "warning",
            Severity::Error => "error",
        };
        // Any of them may contain names of processes, containers and files. It stays one line: none of them can look
        // like another finding.
        let (said, remedy) = (self.said(), shown(&self.remedy));
        let said = shown(&said);
        write!(f, "{weight} {}: {said}; {remedy}", self.code)
    }
}

/// Why an operation is refused: all findings, not only the first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[error("{request} {resource}: refused{}", lines(findings))]
pub struct Refusal {
    /// The requested operation.
    pub request: String,
    /// The resource.
    pub resource: String,
    /// Errors first, warnings after them.
    pub findings: Vec<Finding>,
}

impl Refusal {
    /// Whether one of the errors has this code.
    #[must_use]
    pub fn because_of(&self, code: Code) -> bool {
        self.findings
            .iter()
            .any(|f| f.severity == Severity::Error && f.code == code)
    }
}

/// Each finding on a line of its own.
fn lines(findings: &[Finding]) -> String {
    findings.iter().map(|f| format!("\n  {f}")).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn control_characters_in_a_finding_are_escaped() {
        let evidence = "process 1 (\x1b[2J\n  error)";
        let finding = Finding::error(Code::MountHeld, "/srv", evidence, "stop it");
        let text = finding.to_string();
        assert!(text.contains(r"(\x1b[2J\n  error)"), "{text}");
    }

    #[test]
    fn subject_is_not_repeated_if_the_evidence_starts_with_the_subject() {
        let place = "/etc/drbd.conf:3:1: expected `;`";
        for (subject, evidence, said) in [
            ("/etc/drbd.conf", place, place.to_owned()),
            ("node1: /etc/drbd.conf", place, format!("node1: {place}")),
            ("r0", "r01 is up", "r0: r01 is up".into()),
            ("r0", "no connection", "r0: no connection".into()),
        ] {
            let finding = Finding::error(Code::DrbdConfUnusable, subject, evidence, "correct it");
            assert_eq!(finding.said(), said);
        }
    }

    #[test]
    fn each_code_has_one_unique_name_in_json_and_text() {
        let mut seen = std::collections::BTreeSet::new();
        for code in Code::ALL {
            assert_eq!(serde_json::to_value(code).unwrap(), code.as_str());
            assert!(seen.insert(code.as_str()), "{code} twice");
        }
    }
}
