//! The time of day, in the format of journals, ledgers and events.

use std::io;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// The wall clock in RFC 3339, with milliseconds.
#[must_use]
pub fn wall_clock() -> String {
    format!("{:.3}", jiff::Timestamp::now())
}

/// Milliseconds since boot, suspension included.
pub fn since_boot() -> io::Result<u64> {
    let now = Duration::from(clock_gettime(ClockId::CLOCK_BOOTTIME)?);
    Ok(u64::try_from(now.as_millis()).unwrap_or(u64::MAX))
}
