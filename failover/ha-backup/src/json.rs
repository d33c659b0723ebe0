//! The stable JSON form of reports, as `backup --json` prints them.

use std::collections::BTreeMap;
use std::time::Duration;

use btrfs_ops::{Received, Relation};
use serde::Serialize;

use crate::catalogue::Entry;
use crate::decision::PruneDecision;
use crate::error::{Error, ErrorKind};
use crate::prune::PruneReport;
use crate::remote::ErrorReply;
use crate::repository::Listing;
use crate::restore::RestoreReport;
use crate::restore_test::{PassedTest, TestReport};
use crate::send::SendReport;
use crate::snapshot::{Quiescence, SnapshotReport};
use crate::status::StatusReport;
use crate::verify::VerifiedFile;

/// The JSON document of one report or error.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Document(Body);

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(untagged)]
enum Body {
    Error(ErrorReply),
    Snapshot(Snapshot),
    Send(Batch<Sent>),
    Receive(Receive),
    /// `list`: the snapshots of each container.
    List(BTreeMap<String, Vec<Entry>>),
    Status(Status),
    Verify(Vec<Verified>),
    Prune(Batch<PruneDecision>),
    Restore(Restore),
    /// `restore-test` with exactly one container named.
    RestoreTest(RestoreTest),
    RestoreTests(Batch<RestoreTest>),
}

/// An array if everything succeeded; otherwise the successes and the errors, one per line.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "{T}Batch"))]
#[serde(untagged)]
enum Batch<T> {
    Complete(Vec<T>),
    Partial { done: Vec<T>, error: String },
}

impl<T> Batch<T> {
    fn new(done: Vec<T>, failures: &[Error]) -> Self {
        match failures {
            [] => Self::Complete(done),
            _ => Self::Partial {
                done,
                error: Error::lines(failures).join("\n"),
            },
        }
    }
}

/// The result of `snapshot`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Snapshot {
    snapshot: String,
    /// The containers that were saved.
    containers: Vec<String>,
    /// The number of nested subvolumes.
    nested: usize,
    /// Containers whose root file system is not a subvolume.
    left_out: Vec<String>,
    /// Error messages.
    failed: Vec<String>,
    /// The omitted data of each container.
    not_in_it: BTreeMap<String, Vec<String>>,
    /// The number of containers that were frozen.
    frozen: usize,
    /// The longest freeze.
    frozen_ms: f64,
    /// The Btrfs transaction of each subvolume.
    transactions: Vec<u64>,
    single_transaction: bool,
}

/// A subvolume that `send` transferred.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Sent {
    container: String,
    snapshot: String,
    /// Null for a full send.
    parent: Option<String>,
    /// How the parent is related to the snapshot.
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    why: Option<Relation>,
    bytes: u64,
}

/// The result of `receive`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Receive {
    #[cfg_attr(feature = "schema", schemars(with = "Vec<serde_json::Value>"))]
    subvolumes: Vec<btrfs_ops::ReceivedSubvolume>,
    bytes: u64,
    commands: u64,
    decompressed: u64,
    ignored: u64,
}

/// The result of `status`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Status {
    copies: Vec<ContainerStatus>,
}

/// The backups of one container in one directory.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct ContainerStatus {
    dir: String,
    container: String,
    /// The newest intact backup.
    newest: Option<String>,
    age_s: Option<u64>,
    /// No backup is intact, or the container still exists and the newest exceeds the maximum age.
    old: bool,
    /// The container was removed after its newest backup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    removed: bool,
    /// The backups that do not count because they are dated in the future.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    in_future: Vec<String>,
    /// The data that the newest backup does not include.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    omitted: Vec<String>,
    /// The backup that last passed a restore test.
    tested: Option<String>,
    tested_age_s: Option<u64>,
}

/// A stream file that `verify` read.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Verified {
    file: String,
    ok: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    commands: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// The result of `restore`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Restore {
    /// The new container.
    container: String,
    #[serde(flatten)]
    restored: Restored,
}

/// A restore test that passed.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct RestoreTest {
    #[serde(flatten)]
    restored: Restored,
    command: String,
    /// The duration of the restore.
    restored_ms: f64,
    /// The duration of the whole test.
    all_ms: f64,
}

/// A restored snapshot.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Restored {
    snapshot: String,
    /// The original container.
    of: String,
    /// The data that the snapshot omits.
    not_in_it: Vec<String>,
    notes: Vec<String>,
}

impl Document {
    /// The document of a command that failed with this message.
    #[must_use]
    pub fn error(message: String) -> Self {
        Self(Body::Error(ErrorReply {
            error: message,
            absent: false,
        }))
    }
}

