//! The result of an operation.

use serde::{Deserialize, Serialize};

use crate::base::done::Failure;
use crate::base::finding::Refusal;
use crate::model::plan::Irreversible;

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub enum Outcome {
    /// All steps are done.
    Done,
    /// The operation finished, but some steps failed without causing a rollback.
    Incomplete {
        /// The steps that failed, and why.
        failed: Vec<(String, Failure)>,
    },
    /// The operation was refused. Nothing was changed.
    Refused(Refusal),
    /// The operation could not be started or recorded.
    Error {
        /// The error with its causes.
        message: String,
    },
    /// The operation was cancelled before its first step.
    Interrupted {
        /// The changes until then.
        left: String,
    },
    /// A step failed, and the operation was rolled back.
    Undone {
        /// The step that failed, e.g. `demote`.
        step: String,
        /// The cause of the failure.
        cause: Failure,
        /// What the rollback does not restore.
        lasting: Vec<Irreversible>,
    },
    /// A step failed, and the plan has no rollback or the rollback failed too.
    Failed {
        /// The step that failed.
        step: String,
        /// The cause of the failure.
        cause: Failure,
        /// What could not be rolled back, and why.
        not_undone: Vec<(String, Failure)>,
        /// Changes of earlier steps that remain.
        lasting: Vec<Irreversible>,
    },
    /// A step exceeded its deadline. Nothing more was done.
    Unknown {
        /// The step.
        step: String,
        /// The error.
        cause: Failure,
        /// Changes until then that no rerun reverts.
        lasting: Vec<Irreversible>,
    },
    /// The operation was forwarded to a peer and failed there.
    Elsewhere {
        /// The node.
        node: String,
        /// The exit status of the command there: [`exit`](crate::exit).
        exit: u8,
        /// Its message.
        text: String,
    },
    /// Stopped by a test hook, as in a crash.
    Crashed,
}
