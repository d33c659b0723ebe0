//! What the stream reports.

use std::process::ExitStatus;

use crate::state::State;

/// The name of the call in errors of the stream.
pub(super) const CALL: &str = "events";

/// A change of a container.
///
/// With the feature `serde`, its JSON is one of:
///
/// ```json
/// {"event":"changed","container":"m1","state":"RUNNING"}
/// {"event":"exited","container":"m1","status":{"code":null,"signal":9,"wait_status":9}}
/// {"event":"resynced","changed":[["m1","STOPPED"]]}
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(tag = "event", rename_all = "snake_case"))]
#[non_exhaustive]
pub enum StateEvent {
    /// The container is in another state.
    #[non_exhaustive]
    Changed {
        /// Its name.
        container: String,
        /// The new state.
        state: State,
    },
    /// The container's init has ended. [`StateEvent::Changed`] to stopped follows.
    #[non_exhaustive]
    Exited {
        /// Its name.
        container: String,
        /// The exit status of init.
        #[cfg_attr(feature = "serde", serde(with = "status"))]
        status: ExitStatus,
    },
    /// The stream was interrupted: the daemon ended, or events came faster than they were read.
    /// Changes in between are lost.
    #[non_exhaustive]
    Resynced {
        /// The containers whose state differs from the last event, and their new states.
        changed: Vec<(String, State)>,
    },
}

#[cfg(feature = "serde")]
mod status {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    /// `code` and `signal` are derived from `wait_status`.
    #[derive(Serialize, Deserialize)]
    struct Status {
        code: Option<i32>,
        signal: Option<i32>,
        wait_status: i32,
    }

    pub(super) fn serialize<S: Serializer>(status: &ExitStatus, to: S) -> Result<S::Ok, S::Error> {
        let status = Status {
            code: status.code(),
            signal: status.signal(),
            wait_status: status.into_raw(),
        };
        status.serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<ExitStatus, D::Error> {
        Ok(ExitStatus::from_raw(Status::deserialize(from)?.wait_status))
    }
}
