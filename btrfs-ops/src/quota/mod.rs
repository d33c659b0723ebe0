//! Quotas: groups, their usage and their limits.

mod settings;
mod unlimited;

use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

use crate::deadline::within_on;
use crate::descriptor::target;
use crate::error::{Error, ErrorKind, Request, Result};
use crate::filesystem::sync;
use crate::roots::is_live_or_pending;
use crate::search::{Item, Key, search_tree};
use crate::types::{Bytes, QgroupId, SubvolId};
use crate::uapi;

pub use settings::{Quota, Quotas};
pub(crate) use unlimited::Unlimited;

/// Whether the usage of the qgroups is right. It is the same for all groups of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Accounting {
    /// It is right.
    #[default]
    Current,
    /// A rescan is counting, so it may be too low.
    Rescanning,
    /// It is wrong, and since Linux 6.1 the kernel may have stopped counting, so that no limit holds.
    /// [`wait_quota_rescan`] repairs that.
    Inconsistent,
}

/// Usage and limits of a qgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Qgroup {
    /// Its id.
    pub id: QgroupId,
    /// All that it refers to.
    pub referenced: Bytes,
    /// Data that only this group refers to: deleting it would free that much.
    pub exclusive: Bytes,
    /// Limit of the referenced data.
    pub max_referenced: Option<Bytes>,
    /// Limit of the exclusive data.
    pub max_exclusive: Option<Bytes>,
    /// Whether `referenced` and `exclusive` are right.
    #[cfg_attr(feature = "serde", serde(default))]
    pub accounting: Accounting,
}

impl Qgroup {
    /// An empty group without limits, which a test can fill in.
    #[must_use]
    pub fn new(id: QgroupId) -> Self {
        Self {
            id,
            referenced: Bytes(0),
            exclusive: Bytes(0),
            max_referenced: None,
            max_exclusive: None,
            accounting: Accounting::Current,
        }
    }
}

/// Turns quotas on: usage is counted for every subvolume, after a rescan that
/// begins now. With many snapshots, full quotas make deletion slow; `simple`
/// quotas (Linux 6.7) only count what each subvolume has written.
///
/// # Errors
///
/// [`ErrorKind::Permission`], [`ErrorKind::Unsupported`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_QUOTA_CTL")]
pub fn enable_quotas(fs: impl AsFd, simple: bool) -> Result<()> {
    let command = if simple {
        uapi::QUOTA_CTL_ENABLE_SIMPLE
    } else {
        uapi::QUOTA_CTL_ENABLE
    };
    let done = quota(&fs, |fs| uapi::quota_ctl(fs, command));
    match done {
        Err(error) if simple && error.raw_os_error() == Some(libc::EINVAL) => {
            let text = "this kernel does not have simple quotas";
            let op = Request::Quota.op();
            Err(Error::message(
                ErrorKind::Unsupported,
                op,
                target(fs.as_fd()),
                text,
            ))
        }
        other => other,
    }
}

/// Turns quotas off and removes all groups.
///
/// # Errors
///
/// [`ErrorKind::Permission`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn disable_quotas(fs: impl AsFd) -> Result<()> {
    quota(fs, |fs| uapi::quota_ctl(fs, uapi::QUOTA_CTL_DISABLE))
}

/// Begins to count the usage again. Returns at once; see [`wait_quota_rescan`].
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if quotas are off; [`ErrorKind::Busy`] while a rescan
/// runs.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_QUOTA_RESCAN")]
pub fn rescan_quotas(fs: impl AsFd) -> Result<()> {
    quota(fs, |fs| match uapi::quota_rescan(fs) {
        Err(Errno::EINPROGRESS) => Err(Errno::EBUSY),
        Err(Errno::EINVAL) => Err(Errno::ENOTCONN),
        other => other,
    })
}

/// Whether a rescan of the usage is active.
///
/// # Errors
///
/// [`ErrorKind::Permission`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn quota_rescan_runs(fs: impl AsFd) -> Result<bool> {
    let fs = fs.as_fd();
    Request::Quota.query(fs, uapi::quota_rescan_running(fs))
}

/// Waits until the usage of all groups is right and [`qgroups`] shows it. If the usage is inconsistent and no rescan
/// runs, it begins one.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if quotas are off; [`ErrorKind::TimedOut`], after which the rescan continues.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "btrfs quota rescan -w")]
pub fn wait_quota_rescan(fs: impl AsFd, timeout: Duration) -> Result<()> {
    let (fs, op, begun) = (fs.as_fd(), Request::Quota.op(), Instant::now());
    within_on(fs, timeout, op, target(fs), move |fs| {
        let failed = |kind, text| Err(Error::message(kind, op, target(fs), text));
        let mut pause = Duration::from_millis(1);
        loop {
            if !quota_rescan_runs(fs)? {
                // The status and the figures in the tree are those of the last commit.
                sync(fs)?;
                match accounting(fs)? {
                    None => return failed(ErrorKind::NotFound, "quotas are off"),
                    Some(Accounting::Current) => return Ok(()),
                    Some(_) => begin_rescan(fs)?,
                }
            }
            let left = timeout.saturating_sub(begun.elapsed());
            if left.is_zero() {
                let text = "the rescan has not ended before the deadline";
                return failed(ErrorKind::TimedOut, text);
            }
            std::thread::sleep(pause.min(left));
            pause = (pause * 2).min(Duration::from_millis(200));
        }
    })
}

