//! What each container of a mounted store uses.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use btrfs_ops::{Content, Qgroup, Scope, Subvolume};
use ha_container::Usage;
use lxc_rs::{Container, LxcPath};
use nix::sys::socket::SockaddrStorage;
use serde::{Deserialize, Serialize};

use ha_core::human;
use ha_core::placement::Resource;

/// The resources that a container uses, and its limits. A figure is absent if it is unknown, or if there is no limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ContainerUsage {
    /// The addresses that its interfaces have now, without loopback and link-local ones.
    pub addresses: Vec<IpAddr>,
    /// Its memory, without the caches that the kernel can reclaim.
    pub memory_bytes: Option<u64>,
    /// The limit of its memory.
    pub memory_limit_bytes: Option<u64>,
    /// Its CPU time since it started.
    pub cpu_seconds: Option<f64>,
    /// The CPUs that it has kept busy since the previous reading.
    pub cpus: Option<f64>,
    /// The CPUs that it may keep busy.
    pub cpu_limit: Option<f64>,
    /// The data of its root file system.
    pub disk_bytes: Option<u64>,
    /// The quota of its root file system.
    pub disk_limit_bytes: Option<u64>,
}

impl ContainerUsage {
    /// Reads those of all placed containers. Only a store with quotas knows their data; see [`Self::measure_disk`].
    /// It can block while the store's I/O is suspended.
    #[must_use]
    pub fn of_all(resource: &Resource) -> BTreeMap<String, Self> {
        let Ok(lxcpath) = LxcPath::spelled(&resource.lxcpath) else {
            return BTreeMap::new();
        };
        let groups = std::fs::File::open(&resource.mount).ok();
        let groups = groups
            .and_then(|store| btrfs_ops::qgroups(store).ok()?)
            .unwrap_or_default();
        let read = |name: &String| {
            let mut usage = Self::default();
            if let Ok(container) = Container::open(&lxcpath, name.as_str()) {
                usage.read_processes(&container);
            }
            if let Some(group) = quota_group(resource, name, &groups) {
                usage.disk_bytes = Some(group.referenced.0);
                usage.disk_limit_bytes = group.max_referenced.map(|limit| limit.0);
            }
            (name.clone(), usage)
        };
        resource
            .containers
            .iter()
            .map(|it| read(&it.name))
            .collect()
    }

    fn read_processes(&mut self, container: &Container) {
        let Ok(stats) = container.stats() else {
            return;
        };
        let item = |name| container.cgroup_item(name).ok()?.into_string().ok();
        if let Some(memory) = stats.memory {
            let cache = reclaimable(&item("memory.stat").unwrap_or_default());
            self.memory_bytes = Some(memory.used_bytes.saturating_sub(cache));
            self.memory_limit_bytes = memory.limit_bytes;
        }
        self.cpu_seconds = stats.cpu.map(|cpu| cpu.total.as_secs_f64());
        self.cpu_limit = item("cpu.max").and_then(|text| {
            let (quota, period) = text.split_once(' ')?;
            Some(quota.parse::<f64>().ok()? / period.parse::<f64>().ok()?)
        });
        self.addresses = container
            .init_pid()
            .ok()
            .flatten()
            .and_then(addresses_of)
            .unwrap_or_default();
    }

    /// Derives [`cpus`](Self::cpus) from a reading that is older by `elapsed`.
    pub fn follow(&mut self, earlier: &Self, elapsed: Duration) {
        let used = self
            .cpu_seconds
            .zip(earlier.cpu_seconds)
            .map(|(now, then)| now - then);
        self.cpus = used
            .filter(|used| *used >= 0.0 && !elapsed.is_zero())
            .map(|used| used / elapsed.as_secs_f64());
    }

    /// Adds up the data of a container in a store without quotas. That reads the metadata of all its files, and keeps
    /// the store mounted meanwhile.
    pub fn measure_disk(&mut self, resource: &Resource, container: &str) {
        self.disk_bytes = self.disk_bytes.or_else(|| {
            let root = root_of(resource, container)?;
            let nested = btrfs_ops::list(&root, Scope::Below).ok()?.subvolumes;
            let nested = nested
                .iter()
                .filter_map(|it| Subvolume::open_by_id(&root, it.info.id).ok());
            // An extent that several files share counts once.
            let mut extents = HashMap::new();
            let mut add = |content| {
                if let Content::Extent { address, bytes, .. } = content {
                    let known: &mut u64 = extents.entry(address).or_default();
                    *known = bytes.max(*known);
                }
            };
            root.scan(&mut add).ok()?;
            nested.for_each(|subvolume| _ = subvolume.scan(&mut add));
            Some(extents.values().sum())
        });
    }

    /// The memory, CPUs and disk as text, such as `1.2 GiB / 2 GiB`.
    #[must_use]
    pub fn cells(&self) -> [String; 3] {
        let cell = |used: Option<String>, limit: Option<String>| {
            let mut text = used.unwrap_or_else(|| "-".to_owned());
            limit
                .into_iter()
                .for_each(|limit| _ = write!(text, " / {limit}"));
            text
        };
        let bytes = |used: Option<u64>, limit: Option<u64>| {
            cell(used.map(human::bytes), limit.map(human::bytes))
        };
        [
            bytes(self.memory_bytes, self.memory_limit_bytes),
            cell(
                self.cpus.map(|it| format!("{it:.2}")),
                self.cpu_limit.map(|it| it.to_string()),
            ),
            bytes(self.disk_bytes, self.disk_limit_bytes),
        ]
    }
}

fn root_of(resource: &Resource, container: &str) -> Option<Subvolume> {
    let usage = Usage::read(&resource.lxcpath.join(container)).ok()?;
    Subvolume::open(&usage.rootfs().filter(|it| it.is_subvolume())?.path).ok()
}

fn quota_group<'g>(
    resource: &Resource,
    container: &str,
    groups: &'g [Qgroup],
) -> Option<&'g Qgroup> {
    groups.first()?;
    let id = root_of(resource, container)?.id().ok()?;
    groups.iter().find(|group| group.id == id.into())
}

/// The caches in `memory.stat` that the kernel frees under a limit: pages of files, directory entries and inodes.
fn reclaimable(stat: &str) -> u64 {
    let fields = stat.lines().filter_map(|line| line.split_once(' '));
    let lists = fields
        .filter(|(name, _)| matches!(*name, "active_file" | "inactive_file" | "slab_reclaimable"));
    lists
        .filter_map(|(_, bytes)| bytes.parse::<u64>().ok())
        .sum()
}

fn addresses_of(init: u32) -> Option<Vec<IpAddr>> {
    let global =
        |address: SockaddrStorage| match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
            (Some(v4), _) => Some(IpAddr::from(v4.ip())),
            (_, Some(v6)) if !v6.ip().is_unicast_link_local() => Some(v6.ip().into()),
            _ => None,
        };
    let list = || {
        Some(
            nix::ifaddrs::getifaddrs()
                .ok()?
                .filter_map(|it| global(it.address?))
                .collect(),
        )
    };
    let mut all: Vec<IpAddr> = node_ops::netns::in_network_namespace_of(init, list).ok()??;
    all.retain(|address| !address.is_loopback());
    Some(all)
}
