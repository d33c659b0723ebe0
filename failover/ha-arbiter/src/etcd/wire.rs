//! Converts between this crate's values and etcd's JSON, which has numbers as strings, bytes as
//! base64, and no field for zero.
//!
//! # Invariants
//!
//! A stored record names its nodes, and a name that is not a member is an error. Node indexes
//! depend on each node's placement, so a stored index could make the wrong node owner or current.
//!
//! A record also names its store. Two clusters can share a prefix and the names of their resource
//! and nodes, and neither may use, replace or delete the other's record.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{Error, ErrorKind, Result};
use crate::node::{Members, Nodes};
use crate::record::Record;

pub(super) fn encode_base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// Decodes a key or a value from base64 into UTF-8 text.
pub(super) fn decode_text(value: &Value) -> Result<String> {
    // etcd omits an empty value, so a missing field is the empty text.
    let bytes = STANDARD.decode(value.as_str().unwrap_or_default()).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or_else(|| malformed_error("a text", value))
}

fn malformed_error(what: &str, value: &Value) -> Error {
    let mut text = value.to_string();
    if let Some((end, _)) = text.char_indices().nth(100) {
        text.truncate(end);
    }
    Error::new(
        ErrorKind::Malformed,
        "etcd response",
        format!("{what} is {text}"),
    )
}

/// Parses a 64-bit number from a response. A missing field is zero.
pub(super) fn parse_u64(value: &Value) -> Result<u64> {
    match value {
        Value::Null => Ok(0),
        Value::String(digits) => {
            // etcd's lease ids can be negative, so a negative number is accepted and kept as its
            // bit pattern.
            let parsed_as_signed = digits.parse::<i64>().map(|number| number as u64);
            digits
                .parse()
                .or(parsed_as_signed)
                .map_err(|_| malformed_error("a number", value))
        }
        _ => value
            .as_u64()
            .ok_or_else(|| malformed_error("a number", value)),
    }
}

/// The value of the owner's key.
#[derive(Serialize)]
pub(super) struct OwnerValue<'a> {
    pub(super) epoch: u64,
    pub(super) machine: Option<&'a str>,
    pub(super) node: &'a str,
}

impl OwnerValue<'_> {
    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers serialize")
    }
}

/// The ownership record as etcd stores it, in JSON. It identifies nodes by name, because two nodes
/// with different placement files may number the nodes differently.
#[derive(Serialize, Deserialize)]
struct Stored {
    epoch: u64,
    owner: String,
    current: Vec<String>,
    /// The length of the lease in milliseconds.
    lease: u64,
    /// Missing until a node that knows the store's identity has written the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    store: Option<String>,
}

/// The resource to which a record must belong.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) resource: &'a str,
    pub(super) members: &'a Members,
    pub(super) store: Option<&'a str>,
}

/// Fails if `bytes` are the record of another store. Where one side does not name its store, the
/// names of the nodes decide. Bytes that are no record belong to nobody.
pub(super) fn check_store(bytes: &[u8], subject: Subject<'_>) -> Result<()> {
    let Ok(stored) = serde_json::from_slice::<Stored>(bytes) else {
        return Ok(());
    };
    let mut names = stored.current.iter().chain([&stored.owner]);
    let evidence = match (stored.store.as_deref(), subject.store) {
        (Some(theirs), Some(ours)) => {
            (theirs != ours).then(|| format!("it is that of the file system {theirs}, not {ours}"))
        }
        _ => names
            .find(|name| subject.members.node(name).is_none())
            .map(|name| format!("it names {name:?}, which is not a node of this resource")),
    };
    let resource = subject.resource;
    evidence.map_or(Ok(()), |evidence| {
        let why = format!(
            "it belongs to another store: {evidence}. Give each cluster its own `prefix`. If that store no longer \
             exists, delete its keys with `etcdctl del --prefix PREFIX/{resource}/`"
        );
        let object = format!("etcd, the record of {resource}");
        Err(Error::new(ErrorKind::Config, object, why))
    })
}

/// The store that the record in `bytes` names.
pub(super) fn store_of(bytes: &[u8]) -> Option<String> {
    serde_json::from_slice::<Stored>(bytes).ok()?.store
}

pub(super) fn encode_record(record: &Record, subject: Subject<'_>) -> Result<String> {
    let Subject {
        resource,
        members,
        store,
    } = subject;
    let node_name = |node| {
        members.name(node).map(str::to_owned).ok_or_else(|| {
            let why = format!("node {node:?} is not one of its nodes");
            Error::new(ErrorKind::Config, format!("resource {resource}"), why)
        })
    };
    let stored_record = Stored {
        epoch: record.epoch,
        owner: node_name(record.owner)?,
        current: record
            .current
            .iter()
            .map(node_name)
            .collect::<Result<_>>()?,
        lease: u64::try_from(record.lease.as_millis()).unwrap_or(u64::MAX),
        store: store.map(str::to_owned),
    };
    serde_json::to_string(&stored_record).map_err(|error| {
        Error::new(
            ErrorKind::Malformed,
            format!("resource {resource}"),
            error.to_string(),
        )
    })
}

