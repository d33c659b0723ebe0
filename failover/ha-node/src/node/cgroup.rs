//! Which container a process belongs to, by its cgroup.

use std::path::{Path, PathBuf};

use bounded_read::Limit;

/// The prefix of the cgroup that liblxc creates for a container.
pub(super) const PAYLOAD: &str = "lxc.payload.";

/// The cgroups of a container, with all that are nested in them.
#[derive(Debug, Default)]
pub(super) struct ContainerCgroups(Vec<(String, PathBuf)>);

impl ContainerCgroups {
    /// Those of the container with this init and this monitor. They are empty if liblxc has created none.
    pub(super) fn of(init: u32, monitor: u32) -> Self {
        Self::parse(&listing(init), &listing(monitor))
    }

    fn parse(init: &str, monitor: &str) -> Self {
        let own = entries(init).map(|(hierarchy, path)| {
            // With `lxc.cgroup.dir.container`, the name is free. systemd moves itself one level down.
            let named = || path.strip_suffix("/init.scope").unwrap_or(path).into();
            (hierarchy.to_owned(), payload_in(path).unwrap_or_else(named))
        });
        let has_monitor = |(hierarchy, root): &(String, PathBuf)| is_in(monitor, hierarchy, root);
        let is_known = !monitor.is_empty();
        Self(own.filter(|it| is_known && !has_monitor(it)).collect())
    }

    /// Whether they contain the process that has this [`listing`].
    pub(super) fn contain(&self, listing: &str) -> bool {
        (self.0.iter()).any(|(hierarchy, root)| is_in(listing, hierarchy, root))
    }
}

/// The cgroups of a process, as the kernel lists them; empty if it has ended.
pub(super) fn listing(pid: u32) -> String {
    let text = bounded_read::read(format!("/proc/{pid}/cgroup"), Limit::KERNEL);
    String::from_utf8_lossy(&text.unwrap_or_default()).into_owned()
}

/// The cgroup of the container that a process is in, relative to the root of the unified hierarchy.
pub(super) fn payload(pid: u32) -> Option<PathBuf> {
    let listing = listing(pid);
    let mut all = entries(&listing);
    payload_in(all.find(|(hierarchy, _)| *hierarchy == "0")?.1)
}

/// The number of each hierarchy, and the path in it.
fn entries(listing: &str) -> impl Iterator<Item = (&str, &str)> {
    listing.lines().filter_map(|line| {
        let (hierarchy, rest) = line.split_once(':')?;
        Some((hierarchy, rest.split_once(":/")?.1))
    })
}

fn is_in(listing: &str, hierarchy: &str, root: &Path) -> bool {
    entries(listing).any(|(its, path)| its == hierarchy && Path::new(path).starts_with(root))
}

fn payload_in(path: &str) -> Option<PathBuf> {
    let depth = path.split('/').position(|part| part.starts_with(PAYLOAD))?;
    Some(path.split('/').take(depth + 1).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_path_yields_its_outermost_lxc_payload_cgroup_or_none() {
        for (path, payload) in [
            ("lxc.payload.db/init.scope", Some("lxc.payload.db")),
            (
                "a/lxc.payload.db/lxc.payload.inner",
                Some("a/lxc.payload.db"),
            ),
            ("user.slice/session-1.scope", None),
            ("lxc.monitor.db", None),
            ("", None),
        ] {
            assert_eq!(payload_in(path), payload.map(PathBuf::from), "{path}");
        }
    }

    #[test]
    fn process_belongs_to_a_container_only_in_its_cgroup_or_a_nested_one() {
        let systemd = ("0::/lxc.payload.db/init.scope", "0::/lxc.monitor.db");
        let named = ("0::/lxc/101/init.scope", "0::/lxc.monitor/101");
        let legacy = (
            "3:pids:/lxc.payload.db\n0::/",
            "3:pids:/lxc.monitor.db\n0::/",
        );
        for ((init, monitor), process, is_member) in [
            (
                systemd,
                "0::/lxc.payload.db/system.slice/docker-1.scope",
                true,
            ),
            (systemd, "0::/lxc.payload.db2", false),
            (systemd, "0::/user.slice", false),
            (named, "0::/lxc/101/docker/1", true),
            (named, "0::/lxc/102", false),
            (legacy, "3:pids:/lxc.payload.db/docker\n0::/", true),
            (legacy, "3:pids:/\n0::/", false),
            (
                ("0::/user.slice", "0::/user.slice"),
                "0::/user.slice",
                false,
            ),
            (("0::/", ""), "0::/user.slice", false),
        ] {
            let found = ContainerCgroups::parse(init, monitor).contain(process);
            assert_eq!(found, is_member, "{process} beside {init}");
        }
    }
}
