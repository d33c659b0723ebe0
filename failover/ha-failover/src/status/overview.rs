//! The cluster-wide status of one resource.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::{self, Write};

use serde::{Deserialize, Serialize};

use super::problem::{Problem, ProblemKind};
use super::verdict::VerdictKind;
use super::view::View;
use ha_core::exit;
use ha_core::exit_status::ExitStatus;
use ha_core::human;
use ha_core::remedy::Remedy;

/// A node's entry is printed with its age from this many milliseconds on.
const SHOW_AGE_MS: u64 = 5000;

/// One resource on all its nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Overview {
    /// The resource.
    pub resource: String,
    /// The state and the command to run, as text.
    pub summary: String,
    /// The commands that `summary` recommends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedies: Vec<Remedy>,
    /// The matching exit status.
    pub exit: u8,
    /// The state, such as `serving`.
    #[cfg_attr(feature = "schema", schemars(with = "VerdictKind"))]
    pub verdict: Cow<'static, str>,
    /// Further problems, as text.
    pub degraded: Vec<String>,
    /// The entries of `degraded` that concern replication.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) replication: Vec<Problem>,
    /// The other entries of `degraded`, with their codes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) findings: Vec<Problem>,
    /// Whether I/O is suspended until a peer reconnects or is fenced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) io_suspended: Option<bool>,
    /// The nodes, by name.
    pub nodes: BTreeMap<String, View>,
    /// Contradictions between the nodes.
    pub disagree: Vec<String>,
    /// The entries of `disagree` that concern the placement.
    #[serde(skip)]
    pub(crate) placement_differences: Vec<String>,
}

impl Overview {
    /// [`Overview::verdict`] as an enum.
    #[must_use]
    pub fn kind(&self) -> VerdictKind {
        VerdictKind::from_name(&self.verdict)
    }

    /// The exit status as an enum.
    #[must_use]
    pub fn exit_status(&self) -> ExitStatus {
        self.exit.into()
    }

    /// The node that reports itself as active; in a split brain, the first of them.
    #[must_use]
    pub fn active_node(&self) -> Option<&str> {
        self.nodes
            .iter()
            .find(|(_, view)| view.serves)
            .map(|(node, _)| node.as_str())
    }

    /// Whether I/O is suspended until a peer reconnects or is fenced.
    #[must_use]
    #[doc(alias = "io_suspended")]
    pub fn writes_are_held(&self) -> bool {
        self.io_suspended == Some(true)
    }

    /// The state in a few words, without cause or remedy.
    #[must_use]
    pub fn headline(&self) -> String {
        let name = &self.resource;
        match (self.kind(), self.active_node()) {
            (VerdictKind::SplitBrain | VerdictKind::TwoPrimaries, _) => {
                format!("{name}: split brain")
            }
            _ if self.writes_are_held() => format!("{name}: I/O is suspended"),
            (VerdictKind::IoSuspended, _) => format!("{name}: no quorum"),
            (_, Some(node)) => format!("{name} is active on {node}"),
            (VerdictKind::Active | VerdictKind::PeerActive, _) => {
                format!("{name} is Primary on a peer")
            }
            (VerdictKind::NoActiveNode, _) => format!("{name} has no active node"),
            (VerdictKind::NotManaged, _) => format!("{name} is not managed yet"),
            (VerdictKind::NotSetUp, _) => format!("{name} is not set up yet"),
            (VerdictKind::HandedBack, _) => format!("{name} is managed by other tools"),
            (VerdictKind::Down | VerdictKind::Unknown, _) => format!("{name}: state unknown"),
        }
    }

    /// The entries of [`Overview::degraded`], with their kinds.
    #[must_use]
    pub fn degradations(&self) -> Vec<Problem> {
        let classify = |text: &String| {
            let mut known = self.replication.iter().chain(&self.findings);
            let known = known.find(|p| p.text == *text).cloned();
            known.unwrap_or_else(|| Problem::untyped(text.clone()))
        };
        self.degraded.iter().map(classify).collect()
    }

    /// Each problem once: the degradations, then the nodes that are unreachable or not ready.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let of_nodes = self.nodes.iter().filter_map(|(node, view)| {
            let (kind, text) = match &view.unknown {
                Some(why) => (
                    ProblemKind::Unreachable,
                    format!("no status from {node}: {why}"),
                ),
                None => (
                    ProblemKind::CannotTakeOver,
                    format!("{node} is not ready: {}", view.obstacle()?),
                ),
            };
            Some(Problem {
                remedies: view.remedies.clone(),
                ..Problem::new(kind, Some(node), text)
            })
        });
        self.degradations().into_iter().chain(of_nodes).collect()
    }

    /// Adds a problem that does not interrupt the service.
    pub fn degrade(&mut self, why: String) {
        self.degraded.push(why);
        if self.exit == exit::DONE {
            self.exit = exit::DEGRADED;
        }
    }
}

impl fmt::Display for Overview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.summary.clone();
        for problem in &self.degraded {
            write!(text, "\n  degraded: {problem}")?;
        }
        for subject in &self.disagree {
            write!(text, "\n  the nodes do not agree on {subject}")?;
        }
        let width = self.nodes.keys().map(String::len).max().unwrap_or_default();
        for (node, view) in &self.nodes {
            write!(text, "\n  {node:width$}  ")?;
            if let Some(why) = &view.unknown {
                write!(text, "no status: {why}")?;
                continue;
            }
            let role = view.role.as_deref().unwrap_or("down");
            let disk = view.disk.as_deref().unwrap_or("-");
            write!(text, "{role:9}  {disk:12}  {}", view.state())?;
            if let Some((running, all)) = view.containers {
                write!(text, ", {running} of {all} containers running")?;
            }
            if !view.kept_stopped.is_empty() {
                write!(text, " (kept stopped: {})", view.kept_stopped.join(", "))?;
            }
            if let Some(why) = view.obstacle() {
                write!(text, ": {why}")?;
            }
            if view.age_ms >= SHOW_AGE_MS {
                write!(text, " ({} ago)", human::seconds(view.age_ms / 1000))?;
            }
        }
        // Parts of the text come from peers.
        fmt::Display::fmt(&node_ops::shown_lines(&text), f)
    }
}
