//! Lists a container's files on a host. Only the periods of ten days in which one has changed are downloaded.

use std::collections::BTreeMap;

use super::FileHost;
use crate::cksum::Cksum;
use crate::error::Result;

/// What `files` in `file_host.sh` takes instead of a period.
const ALL_PERIODS: u64 = 0;
const CHECKSUMS: u64 = 1;
/// If more periods have changed, all are downloaded with one request.
const MOST_REQUESTS: usize = 4;

/// A line of `ls -ln`.
pub(super) struct Listed {
    pub(super) line: String,
    pub(super) is_file: bool,
    pub(super) bytes: u64,
}

/// The lines of each period, as the host has printed them.
pub(super) type Periods = BTreeMap<u64, String>;

type Files = BTreeMap<String, Listed>;

impl FileHost {
    /// Like [`files`](Self::files), but may leave out the backups whose names do not begin with `prefix`.
    pub(super) fn files_around(&self, container: &str, prefix: &str) -> Result<Files> {
        let Some(period) = period_of(prefix) else {
            return self.files(container);
        };
        let listing = self.ask("files", period, container)?.unwrap_or_default();
        self.cache.with(container, |known| {
            let mut periods = known.periods.clone();
            periods.extend(by_period(&listing));
            known.set_periods(periods);
        });
        Ok(listing.lines().filter_map(parse_listed).collect())
    }

    pub(super) fn files(&self, container: &str) -> Result<Files> {
        let ask = |which| Ok(self.ask("files", which, container)?.unwrap_or_default());
        let summary: String = ask(CHECKSUMS)?;
        let known = self.cache.with(container, |known| known.periods.clone());
        let (mut periods, mut changed) = (Periods::new(), Vec::new());
        for (period, sum) in summary.lines().filter_map(parse_checksum) {
            match known.get(&period).filter(|lines| checksum(lines) == sum) {
                Some(lines) => _ = periods.insert(period, lines.clone()),
                None => changed.push(period),
            }
        }
        if changed.len() > MOST_REQUESTS {
            (periods, changed) = (Periods::new(), vec![ALL_PERIODS]);
        }
        let listings: Result<String> = changed.into_iter().map(ask).collect();
        periods.extend(by_period(&listings?));
        let lines = periods.values().chain([&summary]).flat_map(|it| it.lines());
        let files = lines.filter_map(parse_listed).collect();
        self.cache
            .with(container, |known| known.set_periods(periods));
        Ok(files)
    }
}

fn by_period(listing: &str) -> Periods {
    let mut periods = Periods::new();
    for line in listing.split_inclusive('\n') {
        if let Some(period) = parse_listed(line).and_then(|(name, _)| period_of(&name)) {
            periods.entry(period).or_default().push_str(line);
        }
    }
    periods
}

fn period_of(file: &str) -> Option<u64> {
    file.get(.."YYYYMMD".len())?.parse().ok()
}

fn checksum(lines: &str) -> String {
    let mut sum = Cksum::new();
    sum.update(lines.as_bytes());
    let [crc, bytes] = sum.printed();
    format!("{crc} {bytes}")
}

/// The checksum is empty if the host has no `cksum`.
fn parse_checksum(line: &str) -> Option<(u64, &str)> {
    let (period, sum) = line.split_once(' ')?;
    Some((
        period_of(period).filter(|it| it.to_string() == period)?,
        sum,
    ))
}

/// Names with blanks are not ours, and neither are symbolic links.
fn parse_listed(line: &str) -> Option<(String, Listed)> {
    let fields: Vec<_> = line.split_ascii_whitespace().collect();
    let [mode, _links, _user, _group, bytes, _, _, _, name] = fields[..] else {
        return None;
    };
    let listed = Listed {
        line: line.to_owned(),
        is_file: mode.starts_with('-'),
        bytes: bytes.parse().ok()?,
    };
    Some((name.to_owned(), listed))
}
