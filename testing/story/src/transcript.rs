//! The demo's output: phases always, details with `--verbose` or after a failure.

use std::collections::VecDeque;
use std::io::{IsTerminal, Write, stdout};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Hidden lines that are kept to explain a failure.
const BACKLOG: usize = 400;
/// The progress line must not wrap, or it could not be erased.
const PROGRESS_COLUMNS: usize = 68;
const ERASE_LINE: &str = "\r\x1b[K";

static TRANSCRIPT: Mutex<Transcript> = Mutex::new(Transcript {
    verbose: false,
    shows_progress: false,
    hidden: VecDeque::new(),
});

struct Transcript {
    verbose: bool,
    shows_progress: bool,
    hidden: VecDeque<String>,
}

impl Transcript {
    fn write(&mut self, text: &str) {
        let erase = if self.shows_progress { ERASE_LINE } else { "" };
        self.shows_progress = !text.ends_with('\n');
        let mut out = stdout().lock();
        // The verdict does not depend on a reader.
        let _ = write!(out, "{erase}{text}").and_then(|()| out.flush());
    }

    fn hide(&mut self, line: String) {
        if self.hidden.len() == BACKLOG {
            self.hidden.pop_front();
        }
        self.hidden.push_back(line);
    }
}

fn lock() -> MutexGuard<'static, Transcript> {
    TRANSCRIPT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Prints the latest hidden details, and all further ones.
pub fn show_details() {
    let mut transcript = lock();
    transcript.verbose = true;
    while let Some(line) = transcript.hidden.pop_front() {
        transcript.write(&format!("{line}\n"));
    }
}

/// Prints text that is always shown.
pub fn show(text: &str) {
    lock().write(&format!("{text}\n"));
}

pub(crate) fn phase(seconds: f64, title: &str) {
    let mut transcript = lock();
    let line = format!("{seconds:6.1} s  {title}");
    if transcript.verbose {
        transcript.write(&format!("\n== {line}\n"));
    } else {
        transcript.write(&format!("{line}\n"));
        transcript.hide(format!("\n== {line}"));
    }
}

/// Without `--verbose`, a terminal shows the latest detail as the progress of the phase.
pub(crate) fn detail(line: String) {
    let mut transcript = lock();
    if transcript.verbose {
        return transcript.write(&format!("{line}\n"));
    }
    if stdout().is_terminal() {
        let printable = line.chars().filter(|c| !c.is_control());
        let progress: String = printable.take(PROGRESS_COLUMNS).collect();
        transcript.write(&format!("{:10}{progress}", ""));
    }
    transcript.hide(line);
}
