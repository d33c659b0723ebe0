//! A simulated DRBD kernel: for tests of programs that use this crate, without root and without
//! modules.
//!
//! [`FakeCluster`] has nodes with disks and links between them. A [`FakeNode`] is a [`Connector`]:
//! [`Drbd::with_connector`](crate::Drbd::with_connector) makes the same handle from it as from the
//! real kernel. Requests and answers are real messages; roles, connections, disks, data generations
//! and their events follow the rules of the real kernel, as far as the tests on nodes compare the two.
//! Time passes only where a test lets it, a resync ends at once unless it is
//! [held](FakeCluster::hold_resync), and no data is stored.
//!
//! ```
//! use drbd_nl::testing::FakeCluster;
//! use drbd_nl::{Dialect, Drbd, Operation, ResourceName, ResourceOptions};
//! use std::time::Duration;
//!
//! let cluster = FakeCluster::new(Dialect::V84, ["node1", "node2"]);
//! let drbd = Drbd::with_connector(cluster.node("node1"))?;
//! let r0 = ResourceName::new("r0").expect("a valid name");
//! let options = ResourceOptions::new();
//! let new = Operation::NewResource { resource: r0.clone(), node_id: None, options };
//! println!("{}", drbd.run(&new, Duration::from_secs(5))?);
//! cluster.refuse_next("node1", -12, ["held open by somebody"]);
//! assert!(drbd.down(&r0, Duration::from_secs(5)).is_err());
//! # Ok::<(), drbd_nl::Error>(())
//! ```

mod encode;
mod kernel;
mod queue;
mod socket;

use crate::client::Drbd;
use crate::dialect::Dialect;
use crate::error::Result;
use crate::model::{DiskState, Minor, ResourceName, State, Text, VolumeNumber};
use crate::socket::Connector;
use crate::socket::Kernel;
use crate::source::{Endpoint, Source};
use crate::watch::Watcher;
use kernel::{Cluster, Fault};
use queue::Shared;
pub use socket::FakeSocket;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Simulated nodes with DRBD modules, disks and links.
///
/// On DRBD 9 a resource connects any number of nodes, each pair by its own connection; 8.4 refuses
/// a second one. Simulated are:
///
/// - one Primary among all nodes that reach each other, also through a third node;
/// - a resync from one node to each node that lacks data, while other possible sources wait; every
///   node records what a missing node lacks;
/// - a node that a Primary does not reach but others do: it becomes Outdated, the Primary is told,
///   and the node catches up when the Primary reaches it or is demoted;
/// - peers without a disk (`bitmap no`), which read and write at the others;
/// - split brain, found on each connection;
/// - nodes that stay apart because their protocols, secrets or algorithms differ, or a disk is too small for the
///   peer's data.
///
/// Not simulated: quorum (it is always present), fencing, the helper call `disconnected`, `after-sb-*`, and the
/// activity log, which a real disk needs applied before it is attached again.
///
/// A node or disk that was not created is a mistake in the test: functions that name one panic.
#[derive(Clone, Debug)]
pub struct FakeCluster(Arc<Mutex<Cluster>>);

/// One node of a [`FakeCluster`].
#[derive(Clone, Debug)]
pub struct FakeNode {
    cluster: FakeCluster,
    node: usize,
}

