//! Finds what would not work in a new container, before it is built.

use std::fs::Metadata;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ha_container::{Archive, MountEntry, Usage};
use ha_core::error::chain;
use ha_failover::{Code, Finding};
use node_ops::shown;

use super::guest::NO_INIT;
use crate::model::blueprint::CreateContainer;

pub(super) fn in_archive(archive: &Archive, new: &CreateContainer, usage: &Usage) -> Vec<Finding> {
    let refusal = |problem: String, remedy| {
        Finding::error(
            Code::ContainerConfig,
            new.source.to_string(),
            problem,
            remedy,
        )
    };
    let owners = archive.check_owners(&usage.id_map()).err().map(|error| {
        let remedy = "give root more subordinate IDs on all nodes, and map them with `lxc.idmap` in --config";
        refusal(chain(&error), remedy)
    });
    let lacks_init = !archive.may_have_init() && usage.value("lxc.init.cmd").is_none();
    let init = lacks_init.then(|| refusal("it has no /sbin/init".into(), NO_INIT));
    owners.into_iter().chain(init).collect()
}

/// A line of `lxc.idmap`.
struct IdRange<'a> {
    line: &'a str,
    is_of_users: bool,
    inside: Range<u64>,
    on_host: Range<u64>,
}

fn id_ranges(usage: &Usage) -> Vec<IdRange<'_>> {
    let parsed = usage.values("lxc.idmap").filter_map(|value| {
        let (line, number) = (value.to_str()?, |word: &str| word.parse::<u64>().ok());
        let [kind, inside, on_host, count] = Vec::from_iter(line.split_whitespace())[..] else {
            return None;
        };
        let range = |first| Some(number(first)?..number(first)?.saturating_add(number(count)?));
        Some(IdRange {
            line,
            is_of_users: kind == "u",
            inside: range(inside)?,
            on_host: range(on_host)?,
        })
    });
    parsed.collect()
}

const READ: u32 = 4;
const WRITE: u32 = 2;
const SEARCH: u32 = 1;

/// Whether the container lacks `permission` on `path`. Any of its users may read or write, but its root must search,
/// which overrides permissions only if both the owner and the group are mapped. An ACL is assumed to grant it.
fn is_denied(usage: &Usage, path: &Path, permission: u32) -> bool {
    let (ranges, map) = (id_ranges(usage), usage.id_map());
    let is_mapped = |is_user, id: u32| {
        (ranges.iter()).any(|it| it.is_of_users == is_user && it.on_host.contains(&id.into()))
    };
    let is_granted = |file: &Metadata| {
        let (has_user, has_group) = (is_mapped(true, file.uid()), is_mapped(false, file.gid()));
        match permission {
            SEARCH => {
                (has_user && has_group)
                    || map.user(0) == Some(file.uid())
                    || (map.group(0) == Some(file.gid()) && file.mode() & (SEARCH << 3) != 0)
            }
            _ => has_user || has_group,
        }
    };
    let has_acl = || rustix::fs::getxattr(path, "system.posix_acl_access", &mut [0_u8; 0]).is_ok();
    !ranges.is_empty()
        && path.metadata().is_ok_and(|file| {
            (file.is_dir() || file.is_file())
                && file.mode() & permission == 0
                && !has_acl()
                && !is_granted(&file)
        })
}

/// Warns of mounts that the container can reach, but not use.
pub(super) fn unusable_mounts(name: &str, usage: &Usage) -> Vec<Finding> {
    let map = usage.id_map();
    let warning = |mount: &MountEntry| {
        let (user, group) = map.user(0).zip(map.group(0))?;
        let (verb, permission, alternative) = match mount.is_writable() {
            true => ("write to", WRITE, "make the mount read-only"),
            false => ("read", READ, "let others read it"),
        };
        let source = shown(&mount.source);
        is_denied(usage, &mount.source, permission).then(|| {
            Finding::warning(
                Code::ContainerConfig,
                name,
                format!("it is unprivileged, and cannot {verb} {source}, which belongs to a user of the host"),
                format!("run `chown {user}:{group} {source}`, or {alternative}"),
            )
        })
    };
    let is_checked =
        |it: &&MountEntry| it.is_bind() && !is_id_mapped(it) && !it.source.starts_with("/sys");
    usage
        .mounts()
        .iter()
        .filter(is_checked)
        .filter_map(warning)
        .collect()
}

/// liblxc mounts the container's root and its binds as the container's root user, and would fail the start.
pub(super) fn unreachable_paths(name: &str, home: &Path, usage: &Usage) -> Vec<Finding> {
    let refusal = |path: &Path| {
        let resolved = node_ops::paths::resolve(path);
        let closed = resolved
            .ancestors()
            .skip(1)
            .find(|dir| is_denied(usage, dir, SEARCH))?;
        Some(Finding::error(
            Code::ContainerConfig,
            name,
            format!("it is unprivileged, and cannot reach {}", shown(path)),
            match closed.parent() == home.parent() && closed.join("config").exists() {
                // Opening a container's directory would expose its setuid programs to the host's users.
                true => "move the data out of the other container's directory".to_owned(),
                false => format!("run `chmod o+x {}`, or move the data", shown(closed)),
            },
        ))
    };
    let is_needed = |it: &&MountEntry| {
        it.is_bind() && !it.has("optional") && it.source.is_absolute() && !is_id_mapped(it)
    };
    let sources = usage
        .mounts()
        .iter()
        .filter(is_needed)
        .map(|it| it.source.as_path());
    sources.chain([home]).filter_map(refusal).collect()
}

/// The kernel rejects a map whose ranges overlap, and a container needs its root user and group.
pub(super) fn in_id_map(usage: &Usage) -> Option<Finding> {
    let all = id_ranges(usage);
    let intersect = |a: &Range<u64>, b: &Range<u64>| a.start < b.end && b.start < a.end;
    let overlap = all.iter().enumerate().find_map(|(at, later)| {
        let earlier = all[..at].iter().find(|it| {
            it.is_of_users == later.is_of_users
                && (intersect(&it.inside, &later.inside) || intersect(&it.on_host, &later.on_host))
        })?;
        Some(format!(
            "the ranges `{}` and `{}` of lxc.idmap overlap",
            earlier.line, later.line
        ))
    });
    let map = usage.id_map();
    let lacks_root = !map.is_empty() && map.user(0).and(map.group(0)).is_none();
    let problem =
        overlap.or_else(|| lacks_root.then(|| "lxc.idmap lacks the user or group 0".into()))?;
    Some(Finding::error(
        Code::ContainerConfig,
        "--config",
        problem,
        "give the whole map, for users and groups, which then takes the place of the default one",
    ))
}

/// Only the owner of a network namespace may mount sysfs in it.
pub(super) fn in_host_network(usage: &Usage) -> Option<Finding> {
    let mut automatic = usage.values("lxc.mount.auto").filter_map(|it| it.to_str());
    let mounts_sysfs = automatic.any(|it| it.split_whitespace().any(|it| it.starts_with("sys")));
    let is_shared = usage.value("lxc.net.0.type").is_some_and(|it| it == "none");
    (is_shared && mounts_sysfs && !usage.id_map().is_empty()).then(|| {
        Finding::error(
            Code::ContainerConfig,
            "--config",
            "an unprivileged container cannot mount /sys in the host's network",
            "give it a network of its own, or add --privileged",
        )
    })
}

/// The host's root sets such a mount up, with the container's IDs.
fn is_id_mapped(mount: &MountEntry) -> bool {
    (mount.options.iter()).any(|it| it.as_encoded_bytes().starts_with(b"idmap="))
}
