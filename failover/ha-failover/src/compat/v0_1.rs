//! Hidden forwards for the paths and functions of release 0.1. The crate root re-exports this module.
//!
//! Where 0.2 gave a name another shape, the name has the shape of 0.2.

use std::ops::Deref;

use crate::facts::{Disk, Drbd, Link, Role};
use crate::journal::{Journal, Record};
use crate::{
    Armed, Error, ErrorKind, Facts, FenceEvidence, GroupPlan, GroupRequest, PeerReport, Refusal,
    Resource, Result, Step,
};

// With the feature, the crate root exports and documents these itself.
#[cfg(not(any(test, feature = "testing")))]
#[doc(hidden)]
pub use crate::{
    exec::{Control, Executor, Progress, world::World},
    model::plan::Runnable,
};

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "import from the crate root")]
pub mod evidence {
    pub use crate::{Attestation, CommandFencer, FenceEvidence, Fencer, Power};
}

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "import from the crate root")]
pub mod finding {
    pub use crate::{Code, Finding, Refusal, Severity};
}

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "import from the crate root")]
pub mod group {
    #[allow(deprecated, reason = "its second path in 0.1")]
    pub use super::plan_group;
    pub use crate::{GroupPlan, GroupRequest};
}

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "import from the crate root")]
pub mod lock {
    pub use crate::Lock;
}

// Not `#[deprecated]`: `use ha_failover::plan` imports both this module and the current function, and would warn.
#[doc(hidden)]
pub mod plan {
    pub use crate::model::plan::Runnable;
    pub use crate::{Action, EvidenceNeed, Plan, Request, Step, Takeover, Undo};
}

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "import from the crate root")]
pub mod world {
    pub use crate::exec::world::World;
    pub use crate::{Done, Failure, FailureKind};
}

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "use `operate::plan_group`")]
pub fn plan_group(
    resources: &[(&Facts, &Resource)],
    group: &GroupRequest,
    peer_placement: &dyn Fn(&str) -> Option<String>,
) -> std::result::Result<GroupPlan, Vec<Refusal>> {
    crate::planner::group::plan_group(resources, group, &|resource| PeerReport {
        placement: peer_placement(resource),
        // 0.1 assumed a waiting peer. The release is rolled back if the peer does not take over.
        armed: Armed::Yes,
    })
}

impl Journal {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "use `read`, which also reports damaged lines")]
    pub fn records(&self) -> Result<Vec<Record>> {
        Ok(self.read()?.records)
    }
}

impl Resource {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "use `others`")]
    pub fn peer_of(&self, node: &str) -> Result<&str> {
        self.has(node)?;
        match self.others(node)[..] {
            [peer] => Ok(peer),
            // A caller that fences "the peer" would overlook the others.
            _ => {
                let message = format!("resource {}: {node} has no single peer", self.name);
                Err(Error::new(ErrorKind::Placement, message).remedy("use `Resource::others`"))
            }
        }
    }
}

impl Step {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "set the field `in_gap`")]
    #[must_use]
    pub fn in_gap(mut self) -> Self {
        self.in_gap = true;
        self
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "set the field `optional`")]
    #[must_use]
    pub fn optional(mut self) -> Self {
        self.optional = true;
        self
    }
}

/// Lets `Plan::with_evidence` accept a single proof.
#[doc(hidden)]
impl IntoIterator for FenceEvidence {
    type Item = Self;
    type IntoIter = std::iter::Once<Self>;

    fn into_iter(self) -> Self::IntoIter {
        std::iter::once(self)
    }
}

impl Drbd {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "use `PeerFacts::all_disks` on `peers`")]
    #[must_use]
    pub fn all_peer_disks(&self, disk: Disk) -> bool {
        self.copies().next().is_some() && self.copies().all(|(_, peer)| peer.all_disks(disk))
    }
}

/// The fields that described the only peer in 0.1.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct SinglePeer {
    #[deprecated(since = "0.2.0", note = "use `peers`")]
    pub link: Option<Link>,
    #[deprecated(since = "0.2.0", note = "use `peers`")]
    pub peer_role: Role,
}

/// Derives the old fields from `peers`, so that they cannot go stale. Both are unknown unless there is exactly one peer.
#[doc(hidden)]
#[allow(deprecated, reason = "provides the deprecated fields")]
impl Deref for Drbd {
    type Target = SinglePeer;

    fn deref(&self) -> &SinglePeer {
        let peer = self.peers.values().next().filter(|_| self.peers.len() == 1);
        // `deref` returns a reference, so each combination is a constant.
        macro_rules! with_link {
            ($link:expr) => {
                match peer.map(|peer| peer.role) {
                    Some(Role::Primary) => &SinglePeer {
                        link: $link,
                        peer_role: Role::Primary,
                    },
                    Some(Role::Secondary) => &SinglePeer {
                        link: $link,
                        peer_role: Role::Secondary,
                    },
                    _ => &SinglePeer {
                        link: $link,
                        peer_role: Role::Unknown,
                    },
                }
            };
        }
        match peer.and_then(|peer| peer.link) {
            Some(Link::StandAlone) => with_link!(Some(Link::StandAlone)),
            Some(Link::Connecting) => with_link!(Some(Link::Connecting)),
            Some(Link::Connected) => with_link!(Some(Link::Connected)),
            Some(Link::Other(_)) | None => with_link!(None),
        }
    }
}
