//! One node's conclusion about a resource.

use std::borrow::Cow;
use std::fmt;

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

use super::problem::{Problem, ProblemKind};
use ha_core::exit;
use ha_core::exit_status::ExitStatus;
use ha_core::remedy::{Advice, Remedy};

/// One node's conclusion about a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// The stable name of [`Verdict::kind`].
    pub word: Cow<'static, str>,
    /// The matching exit status: [`exit`].
    pub exit: u8,
    /// The state, its cause and the command to run, as text.
    #[doc(alias = "summary")]
    pub says: String,
    /// The commands that `says` recommends.
    pub remedies: Vec<Remedy>,
    /// Further problems, as text.
    pub degraded: Vec<String>,
    /// The entries of `degraded` that concern replication.
    pub(super) replication: Vec<Problem>,
    /// The others.
    pub(super) findings: Vec<Problem>,
}

impl Verdict {
    pub(super) fn new(kind: VerdictKind, exit: u8, summary: impl Into<Advice>) -> Self {
        let Advice { text, remedies } = summary.into();
        Verdict {
            word: kind.as_str().into(),
            exit,
            says: text,
            remedies,
            degraded: Vec::new(),
            replication: Vec::new(),
            findings: Vec::new(),
        }
    }

    pub(super) fn set_summary(&mut self, summary: impl Into<Advice>) {
        let Advice { text, remedies } = summary.into();
        (self.says, self.remedies) = (text, remedies);
    }

    pub(super) fn summary(&self) -> Advice {
        Advice {
            text: self.says.clone(),
            remedies: self.remedies.clone(),
        }
    }

    /// The state of the resource.
    #[must_use]
    pub fn kind(&self) -> VerdictKind {
        VerdictKind::from_name(&self.word)
    }

    /// The exit status as an enum.
    #[must_use]
    pub fn exit_status(&self) -> ExitStatus {
        self.exit.into()
    }

    pub(super) fn with_problems(mut self, replication: Vec<Problem>, others: Vec<Problem>) -> Self {
        self.degrade([replication, others].concat());
        self
    }

    pub(super) fn degrade(&mut self, problems: Vec<Problem>) {
        if !problems.is_empty() && self.exit == exit::DONE {
            self.exit = exit::DEGRADED;
            if let Some(says) = self.says.strip_suffix('.') {
                self.says = format!("{says}, DEGRADED.");
            }
        }
        problems.into_iter().for_each(|problem| self.add(problem));
    }

    /// Adds a problem and its line, but leaves the summary and exit status as they are.
    pub(super) fn add(&mut self, problem: Problem) {
        self.degraded.push(problem.text.clone());
        match problem.kind {
            ProblemKind::Other => self.findings.push(problem),
            _ => self.replication.push(problem),
        }
    }
}

/// The state of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub enum VerdictKind {
    /// The observing node is active; in an overview, any node is.
    #[serde(rename = "serving")]
    Active,
    /// A connected peer is Primary.
    #[serde(rename = "peer-serves")]
    PeerActive,
    /// No node is active.
    #[serde(rename = "nobody-serves")]
    NoActiveNode,
    /// The node has lost its peer or quorum, and DRBD blocks its writes.
    #[serde(rename = "writes-held")]
    IoSuspended,
    /// The replicas have diverged.
    #[serde(rename = "split-brain")]
    SplitBrain,
    /// Two connected nodes are Primary.
    #[serde(rename = "two-primaries")]
    TwoPrimaries,
    /// The resource is not configured in the kernel.
    #[serde(rename = "down")]
    Down,
    /// The resource has not been adopted.
    #[serde(rename = "not-managed")]
    NotManaged,
    /// The store has not been created.
    #[serde(rename = "not-set-up")]
    NotSetUp,
    /// The resource was handed back to other tools.
    #[serde(rename = "left-to-others")]
    HandedBack,
    /// It is unknown whether a node is active, or the verdict is from a newer release.
    #[serde(rename = "cannot-tell", other)]
    Unknown,
}

impl VerdictKind {
    /// The name in JSON, such as `serving`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "serving",
            Self::PeerActive => "peer-serves",
            Self::NoActiveNode => "nobody-serves",
            Self::IoSuspended => "writes-held",
            Self::SplitBrain => "split-brain",
            Self::TwoPrimaries => "two-primaries",
            Self::Down => "down",
            Self::NotManaged => "not-managed",
            Self::NotSetUp => "not-set-up",
            Self::HandedBack => "left-to-others",
            Self::Unknown => "cannot-tell",
        }
    }

    pub(super) fn from_name(name: &str) -> Self {
        Self::deserialize(StrDeserializer::<Error>::new(name)).unwrap_or(Self::Unknown)
    }
}

impl fmt::Display for VerdictKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Ranks an exit status by severity, from healthy (0) to split brain.
#[must_use]
pub fn rank(exit: u8) -> usize {
    const ORDER: [u8; 5] = [
        exit::DONE,
        exit::DEGRADED,
        exit::CANNOT_TELL,
        exit::NOBODY_SERVES,
        exit::SPLIT_BRAIN,
    ];
    ORDER.iter().position(|e| *e == exit).unwrap_or(ORDER.len())
}

/// The start of the summary for a resource whose I/O is suspended on `node`.
pub(super) fn suspended_summary(resource: &str, node: &str) -> String {
    format!("WRITES TO {resource} ARE SUSPENDED on {node}")
}
