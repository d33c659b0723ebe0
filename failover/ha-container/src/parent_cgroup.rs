//! The cgroup below which all containers run, so that together they cannot starve the host's services.
//!
//! It has the default CPU weight, like systemd's `system.slice`, so a container's own weight only ranks it among the others.

use std::io::Write;

use confined_fs::Dir;
use lxc_rs::StartOptions;

use crate::error::Result;
use crate::usage::Usage;

/// Its name below the root of the hierarchy.
pub const NAME: &str = "ha-failover";

/// With any of these, a container's configuration chooses its own cgroup.
const OWN_PLACE: [&str; 3] = [
    "lxc.cgroup.dir",
    "lxc.cgroup.dir.container",
    "lxc.cgroup.dir.monitor",
];

/// Adds the options that start a container below it.
pub fn join(container: &Usage, options: StartOptions) -> StartOptions {
    let has = |key: &str| {
        container
            .value(key)
            .is_some_and(|it| !it.is_empty() && it != "0")
    };
    if OWN_PLACE.into_iter().any(has) || has("lxc.cgroup.relative") {
        return options;
    }
    // A host without the memory controller of cgroup v2 must still start the container.
    let _ = limit_memory();
    options.config("lxc.cgroup.dir", NAME)
}

/// Leaves a limit alone that is already set, so that an administrator can choose another.
fn limit_memory() -> Result<()> {
    let root = Dir::open("/sys/fs/cgroup")?;
    let controllers = root.inode("cgroup.subtree_control")?;
    let parent = root.create_dirs(NAME, 0o755)?;
    if parent.find("memory.max")?.is_none() {
        controllers.open_writable()?.write_all(b"+memory")?;
    }
    let limit = parent.inode("memory.max")?;
    if limit.read(64)?.is_some_and(|it| it.trim_ascii() == b"max") {
        let host = rustix::system::sysinfo();
        let total = host.totalram as u64 * u64::from(host.mem_unit);
        let bytes = (total - kept_for_the_host(total)).to_string();
        limit.open_writable()?.write_all(bytes.as_bytes())?;
    }
    Ok(())
}

fn kept_for_the_host(total: u64) -> u64 {
    (total / 16).clamp(256 << 20, 2 << 30).min(total / 4)
}
