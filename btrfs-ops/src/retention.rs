//! Decides which snapshots to keep. Pure: takes items, a policy and a time, and returns a verdict
//! with reasons for each item. Deletes nothing.
//!
//! There are two policies. [`Schedule`] goes by the calendar: it keeps a number of hourly, daily,
//! weekly, monthly and yearly snapshots, and everything younger than a minimum. [`Limits`] has a
//! separate limit for each kind, and ranges for when space is short.
//!
//! Both count existing snapshots: `7d` means the newest seven days that have a snapshot, not the
//! last seven days. So a policy never keeps fewer than its number while enough exist, even if a
//! machine was off for a month or the current week has none yet.
//!
//! btrbk reads such policies differently: `7d` means today and the seven days before, with or
//! without snapshots. A [`Schedule`] with [`Counting::Calendar`] (`calendar 7d`) keeps the same as
//! btrbk 0.32.5, plus two kinds: snapshots from the future, and the first of each of the two hours
//! with the same name when clocks are put back. For names without a time (`timestamp_format
//! short`), btrbk ignores the hour that days begin at: leave it at 0 for these.
//!
//! ```
//! use btrfs_ops::retention::{Item, Schedule};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let now: jiff::Zoned = "2026-03-10T12:00:00+01:00[Europe/Berlin]".parse()?;
//! let items: Vec<_> = (0..100)
//!     .map(|day| Item::new(day, now.timestamp() - jiff::Span::new().hours(24 * day)))
//!     .collect();
//! let policy: Schedule = "min 2d, 7d 4w".parse()?;
//! let verdicts = policy.judge(&items, &now);
//! let kept: Vec<_> = verdicts.iter().filter(|v| v.keep()).map(|v| v.key).collect();
//! assert_eq!(kept, [0, 1, 2, 3, 4, 5, 6, 9, 16, 23]);
//! # Ok(())
//! # }
//! ```

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::str::FromStr;

/// The crate of the time types here.
#[doc(no_inline)]
pub use jiff;
use jiff::civil::{DateTime, Weekday, date};
use jiff::{SignedDuration, Timestamp, Zoned};

use crate::error::{Error, ErrorKind, Result};
use crate::info::SubvolumeInfo;

/// A snapshot or another item that the policy may delete.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item<K> {
    /// The caller's identifier for it.
    pub key: K,
    /// When it was taken.
    pub taken: Timestamp,
    /// Counts for the limits for important items ([`Limits`] only).
    pub important: bool,
    /// Must be kept, and why.
    pub pin: Option<Pin>,
}

impl<K> Item<K> {
    /// An item that is neither important nor pinned.
    pub fn new(key: K, taken: Timestamp) -> Self {
        Self {
            key,
            taken,
            important: false,
            pin: None,
        }
    }

    /// An item for a snapshot, taken when the subvolume was created; `None` if that is unknown.
    #[must_use]
    pub fn of(key: K, snapshot: &SubvolumeInfo) -> Option<Self> {
        Some(Self::new(key, snapshot.otime?.try_into().ok()?))
    }

    /// The same item, counted as important.
    #[must_use]
    pub fn important(mut self) -> Self {
        self.important = true;
        self
    }

    /// The same item, to be kept whatever the policy says.
    #[must_use]
    pub fn pinned(mut self, pin: Pin) -> Self {
        self.pin = Some(pin);
        self
    }
}

/// Why an item must be kept whatever the policy says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Pin {
    /// The last snapshot that also exists on a target: without it, the next send must be a full
    /// one. Pin one for each target.
    LastCommon,
    /// It is what a mount of the file system without options shows.
    DefaultSubvolume,
    /// It is mounted.
    Mounted,
    /// It is being sent.
    BeingSent,
    /// It was pinned by hand.
    ByHand,
}

/// The reason for a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Reason {
    /// Kept: pinned.
    Pinned(Pin),
    /// Kept: taken in the future, so the clock was or is wrong.
    InTheFuture,
    /// Kept: younger than the minimum.
    Young,
    /// Kept: the newest one.
    Latest,
    /// Kept: everything is.
    Everything,
    /// Kept: the first of an hour.
    Hourly,
    /// Kept: the first of a day.
    Daily,
    /// Kept: the first of a week.
    Weekly,
    /// Kept: the first of a month.
    Monthly,
    /// Kept: the first of a quarter ([`Limits`] only).
    Quarterly,
    /// Kept: the first of a year.
    Yearly,
    /// Kept: among the newest, by number.
    Number,
    /// Kept: among the newest important ones, by number.
    Important,
    /// To be deleted: no rule keeps it.
    NotAskedFor,
}

/// The decision about one item.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Verdict<K> {
    /// The item's.
    pub key: K,
    /// All reasons for keeping it, or only [`Reason::NotAskedFor`].
    pub reasons: Vec<Reason>,
}

impl<K> Verdict<K> {
    /// Is it to be kept?
    pub fn keep(&self) -> bool {
        self.reasons != [Reason::NotAskedFor]
    }
}

/// How many periods to keep, the newest first, counting only periods with a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
pub enum Count {
    /// None at all.
    #[default]
    None,
    /// This many.
    Last(u32),
    /// However old.
    All,
}

impl Count {
    fn limit(self) -> usize {
        match self {
            Self::None => 0,
            Self::Last(count) => usize::try_from(count).unwrap_or(usize::MAX),
            Self::All => usize::MAX,
        }
    }
}

