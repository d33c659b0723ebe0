//! The handle for programs that use tokio: [`AsyncDrbd`].

use crate::client::Drbd;
use crate::error::{ALL_RESOURCES, Error, ErrorKind, Result};
use crate::exchange::Promise;
use crate::family::Family;
use crate::model::{ResourceName, State};
use crate::op::Operation;
use crate::outcome::{self, Outcome};
use crate::socket::Deadline;
use crate::stream::Updates;
use crate::tasks::{self, CHANGES, PATIENCE, QUERIES};
use crate::watch::Watcher;
use bounded_workers::{Claim, Workers};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// The workers of one kernel.
#[derive(Debug)]
struct Pools {
    queries: Workers,
    changes: Workers<Change>,
}

/// What decides the order of changes.
#[derive(Debug)]
struct Change {
    /// `None` if it names only a minor, which may belong to any resource.
    resource: Option<ResourceName>,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Request,
    EndsHang,
    /// The calls of [`AsyncDrbd::change`].
    Steps,
}

impl Claim for Change {
    fn waits_for(&self, earlier: &Self, is_dropped: bool) -> bool {
        let resources = self.resource.as_ref().zip(earlier.resource.as_ref());
        let are_steps = self.kind == Kind::Steps && earlier.kind == Kind::Steps;
        resources.is_none_or(|(own, other)| own == other)
            && self.kind != Kind::EndsHang
            && (is_dropped || are_steps)
    }

    fn is_urgent(&self) -> bool {
        self.kind == Kind::EndsHang
    }
}

impl Pools {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            queries: Workers::new(QUERIES),
            changes: Workers::new(CHANGES),
        })
    }

    /// Runs a query that has no timeout of its own.
    async fn query<T: Send + 'static>(
        &self,
        op: &str,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let answer = self.queries.run((), Duration::MAX, |_| work()).await;
        answer.unwrap_or_else(|| Err(not_started(op, ALL_RESOURCES)))
    }
}

/// All handles share these, so that a new handle also waits for the dropped calls of an earlier one.
static KERNEL: LazyLock<Arc<Pools>> = LazyLock::new(Pools::new);

/// [`Drbd`] with futures. It needs a tokio runtime with I/O and time. Clones are cheap.
///
/// # Dropping a future
///
/// A query has no effect. A change that has sent nothing yet sends nothing. Otherwise the kernel carries it out, and
/// the next change of the same resource waits for that, on any handle. An operation that names only a minor counts for
/// every resource. So a call can be repeated at once: it ends as if the first had run either completely or not at all.
/// The operations that end a hang, such as
/// [`Operation::DetachFailingIo`], do not wait, and have workers of their own.
///
/// The process runs at most 2 queries and 64 changes at once, including dropped ones. The time that a call waits for
/// its turn is part of its timeout. A runtime that is dropped waits for the requests that are still in the kernel.
///
/// # Examples
/// ```no_run
/// use drbd_nl::{AsyncDrbd, ResourceName};
/// use std::time::Duration;
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let (drbd, r0) = (AsyncDrbd::open().await?, ResourceName::new("r0")?);
/// drbd.watch().await?.wait_sync(&r0, Duration::from_secs(3600)).await?;
/// drbd.primary(&r0, Duration::from_secs(30)).await?.done()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct AsyncDrbd {
    drbd: Drbd,
    pools: Arc<Pools>,
}

/// For example the handle of a simulated node.
impl From<Drbd> for AsyncDrbd {
    fn from(drbd: Drbd) -> Self {
        let pools = match drbd.is_fake() {
            true => Pools::new(),
            false => Arc::clone(&KERNEL),
        };
        Self { drbd, pools }
    }
}

impl AsyncDrbd {
    /// As [`Drbd::open`].
    ///
    /// # Errors
    /// As [`Drbd::open`].
    pub async fn open() -> Result<Self> {
        KERNEL.query("open", Drbd::open).await.map(Self::from)
    }

    /// The family that was found.
    #[must_use]
    pub fn family(&self) -> &Family {
        self.drbd.family()
    }

    /// As [`Drbd::snapshot`].
    ///
    /// # Errors
    /// As [`Drbd::snapshot`].
    pub async fn snapshot(&self, timeout: Duration) -> Result<State> {
        let read = within(&self.pools.queries, (), timeout, self.drbd.snapshot_task());
        tasks::snapshot_result(Ok(read.await), timeout)
    }

    /// As [`Drbd::watch`]. The waits are methods of [`Updates`].
    ///
    /// # Errors
    /// As [`Drbd::watch`].
    pub async fn watch(&self) -> Result<Updates> {
        let drbd = self.drbd.clone();
        (self.pools.query("watch", move || drbd.watch()).await?).into_stream()
    }

    /// As [`Drbd::run`].
    ///
    /// # Errors
    /// As [`Drbd::run`].
    pub async fn run(&self, operation: &Operation, timeout: Duration) -> Result<Outcome> {
        let promise = AbandonedIfDropped(Arc::default());
        let (resource, kind) = (resource_of(operation).cloned(), kind_of(operation));
        let own = (self.drbd.clone(), operation.clone(), Arc::clone(&promise.0));
        // The worker opens the socket, so that a call that waits for its turn has no descriptor.
        let task = move |deadline| Ok(own.0.change_task(&own.1, &own.2)?(deadline));
        let answer = within(
            &self.pools.changes,
            Change { resource, kind },
            timeout,
            task,
        )
        .await
        .transpose();
        tasks::change_result(answer, operation, &promise.0, timeout).map(|report| report.outcome)
    }

