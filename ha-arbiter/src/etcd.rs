//! The record in etcd, accessed through its JSON gateway.
//!
//! Each resource has two keys: `PREFIX/RESOURCE/record`, which is permanent, and
//! `PREFIX/RESOURCE/owner`, which is deleted when the owner's lease ends. They are changed in one
//! transaction, which compares the record's revision. Beside them the agents leave each other
//! [notes](Etcd::notes), on which no rule depends.
//!
//! [`Etcd`] makes blocking requests for one resource. [`Session`] batches those of all resources of
//! a node, under one lease. Both use the same keys and values.
//!
//! # Invariants
//!
//! Two functions of etcd are not relied on: a former leader may still answer keep-alives, and a
//! lease may end too early (both until 3.4.31 and 3.5.13). Therefore a renewal only counts when a
//! transaction has confirmed the owner's key, and the protocol waits until the old owner must have
//! stopped, whatever etcd reports about its lease. Otherwise two nodes could be active at once.
//!
//! A swap whose result is unknown is not repeated at another endpoint. If the first attempt had
//! succeeded, the second would fail its comparison, and [`ErrorKind::Lost`] would wrongly tell the
//! caller that nothing was changed.
//!
//! Responses from another etcd cluster, or from a cluster that was restored from a backup, are
//! refused (see [`Known`]). The record there may name a node as current that has since missed
//! acknowledged writes.

mod call;
mod capacity;
mod client;
mod expiry;
mod http;
mod in_memory;
mod known;
mod leader;
mod membership;
mod names;
mod options;
mod refusal;
mod session;
mod suitability;
mod wire;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::engine::Engine;
use crate::error::{Error, ErrorKind, Result};
use crate::node::{Members, Node, Nodes, is_valid_name};
use crate::record::{Lease, Record, Revision, Swap, VersionedRecord};
use http::{Http, Retry};
use wire::{OwnerValue, decode_record, decode_text, encode_base64, encode_record, parse_u64};

pub use call::{Call, Reply};
pub use client::Client;
pub use in_memory::InMemory;
pub use known::Known;
pub use membership::{Member, Membership};
pub use options::EtcdOptions;
pub use session::{Event, Lifetime, Session, SessionConfig};

/// Asks each endpoint for its version, such as `3.5.16`, without logging in. The endpoints are
/// returned without their passwords.
///
/// # Errors
///
/// [`ErrorKind::Config`] for invalid options.
pub fn server_versions(options: &EtcdOptions) -> Result<Vec<(String, Result<String>)>> {
    Ok(Http::new(options.clone())?.server_versions())
}

/// The record of one resource in etcd.
#[derive(Debug)]
pub struct Etcd {
    http: Http,
    members: Members,
    me: Node,
    resource: String,
    /// `PREFIX/RESOURCE/`, with which all keys of this resource begin.
    key_prefix: String,
    /// The full key of the record, in base64.
    record_key: String,
    /// The full key that exists while the owner holds its lease, in base64.
    owner_key: String,
    machine: Option<String>,
    notes: BTreeMap<String, Note>,
    lease: Option<HeldLease>,
    /// The number of voting members, or `None` if etcd does not list them to this user.
    voters: Option<usize>,
    /// The length of the owner's lease as etcd has granted it, if that is longer than requested.
    overlong_granted_lease: Option<Duration>,
}

/// A value that an agent shares with its peers, stored beside the record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Note {
    /// The text of the note.
    pub text: String,
    /// The etcd revision at which the note was written.
    pub revision: u64,
}

/// The key of the record. This and the following names are relative to `PREFIX/RESOURCE/`.
const RECORD_KEY: &str = "record";
/// The key that exists while the owner holds its lease.
const OWNER_KEY: &str = "owner";
const NOTES_PREFIX: &str = "notes/";
/// The key that a node writes when it finds etcd restored from a backup, to warn the other nodes.
const RESTORED_KEY: &str = "restored";
/// A key that never exists. Adding its deletion to a read transaction makes etcd treat the
/// transaction as a write, whose result cannot be stale.
const BARRIER_KEY: &str = "barrier";

