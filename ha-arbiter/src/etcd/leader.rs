//! etcd's leader: who follows it, and how it passes to a preferred member.

use serde::Deserialize;
use serde_json::{Value, json};

use super::http::{Again, Http};
use super::wire::number;
use crate::error::Result;

const STATUS: &str = "maintenance/status";
/// The entries by which the new leader may lag. etcd accepts no write until it has caught up.
const MAX_LAG: u64 = 100;

/// A member's status. The gateway writes numbers as text.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    header: Header,
    leader: String,
    raft_index: Value,
}

#[derive(Deserialize)]
struct Header {
    cluster_id: String,
    member_id: String,
}

impl Status {
    /// `None` for a member without a leader.
    fn parse(answer: Value) -> Option<Self> {
        serde_json::from_value(answer).ok()
    }
}

/// Returns whether the member in use was the leader, and has passed that role to the one at `endpoint`.
pub(super) fn hand_over(http: &mut Http, endpoint: &str) -> Result<bool> {
    let own = Status::parse(http.send(STATUS, &json!({}), Again::Yes)?);
    let Some(own) = own.filter(|own| own.leader == own.header.member_id) else {
        return Ok(false);
    };
    let follows = |other: &Status| {
        other.header.cluster_id == own.header.cluster_id
            && other.leader == own.leader
            && other.header.member_id != own.leader
    };
    let Some(next) = Status::parse(http.send_to(endpoint, STATUS, &json!({}))?).filter(follows)
    else {
        return Ok(false);
    };
    if number(&own.raft_index)?.saturating_sub(number(&next.raft_index)?) > MAX_LAG {
        return Ok(false);
    }
    let target = json!({"targetID": next.header.member_id});
    http.send("maintenance/transfer-leadership", &target, Again::No)?;
    Ok(true)
}

/// The endpoints that do not answer, and those that are cut off from a leader that others follow.
pub(super) fn absent_members(http: &Http) -> Vec<String> {
    // A member may refuse its status to this user. It then counts as present.
    let has_leader = |at| Some(Status::parse(http.send_to(at, STATUS, &json!({})).ok()?).is_some());
    let members = http.endpoints().iter().zip(http.versions());
    let members: Vec<_> = members
        .map(|(at, (name, version))| (name, version.ok().map(|_| has_leader(at))))
        .collect();
    let leader_exists = members.iter().any(|(_, it)| *it == Some(Some(true)));
    members
        .into_iter()
        .filter(|(_, it)| it.is_none() || (leader_exists && *it == Some(Some(false))))
        .map(|(name, _)| name)
        .collect()
}
