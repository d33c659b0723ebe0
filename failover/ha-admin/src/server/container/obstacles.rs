//! Finds what would not work in a new container, before it is built.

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

/// The host's root is a stranger to an unprivileged container.
pub(super) fn unwritable_mounts(name: &str, usage: &Usage) -> Vec<Finding> {
    let map = usage.id_map();
    let Some((user, group)) = map.user(0).zip(map.group(0)) else {
        return Vec::new();
    };
    let is_unwritable = |mount: &&MountEntry| {
        mount.is_bind()
            && mount.is_writable()
            && !is_id_mapped(mount)
            && !mount.source.starts_with("/sys")
            && mount.source.metadata().is_ok_and(|it| {
                (it.is_dir() || it.is_file())
                    && (it.uid(), it.gid(), it.mode() & 0o002) == (0, 0, 0)
            })
    };
    let warning = |mount: &MountEntry| {
        let source = shown(&mount.source);
        Finding::warning(
            Code::ContainerConfig,
            name,
            format!(
                "it is unprivileged, and cannot write to {source}, which belongs to the host's root"
            ),
            format!("run `chown {user}:{group} {source}`, or make the mount read-only"),
        )
    };
    usage
        .mounts()
        .iter()
        .filter(is_unwritable)
        .map(warning)
        .collect()
}

/// liblxc mounts as the container's root, and would fail the start.
pub(super) fn unreachable_mounts(name: &str, usage: &Usage) -> Vec<Finding> {
    let is_closed = |dir: &&Path| {
        (dir.metadata()).is_ok_and(|it| (it.uid(), it.gid(), it.mode() & 0o011) == (0, 0, 0))
    };
    let refusal = |mount: &MountEntry| {
        let source = node_ops::paths::resolve(&mount.source);
        let dir = shown(source.ancestors().skip(1).find(is_closed)?).to_string();
        Some(Finding::error(
            Code::ContainerConfig,
            name,
            format!(
                "it is unprivileged, and cannot reach {}",
                shown(&mount.source)
            ),
            format!("run `chmod o+x {dir}`, or move the data"),
        ))
    };
    let is_needed = |it: &&MountEntry| {
        it.is_bind() && !it.has("optional") && it.source.is_absolute() && !is_id_mapped(it)
    };
    let mounts = usage.mounts().iter().filter(is_needed);
    mounts
        .filter(|_| !usage.id_map().is_empty())
        .filter_map(refusal)
        .collect()
}

/// The host's root sets such a mount up, with the container's IDs.
fn is_id_mapped(mount: &MountEntry) -> bool {
    (mount.options.iter()).any(|it| it.as_encoded_bytes().starts_with(b"idmap="))
}
