//! What a draft takes over from the containers of a store, and what it cannot.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use bounded_read::Limit;
use ha_container::{Role, Usage};
use lxc_rs::{Container, LxcPath, State};

use super::quoting::quoted;
use ha_core::duration;
use ha_core::placement::{Address, listed};
use ha_node::node::holders::age;

/// The cgroup limits that are commonly set on a running container, with their defaults.
const CGROUP_LIMITS: [(&str, &str); 6] = [
    ("memory.max", "max"),
    ("memory.high", "max"),
    ("memory.swap.max", "max"),
    ("cpu.max", "max"),
    ("cpu.weight", "100"),
    ("pids.max", "max"),
];
/// The resource limits that are commonly raised: their names in `/proc` and for LXC, and the soft limit after a start.
const RESOURCE_LIMITS: [(&str, &str, u64); 4] = [
    ("Max core file size", "core", 0),
    ("Max stack size", "stack", 8 << 20),
    ("Max locked memory", "memlock", 8 << 20),
    ("Max open files", "nofile", 1024),
];

/// A container that was found in the store.
#[derive(Debug)]
pub(super) struct Found {
    name: String,
    usage: Option<Usage>,
    /// Its init process, unless it is stopped.
    running: Option<(Container, u32)>,
    addresses: Vec<Address>,
    priority: i32,
    after: Vec<String>,
    delay: Duration,
}

/// The containers of an lxcpath, in the order in which `lxc.service` would start them.
#[derive(Debug, Default)]
pub(super) struct Containers(Vec<Found>);

impl Containers {
    pub(super) fn find(lxcpath: &Path, names: Vec<String>) -> Self {
        let monitored = lxc_rs::monitored(lxcpath).unwrap_or_default();
        let found = names.into_iter().map(|name| {
            let runs = monitored.iter().any(|it| it.as_str() == name);
            Found::read(lxcpath, name, runs)
        });
        let mut all = Vec::from_iter(found);
        all.sort_by_cached_key(|it| (it.rank(), it.name.clone()));
        let ranks = BTreeSet::from_iter(all.iter().map(Found::rank));
        let mut delaying: Vec<((bool, i64), String)> = Vec::new();
        for found in &mut all {
            let rank = found.rank();
            let later = ranks.iter().filter(|other| **other > rank).count();
            found.priority = i32::try_from(later).unwrap_or(i32::MAX);
            // A delay also holds back the containers of the same rank that follow by name.
            delaying.retain(|(its, _)| *its == rank);
            found.after = Vec::from_iter(delaying.last().map(|(_, name)| name.clone()));
            if !found.delay.is_zero() {
                delaying.push((rank, found.name.clone()));
            }
        }
        Self(all)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// What the operator should know about the stopped containers, and about addresses that occur twice.
    pub(super) fn remarks(&self) -> Vec<String> {
        let stopped = self.0.iter().filter(|it| it.running.is_none());
        let stopped = Vec::from_iter(stopped.map(|it| &it.name));
        let mut all = Vec::from_iter((!stopped.is_empty()).then(|| {
            format!(
                "not running, and kept stopped by `failover adopt` until `failover start-container`: {}",
                listed(&stopped)
            )
        }));
        let addresses = Vec::from_iter(self.0.iter().map(|it| {
            let addresses = it.usage.as_ref().map(ha_container::Usage::static_addresses);
            (&it.name, addresses.unwrap_or_default())
        }));
        for address in BTreeSet::from_iter(addresses.iter().flat_map(|(_, its)| its)) {
            let owners = addresses.iter().filter(|(_, its)| its.contains(address));
            let owners = Vec::from_iter(owners.map(|(name, _)| *name));
            if owners.len() > 1 {
                let owners = listed(&owners);
                all.push(format!(
                    "{owners} have the same address, {address}, so only one of them can run"
                ));
            }
        }
        all
    }

    /// How the running containers would differ after their next start.
    pub(super) fn changes(&self) -> Vec<String> {
        let of = |it: &Found| {
            Vec::from_iter(
                it.changes()
                    .iter()
                    .map(|text| format!("{} {text}", it.name)),
            )
        };
        self.0.iter().flat_map(of).collect()
    }

    pub(super) fn write(&self, text: &mut String) -> std::fmt::Result {
        // The bridge of an address must exist on every node, which a long-stopped container should not demand.
        let any_runs = self.0.iter().any(|it| it.running.is_some());
        for container in &self.0 {
            let name = quoted(&container.name);
            write!(text, "\n[[resource.container]]\nname = {name}\n")?;
            if container.priority != 0 {
                writeln!(text, "priority = {}", container.priority)?;
            }
            if let Some(other) = container.after.first() {
                writeln!(text, "after = [{}]", quoted(other))?;
            }
            if !container.delay.is_zero() {
                writeln!(
                    text,
                    "start_delay = \"{}\"",
                    duration::show(container.delay)
                )?;
            }
            let addresses = container.addresses.iter().map(
                |Address {
                     ip, mac, bridge, ..
                 }| {
                    format!(
                        "{{ ip = \"{ip}\", mac = \"{mac}\", bridge = {} }}",
                        quoted(bridge)
                    )
                },
            );
            let addresses = Vec::from_iter(addresses);
            if !addresses.is_empty() && (container.running.is_some() || !any_runs) {
                writeln!(text, "address = [{}]", addresses.join(", "))?;
            }
            let ip = container.addresses.first().map(|a| a.ip.to_string());
            let ip = ip.as_deref().unwrap_or("10.1.0.20");
            writeln!(text, "# ready.tcp = \"{ip}:80\"")?;
        }
        Ok(())
    }
}

impl Found {
    fn read(lxcpath: &Path, name: String, runs: bool) -> Self {
        let open = || {
            let container =
                Container::open(&LxcPath::spelled(lxcpath).ok()?, name.as_str()).ok()?;
            let init = container.init_pid().ok()??;
            Some((container, init))
        };
        let mut found = Found {
            usage: Usage::read(&lxcpath.join(&name)).ok(),
            running: runs.then(open).flatten(),
            name,
            addresses: Vec::new(),
            priority: 0,
            after: Vec::new(),
            delay: Duration::ZERO,
        };
        let delay = found
            .value("lxc.start.delay")
            .and_then(|it| it.parse::<u32>().ok());
        found.delay = Duration::from_secs(delay.unwrap_or_default().into());
        found.addresses = found
            .networks()
            .filter_map(|key| found.address(&key))
            .collect();
        found
    }

