//! What exists for a moment after a container has ended: its monitor process,
//! which keeps the file system busy, and processes in its cgroups.

use std::ffi::OsStr;
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::monitors::{self, Monitor};
use crate::os;

/// How often to check cgroups.
const AFTER: Duration = Duration::from_millis(5);

pub(crate) struct Traces {
    /// Monitor and init. The end of a process is reported after its
    /// descriptors, directories and namespaces were closed.
    processes: Vec<OwnedFd>,
    cgroups: Vec<PathBuf>,
}

impl Traces {
    /// `init` is the container's init if it runs, otherwise at most 0.
    pub(crate) fn find(own: &Monitor, init: i32) -> Self {
        // The monitor has cloned init, so it is its parent. Only without that all processes are searched.
        let monitor = (init > 0).then(|| parent(init)).flatten();
        let mut pids = match monitor.filter(|monitor| *monitor > 1) {
            Some(monitor) => vec![monitor],
            None => titled(own),
        };
        let mut cgroups = Vec::new();
        if init > 0 {
            pids.push(init);
            cgroups = payload_cgroups(init);
        }
        Self {
            processes: pids.into_iter().filter_map(os::pidfd).collect(),
            cgroups,
        }
    }

    /// Waits until one of the processes ends, or a moment for the cgroups; not
    /// longer than `within`.
    pub(crate) fn wait(&self, within: Duration) {
        let mut processes = self.processes.iter();
        match processes.find(|process| !os::ended(process, Duration::ZERO)) {
            Some(lives) => {
                os::ended(lives, within);
            }
            None => std::thread::sleep(within.min(AFTER)),
        }
    }

    pub(crate) fn gone(&self) -> bool {
        self.processes
            .iter()
            .all(|process| os::ended(process, Duration::ZERO))
            && self.cgroups.iter().all(|cgroup| is_empty(cgroup))
    }
}

/// Whether the process exists and has not ended.
pub(crate) fn lives(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The name in parentheses may contain any character.
    let state = stat
        .rsplit_once(") ")
        .and_then(|(_, rest)| rest.bytes().next());
    state.is_some_and(|state| !matches!(state, b'Z' | b'X'))
}

/// Whether `monitor` has a running child.
pub(crate) fn has_child(monitor: i32) -> bool {
    let numbers = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut pids = numbers.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    pids.any(|pid| parent(pid) == Some(monitor) && lives(pid))
}

/// Whether a cgroup and those below it have no processes. The monitor removes
/// the directory; without processes it does not matter.
fn is_empty(cgroup: &Path) -> bool {
    // `populated` also counts processes that are ending and still have files
    // open, which the list of processes omits. Version 1 has only the list.
    match fs::read_to_string(cgroup.join("cgroup.events")) {
        Ok(events) => !events.lines().any(|line| line == "populated 1"),
        Err(_) => fs::read(cgroup.join("cgroup.procs")).map_or(true, |list| list.is_empty()),
    }
}

/// The processes whose command line is that of this container's monitor.
fn titled(own: &Monitor) -> Vec<i32> {
    let is_ours = |monitor: &Monitor| monitor.name == own.name && monitor.is_in(&own.lxcpath);
    let found = monitors::processes().filter(|(_, monitor)| is_ours(monitor));
    found.map(|(pid, _)| pid).collect()
}

pub(crate) fn parent(pid: i32) -> Option<i32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status
        .lines()
        .find_map(|line| line.strip_prefix("PPid:"))?
        .trim()
        .parse()
        .ok()
}

/// The cgroups that liblxc made for the container's processes.
pub(crate) fn payload_cgroups(init: i32) -> Vec<PathBuf> {
    cgroups_of(init, |_, path| {
        (path.split(|byte| *byte == b'/')).any(|part| part.starts_with(b"lxc.payload"))
    })
}

/// The directories of those cgroups of a process whose controllers and path are `wanted`.
pub(crate) fn cgroups_of(pid: i32, wanted: impl Fn(&[u8], &[u8]) -> bool) -> Vec<PathBuf> {
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let mounts: Vec<Mount<'_>> = mounts
        .split(|byte| *byte == b'\n')
        .filter_map(Mount::parse)
        .collect();
    let lines = fs::read(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let mut found = Vec::new();
    for line in lines.split(|byte| *byte == b'\n') {
        // "hierarchy:controllers:path"; an empty list of controllers means the
        // unified hierarchy.
        let mut fields = line.splitn(3, |byte| *byte == b':');
        let (Some(_), Some(controllers), Some(path)) =
            (fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        if let Some(mount) = mounts.iter().find(|mount| mount.carries(controllers))
            && wanted(controllers, path)
            && let Some(below) =
                path.strip_prefix(mount.root.strip_suffix(b"/").unwrap_or(mount.root))
        {
            let below = below.strip_prefix(b"/").unwrap_or(below);
            found.push(Path::new(OsStr::from_bytes(mount.point)).join(OsStr::from_bytes(below)));
        }
    }
    found
}

/// A mounted cgroup hierarchy.
struct Mount<'a> {
    root: &'a [u8],
    point: &'a [u8],
    unified: bool,
    options: &'a [u8],
}

impl<'a> Mount<'a> {
    /// One line of mountinfo: "id parent dev root point options … - type source superoptions".
    fn parse(line: &'a [u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ');
        let root = fields.by_ref().nth(3)?;
        let point = fields.next()?;
        let kind = fields.by_ref().skip_while(|field| *field != b"-").nth(1)?;
        let options = fields.nth(1)?;
        let unified = kind == b"cgroup2";
        (unified || kind == b"cgroup").then_some(Self {
            root,
            point,
            unified,
            options,
        })
    }

    fn carries(&self, controllers: &[u8]) -> bool {
        match controllers {
            b"" => self.unified,
            _ => {
                let first = controllers.split(|byte| *byte == b',').next();
                !self.unified
                    && self
                        .options
                        .split(|byte| *byte == b',')
                        .any(|option| Some(option) == first)
            }
        }
    }
}
