//! A resource under Pacemaker: its registration on this node, and its outdated peers.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use drbd_conf::same_host;
use ha_core::stored;
use ha_failover::agent::FenceDecision;
use ha_failover::pacemaker::OUTDATED;
use ha_failover::runtime::resolve;
use node_ops::files;
use serde::{Deserialize, Serialize};

use crate::commands::{change_constraints, confirm_constraint, query_cib, run_checked};
use crate::error::{Error, Result};
use crate::xml::{
    NodeState, constraint, document, escaped, last_active_operation, node_state, parse_constraints,
};

/// The directory in which a node registers the resources that Pacemaker manages.
pub const RUNTIME_DIR: &str = stored::PACEMAKER.name;

/// How long DRBD may wait until a lost peer is fenced. An operator may have to confirm it.
const FENCING_TIMEOUT: Duration = Duration::from_secs(600);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A resource that Pacemaker manages on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedResource {
    /// The id of the Pacemaker resource.
    pub id: String,
    /// The peers that have a replica, with their replication addresses.
    pub others: BTreeMap<String, IpAddr>,
}

impl ManagedResource {
    /// Registers the resource in `dir`, so that DRBD's fence-peer handler consults Pacemaker.
    ///
    /// # Errors
    ///
    /// [`System`](crate::ErrorKind::System) if `dir` is not writable.
    pub fn register(&self, dir: &Path, resource: &str) -> Result<()> {
        let text = serde_json::to_vec(self).map_err(Error::system)?;
        files::make_dirs(dir, files::PRIVATE_DIR)
            .and_then(|()| files::replace(&dir.join(resource), &text))
            .map_err(Error::system)
    }

    /// Reads the registration of a resource, if there is one.
    ///
    /// # Errors
    ///
    /// [`System`](crate::ErrorKind::System) if the file exists but cannot be read.
    pub fn load(dir: &Path, resource: &str) -> Result<Option<Self>> {
        if resource.is_empty() || resource.contains('/') || resource.starts_with('.') {
            return Ok(None);
        }
        let path = dir.join(resource);
        match bounded_read::read(&path, bounded_read::Limit::STATE) {
            Ok(text) => serde_json::from_slice(&text).map_err(|e| Error::file(&path, e)),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(Error::file(&path, e)),
        }
    }

