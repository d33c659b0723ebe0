//! The handle to a node.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::machine::{Machine, Phase};
use crate::error::{Error, ErrorKind, Result};
use crate::inner::Inner;
use crate::link::Link;

/// Lines of the console that errors show.
const CONSOLE_LINES: usize = 25;

/// A node of a lab.
///
/// A handle to a node; clones refer to the same node. It does not keep the lab
/// alive.
#[derive(Clone, Debug)]
pub struct Node {
    lab: Weak<Inner>,
    machine: Arc<Machine>,
}

impl Node {
    pub(crate) fn new(lab: &Arc<Inner>, index: usize) -> Self {
        Node {
            lab: Arc::downgrade(lab),
            machine: Arc::clone(&lab.machines[index]),
        }
    }

    /// Returns the node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.machine.name
    }

    /// Tells whether the node is up and accepts programs.
    #[must_use]
    pub fn is_running(&self) -> bool {
        let state = self.machine.state();
        state.phase == Phase::Ready && !state.hung
    }

    /// Tells whether the node is stopped by [`Node::hang`].
    #[must_use]
    pub fn is_hung(&self) -> bool {
        self.machine.state().hung
    }

    /// Returns the last lines of the node's console, over all its boots: kernel
    /// messages, and output to /dev/console.
    #[must_use]
    pub fn console_tail(&self, lines: usize) -> Vec<String> {
        // A console line is rarely longer than 200 bytes.
        let most = (lines as u64 + 1) * 200;
        let read = || -> std::io::Result<Vec<u8>> {
            let mut file = File::open(self.machine.console_path())?;
            let length = file.metadata()?.len();
            file.seek(SeekFrom::Start(length.saturating_sub(most)))?;
            let mut text = Vec::new();
            file.read_to_end(&mut text)?;
            Ok(text)
        };
        // If there is no console yet, it is empty.
        let text = read().unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let all: Vec<&str> = text
            .lines()
            .map(|line| line.trim_end_matches('\r'))
            .collect();
        all[all.len().saturating_sub(lines)..]
            .iter()
            .map(|line| (*line).to_owned())
            .collect()
    }

    /// The lab, as long as it exists.
    pub(super) fn lab(&self, step: &str) -> Result<Arc<Inner>> {
        let lab = self.lab.upgrade();
        lab.filter(|lab| !lab.closed.load(Ordering::SeqCst))
            .ok_or_else(|| {
                self.error(ErrorKind::NodeDown, step)
                    .detail("the lab is over")
            })
    }

    pub(super) fn machine(&self) -> &Machine {
        &self.machine
    }

    pub(super) fn note(&self, text: impl Into<String>) {
        self.machine.journal.note(self.name(), text);
    }

    /// The lines of the console for an error: the last ones, and those since a
    /// panic of the kernel.
    pub(super) fn console_end(&self) -> Vec<String> {
        let mut lines = self.console_tail(CONSOLE_LINES * 4);
        let last = lines.len().saturating_sub(CONSOLE_LINES);
        let panic = lines.iter().rposition(|line| line.contains("Kernel panic"));
        lines.drain(..panic.unwrap_or(last).min(last));
        lines
    }

    pub(super) fn error(&self, kind: ErrorKind, step: impl Into<String>) -> Error {
        Error::new(kind, step).node(self.name())
    }

    pub(super) fn link(&self, step: &str) -> Result<Arc<Link>> {
        let state = self.machine.state();
        match (&state.phase, &state.link) {
            (Phase::Ready, Some(link)) if !state.hung => Ok(Arc::clone(link)),
            (phase, _) => {
                let why = match phase {
                    Phase::Off(why) => why.clone(),
                    Phase::Ready => "it hangs".to_owned(),
                    _ => "it is booting".to_owned(),
                };
                drop(state);
                Err(self
                    .error(ErrorKind::NodeDown, step)
                    .detail(why)
                    .console(self.console_end()))
            }
        }
    }

    /// Adds the console to errors about a node that was lost.
    pub(super) fn explain(&self, error: Error) -> Error {
        if matches!(error.kind(), ErrorKind::NodeDown) {
            error.console(self.console_end())
        } else {
            error
        }
    }
}
