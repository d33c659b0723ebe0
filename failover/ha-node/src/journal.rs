//! The operation journal: each step's intent and result as JSON lines, flushed before the next
//! step.
//!
//! It supports diagnosis, and gives a rerun the few facts that cannot be observed. It is never
//! replayed: a rerun inspects the system first.
//!
//! When `journal.jsonl` has reached 4 MiB, it is renamed to `journal.jsonl.1` at the start of the
//! next operation; three older files are kept. The records of an interrupted operation are copied
//! before their file is deleted.
//!
//! If a crash interrupts a write, the journal has an incomplete line. That is normal and harmless:
//! its step was not started. Such a line is *torn*: it does not end with `}` as records do. The
//! next writer closes it. Any other unreadable line is damage, and is listed in
//! [`Records::unreadable`].

mod log;
mod scrub;
mod secrets;

use std::collections::HashSet;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use serde_json::Value;

use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::facts::OpenOperation;
use ha_core::stored;

use ha_core::exec::journal::open_records;
pub use ha_core::exec::journal::{Entry, HistoryEntry, PastStep, Record, history, open_operation};
pub use log::OperationLog;

const FILE: &str = stored::JOURNAL.name;
/// No operation starts in a file of this size.
const LIMIT: u64 = 4 << 20;
/// How many files are kept in addition to the current one.
const OLDER: usize = 3;
/// Closes a torn line. No record ends like this.
const TORN: &[u8] = b" (torn)\n";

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

/// A resource's journal on a local file system.
#[derive(Debug)]
pub struct Journal {
    path: PathBuf,
    file: Option<File>,
    limit: u64,
}

impl Journal {
    /// The journal in a state directory. Opens and creates nothing yet.
    #[must_use]
    pub fn in_dir(dir: &Path) -> Self {
        Journal {
            path: dir.join(FILE),
            file: None,
            limit: LIMIT,
        }
    }

    /// Appends a record and flushes it to disk. Only call this with the resource's lock held.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`], e.g. for a full file system.
    pub fn append(&mut self, record: &Record) -> Result<()> {
        let path = self.path.clone();
        ha_core::reserve::retry(&path, || self.write(record)).map_err(|e| {
            e.remedy(
                "operations require a writable journal: check space and permissions, and \
             run the command again",
            )
        })
    }

    fn write(&mut self, record: &Record) -> Result<()> {
        let path = self.path.clone();
        let wrap = |e: io::Error| {
            let message = format!("journal {} cannot be written", path.display());
            Error::io(ErrorKind::State, message, e)
        };
        let mut file = match self.file.take() {
            // Between operations the file may have been replaced.
            Some(file) if !matches!(record.entry, Entry::Begin { .. }) => file,
            _ => self.open()?,
        };
        // An operation's records stay together.
        if matches!(record.entry, Entry::Begin { .. })
            && file.metadata().map_err(wrap)?.len() >= self.limit
        {
            self.rotate(&mut file)?;
            file = self.open()?;
        }
        file.write_all(&line(record)).map_err(wrap)?;
        file.sync_data().map_err(wrap)?;
        self.file = Some(file);
        if matches!(record.entry, Entry::End { .. }) {
            // Readers mask them anyway, and the next operation tries again.
            let _ = self.remove_secrets();
        }
        Ok(())
    }

    /// Opens the file for appending and closes a torn last line, so that it stays a line of its
    /// own.
    fn open(&self) -> Result<File> {
        let mut file = node_ops::files::open_append(&self.path)
            .map_err(|e| Error::host(ErrorKind::State, e))?;
        let close = |file: &mut File| -> io::Result<()> {
            let len = file.metadata()?.len();
            let mut last = *b"\n";
            if len > 0 {
                file.seek(SeekFrom::Start(len - 1))?;
                file.read_exact(&mut last)?;
            }
            if last == *b"\n" {
                return Ok(());
            }
            let whole = last_line(file)?;
            file.write_all(if parse(&whole).is_some() { b"\n" } else { TORN })
        };
        close(&mut file).map_err(|e| {
            let message = format!("journal {} cannot be opened", self.path.display());
            Error::io(ErrorKind::State, message, e)
        })?;
        Ok(file)
    }