impl From<&Error> for Document {
    fn from(error: &Error) -> Self {
        Self(Body::Error(ErrorReply {
            error: format!("{error:#}"),
            absent: error.kind() == ErrorKind::NoRepository,
        }))
    }
}

impl From<&SnapshotReport> for Document {
    fn from(report: &SnapshotReport) -> Self {
        let saved = || report.containers.iter();
        Self(Body::Snapshot(Snapshot {
            snapshot: report.name.clone(),
            containers: saved().map(|c| c.container.clone()).collect(),
            nested: saved().map(|c| c.nested).sum(),
            left_out: report.skipped.clone(),
            failed: Error::lines(&report.failures),
            not_in_it: saved()
                .filter(|c| !c.omitted.is_empty())
                .map(|c| (c.container.clone(), c.omitted.clone()))
                .collect(),
            frozen: saved()
                .filter(|c| c.quiescence == Quiescence::Frozen)
                .count(),
            frozen_ms: millis(saved().map(|c| c.freeze_time).max().unwrap_or_default()),
            transactions: report.transactions.iter().map(|id| id.0).collect(),
            single_transaction: report
                .transactions
                .windows(2)
                .all(|pair| pair[0] == pair[1]),
        }))
    }
}

impl From<&SendReport> for Document {
    fn from(report: &SendReport) -> Self {
        let rows = report.sent.iter().map(|sent| Sent {
            container: sent.container.clone(),
            snapshot: sent.snapshot.clone(),
            parent: sent.parent.clone(),
            why: sent.relation,
            bytes: sent.bytes,
        });
        Self(Body::Send(Batch::new(rows.collect(), &report.failures)))
    }
}

impl From<&Received> for Document {
    fn from(received: &Received) -> Self {
        Self(Body::Receive(Receive {
            subvolumes: received.subvolumes.clone(),
            bytes: received.bytes.0,
            commands: received.commands,
            decompressed: received.decompressed,
            ignored: received.ignored,
        }))
    }
}

impl From<&Listing> for Document {
    fn from(listing: &Listing) -> Self {
        Self(Body::List(listing.containers.clone()))
    }
}

impl From<&[StatusReport]> for Document {
    fn from(reports: &[StatusReport]) -> Self {
        let mut copies = Vec::new();
        for report in reports {
            for status in &report.containers {
                let (newest, tested) = (status.newest.as_ref(), status.tested.as_ref());
                copies.push(ContainerStatus {
                    dir: report.dir.display().to_string(),
                    container: status.container.clone(),
                    newest: newest.map(|last| last.snapshot.clone()),
                    age_s: newest.map(|last| last.age.as_secs()),
                    old: status.stale,
                    removed: status.removed,
                    in_future: status.in_future.clone(),
                    omitted: status.omitted.clone(),
                    tested: tested.map(|last| last.snapshot.clone()),
                    tested_age_s: tested.map(|last| last.age.as_secs()),
                });
            }
        }
        Self(Body::Status(Status { copies }))
    }
}

impl From<&[VerifiedFile]> for Document {
    fn from(files: &[VerifiedFile]) -> Self {
        let rows = files.iter().map(|file| {
            let result = file.result.as_ref();
            Verified {
                file: file.path.display().to_string(),
                ok: result.is_ok(),
                bytes: result.ok().map(|summary| summary.bytes.0),
                commands: result.ok().map(|summary| summary.commands),
                error: result.err().map(|error| format!("{error:#}")),
            }
        });
        Self(Body::Verify(rows.collect()))
    }
}

impl From<&PruneReport> for Document {
    fn from(report: &PruneReport) -> Self {
        Self(Body::Prune(Batch::new(
            report.decisions.clone(),
            &report.failures,
        )))
    }
}

impl From<&RestoreReport> for Document {
    fn from(report: &RestoreReport) -> Self {
        Self(Body::Restore(Restore {
            container: report.container.clone(),
            restored: restored(report),
        }))
    }
}

impl From<&PassedTest> for Document {
    fn from(test: &PassedTest) -> Self {
        Self(Body::RestoreTest(restore_test(test)))
    }
}

impl From<&TestReport> for Document {
    fn from(report: &TestReport) -> Self {
        let rows = report.passed.iter().map(restore_test).collect();
        Self(Body::RestoreTests(Batch::new(rows, &report.failures)))
    }
}

fn restored(report: &RestoreReport) -> Restored {
    Restored {
        snapshot: report.snapshot.clone(),
        of: report.original.clone(),
        not_in_it: report.omitted.clone(),
        notes: report.remarks(),
    }
}

fn restore_test(test: &PassedTest) -> RestoreTest {
    RestoreTest {
        restored: restored(&test.restore),
        command: test.command.clone(),
        restored_ms: millis(test.restore_time),
        all_ms: millis(test.total_time),
    }
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
