//! Default subvolume, scrub, balance.

use std::os::fd::AsFd;

use nix::errno::Errno;

use crate::descriptor::{id_in, target};
use crate::error::{Error, ErrorKind, Request, Result};
use crate::filesystem::devices;
use crate::search::{Key, search_tree};
use crate::types::{Bytes, SubvolId};
use crate::uapi;

/// The subvolume that is mounted without the options `subvol` and `subvolid`.
///
/// # Errors
///
/// [`ErrorKind::Permission`], [`ErrorKind::NotBtrfs`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn default_subvolume(fs: impl AsFd) -> Result<SubvolId> {
    let fs = fs.as_fd();
    // `BTRFS_ROOT_TREE_DIR_OBJECTID` and `BTRFS_DIR_ITEM_KEY`; the name is
    // always "default".
    let key = |offset| Key {
        objectid: 6,
        kind: 84,
        offset,
    };
    let mut found = None;
    let request = Request::DefaultSubvolume;
    let tree = uapi::ROOT_TREE_OBJECTID;
    search_tree(request, fs, tree, key(0), key(u64::MAX), &mut |item| {
        let id = item.data.get(..8)?.try_into().ok()?;
        if item.data.get(30..) == Some(b"default") {
            found = Some(u64::from_le_bytes(id));
        }
        Some(())
    })?;
    // None was ever set.
    Ok(found.map_or(SubvolId::TOP_LEVEL, SubvolId::from_kernel))
}

/// Changes the subvolume that is mounted without the options `subvol` and
/// `subvolid`. Commits a transaction.
///
/// # Errors
///
/// [`ErrorKind::NotFound`], [`ErrorKind::Permission`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_DEFAULT_SUBVOL")]
pub fn set_default_subvolume(fs: impl AsFd, id: SubvolId) -> Result<()> {
    let fs = fs.as_fd();
    let answer = uapi::default_subvol(fs, id.get());
    Request::DefaultSubvolume.change(fs, || id_in(id, fs), answer)
}

/// Counters of a scrub of one device (`struct btrfs_scrub_progress`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ScrubCounters {
    /// Content read.
    pub data: Bytes,
    /// Metadata read.
    pub metadata: Bytes,
    /// Blocks that could not be read.
    pub read_errors: u64,
    /// Blocks with a wrong checksum.
    pub csum_errors: u64,
    /// Metadata with a wrong header.
    pub verify_errors: u64,
    /// Super blocks that are wrong.
    pub super_errors: u64,
    /// Errors without a good copy.
    pub uncorrectable_errors: u64,
    /// Errors that were repaired from another copy.
    pub corrected_errors: u64,
    /// The current position on the device.
    pub position: Bytes,
}

impl ScrubCounters {
    fn new(progress: &uapi::ScrubProgress) -> Self {
        Self {
            data: Bytes(progress.data_bytes_scrubbed),
            metadata: Bytes(progress.tree_bytes_scrubbed),
            read_errors: progress.read_errors,
            csum_errors: progress.csum_errors,
            verify_errors: progress.verify_errors,
            super_errors: progress.super_errors,
            uncorrectable_errors: progress.uncorrectable_errors,
            corrected_errors: progress.corrected_errors,
            position: Bytes(progress.last_physical),
        }
    }

    /// True if there were any errors, repaired or not.
    #[must_use]
    pub fn any(&self) -> bool {
        let Self {
            read_errors,
            csum_errors,
            verify_errors,
            super_errors,
            ..
        } = *self;
        read_errors | csum_errors | verify_errors | super_errors != 0
    }
}

/// Reads all data on the device `devid`, checks the checksums, and repairs
/// errors from a good copy unless `read_only` is set. Blocks until it is done,
/// so use a thread. To scrub all devices at once, call it for each in a thread
/// of its own.
///
/// # Errors
///
/// [`ErrorKind::Cancelled`] after [`scrub_cancel`]; [`ErrorKind::Busy`] while a
/// scrub runs on this device; [`ErrorKind::NotFound`] if there is no such
/// device.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_SCRUB")]
pub fn scrub(fs: impl AsFd, devid: u64, read_only: bool) -> Result<ScrubCounters> {
    scrub_from(fs, devid, Bytes(0), read_only)
}

