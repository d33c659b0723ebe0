//! What a mount of the store needs. The preflight and the mount step share these checks; none of
//! them accesses the store.

use std::path::Path;

use node_ops::mounts::{self, MountOptions};

use ha_core::finding::{Code, Finding};
use ha_core::placement::Resource;

/// Attributes that keep containers from starting, each with the option that reverts it.
const UNUSABLE: [(&str, &str); 2] = [("noexec", "exec"), ("nosymfollow", "symfollow")];

/// Checks `mount_options` against the running kernel, without mounting.
#[must_use]
pub fn check_mount_options(resource: &Resource) -> Vec<Finding> {
    usable_mount_options(resource).1
}

/// On the active node: checks that `mount_options` selects the subvolume that is mounted now.
/// Otherwise the next mount would fail or show other data.
#[must_use]
pub fn check_mounted_subvolume(resource: &Resource, mount: &mounts::Mount) -> Option<Finding> {
    if mount.fs_type != "btrfs" || parsed_mount_options(resource).selects(mount) {
        return None;
    }
    let root = mount.root.display();
    Some(Finding::error(
        Code::MountOptionRejected,
        resource.mount.display().to_string(),
        format!("subvolume {root} is mounted, but mount_options selects another one"),
        format!("set `subvol={root}`, and no `subvolid`, in mount_options on all nodes"),
    ))
}

/// Checks that no block copy of the store is mounted on this node. `fsid` is the UUID of the
/// store's Btrfs, and `device` its DRBD device.
#[must_use]
pub fn check_mounted_copy(resource: &Resource, fsid: &str, device: &Path) -> Option<Finding> {
    let copy = mounts::mounted_copy(fsid.parse().ok()?, super::number(device)?).ok()??;
    Some(Finding::error(
        Code::StoreCopyMounted,
        &resource.name,
        format!("a block copy prevents mounting the store: {copy}"),
        "unmount the copy; give a snapshot or clone its own UUID (`btrfstune -m`) before mounting it",
    ))
}

pub(in crate::node) fn parsed_mount_options(resource: &Resource) -> MountOptions {
    let lists = resource.mount_options.iter().map(String::as_str);
    lists.fold(MountOptions::new(), MountOptions::fstab)
}

/// The options to mount with, and a finding for each one that is left out.
pub(in crate::node) fn usable_mount_options(resource: &Resource) -> (MountOptions, Vec<Finding>) {
    let mut options = parsed_mount_options(resource);
    let mut findings = Vec::new();
    let mut report = |option: &str, reason: &str| {
        findings.push(Finding::error(
            Code::MountOptionRejected,
            &resource.name,
            format!("mount option `{option}` cannot be used: {reason}"),
            "correct mount_options in the placement on all nodes",
        ));
    };
    for rejected in options.rejected() {
        report(&rejected.option, &rejected.reason);
        options = options.without(&rejected.option);
    }
    for (attribute, opposite) in UNUSABLE {
        if options.has_attribute(attribute) {
            report(attribute, &format!("containers need `{opposite}`"));
            options = options.fstab(opposite);
        }
    }
    (options, findings)
}
