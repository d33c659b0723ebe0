//! The notes that the agents of a resource exchange through etcd, beside the record.
//!
//! While there is a record, which node may acknowledge writes depends on the record alone, never on
//! a note. Agents of different versions read each other's notes, so the names of the notes and
//! their fields must not change. A note that cannot be parsed is ignored, except that an unreadable
//! `disarmed` note freezes the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_arbiter::etcd::{FORGOTTEN, Note};
pub(super) use ha_failover::agent::SwitchoverReply;
pub(super) use ha_failover::disarmed::{Disarmed, Mode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The note that holds the mode, reason and origin of `failover disarm`.
pub(crate) const DISARMED_NOTE: &str = "disarmed";
/// The note that holds a [`SwitchoverRequest`].
pub(super) const SWITCHOVER_REQUEST_NOTE: &str = "wish";
/// The note that holds the owner's [`SwitchoverReply`].
pub(super) const SWITCHOVER_REPLY_NOTE: &str = "heard";
/// The note that holds a [`ReadinessQuestion`].
pub(super) const READINESS_QUESTION_NOTE: &str = "asked";
/// The note that lists the nodes on which a container has exhausted its restarts.
pub(super) const FAILED_NODES_NOTE: &str = "unwell";
/// Each node publishes its [`MemberStatus`] in a note named `node-NAME`.
const NODE_NOTE_PREFIX: &str = "node-";

/// How long a switchover request stays in etcd. The request expires so that no switchover begins
/// after its client has given up.
pub(super) const SWITCHOVER_REQUEST_TTL: Duration = Duration::from_secs(15);
/// How long the reply to a switchover request stays in etcd.
pub(super) const SWITCHOVER_REPLY_TTL: Duration = Duration::from_secs(60);

/// A request for a switchover. A node that is not the owner passes the request to the owner through
/// etcd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SwitchoverRequest {
    pub(super) id: String,
    /// The owner at the time of the request. Every other node ignores the request.
    pub(super) from: String,
    pub(super) to: Option<String>,
}

/// The active node's question to the target of a switchover, whether it can start the store now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReadinessQuestion {
    pub(super) id: String,
    pub(super) node: String,
    /// Whether the target must run the preflight checks before it answers. This is set for moves
    /// that the agent decides on, because no operator's command has run the checks for them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) preflight: bool,
}

/// The status that a node publishes to its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberStatus {
    pub(super) node: String,
    /// The node's machine id.
    pub(super) machine: Option<String>,
    /// The digest of the node's placement.
    pub(super) placement: String,
    /// Whether the service is fully started on the node.
    pub(super) serves: bool,
    /// The reason why the node would refuse to start the store, or `None` if it is ready.
    pub(super) why_not: Option<String>,
    /// The id of the last [`ReadinessQuestion`] that this status answers.
    pub(super) answers: Option<String>,
    /// Whether the node's client networks work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) network_up: Option<bool>,
    /// The interfaces of the node's working client networks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) networks_up: Option<BTreeSet<String>>,
    /// The host's network links that the containers use, while the node is active.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) links: BTreeSet<String>,
    /// The fault for which the node gives the store up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) fault: Option<String>,
    /// A preflight finding that would keep the containers from starting on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) obstacle: Option<String>,
    /// The revision of the record at which the node has stepped down and no longer answers clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) silent_at: Option<u64>,
    /// The node's client lease: the node promises that its containers are off the network this many
    /// milliseconds after its last lease renewal or DRBD connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) client_lease_ms: Option<u64>,
    /// Set while the node refuses a manual takeover, so that a record may be created. The value is
    /// [`Notes::deleted_record_note_revision`], so a later `forget` on the node voids it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) left_manual_mode: Option<u64>,
}

impl MemberStatus {
    pub(super) fn note_name(node: &str) -> String {
        format!("{NODE_NOTE_PREFIX}{node}")
    }
}

/// The part of the ownership record that stays in etcd, in the `forgotten` note, after the record
/// is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct DeletedRecord {
    /// The nodes that had every acknowledged write.
    pub(super) current: Vec<String>,
}