/// The minimum that a [`Schedule`] keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Minimum {
    /// Everything: the schedule deletes nothing.
    #[default]
    All,
    /// The newest one.
    Latest,
    /// Nothing.
    No,
    /// Everything from this many past hours. With [`Counting::Calendar`], here and below:
    /// everything from the current period and this many before it.
    Hours(u32),
    /// Everything from this many past days.
    Days(u32),
    /// Everything from this many past weeks.
    Weeks(u32),
    /// Everything from this many past months of 31 days.
    Months(u32),
    /// Everything from this many past years of 366 days.
    Years(u32),
}

/// Which hours, days, weeks, months and years a [`Schedule`] counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Counting {
    /// Periods with a snapshot: 7 days are the newest 7 of them.
    #[default]
    Existing,
    /// Periods of the calendar, as in btrbk: 7 days are today and the 7 days before. A week belongs
    /// to the month and year in which it begins.
    Calendar,
}

/// By calendar, in the time zone of "now". An item is hourly if it is the first
/// of its hour, daily if it is the first of its day, weekly if it is the first
/// daily one of its week, monthly if it is the first weekly one of its month, yearly if it is the
/// first monthly one of its year. Of each kind, the newest are kept, up to its count. The default
/// keeps everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Schedule {
    /// Which periods are counted.
    #[cfg_attr(feature = "serde", serde(default))]
    pub counting: Counting,
    /// The least that is kept.
    pub minimum: Minimum,
    /// Hourly ones.
    pub hourly: Count,
    /// Daily ones.
    pub daily: Count,
    /// Weekly ones.
    pub weekly: Count,
    /// Monthly ones.
    pub monthly: Count,
    /// Yearly ones.
    pub yearly: Count,
    /// The hour that days begin at, 0 to 23.
    pub hour_of_day: i8,
    /// The day that weeks begin at, 0 for Monday to 6 for Sunday.
    pub day_of_week: i8,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            counting: Counting::Existing,
            minimum: Minimum::All,
            hourly: Count::None,
            daily: Count::None,
            weekly: Count::None,
            monthly: Count::None,
            yearly: Count::None,
            hour_of_day: 0,
            day_of_week: 6,
        }
    }
}

impl FromStr for Schedule {
    type Err = Error;

    /// Reads `min MINIMUM, COUNTS`: the minimum is `all`, `latest`, `no`, or a
    /// number with `h`, `d`, `w`, `m` or `y`; counts are numbers, or `*`, with
    /// the same letters. Either part may be left out; without a minimum it is `latest`. Example:
    /// `min 2d, 14d 8w *m`. The word `calendar` in front selects [`Counting::Calendar`].
    fn from_str(text: &str) -> Result<Self> {
        let wrong = |part: &str| {
            let text = format!("{part:?} is not like \"min 2d\" or \"14d 8w *m\"");
            Error::message(ErrorKind::InvalidName, "retention policy", part, text)
        };
        let mut schedule = Self {
            minimum: Minimum::Latest,
            ..Self::default()
        };
        let mut words = text.split([' ', ',']).filter(|word| !word.is_empty());
        // The letters that were already used; `i` is the minimum.
        let mut said = Vec::new();
        let mut once = |part: &str, letter: char| {
            if said.contains(&letter) {
                let text = format!("{part:?} is there besides another one of its kind");
                return Err(Error::message(
                    ErrorKind::InvalidName,
                    "retention policy",
                    part,
                    text,
                ));
            }
            said.push(letter);
            Ok(())
        };
        let mut any = false;
        while let Some(word) = words.next() {
            if word == "calendar" && !any && schedule.counting == Counting::Existing {
                schedule.counting = Counting::Calendar;
                continue;
            }
            any = true;
            if word == "min" {
                let word = words.next().ok_or_else(|| wrong(text))?;
                once(word, 'i')?;
                schedule.minimum = match word {
                    "all" => Minimum::All,
                    "latest" => Minimum::Latest,
                    "no" => Minimum::No,
                    _ => {
                        let (count, unit) = counted(word).ok_or_else(|| wrong(word))?;
                        let Count::Last(count) = count else {
                            return Err(wrong(word));
                        };
                        match unit {
                            'h' => Minimum::Hours(count),
                            'd' => Minimum::Days(count),
                            'w' => Minimum::Weeks(count),
                            'm' => Minimum::Months(count),
                            _ => Minimum::Years(count),
                        }
                    }
                };
                continue;
            }
            let (count, unit) = counted(word).ok_or_else(|| wrong(word))?;
            once(word, unit)?;
            let place = match unit {
                'h' => &mut schedule.hourly,
                'd' => &mut schedule.daily,
                'w' => &mut schedule.weekly,
                'm' => &mut schedule.monthly,
                _ => &mut schedule.yearly,
            };
            *place = count;
        }
        if any { Ok(schedule) } else { Err(wrong(text)) }
    }
}

impl fmt::Display for Schedule {
    /// The format that [`FromStr`] reads, without the hour and the day.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.counting == Counting::Calendar {
            f.write_str("calendar ")?;
        }
        match self.minimum {
            Minimum::All => f.write_str("min all")?,
            Minimum::Latest => f.write_str("min latest")?,
            Minimum::No => f.write_str("min no")?,
            Minimum::Hours(count) => write!(f, "min {count}h")?,
            Minimum::Days(count) => write!(f, "min {count}d")?,
            Minimum::Weeks(count) => write!(f, "min {count}w")?,
            Minimum::Months(count) => write!(f, "min {count}m")?,
            Minimum::Years(count) => write!(f, "min {count}y")?,
        }
        for (count, unit) in [
            (self.hourly, 'h'),
            (self.daily, 'd'),
            (self.weekly, 'w'),
            (self.monthly, 'm'),
            (self.yearly, 'y'),
        ] {
            match count {
                Count::None => {}
                Count::Last(count) => write!(f, " {count}{unit}")?,
                Count::All => write!(f, " *{unit}")?,
            }
        }
        Ok(())
    }
}

