//! Starts a kernel from a fork of the keeper, restricted to writing in its own
//! directory.

#![allow(unsafe_code, reason = "forks, and rearranges descriptors before exec")]

use std::fs::{self, File};
use std::io::{Error, Read, Result, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, IntoRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use super::sys::{self, Fork};
use crate::protocol::{Confine, Start};

/// A kernel that could not be started.
pub(crate) struct Failed {
    pub(crate) step: String,
    pub(crate) errno: i32,
}

/// A started kernel.
pub(crate) struct Kernel {
    /// Child of the keeper; ends when the kernel ends.
    pub(crate) guard: i32,
    /// The kernel's main process, whose id is also that of the process group.
    pub(crate) main: i32,
    /// It runs programs.
    pub(crate) up: bool,
}

/// Starts a kernel under a guard.
///
/// `beside` becomes descriptors 3 and higher in the kernel, except for the
/// first one, the console, which becomes 1 and 2.
pub(crate) fn launch(start: &Start, beside: &[OwnedFd]) -> std::result::Result<Kernel, Failed> {
    let fail = |step: &str, error: &Error| Failed {
        step: step.into(),
        errno: sys::errno(error),
    };
    let (report_read, report_write) = sys::pipe().map_err(|error| fail("pipe", &error))?;
    let keeper = std::process::id().cast_signed();
    // SAFETY: the keeper has a single thread. The child does not return from
    // `stand_guard`, so it drops nothing that both own.
    let guard = match unsafe { sys::fork_process() }.map_err(|error| fail("fork", &error))? {
        Fork::Child => stand_guard(start, beside, report_write, keeper),
        Fork::Parent(guard) => guard,
    };
    drop(report_write);
    let mut report = Vec::new();
    let read = File::from(report_read).read_to_end(&mut report);
    let read = read.map_err(|error| fail("read the report of the launcher", &error));
    match read.and_then(|_| Report::read(&report)) {
        Ok(main) => Ok(Kernel {
            guard,
            main,
            up: false,
        }),
        Err(failed) => {
            // It ends by itself, or has already ended.
            let _ = sys::send_signal(guard, sys::SIGKILL);
            sys::reap(guard, true);
            Err(failed)
        }
    }
}

/// Records that guard and kernel write into the report pipe, in any order.
enum Report {
    Started(i32),
    Failed(Failed),
}

impl Report {
    fn write(&self, to: &mut impl Write) {
        let (number, text) = match self {
            Report::Started(pid) => (*pid, ""),
            Report::Failed(failed) => (failed.errno, failed.step.as_str()),
        };
        let length = u32::try_from(text.len()).unwrap_or(0).to_le_bytes();
        let tag = [u8::from(matches!(self, Report::Failed(_)))];
        let record = [&tag[..], &number.to_le_bytes(), &length, text.as_bytes()].concat();
        // If the keeper has ended, the record is lost.
        let _ = to.write_all(&record);
    }

    /// The kernel's process id, unless there is a failure. `exec` closes the
    /// pipe, so no failure record means success.
    fn read(mut bytes: &[u8]) -> std::result::Result<i32, Failed> {
        let mut main = None;
        while let Some(([tag, a, b, c, d], rest)) = bytes.split_first_chunk::<5>() {
            let number = i32::from_le_bytes([*a, *b, *c, *d]);
            let Some((length, rest)) = rest.split_first_chunk::<4>() else {
                break;
            };
            let length = u32::from_le_bytes(*length) as usize;
            let text = rest.get(..length).unwrap_or(rest);
            if *tag == 1 {
                return Err(Failed {
                    step: String::from_utf8_lossy(text).into_owned(),
                    errno: number,
                });
            }
            main = Some(number);
            bytes = rest.get(length..).unwrap_or_default();
        }
        main.ok_or_else(|| Failed {
            step: "the launcher ended without a word".into(),
            errno: sys::EPROTO,
        })
    }
}

/// The guard process: forks the kernel and waits for its end.
///
/// If the main process of a kernel is killed, its helpers continue, and so do
/// the node's programs. The keeper then kills the whole group; if the keeper
/// itself is killed, the guard does.
fn stand_guard(start: &Start, beside: &[OwnedFd], report: OwnedFd, keeper: i32) -> ! {
    let mut report = File::from(report);
    let fail = |report: &mut File, step: &str, error: &Error| {
        let step = step.to_owned();
        Report::Failed(Failed {
            step,
            errno: sys::errno(error),
        })
        .write(report);
        sys::exit_now(127)
    };
    if let Err(error) = sys::die_with_parent(sys::SIGUSR1) {
        fail(&mut report, "ask to hear of the keeper's death", &error);
    }
    let guard = std::process::id().cast_signed();
    // SAFETY: a fork of the keeper also has a single thread. Neither side
    // returns from this function.
    match unsafe { sys::fork_process() } {
        Err(error) => fail(&mut report, "fork", &error),
        Ok(Fork::Child) => {
            // SAFETY: after this, the process only reports and exits.
            let failed = unsafe { become_kernel(start, beside, report.as_fd(), guard) };
            Report::Failed(failed).write(&mut report);
            sys::exit_now(127)
        }
        Ok(Fork::Parent(kernel)) => {
            Report::Started(kernel).write(&mut report);
            drop(report);
            // SAFETY: the report was dropped, and this process exits without
            // dropping anything else.
            let watched = unsafe { watch(kernel, keeper) };
            // An error means that none is left.
            let _ = sys::send_signal(-kernel, sys::SIGKILL);
            match watched {
                Ok(status) => sys::end_like(status),
                Err(_) => {
                    // It may not be a group leader yet.
                    let _ = sys::send_signal(kernel, sys::SIGKILL);
                    sys::exit_now(1)
                }
            }
        }
    }
}

/// Waits for the end of the kernel; fails when the keeper has ended.
///
/// # Safety
///
/// Closes all descriptors, so their owners must not use or drop them
/// afterwards.
unsafe fn watch(kernel: i32, keeper: i32) -> Result<i32> {
    let mut signals = File::from(sys::signal_fd(&[sys::SIGCHLD, sys::SIGUSR1])?);
    // The report pipe is closed, and the kernel's channels are not needed here.
    // SAFETY: by the caller's promise.
    unsafe { sys::close_all_but(signals.as_fd()) }?;
    let keep = signals.as_raw_fd();
    // The keeper may have ended before this process asked for the signal.
    while sys::parent() == keeper {
        if let Some(Some((_, status))) = sys::reap(kernel, false) {
            return Ok(status);
        }
        let mut fds = [sys::PollFd {
            fd: keep,
            events: sys::POLLIN,
            revents: 0,
        }];
        sys::poll_fds(&mut fds, -1)?;
        // What happened is asked above.
        let _ = signals.read(&mut [0; 1024]);
    }
    Err(Error::other("the keeper is gone"))
}

/// Executes the kernel; returns only if that failed.
///
/// # Safety
///
/// The caller must only report the failure and exit: descriptors may have
/// moved, so their owners must not be dropped.
unsafe fn become_kernel(
    start: &Start,
    beside: &[OwnedFd],
    report: BorrowedFd<'_>,
    guard: i32,
) -> Failed {
    // SAFETY: by the caller's promise.
    match unsafe { try_become_kernel(start, beside, report, guard) } {
        Ok(never) => match never {},
        Err(failed) => failed,
    }
}

enum Never {}

/// # Safety
///
/// As for [`become_kernel`].
unsafe fn try_become_kernel(
    start: &Start,
    beside: &[OwnedFd],
    report: BorrowedFd<'_>,
    guard: i32,
) -> std::result::Result<Never, Failed> {
    fn at<T>(step: &str, result: Result<T>) -> std::result::Result<T, Failed> {
        result.map_err(|error| Failed {
            step: step.into(),
            errno: sys::errno(&error),
        })
    }
    at("setsid", sys::new_session())?;
    at(
        "ask to die with the guard",
        sys::die_with_parent(sys::SIGKILL),
    )?;
    if sys::parent() != guard {
        return Err(Failed {
            step: "the guard is gone".into(),
            errno: sys::EPERM,
        });
    }
    at("forbid core dumps", sys::no_core_dumps())?;
    // Without an owner, because an error below would drop it.
    let null = at("open /dev/null", File::open("/dev/null"))?.into_raw_fd();
    if let Some(confine) = &start.confine {
        confine_writes(confine)?;
        at("drop capabilities", sys::drop_capabilities())?;
    }
    at("set no_new_privs", sys::no_new_privileges())?;
    let cwd = path(&start.cwd);
    at(
        "enter the node's directory",
        std::env::set_current_dir(&cwd),
    )?;
    sys::unblock_signals();

    let Some((console, others)) = beside.split_first() else {
        return Err(Failed {
            step: "find the console".into(),
            errno: sys::EINVAL,
        });
    };
    let mut fds = vec![null, console.as_raw_fd(), console.as_raw_fd()];
    fds.extend(others.iter().map(AsRawFd::as_raw_fd));
    // The report pipe comes last; `exec` closes it.
    fds.push(report.as_raw_fd());
    let report_at = fds.len() - 1;
    // SAFETY: exec or exit follow. By the caller's promise, the owners are
    // never dropped, and this function has none.
    at("place descriptors", unsafe { sys::place_fds(&fds) })?;
    let report_fd = RawFd::try_from(report_at).unwrap_or(RawFd::MAX);
    // SAFETY: the descriptor was just placed there and has no other owner.
    let mut report = unsafe { File::from(sys::inherited(report_fd)) };
    let (step, error) = match sys::close_on_exec(report.as_fd()) {
        Err(error) => ("mark the report pipe".to_owned(), error),
        Ok(()) => {
            let env: Vec<Vec<u8>> = start
                .env
                .iter()
                .map(|(k, v)| [k, b"=".as_slice(), v].concat())
                .collect();
            let program = start.argv.first().cloned().unwrap_or_default();
            // A kernel that restarts the machine, as a watchdog or `reboot -f` does, executes its first argument again,
            // unseen by the lab. No program can have this name, so its process ends instead.
            let mut argv = start.argv.clone();
            if let Some(name) = argv.first_mut() {
                name.push(b'/');
            }
            let error = sys::exec(&program, &argv, &env);
            (format!("execute {}", path(&program).display()), error)
        }
    };
    // The descriptor that the caller knows is already closed.
    let errno = sys::errno(&error);
    Report::Failed(Failed { step, errno }).write(&mut report);
    sys::exit_now(127)
}

fn path(bytes: &[u8]) -> PathBuf {
    PathBuf::from(std::ffi::OsString::from_vec(bytes.to_vec()))
}

/// In its own mount namespace, makes everything read-only except for the node's
/// files.
///
/// Root in a node can mount any directory of the host (hostfs), with the
/// permissions of the kernel process. This function limits these permissions.
fn confine_writes(confine: &Confine) -> std::result::Result<(), Failed> {
    fn at<T>(step: &str, path: &Path, result: Result<T>) -> std::result::Result<T, Failed> {
        result.map_err(|error| Failed {
            step: format!("confine: {step} {}", path.display()),
            errno: sys::errno(&error),
        })
    }
    let root = Path::new("/");
    let none = Path::new("none");
    at("unshare mounts at", root, sys::unshare_mounts())?;
    let flags = sys::MS_REC | sys::MS_PRIVATE;
    at(
        "make private",
        root,
        sys::mount_fs(none, root, "none", flags, b""),
    )?;
    let needs: Vec<PathBuf> = confine.needs.iter().map(|bytes| path(bytes)).collect();
    // Backwards, because mounts inside another one come after it.
    for mount in at("list mounts of", root, mounts())?.iter().rev() {
        if !mount.is_needed(&needs) {
            // A mount that cannot be removed stays, which does no harm in this
            // namespace.
            let _ = sys::detach(&mount.point);
        }
    }
    let writable: Vec<PathBuf> = confine.writable.iter().map(|bytes| path(bytes)).collect();
    for place in &writable {
        at(
            "bind",
            place,
            sys::mount_fs(place, place, "none", sys::MS_BIND, b""),
        )?;
    }
    match sys::set_read_only(root, true, true) {
        Err(error) if sys::errno(&error) == sys::ENOSYS => {
            for mount in at("list mounts of", root, mounts())? {
                let flags = mount.flags | sys::MS_REMOUNT | sys::MS_BIND | sys::MS_RDONLY;
                at(
                    "make read-only",
                    &mount.point,
                    sys::mount_fs(none, &mount.point, "none", flags, b""),
                )?;
            }
            for place in &writable {
                let flags = sys::MS_REMOUNT | sys::MS_BIND;
                at(
                    "make writable",
                    place,
                    sys::mount_fs(none, place, "none", flags, b""),
                )?;
            }
        }
        other => {
            at("make read-only", root, other)?;
            for place in &writable {
                at(
                    "make writable",
                    place,
                    sys::set_read_only(place, false, false),
                )?;
            }
        }
    }
    let memory = path(&confine.memory);
    let flags = sys::MS_NOSUID | sys::MS_NODEV;
    let tmpfs = Path::new("tmpfs");
    // Sparse like the node's memory: the kernel limits itself.
    let mounted = sys::mount_fs(tmpfs, &memory, "tmpfs", flags, b"size=100%,mode=700");
    at("mount a tmpfs on", &memory, mounted)
}

/// A mount from the kernel's list.
#[derive(Debug)]
struct Mount {
    point: PathBuf,
    /// Flags that a remount must repeat; kernels before 5.12 have no call for a
    /// whole tree.
    flags: std::ffi::c_ulong,
    kind: Vec<u8>,
    source: Vec<u8>,
}

/// System directories, which contain the programs of a node.
const SYSTEM: &[&str] = &[
    "/bin", "/etc", "/home", "/lib", "/lib32", "/lib64", "/libx32", "/nix", "/opt", "/root",
    "/sbin", "/tmp", "/usr", "/var",
];

/// File systems without a device that could be needed elsewhere.
const PSEUDO: &[&str] = &[
    "autofs",
    "binfmt_misc",
    "bpf",
    "cgroup",
    "cgroup2",
    "configfs",
    "debugfs",
    "devpts",
    "devtmpfs",
    "efivarfs",
    "fusectl",
    "hugetlbfs",
    "mqueue",
    "nsfs",
    "proc",
    "pstore",
    "ramfs",
    "rpc_pipefs",
    "securityfs",
    "selinuxfs",
    "sysfs",
    "tmpfs",
    "tracefs",
];

impl Mount {
    /// Whether the node may need files from it: it contains a needed directory,
    /// or is inside of one and not an image in a loop device.
    fn is_needed(&self, needs: &[PathBuf]) -> bool {
        let system = SYSTEM.iter().map(Path::new);
        let mut needs = needs.iter().map(PathBuf::as_path).chain(system);
        let pseudo = PSEUDO.iter().any(|kind| kind.as_bytes() == self.kind);
        let image = self.source.starts_with(b"/dev/loop");
        let point = &self.point;
        pseudo || needs.any(|need| need.starts_with(point) || (!image && point.starts_with(need)))
    }
}

fn mounts() -> Result<Vec<Mount>> {
    let table = fs::read("/proc/self/mountinfo")?;
    let mut mounts = Vec::new();
    for line in table.split(|byte| *byte == b'\n') {
        let mut fields = line.split(|byte| *byte == b' ').skip(4);
        let (Some(point), Some(options)) = (fields.next(), fields.next()) else {
            continue;
        };
        // After a dash, because the number of fields before it varies.
        let mut rest = fields.skip_while(|field| *field != b"-").skip(1);
        let (kind, source) = (rest.next().unwrap_or(b""), rest.next().unwrap_or(b""));
        let flags = options
            .split(|byte| *byte == b',')
            .fold(0, |flags, option| {
                flags
                    | match option {
                        b"nosuid" => sys::MS_NOSUID,
                        b"nodev" => sys::MS_NODEV,
                        b"noexec" => sys::MS_NOEXEC,
                        b"noatime" => sys::MS_NOATIME,
                        b"nodiratime" => sys::MS_NODIRATIME,
                        b"relatime" => sys::MS_RELATIME,
                        _ => 0,
                    }
            });
        mounts.push(Mount {
            point: unescape(point),
            flags,
            kind: kind.to_vec(),
            source: source.to_vec(),
        });
    }
    Ok(mounts)
}

/// Undoes the octal escapes of /proc/self/mountinfo.
fn unescape(field: &[u8]) -> PathBuf {
    let mut bytes = Vec::new();
    let mut rest = field;
    while let Some((&first, tail)) = rest.split_first() {
        let octal = tail
            .get(..3)
            .filter(|_| first == b'\\')
            .and_then(|digits| std::str::from_utf8(digits).ok())
            .and_then(|digits| u8::from_str_radix(digits, 8).ok());
        if let Some(byte) = octal {
            bytes.push(byte);
            rest = &tail[3..];
        } else {
            bytes.push(first);
            rest = tail;
        }
    }
    PathBuf::from(std::ffi::OsStr::from_bytes(&bytes))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

    use super::*;

    #[test]
    fn only_host_mounts_that_the_node_uses_are_classed_as_needed() {
        let mount = |point: &str, kind: &str, source: &str| Mount {
            point: point.into(),
            flags: 0,
            kind: kind.into(),
            source: source.into(),
        };
        let needs = [PathBuf::from("/data/work/target"), "/srv/seen".into()];
        for needed in [
            mount("/", "ext4", "/dev/vda1"),
            mount("/", "squashfs", "/dev/loop0"),
            mount("/usr", "squashfs", "/dev/loop1"),
            mount("/home/ann", "zfs", "tank/ann"),
            mount("/data", "xfs", "/dev/sdb1"),
            mount("/srv/seen/more", "xfs", "/dev/sdc1"),
            mount("/mnt/x", "tmpfs", "none"),
        ] {
            assert!(needed.is_needed(&needs), "{needed:?}");
        }
        for foreign in [
            mount("/mnt/stick", "vfat", "/dev/sdd1"),
            mount("/tmp/x/mnt", "btrfs", "/dev/loop3"),
            mount("/home/ann/image", "ext4", "/dev/loop4"),
            mount("/srv/share", "nfs4", "server:/share"),
            mount("/data/workshop", "xfs", "/dev/sde1"),
        ] {
            assert!(!foreign.is_needed(&needs), "{foreign:?}");
        }
        assert!(
            mounts()
                .unwrap()
                .iter()
                .any(|mount| mount.point == Path::new("/"))
        );
    }

    #[test]
    fn a_launch_failure_is_read_before_or_after_the_started_report() {
        let failed = || {
            let step = "execute it".to_owned();
            Report::Failed(Failed { step, errno: 13 })
        };
        let mut success = Vec::new();
        Report::Started(77).write(&mut success);
        assert_eq!(Report::read(&success).ok(), Some(77));
        for started_first in [true, false] {
            let mut bytes = Vec::new();
            if started_first {
                Report::Started(77).write(&mut bytes);
            }
            failed().write(&mut bytes);
            if !started_first {
                Report::Started(77).write(&mut bytes);
            }
            let failed = Report::read(&bytes).err().unwrap();
            assert_eq!((failed.step.as_str(), failed.errno), ("execute it", 13));
        }
        assert_eq!(Report::read(&[]).err().unwrap().errno, sys::EPROTO);
        assert_eq!(
            Report::read(&success[..7]).err().unwrap().errno,
            sys::EPROTO
        );
    }

    #[test]
    fn mount_points_are_unescaped() {
        assert_eq!(unescape(br"/a\040b\134c"), Path::new(r"/a b\c"));
        assert_eq!(unescape(br"/plain"), Path::new("/plain"));
        assert_eq!(unescape(br"/end\04"), Path::new(r"/end\04"));
    }
}
