//! Turns the findings of a verify whose process has died into a verdict of damage.
//!
//! DRBD completes a segment of an online verify even if the process that started it has died. The
//! next reconnect would then copy the blocks that differ, possibly over their good version. So from
//! the start of a segment until its findings are judged, the runtime directory must have links by
//! which the usermode helper finds the resource and records the verdict.
//!
//! A power loss ends the links and the verify, but DRBD's marks of the differences can survive on
//! either node. So the segment is also recorded in the state directory before DRBD begins it, and
//! that record becomes a verdict before the disk is attached again.

use std::fs;
use std::io;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::GuardFiles;
use crate::state::damage;
use crate::state::lock;
use ha_core::files::{read_json, write_json};
use ha_core::model::records::checks::Affected;
use ha_core::model::records::damage::{Damage, DamageReason};
use ha_core::runtime;
use ha_core::stored;

/// The runtime directory with links for each resource in which an online verify has begun a segment
/// (a range of blocks), and has not yet judged the differences in it.
pub(super) const UNJUDGED_VERIFY_DIR: &str = stored::UNJUDGED_LINKS.name;
const SEGMENT_FILE: &str = stored::UNJUDGED.name;

/// The blocks that an online verify is comparing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Segment {
    pub(crate) volume: u32,
    /// Offsets in the volume.
    pub(crate) bytes: Range<u64>,
    /// The differences that DRBD had reported when this was stored; `None` if they were too many.
    pub(crate) differences: Option<Vec<Range<u64>>>,
}

impl GuardFiles {
    /// Marks that an online verify is comparing a range of blocks. If its process dies before it
    /// has decided which replica is correct, the usermode helper finds this mark, and records that
    /// the replica may be damaged.
    pub(crate) fn mark_verify_segment_unjudged(&self, segment: &Segment) -> io::Result<()> {
        write_json(&self.state_dir.join(SEGMENT_FILE), segment).map_err(io::Error::other)?;
        self.create_helper_links(UNJUDGED_VERIFY_DIR, damage::VERDICT_FILE)
    }

    /// Removes the mark of an unjudged verify segment.
    pub(crate) fn clear_unjudged_verify_mark(&self) {
        // A record that stays can only cause a verdict, so an error is ignored.
        let _ = fs::remove_file(self.state_dir.join(SEGMENT_FILE));
        for link in self.existing_own_links(UNJUDGED_VERIFY_DIR) {
            // Another process may have removed the link, so an error is ignored.
            let _ = fs::remove_file(link);
        }
    }

    /// Returns the guard files of `object` (a DRBD resource name or minor) if the process that ran
    /// an online verify has ended without judging the segment that it had begun.
    pub(crate) fn find_for_abandoned_verify(object: &str) -> Option<Self> {
        let files = Self::find_by_links_in(&[UNJUDGED_VERIFY_DIR], object)?;
        let running_check = lock::find_holder(
            &runtime::resolve(stored::CHECK_LOCKS.name).join(files.resource_name()),
        );
        running_check.is_none().then_some(files)
    }

    /// Records that the replica may be damaged, because an online verify has found differences and
    /// its process has ended before judging them.
    pub(crate) fn record_damage_from_abandoned_verify(&self) -> io::Result<()> {
        self.replace_mark_by_verdict(None).map(drop)
    }

    /// Records that the replica may be damaged if a segment was left unjudged, as by a power loss.
    /// Returns that segment if it is the only reason for the verdict.
    pub(crate) fn record_damage_from_stored_segment(&self) -> io::Result<Option<Segment>> {
        let segment = match read_json::<Segment>(&self.state_dir.join(SEGMENT_FILE)) {
            Ok(None) => return Ok(None),
            Ok(segment) => segment,
            Err(_) => None,
        };
        // Without a known difference, a scrub that finds no damage is enough to lift the verdict.
        let differences = segment.as_ref().and_then(|it| it.differences.as_ref());
        let blocks = differences
            .is_some_and(Vec::is_empty)
            .then(Affected::default);
        let is_new = self.replace_mark_by_verdict(blocks)?;
        Ok(segment.filter(|_| is_new))
    }

    /// Returns `false` if there was a verdict already, which stays as it is.
    fn replace_mark_by_verdict(&self, blocks: Option<Affected>) -> io::Result<bool> {
        let path = self.state_dir.join(damage::VERDICT_FILE);
        let is_new = !path.exists();
        if is_new {
            let verdict = Damage::new(DamageReason::VerifyUnfinished, blocks);
            write_json(&path, &verdict).map_err(io::Error::other)?;
        }
        self.publish_links()?;
        self.clear_unjudged_verify_mark();
        Ok(is_new)
    }
}
