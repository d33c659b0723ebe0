//! Connections to other nodes: passes an operation on to another node, and reports here what happens there.
//!
//! It uses the system's own `ssh`, so the user's configuration, keys and known hosts apply. The other side runs one
//! command, `failover serve-peer`, and no text is passed to a shell there. The two exchange JSON lines:
//!
//! ```text
//! both:   {"hello":"ha-failover","schema":2,"version":"0.2.0","node":"node2","time":1798200000}
//! asks:   {"ask":"run","resource":"r0","request":{"request":"handover","peer_placement":null}}
//! tells:  {"event":"begin",…}  …  {"event":"end","outcome":"done","exit":0,…}
//! asks:   {"ask":"interrupt","resource":"r0"}     at any time: the step that runs ends, then the undo
//! ```
//!
//! More questions may follow until the asking side disconnects. Operations on several resources run in parallel over one
//! connection; the lines about each have its name. A lost connection changes nothing on the other node: the operations
//! continue there, and their outcome is unknown here until the next question.

pub(crate) mod protocol;
pub(crate) mod session;
pub(crate) mod ssh;
pub(crate) mod transport;

pub use session::Session;
pub use ssh::{COMMAND, Ssh};
pub use transport::{Line, Peer};

// Former names.
pub(crate) use protocol::PeerRequest as Ask;
pub(crate) fn ask_each<'a, T: Send>(
    cluster: &crate::Cluster,
    resources: impl IntoIterator<Item = &'a crate::Resource>,
    query: impl Fn(Session) -> crate::Result<T> + Sync,
) -> std::collections::BTreeMap<String, crate::Result<T>> {
    cluster.query_peers(resources, query)
}
impl Session {
    pub(crate) fn settle(
        &mut self,
        request: &Ask,
        limit: std::time::Duration,
    ) -> crate::Result<Vec<serde_json::Value>> {
        self.query(request, limit)
    }
}
