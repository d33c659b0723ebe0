//! Finds the containers that run from a store, without asking liblxc or reading the store.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bounded_read::Limit;
use node_ops::mounts::DeviceNumber;

use super::mounted::{self, Mounted};
use super::origins::{self, lxcpath_in_title};
use crate::node::cgroup::{PAYLOAD, payload};
use ha_core::placement::Resource;

/// `DRBD_MAJOR` in linux/major.h.
const DRBD_MAJOR: u32 = 147;

#[derive(Clone, Debug)]
pub(super) struct Container {
    pub(super) name: String,
    pub(super) processes: BTreeSet<u32>,
    /// One process in each network namespace that belongs to this store's containers alone.
    pub(super) networks: Vec<u32>,
    /// Its init is in the namespace of the host, of another container or of `ip netns`.
    pub(super) shares_network: bool,
    pub(super) cgroup: Option<PathBuf>,
}

impl Container {
    pub(super) fn exists(&self) -> bool {
        self.processes.iter().copied().any(is_running)
    }
}

/// Whether a process exists and is not a zombie.
pub(super) fn is_running(pid: u32) -> bool {
    namespace(pid, "net").is_some()
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Search {
    /// By root file system and by the [`origins`] that are known, which reads only the kernel's tables.
    Roots,
    /// Also looks up the other origins, which can wait for a disk.
    Monitors,
}

pub(super) fn containers(resource: &Resource, search: Search) -> io::Result<Vec<Container>> {
    let table = mounted::table_of(std::process::id())?;
    let store = store(&table, &resource.mount);
    let mut paths = vec![resource.mount.as_path(), &resource.lxcpath];
    paths.extend(store.map(|store| store.point.as_path()));
    let all = processes()?;
    let own = all
        .get(&std::process::id())
        .ok_or(io::ErrorKind::NotFound)?;
    let cgroups = table.iter().find(|mount| mount.fs_type == "cgroup2");
    let own_cgroup = payload(std::process::id());

    let mut found = Vec::new();
    let mut taken = BTreeSet::new();
    for (&pid, process) in &all {
        // A container is entered from the host: by its monitor, or by lxc-attach.
        let parent = all.get(&process.parent);
        let enters = parent.is_some_and(|p| p.pids == own.pids && p.mounts != process.mounts);
        if !enters || process.mounts == own.mounts || taken.contains(&pid) {
            continue;
        }
        let mut roots = mounted::table_of(pid).unwrap_or_default();
        roots.retain(|mount| mount.point == Path::new("/"));
        let is_in_store = |root: &Mounted| store.is_some_and(|store| store.device == root.device);
        let is_from_store = || match search {
            Search::Roots => (origins::known(pid).into_iter().flatten())
                .any(|origin| paths.iter().any(|path| origin.starts_with(path))),
            Search::Monitors => origins::look_up(pid).iter().any(|origin| {
                paths.iter().any(|path| origin.starts_with(path)) || resource.is_in_store(origin)
            }),
        };
        let belongs_to_store = roots.iter().any(is_in_store) || is_from_store();
        if !belongs_to_store {
            continue;
        }
        let processes = members(&all, process, own);
        taken.extend(processes.iter().copied());
        let cgroup = payload(pid).filter(|cgroup| Some(cgroup) != own_cgroup.as_ref());
        let name = cgroup
            .as_ref()
            .and_then(|c| c.file_name()?.to_str()?.strip_prefix(PAYLOAD));
        found.push(Container {
            name: name.map_or_else(|| format!("process {pid}"), str::to_owned),
            processes,
            networks: Vec::new(),
            shares_network: false,
            cgroup: cgroups.zip(cgroup).map(|(root, c)| root.point.join(c)),
        });
    }

    // The networks of the host, of other containers and of `ip netns` outlive these containers, and stay up.
    let others = all
        .iter()
        .filter(|(pid, p)| !taken.contains(pid) && (p.pids != own.pids || **pid == 1));
    let mut seen: BTreeSet<_> = others.map(|(_, process)| &process.network).collect();
    seen.insert(&own.network);
    let named = table.iter().filter(|mount| mount.fs_type == "nsfs");
    let named = named.filter_map(|mount| Some(fs::metadata(&mount.point).ok()?.ino()));
    let named = Vec::from_iter(named.map(|inode| PathBuf::from(format!("net:[{inode}]"))));
    seen.extend(&named);
    let foreign = seen.clone();
    for container in &mut found {
        let processes = || container.processes.iter().filter_map(|pid| all.get(pid));
        let is_foreign = |process: &Process| foreign.contains(&process.network);
        // A container that keeps the host's PID namespace has no init of its own.
        container.shares_network = processes().any(|it| it.is_init && is_foreign(it))
            || (container.cgroup.is_some() && processes().all(is_foreign));
        let is_new = |pid: &u32| all.get(pid).is_some_and(|p| seen.insert(&p.network));
        container.networks = container.processes.iter().copied().filter(is_new).collect();
    }
    Ok(found)
}

/// The host processes below the starts of this store's containers that have not created a container yet: their hooks.
pub(super) fn start_hooks(resource: &Resource) -> BTreeSet<u32> {
    let all = processes().unwrap_or_default();
    let Some(own) = all.get(&std::process::id()) else {
        return BTreeSet::new();
    };
    let mut hooks = BTreeSet::new();
    for &start in all.keys().filter(|pid| is_start_in(**pid, resource)) {
        let is_below = |pid: &u32| {
            let parent = |pid: &u32| Some(all.get(pid)?.parent);
            std::iter::successors(parent(pid), parent)
                .take(all.len())
                .any(|above| above == start)
        };
        let below: Vec<_> = all.keys().copied().filter(is_below).collect();
        if below.iter().all(|pid| all[pid].mounts == own.mounts) {
            hooks.extend(below.into_iter().filter(|pid| !is_start_in(*pid, resource)));
        }
    }
    hooks
}

fn is_start_in(pid: u32, resource: &Resource) -> bool {
    let cmdline =
        bounded_read::read(format!("/proc/{pid}/cmdline"), Limit::KERNEL).unwrap_or_default();
    let by_helper = cmdline.strip_prefix(b"lxc-rs-helper\0start\0");
    let lxcpath = by_helper
        .and_then(|rest| rest.split(|&b| b == 0).next())
        .or_else(|| lxcpath_in_title(&cmdline));
    lxcpath.is_some_and(|lxcpath| is_below(lxcpath, &[&resource.mount, &resource.lxcpath]))
}

fn processes() -> io::Result<BTreeMap<u32, Process>> {
    let pids =
        fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    Ok(pids
        .filter_map(|pid| Some((pid, Process::read(pid)?)))
        .collect())
}

/// The parent and the namespaces of a process.
struct Process {
    parent: u32,
    /// It is the first process of a PID namespace that is directly below this one.
    is_init: bool,
    mounts: PathBuf,
    pids: PathBuf,
    network: PathBuf,
}

impl Process {
    fn read(pid: u32) -> Option<Self> {
        // Unlike `stat` and `maps`, this file takes no lock that a process can hold while it waits for I/O.
        let status = bounded_read::read(format!("/proc/{pid}/status"), Limit::KERNEL).ok()?;
        let status = String::from_utf8_lossy(&status);
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        let ids = status.lines().find_map(|line| line.strip_prefix("NSpid:"));
        let inner_ids = ids.unwrap_or_default().split_whitespace().skip(1);
        Some(Process {
            is_init: inner_ids.eq(["1"]),
            parent: parent.trim().parse().ok()?,
            mounts: namespace(pid, "mnt")?,
            pids: namespace(pid, "pid")?,
            network: namespace(pid, "net")?,
        })
    }
}

fn namespace(pid: u32, kind: &str) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok()
}

