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
//! Two functions of etcd are not relied on: a former leader may still answer keep-alives, and a
//! lease may end too early (both until 3.4.31 and 3.5.13). Therefore a renewal only counts when a
//! transaction has confirmed the owner's key, and the protocol waits until the old owner must have
//! stopped, whatever etcd reports about its lease.

mod call;
mod capacity;
mod client;
mod expiry;
mod http;
mod in_memory;
mod leader;
mod membership;
mod names;
mod refusal;
mod session;
mod suitability;
mod wire;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use serde_json::{Value, json};

use crate::engine::Engine;
use crate::error::{Error, ErrorKind, Result};
use crate::node::{Members, Node, Nodes, is_name};
use crate::record::{Lease, Record, Revision, Swap, VersionedRecord};
use http::{Again, Http};
use wire::{Owner, decode, decode_record, encode, encode_record, number};

pub use call::{Call, Reply};
pub use client::Client;
pub use in_memory::InMemory;
pub use membership::{Member, Membership};
pub use session::{Event, Lifetime, Session, SessionConfig};

/// How to reach etcd, and the expected cluster.
///
/// The connections that are made from clones of one value share which endpoint they ask first: only
/// one of them has to wait for a failed member. They look its name up again only then.
#[derive(Clone)]
#[must_use]
pub struct EtcdOptions {
    endpoints: Vec<String>,
    first: Arc<AtomicUsize>,
    names: names::Names,
    prefix: String,
    deadline: Duration,
    ca: Option<Vec<u8>>,
    client: Option<(Vec<u8>, Vec<u8>)>,
    user: Option<(String, String)>,
    single_witness: bool,
    leader: Option<String>,
    known: Option<Known>,
    machine: Option<String>,
}

/// The identity and revision of a known etcd cluster: another cluster, or an older state of the
/// same, is refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Known {
    /// The cluster's id.
    pub cluster: u64,
    /// The newest revision that was seen.
    pub revision: u64,
    /// The revision of the newest record that was seen. Other keys move `revision` on after a
    /// restore, but not this one.
    pub record: u64,
    /// An older state was seen. The cluster is refused from then on, whatever its revisions become.
    pub restored: bool,
}

impl Known {
    /// Merges with `other`. If the cluster ids differ, returns `self`.
    #[must_use]
    pub fn and(self, other: Known) -> Known {
        if self.cluster != other.cluster {
            return self;
        }
        Known {
            cluster: self.cluster,
            revision: self.revision.max(other.revision),
            record: self.record.max(other.record),
            restored: self.restored || other.restored,
        }
    }
}

impl EtcdOptions {
    /// Uses these endpoints, such as `https://10.0.0.1:2379`, each with two seconds to answer.
    pub fn new<S: Into<String>>(endpoints: impl IntoIterator<Item = S>) -> Self {
        EtcdOptions {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            prefix: "/ha-failover".to_owned(),
            deadline: Duration::from_secs(2),
            ca: None,
            client: None,
            user: None,
            single_witness: false,
            leader: None,
            known: None,
            first: Arc::default(),
            names: names::Names::default(),
            machine: None,
        }
    }

    /// The prefix of all keys. If two clusters of nodes use one etcd, they need different prefixes.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// How long one endpoint may take to answer. A read-only request is then sent to the next one.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// The CA certificates (PEM) for etcd's certificate. They are required for `https`: the
    /// system's are not used.
    pub fn ca(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.ca = Some(pem.into());
        self
    }

    /// This client's certificate and its key (PEM). etcd's gateway takes no user name from it,
    /// and rejects one that has a common name while authentication is enabled.
    pub fn client_certificate(
        mut self,
        certificate: impl Into<Vec<u8>>,
        key: impl Into<Vec<u8>>,
    ) -> Self {
        self.client = Some((certificate.into(), key.into()));
        self
    }

    /// The user name and password for etcd.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.user = Some((name.into(), password.into()));
        self
    }

    /// Accepts fewer than three members. [`Etcd::cost`] describes the consequences of losing one of
    /// them.
    pub fn single_witness(mut self) -> Self {
        self.single_witness = true;
        self
    }

    /// The endpoint to which [`Client::hand_over_leadership`] moves etcd's leader.
    pub fn preferred_leader(mut self, endpoint: impl Into<String>) -> Self {
        self.leader = Some(endpoint.into());
        self
    }

    /// A unique id of this machine. Another machine that manages the same resource under
    /// this node's name is then refused: two clusters of nodes with one prefix.
    pub fn machine(mut self, id: impl Into<String>) -> Self {
        self.machine = Some(id.into());
        self
    }

    /// The state of the cluster that an earlier process has stored ([`Etcd::known`]).
    pub fn known(mut self, known: Known) -> Self {
        self.known = Some(known);
        self
    }
}

