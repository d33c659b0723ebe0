//! Refuses an otherwise possible plan because of what the peers or the host have answered.

use super::Planner;
use crate::base::finding::{Code, Finding};

impl Planner<'_> {
    /// Returns the errors that follow from what the peers and the host answered when asked, for
    /// example that a peer attested to be off responds as Primary. These errors are reported only
    /// if no other finding refuses the request.
    pub(super) fn errors_from_peer_and_host_answers(&self) -> Vec<Finding> {
        let (answers, name) = (&self.facts.answers, self.resource_name());
        let mut findings = Vec::new();
        if let Some(peer) = &answers.attested_but_primary
            && !self.fence_evidence_needs.is_empty()
        {
            findings.push(Finding::error(
                Code::PeerPrimary,
                peer,
                format!("attested to be off, but it responds and is Primary for {name}"),
                format!("repair the replication link, or power {peer} off and try again"),
            ));
        }
        for peer in self.fence_evidence_needs.iter().map(|need| &need.node) {
            findings.extend(answers.serves_another.get(peer).map(|other_resource| {
                Finding::error(
                    Code::PeerPrimary,
                    peer,
                    format!("it has not failed, and fencing it would take down {other_resource}, which is active there"),
                    format!("`failover status {name}` on {peer} shows why it is disconnected; to fence it anyway, first run `failover switch {other_resource}`"),
                )
            }));
        }
        if !self.steps.is_empty() {
            findings.extend(answers.objections.iter().cloned());
        }
        findings
    }
}
