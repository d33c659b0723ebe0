//! What the tests of a container's backups have found. It is stored in the repository, so every host sees it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The field names are a stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TestRecord {
    /// The snapshot that last passed a restore test; empty if none has.
    pub(crate) snapshot: String,
    /// The time of that test, formatted like a snapshot name.
    pub(crate) at: String,
    /// The stream files that are damaged, each as `TIME` or `TIME.N`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) corrupt: BTreeSet<String>,
}

impl TestRecord {
    /// An unreadable record counts as empty, until the next test finds the same again.
    pub(crate) fn parse(text: Option<&[u8]>) -> Self {
        let record = text.and_then(|text| serde_json::from_slice(text).ok());
        record.unwrap_or_default()
    }
}