/// Resumes a [`scrub`] at an earlier [`ScrubCounters::position`]. The kernel repeats the block group
/// that contains it.
///
/// # Errors
///
/// As [`scrub`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn scrub_from(
    fs: impl AsFd,
    devid: u64,
    position: Bytes,
    read_only: bool,
) -> Result<ScrubCounters> {
    scrub_range(fs, devid, position..Bytes(u64::MAX), read_only)
}

/// A [`scrub`] of the block groups that overlap a range of the device.
///
/// # Errors
///
/// As [`scrub`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn scrub_range(
    fs: impl AsFd,
    devid: u64,
    range: std::ops::Range<Bytes>,
    read_only: bool,
) -> Result<ScrubCounters> {
    let fs = fs.as_fd();
    let flags = if read_only { uapi::SCRUB_READONLY } else { 0 };
    let (progress, result) = uapi::scrub(fs, devid, range.start.0..range.end.0, flags);
    let shown = || format!("device {devid} of {}", target(fs));
    Request::Scrub.change(fs, shown, result)?;
    Ok(ScrubCounters::new(&progress))
}

/// The progress of the scrub on the device `devid`; `None` if none runs.
///
/// # Errors
///
/// [`ErrorKind::Permission`], [`ErrorKind::NotBtrfs`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_SCRUB_PROGRESS")]
pub fn scrub_status(fs: impl AsFd, devid: u64) -> Result<Option<ScrubCounters>> {
    let fs = fs.as_fd();
    match uapi::scrub_progress(fs, devid) {
        Err(Errno::ENOTCONN) => Ok(None),
        answer => Ok(Some(ScrubCounters::new(&Request::Scrub.query(fs, answer)?))),
    }
}

/// Stops the scrubs on all devices and waits until they have stopped.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if none runs.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_SCRUB_CANCEL")]
pub fn scrub_cancel(fs: impl AsFd) -> Result<()> {
    let fs = fs.as_fd();
    Request::Scrub.change(fs, || target(fs), uapi::scrub_cancel(fs))
}

/// Which block groups to move: those that are used to at most this percentage.
/// The default moves none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct BalanceFilter {
    data: Option<(u8, u64)>,
    metadata: Option<(u8, u64)>,
}

impl BalanceFilter {
    /// Moves none.
    pub fn new() -> Self {
        Self::default()
    }

    /// Data block groups that are used to at most `percent`, and no more than
    /// `limit` of them (0: all). If there is little space, start with 0
    /// percent.
    pub fn data(mut self, percent: u8, limit: u64) -> Self {
        self.data = Some((percent, limit));
        self
    }

    /// The same for metadata, which is rarely useful.
    pub fn metadata(mut self, percent: u8, limit: u64) -> Self {
        self.metadata = Some((percent, limit));
        self
    }
}

/// A balance that is running, paused or done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct BalanceStatus {
    /// It is running; false if paused or done.
    pub running: bool,
    /// A request to pause it is pending.
    pub pausing: bool,
    /// A request to cancel it is pending.
    pub cancelling: bool,
    /// The estimated number of block groups to move.
    pub expected: u64,
    /// Block groups looked at.
    pub considered: u64,
    /// Block groups moved.
    pub completed: u64,
}

impl BalanceStatus {
    fn new(request: &uapi::BalanceRequest) -> Self {
        let [expected, considered, completed] = request.stat;
        Self {
            running: request.state & uapi::BALANCE_STATE_RUNNING != 0,
            pausing: request.state & uapi::BALANCE_STATE_PAUSE_REQ != 0,
            cancelling: request.state & uapi::BALANCE_STATE_CANCEL_REQ != 0,
            expected,
            considered,
            completed,
        }
    }
}

