//! The messages of etcd's `rpc.proto` that a session uses, in the gateway's JSON form.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::etcd::BARRIER_KEY;
use crate::etcd::call::{Change, Header, KeyEntry, LeaseId, Listing, Operation, Read, Response};
use crate::etcd::wire::{encode_base64, parse_u64};

/// A 64-bit number, which the gateway writes as a string, and omits if it is zero.
#[derive(Clone, Copy, Default)]
pub(super) struct GatewayInt(pub(super) u64);

impl GatewayInt {
    fn is_zero(&self) -> bool {
        self.0 == 0
    }
}

impl Serialize for GatewayInt {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&(self.0 as i64))
    }
}

impl<'de> Deserialize<'de> for GatewayInt {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        parse_u64(&Deserialize::deserialize(deserializer)?)
            .map(GatewayInt)
            .map_err(serde::de::Error::custom)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Lease {
    #[serde(rename = "ID", default, skip_serializing_if = "GatewayInt::is_zero")]
    pub(super) id: GatewayInt,
    #[serde(rename = "TTL", default, skip_serializing_if = "GatewayInt::is_zero")]
    pub(super) ttl: GatewayInt,
}

/// One message of a streaming call, which the gateway wraps in `result`.
#[derive(Deserialize)]
pub(super) struct Streamed<T> {
    pub(super) result: T,
}

#[derive(Serialize)]
pub(super) struct Txn {
    compare: Vec<Compare>,
    success: Vec<RequestOp>,
}

#[derive(Serialize)]
struct Compare {
    key: String,
    target: &'static str,
    result: &'static str,
    mod_revision: GatewayInt,
}

#[derive(Serialize)]
enum RequestOp {
    #[serde(rename = "request_range")]
    Range {
        key: String,
        range_end: String,
        min_mod_revision: GatewayInt,
        count_only: bool,
    },
    #[serde(rename = "request_put")]
    Put {
        key: String,
        value: String,
        lease: GatewayInt,
    },
    #[serde(rename = "request_delete_range")]
    Delete { key: String },
    #[serde(rename = "request_txn")]
    Txn(Txn),
}

/// The full key, with the prefix, in base64.
fn absolute_key(prefix: &str, key: &str) -> String {
    encode_base64(format!("{prefix}/{key}"))
}

impl RequestOp {
    fn from_operation(prefix: &str, operation: &Operation) -> Self {
        match operation {
            Operation::Put(key, value, lease) => RequestOp::Put {
                key: absolute_key(prefix, key),
                value: encode_base64(&**value),
                lease: GatewayInt(lease.map_or(0, |id| id.0 as u64)),
            },
            Operation::Delete(key) => RequestOp::Delete {
                key: absolute_key(prefix, key),
            },
        }
    }
}

impl Txn {
    pub(super) fn read(prefix: &str, read: Read, preceding_operation: Option<&Operation>) -> Self {
        let range_operation = |min_revision, count_only| RequestOp::Range {
            key: absolute_key(prefix, ""),
            // The range covers all keys below the prefix, because `0` is the byte after `/`.
            range_end: encode_base64(format!("{prefix}0")),
            min_mod_revision: GatewayInt(min_revision),
            count_only,
        };
        let mut operations = Vec::from_iter(
            preceding_operation.map(|operation| RequestOp::from_operation(prefix, operation)),
        );
        operations.extend([
            range_operation(read.after_revision.saturating_add(1), false),
            range_operation(0, true),
        ]);
        if read.uses_write_barrier {
            operations.push(RequestOp::Delete {
                key: absolute_key(prefix, BARRIER_KEY),
            });
        }
        Txn {
            compare: Vec::new(),
            success: operations,
        }
    }

    pub(super) fn write(prefix: &str, changes: &[Change]) -> Self {
        let nested_transaction = |change: &Change| {
            let guards = change.guard.iter().map(|(key, revision)| Compare {
                key: absolute_key(prefix, key),
                target: "MOD",
                result: "EQUAL",
                mod_revision: GatewayInt(*revision),
            });
            let operations = (change.operations.iter())
                .map(|operation| RequestOp::from_operation(prefix, operation));
            RequestOp::Txn(Txn {
                compare: guards.collect(),
                success: operations.collect(),
            })
        };
        Txn {
            compare: Vec::new(),
            success: changes.iter().map(nested_transaction).collect(),
        }
    }
}

#[derive(Deserialize)]
pub(super) struct TxnResponse {
    header: ResponseHeader,
    responses: Vec<ResponseOp>,
}

#[derive(Deserialize)]
struct ResponseHeader {
    cluster_id: GatewayInt,
    revision: GatewayInt,
}

#[derive(Deserialize)]
struct ResponseOp {
    response_range: Option<RangeResponse>,
    response_txn: Option<NestedResponse>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NestedResponse {
    succeeded: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RangeResponse {
    kvs: Vec<KeyValue>,
    count: GatewayInt,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct KeyValue {
    key: String,
    value: String,
    mod_revision: GatewayInt,
    lease: GatewayInt,
}

impl TxnResponse {
    pub(super) fn into_listing(self, prefix: &str) -> Option<Response> {
        let header = self.header();
        let mut ranges = self
            .responses
            .into_iter()
            .filter_map(|op| op.response_range);
        let (changed_range, count_range) = (ranges.next()?, ranges.next()?);
        let changed_keys = changed_range.kvs.into_iter().map(|key_value| {
            let key = STANDARD.decode(key_value.key).ok()?;
            let value = STANDARD.decode(key_value.value).ok()?;
            // Decode lossily: a key or value that another program wrote may not be UTF-8, and must
            // not fail the read that all resources share.
            let entry = KeyEntry {
                value: String::from_utf8_lossy(&value).into(),
                revision: key_value.mod_revision.0,
                lease: (key_value.lease.0 != 0).then_some(LeaseId(key_value.lease.0 as i64)),
            };
            Some((
                String::from_utf8_lossy(key.get(prefix.len() + 1..)?).into(),
                entry,
            ))
        });
        Some(Response::Read(Listing {
            header,
            changed_keys: changed_keys.collect::<Option<_>>()?,
            total_key_count: count_range.count.0,
        }))
    }

    pub(super) fn into_write_response(self, change_count: usize) -> Option<Response> {
        let header = self.header();
        let guards_held = self
            .responses
            .into_iter()
            .map(|op| Some(op.response_txn?.succeeded));
        let guards_held: Vec<bool> = guards_held.collect::<Option<_>>()?;
        (guards_held.len() == change_count).then_some(Response::ChangesWritten(header, guards_held))
    }

    fn header(&self) -> Header {
        Header {
            cluster: self.header.cluster_id.0,
            revision: self.header.revision.0,
        }
    }
}
