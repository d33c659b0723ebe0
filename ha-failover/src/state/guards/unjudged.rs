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

/// The runtime directory with links for each resource in which an online verify has begun a segment
/// (a range of blocks), and has not yet judged the differences in it.
pub(super) const UNJUDGED_VERIFY_DIR: &str = runtime_path!("unjudged");

impl GuardFiles {
    /// Marks that an online verify is comparing a range of blocks. If its process dies before it
    /// has decided which replica is correct, the usermode helper finds this mark, and records that
    /// the replica may be damaged.
    pub(crate) fn mark_verify_segment_unjudged(&self) -> io::Result<()> {
        self.create_helper_links(UNJUDGED_VERIFY_DIR, damage::VERDICT_FILE)
    }

    /// Removes the mark of an unjudged verify segment.
    pub(crate) fn clear_unjudged_verify_mark(&self) {
        for link in self.existing_own_links(UNJUDGED_VERIFY_DIR) {
            // Another process may have removed the link, so an error is ignored.
            let _ = fs::remove_file(link);
        }
    }

    /// Returns the guard files of `object` (a DRBD resource name or minor) if the process that ran
    /// an online verify has ended without judging the segment that it had begun.
    pub(crate) fn find_for_abandoned_verify(object: &str) -> Option<Self> {
        let files = Self::find_by_links_in(&[UNJUDGED_VERIFY_DIR], object)?;
        let running_check =
            Working::find_lock_holder(&runtime::resolve("checks").join(files.resource_name()));
        running_check.is_none().then_some(files)
    }

    /// Records that the replica may be damaged, because an online verify has found differences and
    /// its process has ended before judging them.
    pub(crate) fn record_damage_from_abandoned_verify(&self) -> io::Result<()> {
        let path = self.state_dir.join(damage::VERDICT_FILE);
        if !path.exists() {
            let verdict = Damage::new(DamageReason::VerifyUnfinished, None);
            write_json(&path, &verdict).map_err(io::Error::other)?;
        }
        self.publish_links()?;
        self.clear_unjudged_verify_mark();
        Ok(())
    }
}
