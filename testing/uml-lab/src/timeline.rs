//! The events in a lab, sorted by time.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Number of events that are kept; older ones are dropped.
const MOST: usize = 20_000;

/// The events of a lab and the consoles of its nodes, sorted by time; created
/// by [`Lab::timeline`](crate::Lab::timeline).
///
/// As text, each line begins with the seconds since the start of the lab and
/// the source; lines of a console have a `|`:
///
/// ```text
///    4.121 node1      ready
///    4.170 node1      runs sh -c sync
///    4.502 node2      hangs
///    7.930 node1      | drbd r0: PingAck did not arrive in time.
/// ```
///
/// A console line has its kernel's time, with a precision of about 10 ms; a
/// line without a time has that of the previous line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeline {
    /// In the order of time.
    pub entries: Vec<Entry>,
}

/// One line of a [`Timeline`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// Time since the lab was started.
    pub at: Duration,
    /// A node, a wire, or the lab.
    pub who: String,
    /// Whether it came from a console.
    pub console: bool,
    /// What happened.
    pub text: String,
    /// What happened, for programs.
    pub kind: EntryKind,
}

/// The events that a program can look for in a [`Timeline`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EntryKind {
    /// The node called `/run/lab/power`.
    PowerSwitch,
    /// The node was killed, switched off, or lost power.
    Killed,
    /// Any other event, or a console line.
    Other,
}

impl Timeline {
    pub(crate) fn new(mut entries: Vec<Entry>) -> Self {
        // Stable, so that the events of one source keep their order.
        entries.sort_by_key(|entry| entry.at);
        Timeline { entries }
    }

    /// Keeps the last entries only.
    #[must_use]
    pub fn tail(mut self, count: usize) -> Self {
        let surplus = self.entries.len().saturating_sub(count);
        self.entries.drain(..surplus);
        self
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for entry in &self.entries {
            let (at, who) = (entry.at.as_secs_f64(), &entry.who);
            let bar = if entry.console { "| " } else { "" };
            writeln!(f, "{at:>9.3} {who:<10} {bar}{}", entry.text)?;
        }
        Ok(())
    }
}

/// Collects the actions of the lab.
#[derive(Debug)]
pub(crate) struct Journal {
    start: Instant,
    events: Mutex<VecDeque<Entry>>,
}

impl Journal {
    pub(crate) fn new() -> Self {
        Journal {
            start: Instant::now(),
            events: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub(crate) fn note(&self, who: &str, text: impl Into<String>) {
        self.record(who, EntryKind::Other, text);
    }

    pub(crate) fn record(&self, who: &str, kind: EntryKind, text: impl Into<String>) {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        if events.len() == MOST {
            events.pop_front();
        }
        events.push_back(Entry {
            at: self.now(),
            who: who.to_owned(),
            console: false,
            kind,
            // A line is a line.
            text: text.into().replace('\n', " "),
        });
    }

    pub(crate) fn events(&self) -> Vec<Entry> {
        let events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        events.iter().cloned().collect()
    }
}

/// Parses the console of one boot, which began at `boot`.
pub(crate) fn console_entries(who: &str, boot: Duration, text: &str) -> Vec<Entry> {
    let mut at = boot;
    text.lines()
        .map(|line| line.trim_end_matches('\r'))
        .filter(|line| !line.is_empty())
        .map(|line| {
            let mut text = line;
            if let Some((since, rest)) = stamp(line) {
                at = boot + since;
                text = rest;
            }
            Entry {
                at,
                who: who.to_owned(),
                console: true,
                text: text.to_owned(),
                kind: EntryKind::Other,
            }
        })
        .collect()
}

/// Splits off `[   12.345678] ` from the beginning of a line.
fn stamp(line: &str) -> Option<(Duration, &str)> {
    let (inside, rest) = line.strip_prefix('[')?.split_once(']')?;
    let seconds: f64 = inside.trim().parse().ok()?;
    let since = Duration::try_from_secs_f64(seconds).ok()?;
    Some((since, rest.strip_prefix(' ').unwrap_or(rest)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

    use super::*;

    #[test]
    fn console_lines_and_events_are_merged_in_time_order() {
        let second = Duration::from_secs(1);
        let console = "[    0.500000] Linux version 6\r\nno time\n\n[    2.000000] late\n[x] odd\n";
        let mut entries = console_entries("node1", 10 * second, console);
        for (at, text) in [(11, "before"), (13, "after")] {
            entries.push(Entry {
                at: at * second,
                who: "lab".to_owned(),
                console: false,
                text: text.to_owned(),
                kind: EntryKind::Other,
            });
        }
        let timeline = Timeline::new(entries);
        assert_eq!(
            timeline.to_string(),
            "   10.500 node1      | Linux version 6\n\
             \u{20}  10.500 node1      | no time\n\
             \u{20}  11.000 lab        before\n\
             \u{20}  12.000 node1      | late\n\
             \u{20}  12.000 node1      | [x] odd\n\
             \u{20}  13.000 lab        after\n"
        );
        assert_eq!(timeline.tail(1).entries[0].text, "after");
    }

    #[test]
    fn a_full_journal_drops_its_oldest_events() {
        let journal = Journal::new();
        for n in 0..MOST + 5 {
            journal.note("lab", n.to_string());
        }
        let events = journal.events();
        assert_eq!((events.len(), events[0].text.as_str()), (MOST, "5"));
    }
}
