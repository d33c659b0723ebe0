//! Lists and changes the members of an etcd cluster.

use serde_json::json;

use super::EtcdOptions;
use super::http::{Http, Retry};
use super::wire::{encode_base64, parse_u64};
use crate::error::Result;

/// A member of an etcd cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The id that etcd has assigned to the member.
    pub id: u64,
    /// The URL at which the other members reach this member.
    pub peer_url: String,
    /// The member is a learner, which does not vote yet.
    pub is_learner: bool,
}

/// Lists, adds, promotes and removes the members of an etcd cluster. Each call blocks until an
/// endpoint answers, or the deadline of every endpoint has passed.
#[derive(Debug)]
pub struct Membership(Http);

impl Membership {
    /// Checks the options, without connecting.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for invalid endpoints or certificates.
    pub fn new(options: EtcdOptions) -> Result<Self> {
        Http::new(options).map(Membership)
    }

    /// Lists the members, including those that were added and have not started.
    ///
    /// # Errors
    ///
    /// If no endpoint that answers belongs to a majority of the members.
    pub fn list(&mut self) -> Result<Vec<Member>> {
        // Read a key first, which fails unless the endpoint belongs to a majority. A member without
        // a majority would still return a member list, which may be out of date.
        self.0.send(
            "kv/range",
            &json!({"key": encode_base64("/"), "count_only": true}),
            Retry::Yes,
        )?;
        let member_list = self.0.send("cluster/member/list", &json!({}), Retry::Yes)?;
        let parse_member = |member: &serde_json::Value| {
            Ok(Member {
                id: parse_u64(&member["ID"])?,
                peer_url: member["peerURLs"][0]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned(),
                is_learner: member["isLearner"] == true,
            })
        };
        member_list["members"]
            .as_array()
            .into_iter()
            .flatten()
            .map(parse_member)
            .collect()
    }

    /// Adds a voting member, which must then start with an empty data directory.
    ///
    /// # Errors
    ///
    /// If etcd refuses, as it does while a member is down. Without an answer, the change may have happened.
    pub fn add(&mut self, peer_url: &str) -> Result<()> {
        self.0
            .send(
                "cluster/member/add",
                &json!({"peerURLs": [peer_url]}),
                Retry::No,
            )
            .map(drop)
    }

    /// Adds a member like [`add`](Self::add), but as a learner, which has no vote until
    /// [`promote`](Self::promote). etcd therefore needs no larger majority while the new member
    /// starts.
    ///
    /// # Errors
    ///
    /// As [`add`](Self::add); also if there is a learner already.
    pub fn add_learner(&mut self, peer_url: &str) -> Result<()> {
        let request = json!({"peerURLs": [peer_url], "isLearner": true});
        self.0
            .send("cluster/member/add", &request, Retry::No)
            .map(drop)
    }

    /// Gives a learner its vote.
    ///
    /// # Errors
    ///
    /// As [`add`](Self::add); also until the learner has caught up.
    pub fn promote(&mut self, id: u64) -> Result<()> {
        let request = json!({"ID": id.to_string()});
        self.0
            .send("cluster/member/promote", &request, Retry::No)
            .map(drop)
    }

    /// Removes a member.
    ///
    /// # Errors
    ///
    /// As [`add`](Self::add).
    pub fn remove(&mut self, id: u64) -> Result<()> {
        self.0
            .send(
                "cluster/member/remove",
                &json!({"ID": id.to_string()}),
                Retry::No,
            )
            .map(drop)
    }
}
