//! Fetches the requirements from the active nodes, and has every node check them.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Published, Report, Reports, Reuse, Subject};
use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use crate::control::peer::Session;
use crate::control::peer::protocol::PeerRequest;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::finding::{Code, Finding};

/// The answer to [`PeerRequest::Requirements`] or [`PeerRequest::Preflight`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Reply {
    pub(crate) requirements: Published,
    pub(crate) reports: Reports,
}

/// The reports of this node and of its peers, by node. Each session must have answered
/// [`PeerRequest::Status`], which selects the resources. A peer whose release has no preflight is left out.
/// Only the sessions that can take further requests remain.
pub(crate) fn exchange(
    cluster: &Cluster,
    here: &[Subject<'_>],
    agents: &BTreeMap<String, Health>,
    peers: &mut BTreeMap<String, Session>,
    reuse: Reuse,
) -> BTreeMap<String, Reports> {
    let limit = Duration::from_secs(if reuse == Reuse::Recent { 20 } else { 60 });
    let mut all = BTreeMap::new();
    let (mut published, replies) = ask(peers, &PeerRequest::Requirements, limit, || {
        cluster.machine.requirements(here)
    });
    for (node, reply) in replies {
        match reply {
            Ok(reply) => published.extend(reply.requirements),
            Err(e) => {
                peers.remove(&node);
                all.insert(node, unanswered(cluster, &e));
            }
        }
    }
    let question = PeerRequest::Preflight {
        requirements: published.clone(),
        reuse,
    };
    let local = || {
        cluster
            .machine
            .preflight(cluster, here, agents, &published, reuse)
    };
    let (own, replies) = ask(peers, &question, limit, local);
    for (node, reply) in replies {
        if reply.is_err() {
            peers.remove(&node);
        }
        let reports = reply.map_or_else(|e| unanswered(cluster, &e), |r| r.reports);
        all.insert(node, reports);
    }
    all.insert(cluster.name().to_owned(), own);
    all
}

/// Asks all peers in parallel while `local` runs.
fn ask<T>(
    peers: &mut BTreeMap<String, Session>,
    question: &PeerRequest,
    limit: Duration,
    local: impl FnOnce() -> T,
) -> (T, Vec<(String, Result<Reply>)>) {
    let unclear = || Error::new(ErrorKind::Peer, "its answer is not understood");
    thread::scope(|scope| {
        let asked = peers.iter_mut().map(|(node, session)| {
            let reply = scope.spawn(move || {
                let line = session.query(question, limit)?.pop().ok_or_else(unclear)?;
                serde_json::from_value(line).map_err(|e| unclear().caused_by(e))
            });
            (node.clone(), reply)
        });
        let asked: Vec<_> = asked.collect();
        let own = local();
        let replies = asked.into_iter();
        let replies = replies.map(|(node, t)| (node, t.join().unwrap_or_else(|_| Err(unclear()))));
        (own, replies.collect())
    })
}

fn unanswered(cluster: &Cluster, error: &Error) -> Reports {
    let remedy = "run `failover init --check` on that node";
    let finding = Finding::error(
        Code::CannotBeRead,
        "preflight result",
        error.chain(),
        remedy,
    );
    let report = Report {
        findings: vec![finding],
        ..Report::default()
    };
    let resources = cluster.placement().resources.iter();
    resources
        .map(|r| (r.name.clone(), report.clone()))
        .collect()
}
