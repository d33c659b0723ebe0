//! Other programs that would manage a store.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::base::finding::{Code, Severity};

/// Another program that would manage a store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Conflict {
    /// Its stable name.
    pub code: Code,
    /// How serious it is.
    pub severity: Severity,
    /// The file or link that shows it.
    pub file: PathBuf,
    /// The line in it, from 1; 0 if the existence of the file is enough.
    pub line: usize,
    /// The column in that line, from 1.
    pub column: usize,
    /// That line.
    pub text: String,
    /// What it would do.
    pub what: String,
    /// The suggested remedy.
    pub remedy: String,
}