/// The name of the note that has the last record that was [forgotten](Etcd::forget): a JSON object,
/// whose `current` has the names of the nodes with every acknowledged write.
pub const FORGOTTEN: &str = "forgotten";

/// The owner's lease that this connection has acquired.
#[derive(Clone, Copy, Debug)]
struct HeldLease {
    /// The value by which the agent names this lease: the revision at which the owner's key was
    /// written.
    lease: Lease,
    etcd_id: i64,
}

impl Etcd {
    /// Connects, and checks that this cluster is suitable: three voting members or more.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Config`] for impossible settings, [`ErrorKind::Unfit`] for too few members or
    /// another cluster than before, [`ErrorKind::Denied`], [`ErrorKind::Silent`].
    pub fn connect(
        options: EtcdOptions,
        resource: &str,
        members: Members,
        me: &str,
    ) -> Result<Self> {
        let config_error =
            |why: String| Error::new(ErrorKind::Config, format!("resource {resource}"), why);
        if !is_valid_name(resource) {
            return Err(config_error("invalid resource name".to_owned()));
        }
        let node = members
            .node(me)
            .ok_or_else(|| config_error(format!("{me} is not one of its nodes")))?;
        let key_prefix = format!("{}/{resource}/", options.prefix.trim_end_matches('/'));
        let key = |name: &str| encode_base64(format!("{key_prefix}{name}"));
        let (record_key, owner_key, single_witness) =
            (key(RECORD_KEY), key(OWNER_KEY), options.single_witness);
        let machine = options.machine_id.clone();
        let mut http = Http::new(options)?;
        http.request_to_report_restore =
            Some(json!({"key": key(RESTORED_KEY), "value": encode_base64(me)}));
        http.barrier_operation = Some(json!({"requestDeleteRange": {"key": key(BARRIER_KEY)}}));
        let voters = http.count_voters()?;
        suitability::check_voters(voters, single_witness)?;
        Ok(Etcd {
            http,
            members,
            me: node,
            resource: resource.to_owned(),
            key_prefix,
            record_key,
            owner_key,
            machine,
            notes: BTreeMap::new(),
            lease: None,
            voters,
            overlong_granted_lease: None,
        })
    }

