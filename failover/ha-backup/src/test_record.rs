//! The last restore test of a container. It is stored in the repository, so every host sees it.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::layout::snapshot_name;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TestRecord {
    pub(crate) snapshot: String,
    /// The time of the test, formatted like a snapshot name.
    pub(crate) at: String,
}

impl TestRecord {
    pub(crate) fn now(snapshot: &str) -> Self {
        Self {
            snapshot: snapshot.to_owned(),
            at: snapshot_name(Timestamp::now()),
        }
    }
}
