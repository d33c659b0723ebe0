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
use wire::{
    OwnerValue, Subject, check_store, decode_record, decode_text, encode_base64, encode_record,
    parse_u64,
};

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
    machine_id: Option<String>,
    store: Option<String>,
    notes: BTreeMap<String, Note>,
    lease: Option<HeldLease>,
    /// The number of voting members, or `None` if etcd does not list them to this user.
    voter_count: Option<usize>,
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

/// The key of the ownership record, relative to `PREFIX/RESOURCE/` like the other keys below.
const RECORD_KEY: &str = "record";
/// The key that exists while the owner holds its lease.
const OWNER_KEY: &str = "owner";
const NOTES_PREFIX: &str = "notes/";
/// The key that a node writes when it finds etcd restored from a backup, to warn the other nodes.
const RESTORED_KEY: &str = "restored";
/// A key that never exists. Adding its deletion to a read transaction makes etcd treat the
/// transaction as a write, whose result cannot be stale.
const BARRIER_KEY: &str = "barrier";

/// The name of the note that keeps the last record that was [forgotten](Etcd::forget). The note is
/// a JSON object whose field `current` names the nodes with every acknowledged write.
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
    /// Connects to etcd, and checks that it has at least three voting members, unless
    /// [`EtcdOptions::single_witness`] is set.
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
        let encoded_key = |name: &str| encode_base64(format!("{key_prefix}{name}"));
        let (record_key, owner_key, allows_single_witness) = (
            encoded_key(RECORD_KEY),
            encoded_key(OWNER_KEY),
            options.allows_single_witness,
        );
        let (machine_id, store) = (options.machine_id.clone(), options.store.clone());
        let mut http = Http::new(options)?;
        http.put_restore_marker_request =
            Some(json!({"key": encoded_key(RESTORED_KEY), "value": encode_base64(me)}));
        http.barrier_operation =
            Some(json!({"requestDeleteRange": {"key": encoded_key(BARRIER_KEY)}}));
        let voter_count = http.count_voters()?;
        suitability::check_voters(voter_count, allows_single_witness)?;
        Ok(Etcd {
            http,
            members,
            me: node,
            resource: resource.to_owned(),
            key_prefix,
            record_key,
            owner_key,
            machine_id,
            store,
            notes: BTreeMap::new(),
            lease: None,
            voter_count,
            overlong_granted_lease: None,
        })
    }

    /// A warning if etcd has too few members, or grants longer leases than requested.
    #[must_use]
    pub fn cost(&self) -> Option<String> {
        let voters_warning = suitability::voters_warning(self.voter_count);
        let lease_warning = self.overlong_granted_lease.map(suitability::lease_warning);
        let warnings: Vec<_> = voters_warning.into_iter().chain(lease_warning).collect();
        (!warnings.is_empty()).then(|| warnings.join("; "))
    }

    /// The identity and the newest revisions of the etcd cluster. Store them, and pass them to
    /// [`EtcdOptions::known`] in the next process.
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
    /// Returns the nodes that the deleted record listed as current. If there was no record, returns
    /// those of the last forgotten record, or `None` if they are not known. The record is kept as
    /// the note [`FORGOTTEN`], because a manual takeover on another node must know which nodes lack
    /// acknowledged writes.
    ///
    /// # Errors
    ///
    /// As [`Engine::release`], and [`ErrorKind::Config`] if the record is that of another store.
    pub fn forget(&mut self) -> Result<Option<Nodes>> {
        let deleted_record_note_key =
            encode_base64(format!("{}{NOTES_PREFIX}{FORGOTTEN}", self.key_prefix));
        let read_operation = |key: &str| json!({"requestRange": {"key": key}});
        let delete_operation = |key: &str| json!({"requestDeleteRange": {"key": key}});
        loop {
            let read_request = json!({"success": [read_operation(&self.record_key), read_operation(&deleted_record_note_key)]});
            let response = self
                .http
                .send_checked("kv/txn", &read_request, Retry::Yes)?;
            let entry_at = |index: usize| &response["responses"][index]["response_range"]["kvs"][0];
            // A record that cannot be decoded is deleted too. It may name a node that has since been
            // renamed.
            let record = entry_at(0);
            let last_record = if record.is_null() {
                entry_at(1)
            } else {
                record
            };
            let last_record = decode_record(&last_record["value"], self.subject());
            let current_nodes = last_record.ok().map(|record| record.current);
            if record.is_null() {
                return Ok(current_nodes);
            }
            // The fence-peer handler may change the record after the read above. So the record is
            // deleted only if its revision is unchanged, and otherwise the loop reads it again.
            let put_deleted_record_note =
                json!({"requestPut": {"key": deleted_record_note_key, "value": record["value"]}});
            let operations = json!([
                put_deleted_record_note,
                delete_operation(&self.record_key),
                delete_operation(&self.owner_key)
            ]);
            if self.change_own_record(record, &operations)? {
                return Ok(current_nodes);
            }
        }
    }

    /// Deletes the record like [`forget`](Self::forget), but keeps no copy of it. Use this for a
    /// record that may be out of date, such as one from a backup.
    ///
    /// # Errors
    ///
    /// As [`forget`](Self::forget).
    pub fn discard(&mut self) -> Result<()> {
        let delete_operations = [RECORD_KEY, OWNER_KEY, RESTORED_KEY, &format!("{NOTES_PREFIX}{FORGOTTEN}")].map(
            |key| json!({"requestDeleteRange": {"key": encode_base64(format!("{}{key}", self.key_prefix))}}),
        );
        let read_request = json!({"success": [{"requestRange": {"key": self.record_key}}]});
        loop {
            let response = self
                .http
                .send_checked("kv/txn", &read_request, Retry::Yes)?;
            let record = &response["responses"][0]["response_range"]["kvs"][0];
            if self.change_own_record(record, &json!(delete_operations))? {
                return Ok(());
            }
        }
    }

    /// Runs `operations` if `record`, as it was read, is of this store. Returns `false` if the record
    /// has changed since.
    fn change_own_record(&mut self, record: &Value, operations: &Value) -> Result<bool> {
        let text = decode_text(&record["value"]).unwrap_or_default();
        check_store(text.as_bytes(), self.subject())?;
        let revision = parse_u64(&record["mod_revision"])?.to_string();
        let guard = json!([{"key": self.record_key, "target": "MOD", "result": "EQUAL", "modRevision": revision}]);
        let request = json!({"compare": guard, "success": operations});
        Ok(self.http.send_checked("kv/txn", &request, Retry::Yes)?["succeeded"] == true)
    }

    fn subject(&self) -> Subject<'_> {
        Subject {
            resource: &self.resource,
            members: &self.members,
            store: self.store.as_deref(),
        }
    }

    /// The notes by name, as of the last read of the record.
    #[must_use]
    pub fn notes(&self) -> &BTreeMap<String, Note> {
        &self.notes
    }

    /// Writes a note for the other agents, or deletes the note if there is no text. The note
    /// expires after `lifetime`, if that is given. If the text is a JSON object, its fields `node`
    /// and `machine` identify the writer ([`EtcdOptions::machine`]).
    ///
    /// # Errors
    ///
    /// As [`Engine::release`].
    pub fn leave(
        &mut self,
        name: &str,
        text: Option<&str>,
        lifetime: Option<Duration>,
    ) -> Result<()> {
        let key = encode_base64(format!("{}{NOTES_PREFIX}{name}", self.key_prefix));
        let Some(text) = text else {
            let delete_result =
                self.http
                    .send_checked("kv/deleterange", &json!({"key": key}), Retry::Yes);
            return delete_result.map(drop);
        };
        let mut put_request = json!({"key": key, "value": encode_base64(text)});
        if let Some(lifetime) = lifetime {
            put_request["lease"] = json!(self.grant_lease(lifetime)?.0.to_string());
        }
        self.http
            .send_checked("kv/put", &put_request, Retry::Yes)
            .map(drop)
    }

    /// Writes the record and executes `further_operations` in one transaction, if the record still
    /// has the expected revision. Returns the new revision and etcd's response.
    fn compare_and_swap(
        &mut self,
        swap: &Swap,
        further_operations: &[Value],
    ) -> Result<(u64, Value)> {
        let encoded_record = encode_record(&swap.record, self.subject())?;
        let mut operations = vec![
            json!({"requestPut": {"key": self.record_key, "value": encode_base64(encoded_record)}}),
        ];
        operations.extend_from_slice(further_operations);
        let revision_guard = json!([{
            "key": self.record_key, "target": "MOD", "result": "EQUAL", "modRevision": swap.expect.0.to_string(),
        }]);
        let answer = self.http.send_checked(
            "kv/txn",
            &json!({"compare": revision_guard, "success": operations}),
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
        let read_owner_key = json!({"requestRange": {"key": self.owner_key}});
        let (revision, answer) = self.compare_and_swap(swap, &[read_owner_key])?;
        let is_lease_held = !answer["responses"][1]["response_range"]["kvs"].is_null();
        Ok(versioned_record(swap.record, revision, is_lease_held))
    }

    /// Requests a new lease, and returns its id and the length that etcd has granted.
    fn grant_lease(&mut self, requested_length: Duration) -> Result<(i64, Duration)> {
        let ttl = requested_length.as_secs().max(1).to_string();
        let response = self
            .http
            .send_checked("lease/grant", &json!({"TTL": ttl}), Retry::Yes)?;
        let granted_length = Duration::from_secs(parse_u64(&response["TTL"])?);
        Ok((parse_u64(&response["ID"])? as i64, granted_length))
    }

    /// Ends an unused lease. A failure is ignored, because the lease then expires by itself.
    fn revoke_lease(&mut self, id: i64) {
        let _ = self
            .http
            .send_checked("lease/revoke", &json!({"ID": id.to_string()}), Retry::No);
    }
}

