//! The result of a drill.

use std::fmt;

use serde::Serialize;

use super::workload::verdict::Verdict;

/// The result of a drill that ran to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DrillReport {
    pub(super) event: DrillTag,
    /// The resource.
    pub resource: String,
    /// Whether the drill passed.
    pub kept: bool,
    /// The record counts.
    pub verdict: Verdict,
    /// The downtime of each switchover and failover.
    pub gaps: Vec<Downtime>,
    /// What the DRBD configuration guarantees about acknowledged writes.
    pub promise: String,
    /// The node that the drill has left off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub powered_off: Option<String>,
}

/// Identifies the report in an event stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(inline))]
#[serde(rename_all = "kebab-case")]
pub(super) enum DrillTag {
    Drill,
}

/// The downtime that clients saw during one operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Downtime {
    /// A description of the operation.
    pub what: String,
    /// The longest time without an acknowledged write.
    pub ms: u64,
}

impl fmt::Display for DrillReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.verdict)?;
        for Downtime { what, ms } in &self.gaps {
            writeln!(f, "  {what:<22} {ms:>8} ms downtime")?;
        }
        let summary = if self.kept {
            "Nothing was lost, and only one node was active at a time."
        } else {
            "THE DRILL FAILED."
        };
        write!(f, "\n{summary}\nGuarantee: {}", self.promise)?;
        self.powered_off.iter().try_for_each(|node| {
            write!(
                f,
                "\n{node} is still off: power it on, or its stores have no standby."
            )
        })
    }
}