fn counted(word: &str) -> Option<(Count, char)> {
    let unit = word.chars().last().filter(|unit| "hdwmy".contains(*unit))?;
    // The unit is one byte.
    let count = match &word[..word.len() - 1] {
        "*" => Count::All,
        number => Count::Last(number.parse().ok()?),
    };
    Some((count, unit))
}

/// The hour, day, week, month and year of a time, as numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Periods {
    hour: i64,
    /// The offset from UTC in seconds. It distinguishes the two hours with the same name when
    /// clocks are put back.
    offset: i64,
    day: i64,
    week: i64,
    /// Days since the week began.
    into_week: i64,
    month: i64,
    quarter: i64,
    year: i64,
}

impl Periods {
    const HOUR: fn(&Self) -> i64 = |periods| periods.hour;
    const DAY: fn(&Self) -> i64 = |periods| periods.day;
    const WEEK: fn(&Self) -> i64 = |periods| periods.week;
    const MONTH: fn(&Self) -> i64 = |periods| periods.month;
    const YEAR: fn(&Self) -> i64 = |periods| periods.year;

    fn of(time: &Zoned, hour_of_day: i8, day_of_week: i8) -> Self {
        let offset = i64::from(time.offset().seconds());
        let time = time.datetime();
        let epoch = date(1970, 1, 1);
        let days = |time: DateTime| time.date().duration_since(epoch).as_hours().div_euclid(24);
        let shift = SignedDuration::from_hours(i64::from(hour_of_day.clamp(0, 23)));
        let shifted = time.checked_sub(shift).unwrap_or(time);
        let day = days(shifted);
        let month = i64::from(shifted.year()) * 12 + i64::from(shifted.month()) - 1;
        // 1970 began on a Thursday, 3 days after a Monday.
        let monday = i64::from(Weekday::Thursday.since(Weekday::Monday));
        let of_weeks = day + monday - i64::from(day_of_week.clamp(0, 6));
        Self {
            hour: days(time) * 24 + i64::from(time.hour()),
            offset,
            day,
            week: of_weeks.div_euclid(7),
            into_week: of_weeks.rem_euclid(7),
            month,
            quarter: month.div_euclid(3),
            year: i64::from(shifted.year()),
        }
    }

    /// The same, but a week belongs to the month and year in which it began. btrbk counts a time
    /// before the hour that days begin at as the following day.
    fn by_week(self, time: &Zoned) -> Self {
        let time = time.datetime();
        let into_week = SignedDuration::from_hours(24 * self.into_week);
        let began = time.checked_sub(into_week).unwrap_or(time);
        self.in_month_of(began)
    }

    fn in_month_of(self, time: DateTime) -> Self {
        Self {
            month: i64::from(time.year()) * 12 + i64::from(time.month()) - 1,
            year: i64::from(time.year()),
            ..self
        }
    }
}

/// Items sorted by age with their reasons, from which the verdicts are made.
struct Ledger<'a, K> {
    items: &'a [Item<K>],
    /// Indexes into `items`, oldest first, without those in the future.
    by_age: Vec<usize>,
    reasons: Vec<Vec<Reason>>,
}

impl<'a, K: Clone> Ledger<'a, K> {
    fn new(items: &'a [Item<K>], now: Timestamp) -> Self {
        let mut ledger = Self {
            items,
            by_age: Vec::new(),
            reasons: vec![Vec::new(); items.len()],
        };
        for (i, item) in items.iter().enumerate() {
            if let Some(pin) = item.pin {
                ledger.reasons[i].push(Reason::Pinned(pin));
            }
            if item.taken > now {
                ledger.reasons[i].push(Reason::InTheFuture);
            } else {
                ledger.by_age.push(i);
            }
        }
        ledger.by_age.sort_by_key(|&i| (items[i].taken, i));
        ledger
    }

    fn keep(&mut self, index: usize, reason: Reason) {
        if let Some(reasons) = self.reasons.get_mut(index) {
            reasons.push(reason);
        }
    }

    fn close(self) -> Vec<Verdict<K>> {
        let verdict = |(item, mut reasons): (&Item<K>, Vec<Reason>)| {
            if reasons.is_empty() {
                reasons.push(Reason::NotAskedFor);
            }
            Verdict {
                key: item.key.clone(),
                reasons,
            }
        };
        self.items.iter().zip(self.reasons).map(verdict).collect()
    }
}

/// The first of each period, in the order given.
fn firsts<P: Eq + std::hash::Hash>(order: &[usize], period: impl Fn(usize) -> P) -> Vec<usize> {
    let mut seen = HashSet::new();
    order
        .iter()
        .copied()
        .filter(|&i| seen.insert(period(i)))
        .collect()
}