fn versioned_record(record: Record, revision: u64, is_lease_held: bool) -> VersionedRecord {
    VersionedRecord {
        record,
        revision: Revision(revision),
        held: is_lease_held,
    }
}

impl Engine for Etcd {
    fn observe(&mut self) -> Result<Option<VersionedRecord>> {
        // The range covers all keys of the resource, because `0` is the byte after `/`.
        let range_end = format!("{}0", self.key_prefix.trim_end_matches('/'));
        let read_all_keys = json!({"requestRange": {"key": encode_base64(&self.key_prefix), "rangeEnd": encode_base64(range_end)}});
        let answer =
            self.http
                .send_checked("kv/txn", &json!({"success": [read_all_keys]}), Retry::Yes)?;
        let entries = &answer["responses"][0]["response_range"]["kvs"];
        let mut entries_by_key = BTreeMap::new();
        for entry in entries.as_array().map_or(&[][..], Vec::as_slice) {
            let key = decode_text(&entry["key"])?;
            if let Some(name) = key.strip_prefix(&self.key_prefix) {
                entries_by_key.insert(name.to_owned(), entry);
            }
        }
        if entries_by_key.contains_key(RESTORED_KEY) {
            return Err(http::restored_error());
        }
        self.notes.clear();
        for (name, entry) in entries_by_key
            .iter()
            .filter(|(name, _)| *name != RECORD_KEY)
        {
            let text = decode_text(&entry["value"])?;
            let node_name = self.members.name(self.me).unwrap_or_default();
            suitability::reject_duplicate_node_name(
                &text,
                &self.resource,
                node_name,
                self.machine_id.as_deref(),
            )?;
            if let Some(name) = name.strip_prefix(NOTES_PREFIX) {
                let revision = parse_u64(&entry["mod_revision"])?;
                self.notes.insert(name.to_owned(), Note { text, revision });
            }
        }
        let Some(record) = entries_by_key.get(RECORD_KEY) else {
            // Without a record, check the revision of the note `FORGOTTEN`, which replaced the
            // record. If it is older than a record seen before, etcd was restored from a backup.
            if let Some(forgotten) = self.notes.get(FORGOTTEN) {
                self.http.check_record_revision(forgotten.revision)?;
            }
            return Ok(None);
        };
        let revision = parse_u64(&record["mod_revision"])?;
        self.http.check_record_revision(revision)?;
        let record = decode_record(&record["value"], self.subject())?;
        Ok(Some(versioned_record(
            record,
            revision,
            entries_by_key.contains_key(OWNER_KEY),
        )))
    }