    fn value(&self, key: &str) -> Option<&str> {
        self.usage.as_ref()?.value(key)?.to_str()
    }

    /// Lower ones start first. The group `onboot` precedes all others.
    fn rank(&self) -> (bool, i64) {
        let groups = self.usage.iter().flat_map(|it| it.values("lxc.group"));
        let mut groups = groups
            .filter_map(|it| it.to_str())
            .flat_map(|it| it.split([',', ' ', '\t']));
        let order = self.value("lxc.start.order").and_then(|it| it.parse().ok());
        (!groups.any(|it| it == "onboot"), order.unwrap_or_default())
    }

    /// The keys, such as `lxc.net.0`, of the interfaces that have a MAC address of their own on a link of the host.
    fn networks(&self) -> impl Iterator<Item = String> {
        let settings = self.usage.iter().flat_map(Usage::networks);
        let keys = settings.filter(|(_, part, _)| *part == "link");
        let keys = BTreeSet::from_iter(keys.map(|(number, ..)| format!("lxc.net.{number}")));
        keys.into_iter()
            .filter(|key| matches!(self.value(&format!("{key}.type")), Some("veth" | "macvlan")))
    }

    /// Only a configured address is certain to stay the container's.
    fn address(&self, key: &str) -> Option<Address> {
        let part = |part| self.value(&format!("{key}.{part}"));
        Some(Address {
            ip: part("ipv4.address")?
                .split(['/', ' '])
                .next()?
                .parse()
                .ok()?,
            mac: part("hwaddr")?.parse().ok()?,
            bridge: part("link")?.to_owned(),
        })
    }

    fn changes(&self) -> Vec<String> {
        let Some((container, init)) = &self.running else {
            return Vec::new();
        };
        let mut all = Vec::new();
        if matches!(container.state(), Ok(State::Frozen)) {
            all.push("is frozen, and cannot be moved until `lxc-unfreeze` has thawed it".into());
        }
        if self.is_edited_since_start(*init) {
            all.push(
                "has a configuration that was edited after its start, and gets those edits".into(),
            );
        }
        for key in self.networks() {
            let hwaddr = self.value(&format!("{key}.hwaddr"));
            if hwaddr.is_none_or(|it| it.contains(['x', 'X'])) {
                all.push(format!(
                    "gets a new MAC address at each start, and with it perhaps another DHCP lease: set {key}.hwaddr to its present one"
                ));
            }
        }
        for (file, default) in CGROUP_LIMITS {
            let now = container.cgroup_item(file).unwrap_or_default();
            let now = now.to_string_lossy();
            let key = format!("lxc.cgroup2.{file}");
            if !now.is_empty() && !is_same_limit(&now, self.value(&key).unwrap_or(default)) {
                all.push(format!(
                    "loses a limit that was set while it ran: set `{key} = {now}`"
                ));
            }
        }
        let links = Vec::from_iter(self.networks().map(|key| format!("{key}.link")));
        let keys = ["lxc.mount.entry", "lxc.init.cmd", "lxc.net"].into_iter();
        for key in keys.chain(links.iter().map(String::as_str)) {
            let values = [
                container.running_config_item(key),
                container.config_item(key),
            ];
            if let [Ok(now), Ok(next)] = values.map(|it| {
                it.map(|value| {
                    value
                        .unwrap_or_default()
                        .to_string_lossy()
                        .trim()
                        .to_owned()
                })
            }) && now != next
            {
                all.push(format!(
                    "runs with another {key} than its configuration has"
                ));
            }
        }
        all.extend(self.inherited(*init));
        all
    }

