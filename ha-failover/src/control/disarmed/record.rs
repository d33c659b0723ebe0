//! The stored mode of automatic failover.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::base::error::Result;
use crate::base::files::{make_dirs, read_json, write_json};

const FILE: &str = "disarmed.json";

/// The record that people have switched the decisions off for a while, and how far.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Disarmed {
    /// What is still done meanwhile.
    pub mode: Mode,
    /// Who wants it, and why.
    pub reason: String,
    /// The node where that was said.
    pub on: String,
    /// When, by the clock of that node.
    pub since: String,
}

/// What is still done while the agents are disarmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// People decide: the agents do nothing.
    Ignore,
    /// What serves goes on. Nothing is taken over, moved or restarted, and people change nothing either.
    Freeze,
}

impl Disarmed {
    /// A record of this moment.
    #[must_use]
    pub fn new(mode: Mode, reason: &str, on: &str) -> Self {
        Disarmed {
            mode,
            reason: reason.to_owned(),
            on: on.to_owned(),
            since: crate::base::clock::wall_clock(),
        }
    }

    /// Something that cannot be read, e.g. of a later version: the careful meaning.
    #[must_use]
    pub fn unclear() -> Self {
        Disarmed {
            mode: Mode::Freeze,
            reason: "this version cannot read by whom and why".to_owned(),
            on: String::new(),
            since: "an unknown time".to_owned(),
        }
    }

    /// In a line.
    #[must_use]
    pub fn line(&self) -> String {
        let what = match self.mode {
            Mode::Freeze => "disarmed (freeze)",
            Mode::Ignore => "disarmed (ignore), people decide",
        };
        format!("{what} since {}: {}", self.since, self.reason)
    }
}

/// What was said last. Of two of them the greater one is newer. If two people said something at the same time on nodes that
/// did not reach each other, the more careful one holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ModeRecord {
    /// One more than that of everything that was known when it was said.
    pub(super) number: u64,
    pub(super) disarmed: Option<Disarmed>,
}

impl ModeRecord {
    pub(super) fn read(state_dir: &Path) -> Result<Self> {
        Ok(read_json(&state_dir.join(FILE))?.unwrap_or_default())
    }

    /// Stores it if it is newer than what is stored, and returns what holds from now on.
    pub(crate) fn merge(self, state_dir: &Path) -> Result<Self> {
        let before = Self::read(state_dir)?;
        if self <= before {
            return Ok(before);
        }
        make_dirs(state_dir)?;
        write_json(&state_dir.join(FILE), &self)?;
        Ok(self)
    }
}

impl Disarmed {
    /// What holds on this node where DRBD's quorum decides.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`](crate::ErrorKind::State) when its file cannot be read.
    pub fn read(state_dir: &Path) -> Result<Option<Self>> {
        Ok(ModeRecord::read(state_dir)?.disarmed)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn record(number: u64, mode: Option<Mode>) -> ModeRecord {
        let disarmed = mode.map(|mode| Disarmed::new(mode, "Ann: a new switch", "node1"));
        ModeRecord { number, disarmed }
    }

    #[test]
    fn the_newest_record_wins() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        assert_eq!(Disarmed::read(&state).unwrap(), None);
        let first = record(1, Some(Mode::Ignore));
        assert_eq!(first.clone().merge(&state).unwrap(), first);
        // Older, and the same again.
        assert_eq!(record(0, None).merge(&state).unwrap(), first);
        assert_eq!(first.clone().merge(&state).unwrap(), first);
        assert_eq!(Disarmed::read(&state).unwrap(), first.disarmed);
        let armed = record(2, None);
        assert_eq!(armed.clone().merge(&state).unwrap(), armed);
        assert_eq!(Disarmed::read(&state).unwrap(), None);
    }

    #[test]
    fn the_more_restrictive_mode_wins_a_tie() {
        let [armed, ignore, freeze] =
            [None, Some(Mode::Ignore), Some(Mode::Freeze)].map(|m| record(3, m));
        assert!(armed < ignore && ignore < freeze && freeze < record(4, None));
    }
}
