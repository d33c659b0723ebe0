//! Calls that make it so: each can be repeated, and returns whether it has changed anything.

use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd};

use crate::delete::{DeleteOptions, Deleted, delete};
use crate::error::{ErrorKind, Request, Result};
use crate::info::Access;
use crate::quota::{enable_quotas, limit_qgroup, qgroups};
use crate::subvolume::{Subvolume, open_new};
use crate::types::{Bytes, QgroupId};

/// Whether a call has made a subvolume. One that was there must `fit`.
fn is_new(
    made: Result<Subvolume>,
    (parent, name): (BorrowedFd<'_>, &OsStr),
    fits: impl FnOnce(Subvolume) -> Result<bool>,
) -> Result<bool> {
    match made {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let existing = open_new(Request::Create, parent, name).and_then(fits);
            existing
                .is_ok_and(|fits| fits)
                .then_some(false)
                .ok_or(error)
        }
        Err(error) => Err(error),
    }
}

/// Creates a subvolume unless it exists, and returns whether it has done so.
///
/// # Errors
///
/// As [`Subvolume::create`]; [`ErrorKind::AlreadyExists`] only if something else has the name.
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::{Bytes, Subvolume};
///
/// let store = Subvolume::open("/srv/store1")?;
/// let changed = btrfs_ops::ensure_subvolume(&store, "volume")?
///     | btrfs_ops::ensure_limit(&Subvolume::open("/srv/store1/volume")?, Some(Bytes(10 << 30)))?;
/// println!("changed: {changed}");
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
pub fn ensure_subvolume(parent: impl AsFd, name: impl AsRef<OsStr>) -> Result<bool> {
    let (parent, name) = (parent.as_fd(), name.as_ref());
    is_new(Subvolume::create(parent, name), (parent, name), |_| {
        Ok(true)
    })
}

/// Takes a snapshot unless `source` has one under this name, and returns whether it has done so.
///
/// # Errors
///
/// As [`Subvolume::snapshot`]; [`ErrorKind::AlreadyExists`] only if something else has the name, or the snapshot has
/// another access.
pub fn ensure_snapshot(
    source: &Subvolume,
    parent: impl AsFd,
    name: impl AsRef<OsStr>,
    access: Access,
) -> Result<bool> {
    let (parent, name) = (parent.as_fd(), name.as_ref());
    is_new(
        source.snapshot(parent, name, access),
        (parent, name),
        |existing| {
            let info = existing.info()?;
            Ok(info.access == access
                && info.parent_uuid.is_some()
                && info.parent_uuid == source.info()?.uuid)
        },
    )
}

/// Deletes a subvolume if it exists, and returns whether it has done so.
///
/// # Errors
///
/// As [`delete`].
pub fn ensure_deleted(
    parent: impl AsFd,
    name: impl AsRef<OsStr>,
    options: &DeleteOptions,
) -> Result<bool> {
    let options = options.clone().absent_is_success();
    Ok(delete(parent, name, &options)? != Deleted::WasAbsent)
}

/// Limits the data that a subvolume refers to, or lifts that limit, and returns whether anything has changed.
///
/// A limit turns [quotas](enable_quotas) on for the whole file system. It holds once their first rescan has ended; see
/// [`wait_quota_rescan`](crate::wait_quota_rescan). It does not cover nested subvolumes. A limit of the exclusive data stays.
///
/// # Errors
///
/// As [`enable_quotas`] and [`limit_qgroup`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn ensure_limit(subvolume: &Subvolume, limit: Option<Bytes>) -> Result<bool> {
    // The kernel takes the largest number for no limit.
    let limit = limit.filter(|it| it.0 != u64::MAX);
    let id = QgroupId::from(subvolume.id()?);
    let groups = qgroups(subvolume)?;
    let group = groups.iter().flatten().find(|group| group.id == id);
    if group.and_then(|group| group.max_referenced) == limit {
        return Ok(false);
    }
    if groups.is_none() {
        enable_quotas(subvolume, false)?;
    }
    let limited = limit_qgroup(
        subvolume,
        id,
        limit,
        group.and_then(|group| group.max_exclusive),
    );
    limited
        .map(|()| true)
        .map_err(|error| error.after_change_if(groups.is_none()))
}