/// Moves block groups, so that those with little data are freed. Blocks until
/// it is done, so use a thread.
///
/// # Errors
///
/// [`ErrorKind::Cancelled`] after [`balance_pause`] or [`balance_cancel`];
/// [`ErrorKind::Busy`] while another exclusive operation runs;
/// [`ErrorKind::NoSpace`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_BALANCE_V2")]
pub fn balance(fs: impl AsFd, filter: &BalanceFilter) -> Result<BalanceStatus> {
    let mut request = uapi::BalanceRequest::default();
    let arguments = |(percent, limit): (u8, u64)| {
        let mut arguments = uapi::BalanceArgs::default();
        arguments.flags = uapi::BALANCE_ARGS_USAGE_RANGE;
        arguments.usage_max = percent.min(100).into();
        if limit > 0 {
            arguments.flags |= uapi::BALANCE_ARGS_LIMIT;
            arguments.limit = limit;
        }
        arguments
    };
    if let Some(data) = filter.data {
        request.flags |= uapi::BALANCE_DATA;
        request.data = arguments(data);
    }
    if let Some(metadata) = filter.metadata {
        request.flags |= uapi::BALANCE_METADATA;
        request.meta = arguments(metadata);
    }
    if request.flags == 0 {
        return Ok(BalanceStatus::new(&request));
    }
    run_balance(fs, request)
}

/// Resumes a balance that was paused by [`balance_pause`] or by mounting with
/// `skip_balance`. Blocks until it is done.
///
/// # Errors
///
/// As [`balance`]; [`ErrorKind::NotFound`] if none is paused.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn balance_resume(fs: impl AsFd) -> Result<BalanceStatus> {
    let mut request = uapi::BalanceRequest::default();
    request.flags = uapi::BALANCE_RESUME;
    run_balance(fs, request)
}

fn run_balance(fs: impl AsFd, mut request: uapi::BalanceRequest) -> Result<BalanceStatus> {
    let fs = fs.as_fd();
    Request::Balance.change(fs, || target(fs), uapi::balance(fs, &mut request))?;
    Ok(BalanceStatus::new(&request))
}

/// The balance that is running or paused; `None` if there is none.
///
/// # Errors
///
/// [`ErrorKind::Permission`], [`ErrorKind::NotBtrfs`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_BALANCE_PROGRESS")]
pub fn balance_status(fs: impl AsFd) -> Result<Option<BalanceStatus>> {
    let fs = fs.as_fd();
    match uapi::balance_progress(fs) {
        Err(Errno::ENOTCONN) => Ok(None),
        answer => {
            let request = Request::Balance.query(fs, answer)?;
            Ok(Some(BalanceStatus::new(&request)))
        }
    }
}

/// Pauses the running balance after the current block group.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if none runs.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn balance_pause(fs: impl AsFd) -> Result<()> {
    control_balance(fs, uapi::BALANCE_CTL_PAUSE)
}

/// Cancels the balance that is running or paused.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if there is none.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_BALANCE_CTL")]
pub fn balance_cancel(fs: impl AsFd) -> Result<()> {
    control_balance(fs, uapi::BALANCE_CTL_CANCEL)
}

fn control_balance(fs: impl AsFd, command: u32) -> Result<()> {
    let fs = fs.as_fd();
    Request::Balance.change(fs, || target(fs), uapi::balance_ctl(fs, command))
}

/// Scrubs all devices, each in a thread of its own, and adds up the results.
///
/// # Errors
///
/// As [`scrub`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::Subvolume;
///
/// let store = Subvolume::open("/srv/store1")?;
/// let read_only = true;
/// for (device, counters) in btrfs_ops::scrub_all(&store, read_only)? {
///     println!("device {device} has {} checksum errors", counters.csum_errors);
/// }
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
#[doc(alias = "btrfs scrub start")]
pub fn scrub_all(fs: impl AsFd, read_only: bool) -> Result<Vec<(u64, ScrubCounters)>> {
    let fs = fs.as_fd();
    let devices = devices(fs)?;
    std::thread::scope(|scope| {
        let threads: Vec<_> = devices
            .iter()
            .map(|device| {
                (
                    device.id,
                    scope.spawn(move || scrub(fs, device.id, read_only)),
                )
            })
            .collect();
        let lost = || Error::message(ErrorKind::Other, "scrub", target(fs), "a thread panicked");
        threads
            .into_iter()
            .map(|(id, thread)| Ok((id, thread.join().unwrap_or_else(|_| Err(lost()))?)))
            .collect::<Result<_>>()
            // The other devices may have been repaired.
            .map_err(|error| error.after_change_if(devices.len() > 1 && !read_only))
    })
}