    fn acquire(&mut self, swap: &Swap) -> Result<(VersionedRecord, Lease)> {
        let (etcd_lease_id, granted_length) = self.grant_lease(swap.record.lease)?;
        self.overlong_granted_lease =
            Some(granted_length).filter(|granted_length| *granted_length > swap.record.lease);
        let node_name = self.members.name(self.me).unwrap_or_default();
        let owner = OwnerValue {
            epoch: swap.record.epoch,
            machine: self.machine_id.as_deref(),
            node: node_name,
        };
        let encoded_owner = encode_base64(owner.to_json());
        let put_owner_key = json!({"requestPut": {"key": self.owner_key, "value": encoded_owner, "lease": etcd_lease_id.to_string()}});
        // Delete the copy of the record that `forget` has kept: its list of current nodes is out of
        // date once there is an owner again.
        let deleted_record_note_key =
            encode_base64(format!("{}{NOTES_PREFIX}{FORGOTTEN}", self.key_prefix));
        let remove_deleted_record_note =
            json!({"requestDeleteRange": {"key": deleted_record_note_key}});
        match self.compare_and_swap(swap, &[put_owner_key, remove_deleted_record_note]) {
            Ok((revision, _)) => {
                let lease = Lease(revision);
                if let Some(previous_lease) = self.lease.replace(HeldLease {
                    lease,
                    etcd_id: etcd_lease_id,
                }) {
                    self.revoke_lease(previous_lease.etcd_id);
                }
                Ok((versioned_record(swap.record, revision, true), lease))
            }
            Err(error) => {
                // Revoke the new lease only after a failed comparison. After any other error the
                // swap may have happened and attached the owner's key to that lease.
                if error.kind() == ErrorKind::Lost {
                    self.revoke_lease(etcd_lease_id);
                }
                Err(error)
            }
        }
    }

