//! When a chain of stream files ends.

use std::str::FromStr;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};

use crate::error::{Error, Result, error};

/// How often stream files start a new chain with a full stream.
///
/// The periods are those of a retention policy, in local time. So the snapshot that a policy keeps
/// for such a period is a full stream, and holds no other file back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum FullEvery {
    /// With the first snapshot of each day.
    Day,
    /// On Sundays.
    Week,
    /// On the first Sunday of each month.
    #[default]
    Month,
    /// Never: no stream file can then be pruned.
    Never,
}

impl FullEvery {
    /// The first day of the period, or of the month that it belongs to.
    pub(crate) fn period(self, time: Timestamp, zone: &TimeZone) -> Date {
        let day = zone.to_datetime(time).date();
        let sunday = day.saturating_sub(day.weekday().to_sunday_zero_offset().days());
        match self {
            Self::Day => day,
            Self::Week => sunday,
            Self::Month => sunday.first_of_month(),
            Self::Never => Date::MIN,
        }
    }
}

impl FromStr for FullEvery {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        match text {
            "day" => Ok(Self::Day),
            "week" => Ok(Self::Week),
            "month" => Ok(Self::Month),
            "never" => Ok(Self::Never),
            _ => Err(error!(InvalidInput, "expected day, week, month or never")),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use btrfs_ops::retention::{Item, Schedule};

    #[test]
    fn full_stream_periods_start_at_the_snapshots_that_retention_keeps() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let start: Timestamp = "2024-01-10T00:00Z".parse().unwrap();
        let times: Vec<_> = start.series(7.hours()).take(3000).collect();
        let items: Vec<_> = times.iter().map(|time| Item::new(*time, *time)).collect();
        let now = times[2999].to_zoned(zone.clone());
        for (every, policy) in [
            (FullEvery::Day, "min no *d"),
            (FullEvery::Week, "min no *w"),
            (FullEvery::Month, "min no *m"),
        ] {
            let verdicts = policy.parse::<Schedule>().unwrap().judge(&items, &now);
            let kept: Vec<_> = verdicts
                .iter()
                .filter(|v| v.keep())
                .map(|v| v.key)
                .collect();
            let mut starts = times.clone();
            starts.dedup_by_key(|time| every.period(*time, &zone));
            assert_eq!(kept, starts, "{policy}");
        }
    }
}