    /// A warning if etcd has too few members, or grants longer leases than requested.
    #[must_use]
    pub fn cost(&self) -> Option<String> {
        let voters_warning = suitability::voters_warning(self.voters);
        let lease_warning = self.overlong_granted_lease.map(suitability::lease_warning);
        let all: Vec<_> = voters_warning.into_iter().chain(lease_warning).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// The identity and revision of the cluster for the next process: pass it to
    /// [`EtcdOptions::known`].
    #[must_use]
    pub fn known(&self) -> Option<Known> {
        self.http.known_cluster()
    }

    /// Merges what another connection [knows](Etcd::known) about the same resource.
    pub fn learn(&mut self, known: Known) {
        self.http.merge_known_cluster(known);
    }

    /// Deletes the record and the owner's lease, which disables automatic failover until a new
    /// record is created. Call it before entering manual mode, whose operations bypass the record.
    ///
    /// Returns the nodes that were current by that record, or by the last one if there is none any
    /// more; `None` if that is not known. The record is kept as the note [`FORGOTTEN`] for the
    /// other nodes: manual takeovers must know which of them miss acknowledged writes.
    ///
    /// # Errors
    ///
    /// As [`Engine::release`].
    pub fn forget(&mut self) -> Result<Option<Nodes>> {
        let forgotten_key = encode_base64(format!("{}{NOTES_PREFIX}{FORGOTTEN}", self.key_prefix));
        let read = |key: &str| json!({"requestRange": {"key": key}});
        let delete = |key: &str| json!({"requestDeleteRange": {"key": key}});
        loop {
            let both = json!({"success": [read(&self.record_key), read(&forgotten_key)]});
            let found = self.http.send_checked("kv/txn", &both, Retry::Yes)?;
            let found = |place: usize| &found["responses"][place]["response_range"]["kvs"][0];
            // A record that cannot be decoded is deleted too. It may belong to another cluster, or
            // name a node that has since been renamed.
            let current = |value: &Value| {
                let record = decode_record(value, &self.members, &self.resource);
                record.ok().map(|record| record.current)
            };
            let record = found(0);
            if record.is_null() {
                return Ok(current(&found(1)["value"]));
            }
            // The fence-peer handler may change the record after the read above. So the record is
            // deleted only if its revision is unchanged, and otherwise the loop reads it again.
            let unchanged = json!([{
                "key": self.record_key, "target": "MOD", "result": "EQUAL", "modRevision": record["mod_revision"],
            }]);
            let keep = json!({"requestPut": {"key": forgotten_key, "value": record["value"]}});
            let then = json!([keep, delete(&self.record_key), delete(&self.owner_key)]);
            let swap = json!({"compare": unchanged, "success": then});
            if self.http.send_checked("kv/txn", &swap, Retry::Yes)?["succeeded"] == true {
                return Ok(current(&record["value"]));
            }
        }
    }

    /// As [`forget`](Self::forget), for a record that may be out of date, such as one from a
    /// backup: nothing of it is kept.
    ///
    /// # Errors
    ///
    /// As [`Engine::release`].
    pub fn discard(&mut self) -> Result<()> {
        let all = [RECORD_KEY, OWNER_KEY, RESTORED_KEY, &format!("{NOTES_PREFIX}{FORGOTTEN}")].map(
            |key| json!({"requestDeleteRange": {"key": encode_base64(format!("{}{key}", self.key_prefix))}}),
        );
        let deleted = self
            .http
            .send_checked("kv/txn", &json!({"success": all}), Retry::Yes);
        deleted.map(drop)
    }

    /// The notes by name, as of the last read of the record.
    #[must_use]
    pub fn notes(&self) -> &BTreeMap<String, Note> {
        &self.notes
    }

    /// Writes a note for the other agents, or deletes it if there is no text. It expires after
    /// `lasts`, if that is given. If it is a JSON object, its `node` and `machine` identify the
    /// writer ([`EtcdOptions::machine`]).
    ///
    /// # Errors
    ///
    /// As [`Engine::release`].
    pub fn leave(&mut self, name: &str, text: Option<&str>, lasts: Option<Duration>) -> Result<()> {
        let key = encode_base64(format!("{}{NOTES_PREFIX}{name}", self.key_prefix));
        let Some(text) = text else {
            let deleted =
                self.http
                    .send_checked("kv/deleterange", &json!({"key": key}), Retry::Yes);
            return deleted.map(drop);
        };
        let mut put = json!({"key": key, "value": encode_base64(text)});
        if let Some(lasts) = lasts {
            put["lease"] = json!(self.grant_lease(lasts)?.0.to_string());
        }
        self.http.send_checked("kv/put", &put, Retry::Yes).map(drop)
    }

    /// Writes the record and executes `then` in one transaction, if the record still has the
    /// expected revision. Returns the new revision and etcd's response.
    fn compare_and_swap(&mut self, swap: &Swap, then: &[Value]) -> Result<(u64, Value)> {
        let value = encode_record(&swap.record, &self.members, &self.resource)?;
        let mut success =
            vec![json!({"requestPut": {"key": self.record_key, "value": encode_base64(value)}})];
        success.extend_from_slice(then);
        let compare = json!([{
            "key": self.record_key, "target": "MOD", "result": "EQUAL", "modRevision": swap.expect.0.to_string(),
        }]);
        let answer = self.http.send_checked(
            "kv/txn",
            &json!({"compare": compare, "success": success}),
            Retry::No,
        )?;
        if answer["succeeded"] != true {
            let why = "the record has changed since it was read";
            return Err(Error::new(
                ErrorKind::Lost,
                format!("etcd, {}", self.resource),
                why,
            ));
        }
        let revision = parse_u64(&answer["header"]["revision"])?;
        self.http.check_record_revision(revision)?;
        Ok((revision, answer))
    }

    /// Writes a change of the current nodes, and reads whether the owner's lease is still valid.
    fn write_current_nodes(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        let range = json!({"requestRange": {"key": self.owner_key}});
        let (revision, answer) = self.compare_and_swap(swap, &[range])?;
        let held = !answer["responses"][1]["response_range"]["kvs"].is_null();
        Ok(versioned_record(swap.record, revision, held))
    }

    /// Requests a new lease, and returns its id and the length that etcd has granted.
    fn grant_lease(&mut self, lease: Duration) -> Result<(i64, Duration)> {
        let ttl = lease.as_secs().max(1).to_string();
        let granted = self
            .http
            .send_checked("lease/grant", &json!({"TTL": ttl}), Retry::Yes)?;
        let lasts = Duration::from_secs(parse_u64(&granted["TTL"])?);
        Ok((parse_u64(&granted["ID"])? as i64, lasts))
    }

    /// Ends an unused lease. A failure is ignored, because the lease then expires by itself.
    fn revoke_lease(&mut self, id: i64) {
        let _ = self
            .http
            .send_checked("lease/revoke", &json!({"ID": id.to_string()}), Retry::No);
    }
}

fn versioned_record(record: Record, revision: u64, held: bool) -> VersionedRecord {
    VersionedRecord {
        record,
        revision: Revision(revision),
        held,
    }
}

impl Engine for Etcd {
    fn observe(&mut self) -> Result<Option<VersionedRecord>> {
        // The range covers all keys of the resource, because `0` is the byte after `/`.
        let end = format!("{}0", self.key_prefix.trim_end_matches('/'));
        let all = json!({"requestRange": {"key": encode_base64(&self.key_prefix), "rangeEnd": encode_base64(end)}});
        let answer = self
            .http
            .send_checked("kv/txn", &json!({"success": [all]}), Retry::Yes)?;
        let found = &answer["responses"][0]["response_range"]["kvs"];
        let mut keys = BTreeMap::new();
        for found in found.as_array().map_or(&[][..], Vec::as_slice) {
            let key = decode_text(&found["key"])?;
            if let Some(name) = key.strip_prefix(&self.key_prefix) {
                keys.insert(name.to_owned(), found);
            }
        }
        if keys.contains_key(RESTORED_KEY) {
            return Err(http::restored_error());
        }
        self.notes.clear();
        for (name, found) in keys.iter().filter(|(name, _)| *name != RECORD_KEY) {
            let text = decode_text(&found["value"])?;
            let me = self.members.name(self.me).unwrap_or_default();
            suitability::reject_duplicate_node_name(
                &text,
                &self.resource,
                me,
                self.machine.as_deref(),
            )?;
            if let Some(name) = name.strip_prefix(NOTES_PREFIX) {
                let revision = parse_u64(&found["mod_revision"])?;
                self.notes.insert(name.to_owned(), Note { text, revision });
            }
        }
        let Some(record) = keys.get(RECORD_KEY) else {
            // Without a record, check the revision of the note `FORGOTTEN`, which replaced the
            // record. If it is older than a record seen before, etcd was restored from a backup.
            if let Some(forgotten) = self.notes.get(FORGOTTEN) {
                self.http.check_record_revision(forgotten.revision)?;
            }
            return Ok(None);
        };
        let revision = parse_u64(&record["mod_revision"])?;
        self.http.check_record_revision(revision)?;
        let record = decode_record(&record["value"], &self.members, &self.resource)?;
        Ok(Some(versioned_record(
            record,
            revision,
            keys.contains_key(OWNER_KEY),
        )))
    }

