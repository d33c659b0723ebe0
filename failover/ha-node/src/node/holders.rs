//! Finds the processes and mounts that keep a store busy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use bounded_read::Limit;
use nix::time::{ClockId, clock_gettime};
use nix::unistd::{SysconfVar, sysconf};
use node_ops::holders::{By, Holder, ProcessHolder};

use crate::node::Node;
use crate::node::cgroup::{self, ContainerCgroups};
use crate::node::host_snapshot::HostSnapshot;
use ha_core::model::facts::ContainerFacts;
use node_ops::process::parent;

/// A process that started so recently may end soon.
const YOUNG: Duration = Duration::from_secs(10);

/// A process that is still there after this time is not temporary.
const PASSING: Duration = Duration::from_secs(2);

/// From this many stores on, their switchovers share a recent scan, whose cost grows with them. A
/// holder that appears after it fails the unmount, and that switchover is rolled back.
const MANY_STORES: u32 = 10;
const SCAN_AGE_PER_STORE: Duration = Duration::from_millis(200);

impl Node {
    /// The holders of the mount that are not containers of the placement. A process that has only
    /// just started may be temporary, such as another `failover` that reads the store: it only
    /// counts if it stays for a while.
    pub(super) fn foreign_holders(
        &self,
        containers: &BTreeMap<String, ContainerFacts>,
        look: &HostSnapshot,
    ) -> Vec<String> {
        let passing = |holder: &Holder| match holder {
            Holder::Process(process) => age(process.pid).is_some_and(|age| age < YOUNG),
            _ => false,
        };
        let begun = Instant::now();
        let mount = &self.resource.mount;
        let stores = u32::try_from(self.names.len()).unwrap_or(u32::MAX);
        let first = if self.scope.moves_service && stores >= MANY_STORES {
            let scan = self.snapshots.recent_holders(SCAN_AGE_PER_STORE * stores);
            scan.and_then(|all| all.of_mount_and_device(mount))
                .unwrap_or_default()
        } else {
            look.holders(&self.snapshots, |all| all.of_mount_and_device(mount))
        };
        let first = self.foreign(first, containers);
        let again = || {
            std::thread::sleep(Duration::from_millis(100));
            let now = self.snapshots.holders();
            let now = now.and_then(|all| all.of_mount_and_device(mount));
            now.map_or_else(|_| first.clone(), |now| self.foreign(now, containers))
        };
        let mut found = first.clone();
        // `failover watch`, for example, opens the store for a moment each second, and a container may have ended since.
        if !found.is_empty() {
            found = again();
        }
        while found.iter().any(passing) {
            if begun.elapsed() > PASSING {
                // Such as udev's processes, which follow one another and none of which stays.
                found.retain(|holder| !passing(holder) || first.iter().any(|f| same(f, holder)));
                break;
            }
            found = again();
        }
        found.iter().map(ToString::to_string).collect()
    }