/// The processes in the namespaces of `first`, and their descendants.
fn members(all: &BTreeMap<u32, Process>, first: &Process, own: &Process) -> BTreeSet<u32> {
    let shares =
        |p: &Process| p.mounts == first.mounts || (p.pids == first.pids && p.pids != own.pids);
    let mut members = BTreeSet::new();
    loop {
        let before = members.len();
        for (&pid, process) in all {
            if shares(process) || members.contains(&process.parent) {
                members.insert(pid);
            }
        }
        if members.len() == before {
            return members;
        }
    }
}

/// The DRBD device that is mounted at `point`. Any other file system there is not the store.
fn store<'a>(table: &'a [Mounted], point: &Path) -> Option<&'a Mounted> {
    let is_drbd = |device: &Path| {
        let number = || fs::metadata(device).map(|it| DeviceNumber::from_raw(it.rdev()));
        device.as_os_str().as_bytes().starts_with(b"/dev/drbd")
            || (device.is_absolute() && number().is_ok_and(|it| it.major == DRBD_MAJOR))
    };
    let at = |point: &Path| {
        table
            .iter()
            .find(|m| m.point == point && is_drbd(&m.device))
    };
    // Resolving a symbolic link may read the system disk, so it comes last.
    at(point).or_else(|| at(&fs::canonicalize(point).ok()?))
}

fn is_below(path: &[u8], parents: &[&Path]) -> bool {
    let path = Path::new(OsStr::from_bytes(path));
    parents.iter().any(|parent| path.starts_with(parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lxc_monitor_belongs_to_a_store_only_if_its_lxcpath_is_on_that_store() {
        for (title, ours) in [
            ("[lxc monitor] /srv/store1/my containers db\0\0", true),
            ("[lxc monitor] /srv/store1 db", true),
            ("[lxc monitor] /srv/store10/containers db", false),
            ("less\0[lxc monitor] /srv/store1 db", false),
        ] {
            let is_ours = |path| is_below(path, &[Path::new("/srv/store1")]);
            assert_eq!(
                lxcpath_in_title(title.as_bytes()).is_some_and(is_ours),
                ours,
                "{title}"
            );
        }
    }
}
