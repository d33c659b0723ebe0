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
//! The end of an operation is marked as *settled* if no operation is open and no line is damaged.
//! A plan reads only what follows the last such line, so its cost does not grow with the history.
//!
//! If a crash interrupts a write, the journal has an incomplete line. That is normal and harmless:
//! its step was not started. Such a line is *torn*: it does not end with `}` as records do. The
//! next writer closes it. Any other unreadable line is damage, and is listed in
//! [`Records::unreadable`].

mod log;
mod read;
mod scrub;
mod secrets;

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use serde_json::Value;

use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::facts::OpenOperation;
use ha_core::stored;

use ha_core::exec::journal::open_records;
pub use ha_core::exec::journal::{Entry, HistoryEntry, PastStep, Record, history, open_operation};
pub use log::OperationLog;
use read::unread;
pub use read::{Line, Records};

const FILE: &str = stored::JOURNAL.name;
/// No operation starts in a file of this size.
const LIMIT: u64 = 4 << 20;
/// How many files are kept in addition to the current one.
const OLDER: usize = 3;
/// Closes a torn line. No record ends like this.
const TORN: &[u8] = b" (torn)\n";
/// The end of a settled line.
const SETTLED: &[u8] = b",\"settled\":true}\n";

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
        let mut line = line(record);
        // After an error the next operation tries again.
        if matches!(record.entry, Entry::End { .. }) && self.settle(record).unwrap_or(false) {
            line.truncate(line.len() - b"}\n".len());
            line.extend_from_slice(SETTLED);
        }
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
        file.write_all(&line).map_err(wrap)?;
        file.sync_data().map_err(wrap)?;
        self.file = Some(file);
        Ok(())
    }

    /// Removes the secrets that may remain, and returns whether `end` settles the journal.
    fn settle(&mut self, end: &Record) -> Result<bool> {
        if self
            .unsettled_lines()?
            .is_none_or(|lines| secrets::may_be_in(&lines))
        {
            self.remove_secrets()?;
        }
        let mut unsettled = self.read_unsettled()?;
        unsettled.records.push(end.clone());
        Ok(unsettled.unreadable.is_empty() && open_records(&unsettled.records).is_none())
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
        if let Some(open) = open_records(&self.read_unsettled()?.records)
            && let oldest = self.read_oldest()?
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

    /// The operation with a beginning and no end, if there is one.
    ///
    /// # Errors
    ///
    /// As [`Journal::read`].
    pub fn open_operation(&self) -> Result<Option<OpenOperation>> {
        Ok(open_operation(&self.read_unsettled()?.records))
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