    /// The holders that do not belong to these containers.
    pub(super) fn foreign(
        &self,
        holders: Vec<Holder>,
        containers: &BTreeMap<String, ContainerFacts>,
    ) -> Vec<Holder> {
        let inits: Vec<u32> = containers
            .values()
            .filter_map(|c| c.init_pid)
            .filter_map(|pid| u32::try_from(pid).ok())
            .collect();
        let namespaces: BTreeSet<_> = inits
            .iter()
            .filter_map(|pid| namespace(*pid, "pid"))
            .collect();
        let mounts: BTreeSet<_> = inits
            .iter()
            .filter_map(|pid| namespace(*pid, "mnt"))
            .collect();
        let monitors: BTreeSet<u32> = inits.iter().filter_map(|pid| parent(*pid)).collect();
        let cgroups =
            (inits.iter()).filter_map(|pid| Some(ContainerCgroups::of(*pid, parent(*pid)?)));
        let cgroups = Vec::from_iter(cgroups);
        let is_in_cgroup = |pid| {
            let listing = cgroup::listing(pid);
            cgroups.iter().any(|it| it.contain(&listing))
        };
        // The namespaces cover a process that has entered them from outside, and a host without cgroups.
        let ours = |pid: u32| {
            monitors.contains(&pid)
                || is_in_cgroup(pid)
                || namespace(pid, "pid").is_some_and(|ns| namespaces.contains(&ns))
                || namespace(pid, "mnt").is_some_and(|ns| mounts.contains(&ns))
        };
        holders
            .into_iter()
            .filter(|holder| match holder {
                Holder::Process(process) => {
                    let monitor = process.lxc_monitor.as_ref().is_some_and(|m| {
                        self.resource.is_in_store(&m.lxcpath)
                            && self
                                .resource
                                .containers
                                .iter()
                                .any(|c| m.container == *c.name)
                    });
                    let own = process.pid == std::process::id() && closes(process);
                    !own && !monitor
                        && !ours(process.pid)
                        && !self.is_check(process)
                        && !has_ended(process.pid)
                }
                Holder::Mount(mount) => mount.own_namespace || !ours(mount.pid),
                _ => true,
            })
            .collect()
    }
}

/// Whether two observations found the same process.
fn same(a: &Holder, b: &Holder) -> bool {
    matches!((a, b), (Holder::Process(a), Holder::Process(b)) if a.pid == b.pid)
}

/// Whether this program only has files open that it closes soon: other threads of it read the
/// stores as well.
fn closes(own: &ProcessHolder) -> bool {
    let is_open = |number: u32, path: &Path| {
        fs::read_link(format!("/proc/self/fd/{number}")).is_ok_and(|now| now == path)
    };
    let begun = Instant::now();
    own.uses.iter().all(|used| {
        let By::Descriptor(number) = used.by else {
            return false;
        };
        while is_open(number, &used.path) {
            if begun.elapsed() > PASSING {
                return false;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        true
    })
}

/// The age of a process.
pub fn age(pid: u32) -> Option<Duration> {
    let ticks = sysconf(SysconfVar::CLK_TCK).ok()??;
    let stat = bounded_read::read_to_string(format!("/proc/{pid}/stat"), Limit::KERNEL).ok()?;
    // The name, in parentheses, may contain any character; field 3 follows it.
    let (_, fields) = stat.rsplit_once(") ")?;
    let begun: u64 = fields.split(' ').nth(22 - 3)?.parse().ok()?;
    let begun =
        Duration::from_secs(begun) / u32::try_from(ticks).ok().filter(|ticks| *ticks > 0)?;
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME).ok()?;
    Some(Duration::from(now).saturating_sub(begun))
}

/// The identity of a process's namespace.
pub(super) fn namespace(pid: u32, kind: &str) -> Option<std::path::PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok()
}

/// Whether a process has ended since it was seen, even if its parent has not waited for it yet.
/// Then it holds nothing, and its container is no longer known.
fn has_ended(pid: u32) -> bool {
    fs::read_link(format!("/proc/{pid}/ns/mnt"))
        .is_err_and(|error| matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn child_process_is_younger_than_init_and_has_no_age_once_reaped() {
        let mut child = std::process::Command::new("sleep")
            .arg("1000")
            .spawn()
            .unwrap();
        let young = age(child.id()).unwrap();
        let init = age(1).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(young < init && young < YOUNG * 30, "{young:?}");
        assert_eq!(age(child.id()), None);
    }

    #[test]
    fn zombie_and_reaped_processes_count_as_ended() {
        assert!(!has_ended(std::process::id()));
        let mut child = std::process::Command::new("true").spawn().unwrap();
        // A zombie, until it is waited for.
        let stat = format!("/proc/{}/stat", child.id());
        while !std::fs::read_to_string(&stat).unwrap().contains(") Z ") {
            std::thread::yield_now();
        }
        assert!(has_ended(child.id()));
        child.wait().unwrap();
        assert!(has_ended(child.id()));
    }
}
