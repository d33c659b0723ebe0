//! The result of an operation.

use crate::base::finding::Refusal;
use crate::exec::world::{Done, Failure};
use crate::model::plan::Lasting;
use serde::{Deserialize, Serialize};

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub enum Outcome {
    /// All steps are done.
    Done,
    /// Everything is done except these steps; the service stays as it is after
    /// their failure.
    #[non_exhaustive]
    Incomplete {
        /// The steps that failed, and why.
        failed: Vec<(String, Failure)>,
    },
    /// Nothing was done, for these reasons.
    Refused(Refusal),
    /// It could not be started, or could not be recorded.
    #[non_exhaustive]
    Error {
        /// The error with its causes.
        message: String,
    },
    /// It was asked to end before its first step.
    #[non_exhaustive]
    Interrupted {
        /// The changes until then.
        left: String,
    },
    /// A step failed, and everything before it was undone.
    #[non_exhaustive]
    Undone {
        /// The step that failed, e.g. `demote`.
        step: String,
        /// Why.
        cause: Failure,
        /// What the undo does not restore.
        lasting: Vec<Lasting>,
    },
    /// A step failed, and there was nothing to undo or undoing failed too.
    #[non_exhaustive]
    Failed {
        /// The step that failed.
        step: String,
        /// Why.
        cause: Failure,
        /// What could not be undone, and why.
        not_undone: Vec<(String, Failure)>,
        /// Changes of earlier steps that remain.
        lasting: Vec<Lasting>,
    },
    /// A step exceeded its deadline. Nothing more was done.
    #[non_exhaustive]
    Unknown {
        /// The step.
        step: String,
        /// The error.
        cause: Failure,
        /// Changes until then that no rerun reverts.
        lasting: Vec<Lasting>,
    },
    /// Another node, to which it was passed on, did not do it.
    #[non_exhaustive]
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
