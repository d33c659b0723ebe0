//! Compressed extents, results of tree searches, mount tables, and short texts.

use btrfs_ops::retention::Schedule;
use btrfs_ops::{Uuid, fuzz};

/// Gives `bytes` to the decoder that `choice` selects, and tells whether it accepted them.
pub fn read(choice: u8, bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    match choice % 6 {
        // The kind of compression, and three bytes for the length of the result.
        0 => match bytes {
            [kind, a, b, c, data @ ..] => {
                let length = u32::from_le_bytes([*a, *b, *c, 0]);
                fuzz::extent((*kind).into(), data, length.into()).is_some()
            }
            _ => false,
        },
        1 => fuzz::search_result(bytes) > 0,
        2 => fuzz::mount_table(bytes) > 0,
        3 => fuzz::receive_state(bytes),
        4 => text.parse::<Uuid>().is_ok_and(|uuid| {
            assert!(uuid.to_string().eq_ignore_ascii_case(&text));
            true
        }),
        _ => text.parse::<Schedule>().is_ok_and(|schedule| {
            assert_eq!(schedule.to_string().parse().ok(), Some(schedule));
            true
        }),
    }
}
