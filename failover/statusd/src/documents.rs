//! The JSON documents of the HTTP API. Their doc comments are the descriptions in the schema.

use ha_failover::watch::{Snapshot, Store};
use serde::Serialize;

const SCHEMA: u32 = 1;

/// The body of `/api/v1/status`, and of each event of `/api/v1/events`.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Status {
    /// The format version. It changes when a field is removed or redefined.
    #[cfg_attr(test, schemars(extend("const" = SCHEMA)))]
    schema: u32,
    #[serde(flatten)]
    snapshot: Snapshot,
}

impl Status {
    pub(crate) fn new(mut snapshot: Snapshot) -> Self {
        snapshot.stores.iter_mut().for_each(Store::drop_facts);
        Status {
            schema: SCHEMA,
            snapshot,
        }
    }
}

/// The body of `/resource/NAME/serving` and `/resource/NAME/standby`.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct HealthCheck<'a> {
    pub(crate) resource: &'a str,
    pub(crate) node: &'a str,
    /// Whether this node is active.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) serving: Option<bool>,
    /// Whether this node is ready to take over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) standby: Option<bool>,
    pub(crate) summary: &'a str,
}

/// The body if the state or the resource is unknown.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Failure<'a> {
    pub(crate) error: &'a str,
}

/// Encodes a document with sorted keys, as all releases have.
pub(crate) fn encode(document: &impl Serialize) -> String {
    serde_json::to_value(document)
        .expect("the documents contain no paths")
        .to_string()
}