    fn acquire(&mut self, swap: &Swap) -> Result<(VersionedRecord, Lease)> {
        let (id, lasts) = self.grant_lease(swap.record.lease)?;
        self.overlong_granted_lease = Some(lasts).filter(|lasts| *lasts > swap.record.lease);
        let name = self.members.name(self.me).unwrap_or_default();
        let owner = OwnerValue {
            epoch: swap.record.epoch,
            machine: self.machine.as_deref(),
            node: name,
        };
        let value = encode_base64(owner.to_json());
        let owner =
            json!({"requestPut": {"key": self.owner_key, "value": value, "lease": id.to_string()}});
        // Delete the copy of the record that `forget` has kept: its list of current nodes is out of
        // date once there is an owner again.
        let forgotten_key = encode_base64(format!("{}{NOTES_PREFIX}{FORGOTTEN}", self.key_prefix));
        let delete_forgotten = json!({"requestDeleteRange": {"key": forgotten_key}});
        match self.compare_and_swap(swap, &[owner, delete_forgotten]) {
            Ok((revision, _)) => {
                let lease = Lease(revision);
                if let Some(old) = self.lease.replace(HeldLease { lease, etcd_id: id }) {
                    self.revoke_lease(old.etcd_id);
                }
                Ok((versioned_record(swap.record, revision, true), lease))
            }
            Err(error) => {
                // Revoke the new lease only after a failed comparison. After any other error the
                // swap may have happened and attached the owner's key to that lease.
                if error.kind() == ErrorKind::Lost {
                    self.revoke_lease(id);
                }
                Err(error)
            }
        }
    }