/// Without password and key.
impl fmt::Debug for EtcdOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdOptions")
            .field("endpoints", &http::without_logins(&self.endpoints))
            .field("prefix", &self.prefix)
            .field("deadline", &self.deadline)
            .field("user", &self.user.as_ref().map(|(name, _)| name))
            .finish_non_exhaustive()
    }
}

/// Asks each endpoint for its version, such as `3.5.16`, without logging in. The endpoints are
/// returned without their passwords.
///
/// # Errors
///
/// [`ErrorKind::Config`] for invalid options.
pub fn server_versions(options: &EtcdOptions) -> Result<Vec<(String, Result<String>)>> {
    Ok(Http::new(options.clone())?.versions())
}

/// The record of one resource in etcd.
#[derive(Debug)]
pub struct Etcd {
    http: Http,
    members: Members,
    me: Node,
    resource: String,
    /// What the names of all its keys begin with.
    below: String,
    record: String,
    owner: String,
    machine: Option<String>,
    notes: BTreeMap<String, Note>,
    lease: Option<Held>,
    voters: Option<usize>,
    /// For how long etcd keeps the owner's lease, if that is longer than it was asked for.
    longer: Option<Duration>,
}

/// A value that an agent shares with its peers, stored beside the record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Note {
    /// Its text.
    pub text: String,
    /// The etcd revision at which it was written.
    pub revision: u64,
}

/// The names of the keys of a resource, and what those of the notes begin with.
const RECORD: &str = "record";
const OWNER: &str = "owner";
const NOTES: &str = "notes/";
/// Left by a node that has found etcd restored from a backup.
const RESTORED: &str = "restored";
/// Never exists. Deleting it turns a read into a write, which cannot be stale.
const BARRIER: &str = "barrier";

/// The name of the note that has the last record that was [forgotten](Etcd::forget): a JSON object,
/// whose `current` has the names of the nodes with every acknowledged write.
pub const FORGOTTEN: &str = "forgotten";

