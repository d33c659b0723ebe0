//! Facts from drbd.conf.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::secret::Secret;

/// What drbd.conf says about the resource for this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Conf {
    /// The file.
    pub path: PathBuf,
    /// Why it cannot be used; everything below is empty then.
    pub problem: Option<ConfProblem>,
    /// The volumes, by number.
    pub volumes: BTreeMap<u16, ConfVolume>,
    /// Settings of the resource that the DRBD of this node does not know.
    pub not_of_release: Vec<String>,
    /// Settings that are left out because the DRBD of this node is too old for them.
    pub left_out: Vec<String>,
    /// An address of this node in drbd.conf that no interface of this host has; not checked with
    /// `disable-ip-verification`.
    pub foreign_address: Option<String>,
    /// The nodes that this one is connected to, by name.
    pub peers: BTreeMap<String, ConfPeer>,
    /// The replication protocol: `A`, `B` or `C`; the weakest where the connections differ.
    pub protocol: Option<String>,
    /// The fencing policy.
    pub fencing: Option<String>,
    /// The maximum time that DRBD needs to notice the loss of a peer: twice `ping-int`, plus
    /// `ping-timeout`.
    pub notices_within: Option<Duration>,
    /// What it says about DRBD 9's quorum.
    pub quorum: ConfQuorum,
    /// Whether two primaries are allowed.
    pub two_primaries: bool,
    /// Its `fence-peer` handler only calls `drbd-helper`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub calls_helper: bool,
    /// The nodes named by `become-primary-on`.
    pub become_primary_on: Vec<String>,
    /// Warnings of the parser, with their place in the file.
    pub advice: Vec<String>,
}

/// The settings around DRBD 9's quorum in drbd.conf; `None` where it has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfQuorum {
    /// `quorum`.
    pub quorum: Option<String>,
    /// `on-no-quorum`.
    pub on_no_quorum: Option<String>,
    /// `on-no-data-accessible`.
    pub on_no_data_accessible: Option<String>,
    /// `on-suspended-primary-outdated`.
    pub on_suspended_primary_outdated: Option<String>,
    /// `rr-conflict`, if all connections have the same.
    pub rr_conflict: Option<String>,
}

/// A connection in drbd.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfPeer {
    /// This node's replication address.
    pub address: Option<String>,
    /// The peer's replication address.
    pub peer_address: Option<String>,
    /// Both addresses with their ports, this node's first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sockets: Option<(SocketAddr, SocketAddr)>,
    /// The algorithm and shared secret, if the connection is authenticated. Never leaves the node.
    #[serde(skip)]
    pub authentication: Option<Secret>,
}

/// Why drbd.conf cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "problem", content = "text")]
#[non_exhaustive]
pub enum ConfProblem {
    /// Missing, unreadable or not parsable; the text has file, line and column.
    Unusable(String),
    /// Has no such resource; the text names those it has.
    NoResource(String),
    /// Has no section for this host; the text names those it has.
    NoSuchNode(String),
}

impl fmt::Display for ConfProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ConfProblem::Unusable(text)
        | ConfProblem::NoResource(text)
        | ConfProblem::NoSuchNode(text)) = self;
        f.write_str(text)
    }
}

/// A volume in drbd.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfVolume {
    /// The minor number.
    pub minor: u32,
    /// The device node, e.g. `/dev/drbd0`.
    pub device: PathBuf,
    /// The backing device.
    pub disk: PathBuf,
    /// The minors on the other nodes.
    pub peer_minors: BTreeMap<String, u32>,
}