impl Schedule {
    /// Decides about every item, in the order given. The calendar uses the time zone of `now`.
    #[must_use]
    pub fn judge<K: Clone>(&self, items: &[Item<K>], now: &Zoned) -> Vec<Verdict<K>> {
        let mut ledger = Ledger::new(items, now.timestamp());
        let zone = now.time_zone();
        let calendar = self.counting == Counting::Calendar;
        let of = |time: &Zoned| Periods::of(time, self.hour_of_day, self.day_of_week);
        let present = of(now).in_month_of(now.datetime());
        let periods: Vec<_> = items
            .iter()
            .map(|item| {
                let time = item.taken.to_zoned(zone.clone());
                let periods = of(&time);
                if calendar {
                    periods.by_week(&time)
                } else {
                    periods
                }
            })
            .collect();
        let since = |i: usize, period: fn(&Periods) -> i64| period(&present) - period(&periods[i]);
        let order = ledger.by_age.clone();
        let hourly = firsts(&order, |i| (periods[i].hour, periods[i].offset));
        let daily = firsts(&order, |i| periods[i].day);
        let weekly = firsts(&daily, |i| periods[i].week);
        let monthly = firsts(&weekly, |i| periods[i].month);
        let yearly = firsts(&monthly, |i| periods[i].year);
        for (firsts, count, reason, period) in [
            (&hourly, self.hourly, Reason::Hourly, Periods::HOUR),
            (&daily, self.daily, Reason::Daily, Periods::DAY),
            (&weekly, self.weekly, Reason::Weekly, Periods::WEEK),
            (&monthly, self.monthly, Reason::Monthly, Periods::MONTH),
            (&yearly, self.yearly, Reason::Yearly, Periods::YEAR),
        ] {
            for (newer, &i) in firsts.iter().rev().enumerate() {
                let wanted = match count {
                    Count::Last(count) if calendar && count > 0 => {
                        since(i, period) <= i64::from(count)
                    }
                    count => newer < count.limit(),
                };
                if wanted {
                    ledger.keep(i, reason);
                }
            }
        }
        let young = |i: usize, count: u32, hours: i64, period: fn(&Periods) -> i64| {
            let count = i64::from(count);
            let young = if calendar {
                since(i, period) <= count
            } else {
                let age = now.timestamp().duration_since(items[i].taken);
                age < SignedDuration::from_hours(count * hours)
            };
            young.then_some(Reason::Young)
        };
        for (newer, &i) in order.iter().rev().enumerate() {
            let reason = match self.minimum {
                Minimum::No => None,
                Minimum::All => Some(Reason::Everything),
                Minimum::Latest => (newer == 0).then_some(Reason::Latest),
                Minimum::Hours(count) => young(i, count, 1, Periods::HOUR),
                Minimum::Days(count) => young(i, count, 24, Periods::DAY),
                Minimum::Weeks(count) => young(i, count, 24 * 7, Periods::WEEK),
                Minimum::Months(count) => young(i, count, 24 * 31, Periods::MONTH),
                Minimum::Years(count) => young(i, count, 24 * 366, Periods::YEAR),
            };
            if let Some(reason) = reason {
                ledger.keep(i, reason);
            }
        }
        ledger.close()
    }
}

/// A number, or a range: the lower end applies when space is short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Range {
    /// When space is scarce.
    pub least: u32,
    /// Otherwise.
    pub most: u32,
}

impl Range {
    /// The same number always.
    #[must_use]
    pub const fn exactly(number: u32) -> Self {
        Self {
            least: number,
            most: number,
        }
    }

    fn now(self, scarce: bool) -> usize {
        let number = if scarce {
            self.least.min(self.most)
        } else {
            self.most
        };
        usize::try_from(number).unwrap_or(usize::MAX)
    }
}

/// Keeps items by number, counting existing ones, not periods of the calendar. The default keeps
/// only pinned items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Limits {
    /// The newest ones that are not important (`NUMBER_LIMIT`).
    pub number: Range,
    /// The newest important ones (`NUMBER_LIMIT_IMPORTANT`).
    pub important: Range,
    /// The newest ones that are the first of an hour (`TIMELINE_LIMIT_HOURLY`).
    pub hourly: Range,
    /// Of a day.
    pub daily: Range,
    /// Of a week, which begins on Monday.
    pub weekly: Range,
    /// Of a month.
    pub monthly: Range,
    /// Of a quarter.
    pub quarterly: Range,
    /// Of a year.
    pub yearly: Range,
    /// Nothing younger than this is deleted, in seconds (`..._MIN_AGE`).
    pub minimum_age: u64,
}

impl Limits {
    /// Keeps the newest `count` items, and the pinned ones.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use btrfs_ops::retention::{Item, Limits, jiff::Zoned};
    /// use btrfs_ops::{DeleteOptions, Scope, Subvolume};
    ///
    /// let snapshots = Subvolume::open("/srv/store1/hourly")?;
    /// let mut items = Vec::new();
    /// for snapshot in btrfs_ops::list(&snapshots, Scope::Below)?.subvolumes {
    ///     items.extend(Item::of(snapshot.info.id, &snapshot.info));
    /// }
    /// for verdict in Limits::last(3).judge(&items, &Zoned::now(), false) {
    ///     if !verdict.keep() {
    ///         btrfs_ops::delete_by_id(&snapshots, verdict.key, &DeleteOptions::new())?;
    ///     }
    /// }
    /// # Ok::<(), btrfs_ops::Error>(())
    /// ```
    #[doc(alias = "btrfs snapshot retention", alias = "snapper cleanup")]
    #[must_use]
    pub fn last(count: u32) -> Self {
        Self {
            number: Range::exactly(count),
            ..Self::default()
        }
    }

