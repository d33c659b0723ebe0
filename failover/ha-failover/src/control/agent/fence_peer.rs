//! The decision of DRBD's `fence-peer` handler.

use std::ffi::OsStr;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::client::{Client, ClientError};
use super::protocol::{AgentRequest, AgentResponse};
use crate::control::cluster::Cluster;
use ha_core::exit::fence_peer::{FENCED, NOT_FENCED, OUTDATED};
use ha_core::model::records::ledger::Ledger;
use ha_core::placement::Resource;
use ha_node::node::FENCED_DIR;
use ha_node::state::marker;

/// The answer to DRBD about a disconnected peer, with the reason for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceDecision {
    /// The peer is confirmed to be fenced.
    Fenced(String),
    /// The peer is recorded as outdated, and cannot take over before a resync.
    Outdated(String),
    /// Nothing is confirmed: I/O stays suspended, and a promotion is refused.
    NotFenced(String),
}

impl FenceDecision {
    /// The handler's exit status.
    #[must_use]
    pub fn exit_status(&self) -> u8 {
        match self {
            Self::Fenced(_) => FENCED,
            Self::Outdated(_) => OUTDATED,
            Self::NotFenced(_) => NOT_FENCED,
        }
    }

    /// What the agent's response means. The agent can only outdate a peer.
    #[must_use]
    pub fn of_agent(response: AgentResponse) -> Self {
        match response {
            AgentResponse::FencePeer {
                status: OUTDATED,
                why,
            } => Self::Outdated(why),
            AgentResponse::FencePeer { why, .. } | AgentResponse::Error { error: why } => {
                Self::NotFenced(why)
            }
            _ => Self::NotFenced(ClientError::UnexpectedResponse.to_string()),
        }
    }

    /// The reason for the decision.
    #[must_use]
    pub fn reason(&self) -> &str {
        let (Self::Fenced(reason) | Self::Outdated(reason) | Self::NotFenced(reason)) = self;
        reason
    }
}

/// Whether the `fence-peer` handler of drbd.conf has a say about a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FenceAuthority {
    /// The resource is not ours, so that handler decides.
    Handler,
    /// It runs, but only a takeover confirms fencing.
    Manual,
    /// It does not run: beside the agent or Pacemaker, it could power off the node that they chose.
    Exclusive,
}

impl FenceAuthority {
    /// The authority for a resource of the placement.
    #[must_use]
    pub fn of(resource: &Resource, ledger: &Ledger) -> Self {
        match resource.automatic {
            _ if ledger.handed_back => Self::Handler,
            None => Self::Manual,
            Some(_) => Self::Exclusive,
        }
    }

    /// The exit status for DRBD, given that of the [`FenceDecision`]. `handler` runs the handler of drbd.conf.
    pub fn exit_status(self, decided: u8, handler: impl FnOnce() -> u8) -> u8 {
        if decided != NOT_FENCED || self == Self::Exclusive {
            return decided;
        }
        match (self, handler()) {
            (Self::Handler, status) => status,
            _ => decided,
        }
    }
}

/// The program that the DRBD module calls now, unless it is `drbd-helper`, the cluster's [own](Cluster::with_helper), or
/// unknown.
#[must_use]
pub fn foreign_helper(cluster: &Cluster) -> Option<PathBuf> {
    let helper = PathBuf::from(node_ops::modules::parameter("drbd", "usermode_helper").ok()?);
    (helper != cluster.helper && !helper.ends_with("drbd-helper")).then_some(helper)
}

/// Decides DRBD's `fence-peer` event. It never calls DRBD, which is waiting for the answer.
///
/// ```no_run
/// use ha_failover::agent::FencePeerHandler;
///
/// let decision = FencePeerHandler::default().decide("r0".as_ref(), None, |_, _| None);
/// eprintln!("{}", decision.reason());
/// std::process::exit(decision.exit_status().into());
/// ```
#[derive(Clone, Debug)]
pub struct FencePeerHandler {
    markers: PathBuf,
    agent: Client,
}

impl Default for FencePeerHandler {
    fn default() -> Self {
        FencePeerHandler {
            markers: ha_core::runtime::resolve(FENCED_DIR),
            agent: Client::default().with_timeout(Duration::from_secs(15)),
        }
    }
}

