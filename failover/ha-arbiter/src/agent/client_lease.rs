//! Rule 10: the client lease limits how long an owner answers clients after its last renewal. It is
//! shorter than the owner's lease, and when it ends, the service leaves the network but the node
//! stays Primary.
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

/// When the peer in a two-node cluster last renewed its lease, as one read of the engine shows, and
/// how long after that it may still answer clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Silence {
    /// The record's revision in the read of the engine that this report comes from.
    pub revision: Revision,
    /// An upper bound for when the peer sent its last lease renewal, among those that the engine
    /// had confirmed when it was read.
    pub since: Duration,
    /// The other node has promised to be off the network this long after its last renewal or
    /// connection.
    pub client_lease: Duration,
}

impl Silence {
    /// Creates the report for [`Agent::report_silence`] from one read of the engine.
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
    /// Declares whether the caller takes the service off the network, without stopping it, once the
    /// client lease has passed since [`renewed`](Self::renewed). If so, this node stays Primary
    /// until the record names another owner.
    ///
    /// This has an effect only with two nodes: a third node that is still connected to this Primary
    /// would keep the standby from becoming Primary.
    pub fn set_leaves_network(&mut self, leaves_network: bool) {
        self.leaves_network = leaves_network && self.has_two_nodes();
    }

    /// Reports the peer's last renewal, as the last read of the engine shows it. Pass `None` if the
    /// peer has promised no client lease. With a report, this node takes over once the peer's
    /// client lease has ended, even if the owner's lease has not.
    ///
    /// Report each read before the next [`poll`](Self::poll), and read again after a takeover of the record. Only that
    /// read shows all renewals of the former owner.
    pub fn report_silence(&mut self, silence: Option<Silence>) {
        // Keep the first report after this node has acquired the owner's lease. The peer can no
        // longer renew that lease, so its later signs of life must not prolong the wait.
        if self.lease.is_some() && self.peer_silence.is_some() {
            return;
        }
        let last_record_revision = self.last_record.map(|last_record| last_record.revision);
        self.peer_silence = silence.filter(|silence| {
            Some(silence.revision) == last_record_revision && self.has_two_nodes()
        });
    }

    /// When the peer's client lease ends unless the peer renews it. The peer has promised to answer
    /// no clients from then on.
    pub(super) fn peer_client_lease_ends_at(&self) -> Option<Duration> {
        let silence = self.peer_silence?;
        Some(silence.since.max(self.last_peer_contact_at) + silence.client_lease)
    }

    /// Whether the peer is disconnected and its client lease has ended.
    pub(super) fn has_peer_client_lease_ended(&self, now: Duration, drbd: &Drbd) -> bool {
        drbd.connected.is_empty()
            && self
                .peer_client_lease_ends_at()
                .is_some_and(|ends_at| now >= ends_at)
    }

    pub(super) fn has_two_nodes(&self) -> bool {
        self.config.nodes.iter().count() == 2
    }
}
