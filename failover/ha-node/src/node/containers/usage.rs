//! What each container of a mounted store uses.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use ha_container::Usage;
use lxc_rs::{Container, LxcPath};
use nix::sys::socket::SockaddrStorage;
use serde::{Deserialize, Serialize};

use super::quotas::StoreQuotas;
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
    /// Its memory that is swapped out.
    pub swap_bytes: Option<u64>,
    /// Its CPU time since it started.
    pub cpu_seconds: Option<f64>,
    /// The CPUs that it has kept busy since the previous reading.
    pub cpus: Option<f64>,
    /// The CPUs that it may keep busy.
    pub cpu_limit: Option<f64>,
    /// The space that its root file system takes, as the quotas of Btrfs count it.
    pub disk_bytes: Option<u64>,
    /// The quota of its root file system.
    pub disk_limit_bytes: Option<u64>,
}

impl ContainerUsage {
    /// Reads those of all placed containers. It can block while the store's I/O is suspended.
    #[must_use]
    pub fn of_all(resource: &Resource) -> BTreeMap<String, Self> {
        Self::of_each(resource, resource.containers.iter().map(|it| &it.name))
    }

    /// The same for these containers of the store, which need not be placed.
    pub fn of_each<'a>(
        resource: &Resource,
        names: impl IntoIterator<Item = &'a String>,
    ) -> BTreeMap<String, Self> {
        let Ok(lxcpath) = LxcPath::spelled(&resource.lxcpath) else {
            return BTreeMap::new();
        };
        let quotas = StoreQuotas::read(resource);
        let read = |name: &String| {
            let mut usage = Self::default();
            if let Ok(container) = Container::open(&lxcpath, name.as_str()) {
                usage.read_processes(&container);
            }
            if let Some(quotas) = &quotas
                && let Ok(files) = Usage::read(&resource.lxcpath.join(name))
            {
                (usage.disk_bytes, usage.disk_limit_bytes) = match quotas.limit_of(&files) {
                    Some(quota) => (quota.used, Some(quota.limit)),
                    None => (quotas.size_of(&files), None),
                };
            }
            (name.clone(), usage)
        };
        names.into_iter().map(read).collect()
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
            self.swap_bytes = item("memory.swap.current").and_then(|it| it.trim().parse().ok());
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
        let mut memory = bytes(self.memory_bytes, self.memory_limit_bytes);
        if let Some(swapped @ 1..) = self.swap_bytes {
            _ = write!(memory, ", {} swapped", human::bytes(swapped));
        }
        let unknown = self.disk_limit_bytes.map(|_| "unknown".to_owned());
        [
            memory,
            cell(
                self.cpus.map(|it| format!("{it:.2}")),
                self.cpu_limit.map(|it| it.to_string()),
            ),
            cell(
                self.disk_bytes.map(human::bytes).or(unknown),
                self.disk_limit_bytes.map(human::bytes),
            ),
        ]
    }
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
