//! The messages that monitors write into their FIFO (`struct lxc_msg`).

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use crate::state::State;

/// A message of a monitor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    State {
        container: String,
        state: State,
    },
    Exited {
        container: String,
        status: ExitStatus,
    },
}

/// Size of a message: the number of its type, a name, a number.
pub(super) const RECORD: usize = 264;

impl Record {
    pub(super) fn container(&self) -> &str {
        let (Self::State { container, .. } | Self::Exited { container, .. }) = self;
        container
    }

    pub(super) fn is_start(&self) -> bool {
        matches!(self, Self::State { state, .. } if *state == State::Starting)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let (kind, rest) = bytes.split_first_chunk::<4>()?;
        let (name, value) = rest.split_at_checked(256)?;
        let value = i32::from_ne_bytes(*value.first_chunk()?);
        let end = name.iter().position(|byte| *byte == 0)?;
        let container = String::from_utf8(name.get(..end)?.to_vec()).ok()?;
        match i32::from_ne_bytes(*kind) {
            0 => {
                let state = *State::ALL.get(usize::try_from(value).ok()?)?;
                Some(Self::State { container, state })
            }
            2 => {
                let status = ExitStatus::from_raw(value);
                Some(Self::Exited { container, status })
            }
            // Priorities, and types added later.
            _ => None,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn record(kind: i32, name: &[u8], value: i32) -> Vec<u8> {
        let mut bytes = kind.to_ne_bytes().to_vec();
        bytes.extend_from_slice(name);
        bytes.resize(4 + 256, 0);
        bytes.extend_from_slice(&value.to_ne_bytes());
        bytes
    }

    #[test]
    fn monitor_records_are_parsed_and_malformed_ones_are_ignored() {
        assert_eq!(record(0, b"m1", 2).len(), RECORD);
        let running = Record::State {
            container: "m1".to_owned(),
            state: State::Running,
        };
        assert_eq!(Record::parse(&record(0, b"m1", 2)), Some(running));
        let killed = Record::Exited {
            container: "m1".to_owned(),
            status: ExitStatus::from_raw(9),
        };
        assert_eq!(Record::parse(&record(2, b"m1", 9)), Some(killed));
        for bad in [
            record(1, b"m1", 0),
            record(0, b"m1", 8),
            record(0, b"m1", -1),
            record(0, b"\xff", 0),
            record(0, &[b'x'; 256], 0),
            vec![0; 12],
        ] {
            assert_eq!(Record::parse(&bad), None);
        }
    }
}