/// The parsed notes that etcd holds for one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Notes {
    pub(super) disarmed: Option<Disarmed>,
    pub(super) switchover_request: Option<SwitchoverRequest>,
    pub(super) switchover_reply: Option<SwitchoverReply>,
    pub(super) readiness_question: Option<ReadinessQuestion>,
    pub(super) member_statuses: BTreeMap<String, MemberStatus>,
    /// The nodes on which a container has exhausted its restarts, each with the reason.
    pub(super) failed_nodes: BTreeMap<String, String>,
    pub(super) deleted_record: Option<DeletedRecord>,
    /// The etcd revision of the `forgotten` note, which is left when the record is deleted, or 0 if
    /// there is no such note.
    pub(super) deleted_record_note_revision: u64,
}

impl Notes {
    pub(super) fn parse(notes_by_name: &BTreeMap<String, Note>) -> Self {
        Notes {
            deleted_record_note_revision: notes_by_name
                .get(FORGOTTEN)
                .map_or(0, |note| note.revision),
            ..Notes::from_texts(
                notes_by_name
                    .iter()
                    .map(|(name, note)| (&**name, &*note.text)),
            )
        }
    }

    fn from_texts<'a>(names_and_texts: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        fn parse_note<T: DeserializeOwned>(text: &str) -> Option<T> {
            serde_json::from_str(text).ok()
        }
        // A `disarmed` note that cannot be parsed may come from a later version, and counts as
        // `freeze` to be safe.
        let freeze_for_unreadable_note = Disarmed::unclear;
        let mut notes = Notes::default();
        for (name, text) in names_and_texts {
            match name {
                DISARMED_NOTE => {
                    notes.disarmed =
                        Some(parse_note(text).unwrap_or_else(freeze_for_unreadable_note))
                }
                SWITCHOVER_REQUEST_NOTE => notes.switchover_request = parse_note(text),
                SWITCHOVER_REPLY_NOTE => notes.switchover_reply = parse_note(text),
                READINESS_QUESTION_NOTE => notes.readiness_question = parse_note(text),
                FORGOTTEN => notes.deleted_record = parse_note(text),
                FAILED_NODES_NOTE => notes.failed_nodes = parse_note(text).unwrap_or_default(),
                _ if name.starts_with(NODE_NOTE_PREFIX) => {
                    let member_status = parse_note::<MemberStatus>(text);
                    notes
                        .member_statuses
                        .extend(member_status.map(|member| (member.node.clone(), member)));
                }
                _ => {}
            }
        }
        notes
    }

    pub(super) fn is_disarmed_as(&self, mode: Mode) -> bool {
        self.disarmed
            .as_ref()
            .is_some_and(|disarmed| disarmed.mode == mode)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn unreadable_etcd_note_is_ignored_but_an_unknown_disarm_mode_is_read_as_freeze() {
        let disarmed = Disarmed::new(Mode::Ignore, "Ann: by hand", "node1");
        let text = serde_json::to_string(&disarmed).unwrap();
        let read = |name: &str, text: &str| Notes::from_texts([(name, text)].into_iter());
        assert_eq!(read(DISARMED_NOTE, &text).disarmed, Some(disarmed));
        assert!(read(DISARMED_NOTE, r#"{"mode":"later"}"#).is_disarmed_as(Mode::Freeze));
        for name in [
            SWITCHOVER_REQUEST_NOTE,
            SWITCHOVER_REPLY_NOTE,
            READINESS_QUESTION_NOTE,
            FAILED_NODES_NOTE,
            FORGOTTEN,
            "node-node1",
            "unknown",
        ] {
            assert_eq!(read(name, "[]"), Notes::default(), "{name}");
        }
        let node = MemberStatus {
            node: "node1".into(),
            ..MemberStatus::default()
        };
        let text = serde_json::to_string(&node).unwrap();
        let read = read(&MemberStatus::note_name("node1"), &text);
        assert_eq!(read.member_statuses["node1"], node);
    }
}