    /// Decides about every item, in the order given; with `scarce`, the lower ends of ranges apply.
    #[must_use]
    pub fn judge<K: Clone>(&self, items: &[Item<K>], now: &Zoned, scarce: bool) -> Vec<Verdict<K>> {
        let mut ledger = Ledger::new(items, now.timestamp());
        let zone = now.time_zone();
        let periods: Vec<_> = items
            .iter()
            .map(|item| Periods::of(&item.taken.to_zoned(zone.clone()), 0, 0))
            .collect();
        let order = ledger.by_age.clone();
        for (range, reason, period) in [
            (
                self.hourly,
                Reason::Hourly,
                (|p| (p.hour, p.offset)) as fn(Periods) -> (i64, i64),
            ),
            (self.daily, Reason::Daily, |p| (p.day, 0)),
            (self.weekly, Reason::Weekly, |p| (p.week, 0)),
            (self.monthly, Reason::Monthly, |p| (p.month, 0)),
            (self.quarterly, Reason::Quarterly, |p| (p.quarter, 0)),
            (self.yearly, Reason::Yearly, |p| (p.year, 0)),
        ] {
            let first = firsts(&order, |i| period(periods[i]));
            for &i in first.iter().rev().take(range.now(scarce)) {
                ledger.keep(i, reason);
            }
        }
        let mut left = BTreeMap::from([
            (false, self.number.now(scarce)),
            (true, self.important.now(scarce)),
        ]);
        let age = SignedDuration::from_secs(i64::try_from(self.minimum_age).unwrap_or(i64::MAX));
        for &i in order.iter().rev() {
            let important = items[i].important;
            if let Some(left) = left.get_mut(&important).filter(|left| **left > 0) {
                *left -= 1;
                ledger.keep(
                    i,
                    if important {
                        Reason::Important
                    } else {
                        Reason::Number
                    },
                );
            }
            if now.timestamp().duration_since(items[i].taken) < age {
                ledger.keep(i, Reason::Young);
            }
        }
        ledger.close()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use jiff::ToSpan;
    use proptest::prelude::*;

    fn now() -> Zoned {
        "2026-03-31T10:30:00+02:00[Europe/Berlin]".parse().unwrap()
    }

    fn items(hours: &[i64]) -> Vec<Item<i64>> {
        let at = |&h: &i64| Item::new(h, now().timestamp() - h.hours());
        hours.iter().map(at).collect()
    }

    fn kept(verdicts: &[Verdict<i64>]) -> Vec<i64> {
        verdicts
            .iter()
            .filter(|v| v.keep())
            .map(|v| v.key)
            .collect()
    }

    #[test]
    fn a_schedule_keeps_the_first_snapshot_of_each_hour_day_week_month_and_year() {
        // Every six hours for 100 days.
        let all = items(&(0..400).map(|i| i * 6).collect::<Vec<_>>());
        let judge = |policy: &str| {
            let policy: Schedule = policy.parse().unwrap();
            kept(&policy.judge(&all, &now()))
        };
        // At 04:30 and every six hours after: the first of each day is at 04:30,
        // before the change of clocks on the 29th at 03:30.
        assert_eq!(judge("min no, 3d"), [6, 30, 54]);
        assert_eq!(judge("min latest, 1d"), [0, 6]);
        assert_eq!(judge("min 12h"), [0, 6]);
        // The newest hours that have one.
        assert_eq!(judge("min no, 1h"), [0]);
        assert_eq!(judge("min no, 2h"), [0, 6]);
        // Weeks begin on Sunday: the 29th, the 22nd, the 15th.
        assert_eq!(judge("min no, 3w"), [54, 222, 390]);
        // March begins with the weekly one of the 1st, February with that of the 1st.
        let monthly = judge("min no, 2m");
        let dates: Vec<_> = monthly
            .iter()
            .map(|h| (now() - h.hours()).date().to_string())
            .collect();
        assert_eq!(monthly.len(), 2, "{dates:?}");
        assert_eq!(dates, ["2026-03-01", "2026-02-01"]);
        assert_eq!(judge("min no, *y").len(), 2, "2025 and 2026");
        assert_eq!(judge("min all").len(), 400);
        assert!(judge("min no").is_empty());
    }

    /// The verdicts of `policy` at `now` about items with these times, in a time zone.
    fn judged(policy: &str, times: &[Timestamp], now: &Zoned) -> Vec<Verdict<Timestamp>> {
        let items: Vec<_> = times.iter().map(|&time| Item::new(time, time)).collect();
        let policy: Schedule = policy.parse().unwrap();
        policy.judge(&items, now)
    }

    #[test]
    fn hourly_retention_loses_no_hour_at_a_daylight_saving_change() {
        // One in each hour around the change: the hour from two to three exists twice in October
        // and not at all in March; in one zone the change is half an hour.
        for (from, now) in [
            (
                "2026-10-24T22:05:00Z",
                "2026-10-26T05:00:00+01:00[Europe/Berlin]",
            ),
            (
                "2026-03-28T22:05:00Z",
                "2026-03-30T06:00:00+02:00[Europe/Berlin]",
            ),
            ("2026-10-24T22:05:00Z", "2026-10-26T05:00:00Z[Etc/UTC]"),
            (
                "2026-04-03T22:05:00Z",
                "2026-04-06T05:00:00+10:30[Australia/Lord_Howe]",
            ),
            (
                "2026-10-02T22:05:00Z",
                "2026-10-05T05:00:00+11:00[Australia/Lord_Howe]",
            ),
        ] {
            let from: Timestamp = from.parse().unwrap();
            let now: Zoned = now.parse().unwrap();
            let times: Vec<_> = (0..30).map(|hour| from + hour.hours()).collect();
            let lost: Vec<_> = judged("min no, 72h", &times, &now)
                .into_iter()
                .filter(|verdict| !verdict.keep())
                .map(|verdict| verdict.key.to_zoned(now.time_zone().clone()).to_string())
                .collect();
            assert!(lost.is_empty(), "{now}: {lost:?}");
            let limits = Limits {
                hourly: Range::exactly(72),
                ..Limits::default()
            };
            let items: Vec<_> = times.iter().map(|&time| Item::new(time, time)).collect();
            assert!(
                limits.judge(&items, &now, false).iter().all(Verdict::keep),
                "{now}"
            );
        }
        // Two in one hour count as one; in the two hours with the same name, both count.
        let now: Zoned = "2026-10-26T05:00:00+01:00[Europe/Berlin]".parse().unwrap();
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let times = [
            "2026-10-25T00:05:00Z",
            "2026-10-25T00:55:00Z",
            "2026-10-25T01:05:00Z",
        ]
        .map(at);
        let kept: Vec<_> = judged("min no, 72h", &times, &now)
            .iter()
            .map(Verdict::keep)
            .collect();
        assert_eq!(kept, [true, false, true]);
    }

    #[test]
    fn a_schedule_keeps_the_requested_number_of_snapshots_on_any_day() {
        // One on each Monday: at any day of the week there are four weekly ones.
        let zone = jiff::tz::TimeZone::get("Europe/Berlin").unwrap();
        let monday = date(2025, 11, 3);
        for day in 0..8 {
            let now = (monday + (70 + day).days())
                .at(12, 0, 0, 0)
                .to_zoned(zone.clone())
                .unwrap();
            let times: Vec<_> = (0..12)
                .map(|week| {
                    (monday + (7 * week).days())
                        .at(10, 0, 0, 0)
                        .to_zoned(zone.clone())
                        .unwrap()
                        .timestamp()
                })
                .filter(|time| *time <= now.timestamp())
                .collect();
            let kept = judged("min no, 4w", &times, &now);
            assert_eq!(
                kept.iter().filter(|verdict| verdict.keep()).count(),
                4,
                "{now}"
            );
        }
        // One per day for a year, pruned each day: never fewer of a kind than requested, once there
        // were enough.
        for (policy, daily, weekly, monthly) in
            [("min no, 7d 4w 3m", 7, 4, 3), ("min latest, 6m", 0, 0, 6)]
        {
            let mut have = Vec::new();
            for day in 0..400 {
                let now = (date(2025, 6, 15) + day.days())
                    .at(3, 0, 0, 0)
                    .to_zoned(zone.clone())
                    .unwrap();
                have.push(now.timestamp());
                let verdicts = judged(policy, &have, &now);
                let of = |reason| {
                    verdicts
                        .iter()
                        .filter(|v| v.reasons.contains(&reason))
                        .count()
                };
                if day > 220 {
                    let found = (of(Reason::Daily), of(Reason::Weekly), of(Reason::Monthly));
                    assert_eq!(found, (daily, weekly, monthly), "{policy} at {now}");
                }
                have = verdicts
                    .iter()
                    .filter(|v| v.keep())
                    .map(|v| v.key)
                    .collect();
            }
        }
        // A machine that was off for weeks still has its newest ones.
        let now = now();
        let old = now.timestamp() - 600.hours();
        let times: Vec<_> = (0..48).map(|hour| old - hour.hours()).collect();
        let kept = judged("min no, 24h", &times, &now);
        assert_eq!(kept.iter().filter(|verdict| verdict.keep()).count(), 24);
    }

    /// One at three o'clock of each day, from December 2024 until today, which is a Tuesday.
    fn daily() -> Vec<Item<String>> {
        let days = date(2024, 12, 1).series(1.day());
        let item = |day: jiff::civil::Date| {
            let time = day.at(3, 0, 0, 0).to_zoned(now().time_zone().clone());
            Item::new(day.to_string(), time.unwrap().timestamp())
        };
        days.take_while(|day| *day <= now().date())
            .map(item)
            .collect()
    }

    fn dates(verdicts: Vec<Verdict<String>>) -> Vec<String> {
        verdicts
            .into_iter()
            .filter(Verdict::keep)
            .map(|v| v.key)
            .collect()
    }

    #[test]
    fn a_calendar_schedule_counts_whole_calendar_periods_back_from_now() {
        let judge =
            |policy: &str| dates(policy.parse::<Schedule>().unwrap().judge(&daily(), &now()));
        assert_eq!(
            judge("calendar min no, 2d"),
            ["2026-03-29", "2026-03-30", "2026-03-31"]
        );
        assert!(judge("calendar min no, 0d").is_empty());
        assert_eq!(judge("calendar min no, 1w"), ["2026-03-22", "2026-03-29"]);
        // A month and a year begin with their first Sunday.
        assert_eq!(
            judge("calendar min no, 3m"),
            ["2025-12-07", "2026-01-04", "2026-02-01", "2026-03-01"]
        );
        assert_eq!(judge("calendar min no, 1y"), ["2025-01-05", "2026-01-04"]);
        for (minimum, oldest) in [
            ("calendar min 1w", "2026-03-22"),
            ("calendar min 2m", "2026-01-04"),
            ("calendar min 0y", "2026-01-04"),
            ("min 1w", "2026-03-25"),
            ("min 1m", "2026-03-01"),
            ("min 1y", "2025-03-31"),
        ] {
            assert_eq!(judge(minimum)[0], oldest, "{minimum}");
        }
        let over_midnight: Schedule = "calendar min 12h".parse().unwrap();
        assert_eq!(
            kept(&over_midnight.judge(&items(&[0, 12, 13]), &now())),
            [0, 12]
        );
    }

    #[test]
    fn retention_keeps_the_first_snapshot_of_a_quarter_and_those_below_the_minimum_age() {
        let quarters = Limits {
            quarterly: Range::exactly(3),
            ..Limits::default()
        };
        assert_eq!(
            dates(quarters.judge(&daily(), &now(), false)),
            ["2025-07-01", "2025-10-01", "2026-01-01"]
        );
        let young = Limits {
            minimum_age: 2 * 3600,
            ..Limits::default()
        };
        assert_eq!(kept(&young.judge(&items(&[1, 2, 3]), &now(), false)), [1]);
    }

    #[test]
    fn pinned_and_future_snapshots_are_kept_when_the_schedule_keeps_nothing() {
        let mut all = items(&[0, 1, -5]);
        all[1] = all[1].clone().pinned(Pin::LastCommon);
        let policy: Schedule = "min no".parse().unwrap();
        let verdicts = policy.judge(&all, &now());
        assert_eq!(verdicts[0].reasons, [Reason::NotAskedFor]);
        assert_eq!(verdicts[1].reasons, [Reason::Pinned(Pin::LastCommon)]);
        assert_eq!(verdicts[2].reasons, [Reason::InTheFuture]);
    }

    #[test]
    fn count_limits_keep_the_newest_snapshots_and_fewer_when_space_is_scarce() {
        let mut all = items(&[1, 2, 3, 4, 5, 6, 7, 8]);
        all[4] = all[4].clone().important();
        let limits = Limits {
            number: Range { least: 1, most: 3 },
            important: Range::exactly(2),
            minimum_age: 90 * 60,
            ..Limits::default()
        };
        assert_eq!(kept(&limits.judge(&all, &now(), false)), [1, 2, 3, 5]);
        assert_eq!(kept(&limits.judge(&all, &now(), true)), [1, 5]);
        let timeline = Limits {
            daily: Range::exactly(2),
            ..Limits::default()
        };
        // It skips days without any.
        let sparse = items(&[1, 2, 240, 241]);
        assert_eq!(kept(&timeline.judge(&sparse, &now(), false)), [2, 241]);
    }

    #[test]
    fn schedules_round_trip_through_text_and_malformed_ones_are_refused() {
        for text in [
            "min 48h 14d 8w *m",
            "min 2d 14d",
            "min latest 1y",
            "min all",
            "min no *h",
            "calendar min 3m 2d",
        ] {
            let policy: Schedule = text.parse().unwrap();
            assert_eq!(policy.to_string(), text);
        }
        assert_eq!("7d".parse::<Schedule>().unwrap().minimum, Minimum::Latest);
        for wrong in [
            "",
            " ,",
            "min",
            "min *d",
            "7",
            "d",
            "-1d",
            "7x",
            "4294967296d",
            "calendar",
            "7d calendar",
            "calendar calendar 7d",
            "14d 8w 3d",
            "min 2d, 7d min 1d",
            "é",
        ] {
            let error = wrong.parse::<Schedule>().unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidName, "{wrong:?}");
        }
    }

