//! Turns the findings of a verify whose process has died into a verdict of damage.
//!
//! DRBD completes a segment of an online verify even if the process that started it has died. The
//! next reconnect would then copy the blocks that differ, possibly over their good version. So from
//! the start of a segment until its findings are judged, the runtime directory must have links by
//! which the usermode helper finds the resource and records the verdict.

use std::fs;
use std::io;

use super::GuardFiles;
use crate::base::files::write_json;
use crate::base::runtime;
use crate::state::damage::{self, Damage, DamageReason};
use crate::state::lock::Working;

/// The runtime directory with the links of the resources whose verify segment is not judged yet.
const UNJUDGED_DIR: &str = runtime_path!("unjudged");

impl GuardFiles {
    /// Marks the resource as having a verify segment whose findings are not judged yet.
    pub(crate) fn begin_segment(&self) -> io::Result<()> {
        self.create_links(UNJUDGED_DIR, damage::FILE)
    }

    /// Removes the mark of an unjudged verify segment.
    pub(crate) fn end_segment(&self) {
        for link in self.link_paths(UNJUDGED_DIR) {
            // The link may not exist, so an error is ignored.
            let _ = fs::remove_file(link);
        }
    }

    /// Returns the guard files of `object` if the process of a verify has ended within a segment.
    pub(crate) fn of_abandoned_segment(object: &str) -> Option<Self> {
        let files = Self::linked_in(&[UNJUDGED_DIR], object)?;
        let running_check = Working::on(&runtime::resolve("checks").join(files.resource_name()));
        running_check.is_none().then_some(files)
    }

    /// Records the verdict for an abandoned segment that has found differences.
    pub(crate) fn record_segment_verdict(&self) -> io::Result<()> {
        let path = self.state_dir.join(damage::FILE);
        if !path.exists() {
            let verdict = Damage::new(DamageReason::VerifyUnfinished, None);
            write_json(&path, &verdict).map_err(io::Error::other)?;
        }
        self.publish_links()?;
        self.end_segment();
        Ok(())
    }
}
