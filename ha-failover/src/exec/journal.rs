//! The journal: what was intended and what happened, one JSON line each, flushed to disk before the next step.
//!
//! The journal is for people after a failure, and for a rerun, which reads from it the few things that it cannot
//! observe. It is never replayed: a rerun looks at the system first.
//!
//! When `journal.jsonl` has reached 4 MiB, it is renamed to `journal.jsonl.1` at the start of the next operation; three
//! older files are kept. The records of an interrupted operation are copied before their file is deleted.
//!
//! If a crash interrupts a write, the journal has an incomplete line. That is normal and harmless: its step was not
//! started. Such a line is *torn*: it does not end with `}` as records do. The next writer closes it. Any other
//! unreadable line is damage, and is listed in [`Records::unreadable`].

mod secrets;

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::base::error::{Error, ErrorKind, Result};
use crate::compat::text::journal::{encode_last_step, is_routine_reason};
use crate::model::action::{AWAITS_RELEASE, AWAITS_TAKER, Action};
use crate::model::facts::{Before, LastStep, OpenOperation, StepOutcome};
use crate::model::request::{BEGINS_TO_SERVE, Request};

const FILE: &str = "journal.jsonl";
/// No operation starts in a file of this size.
const LIMIT: u64 = 4 << 20;
/// How many files are kept in addition to the current one.
const OLDER: usize = 3;
/// Closes a torn line. No record ends like this.
const TORN: &[u8] = b" (torn)\n";

/// One line of the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Record {
    /// The operation it belongs to.
    pub op: String,
    /// Monotonic milliseconds of this boot.
    pub mono_ms: u64,
    /// Wall clock of this node.
    pub wall: String,
    /// The recorded values.
    #[serde(flatten)]
    pub entry: Entry,
}