/// Begins a rescan unless one runs.
fn begin_rescan(fs: BorrowedFd<'_>) -> Result<()> {
    match rescan_quotas(fs) {
        Err(error) if error.kind() == ErrorKind::Busy => Ok(()),
        begun => begun,
    }
}

/// Makes the kernel count again if a change that is committed has stopped it.
pub(crate) fn resume_accounting(fs: BorrowedFd<'_>) -> Result<()> {
    /// The change has also cancelled a running rescan, which notices that after its current tree block.
    const CANCELLATION: Duration = Duration::from_millis(500);
    let begun = Instant::now();
    while begun.elapsed() < CANCELLATION && quota_rescan_runs(fs).unwrap_or(false) {
        std::thread::sleep(Duration::from_millis(2));
    }
    match accounting(fs) {
        Ok(Some(Accounting::Inconsistent)) => begin_rescan(fs),
        Err(error) if error.kind() != ErrorKind::Permission => Err(error),
        _ => Ok(()),
    }
}

/// The state of the accounting at the last commit; `None` if quotas are off.
fn accounting(fs: BorrowedFd<'_>) -> Result<Option<Accounting>> {
    let key = Key {
        objectid: 0,
        kind: uapi::QGROUP_STATUS_KEY,
        offset: 0,
    };
    let mut flags = None;
    // The words are version, generation, flags and the position of the rescan.
    search_quotas(fs, key, key, &mut |item| {
        flags = Some(word(item.data, 2)?);
        Some(())
    })?;
    let Some(flags) = flags else { return Ok(None) };
    let stale = uapi::QGROUP_STATUS_RESCAN | uapi::QGROUP_STATUS_INCONSISTENT;
    Ok(Some(match quota_rescan_runs(fs)? {
        true => Accounting::Rescanning,
        false if flags & stale != 0 => Accounting::Inconsistent,
        false => Accounting::Current,
    }))
}

/// Searches the quota tree, which exists only while quotas are on.
fn search_quotas(
    fs: BorrowedFd<'_>,
    first: Key,
    last: Key,
    each: &mut dyn FnMut(Item<'_>) -> Option<()>,
) -> Result<()> {
    let tree = uapi::QUOTA_TREE_OBJECTID;
    match search_tree(Request::Quota, fs, tree, first, last, each) {
        Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(()),
        searched => searched,
    }
}

fn word(data: &[u8], index: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*data.get(index * 8..)?.first_chunk()?))
}

/// Whether a subvolume is a member of a group, as far as the caller may see.
pub(crate) fn is_in_group(fs: BorrowedFd<'_>, id: SubvolId) -> bool {
    let id = QgroupId::from(id).raw();
    relations(fs, id, id).is_ok_and(|groups| !groups.is_empty())
}

/// Removes the groups of the subvolumes up to `newest` that are deleted and cleaned, which Linux before 6.11 keeps for
/// ever. `commits` first brings the figures up to date. Errors are ignored, because a later call tries again.
pub(crate) fn forget_stale_groups(fs: BorrowedFd<'_>, newest: SubvolId, commits: bool) {
    if commits && matches!(accounting(fs), Ok(Some(_))) {
        let _ = sync(fs);
    }
    for group in qgroups(fs).ok().flatten().unwrap_or_default() {
        // Removing a group that still has a usage would stop the accounting.
        if group.id <= newest.into()
            && group.referenced == Bytes(0)
            && SubvolId::new(group.id.number)
                .is_ok_and(|id| matches!(is_live_or_pending(fs, id), Ok(None)))
        {
            let _ = uapi::qgroup_create(fs, group.id.raw(), false);
        }
    }
}

/// Creates a group; groups of level 0 are created with their subvolumes.
///
/// # Errors
///
/// [`ErrorKind::AlreadyExists`]; [`ErrorKind::NotFound`] if quotas are off.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_QGROUP_CREATE")]
pub fn create_qgroup(fs: impl AsFd, id: QgroupId) -> Result<()> {
    quota(fs, |fs| uapi::qgroup_create(fs, id.raw(), true))
}

/// Removes a group.
///
/// # Errors
///
/// [`ErrorKind::NotFound`]; [`ErrorKind::Busy`] while it has members.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn remove_qgroup(fs: impl AsFd, id: QgroupId) -> Result<()> {
    quota(fs, |fs| uapi::qgroup_create(fs, id.raw(), false))
}

/// Adds `member` to `group`, which has a higher level, or removes it. If true,
/// the usage is wrong until a rescan.
///
/// # Errors
///
/// [`ErrorKind::NotFound`], [`ErrorKind::AlreadyExists`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_QGROUP_ASSIGN")]
pub fn assign_qgroup(
    fs: impl AsFd,
    member: QgroupId,
    group: QgroupId,
    assign: bool,
) -> Result<bool> {
    quota(fs, |fs| {
        uapi::qgroup_assign(fs, member.raw(), group.raw(), assign)
    })
}

