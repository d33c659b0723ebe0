//! Remembers where each container comes from, because finding that out can wait for a suspended store.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bounded_read::Limit;
use node_ops::mounts;
use node_ops::process::{self, Process};

use super::mounted;

/// By the ID of a process that has entered a container. Its handle shows when the ID is free for another process.
type Origins = BTreeMap<u32, (Process, Vec<PathBuf>)>;

static ORIGINS: Mutex<Origins> = Mutex::new(BTreeMap::new());

fn origins() -> MutexGuard<'static, Origins> {
    ORIGINS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_alive(process: &Process) -> bool {
    process
        .wait(Duration::ZERO)
        .is_ok_and(|has_ended| !has_ended)
}

/// What [`look_up`] has found for the process.
pub(super) fn known(pid: u32) -> Option<Vec<PathBuf>> {
    let origins = origins();
    let (process, paths) = origins.get(&pid)?;
    is_alive(process).then(|| paths.clone())
}

/// The lxcpath of the process's monitor, and the upper directory of its root if that is an overlay. They identify a
/// container that is still starting, that has its root elsewhere, or whose store was unmounted lazily.
pub(super) fn look_up(pid: u32) -> Vec<PathBuf> {
    if let Some(paths) = known(pid) {
        return paths;
    }
    let handle = Process::open(pid);
    let lxcpath = process::parent(pid).and_then(|monitor| {
        let title = bounded_read::read(format!("/proc/{monitor}/cmdline"), Limit::KERNEL).ok()?;
        Some(PathBuf::from(OsStr::from_bytes(lxcpath_in_title(&title)?)))
    });
    let paths = Vec::from_iter(lxcpath.into_iter().chain(upper_directory(pid)));
    // A container that is still starting may have neither yet.
    if let Some(handle) = handle.ok().filter(|_| !paths.is_empty()) {
        let mut origins = origins();
        origins.retain(|_, (process, _)| is_alive(process));
        origins.insert(pid, (handle, paths.clone()));
    }
    paths
}

fn upper_directory(pid: u32) -> Option<PathBuf> {
    let root = Path::new("/");
    let mut without_options = mounted::table_of(pid).ok()?.into_iter();
    without_options.find(|mount| mount.point == root && mount.fs_type == "overlay")?;
    let table = mounts::table_of(pid).ok()?;
    let mut roots = table.iter().filter(|mount| mount.mount_point == root);
    roots.find_map(|mount| {
        let mut options = mount.super_options.as_bytes().split(|&b| b == b',');
        let upper = options.find_map(|option| option.strip_prefix(b"upperdir="))?;
        Some(OsStr::from_bytes(upper).into())
    })
}

/// The lxcpath in the title `[lxc monitor] LXCPATH NAME`.
pub(super) fn lxcpath_in_title(cmdline: &[u8]) -> Option<&[u8]> {
    let title = cmdline.split(|&b| b == 0).next()?;
    let rest = title.strip_prefix(b"[lxc monitor] ")?;
    rest.rsplitn(2, |&b| b == b' ').nth(1)
}