impl FencePeerHandler {
    /// Consults the fencing evidence of a running takeover, then `pacemaker`, then the local agent,
    /// for which it waits up to 15 s.
    ///
    /// `pacemaker` returns `None` unless Pacemaker manages the resource: pass
    /// `ha_pacemaker::fence_peer`.
    pub fn decide(
        &self,
        resource: &OsStr,
        peer: Option<IpAddr>,
        pacemaker: impl FnOnce(&str, Option<IpAddr>) -> Option<FenceDecision>,
    ) -> FenceDecision {
        let no_evidence = match marker::holds(&self.markers, resource, peer) {
            Ok(marker) => {
                return FenceDecision::Fenced(format!(
                    "process {}: {}",
                    marker.pid, marker.evidence
                ));
            }
            Err(why) => why,
        };
        let decision = resource
            .to_str()
            .and_then(|name| match pacemaker(name, peer) {
                Some(decision) => Some(("Pacemaker", decision)),
                None => Some(("failover-agent", self.ask_agent(name, peer)?)),
            });
        match decision {
            Some((source, FenceDecision::NotFenced(why))) => {
                FenceDecision::NotFenced(format!("{no_evidence}; {source}: {why}"))
            }
            Some((_, decision)) => decision,
            None => FenceDecision::NotFenced(no_evidence.to_string()),
        }
    }

    /// `None` if no agent responds.
    fn ask_agent(&self, resource: &str, peer: Option<IpAddr>) -> Option<FenceDecision> {
        let resource = resource.to_owned();
        match self.agent.send(&AgentRequest::FencePeer { resource, peer }) {
            Ok(response) => Some(FenceDecision::of_agent(response)),
            Err(ClientError::Unreachable(_)) => None,
            Err(e) => Some(FenceDecision::NotFenced(e.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixListener;
    use std::path::Path;

    fn decide(dir: &Path, resource: &str, pacemaker: Option<FenceDecision>) -> u8 {
        let handler = FencePeerHandler {
            markers: dir.into(),
            agent: Client::new(dir.join("sock")),
        };
        let peer = "10.0.254.1".parse().ok();
        handler
            .decide(resource.as_ref(), peer, |_, _| pacemaker)
            .exit_status()
    }

    #[test]
    fn fence_peer_answers_not_fenced_if_the_takeover_marker_is_missing_or_stale() {
        let dir = tempfile::tempdir().unwrap();
        // A marker that no process has locked is stale.
        std::fs::write(dir.path().join("stale"), "node1 was off").unwrap();
        for resource in ["r0", "stale", "../r0", ""] {
            assert_eq!(decide(dir.path(), resource, None), NOT_FENCED, "{resource}");
        }
    }

    #[test]
    fn decision_of_pacemaker_is_returned_without_asking_the_agent() {
        let dir = tempfile::tempdir().unwrap();
        let agent = UnixListener::bind(dir.path().join("sock")).unwrap();
        agent.set_nonblocking(true).unwrap();
        for (decision, status) in [
            (FenceDecision::Fenced(String::new()), FENCED),
            (FenceDecision::Outdated(String::new()), OUTDATED),
            (FenceDecision::NotFenced(String::new()), NOT_FENCED),
        ] {
            assert_eq!(decide(dir.path(), "r0", Some(decision)), status);
        }
        assert!(agent.accept().is_err());
    }

    #[test]
    fn agent_response_yields_outdated_or_not_fenced_but_never_fenced() {
        let dir = tempfile::tempdir().unwrap();
        let agent = UnixListener::bind(dir.path().join("sock")).unwrap();
        for (response, status) in [
            (r#"{"status": 4, "why": "recorded"}"#, OUTDATED),
            (r#"{"status": 1, "why": "timeout"}"#, NOT_FENCED),
            (r#"{"status": 7, "why": "off"}"#, NOT_FENCED),
            (r#"{"error": "unknown"}"#, NOT_FENCED),
            ("{}", NOT_FENCED),
            ("", NOT_FENCED),
        ] {
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let (mut stream, _) = agent.accept().unwrap();
                    let mut line = String::new();
                    BufReader::new(&stream).read_line(&mut line).unwrap();
                    assert!(line.contains("10.0.254.1") && line.contains("r0"), "{line}");
                    writeln!(stream, "{response}").unwrap();
                });
                assert_eq!(decide(dir.path(), "r0", None), status, "{response}");
            });
        }
    }
}