    fn is_edited_since_start(&self, init: u32) -> bool {
        let (Some(usage), Some(age)) = (&self.usage, age(init)) else {
            return false;
        };
        // The age is exact to a clock tick.
        let started = SystemTime::now().checked_sub(age.saturating_sub(Duration::from_millis(20)));
        let included = usage.paths().iter().filter(|it| it.role == Role::Config);
        let mut files = included
            .map(|it| it.path.clone())
            .chain([usage.home().join("config")]);
        files.any(|file| {
            let modified = std::fs::metadata(file).and_then(|it| it.modified());
            modified
                .ok()
                .zip(started)
                .is_some_and(|(at, started)| at > started)
        })
    }

    /// What its init has from whoever started it, and would lose.
    fn inherited(&self, init: u32) -> Vec<String> {
        let read = |file: &str| {
            let text = bounded_read::read_to_string(format!("/proc/{init}/{file}"), Limit::KERNEL);
            text.unwrap_or_default()
        };
        let mut all = Vec::new();
        let score = read("oom_score_adj");
        let score = score.trim();
        if !matches!(score, "" | "0") && self.value("lxc.proc.oom_score_adj").is_none() {
            all.push(format!(
                "loses its OOM score: add `lxc.proc.oom_score_adj = {score}`"
            ));
        }
        let stat = read("stat");
        // The name, in parentheses, may contain any character; field 3 follows it.
        let nice = stat
            .rsplit_once(") ")
            .and_then(|(_, fields)| fields.split(' ').nth(19 - 3));
        if let Some(nice) = nice.filter(|nice| *nice != "0") {
            all.push(format!(
                "loses its nice value of {nice}: use lxc.cgroup2.cpu.weight instead"
            ));
        }
        let limits = read("limits");
        // systemd raises its own limits, and gives each service those of its unit.
        let inherits = read("comm").trim() != "systemd";
        let status = read("status");
        let umask = status
            .lines()
            .find_map(|it| it.strip_prefix("Umask:"))
            .map(str::trim);
        if let Some(umask) = umask.filter(|it| inherits && *it != "0022") {
            all.push(format!(
                "gets the umask 0022 instead of {umask}, unless its init sets one"
            ));
        }
        for (title, name, default) in RESOURCE_LIMITS.into_iter().filter(|_| inherits) {
            let (line, key) = (
                limits.lines().find_map(|it| it.strip_prefix(title)),
                format!("lxc.prlimit.{name}"),
            );
            if let Some(now) = line.and_then(|it| it.split_whitespace().next())
                && !now.parse().is_ok_and(|soft: u64| soft <= default)
                && self.value(&key).is_none()
            {
                all.push(format!(
                    "gets a {name} limit of {default}: if it needs more, add `{key} = {now}`"
                ));
            }
        }
        all
    }
}

/// Whether the content of a cgroup's file is what a setting gives. The kernel rounds sizes to pages, and adds a period to `cpu.max`.
fn is_same_limit(now: &str, setting: &str) -> bool {
    let [now, setting] = [now, setting].map(|it| it.split_whitespace().next().unwrap_or_default());
    let number = setting.trim_end_matches(char::is_alphabetic);
    let unit = "KMGT"
        .find(&setting[number.len()..].to_uppercase())
        .filter(|_| number != setting);
    let set = number
        .parse::<u64>()
        .ok()
        .map(|it| it.saturating_mul(unit.map_or(1, |power| 1024 << (10 * power))));
    match set.zip(now.parse::<u64>().ok()) {
        Some((set, now)) => {
            now == set || (now % 4096 == 0 && (now..now.saturating_add(1 << 16)).contains(&set))
        }
        None => now == setting,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_limits_are_compared_by_value_instead_of_by_text() {
        for (now, setting, is_same) in [
            ("33554432", "32M", true),
            ("999997440", "1000000000", true),
            ("104857600", "32m", false),
            ("50000 100000", "50000", true),
            ("max 100000", "max", true),
            ("2000", "20", false),
            ("99", "max", false),
        ] {
            assert_eq!(is_same_limit(now, setting), is_same, "{now} {setting}");
        }
    }
}
