//! Clones and renames of containers whose configurations name paths in their own files.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use lxc_rs::{CloneOptions, Container, ErrorKind, LxcPath, RestoreOptions, SnapshotOptions};

use crate::common::*;
use crate::layouts::{bind_entry, configured, kind, read, write};

/// The container `m1`, with its root file system at this path below the lxcpath.
fn with_rootfs_at(store: &LxcPath, path: &str) -> Container {
    let container = create(store, "m1");
    let (usual, rootfs) = (container.dir().join("rootfs"), store.as_path().join(path));
    fs::rename(&usual, &rootfs).unwrap();
    let [usual, rootfs] = [&usual, &rootfs].map(|path| path.to_str().unwrap());
    let file = container.config_file();
    write(&file, &read(&file).replace(usual, rootfs));
    Container::open(store, "m1").unwrap()
}

/// A clone, and a container that is made of a new snapshot.
fn copies(original: &Container) -> [Container; 2] {
    let options = CloneOptions::new();
    done(original.snapshot(&SnapshotOptions::new(), LONG));
    [
        done(original.clone_to(name("m2"), &options, LONG)),
        done(original.restore_snapshot_as("snap0", name("m3"), &options, LONG)),
    ]
}

fn assert_copies_and_rename_are_unsupported(original: Container) {
    let options = CloneOptions::new();
    done(original.snapshot(&SnapshotOptions::new(), LONG));
    for refused in [
        original.clone_to(name("m2"), &options, LONG),
        original.restore_snapshot_as("snap0", name("m3"), &options, LONG),
        original.rename(name("m4"), LONG),
    ] {
        assert_eq!(kind(refused), ErrorKind::Unsupported);
    }
}

#[test]
#[ignore = "runs inside a node"]
fn inner_an_outside_include_with_a_path_into_the_directory_is_refused() {
    let store = store("outside-include");
    let (original, include) = (create(&store, "m1"), store.as_path().join(".a.conf"));
    write(&original.dir().join("data/f"), "original");
    let entry = bind_entry(&original.dir().join("data"), "a");
    write(&include, &format!("lxc.mount.entry = {entry}"));
    let line = format!("lxc.include = {}\n", include.display());
    assert_copies_and_rename_are_unsupported(configured(&original, &line));
}

#[test]
#[ignore = "runs inside a node"]
fn inner_an_outside_fstab_with_a_path_into_the_directory_is_refused() {
    let store = store("outside-fstab");
    let (original, fstab) = (create(&store, "m1"), store.as_path().join(".fstab"));
    let target = original.dir().join("rootfs/a");
    write(
        &fstab,
        &bind_entry(Path::new("/tmp"), target.to_str().unwrap()),
    );
    let line = format!("lxc.mount.fstab = {}\n", fstab.display());
    assert_copies_and_rename_are_unsupported(configured(&original, &line));
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_copy_mounts_from_its_own_root_file_system() {
    let original = with_rootfs_at(&store("outside-source"), ".root");
    let source = original.lxcpath().as_path().join(".root/data");
    write(&source.join("f"), "original");
    let line = format!("lxc.mount.entry = {}", bind_entry(&source, "a"));
    let program = source.with_file_name("bin/true");
    let hook = format!("lxc.hook.pre-start = {}\n", program.display());
    let original = configured(&original, &format!("{line}{hook}"));
    for copy in copies(&original) {
        assert!(read(&copy.config_file()).contains(&hook));
        start(&copy);
        assert_eq!(sh(&copy, "echo copy >/a/f; cat /data/f"), "copy");
        stop(&copy);
    }
    assert_eq!(read(&source.join("f")), "original");
    done(original.restore_snapshot("snap0", &RestoreOptions::new(), LONG));
    assert!(read(&original.config_file()).contains(&line));
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_copy_keeps_a_mount_into_a_root_file_system_with_another_name() {
    let original = with_rootfs_at(&store("other-name"), "m1/root");
    write(&original.dir().join("data/f"), "data");
    let line = "lxc.mount.entry = @/data @/root/tmp none bind 0 0\n";
    for copy in copies(&configured(&original, line)) {
        start(&copy);
        assert_eq!(sh(&copy, "cat /tmp/f"), "data");
        stop(&copy);
    }
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_clone_is_refused_if_it_would_mount_from_a_snapshot() {
    let original = create(&store("from-snapshot"), "m1");
    done(original.snapshot(&SnapshotOptions::new(), LONG));
    let line = "lxc.mount.entry = @/snaps/snap0/rootfs/etc tmp none bind,ro 0 0\n";
    let refused = configured(&original, line).clone_to(name("m2"), &CloneOptions::new(), LONG);
    let error = refused.unwrap_err();
    assert!(error.to_string().contains("snap0/rootfs/etc"), "{error}");
    assert!(!error.may_have_taken_effect());
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_rename_is_refused_if_it_would_break_a_link() {
    let store = store("absolute-link");
    let dir = create(&store, "m1").dir();
    let link = dir.join("rootfs");
    fs::rename(&link, dir.join("v1")).unwrap();
    let rename = || Container::open(&store, "m1")?.rename(name("m2"), LONG);
    for target in [dir.join("v1"), "../m1/v1".into()] {
        symlink(target, &link).unwrap();
        assert_eq!(kind(rename()), ErrorKind::Unsupported);
        fs::remove_file(&link).unwrap();
    }
    symlink("v1", &link).unwrap();
    assert!(done(rename()).dir().join("rootfs/etc").is_dir());
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_relative_link_among_includes_leads_to_the_same_file_in_a_copy() {
    let store = store("relative-link");
    let original = create(&store, "m1");
    write(&store.as_path().join(".shared"), "lxc.start.delay = 7\n");
    fs::create_dir(original.dir().join("conf.d")).unwrap();
    symlink("../../.shared", original.dir().join("conf.d/a.conf")).unwrap();
    for copy in copies(&configured(&original, "lxc.include = @/conf.d\n")) {
        assert_eq!(copy.config_item("lxc.start.delay").unwrap().unwrap(), "7");
    }
}

#[test]
#[ignore = "runs inside a node"]
fn inner_an_overlay_clone_has_the_mounts_of_its_original_or_is_refused() {
    let store = store("overlay-mounts");
    let original = create(&store, "m1");
    let file = original.config_file();
    write(&file, &read(&file).replace("= btrfs:", "= dir:"));
    let rootfs = original.dir().join("rootfs");
    let subvolume = rootfs.with_file_name("subvolume");
    fs::rename(&rootfs, &subvolume).unwrap();
    oracle(
        "cp",
        &["-a", subvolume.to_str().unwrap(), rootfs.to_str().unwrap()],
    );
    write(&original.dir().join("data/f"), "data");
    let overlay = CloneOptions::new().snapshot_by("overlay");

    let line = "lxc.mount.entry = @/data @/rootfs/tmp none bind 0 0\n\
        # lxc.mount.entry = @/rootfs/etc mnt none bind 0 0\n";
    let original = configured(&original, line);
    let clone = done(original.clone_to(name("m2"), &overlay, LONG));
    start(&clone);
    assert_eq!(sh(&clone, "cat /tmp/f"), "data");
    stop(&clone);

    let line = "lxc.mount.entry = @/rootfs/etc tmp none bind 0 0\n";
    let refused = configured(&original, line).clone_to(name("m3"), &overlay, LONG);
    let error = refused.unwrap_err();
    assert!(error.to_string().contains("rootfs/etc"), "{error}");
    assert!(!error.may_have_taken_effect());
}
