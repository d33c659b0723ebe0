//! Messages of the helper and of monitors, and the texts of liblxc.

use lxc_rs::{Version, fuzz};

/// Gives `bytes` to the decoder that `choice` selects, and tells whether it accepted them.
pub fn read(choice: u8, bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    match choice % 7 {
        0 => fuzz::message(bytes),
        1 => fuzz::frames(bytes) > 0,
        2 => fuzz::monitor_message(bytes),
        3 => fuzz::log(&text) > 0,
        4 => fuzz::sockets(bytes) > 0,
        5 => fuzz::config_item(bytes),
        _ => Version::parse(&text).is_some_and(|version| {
            assert_eq!(Version::parse(&version.to_string()), Some(version));
            true
        }),
    }
}
