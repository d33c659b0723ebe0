//! Formats sizes and durations for messages. The output is rounded and not meant to be parsed.
//!
//! ```
//! use ha_core::human;
//!
//! assert_eq!(human::kib(1_200_000), "1.1 GiB");
//! assert_eq!(human::millis(125_000), "2 min 5 s");
//! ```

use std::time::Duration;

/// Formats a size in bytes: `512 B`, `128 KiB`, `1.1 GiB`.
#[must_use]
pub fn bytes(bytes: u64) -> String {
    let size = bytesize::ByteSize(bytes).display().iec();
    format!("{size:.1}").replace(".0 ", " ")
}

/// Formats a size given in KiB, like [`bytes`].
#[must_use]
pub fn kib(kib: u64) -> String {
    bytes(kib.saturating_mul(1024))
}

/// Formats a duration: `750 ms`, `3.2 s`, `2 min 5 s`, `3 h`, `2 d 4 h`.
#[must_use]
pub fn duration(duration: Duration) -> String {
    let seconds = duration
        .saturating_add(Duration::from_millis(500))
        .as_secs();
    let (major, major_unit, minor, minor_unit) = match (duration.as_millis(), seconds) {
        (ms @ 1..1000, _) => return format!("{ms} ms"),
        (_, ..60) => return format!("{:.1} s", duration.as_secs_f64()).replace(".0 ", " "),
        (_, 60..3600) => (seconds / 60, "min", seconds % 60, "s"),
        (_, 3600..86_400) => (seconds / 3600, "h", seconds / 60 % 60, "min"),
        _ => (seconds / 86_400, "d", seconds / 3600 % 24, "h"),
    };
    match minor {
        0 => format!("{major} {major_unit}"),
        _ => format!("{major} {major_unit} {minor} {minor_unit}"),
    }
}

/// Formats a duration given in milliseconds, like [`duration`].
#[must_use]
pub fn millis(millis: u64) -> String {
    duration(Duration::from_millis(millis))
}

/// Formats a duration given in seconds, like [`duration`].
#[must_use]
pub fn seconds(seconds: u64) -> String {
    duration(Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_that_round_up_are_printed_in_the_next_unit() {
        for (size, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (100 << 10, "100 KiB"),
            ((1 << 20) - 1, "1 MiB"),
            (u64::MAX, "16 EiB"),
        ] {
            assert_eq!(bytes(size), text);
        }
        for (ms, text) in [
            (0, "0 s"),
            (999, "999 ms"),
            (20_500, "20.5 s"),
            (59_990, "1 min"),
            (3_599_900, "1 h"),
            (187_200_000, "2 d 4 h"),
        ] {
            assert_eq!(millis(ms), text);
        }
    }
}
