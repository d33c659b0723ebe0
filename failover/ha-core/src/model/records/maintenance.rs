//! The record that a node is in maintenance, and must not serve any resource.
//!
//! The record is stored on the node itself, beside its ledgers, and survives reboots: until the
//! maintenance is ended, no resource is started there.

#[cfg(any(test, feature = "host"))]
mod file;

use serde::{Deserialize, Serialize};

/// The record that a node is in maintenance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Maintenance {
    /// The reason given by the operator.
    #[serde(deserialize_with = "crate::base::one_line::deserialize")]
    pub reason: String,
    /// Since when, by the clock of the node.
    pub since: String,
}

impl Maintenance {
    /// Creates the record of a maintenance that begins now.
    #[must_use]
    pub fn since_now(reason: &str) -> Self {
        Maintenance {
            reason: reason.to_owned(),
            since: crate::base::clock::wall_clock(),
        }
    }
}
