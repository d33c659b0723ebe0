//! The last drill of a resource that this node has run.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::base::error::Result;
use crate::base::files::{read_json, write_json};

/// A drill that ran to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LastDrill {
    /// When it ended, in seconds since 1970.
    pub at: i64,
    /// Whether nothing was lost.
    pub passed: bool,
    /// Whether `failover-agent` moved the store.
    pub automatic: bool,
}

fn path(state_dir: &Path, resource: &str) -> PathBuf {
    state_dir.join(resource).join("drill.json")
}

impl LastDrill {
    /// Reads the record of the last drill with a power-off; `None` if there was none.
    ///
    /// # Errors
    ///
    /// If it exists and cannot be read.
    pub fn read(state_dir: &Path, resource: &str) -> Result<Option<Self>> {
        read_json(&path(state_dir, resource))
    }

    /// Records a drill with a power-off that has just ended.
    ///
    /// # Errors
    ///
    /// If the state directory cannot be written.
    pub fn record(state_dir: &Path, resource: &str, passed: bool, automatic: bool) -> Result<()> {
        write_json(
            &path(state_dir, resource),
            &LastDrill {
                at: jiff::Timestamp::now().as_second(),
                passed,
                automatic,
            },
        )
    }
}