impl FakeCluster {
    /// Nodes with the module loaded and links between them, without disks.
    #[must_use]
    pub fn new<'a>(dialect: Dialect, nodes: impl IntoIterator<Item = &'a str>) -> Self {
        Self(Arc::new(Mutex::new(Cluster::new(dialect, nodes))))
    }

    fn lock(&self) -> MutexGuard<'_, Cluster> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A node, by its name.
    ///
    /// # Panics
    /// When there is none of this name.
    #[must_use]
    pub fn node(&self, name: &str) -> FakeNode {
        FakeNode {
            cluster: self.clone(),
            node: self.lock().index(name),
        }
    }

    /// The handle of a node. It has the same type as that of [`Drbd::open`], and converts to an `AsyncDrbd`.
    ///
    /// # Errors
    /// As [`Drbd::open`].
    pub fn drbd(&self, node: &str) -> Result<Drbd> {
        Drbd::with_source(self.source(node))
    }

    /// [`Watcher::start`] on a node.
    ///
    /// # Errors
    /// As [`Watcher::start`].
    pub fn watcher(&self, node: &str) -> Result<Watcher> {
        Watcher::start_on(&self.source(node))
    }

    fn source(&self, node: &str) -> Source<Kernel> {
        Source::Simulated(self.node(node), Endpoint::Simulated)
    }

    /// Adds a disk with new metadata to a node.
    pub fn add_disk(&self, node: &str, path: impl Into<PathBuf>, sectors: u64) {
        self.lock().add_disk(node, path.into(), sectors);
    }

    /// The application writes. On a Primary that has lost a peer this makes a new data generation.
    /// False when the write is not possible.
    pub fn write(&self, node: &str, minor: Minor, sectors: u64) -> bool {
        self.lock().write(node, minor, sectors)
    }

    /// Opens or closes a device: an open one cannot be demoted.
    pub fn set_open(&self, node: &str, minor: Minor, open: bool) {
        self.lock().set_open(node, minor, open);
    }

    /// The disk fails under its device: it becomes Diskless.
    pub fn fail_disk(&self, node: &str, minor: Minor) {
        self.lock().fail_disk(node, minor);
    }

    /// Cuts the link between two nodes.
    pub fn cut(&self, one: &str, other: &str) {
        self.lock().cut(one, other);
    }

    /// Repairs the link between two nodes; they connect again.
    pub fn heal(&self, one: &str, other: &str) {
        self.lock().heal(one, other);
    }

    /// From now on resyncs begin, but make progress only by [`FakeCluster::resync`].
    pub fn hold_resync(&self) {
        self.lock().held = true;
    }

    /// Every running resync makes this much progress, or ends.
    pub fn resync(&self, sectors: u64) {
        self.lock().resync(sectors);
    }

    /// Unloads the module of a node, with its whole configuration.
    pub fn unload_module(&self, node: &str) {
        self.lock().unload(node);
    }

    /// Loads it again; the family then has another id.
    pub fn load_module(&self, node: &str) {
        self.lock().load(node);
    }

    /// Refuses the next change on a node.
    pub fn refuse_next<'a>(
        &self,
        node: &str,
        ret_code: i32,
        texts: impl IntoIterator<Item = &'a str>,
    ) {
        let texts = texts.into_iter().map(Text::from).collect();
        self.lock().fault(node, Fault::Refuse(ret_code, texts));
    }

    /// Lets the next change on a node fail with this errno.
    pub fn fail_next(&self, node: &str, errno: i32) {
        self.lock().fault(node, Fault::Errno(errno));
    }

    /// Does not answer or make the next change on a node.
    pub fn ignore_next(&self, node: &str) {
        self.lock().fault(node, Fault::Silence);
    }

    /// Delays the next change on a node, and its answer, by this time.
    pub fn delay_next(&self, node: &str, delay: Duration) {
        self.lock().fault(node, Fault::Delay(delay));
    }

    /// Loses the next announcements of a node by an overflow.
    pub fn overrun(&self, node: &str, announcements: usize) {
        self.lock().lose(node, announcements, true);
    }

    /// Loses the next announcements of a node without a notice: only a gap in the sequence numbers
    /// shows it.
    pub fn lose(&self, node: &str, announcements: usize) {
        self.lock().lose(node, announcements, false);
    }

    /// Delivers the next announcements of a node in reverse order.
    pub fn reorder(&self, node: &str, announcements: usize) {
        self.lock().reorder(node, announcements);
    }

    /// From now on adds an unknown attribute to every nest in the node's messages.
    pub fn speak_strangely(&self, node: &str) {
        self.lock().speak_strangely(node);
    }

    /// Sets the state of a device directly, also to one that no DRBD has ([`DiskState::Other`]).
    pub fn decree(
        &self,
        node: &str,
        resource: &ResourceName,
        volume: VolumeNumber,
        disk: DiskState,
    ) {
        self.lock().decree(node, resource, volume, disk);
    }

    /// The configuration of a node, read without its kernel interface.
    #[must_use]
    pub fn state(&self, node: &str) -> State {
        self.lock().state(node)
    }
}

impl Connector for FakeNode {
    type Transport = FakeSocket;

    fn open(&self) -> io::Result<FakeSocket> {
        let shared = Arc::new(Shared::new()?);
        let port = self.cluster.lock().attach(self.node, &shared);
        FakeSocket::new(self.cluster.clone(), self.node, port, shared)
    }
}