    /// Renames the current file, which is open, to `journal.jsonl.1`, and deletes the oldest one.
    fn rotate(&self, current: &mut File) -> Result<()> {
        let wrap = |e: io::Error| {
            let message = format!("journal {} cannot be rotated", self.path.display());
            Error::io(ErrorKind::State, message, e)
        };
        // The open operation may have started in the file that is deleted. Its records are copied and flushed before
        // that.
        let mut oldest = Records::default();
        self.read_file(&self.older(OLDER), None, &mut oldest)?;
        if let Some(open) = open_records(&self.read()?.records)
            && open.iter().any(|begin| oldest.records.contains(begin))
        {
            let copy: Vec<u8> = open.into_iter().flat_map(line).collect();
            current.write_all(&copy).map_err(wrap)?;
            current.sync_data().map_err(wrap)?;
        }
        for n in (0..OLDER).rev() {
            match fs::rename(self.older(n), self.older(n + 1)) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(wrap(e)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Of the current file, in bytes.
    pub(crate) fn length(&self) -> u64 {
        fs::metadata(&self.path).map_or(0, |file| file.len())
    }

    /// The file that was current `n` renames ago.
    fn older(&self, n: usize) -> PathBuf {
        match n {
            0 => self.path.clone(),
            n => self.path.with_file_name(format!("{FILE}.{n}")),
        }
    }

    /// Reads all existing records.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`] when a file cannot be read. An unreadable line is not an error; it is
    /// part of the result.
    pub fn read(&self) -> Result<Records> {
        // The newest first: if another process renames a file meanwhile, it is read twice, which is noticed.
        let mut files = Vec::new();
        let mut seen = HashSet::new();
        for n in 0..=OLDER {
            let path = self.older(n);
            let opened = match File::open(&path) {
                Ok(file) => file,
                Err(e)
                    if matches!(
                        e.kind(),
                        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                    ) =>
                {
                    continue;
                }
                Err(e) => return Err(unread(&path, e)),
            };
            let data = opened.metadata().map_err(|e| unread(&path, e))?;
            if seen.insert((data.dev(), data.ino())) {
                files.push((path, opened));
            }
        }
        let mut all = Records::default();
        for (path, file) in files.into_iter().rev() {
            self.read_file(&path, Some(file), &mut all)?;
        }
        Ok(all)
    }

    fn read_file(&self, path: &Path, file: Option<File>, all: &mut Records) -> Result<()> {
        let file = match file.map_or_else(|| File::open(path), Ok) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(e) => return Err(unread(path, e)),
        };
        let bytes = bounded_read::read_from(file, Limit::LOG).map_err(|e| unread(path, e))?;
        for (number, line) in (1..).zip(bytes.split_inclusive(|byte| *byte == b'\n')) {
            let at = || Line {
                file: path.to_owned(),
                number,
            };
            match parse(line) {
                Some(record) => all.records.push(record),
                None if line == b"\n" => {}
                None if torn(line) => all.torn.push(at()),
                None => all.unreadable.push(at()),
            }
        }
        Ok(())
    }

    /// The operation with a beginning and no end, if there is one.
    ///
    /// # Errors
    ///
    /// As [`Journal::read`].
    pub fn open_operation(&self) -> Result<Option<OpenOperation>> {
        Ok(open_operation(&self.read()?.records))
    }
}

fn unread(path: &Path, error: io::Error) -> Error {
    let message = format!("journal {} cannot be read", path.display());
    let too_large = error.kind() == io::ErrorKind::FileTooLarge;
    let error = Error::io(ErrorKind::State, message, error);
    if too_large {
        error.remedy("journals are rotated at 4 MiB, so this file is damaged: move it away")
    } else {
        error
    }
}

fn line(record: &Record) -> Vec<u8> {
    let mut line = serde_json::to_vec(record).expect("own types always serialize");
    secrets::mark(&mut line);
    line.push(b'\n');
    line
}

fn parse(line: &[u8]) -> Option<Record> {
    // Of two equal keys the last one counts. Without this step the entry would be `Other`, and a known one in the copy
    // that a rotation makes.
    let mut value: Value = serde_json::from_slice(line).ok()?;
    secrets::mask(line, &mut value);
    serde_json::from_value(value).ok()
}

/// A line that does not end like a record. After a loss of power it may end with zeros.
fn torn(line: &[u8]) -> bool {
    let end = line
        .iter()
        .rposition(|b| !matches!(b, 0 | b'\n' | b'\r' | b' '));
    end.is_none_or(|end| line[end] != b'}')
}

/// The text after the last line break.
fn last_line(file: &mut File) -> io::Result<Vec<u8>> {
    file.rewind()?;
    let mut bytes = bounded_read::read_from(file, Limit::LOG)?;
    let start = bytes.iter().rposition(|byte| *byte == b'\n');
    Ok(bytes.split_off(start.map_or(0, |at| at + 1)))
}

#[cfg(test)]
mod tests;