    fn renew(&mut self, lease: Lease) -> Result<()> {
        let gone = |why: &str| Error::new(ErrorKind::Lost, "etcd, the owner's lease", why);
        let held = self
            .lease
            .filter(|held| held.lease == lease)
            .ok_or_else(|| gone("another process has taken it"))?;
        let id = held.etcd_id.to_string();
        let keepalive =
            self.http
                .send_checked("lease/keepalive", &json!({"ID": id}), Retry::Yes)?;
        if keepalive["result"]["TTL"].is_null() {
            return Err(gone("it has expired"));
        }
        let compare = json!([
            {"key": self.owner_key, "target": "MOD", "result": "EQUAL", "modRevision": lease.0.to_string()},
            {"key": self.owner_key, "target": "LEASE", "result": "EQUAL", "lease": id},
        ]);
        // The transaction includes a write that changes nothing, so that it passes through etcd's
        // log. Comparisons and reads alone can be answered from a stale state.
        let barrier = self.http.barrier_operation.as_slice();
        let confirm = json!({"compare": compare, "success": barrier, "failure": barrier});
        let confirmed = self.http.send_checked("kv/txn", &confirm, Retry::Yes)?;
        if confirmed["succeeded"] != true {
            return Err(gone("another process has taken it"));
        }
        Ok(())
    }

    fn release(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        let delete = json!({"requestDeleteRange": {"key": self.owner_key}});
        let (revision, _) = self.compare_and_swap(swap, &[delete])?;
        if let Some(held) = self.lease.take() {
            self.revoke_lease(held.etcd_id);
        }
        Ok(versioned_record(swap.record, revision, false))
    }

    fn mark_outdated(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        self.write_current_nodes(swap)
    }

    fn mark_current(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        self.write_current_nodes(swap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_printed() {
        let options = EtcdOptions::new(["http://127.0.0.1:2379"])
            .user("ann", "hush")
            .client_certificate("certificate", "hush");
        let text = format!("{options:?}");
        assert!(text.contains("ann") && !text.contains("hush"), "{text}");
        assert!(Http::new(options).is_ok_and(|http| !format!("{http:?}").contains("hush")));
    }
}