    /// As [`Drbd::ensure`].
    ///
    /// # Errors
    /// As [`Drbd::ensure`].
    pub async fn ensure(&self, operation: &Operation, timeout: Duration) -> Result<bool> {
        outcome::has_changed(operation, self.run(operation, timeout).await)
    }

    /// As [`Drbd::primary`].
    ///
    /// # Errors
    /// As [`Drbd::primary`].
    pub async fn primary(&self, resource: &ResourceName, timeout: Duration) -> Result<Outcome> {
        let resource = resource.clone();
        self.run(&Operation::Primary { resource }, timeout).await
    }

    /// As [`Drbd::secondary`].
    ///
    /// # Errors
    /// As [`Drbd::secondary`].
    pub async fn secondary(&self, resource: &ResourceName, timeout: Duration) -> Result<Outcome> {
        let resource = resource.clone();
        self.run(&Operation::Secondary { resource }, timeout).await
    }

    /// As [`Drbd::down`].
    ///
    /// # Errors
    /// As [`Drbd::down`].
    pub async fn down(&self, resource: &ResourceName, timeout: Duration) -> Result<Outcome> {
        let resource = resource.clone();
        self.run(&Operation::Down { resource }, timeout).await
    }

    /// Runs blocking calls as one change of `resource`, such as [`Drbd::discard_local_data`] or the steps of `drbd-conf`.
    /// `work` gets what is left of `timeout`. Once it has started, it runs to its end even if the future is dropped.
    /// Those of one resource run one after the other.
    ///
    /// # Errors
    /// [`ErrorKind::Timeout`] if it has not started within `timeout`.
    pub async fn change<T: Send + 'static>(
        &self,
        resource: &ResourceName,
        timeout: Duration,
        work: impl FnOnce(&Drbd, Duration) -> T + Send + 'static,
    ) -> Result<T> {
        let drbd = self.drbd.clone();
        let claim = Change {
            resource: Some(resource.clone()),
            kind: Kind::Steps,
        };
        let change = (self.pools.changes).run(claim, timeout, move |left| work(&drbd, left));
        (change.await).ok_or_else(|| not_started("change", resource))
    }
}

impl Updates {
    /// As [`Watcher::start`]: it also works before the module is loaded.
    ///
    /// # Errors
    /// As [`Watcher::start`].
    pub async fn start() -> Result<Self> {
        KERNEL.query("watch", Watcher::start).await?.into_stream()
    }
}

/// Runs a task on a worker; `None` if it takes longer than `timeout`.
async fn within<C: Claim, T: Send + 'static>(
    workers: &Workers<C>,
    claim: C,
    timeout: Duration,
    task: impl FnOnce(Deadline) -> T + Send + 'static,
) -> Option<T> {
    let deadline = Deadline::after(timeout);
    let answer = workers.run(claim, Duration::MAX, move |_| task(deadline));
    match deadline.later(PATIENCE).instant() {
        Some(limit) => tokio::time::timeout_at(limit.into(), answer).await.ok()?,
        None => answer.await,
    }
}

fn kind_of(operation: &Operation) -> Kind {
    match operation {
        Operation::DelConnectionUnilaterally { .. }
        | Operation::DemoteFailingIo { .. }
        | Operation::DetachFailingIo { .. }
        | Operation::DisconnectUnilaterally { .. }
        | Operation::ResumeIo { .. } => Kind::EndsHang,
        _ => Kind::Request,
    }
}

/// A rename has two resources, and so counts for all, like an operation on a minor.
fn resource_of(operation: &Operation) -> Option<&ResourceName> {
    use Operation as Op;
    match operation {
        Op::NewResource { resource, .. }
        | Op::ChangeResourceOptions { resource, .. }
        | Op::DelResource { resource }
        | Op::Primary { resource }
        | Op::InitializeFromHere { resource }
        | Op::DeclareDataCurrent { resource }
        | Op::PromoteUnfenced { resource }
        | Op::Secondary { resource }
        | Op::DemoteFailingIo { resource }
        | Op::Down { resource }
        | Op::NewMinor { resource, .. }
        | Op::ForgetPeer { resource, .. }
        | Op::NewPeer { resource, .. }
        | Op::NewPath { resource, .. }
        | Op::DelPath { resource, .. }
        | Op::ChangePeerDeviceOptions { resource, .. } => Some(resource),
        Op::Verify { peer_device, .. }
        | Op::InvalidatePeer { peer_device, .. }
        | Op::PauseSync { peer_device }
        | Op::ResumeSync { peer_device } => Some(&peer_device.resource),
        Op::Connect { connection, .. }
        | Op::ConnectDiscardingLocalData { connection, .. }
        | Op::ConnectTentatively { connection, .. }
        | Op::ChangeNetOptions { connection, .. }
        | Op::Disconnect { connection }
        | Op::DisconnectUnilaterally { connection }
        | Op::DelConnection { connection }
        | Op::DelConnectionUnilaterally { connection } => Some(&connection.resource),
        _ => None,
    }
}

fn not_started(op: &str, target: &str) -> Error {
    let text = "earlier requests still occupy the kernel; nothing was sent";
    Error::local(op, target, ErrorKind::Timeout, text)
}

struct AbandonedIfDropped(Arc<Promise>);

impl Drop for AbandonedIfDropped {
    fn drop(&mut self) {
        self.0.abandon();
    }
}
