//! Rule 10: a lease for answering clients, which is shorter than the owner's lease and ends reversibly.
//!
//! The client lease decides only when a node answers clients. No write depends on it, because an
//! owner without its peer and the engine has its I/O suspended.
//!
//! # Invariants
//!
//! A report of the peer's silence is accepted only if it comes from a read at the revision that the
//! agent knows, and acquiring the record discards the report. The former owner may have renewed
//! between an earlier read and the takeover, so an older report would end the wait while that node
//! still answers clients.
//!
//! The wait also restarts at the last contact with the peer, because rule 5 lets the peer count a
//! connection as a renewal that the engine never sees.

use std::time::Duration;

use super::{Agent, Drbd};
use crate::record::Revision;

/// What one read of the engine shows about the other node of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Silence {
    /// The record's revision in that read.
    pub revision: Revision,
    /// The other node has sent no renewal after this time that the engine had confirmed by that read.
    pub since: Duration,
    /// The other node has promised to be off the network this long after its last renewal or
    /// connection.
    pub client_lease: Duration,
}

impl Silence {
    /// Creates the report of one read.
    #[must_use]
    pub fn new(revision: Revision, since: Duration, client_lease: Duration) -> Self {
        Silence {
            revision,
            since,
            client_lease,
        }
    }
}

impl Agent {
    /// Tells whether the caller takes the service off the network, without stopping it, once its client lease has
    /// passed since [`renewed`](Self::renewed). The node then stays Primary until the record names another owner.
    ///
    /// This has an effect only with two nodes: a third node that is still connected to this Primary
    /// would keep the standby from becoming Primary.
    pub fn set_leaves_network(&mut self, leaves: bool) {
        self.leaves_network = leaves && self.is_pair();
    }

    /// Reports the last read of the engine; `None` if the other node has promised no client lease. This node then
    /// takes over once that lease has passed, even if the owner's lease has not.
    ///
    /// Report each read before the next [`poll`](Self::poll), and read again after a takeover of the record. Only that
    /// read shows all renewals of the former owner.
    pub fn report_silence(&mut self, silence: Option<Silence>) {
        // Once this node holds the lease, the peer's later signs of life cannot be renewals, so the
        // first report after the takeover stays valid.
        if self.lease.is_some() && self.peer_silence.is_some() {
            return;
        }
        let revision = self.last_record.map(|seen| seen.revision);
        self.peer_silence =
            silence.filter(|silence| Some(silence.revision) == revision && self.is_pair());
    }

    /// The time from which the peer is off the network by its own promise, unless it renews again.
    pub(super) fn peer_silent_at(&self) -> Option<Duration> {
        let silence = self.peer_silence?;
        Some(silence.since.max(self.last_peer_contact_at) + silence.client_lease)
    }

    /// Whether the peer is disconnected and its client lease has ended.
    pub(super) fn is_peer_silent(&self, now: Duration, drbd: &Drbd) -> bool {
        drbd.connected.is_empty() && self.peer_silent_at().is_some_and(|at| now >= at)
    }

    pub(super) fn is_pair(&self) -> bool {
        self.config.nodes.iter().count() == 2
    }
}
