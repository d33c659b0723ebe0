//! Checks on the active node that all data of the containers moves with the store.

use std::path::Path;

use ha_container::{MountEntry, OutsideMount, Usage, outside_mounts, planted_links};
use node_ops::shown;

use super::{bounded, cache};
use ha_core::error::chain;
use ha_core::finding::{Code, Finding};
use ha_core::model::facts::Facts;
use ha_core::placement::Resource;

/// Returns an error for each of a container's `mounts` that `resource` does not accept: a writable one whose data is not
/// in the store that is mounted at `store`, not on a network file system, and not declared as [`Resource::node_local`].
#[must_use]
pub fn mounts_outside_store(
    container: &str,
    mounts: &[MountEntry],
    store: &Path,
    resource: &Resource,
) -> Vec<Finding> {
    let subject = format!("container {container}");
    let finding = |OutsideMount { source, target, .. }| {
        let has_login = source.is_relative() && source.to_string_lossy().contains('@');
        let source = match has_login {
            true => "SOURCE".to_owned(),
            false => shown(&source).to_string(),
        };
        let (target, name) = (shown(&target), &resource.name);
        Finding::error(
            Code::MountOutsideStore,
            &subject,
            format!(
                "its writable mount of {source} at {target} is not in the store, so that data would stay behind in a switchover"
            ),
            format!(
                "move the data into {}, or mount it read-only, and restart the container; if each node may have its own, add \"{source}\" to `node_local` of {name} in the placement, and run `failover apply`",
                shown(&resource.mount)
            ),
        )
    };
    match outside_mounts(mounts, store, &resource.node_local) {
        Ok(all) => all.into_iter().map(finding).collect(),
        Err(error) => vec![Finding::error(
            Code::MountOutsideStore,
            &subject,
            format!("its mounts cannot be checked: {}", chain(&error)),
            "check that /proc is mounted",
        )],
    }
}

/// The errors of all placed containers. A stopped one counts too, because it may start on the other node. There are none
/// if the store does not respond, which is no reason to stay on its node.
pub(super) fn of_placed_containers(resource: &Resource) -> Vec<Finding> {
    let check = |resource: Resource| {
        let placed = resource.containers.iter().filter(|it| !it.guest);
        let findings = placed.filter_map(|container| {
            let usage = Usage::read(&resource.lxcpath.join(&container.name)).ok()?;
            // Nobody should be advised to allow a path that a container has chosen.
            if let Some(problem) = planted_links::find(&usage, &[]) {
                let subject = format!("container {}", container.name);
                let remedy = "it cannot start until then";
                return Some(vec![Finding::error(
                    Code::ContainerConfig,
                    subject,
                    problem,
                    remedy,
                )]);
            }
            let mounts = usage.mounts().iter().cloned();
            Some(mounts_outside_store(
                &container.name,
                &Vec::from_iter(mounts.chain(usage.mounts_below_root())),
                &resource.mount,
                &resource,
            ))
        });
        Vec::from_iter(findings.flatten())
    };
    let lock = cache::path(&format!("mounts-hang-{}", resource.name));
    bounded::map(&lock, bounded::LIMIT, vec![resource.clone()], check).concat()
}

/// Whether the store is mounted here and can be read. Its UUID is unknown while I/O is suspended.
pub(super) fn is_readable(facts: &Facts) -> bool {
    (facts.mount.store.as_ref()).is_some_and(|store| store.fsid.is_some())
}
