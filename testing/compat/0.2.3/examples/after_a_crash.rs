//! Applies the activity log of a crashed Primary, like `drbdmeta apply-al`.
//!
//! Changes the metadata: extents with writes in flight are marked for resync.
//!
//! ```text
//! # after_a_crash /dev/sdb1
//! /dev/sdb1 was in use: … marked out of sync
//! # after_a_crash /dev/sdb1
//! /dev/sdb1 can be attached
//! ```

use drbd_md::{Target, activity_log_state, apply_activity_log};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = std::env::args().nth(1).ok_or("usage: after_a_crash DISK")?;
    let disk = Target::internal(&path);
    if activity_log_state(&disk)?.attach_refused {
        let marked = apply_activity_log(&disk)?.marked;
        println!("{path} was in use: {marked} marked out of sync");
    } else {
        println!("{path} can be attached");
    }
    Ok(())
}
