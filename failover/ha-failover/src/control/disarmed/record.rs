//! The stored mode of automatic failover.

use std::path::Path;

use serde::{Deserialize, Serialize};

use ha_core::error::Result;
use ha_core::files::{make_dirs, read_json, write_json};
use ha_core::stored;

const FILE: &str = stored::DISARMED.name;

/// The record that an operator has paused automatic failover.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Disarmed {
    /// What remains allowed.
    pub mode: Mode,
    /// The operator's reason.
    #[serde(deserialize_with = "ha_core::one_line::deserialize")]
    pub reason: String,
    /// The node on which the command was run.
    pub on: String,
    /// When, by the clock of that node.
    pub since: String,
}

/// What remains allowed while automatic failover is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Manual mode: the agents do nothing.
    Ignore,
    /// Active resources keep running. Failovers, switchovers and restarts are blocked, including
    /// manual ones.
    Freeze,
}

impl Disarmed {
    /// Creates a record with the current time.
    #[must_use]
    pub fn new(mode: Mode, reason: &str, on: &str) -> Self {
        Disarmed {
            mode,
            reason: ha_core::one_line::one_line(reason),
            on: on.to_owned(),
            since: ha_core::clock::wall_clock(),
        }
    }

    /// The stand-in for an unreadable record. It has the more restrictive mode.
    #[must_use]
    pub fn unclear() -> Self {
        Disarmed {
            mode: Mode::Freeze,
            reason: "unknown (this version cannot read the record)".to_owned(),
            on: String::new(),
            since: "an unknown time".to_owned(),
        }
    }

    /// A one-line description.
    #[must_use]
    pub fn line(&self) -> String {
        let what = match self.mode {
            Mode::Freeze => "disarmed (freeze)",
            Mode::Ignore => "disarmed (ignore), manual mode",
        };
        format!("{what} since {}: {}", self.since, self.reason)
    }
}

/// A versioned mode. The greater record wins: the newer one, or on a tie the more restrictive one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ModeRecord {
    /// One more than the highest version known when the mode was set.
    pub(super) number: u64,
    pub(super) disarmed: Option<Disarmed>,
}

impl ModeRecord {
    pub(super) fn read(state_dir: &Path) -> Result<Self> {
        Ok(read_json(&state_dir.join(FILE))?.unwrap_or_default())
    }

    /// The record that others are compared with. Any mode that was ever set replaces an unreadable one.
    pub(super) fn to_compare(state_dir: &Path) -> Self {
        Self::read(state_dir).unwrap_or_default()
    }

    /// Stores this record if it is newer, and returns the one in effect.
    pub(crate) fn merge(self, state_dir: &Path) -> Result<Self> {
        let before = Self::to_compare(state_dir);
        if self <= before {
            return Ok(before);
        }
        make_dirs(state_dir)?;
        write_json(&state_dir.join(FILE), &self)?;
        Ok(self)
    }
}

impl Disarmed {
    /// Reads this node's record for resources that use DRBD quorum.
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
    fn merging_disarm_records_keeps_the_newest() {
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

        std::fs::write(state.join(FILE), "{").unwrap();
        assert!(Disarmed::read(&state).is_err());
        assert_eq!(first.clone().merge(&state).unwrap(), first);
        assert_eq!(Disarmed::read(&state).unwrap(), first.disarmed);
    }

    #[test]
    fn of_equally_new_disarm_records_the_more_restrictive_mode_wins() {
        let [armed, ignore, freeze] =
            [None, Some(Mode::Ignore), Some(Mode::Freeze)].map(|m| record(3, m));
        assert!(armed < ignore && ignore < freeze && freeze < record(4, None));
    }
}
