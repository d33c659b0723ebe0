//! The document that programs and webhooks receive.

use std::fmt;

use ha_core::clock::wall_clock;
use ha_failover::agent;
use serde::{Deserialize, Serialize};

/// A notification, as programs and webhooks receive it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Notification {
    /// Its number since the start of `failover-statusd`.
    pub(crate) sequence: u64,
    /// What happened.
    pub(crate) event: Event,
    /// The urgency.
    pub(crate) severity: Severity,
    /// The store; null if all are concerned.
    pub(crate) resource: Option<String>,
    /// The reporting node.
    pub(crate) node: String,
    /// The active node in the previous notification.
    pub(crate) from: Option<String>,
    /// The active node.
    pub(crate) to: Option<String>,
    /// The ownership epoch.
    pub(crate) epoch: Option<u64>,
    /// This node's related operation, such as `takeover` or `handover`.
    pub(crate) cause: Option<String>,
    /// When that operation began, as `failover history` shows it.
    pub(crate) operation: Option<String>,
    /// Who requested that operation, and why.
    pub(crate) reason: Option<String>,
    /// For `moved` after a failover: the milliseconds without service, excluding failure detection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) downtime_ms: Option<u64>,
    /// The state in a sentence, with the command to run.
    pub(crate) summary: String,
    /// Further problems.
    pub(crate) findings: Vec<String>,
    /// When the state was seen.
    pub(crate) at: String,
    /// Severity, node, summary, reason and findings as a chat message.
    pub(crate) text: String,
}

impl Notification {
    /// A notification about all stores.
    pub(super) fn new(
        sequence: u64,
        node: &str,
        event: Event,
        severity: Severity,
        summary: String,
    ) -> Self {
        Notification {
            sequence,
            event,
            severity,
            resource: None,
            node: node.to_owned(),
            from: None,
            to: None,
            epoch: None,
            cause: None,
            operation: None,
            reason: None,
            downtime_ms: None,
            text: format!("[{severity}] {node}: {}", node_ops::shown(&summary)),
            summary,
            findings: Vec::new(),
            at: wall_clock(),
        }
    }

    /// Chat receivers show only the text, so the reason is repeated there.
    pub(super) fn with_reason(mut self, reason: Option<&str>) -> Self {
        if let Some(reason) = reason.filter(|reason| *reason != agent::ROUTINE) {
            self.text += &format!("\nReason: {}", node_ops::shown(reason));
        }
        self.reason = reason.map(str::to_owned);
        self
    }

    pub(super) fn with_findings(mut self, findings: impl Iterator<Item = String>) -> Self {
        for finding in findings {
            self.text += &format!("\n- {}", node_ops::shown(&finding));
            self.findings.push(finding);
        }
        self
    }
}

/// The kinds of notification.
// The discriminant is the last byte of `MESSAGE_ID` in the systemd journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    #[serde(rename = "well")]
    Healthy = 0,
    Moved = 1,
    Degraded = 2,
    NoStandby = 3,
    #[serde(rename = "writes-held")]
    IoSuspended = 4,
    #[serde(rename = "nobody-serves")]
    NoActiveNode = 5,
    #[serde(rename = "cannot-tell")]
    StateUnknown = 6,
    SplitBrain = 7,
    #[serde(rename = "no-news")]
    FeedLost = 8,
    #[serde(rename = "news-again")]
    FeedRestored = 9,
    QuorumLost = 10,
    TakeoverBegun = 11,
    OperationFailed = 12,
    #[serde(rename = "held")]
    RecoveryBlocked = 13,
    FencingFailed = 14,
    Restarted = 15,
    Test = 255,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[cfg_attr(test, schemars(inline))]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Severity {
    Info,
    Warning,
    Critical,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