    fn count() -> impl Strategy<Value = Count> {
        prop_oneof![
            Just(Count::None),
            (0u32..20).prop_map(Count::Last),
            Just(Count::All)
        ]
    }

    fn schedule() -> impl Strategy<Value = Schedule> {
        let minimum = prop_oneof![
            Just(Minimum::No),
            Just(Minimum::Latest),
            (0u32..100).prop_map(Minimum::Hours)
        ];
        (
            minimum,
            [count(), count(), count(), count(), count()],
            0i8..24,
            0i8..7,
        )
            .prop_map(
                |(minimum, [hourly, daily, weekly, monthly, yearly], hour_of_day, day_of_week)| {
                    Schedule {
                        counting: Counting::Existing,
                        minimum,
                        hourly,
                        daily,
                        weekly,
                        monthly,
                        yearly,
                        hour_of_day,
                        day_of_week,
                    }
                },
            )
    }

    proptest! {
        #[test]
        fn any_schedule_keeps_pinned_snapshots_and_one_per_period_up_to_its_count(
            minutes in proptest::collection::vec(-100i64..2_000_000, 0..60),
            pins in proptest::collection::vec(any::<bool>(), 60),
            policy in schedule(),
        ) {
            let now = now();
            let all: Vec<_> = minutes.iter().zip(&pins).enumerate().map(|(i, (m, pin))| {
                let mut item = Item::new(i, now.timestamp() - m.minutes());
                item.pin = pin.then_some(Pin::ByHand);
                item
            }).collect();
            let verdicts = policy.judge(&all, &now);
            // One verdict for each item, in order, with a reason; pinned and future items are kept.
            prop_assert_eq!(verdicts.len(), all.len());
            for (item, verdict) in all.iter().zip(&verdicts) {
                prop_assert_eq!(item.key, verdict.key);
                prop_assert!(!verdict.reasons.is_empty());
                prop_assert!(verdict.keep() || (item.pin.is_none() && item.taken <= now.timestamp()));
                prop_assert!(!verdict.reasons.contains(&Reason::NotAskedFor) || verdict.reasons.len() == 1);
            }
            // Of each kind, one for each period with a snapshot, up to the count.
            let past: Vec<_> = all.iter().filter(|item| item.taken <= now.timestamp()).collect();
            let distinct = |period: &dyn Fn(&Periods) -> (i64, i64)| {
                let of = |item: &&Item<usize>| {
                    let time = item.taken.to_zoned(now.time_zone().clone());
                    period(&Periods::of(&time, policy.hour_of_day, policy.day_of_week))
                };
                past.iter().map(of).collect::<HashSet<_>>().len()
            };
            let by = |reason| verdicts.iter().filter(|v| v.reasons.contains(&reason)).count();
            prop_assert_eq!(by(Reason::Hourly), policy.hourly.limit().min(distinct(&|p| (p.hour, p.offset))));
            prop_assert_eq!(by(Reason::Daily), policy.daily.limit().min(distinct(&|p| (p.day, 0))));
            prop_assert_eq!(by(Reason::Weekly), policy.weekly.limit().min(distinct(&|p| (p.week, 0))));
            for (reason, count) in [(Reason::Monthly, policy.monthly), (Reason::Yearly, policy.yearly)] {
                prop_assert!(by(reason) <= count.limit());
                prop_assert!(by(reason) > 0 || count.limit() == 0 || past.is_empty());
            }
            // All items of the minimum age are kept for that reason, and no others.
            for (item, verdict) in all.iter().zip(&verdicts) {
                let age = now.timestamp().duration_since(item.taken);
                let young = matches!(policy.minimum, Minimum::Hours(hours)
                    if !age.is_negative() && age < SignedDuration::from_hours(hours.into()));
                prop_assert_eq!(verdict.reasons.contains(&Reason::Young), young);
                let newest = past.iter().all(|other| other.taken <= item.taken);
                let latest = verdict.reasons.contains(&Reason::Latest);
                prop_assert!(!latest || (newest && policy.minimum == Minimum::Latest));
            }
            prop_assert_eq!(
                by(Reason::Latest),
                usize::from(policy.minimum == Minimum::Latest && !past.is_empty())
            );
            // After deleting as decided, a second run keeps as many of each kind. They may be
            // different ones: an item that was not the first of its week can become the first, and
            // then stand for its month.
            let left = all.iter().zip(&verdicts).filter(|(_, v)| v.keep());
            let left: Vec<_> = left.map(|(item, _)| item.clone()).collect();
            let again = policy.judge(&left, &now);
            for reason in verdicts.iter().flat_map(|v| &v.reasons).filter(|r| **r != Reason::NotAskedFor) {
                let still = again.iter().filter(|v| v.reasons.contains(reason)).count();
                prop_assert!(still >= by(*reason), "{:?}", reason);
            }
            // The order of the items does not matter.
            let mut turned = all.clone();
            turned.reverse();
            let mut again = policy.judge(&turned, &now);
            again.reverse();
            let same_times = minutes.iter().collect::<HashSet<_>>().len() < minutes.len();
            if !same_times {
                prop_assert_eq!(&again, &verdicts);
            }
            // A policy with higher counts never deletes what one with lower counts keeps.
            let more = |count| match count { Count::Last(n) => Count::Last(n + 3), other => other };
            let wider = Schedule {
                hourly: more(policy.hourly), daily: more(policy.daily), weekly: more(policy.weekly),
                monthly: more(policy.monthly), yearly: more(policy.yearly), ..policy
            };
            for (narrow, wide) in verdicts.iter().zip(wider.judge(&all, &now)) {
                prop_assert!(!narrow.keep() || wide.keep());
            }
        }

        #[test]
        fn random_retention_limits_are_never_exceeded_and_scarce_space_keeps_no_extra_snapshot(
            minutes in proptest::collection::vec(0i64..2_000_000, 0..60),
            numbers in proptest::array::uniform8(0u32..8),
            age in 0u64..100_000,
            scarce in any::<bool>(),
        ) {
            let now = now();
            let all: Vec<_> = minutes.iter().enumerate().map(|(i, m)| {
                let item = Item::new(i, now.timestamp() - m.minutes());
                if i % 3 == 0 { item.important() } else { item }
            }).collect();
            let [number, important, hourly, daily, weekly, monthly, quarterly, yearly] =
                numbers.map(|most| Range { least: most / 2, most });
            let limits = Limits { number, important, hourly, daily, weekly, monthly, quarterly, yearly, minimum_age: age };
            let verdicts = limits.judge(&all, &now, scarce);
            prop_assert_eq!(verdicts.len(), all.len());
            let by = |reason| verdicts.iter().filter(|v| v.reasons.contains(&reason)).count();
            for (range, reason) in [
                (number, Reason::Number), (important, Reason::Important), (hourly, Reason::Hourly),
                (daily, Reason::Daily), (weekly, Reason::Weekly), (monthly, Reason::Monthly),
                (quarterly, Reason::Quarterly), (yearly, Reason::Yearly),
            ] {
                prop_assert!(by(reason) <= range.now(scarce));
            }
            // A lower limit can only remove items.
            let plenty = limits.judge(&all, &now, false);
            for (verdict, more) in verdicts.iter().zip(plenty) {
                prop_assert!(!verdict.keep() || more.keep());
            }
        }
    }
}
