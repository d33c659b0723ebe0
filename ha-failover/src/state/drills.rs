//! The last drill of a resource that this node has run.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::base::error::Result;
use crate::base::files::{read_json, write_json};
use crate::placement::{Fence, Resource, fnv1a};

/// A drill that ran to its end.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LastDrill {
    /// When it ended, in seconds since 1970.
    pub at: i64,
    /// Whether nothing was lost.
    pub passed: bool,
    /// Whether `failover-agent` moved the store.
    pub automatic: bool,
    /// Identifies the fence settings that it has tested; `None` before release 0.2.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fence: Option<u64>,
}

/// Secrets are masked in the serialized form, so a new password changes nothing.
fn digest(fence: &Fence) -> Option<u64> {
    let mut settings = serde_json::to_value(fence).ok()?;
    settings.as_object_mut()?.remove("deadline");
    // Programs that read JSON numbers as floats keep 53 bits.
    Some(fnv1a(&settings.to_string()) >> 16)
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

    /// Whether it has run with other fence settings than these, and so says nothing about them.
    #[must_use]
    pub fn predates(&self, fence: &Fence) -> bool {
        self.fence.is_some() && self.fence != digest(fence)
    }

    /// Records a drill with a power-off that has just ended, with the fence settings that it has tested.
    ///
    /// # Errors
    ///
    /// If the state directory cannot be written.
    pub fn record_for(
        state_dir: &Path,
        resource: &Resource,
        passed: bool,
        automatic: bool,
    ) -> Result<()> {
        let drill = LastDrill {
            fence: digest(&resource.fence),
            ..LastDrill::now(passed, automatic)
        };
        write_json(&path(state_dir, &resource.name), &drill)
    }

    /// Like [`LastDrill::record_for`], but the drill also counts after the fence settings have changed.
    ///
    /// # Errors
    ///
    /// If the state directory cannot be written.
    pub fn record(state_dir: &Path, resource: &str, passed: bool, automatic: bool) -> Result<()> {
        write_json(
            &path(state_dir, resource),
            &LastDrill::now(passed, automatic),
        )
    }

    fn now(passed: bool, automatic: bool) -> Self {
        LastDrill {
            at: jiff::Timestamp::now().as_second(),
            passed,
            automatic,
            fence: None,
        }
    }
}