    fn renew(&mut self, lease: Lease) -> Result<()> {
        let lease_lost_error =
            |why: &str| Error::new(ErrorKind::Lost, "etcd, the owner's lease", why);
        let held_lease = self
            .lease
            .filter(|held_lease| held_lease.lease == lease)
            .ok_or_else(|| lease_lost_error("another process has taken it"))?;
        let etcd_lease_id = held_lease.etcd_id.to_string();
        let keepalive_response =
            self.http
                .send_checked("lease/keepalive", &json!({"ID": etcd_lease_id}), Retry::Yes)?;
        if keepalive_response["result"]["TTL"].is_null() {
            return Err(lease_lost_error("it has expired"));
        }
        let owner_key_guards = json!([
            {"key": self.owner_key, "target": "MOD", "result": "EQUAL", "modRevision": lease.0.to_string()},
            {"key": self.owner_key, "target": "LEASE", "result": "EQUAL", "lease": etcd_lease_id},
        ]);
        // The transaction includes a write that changes nothing, so that it passes through etcd's
        // log. Comparisons and reads alone can be answered from a stale state.
        let barrier = self.http.barrier_operation.as_slice();
        let confirm_request =
            json!({"compare": owner_key_guards, "success": barrier, "failure": barrier});
        let confirm_response = self
            .http
            .send_checked("kv/txn", &confirm_request, Retry::Yes)?;
        if confirm_response["succeeded"] != true {
            return Err(lease_lost_error("another process has taken it"));
        }
        Ok(())
    }

    fn release(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        let delete_owner_key = json!({"requestDeleteRange": {"key": self.owner_key}});
        let (revision, _) = self.compare_and_swap(swap, &[delete_owner_key])?;
        if let Some(held_lease) = self.lease.take() {
            self.revoke_lease(held_lease.etcd_id);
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
    fn debug_output_hides_the_etcd_password_and_client_key() {
        let options = EtcdOptions::new(["http://127.0.0.1:2379"])
            .user("ann", "hush")
            .client_certificate("certificate", "hush");
        let text = format!("{options:?}");
        assert!(text.contains("ann") && !text.contains("hush"), "{text}");
        assert!(Http::new(options).is_ok_and(|http| !format!("{http:?}").contains("hush")));
    }
}
