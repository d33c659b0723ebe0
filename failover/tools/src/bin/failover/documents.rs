//! The documents of `failover --json`. Their doc comments are the descriptions in the schema.

use std::collections::BTreeMap;

use ha_admin::backup_program::ScheduledSnapshot;
use ha_failover::disarmed::Mode;
use ha_failover::facts::SnapshotFacts;
use ha_failover::journal::HistoryEntry;
use ha_failover::operate::{EventRecord, SCHEMA};
use ha_failover::setup::Checked;
use ha_failover::status::{Overview, StatusRecord, VerdictKind};
use ha_failover::watch::Snapshot;
use ha_failover::{Finding, SpaceReport};
use serde::Serialize;
use tools::drill::DrillReport;

use crate::agent::ControllerStatus;

/// One line of standard output.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(crate) struct Line<T> {
    /// The format version. It changes when a field is removed or redefined.
    #[cfg_attr(feature = "schema", schemars(extend("const" = SCHEMA)))]
    schema: u32,
    #[serde(flatten)]
    document: T,
}

impl<T> Line<T> {
    pub(crate) fn new(document: T) -> Self {
        Line {
            schema: SCHEMA,
            document,
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(untagged)]
pub(crate) enum Document<'a> {
    /// Operations and `plan`
    Event(&'a EventRecord),
    /// The plan of `create`, `apply`, `replace-disk` and similar commands, before their events
    AdminPlan(&'a ha_admin::PlanSummary),
    /// `checklist`
    Checklist(&'a ha_admin::Checklist),
    /// `check-machines`
    Machines(&'a ha_admin::MachinesReport),
    /// `containers`
    Containers(&'a ha_admin::ContainerList),
    /// `logs`
    Logs {
        resource: &'a str,
        container: &'a str,
        /// One line of the container's console, or about one of its starts.
        console: &'a str,
    },
    /// `drill`
    Drill(&'a DrillReport),
    /// `status`
    Status {
        /// The observing node.
        node: &'a str,
        /// The placement file.
        placement: &'a str,
        /// The most severe state of any resource.
        verdict: Option<VerdictKind>,
        /// The exit status.
        exit: u8,
        /// The resources of this node.
        resources: Vec<StatusEntry<'a>>,
    },
    /// `watch`
    Watch(&'a Snapshot),
    /// `why`
    Why {
        resource: &'a str,
        node: &'a str,
        /// Whether the node is active.
        serves: bool,
        /// Why the node cannot take over; empty if it can.
        findings: &'a [Finding],
    },
    /// `history`
    History {
        resource: &'a str,
        node: &'a str,
        /// The node's operations, oldest first.
        operations: &'a [HistoryEntry],
    },
    /// `snapshots`
    Snapshots {
        resource: &'a str,
        /// The named snapshots, by container.
        snapshots: &'a BTreeMap<String, Vec<SnapshotFacts>>,
        /// Those of the backup jobs, by container.
        scheduled: &'a BTreeMap<String, Vec<ScheduledSnapshot>>,
        /// Why `scheduled` may lack some, or not know that the target has them.
        #[serde(skip_serializing_if = "Option::is_none")]
        problem: Option<&'a str>,
    },
    /// `space`
    Space {
        resource: &'a str,
        space: &'a SpaceReport,
    },
    /// `verify`, `scrub`: progress
    CheckProgress {
        resource: &'a str,
        job: &'a ha_failover::watch::Job,
    },
    /// `verify`, `scrub`: the end
    Check {
        resource: &'a str,
        /// Null if the check was cancelled, or with `--last` if none has completed.
        result: Option<&'a ha_failover::operate::integrity::CheckResult>,
        /// The exit status for this resource.
        exit: u8,
    },
    /// `init`
    Init {
        /// The placement file.
        placement: &'a str,
        /// Whether the file was written.
        written: bool,
        /// The generated placement.
        text: &'a str,
        /// Assumptions to review.
        assumed: &'a [String],
        /// Settings that could not be detected.
        to_fill_in: &'a [String],
        /// What was omitted, and why.
        left_out: &'a [String],
        /// What the first switchover would change.
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        changes: &'a [String],
    },
    /// `init --check`
    InitCheck {
        node: &'a str,
        placement: &'a str,
        resources: &'a [Checked],
    },
    /// `explain`
    Explain { code: &'a str, meaning: &'a str },
    /// `peer-key`
    PeerKey {
        /// The line for `authorized_keys`.
        line: &'a str,
    },
    /// `disarm`, `arm`
    Disarm {
        /// The mode; null after `arm`.
        disarmed: Option<Mode>,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<&'a str>,
    },
    /// `resume`
    Resume {
        /// The resource.
        resumed: &'a str,
    },
    /// `power`
    Power {
        node: &'a str,
        /// What its fence device reports.
        power: &'a ha_failover::Power,
    },
}

/// One resource in `failover status`.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(crate) struct StatusEntry<'a> {
    #[serde(flatten)]
    pub(crate) local: StatusRecord,
    /// The cluster-wide status, if the peers were queried.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) everywhere: Option<&'a Overview>,
    /// The entry of `failover-agent status`, `runs: false`, or Pacemaker's failures.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(
        feature = "schema",
        schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")
    )]
    pub(crate) agent: Option<ControllerStatus>,
}