/// Sets or removes the limits of a group. Writes beyond them fail with
/// `EDQUOT`.
///
/// # Errors
///
/// [`ErrorKind::NotFound`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_QGROUP_LIMIT")]
pub fn limit_qgroup(
    fs: impl AsFd,
    id: QgroupId,
    max_referenced: Option<Bytes>,
    max_exclusive: Option<Bytes>,
) -> Result<()> {
    let value = |limit: Option<Bytes>| limit.map_or(u64::MAX, |limit| limit.0);
    quota(fs, |fs| {
        uapi::qgroup_limit(fs, id.raw(), value(max_referenced), value(max_exclusive))
    })
}

/// Makes a request about quotas.
///
/// Newer kernels charge it to the subvolume of the descriptor, and refuse it if that has used up
/// its quota. It is then repeated through the directories above, within the same mount.
fn quota<T>(fs: impl AsFd, request: impl Fn(BorrowedFd<'_>) -> Result<T, Errno>) -> Result<T> {
    // The limit also ends the search at the process's root, which is its own parent.
    const MOST_PARENTS: usize = 64;
    let how = OpenHow::new()
        .flags(OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_XDEV);
    let parent = |dir: BorrowedFd<'_>| openat2(dir, "..", how).ok();
    let fs = fs.as_fd();
    let mut result = request(fs);
    if matches!(result, Err(Errno::EDQUOT)) {
        let parents = std::iter::successors(parent(fs), |dir| parent(dir.as_fd()));
        let mut results = parents.take(MOST_PARENTS).map(|dir| request(dir.as_fd()));
        result = results
            .find(|result| !matches!(result, Err(Errno::EDQUOT)))
            .unwrap_or(result);
    }
    Request::Quota.change(fs, || target(fs), result)
}

/// Lists all groups with usage as of the last commit; `None` if quotas are off. Check [`Qgroup::accounting`] before
/// you rely on the usage.
///
/// # Errors
///
/// [`ErrorKind::Permission`], [`ErrorKind::NotBtrfs`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn qgroups(fs: impl AsFd) -> Result<Option<Vec<Qgroup>>> {
    let fs = fs.as_fd();
    let Some(accounting) = accounting(fs)? else {
        return Ok(None);
    };
    let mut groups = std::collections::BTreeMap::new();
    let first = Key {
        objectid: 0,
        kind: uapi::QGROUP_INFO_KEY,
        offset: 0,
    };
    let last = Key {
        objectid: 0,
        kind: uapi::QGROUP_LIMIT_KEY,
        offset: u64::MAX,
    };
    search_quotas(fs, first, last, &mut |item| {
        let id = QgroupId::from_raw(item.key.offset);
        let group = groups.entry(id).or_insert(Qgroup {
            id,
            referenced: Bytes(0),
            exclusive: Bytes(0),
            max_referenced: None,
            max_exclusive: None,
            accounting,
        });
        match item.key.kind {
            // generation, rfer, rfer_cmpr, excl, excl_cmpr
            uapi::QGROUP_INFO_KEY => {
                group.referenced = Bytes(word(item.data, 1)?);
                group.exclusive = Bytes(word(item.data, 3)?);
            }
            // flags, max_rfer, max_excl, rsv_rfer, rsv_excl
            uapi::QGROUP_LIMIT_KEY => {
                let flags = word(item.data, 0)?;
                let limit = |flag, at| {
                    let value = word(item.data, at).filter(|value| *value != u64::MAX);
                    value.filter(|_| flags & flag != 0).map(Bytes)
                };
                group.max_referenced = limit(uapi::QGROUP_LIMIT_MAX_RFER, 1);
                group.max_exclusive = limit(uapi::QGROUP_LIMIT_MAX_EXCL, 2);
            }
            _ => {}
        }
        Some(())
    })?;
    Ok(Some(groups.into_values().collect()))
}

/// Each qgroup that is a member of another one, with that group; none if quotas are off.
///
/// # Errors
///
/// [`ErrorKind::Permission`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn qgroup_members(fs: impl AsFd) -> Result<Vec<(QgroupId, QgroupId)>> {
    relations(fs.as_fd(), 0, u64::MAX)
}

/// The memberships of the groups with raw ids from `first` to `last`.
fn relations(fs: BorrowedFd<'_>, first: u64, last: u64) -> Result<Vec<(QgroupId, QgroupId)>> {
    let key = |objectid, offset| Key {
        objectid,
        kind: uapi::QGROUP_RELATION_KEY,
        offset,
    };
    let mut pairs = Vec::new();
    search_quotas(fs, key(first, 0), key(last, u64::MAX), &mut |item| {
        let [member, group] = [item.key.objectid, item.key.offset].map(QgroupId::from_raw);
        // The tree has each relation in both directions.
        if item.key.kind == uapi::QGROUP_RELATION_KEY && member.level < group.level {
            pairs.push((member, group));
        }
        Some(())
    })?;
    Ok(pairs)
}
