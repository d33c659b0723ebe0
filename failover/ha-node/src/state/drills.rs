//! The last drill of a resource that this node has run.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use ha_core::error::Result;
use ha_core::files::{read_json, write_json};
use ha_core::placement::{Fence, Resource, fnv1a};
use ha_core::stored;

/// A drill that ran to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LastDrill {
    /// When the drill ended, in seconds since 1970.
    pub at: i64,
    /// Whether the drill lost nothing.
    pub passed: bool,
    /// Whether `failover-agent` moved the store.
    pub automatic: bool,
    /// A digest of the fence settings that the drill has tested; `None` in records from before
    /// release 0.2.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fence: Option<u64>,
}

/// Hashes the fence settings, except for their deadline. Secrets are masked in the serialized
/// settings, so a new password does not change the digest.
fn fence_settings_digest(fence: &Fence) -> Option<u64> {
    let mut settings = serde_json::to_value(fence).ok()?;
    settings.as_object_mut()?.remove("deadline");
    // The hash is shortened to 48 bits, because programs that read JSON numbers as floats keep only
    // 53 bits.
    Some(fnv1a(&settings.to_string()) >> 16)
}

fn drill_record_path(state_dir: &Path, resource: &str) -> PathBuf {
    state_dir.join(resource).join(stored::DRILL.name)
}

impl LastDrill {
    /// Reads the record of the last drill with a power-off; `None` if there was none.
    ///
    /// # Errors
    ///
    /// If the record exists and cannot be read.
    pub fn read(state_dir: &Path, resource: &str) -> Result<Option<Self>> {
        read_json(&drill_record_path(state_dir, resource))
    }

    /// Whether the drill ran with fence settings other than `fence`, and so says nothing about
    /// `fence`.
    #[must_use]
    pub fn predates(&self, fence: &Fence) -> bool {
        self.fence.is_some() && self.fence != fence_settings_digest(fence)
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
            fence: fence_settings_digest(&resource.fence),
            ..LastDrill::ended_now(passed, automatic)
        };
        write_json(&drill_record_path(state_dir, &resource.name), &drill)
    }

    /// Like [`LastDrill::record_for`], but the drill also counts after the fence settings have changed.
    ///
    /// # Errors
    ///
    /// If the state directory cannot be written.
    pub fn record(state_dir: &Path, resource: &str, passed: bool, automatic: bool) -> Result<()> {
        write_json(
            &drill_record_path(state_dir, resource),
            &LastDrill::ended_now(passed, automatic),
        )
    }

    fn ended_now(passed: bool, automatic: bool) -> Self {
        LastDrill {
            at: jiff::Timestamp::now().as_second(),
            passed,
            automatic,
            fence: None,
        }
    }
}
