//! The time of day, in the format of journals, ledgers and events.

/// The wall clock in RFC 3339, with milliseconds.
#[must_use]
pub fn wall_clock() -> String {
    format!("{:.3}", jiff::Timestamp::now())
}
