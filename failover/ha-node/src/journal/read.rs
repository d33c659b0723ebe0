//! Reads the whole journal, or only as much of its end as the caller needs.

use std::collections::HashSet;
use std::fmt;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;

use super::{HistoryEntry, Journal, OLDER, Record, SETTLED, history, parse, torn};
use ha_core::error::{Error, ErrorKind, Result};

/// How many bytes of the journal's end are searched for a settled line. An operation on 30 containers writes 30 KiB.
const UNSETTLED_WINDOW: u64 = 256 << 10;
/// The windows in which the latest operations are sought, before the whole journal is read.
const HISTORY_WINDOWS: [u64; 3] = [32 << 10, 256 << 10, 2 << 20];

/// The contents of a journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Records {
    /// The records, oldest first.
    pub records: Vec<Record>,
    /// Lines that were interrupted by a crash. They are not damage.
    pub torn: Vec<Line>,
    /// Damaged lines: their content is lost.
    pub unreadable: Vec<Line>,
}

/// A line of a journal file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Line {
    /// The file.
    pub file: PathBuf,
    /// The line's number, from 1.
    pub number: usize,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", node_ops::shown(&self.file), self.number)
    }
}

impl Records {
    fn add_lines(&mut self, path: &Path, lines: &[u8]) {
        for (number, line) in (1..).zip(lines.split_inclusive(|byte| *byte == b'\n')) {
            let at = || Line {
                file: path.to_owned(),
                number,
            };
            match parse(line) {
                Some(record) => self.records.push(record),
                None if line == b"\n" => {}
                None if torn(line) => self.torn.push(at()),
                None => self.unreadable.push(at()),
            }
        }
    }

    fn add_file(&mut self, path: &Path, file: File) -> Result<()> {
        let lines = bounded_read::read_from(file, Limit::LOG).map_err(|e| unread(path, e))?;
        self.add_lines(path, &lines);
        Ok(())
    }
}

impl Journal {
    /// Reads all existing records.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`] when a file cannot be read. An unreadable line is not an error; it is
    /// part of the result.
    pub fn read(&self) -> Result<Records> {
        let mut all = Records::default();
        for (path, file) in self.files_from_newest()?.into_iter().rev() {
            all.add_file(&path, file)?;
        }
        Ok(all)
    }

    /// Reads at least the records after the last settled line, which include those of an open operation.
    /// Torn lines may be left out.
    pub(crate) fn read_unsettled(&self) -> Result<Records> {
        let Some(lines) = self.unsettled_lines()? else {
            return self.read();
        };
        let mut unsettled = Records::default();
        unsettled.add_lines(&self.path, &lines);
        unsettled.torn.clear();
        // Only the whole file gives the number of a damaged line.
        match unsettled.unreadable.is_empty() {
            true => Ok(unsettled),
            false => self.read(),
        }
    }

    /// The latest operations, oldest first: enough of them to satisfy `suffice`, or else all.
    ///
    /// # Errors
    ///
    /// As [`Journal::read`].
    pub fn latest_history(
        &self,
        suffice: impl Fn(&[HistoryEntry]) -> bool,
    ) -> Result<Vec<HistoryEntry>> {
        for window in HISTORY_WINDOWS {
            let tail = self.tail(window)?;
            let records = tail.split(|byte| *byte == b'\n').filter_map(parse);
            let latest = history(&Vec::from_iter(records));
            if (tail.len() as u64) < window || suffice(&latest) {
                return Ok(latest);
            }
        }
        Ok(history(&self.read()?.records))
    }

    /// The records that the next rotation deletes.
    pub(super) fn read_oldest(&self) -> Result<Records> {
        let (path, mut oldest) = (self.older(OLDER), Records::default());
        if let Some(file) = open_existing(&path)? {
            oldest.add_file(&path, file)?;
        }
        Ok(oldest)
    }

    /// What follows the last settled line; `None` if there is no such line near the end.
    pub(super) fn unsettled_lines(&self) -> Result<Option<Vec<u8>>> {
        let mut tail = self.tail(UNSETTLED_WINDOW)?;
        let settled = tail.windows(SETTLED.len()).rposition(|it| it == SETTLED);
        Ok(settled.map(|at| tail.split_off(at + SETTLED.len())))
    }

    /// About the last `size` bytes of all files, and fewer only if that is all. They may begin within a line.
    fn tail(&self, size: u64) -> Result<Vec<u8>> {
        let mut tail = Vec::new();
        for (path, mut file) in self.files_from_newest()? {
            let missing = size.saturating_sub(tail.len() as u64);
            if missing == 0 {
                break;
            }
            let mut read_end = || {
                let start = file.metadata()?.len().saturating_sub(missing);
                file.seek(SeekFrom::Start(start))?;
                bounded_read::read_from(&mut file, Limit::LOG)
            };
            let mut earlier = read_end().map_err(|e| unread(&path, e))?;
            if earlier.last().is_some_and(|byte| *byte != b'\n') {
                earlier.push(b'\n');
            }
            earlier.append(&mut tail);
            tail = earlier;
        }
        Ok(tail)
    }

    /// In this order, a file that another process renames meanwhile is opened twice, which is noticed.
    fn files_from_newest(&self) -> Result<Vec<(PathBuf, File)>> {
        let (mut files, mut seen) = (Vec::new(), HashSet::new());
        for path in (0..=OLDER).map(|n| self.older(n)) {
            if let Some(file) = open_existing(&path)? {
                let data = file.metadata().map_err(|e| unread(&path, e))?;
                if seen.insert((data.dev(), data.ino())) {
                    files.push((path, file));
                }
            }
        }
        Ok(files)
    }
}

fn open_existing(path: &Path) -> Result<Option<File>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match File::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(e) if matches!(e.kind(), NotFound | NotADirectory) => Ok(None),
        Err(e) => Err(unread(path, e)),
    }
}

pub(super) fn unread(path: &Path, error: io::Error) -> Error {
    let message = format!("journal {} cannot be read", path.display());
    let too_large = error.kind() == io::ErrorKind::FileTooLarge;
    let error = Error::io(ErrorKind::State, message, error);
    if too_large {
        error.remedy("journals are rotated at 4 MiB, so this file is damaged: move it away")
    } else {
        error
    }
}
