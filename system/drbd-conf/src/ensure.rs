//! Carries the steps of a resource out. Each call can be repeated, and returns whether it has changed anything.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use drbd_md::{CreateOptions, Target};
use drbd_nl::{Dialect, Drbd, Operation};

use crate::adjust::Running;
use crate::error::{Error, ErrorKind, Result};
use crate::expand::Step;
use crate::model::MetaDisk;
use crate::view::NodeView;

/// With room for one peer only, DRBD 9 can leave a crashed Primary's last writes out of its activity log.
const LEAST_PEERS: usize = 2;

impl MetaDisk {
    /// Returns the metadata of `disk`, for the calls of `drbd-md`.
    pub fn target(&self, disk: &Path) -> Target {
        match self {
            MetaDisk::Internal => Target::internal(disk),
            MetaDisk::Flexible(path) => Target::flexible_external(path),
            MetaDisk::Indexed(path, slot) => Target::indexed(path, *slot),
        }
    }
}

/// Carries steps out in their order, up to the first error, and returns whether any has changed something.
///
/// [`NodeView::ensure_up`] and its like use this. Call it yourself to log or guard each step. `request` gets what is
/// left of `timeout`, like [`Drbd::ensure`].
///
/// # Errors
/// Those of the two functions.
pub fn execute<E>(
    steps: &[Step],
    timeout: Duration,
    mut request: impl FnMut(&Operation, Duration) -> Result<bool, E>,
    mut apply_activity_log: impl FnMut(&Target) -> Result<bool, E>,
) -> Result<bool, E> {
    let begun = Instant::now();
    steps.iter().try_fold(false, |has_changed, step| {
        let changes = match step {
            Step::Drbd(operation) => request(operation, timeout.saturating_sub(begun.elapsed()))?,
            Step::ApplyActivityLog {
                disk, meta_disk, ..
            } => apply_activity_log(&meta_disk.target(disk))?,
        };
        Ok(has_changed || changes)
    })
}

impl NodeView {
    /// Creates the metadata of each disk that has none (`drbdadm create-md`), and returns whether it has done so.
    ///
    /// A disk that holds anything that `drbd-md` recognises is refused. The disks of a `FakeCluster` have metadata, and
    /// this machine's are not touched.
    ///
    /// # Errors
    /// `Metadata`.
    #[doc(alias = "drbdadm create-md")]
    pub fn ensure_metadata(&self, drbd: &Drbd) -> Result<bool> {
        let options = match drbd.family().dialect {
            Dialect::V84 => CreateOptions::default(),
            Dialect::V9 => CreateOptions::v09(
                self.peers
                    .len()
                    .max(LEAST_PEERS)
                    .try_into()
                    .unwrap_or(u32::MAX),
            ),
        };
        let volumes = self.volumes.iter().filter(|_| !drbd.is_fake());
        let mut targets =
            volumes.filter_map(|it| Some(it.meta_disk.as_ref()?.target(it.disk.as_ref()?)));
        targets.try_fold(false, |has_changed, target| {
            let created = drbd_md::ensure_created(&target, &options);
            let created = created.map_err(|error| {
                self.refused_metadata("create-md", error)
                    .after_change_if(has_changed)
            })?;
            Ok(has_changed || created)
        })
    }

    /// Brings the resource up with these settings (`drbdadm up`), and returns whether anything has changed. It applies
    /// the activity logs with [`drbd_md::ensure_attachable`], and does not wait for the peers.
    ///
    /// It completes what is partly up, and takes nothing away from what runs.
    ///
    /// # Errors
    /// As [`NodeView::ensure_adjusted`]; `Disruptive` if the resource runs with another disk, size, address or peer.
    ///
    /// # Examples
    /// ```no_run
    /// use drbd_conf::{MetaDisk, ResourceFile};
    /// use std::time::Duration;
    ///
    /// let view = ResourceFile::new("r0")
    ///     .volume(0, 0, "/dev/sdb", MetaDisk::Internal)
    ///     .host("node1", "10.0.254.1:7788", Some(0))
    ///     .host("node2", "10.0.254.2:7788", Some(1))
    ///     .for_node("node1")?;
    /// let drbd = drbd_nl::Drbd::open()?;
    /// let changed = view.ensure_metadata(&drbd)? | view.ensure_up(&drbd, Duration::from_secs(60))?;
    /// println!("changed: {changed}");
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[doc(alias = "drbdadm up")]
    pub fn ensure_up(&self, drbd: &Drbd, timeout: Duration) -> Result<bool> {
        let (steps, left) = self.steps_from_kernel("up", drbd, timeout)?;
        let disrupts = |step: &&Step| matches!(step, Step::Drbd(it) if it.removes() || matches!(it, Operation::Resize { .. }));
        if let Some(step) = steps.iter().find(disrupts) {
            let text = format!(
                "resource {} runs in another way, and would need: {step}",
                self.resource
            );
            let remedy = Some("correct the configuration, or call `ensure_adjusted`".to_owned());
            return Err(Error::plain(
                ("up", &self.resource),
                ErrorKind::Disruptive,
                "disruptive",
                text,
                remedy,
            ));
        }
        self.carry_out("up", drbd, &steps, left)
    }

