//! Suppositions for plans: changes facts as if something had happened.

use crate::base::error::{Error, ErrorKind, Result};
use crate::model::evidence::Power;
use crate::model::facts::{Disk, Facts, Link, Replication, Role};
use crate::model::request::Request;
use crate::placement::Resource;

/// A hypothetical failure to plan for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WhatIf {
    /// The links to the other nodes are interrupted, and DRBD has noticed.
    LinkCut,
    /// A node has lost its power, and DRBD has noticed.
    Lost(String),
}

impl WhatIf {
    /// Parses `link=cut`, `node1=lost`, or several, separated by commas.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Usage`].
    pub fn parse(text: &str) -> Result<Vec<Self>> {
        let one = |part: &str| match part.trim().split_once('=') {
            Some(("link", "cut")) => Ok(WhatIf::LinkCut),
            Some((node, "lost")) if !node.is_empty() => Ok(WhatIf::Lost(node.to_owned())),
            _ => Err(Error::new(
                ErrorKind::Usage,
                format!("`{part}` is not a what-if scenario"),
            )
            .remedy("write `link=cut` or `NODE=lost`, for example `node1=lost`")),
        };
        text.split(',').map(one).collect()
    }

    /// Changes a node's facts and a request as if this had happened.
    pub fn apply(
        &self,
        resource: &Resource,
        facts: &mut Facts,
        request: &mut Request,
    ) -> Result<()> {
        if let WhatIf::Lost(node) = self {
            resource.has(&facts.node)?;
            if !resource.nodes.contains_key(node) || *node == facts.node {
                return Err(Error::new(
                    ErrorKind::Usage,
                    format!("{node} is not another node of {}", resource.name),
                )
                .remedy("name a peer; a node cannot plan for its own failure"));
            }
            if let Request::Takeover(takeover) = request {
                takeover.power.insert(node.clone(), Power::Off);
            }
        }
        let Some(drbd) = &mut facts.drbd else {
            return Ok(());
        };
        let freezes = drbd.role == Role::Primary && drbd.freezes();
        let lost = |name: &str| !matches!(self, WhatIf::Lost(node) if node != name);
        let mut held = false;
        for (_, peer) in drbd.peers.iter_mut().filter(|(name, _)| lost(name)) {
            held |= freezes && peer.connected() && !peer.diskless;
            peer.link = Some(Link::Connecting);
            peer.role = Role::Unknown;
            for volume in peer.volumes.values_mut() {
                volume.disk = Disk::Unknown;
                volume.replication = Replication::Idle;
            }
        }
        if held {
            drbd.suspended = Some(crate::model::facts::Drbd::FENCING.to_owned());
            drbd.suspended_for_fencing = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn what_if_parses_lost_nodes_and_cut_links_and_refuses_other_text() {
        let lost = WhatIf::Lost("node1".into());
        assert_eq!(
            WhatIf::parse("node1=lost, link=cut").unwrap(),
            [lost, WhatIf::LinkCut]
        );
        for text in ["", "node1", "=lost", "node1=gone"] {
            assert!(WhatIf::parse(text).is_err(), "{text}");
        }
    }
}