#[derive(Clone, Copy, Debug)]
struct Held {
    lease: Lease,
    id: i64,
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
        let wrong =
            |why: String| Error::new(ErrorKind::Config, format!("resource {resource}"), why);
        if !is_name(resource) {
            return Err(wrong("invalid resource name".to_owned()));
        }
        let node = members
            .node(me)
            .ok_or_else(|| wrong(format!("{me} is not one of its nodes")))?;
        let below = format!("{}/{resource}/", options.prefix.trim_end_matches('/'));
        let key = |of: &str| encode(format!("{below}{of}"));
        let (record, owner, single) = (key(RECORD), key(OWNER), options.single_witness);
        let machine = options.machine.clone();
        let mut http = Http::new(options)?;
        http.warning = Some(json!({"key": key(RESTORED), "value": encode(me)}));
        http.barrier = Some(json!({"requestDeleteRange": {"key": key(BARRIER)}}));
        let voters = http.voters()?;
        suitability::check_voters(voters, single)?;
        Ok(Etcd {
            http,
            members,
            me: node,
            resource: resource.to_owned(),
            below,
            record,
            owner,
            machine,
            notes: BTreeMap::new(),
            lease: None,
            voters,
            longer: None,
        })
    }

    /// A warning if etcd has too few members, or grants longer leases than requested.
    #[must_use]
    pub fn cost(&self) -> Option<String> {
        let few = suitability::voters_warning(self.voters);
        let late = self.longer.map(suitability::lease_warning);
        let all: Vec<_> = few.into_iter().chain(late).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// The identity and revision of the cluster for the next process: pass it to
    /// [`EtcdOptions::known`].
    #[must_use]
    pub fn known(&self) -> Option<Known> {
        self.http.known()
    }

    /// Merges what another connection [knows](Etcd::known) about the same resource.
    pub fn learn(&mut self, known: Known) {
        self.http.learn(known);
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
        let kept = encode(format!("{}{NOTES}{FORGOTTEN}", self.below));
        let read = |key: &str| json!({"requestRange": {"key": key}});
        let delete = |key: &str| json!({"requestDeleteRange": {"key": key}});
        loop {
            let both = json!({"success": [read(&self.record), read(&kept)]});
            let found = self.http.post("kv/txn", &both, Again::Yes)?;
            let found = |place: usize| &found["responses"][place]["response_range"]["kvs"][0];
            // That of another cluster, or of a node that was renamed since, is deleted as well.
            let current = |value: &Value| {
                let record = decode_record(value, &self.members, &self.resource);
                record.ok().map(|record| record.current)
            };
            let record = found(0);
            if record.is_null() {
                return Ok(current(&found(1)["value"]));
            }
            // DRBD's handler may change it meanwhile.
            let same = json!([{
                "key": self.record, "target": "MOD", "result": "EQUAL", "modRevision": record["mod_revision"],
            }]);
            let keep = json!({"requestPut": {"key": kept, "value": record["value"]}});
            let then = json!([keep, delete(&self.record), delete(&self.owner)]);
            let swap = json!({"compare": same, "success": then});
            if self.http.post("kv/txn", &swap, Again::Yes)?["succeeded"] == true {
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
        let all = [RECORD, OWNER, RESTORED, &format!("{NOTES}{FORGOTTEN}")].map(
            |key| json!({"requestDeleteRange": {"key": encode(format!("{}{key}", self.below))}}),
        );
        let deleted = self
            .http
            .post("kv/txn", &json!({"success": all}), Again::Yes);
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
        let key = encode(format!("{}{NOTES}{name}", self.below));
        let Some(text) = text else {
            let deleted = self
                .http
                .post("kv/deleterange", &json!({"key": key}), Again::Yes);
            return deleted.map(drop);
        };
        let mut put = json!({"key": key, "value": encode(text)});
        if let Some(lasts) = lasts {
            put["lease"] = json!(self.grant(lasts)?.0.to_string());
        }
        self.http.post("kv/put", &put, Again::Yes).map(drop)
    }

    /// A transaction that only happens if the record still has the expected revision.
    fn swap(&mut self, swap: &Swap, then: &[Value]) -> Result<(u64, Value)> {
        let value = encode_record(&swap.record, &self.members, &self.resource)?;
        let mut success = vec![json!({"requestPut": {"key": self.record, "value": encode(value)}})];
        success.extend_from_slice(then);
        let compare = json!([{
            "key": self.record, "target": "MOD", "result": "EQUAL", "modRevision": swap.expect.0.to_string(),
        }]);
        let answer = self.http.post(
            "kv/txn",
            &json!({"compare": compare, "success": success}),
            Again::No,
        )?;
        if answer["succeeded"] != true {
            let why = "the record has changed since it was read";
            return Err(Error::new(
                ErrorKind::Lost,
                format!("etcd, {}", self.resource),
                why,
            ));
        }
        let revision = number(&answer["header"]["revision"])?;
        self.http.check_record(revision)?;
        Ok((revision, answer))
    }

    /// Changes who is current, and checks whether the owner's lease is still valid.
    fn mark(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        let range = json!({"requestRange": {"key": self.owner}});
        let (revision, answer) = self.swap(swap, &[range])?;
        let held = !answer["responses"][1]["response_range"]["kvs"].is_null();
        Ok(seen(swap.record, revision, held))
    }

    /// The id of a new lease, and how long it lasts.
    fn grant(&mut self, lease: Duration) -> Result<(i64, Duration)> {
        let ttl = lease.as_secs().max(1).to_string();
        let granted = self
            .http
            .post("lease/grant", &json!({"TTL": ttl}), Again::Yes)?;
        let lasts = Duration::from_secs(number(&granted["TTL"])?);
        Ok((number(&granted["ID"])? as i64, lasts))
    }

    /// Ends an unused lease. If that fails, it expires.
    fn revoke(&mut self, id: i64) {
        let _ = self
            .http
            .post("lease/revoke", &json!({"ID": id.to_string()}), Again::No);
    }
}

fn seen(record: Record, revision: u64, held: bool) -> VersionedRecord {
    VersionedRecord {
        record,
        revision: Revision(revision),
        held,
    }
}

impl Engine for Etcd {
    fn observe(&mut self) -> Result<Option<VersionedRecord>> {
        // Everything below the resource: `0` follows `/`.
        let end = format!("{}0", self.below.trim_end_matches('/'));
        let all = json!({"requestRange": {"key": encode(&self.below), "rangeEnd": encode(end)}});
        let answer = self
            .http
            .post("kv/txn", &json!({"success": [all]}), Again::Yes)?;
        let found = &answer["responses"][0]["response_range"]["kvs"];
        let mut keys = BTreeMap::new();
        for found in found.as_array().map_or(&[][..], Vec::as_slice) {
            let key = decode(&found["key"])?;
            if let Some(name) = key.strip_prefix(&self.below) {
                keys.insert(name.to_owned(), found);
            }
        }
        if keys.contains_key(RESTORED) {
            return Err(http::restored());
        }
        self.notes.clear();
        for (name, found) in keys.iter().filter(|(name, _)| *name != RECORD) {
            let text = decode(&found["value"])?;
            let me = self.members.name(self.me).unwrap_or_default();
            suitability::check_writer(&text, &self.resource, me, self.machine.as_deref())?;
            if let Some(name) = name.strip_prefix(NOTES) {
                let revision = number(&found["mod_revision"])?;
                self.notes.insert(name.to_owned(), Note { text, revision });
            }
        }
        let Some(record) = keys.get(RECORD) else {
            // It has taken the place of the last record.
            if let Some(kept) = self.notes.get(FORGOTTEN) {
                self.http.check_record(kept.revision)?;
            }
            return Ok(None);
        };
        let revision = number(&record["mod_revision"])?;
        self.http.check_record(revision)?;
        let record = decode_record(&record["value"], &self.members, &self.resource)?;
        Ok(Some(seen(record, revision, keys.contains_key(OWNER))))
    }

    fn acquire(&mut self, swap: &Swap) -> Result<(VersionedRecord, Lease)> {
        let (id, lasts) = self.grant(swap.record.lease)?;
        self.longer = Some(lasts).filter(|lasts| *lasts > swap.record.lease);
        let name = self.members.name(self.me).unwrap_or_default();
        let owner = Owner {
            epoch: swap.record.epoch,
            machine: self.machine.as_deref(),
            node: name,
        };
        let value = encode(owner.to_json());
        let owner =
            json!({"requestPut": {"key": self.owner, "value": value, "lease": id.to_string()}});
        // What an earlier record knew is out of date from now on.
        let kept = encode(format!("{}{NOTES}{FORGOTTEN}", self.below));
        let outdated = json!({"requestDeleteRange": {"key": kept}});
        match self.swap(swap, &[owner, outdated]) {
            Ok((revision, _)) => {
                let lease = Lease(revision);
                if let Some(old) = self.lease.replace(Held { lease, id }) {
                    self.revoke(old.id);
                }
                Ok((seen(swap.record, revision, true), lease))
            }
            Err(error) => {
                // Without an answer it may have happened: then the lease expires.
                if error.kind() == ErrorKind::Lost {
                    self.revoke(id);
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
        let id = held.id.to_string();
        let kept = self
            .http
            .post("lease/keepalive", &json!({"ID": id}), Again::Yes)?;
        if kept["result"]["TTL"].is_null() {
            return Err(gone("it has expired"));
        }
        let compare = json!([
            {"key": self.owner, "target": "MOD", "result": "EQUAL", "modRevision": lease.0.to_string()},
            {"key": self.owner, "target": "LEASE", "result": "EQUAL", "lease": id},
        ]);
        // Without a read in the transaction, any member would answer from its local state.
        let read = json!([{"requestRange": {"key": self.owner}}]);
        let confirm = json!({"compare": compare, "success": read, "failure": read});
        let confirmed = self.http.post("kv/txn", &confirm, Again::Yes)?;
        if confirmed["succeeded"] != true {
            return Err(gone("another process has taken it"));
        }
        Ok(())
    }

    fn release(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        let delete = json!({"requestDeleteRange": {"key": self.owner}});
        let (revision, _) = self.swap(swap, &[delete])?;
        if let Some(held) = self.lease.take() {
            self.revoke(held.id);
        }
        Ok(seen(swap.record, revision, false))
    }

    fn mark_outdated(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        self.mark(swap)
    }

    fn mark_current(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        self.mark(swap)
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
