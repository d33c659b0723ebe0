//! Mounts for a running container and for hooks.
//!
//! liblxc passes the flags of a bind mount to the one call that ignores them, and deletes what is at the target.

use std::ffi::{CStr, c_char, c_int, c_long, c_ulong, c_void};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::ptr;

use crate::container::Container;
use crate::sys::{self, call};
use crate::wire::{Failure, Mount, Reply};
use crate::{c_string, optional, os, path, pointer, zero};

unsafe extern "C" {
    fn mount(
        source: *const c_char,
        target: *const c_char,
        kind: *const c_char,
        flags: c_ulong,
        data: *const c_void,
    ) -> c_int;
    fn umount2(target: *const c_char, flags: c_int) -> c_int;
    fn unshare(flags: c_int) -> c_int;
    safe fn setns(fd: c_int, kind: c_int) -> c_int;
}

const CLONE_NEWNS: c_int = 0x2_0000;
const MNT_DETACH: c_int = 2;
const MS_BIND: u64 = 0x1000;
const MS_REC: u64 = 0x4000;
const MS_SLAVE: u64 = 1 << 19;
const AT_FDCWD: c_int = -100;
const AT_RECURSIVE: c_int = 0x8000;
/// The same on all architectures except alpha.
const SYS_MOUNT_SETATTR: c_long = 442;

fn checked(what: &str, result: impl Into<i64>) -> Result<(), Failure> {
    match result.into() {
        0 => Ok(()),
        _ => Err(failed(what)(io::Error::last_os_error())),
    }
}

fn failed(what: &str) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::File {
        what: what.into(),
        errno: error.raw_os_error().unwrap_or(0),
    }
}

fn bind(source: &CStr, target: &CStr, flags: u64) -> Result<(), Failure> {
    let flags = (MS_BIND | flags & MS_REC) as c_ulong;
    // SAFETY: reads two C strings; a bind mount needs neither type nor data.
    checked("the bind mount failed", unsafe {
        mount(
            source.as_ptr(),
            target.as_ptr(),
            ptr::null(),
            flags,
            ptr::null(),
        )
    })
}

/// Enters a new mount namespace, from which mounts below `top` do not propagate.
fn separate(top: &CStr) -> Result<(), Failure> {
    // SAFETY: takes a number.
    checked("no mount namespace", unsafe { unshare(CLONE_NEWNS) })?;
    let (none, flags) = (ptr::null(), (MS_SLAVE | MS_REC) as c_ulong);
    // SAFETY: reads one C string; a change of propagation needs no other.
    checked("mounts cannot be made private", unsafe {
        mount(none, top.as_ptr(), none, flags, none.cast())
    })
}

/// Makes a mount that only this process and its children see.
pub(crate) fn in_private_namespace(wanted: &Mount) -> Result<(), Failure> {
    separate(c"/")?;
    let (source, target) = (optional(&wanted.source)?, c_string(&wanted.target)?);
    let (kind, data) = (optional(&wanted.kind)?, optional(&wanted.data)?);
    let (source, kind, data) = (pointer(&source), pointer(&kind), pointer(&data));
    // SAFETY: reads C strings, of which all but the target may be null.
    let mounted = unsafe {
        mount(
            source,
            target.as_ptr(),
            kind,
            wanted.flags as c_ulong,
            data.cast(),
        )
    };
    checked("the root file system cannot be mounted", mounted)
}

/// Mounts into a running container. A bind mount gets the `MOUNT_ATTR_*` flags `attributes`.
pub(crate) fn into_container(
    container: &Container,
    wanted: &Mount,
    attributes: u64,
) -> Result<Reply, Failure> {
    let mut wanted = wanted.clone();
    if let Some(source) = wanted.source.as_mut().filter(|_| attributes != 0) {
        *source = restricted(source, wanted.flags, attributes)?
            .to_bytes()
            .to_vec();
    }
    let init = container.0.init_pid();
    // The container's links must be resolved in its own namespace.
    let open =
        |file: String| File::open(file).map_err(failed("a mount namespace cannot be opened"));
    let (own, inside) = (
        open("/proc/self/ns/mnt".to_owned())?,
        open(format!("/proc/{init}/ns/mnt"))?,
    );
    let enter = |namespace: &File| {
        checked(
            "a mount namespace cannot be entered",
            setns(namespace.as_raw_fd(), CLONE_NEWNS),
        )
    };
    // An unprivileged user cannot enter it from here.
    if enter(&inside).is_err() {
        return by_liblxc(container, &wanted);
    }
    let is_there = path(&wanted.target).symlink_metadata().is_ok();
    enter(&own)?;
    if !is_there {
        return by_liblxc(container, &wanted);
    }
    let temporary = format!("/dev/.lxc-rs-mount-{}", std::process::id());
    let target = c_string(&std::mem::replace(
        &mut wanted.target,
        temporary.clone().into(),
    ))?;
    by_liblxc(container, &wanted)?;
    enter(&inside)?;
    let source = c_string(temporary.as_bytes())?;
    let bound = bind(&source, &target, MS_REC);
    // SAFETY: reads a C string.
    unsafe { umount2(source.as_ptr(), MNT_DETACH) };
    // It is a file or a directory, like what was mounted.
    let _ = fs::remove_file(&temporary).or_else(|_| fs::remove_dir(&temporary));
    bound.map(|()| Reply::Done)
}

/// Binds `source` with `attributes` where only this process sees it. Further binds of that inherit them.
fn restricted(source: &[u8], flags: u64, attributes: u64) -> Result<&'static CStr, Failure> {
    /// `MOUNT_ATTR__ATIME` and `MOUNT_ATTR_NOATIME`.
    const ATIME: (u64, u64) = (0x70, 0x10);
    // Any file or directory of /proc that liblxc does not read can carry it.
    let place = if path(source).is_dir() {
        c"/proc/fs"
    } else {
        c"/proc/version"
    };
    separate(c"/proc")?;
    bind(&c_string(source)?, place, flags)?;
    let cleared = if attributes & ATIME.1 == 0 {
        0
    } else {
        ATIME.0
    };
    // `struct mount_attr`: what is set, what is cleared, the propagation, and a user namespace.
    let change = [attributes, cleared, 0, 0];
    // SAFETY: reads a C string, and a `mount_attr` of the given size.
    let set = unsafe {
        os::syscall(
            SYS_MOUNT_SETATTR,
            AT_FDCWD,
            place.as_ptr(),
            AT_RECURSIVE,
            change.as_ptr(),
            size_of_val(&change),
        )
    };
    checked("the flags of a bind mount need Linux 5.12", set).map(|()| place)
}

fn by_liblxc(container: &Container, wanted: &Mount) -> Result<Reply, Failure> {
    let (source, target) = (optional(&wanted.source)?, c_string(&wanted.target)?);
    let (kind, data) = (optional(&wanted.kind)?, optional(&wanted.data)?);
    let (source, kind, data) = (pointer(&source), pointer(&kind), pointer(&data));
    let mut version = sys::lxc_mount {
        version: sys::LXC_MOUNT_API_V1 as i32,
    };
    let target = target.as_ptr();
    // SAFETY: reads C strings, of which all but the target may be null, and one `lxc_mount`.
    zero(unsafe {
        call!(container.0, mount(source, target, kind, wanted.flags, data.cast(), &mut version) else -1)
    })
}
