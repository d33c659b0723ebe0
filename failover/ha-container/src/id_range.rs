//! The host's IDs that root may give to an unprivileged container.

use std::path::Path;

use bounded_read::Limit;
use lxc_rs::ConfigFile;

const ID_COUNT: u32 = 65_536;
/// Used where nothing restricts root to the ranges in /etc/subuid.
const DEFAULT_FIRST_ID: u32 = 1_000_000;

/// Maps a container's users and groups to the ranges that begin at [`first_ids`].
pub fn map_to(config: &mut ConfigFile, (user, group): (u32, u32)) {
    config.append("lxc.idmap", format!("u 0 {user} {ID_COUNT}"));
    config.append("lxc.idmap", format!("g 0 {group} {ID_COUNT}"));
}

/// The first user and group ID that root may map.
#[must_use]
pub fn first_ids() -> Option<(u32, u32)> {
    let first = |kind: char| {
        let table = bounded_read::read_to_string(format!("/etc/sub{kind}id"), Limit::CONFIG)
            .unwrap_or_default();
        let enforced = Path::new(&format!("/usr/bin/new{kind}idmap")).exists();
        table
            .lines()
            .find_map(root_range)
            .or((!enforced).then_some(DEFAULT_FIRST_ID))
    };
    first('u').zip(first('g'))
}

fn root_range(line: &str) -> Option<u32> {
    match line.trim().split(':').collect::<Vec<_>>()[..] {
        ["root" | "0", first, count] if count.parse().is_ok_and(|count: u32| count >= ID_COUNT) => {
            first.parse().ok().filter(|first| *first > 0)
        }
        _ => None,
    }
}