pub(super) fn decode_record(value: &Value, subject: Subject<'_>) -> Result<Record> {
    let bytes = value.as_str().and_then(|text| STANDARD.decode(text).ok());
    let bytes = bytes.ok_or_else(|| malformed_error("a value", value))?;
    parse_record(&bytes, subject)
}

pub(super) fn parse_record(bytes: &[u8], subject: Subject<'_>) -> Result<Record> {
    check_store(bytes, subject)?;
    let Subject {
        resource, members, ..
    } = subject;
    let object = || format!("etcd, the record of {resource}");
    let stored_record: Stored = serde_json::from_slice(bytes)
        .map_err(|error| Error::new(ErrorKind::Malformed, object(), error.to_string()))?;
    // Epochs grow by one, so no real record has an epoch this large. Refusing it keeps the next
    // increment from overflowing.
    if stored_record.epoch > u64::MAX / 2 {
        let why = format!("there is no epoch {}", stored_record.epoch);
        return Err(Error::new(ErrorKind::Malformed, object(), why));
    }
    let node_by_name = |name: &String| {
        members.node(name).ok_or_else(|| {
            let why = format!(
                "it names {name:?}, which is not a node of this resource: use the same placement on all nodes. \
                 After a node was renamed, stop the agents and run `failover-agent forget {resource}` on each node"
            );
            Error::new(ErrorKind::Config, object(), why)
        })
    };
    Ok(Record {
        epoch: stored_record.epoch,
        owner: node_by_name(&stored_record.owner)?,
        current: stored_record
            .current
            .iter()
            .map(node_by_name)
            .collect::<Result<Nodes>>()?,
        lease: Duration::from_millis(stored_record.lease),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    fn subject<'a>(members: &'a Members, store: Option<&'a str>) -> Subject<'a> {
        Subject {
            resource: "r0",
            members,
            store,
        }
    }

    #[test]
    fn record_belongs_to_the_store_that_it_names_or_else_to_its_nodes() {
        let [pair, renamed] = ["node2", "node3"].map(|peer| Members::new(["node1", peer]).unwrap());
        let record = Record {
            epoch: 1,
            owner: pair.node("node2").unwrap(),
            current: pair.all(),
            lease: Duration::from_secs(20),
        };
        for (writer, members, reader, is_own) in [
            (Some("a"), &pair, Some("a"), true),
            (Some("a"), &pair, Some("b"), false),
            (Some("a"), &renamed, Some("a"), true),
            (Some("a"), &renamed, None, false),
            (None, &pair, Some("a"), true),
            (None, &renamed, Some("a"), false),
        ] {
            let text = encode_record(&record, subject(&pair, writer)).unwrap();
            let checked = check_store(text.as_bytes(), subject(members, reader));
            assert_eq!(
                checked.is_ok(),
                is_own,
                "{text} for {reader:?}: {checked:?}"
            );
        }
    }

    #[test]
    fn json_numbers_parse_from_strings_or_integers_and_others_are_malformed() {
        assert_eq!(parse_u64(&Value::Null).unwrap(), 0);
        assert_eq!(parse_u64(&json!("18446744073709551615")).unwrap(), u64::MAX);
        assert_eq!(parse_u64(&json!("-1")).unwrap(), u64::MAX);
        assert_eq!(parse_u64(&json!(7)).unwrap(), 7);
        for wrong in [json!("x"), json!(1.5), json!([]), json!("")] {
            assert_eq!(parse_u64(&wrong).unwrap_err().kind(), ErrorKind::Malformed);
        }
    }

    #[test]
    fn record_is_encoded_with_node_names_and_a_damaged_record_is_refused() {
        let members = Members::new(["node1", "node2"]).unwrap();
        let more = Members::new(["node0", "node1", "node2"]).unwrap();
        let record = Record {
            epoch: 3,
            owner: members.node("node2").unwrap(),
            current: members.all(),
            lease: Duration::from_millis(1500),
        };
        let text = encode_record(&record, subject(&members, None)).unwrap();
        assert_eq!(
            text,
            r#"{"epoch":3,"owner":"node2","current":["node1","node2"],"lease":1500}"#
        );
        let value = Value::String(encode_base64(&text));
        assert_eq!(
            decode_record(&value, subject(&members, None)).unwrap(),
            record
        );
        // With a further member the owner has another index, but it is still the same node.
        let there = decode_record(&value, subject(&more, None)).unwrap();
        assert_eq!(more.name(there.owner), Some("node2"));
        let other = Members::new(["node1", "node3"]).unwrap();
        let error = decode_record(&value, subject(&other, None)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains("\"node2\""), "{error}");
        for cut in 0..text.len() {
            let value = Value::String(encode_base64(&text[..cut]));
            assert!(decode_record(&value, subject(&members, None)).is_err());
        }
        assert!(decode_record(&json!("?"), subject(&members, None)).is_err());
        let endless = text.replace("\"epoch\":3", &format!("\"epoch\":{}", u64::MAX));
        let value = Value::String(encode_base64(&endless));
        let error = decode_record(&value, subject(&members, None)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Malformed);
    }
}
