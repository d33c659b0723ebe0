//! Policies that count by the calendar, compared with btrbk: the same
//! snapshots, policies and times.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use btrfs_ops::Subvolume;
use btrfs_ops::retention::{Item, Schedule};
use jiff::{SignedDuration, Zoned};

use crate::common::{Store, run, run_on_node};

/// After clocks were changed in both directions, at the beginning of a year and
/// of a month, and on an ordinary day.
const MOMENTS: [&str; 5] = [
    "2026-10-26T07:20:00+01:00[Europe/Berlin]",
    "2026-03-30T03:20:00+02:00[Europe/Berlin]",
    "2027-01-01T00:20:00-05:00[America/New_York]",
    "2027-03-01T23:20:00+09:00[Asia/Tokyo]",
    "2026-08-12T15:20:00Z[Etc/UTC]",
];
/// The minimum, the counts, the hour that days begin at, the day that weeks begin at.
const POLICIES: [(&str, &str, i8, i8); 12] = [
    ("latest", "7d", 0, 6),
    ("latest", "3d 4w", 0, 6),
    ("latest", "2d 2w 3m", 0, 0),
    ("1h", "9h 2y", 0, 6),
    ("3h", "*m", 5, 2),
    ("2d", "6w", 23, 6),
    ("1w", "5m 1y", 5, 0),
    ("2m", "3y", 23, 3),
    ("1y", "*y", 0, 6),
    ("latest", "*h", 0, 6),
    ("latest", "0h 1d 0w 1m", 12, 5),
    ("9h", "*w 2m *y", 4, 4),
];
const DAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];

/// In a node of its own, because it sets the clock.
#[test]
fn the_retention_comparison_with_btrbk_passes_on_a_node() {
    run_on_node(
        "btrfs-ops-calendar",
        &["256M"],
        &["calendar::calendar_schedules_keep_the_same_snapshots_as_btrbk"],
    );
}

#[test]
#[ignore = "runs inside a node"]
fn calendar_schedules_keep_the_same_snapshots_as_btrbk() {
    let store = Store::new("calendar", &[], "");
    let source = store.path.join("source");
    Subvolume::create_path(&source).unwrap();
    for now in MOMENTS {
        let now: Zoned = now.parse().unwrap();
        run(Command::new("date").args(["-s", &format!("@{}", now.timestamp().as_second())]));
        // From minutes to three years old, with increasing distances.
        let items: Vec<_> = (1..60)
            .map(|n: i64| {
                let age = SignedDuration::from_mins(n.pow(4) / 8 + n);
                let taken = &now - age;
                Item::new(
                    taken.strftime("%Y%m%dT%H%M%S%z").to_string(),
                    taken.timestamp(),
                )
            })
            .collect();
        let snapshots = store.path.join(now.strftime("%s").to_string());
        fs::create_dir(&snapshots).unwrap();
        let mut configuration = format!("snapshot_dir {}\n", snapshots.display());
        for (number, (minimum, counts, hour, day)) in POLICIES.iter().enumerate() {
            write!(
                configuration,
                "subvolume {}\n snapshot_name s{number}\n snapshot_preserve_min {minimum}\n \
                 snapshot_preserve {counts}\n preserve_hour_of_day {hour}\n preserve_day_of_week {}\n",
                source.display(),
                DAYS[usize::try_from(*day).unwrap()]
            )
            .unwrap();
            for item in &items {
                let name = format!("s{number}.{}", item.key);
                Subvolume::create_path(snapshots.join(name)).unwrap();
            }
        }
        let file = "/run/btrbk.conf";
        fs::write(file, &configuration).unwrap();
        let text = run(Command::new("btrbk")
            .env("TZ", now.time_zone().iana_name().unwrap())
            .args(["-c", file, "--dry-run", "prune"]));
        let text = String::from_utf8(text).unwrap();
        let deleted: BTreeSet<_> = text
            .lines()
            .filter_map(|line| line.strip_prefix("--- ")?.rsplit('/').next())
            .collect();
        for (number, (minimum, counts, hour, day)) in POLICIES.iter().enumerate() {
            let policy = format!("calendar min {minimum}, {counts}");
            let mut schedule: Schedule = policy.parse().unwrap();
            (schedule.hour_of_day, schedule.day_of_week) = (*hour, *day);
            let ours = schedule.judge(&items, &now);
            let ours = ours.iter().filter(|v| v.keep()).map(|v| &v.key);
            let theirs = items.iter().map(|item| &item.key);
            let theirs = theirs.filter(|key| !deleted.contains(&*format!("s{number}.{key}")));
            assert_eq!(
                ours.collect::<Vec<_>>(),
                theirs.collect::<Vec<_>>(),
                "{policy}, days from {hour}, weeks from {day}, at {now}\n{text}"
            );
        }
        assert!(deleted.len() > items.len(), "{text}");
    }
}