    /// Removes the registration of a resource.
    ///
    /// # Errors
    ///
    /// [`System`](crate::ErrorKind::System) if `dir` is not writable.
    pub fn unregister(dir: &Path, resource: &str) -> Result<()> {
        let path = dir.join(resource);
        match fs::remove_file(&path) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(Error::file(&path, e)),
            _ => Ok(()),
        }
    }

    /// The node that DRBD asks about. It may name none where there is only one.
    fn peer_at(&self, peer: Option<IpAddr>) -> Option<&str> {
        let mut others = self.others.iter();
        match (others.next(), others.next()) {
            (Some((only, _)), None) => Some(only),
            _ => {
                let mut others = self.others.iter();
                let at = others.find(|(_, address)| Some(**address) == peer);
                at.map(|(node, _)| node.as_str())
            }
        }
    }

    /// Queries the state of a node.
    ///
    /// # Errors
    ///
    /// [`Pacemaker`](crate::ErrorKind::Pacemaker) if a tool fails.
    pub fn node_state(&self, node: &str) -> Result<NodeState> {
        self.query_node(node).map(|(_, node_state)| node_state)
    }

    /// The same, and Pacemaker's spelling of the node's name.
    fn query_node(&self, node: &str) -> Result<(String, NodeState)> {
        let seen = run_checked("crm_mon", &["--one-shot", "--output-as=xml"])?;
        let (name, node_state) = node_state(&document("crm_mon", &seen)?, node);
        if node_state != NodeState::Off {
            return Ok((name, node_state));
        }
        // A fenced node has no history. One that shut down cleanly has stopped the resource, unless
        // the resource was unmanaged.
        let path = format!("//node_state[@uname='{name}']");
        let runs = match query_cib(&path)? {
            Some(history) => last_active_operation(&document("cibadmin", &history)?, &self.id),
            None => None,
        };
        let node_state = match runs {
            None => NodeState::Off,
            Some(last) => NodeState::Unconfirmed(format!(
                "{node} has left the cluster, and {} was not stopped there before ({last})",
                self.id
            )),
        };
        Ok((name, node_state))
    }

    /// Decides DRBD's `fence-peer` event: outdates a peer that is still a cluster member, and
    /// otherwise waits up to 10 minutes for Pacemaker to fence it.
    #[must_use]
    pub fn fence_peer(&self, peer: Option<IpAddr>) -> FenceDecision {
        let Some(node) = self.peer_at(peer) else {
            let why = "DRBD did not identify the peer";
            return FenceDecision::NotFenced(why.into());
        };
        let begun = Instant::now();
        let mut record = None;
        loop {
            let why = match self.query_node(node) {
                Ok((_, NodeState::Off)) => {
                    let why = format!("Pacemaker reports {node} as fenced or cleanly shut down");
                    return FenceDecision::Fenced(why);
                }
                Ok((name, NodeState::Member)) => match self.own_constraint(None) {
                    Ok(Some(record)) => {
                        let why = format!("this node is outdated itself (constraint {record})");
                        return FenceDecision::NotFenced(why);
                    }
                    Ok(None) => match self.outdate(&name, &mut record) {
                        Ok(()) => {
                            let why = format!("{node} is recorded as outdated");
                            return FenceDecision::Outdated(why);
                        }
                        Err(e) => e.to_string(),
                    },
                    Err(e) => e.to_string(),
                },
                Ok((_, NodeState::Unconfirmed(why))) => why,
                Err(e) => e.to_string(),
            };
            if begun.elapsed() > FENCING_TIMEOUT {
                return FenceDecision::NotFenced(why);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Outdates a node, and reads the constraint back from that node, which must have it if it is
    /// isolated next.
    fn outdate(&self, node: &str, record: &mut Option<String>) -> Result<()> {
        let id = match record {
            Some(id) => id.clone(),
            None => record.insert(self.add_constraint(node)?).clone(),
        };
        // Both ends of a failed link may do this at once: the first constraint wins.
        if let Some(first) = self.own_constraint(Some(&id))? {
            ManagedResource::remove_constraint(&id)?;
            *record = None;
            return Err(Error::failed(format!(
                "{node} outdated this node first (constraint {first})"
            )));
        }
        confirm_constraint(node, &id)
    }

    /// Outdates a peer that misses writes although DRBD did not call the fence-peer handler.
    ///
    /// # Errors
    ///
    /// [`Pacemaker`](crate::ErrorKind::Pacemaker) if a tool fails.
    pub fn mark_outdated(&self, node: &str) -> Result<()> {
        self.add_constraint(&self.query_node(node)?.0).map(drop)
    }

    /// Creates a record about a node, by Pacemaker's name of it.
    fn add_constraint(&self, node: &str) -> Result<String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.unwrap_or_default().as_nanos();
        let id = format!("{OUTDATED}{now:x}-{}", std::process::id());
        change_constraints("--create", &constraint(&id, &self.id, node))?;
        Ok(id)
    }

    /// Returns the id of a constraint that outdates this node. With `before`, only constraints
    /// older than that one count.
    ///
    /// # Errors
    ///
    /// [`Pacemaker`](crate::ErrorKind::Pacemaker) if a tool fails.
    pub fn own_constraint(&self, before: Option<&str>) -> Result<Option<String>> {
        let here = node_ops::host::hostname().map_err(Error::system)?;
        let here = here.to_string_lossy();
        let all = self.constraints()?.into_iter();
        let mut earlier = all.take_while(|(record, _)| Some(&**record) != before);
        let found = earlier.find(|(_, node)| same_host(node, &here));
        Ok(found.map(|(record, _)| record))
    }

    /// Lists the id and the node of each outdating constraint, oldest first.
    ///
    /// # Errors
    ///
    /// [`Pacemaker`](crate::ErrorKind::Pacemaker) if a tool fails.
    pub fn constraints(&self) -> Result<Vec<(String, String)>> {
        let path = format!(
            "//rsc_location[@rsc='{}' and starts-with(@id,'{OUTDATED}')]",
            self.id
        );
        match query_cib(&path)? {
            Some(found) => Ok(parse_constraints(&document("cibadmin", &found)?)),
            None => Ok(Vec::new()),
        }
    }

    /// Removes a constraint. The replica must have been seen in sync *after*
    /// [`ManagedResource::constraints`] listed it.
    ///
    /// # Errors
    ///
    /// [`Pacemaker`](crate::ErrorKind::Pacemaker) if a tool fails.
    pub fn remove_constraint(record: &str) -> Result<()> {
        change_constraints(
            "--delete",
            &format!("<rsc_location id=\"{}\"/>", escaped(record)),
        )
    }
}

/// Calls [`ManagedResource::fence_peer`] if the resource is registered on this node.
#[must_use]
pub fn fence_peer(resource: &str, peer: Option<IpAddr>) -> Option<FenceDecision> {
    match ManagedResource::load(&resolve(RUNTIME_DIR), resource) {
        Ok(managed) => Some(managed?.fence_peer(peer)),
        Err(e) => Some(FenceDecision::NotFenced(e.to_string())),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn fence_peer_picks_the_peer_by_address_or_as_the_only_other_node() {
        let node = |name: &str, last: u8| (name.to_owned(), IpAddr::from([10, 0, 254, last]));
        let mut managed = ManagedResource {
            id: "r0".into(),
            others: [node("node2", 2)].into(),
        };
        assert_eq!(managed.peer_at(None), Some("node2"));
        managed.others.extend([node("node3", 3)]);
        assert_eq!(managed.peer_at(None), None);
        assert_eq!(managed.peer_at("10.0.254.3".parse().ok()), Some("node3"));
        assert_eq!(managed.peer_at("10.0.254.9".parse().ok()), None);
        assert!(matches!(
            managed.fence_peer(None),
            FenceDecision::NotFenced(_)
        ));

        let dir = tempfile::tempdir().unwrap();
        assert_eq!(ManagedResource::load(dir.path(), "r0").unwrap(), None);
        managed.register(dir.path(), "r0").unwrap();
        assert_eq!(
            ManagedResource::load(dir.path(), "r0").unwrap(),
            Some(managed)
        );
        assert_eq!(ManagedResource::load(dir.path(), "../r0").unwrap(), None);
        ManagedResource::unregister(dir.path(), "r0").unwrap();
        ManagedResource::unregister(dir.path(), "r0").unwrap();
        assert_eq!(ManagedResource::load(dir.path(), "r0").unwrap(), None);
        fs::write(dir.path().join("r0"), "{").unwrap();
        assert!(ManagedResource::load(dir.path(), "r0").is_err());
    }
}
