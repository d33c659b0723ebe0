//! Finds the etcd members that have no leader, and moves the leadership to a preferred member.

use serde::Deserialize;
use serde_json::{Value, json};

use super::http::{Http, Retry};
use super::wire::parse_u64;
use crate::error::Result;

const STATUS_PATH: &str = "maintenance/status";
/// The number of log entries by which the new leader may lag. etcd accepts no write until the new
/// leader has caught up.
const MAX_RAFT_LAG: u64 = 100;

/// A member's status. The gateway writes numbers as text.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemberStatus {
    header: StatusHeader,
    leader: String,
    raft_index: Value,
}

#[derive(Deserialize)]
struct StatusHeader {
    cluster_id: String,
    member_id: String,
}

impl MemberStatus {
    /// Parses a status response. Returns `None` for a member without a leader, which omits that
    /// field.
    fn parse(answer: Value) -> Option<Self> {
        serde_json::from_value(answer).ok()
    }
}

/// Passes the leadership to the member at `endpoint`, if the member in use is the leader. Returns
/// whether it did.
pub(super) fn transfer_leadership(http: &mut Http, endpoint: &str) -> Result<bool> {
    let own_status = MemberStatus::parse(http.send(STATUS_PATH, &json!({}), Retry::Yes)?);
    let Some(leader_status) = own_status.filter(|status| status.leader == status.header.member_id)
    else {
        return Ok(false);
    };
    let follows_leader = |status: &MemberStatus| {
        status.header.cluster_id == leader_status.header.cluster_id
            && status.leader == leader_status.leader
            && status.header.member_id != leader_status.leader
    };
    let Some(target_status) =
        MemberStatus::parse(http.send_to(endpoint, STATUS_PATH, &json!({}))?)
            .filter(follows_leader)
    else {
        return Ok(false);
    };
    if parse_u64(&leader_status.raft_index)?.saturating_sub(parse_u64(&target_status.raft_index)?)
        > MAX_RAFT_LAG
    {
        return Ok(false);
    }
    let transfer_request = json!({"targetID": target_status.header.member_id});
    http.send(
        "maintenance/transfer-leadership",
        &transfer_request,
        Retry::No,
    )?;
    Ok(true)
}

/// The endpoints that do not answer, and those that are cut off from a leader that others follow.
pub(super) fn silent_or_leaderless_endpoints(http: &Http) -> Vec<String> {
    // For a member that answers but refuses to show its status to this user, `has_leader` returns
    // `None`, and that member is not reported.
    let has_leader = |endpoint| {
        Some(MemberStatus::parse(http.send_to(endpoint, STATUS_PATH, &json!({})).ok()?).is_some())
    };
    let members = http.endpoints().iter().zip(http.server_versions());
    let members: Vec<_> = members
        .map(|(endpoint, (name, version))| (name, version.ok().map(|_| has_leader(endpoint))))
        .collect();
    let leader_exists = members
        .iter()
        .any(|(_, leader_state)| *leader_state == Some(Some(true)));
    members
        .into_iter()
        .filter(|(_, leader_state)| {
            leader_state.is_none() || (leader_exists && *leader_state == Some(Some(false)))
        })
        .map(|(name, _)| name)
        .collect()
}