/// The content of a line of the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "entry")]
#[non_exhaustive]
#[allow(
    clippy::large_enum_variant,
    reason = "one at a time, written and dropped"
)]
pub enum Entry {
    /// An operation begins.
    #[non_exhaustive]
    Begin {
        /// The whole plan, in its serialized form. Plans of other versions stay readable.
        plan: Value,
        /// The evidence, for a takeover.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        evidence: Option<serde_json::Value>,
        /// Who wanted it, and why, if that was given.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// The process.
        pid: u32,
    },
    /// A step is about to start.
    #[non_exhaustive]
    Intent {
        /// Its number, from 1.
        n: usize,
        /// What is done.
        action: Action,
        /// It is part of the undo.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        undo: bool,
    },
    /// The result.
    #[non_exhaustive]
    Result {
        /// Its number, from 1.
        n: usize,
        /// `done`, `already`, `failed` or `unknown`.
        outcome: String,
        /// How long it took.
        ms: u64,
        /// The message about it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        /// It is part of the undo.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        undo: bool,
    },
    /// The operation ends.
    #[non_exhaustive]
    End {
        /// `done`, `undone`, `failed` or `unknown`.
        outcome: String,
    },
    /// Unchanged, from another version of this program.
    #[serde(untagged)]
    Other(Map<String, Value>),
}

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
        crate::base::reserve::retry(&path, || self.write(record)).map_err(|e| {
            e.remedy("nothing is done without a journal: make sure that it can be written (space, permissions), \
            and run the command again")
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

    /// Opens the file for appending and closes a torn last line, so that it stays a line of its own.
    fn open(&self) -> Result<File> {
        let mut file = node_ops::files::open_append(&self.path)
            .map_err(|e| Error::host(ErrorKind::State, e))?;
        let close = |file: &mut File| -> io::Result<()> {
            let len = file.metadata()?.len();
            let mut last = [b'\n'];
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
    /// [`ErrorKind::State`] when a file cannot be read. An unreadable line is not an error; it is part of the result.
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
        let mut reader = BufReader::new(file);
        let mut line = Vec::new();
        for number in 1.. {
            line.clear();
            let n = reader
                .read_until(b'\n', &mut line)
                .map_err(|e| unread(path, e))?;
            if n == 0 {
                break;
            }
            let at = || Line {
                file: path.to_owned(),
                number,
            };
            match parse(&line) {
                Some(record) => all.records.push(record),
                None if line == b"\n" => {}
                None if torn(&line) => all.torn.push(at()),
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
    Error::io(ErrorKind::State, message, error)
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
    let mut reader = BufReader::new(file);
    let mut line = Vec::new();
    loop {
        line.clear();
        reader.read_until(b'\n', &mut line)?;
        if line.last() != Some(&b'\n') {
            return Ok(line);
        }
    }
}

/// An operation in the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Past {
    /// When it started, by the clock of this node.
    pub began: String,
    /// The request, e.g. `handover`.
    pub request: String,
    /// The node that served before, if the service was to move.
    pub from: Option<String>,
    /// The node that was to serve, if the service was to move.
    pub to: Option<String>,
    /// Who wanted it, and why, if that was given.
    pub reason: Option<String>,
    /// The node that was proved to be off for it, and how; a list for several nodes.
    pub evidence: Option<Value>,
    /// How it ended: `done`, `undone`, ...; `None` if it was interrupted.
    pub outcome: Option<String>,
    /// The steps with problems, and their messages.
    pub trouble: Vec<String>,
    /// Its duration in milliseconds; `None` if it was interrupted.
    pub ms: Option<u64>,
    /// How long the service on this node was down meanwhile, in milliseconds.
    pub gap_ms: Option<u64>,
    /// Its steps, in the order in which they began.
    pub steps: Vec<PastStep>,
    /// The agent started the resource although no node had failed.
    #[serde(skip)]
    pub routine: bool,
}

/// A step of an operation in the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PastStep {
    /// Its number in the plan, from 1.
    pub n: usize,
    /// It took back an earlier step, after a failure.
    pub undo: bool,
    /// Its stable name, e.g. `stop-container`.
    pub step: &'static str,
    /// The container that the step acts on, if any.
    #[serde(skip)]
    pub container: Option<String>,
    /// What was done, for people.
    pub text: String,
    /// When it began, in milliseconds since the beginning of the operation.
    pub at_ms: u64,
    /// Its duration in milliseconds; `None` if it was interrupted.
    pub ms: Option<u64>,
    /// How it ended: `done`, `already`, `failed` or `unknown`; `None` if it was interrupted.
    pub outcome: Option<String>,
}

/// The operations in these records, oldest first.
#[must_use]
pub fn history(records: &[Record]) -> Vec<Past> {
    let mut all: Vec<(&Record, Past)> = Vec::new();
    let mut names: BTreeMap<usize, &str> = BTreeMap::new();
    let (mut begun, mut in_gap) = (BTreeMap::new(), Vec::new());
    for record in records {
        if let Entry::Begin {
            plan,
            evidence,
            reason,
            ..
        } = &record.entry
        {
            let steps = plan["steps"].as_array().into_iter().flatten();
            in_gap = steps.map(|s| s["in_gap"] == true).collect();
            let (from, to) = moved(plan, evidence.as_ref());
            let past = Past {
                began: record.wall.clone(),
                request: request(record).unwrap_or_default().to_owned(),
                from,
                to,
                reason: reason.clone(),
                evidence: evidence.clone(),
                outcome: None,
                trouble: Vec::new(),
                ms: None,
                gap_ms: None,
                steps: Vec::new(),
                routine: plan["request"]["routine"] == true
                    || (request(record) == Some("takeover")
                        && is_routine_reason(reason.as_deref())),
            };
            all.push((record, past));
            continue;
        }
        let Some((begin, past)) = all.last_mut().filter(|(b, _)| b.op == record.op) else {
            continue;
        };
        match &record.entry {
            Entry::Intent { n, action, undo } => {
                names.insert(*n, action.name());
                past.steps.push(PastStep {
                    n: *n,
                    undo: *undo,
                    step: action.name(),
                    container: action.container().map(str::to_owned),
                    text: action.to_string(),
                    at_ms: record.mono_ms.saturating_sub(begin.mono_ms),
                    ms: None,
                    outcome: None,
                });
                let gap = *undo || is_in_gap(&in_gap, *n);
                if gap {
                    begun.entry(begin.op.as_str()).or_insert(record.mono_ms);
                }
            }
            Entry::Result {
                n,
                outcome,
                ms,
                note,
                undo,
            } => {
                let mut steps = past.steps.iter_mut().rev();
                if let Some(step) = steps.find(|s| (s.n, s.undo) == (*n, *undo)) {
                    (step.ms, step.outcome) = (Some(*ms), Some(outcome.clone()));
                }
                if let Some(from) = begun.get(begin.op.as_str())
                    && (*undo || is_in_gap(&in_gap, *n))
                {
                    past.gap_ms = Some(record.mono_ms.saturating_sub(*from));
                }
                if !matches!(outcome.as_str(), "done" | "already") {
                    let name = names.get(n).copied().unwrap_or("a step");
                    let note = note.as_deref().unwrap_or_default();
                    past.trouble.push(format!("{name} {outcome}: {note}"));
                }
            }
            Entry::End { outcome } => {
                past.outcome = Some(outcome.clone());
                past.ms = Some(record.mono_ms.saturating_sub(begin.mono_ms));
            }
            _ => {}
        }
    }
    all.into_iter().map(|(_, past)| past).collect()
}

/// Whether a step, counted from 1, is one without service.
fn is_in_gap(in_gap: &[bool], n: usize) -> bool {
    n.checked_sub(1).and_then(|i| in_gap.get(i)) == Some(&true)
}

impl fmt::Display for Past {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        use fmt::Write;
        let mut text = String::new();
        let f = &mut text;
        let outcome = self.outcome.as_deref().unwrap_or("cut short");
        write!(f, "{}  {}", self.began, self.request)?;
        if let (Some(from), Some(to)) = (&self.from, &self.to) {
            write!(f, " from {from} to {to}")?;
        }
        write!(f, ": {outcome}")?;
        if let Some(ms) = self.ms {
            write!(f, " in {ms} ms")?;
        }
        if let Some(gap) = self.gap_ms {
            write!(f, ", {gap} ms without service")?;
        }
        if let Some(reason) = &self.reason {
            write!(f, "\n    wanted by {reason}")?;
        }
        for off in self.evidence.iter().flat_map(proved) {
            write!(f, "\n    {off} was proved to be off")?;
        }
        for trouble in &self.trouble {
            write!(f, "\n    {trouble}")?;
        }
        node_ops::shown_lines(&text).fmt(to)
    }
}

/// The nodes that this evidence is about.
fn proved(evidence: &Value) -> impl Iterator<Item = &str> {
    let all = evidence
        .as_array()
        .map_or_else(|| std::slice::from_ref(evidence), Vec::as_slice);
    all.iter().filter_map(|one| one["node"].as_str())
}

/// From which node to which one a plan moves the service, if it does.
fn moved(plan: &Value, evidence: Option<&Value>) -> (Option<String>, Option<String>) {
    let here = plan["node"].as_str();
    let steps = || plan["steps"].as_array().into_iter().flatten();
    let waits_for = |name: &str| {
        let mut steps = steps().map(|s| &s["action"]);
        steps.find(|a| a["do"] == name)?["node"].as_str()
    };
    let promotes = || steps().any(|s| s["action"]["do"] == "promote-fenced");
    let (from, to) = match (waits_for(AWAITS_RELEASE), waits_for(AWAITS_TAKER)) {
        (Some(from), _) => (Some(from), here),
        (None, Some(to)) => (here, Some(to)),
        _ if promotes() => (evidence.and_then(|e| proved(e).next()), here),
        _ => return (None, None),
    };
    (from.map(str::to_owned), to.map(str::to_owned))
}

/// The name of the request of an operation, as on the command line.
fn request(record: &Record) -> Option<&str> {
    match &record.entry {
        // Two requests of one command.
        Entry::Begin { plan, .. } => match plan["request"]["request"].as_str() {
            Some("stop-failing-writes") => Some("stop"),
            name => name,
        },
        _ => None,
    }
}

/// The records of the newest operation that changes who serves, if it has no end. An operation that changed nothing
/// does not close an earlier one.
fn open_records(records: &[Record]) -> Option<Vec<&Record>> {
    let at = records
        .iter()
        .rposition(|r| request(r).is_some_and(Request::name_serves))?;
    let (begin, rest) = records[at..].split_first()?;
    let mut own = vec![begin];
    for record in rest.iter().filter(|r| r.op == begin.op) {
        match record.entry {
            // Another operation with the same id: the following records belong to it.
            Entry::Begin { .. } => break,
            Entry::End { ref outcome } => {
                let earlier = open_records(&records[..at])?;
                let carried = || {
                    let names = request(begin).zip(request(earlier[0]));
                    names.is_some_and(|(name, earlier)| Request::name_carries_on(name, earlier))
                };
                let is_open = outcome == "failed" || (outcome == "undone" && !carried());
                return is_open.then_some(earlier);
            }
            _ => own.push(record),
        }
    }
    Some(own)
}

/// Finds the operation with a beginning and no end. A later beginning replaces an earlier one.
///
/// Operations that do not change who serves (`prepare`, `up`, `down`) need no continuation and replace nothing.
#[must_use]
pub fn open_operation(records: &[Record]) -> Option<OpenOperation> {
    let all = records;
    let records = open_records(all)?;
    let (begin, rest) = records.split_first()?;
    let Entry::Begin { plan, pid, .. } = &begin.entry else {
        return None;
    };
    // It does not matter which operation has connected since: if the connection is closed after that, this one did not
    // do it.
    let since = all.iter().rposition(|r| r == *begin).unwrap_or(0);
    let mut disconnected = plan["disconnected"] == true;
    for record in &all[since..] {
        match &record.entry {
            Entry::Intent {
                action: Action::Disconnect { .. },
                ..
            } if record.op == begin.op => disconnected = true,
            Entry::Intent { action, .. } if action.connects() => disconnected = false,
            _ => {}
        }
    }
    let (mut last, mut number) = (None, 0);
    for record in rest {
        let intent = |name: &str, undo: bool| {
            Some(LastStep {
                step: name.to_owned(),
                undo,
                outcome: None,
            })
        };
        match &record.entry {
            Entry::Intent { n, action, undo } => {
                last = intent(action.name(), *undo);
                number = *n;
            }
            // An action that this version does not know.
            Entry::Other(other) => {
                let name = other.get("action").and_then(|a| a["do"].as_str());
                let undo = other.get("undo").is_some_and(|undo| undo == true);
                last = name.map_or(last, |name| intent(name, undo));
                let n = other.get("n").and_then(Value::as_u64);
                number = n.and_then(|n| n.try_into().ok()).unwrap_or(number);
            }
            // Other steps may have run in parallel.
            Entry::Result { n, outcome, .. } if *n == number => {
                if let Some(last) = &mut last {
                    last.outcome.get_or_insert(StepOutcome::from_name(outcome));
                }
            }
            Entry::Result { .. } | Entry::Begin { .. } | Entry::End { .. } => {}
        }
    }
    let request = request(begin).unwrap_or_default();
    let mut before = Before::deserialize(plan).unwrap_or_default();
    if plan["was_primary"].is_null() && !BEGINS_TO_SERVE.contains(&request) {
        // Written by version 0.1.0, for an operation that starts where a node serves.
        before.was_primary = true;
        before.was_mounted = true;
        before.was_serving = true;
    }
    before.disconnected = disconnected;
    Some(OpenOperation {
        id: begin.op.clone(),
        pid: *pid,
        request: request.to_owned(),
        boot_id: plan["boot_id"].as_str().unwrap_or_default().to_owned(),
        before,
        began: begin.wall.clone(),
        last: last.as_ref().map(encode_last_step),
    })
}

#[cfg(test)]
mod tests;
