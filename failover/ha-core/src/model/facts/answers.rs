//! What is asked of other nodes and of the fence device before a request is planned.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::finding::Finding;

/// A node that does not answer is missing here.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Answers {
    /// The disconnected peers that the fence device reports as off. Only asked for a `start` of a replica that is ahead.
    pub off: BTreeSet<String>,
    /// A peer that answers as Primary, although it is attested to be off.
    pub attested_but_primary: Option<String>,
    /// By peer, another resource that is active there and that fencing would take down.
    pub serves_another: BTreeMap<String, String>,
    /// Why the peers' replicas or this host cannot do what the request needs.
    pub objections: Vec<Finding>,
}