    /// Makes the kernel follow this view (`drbdadm adjust`), and returns whether anything has changed. That can detach a
    /// disk or end a connection; see [`NodeView::adjust`].
    ///
    /// # Errors
    /// As [`NodeView::up`]; `Drbd`, also at the timeout; `Metadata`. The steps before the error stay in effect.
    #[doc(alias = "drbdadm adjust")]
    pub fn ensure_adjusted(&self, drbd: &Drbd, timeout: Duration) -> Result<bool> {
        let (steps, left) = self.steps_from_kernel("adjust", drbd, timeout)?;
        self.carry_out("adjust", drbd, &steps, left)
    }

    /// Takes the resource down (`drbdadm down`), and returns whether it was up.
    ///
    /// # Errors
    /// `Drbd`, for example while a device is open.
    #[doc(alias = "drbdadm down")]
    pub fn ensure_down(&self, drbd: &Drbd, timeout: Duration) -> Result<bool> {
        self.carry_out("down", drbd, &self.down()?, timeout)
    }

    /// The steps of an adjustment, and what is left of `timeout`.
    fn steps_from_kernel(
        &self,
        call: &'static str,
        drbd: &Drbd,
        timeout: Duration,
    ) -> Result<(Vec<Step>, Duration)> {
        let begun = Instant::now();
        let state = drbd
            .snapshot(timeout)
            .map_err(|error| self.refused(call, error))?;
        let running = state.resource(&self.resource).map(Running::from);
        let steps = self.adjust(running.as_ref(), drbd.family().dialect)?;
        Ok((steps, timeout.saturating_sub(begun.elapsed())))
    }

    fn carry_out(
        &self,
        call: &'static str,
        drbd: &Drbd,
        steps: &[Step],
        timeout: Duration,
    ) -> Result<bool> {
        let request = |operation: &Operation, left| {
            drbd.ensure(operation, left)
                .map_err(|error| self.refused(call, error))
        };
        let apply_activity_log = |target: &Target| match drbd.is_fake() {
            true => Ok(false),
            false => drbd_md::ensure_attachable(target)
                .map_err(|error| self.refused_metadata(call, error)),
        };
        execute(steps, timeout, request, apply_activity_log)
            .map_err(|error| error.after_change_if(steps.len() > 1))
    }

    fn refused(&self, call: &'static str, error: drbd_nl::Error) -> Error {
        let has_effect = error.may_have_taken_effect();
        self.failed(call, ErrorKind::Drbd, "drbd", error.into())
            .after_change_if(has_effect)
    }

    fn refused_metadata(&self, call: &'static str, error: drbd_md::Error) -> Error {
        let has_effect = error.may_have_taken_effect();
        self.failed(call, ErrorKind::Metadata, "metadata", error.into())
            .after_change_if(has_effect)
    }

    fn failed(
        &self,
        call: &'static str,
        kind: ErrorKind,
        code: &'static str,
        cause: io::Error,
    ) -> Error {
        let text = format!("resource {}: {cause}", self.resource);
        Error::plain((call, &self.resource), kind, code, text, None).caused_by(cause)
    }
}

/// The same calls as futures, which run one after the other for each resource. One that has started runs to its end even if it is dropped. The next change of the
/// resource waits for that, so it can follow at once; see [`AsyncDrbd`](drbd_nl::AsyncDrbd).
#[cfg(feature = "tokio")]
#[allow(
    clippy::missing_errors_doc,
    reason = "they are those of the blocking forms"
)]
impl NodeView {
    /// As [`NodeView::ensure_metadata`]. `timeout` limits only the wait for earlier calls.
    pub async fn ensure_metadata_async(
        &self,
        drbd: &drbd_nl::AsyncDrbd,
        timeout: Duration,
    ) -> Result<bool> {
        self.in_turn("create-md", drbd, timeout, |view, drbd, _| {
            view.ensure_metadata(drbd)
        })
        .await
    }

    /// As [`NodeView::ensure_up`].
    pub async fn ensure_up_async(
        &self,
        drbd: &drbd_nl::AsyncDrbd,
        timeout: Duration,
    ) -> Result<bool> {
        self.in_turn("up", drbd, timeout, Self::ensure_up).await
    }

    /// As [`NodeView::ensure_adjusted`].
    pub async fn ensure_adjusted_async(
        &self,
        drbd: &drbd_nl::AsyncDrbd,
        timeout: Duration,
    ) -> Result<bool> {
        self.in_turn("adjust", drbd, timeout, Self::ensure_adjusted)
            .await
    }

    /// As [`NodeView::ensure_down`].
    pub async fn ensure_down_async(
        &self,
        drbd: &drbd_nl::AsyncDrbd,
        timeout: Duration,
    ) -> Result<bool> {
        self.in_turn("down", drbd, timeout, Self::ensure_down).await
    }

    async fn in_turn(
        &self,
        call: &'static str,
        drbd: &drbd_nl::AsyncDrbd,
        timeout: Duration,
        work: fn(&Self, &Drbd, Duration) -> Result<bool>,
    ) -> Result<bool> {
        let (view, name) = (self.clone(), self.name()?);
        let changed = drbd.change(&name, timeout, move |drbd, left| work(&view, drbd, left));
        changed.await.map_err(|error| self.refused(call, error))?
    }
}
