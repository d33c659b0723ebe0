//! Containers whose files are not all in a subvolume `rootfs` of their directory.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use btrfs_ops::{Bytes, Quotas, Subvolume};
use lxc_rs::{
    CloneOptions, Container, CreateSpec, ErrorKind, LxcPath, Outcome, RestoreOptions,
    SnapshotOptions,
};
use nix::mount::umount;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};

use crate::common::*;

#[test]
fn containers_with_other_layouts_are_copied_and_destroyed_on_a_node() {
    let tests = [
        "layouts::inner_a_copy_has_its_own_data_wherever_that_is_named",
        "layouts::inner_a_restore_brings_back_includes_and_keeps_data",
        "layouts::inner_destroy_deletes_only_what_is_its_own_and_unused",
        "layouts::inner_a_restore_knows_subvolumes_in_a_directory_and_behind_a_link",
        "layouts::inner_a_copy_needs_neither_btrfs_nor_free_quota",
        "layouts::inner_a_destroy_marks_the_container_before_its_includes_go",
        "layouts::inner_paths_through_a_linked_lxcpath_are_the_containers_own",
        "layouts::inner_restore_and_destroy_refuse_before_they_change_anything",
        "layouts::inner_the_base_of_a_hand_written_overlay_is_kept",
        "layouts::inner_a_clone_keeps_its_mounts_and_outlives_its_original",
        "layouts::inner_kept_capabilities_replace_the_dropped_ones_of_the_defaults",
        "needed_files::inner_a_clone_in_another_lxcpath_protects_a_lower_layer_in_its_original",
        "needed_files::inner_discard_keeps_an_unmanaged_root_file_system",
        "needed_files::inner_destroy_keeps_the_image_of_another_container",
        "needed_files::inner_destroy_of_a_loop_container_refuses_a_mount_in_its_directory",
        "needed_files::inner_a_snapshot_that_is_its_containers_lower_layer_goes_only_with_the_container",
        "needed_files::inner_destroy_refuses_a_directory_with_another_containers_root_file_system",
        "needed_files::inner_a_destroy_marks_the_container_before_the_script_of_a_hook_goes",
        "needed_files::inner_an_overlay_on_a_snapshot_does_not_prevent_a_restore",
        "named_paths::inner_an_outside_include_with_a_path_into_the_directory_is_refused",
        "named_paths::inner_an_outside_fstab_with_a_path_into_the_directory_is_refused",
        "named_paths::inner_a_copy_mounts_from_its_own_root_file_system",
        "named_paths::inner_a_copy_keeps_a_mount_into_a_root_file_system_with_another_name",
        "named_paths::inner_a_clone_is_refused_if_it_would_mount_from_a_snapshot",
        "named_paths::inner_an_overlay_clone_has_the_mounts_of_its_original_or_is_refused",
        "named_paths::inner_a_rename_is_refused_if_it_would_break_a_link",
        "named_paths::inner_a_relative_link_among_includes_leads_to_the_same_file_in_a_copy",
    ];
    in_node(&tests, &[]);
}

pub(crate) fn write(file: &Path, text: &str) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, text).unwrap();
}

pub(crate) fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap()
}

/// Adds lines to the configuration, with `@` for the container's directory.
pub(crate) fn configured(container: &Container, lines: &str) -> Container {
    let lines = lines.replace('@', container.dir().to_str().unwrap());
    let file = container.config_file();
    write(&file, &(read(&file) + &lines));
    Container::open(container.lxcpath(), container.name().as_str()).unwrap()
}

/// A container whose configuration was written by hand.
pub(crate) fn naming(store: &LxcPath, called: &str, driver: &str, rootfs: &Path) -> Container {
    let config = format!("lxc.rootfs.path = {driver}:{}\n", rootfs.display());
    write(&store.as_path().join(called).join("config"), &config);
    Container::open(store, called).unwrap()
}

pub(crate) fn bind_entry(source: &Path, target: &str) -> String {
    format!("{} {target} none bind,create=dir 0 0\n", source.display())
}

pub(crate) fn kind<T: std::fmt::Debug>(refused: lxc_rs::Result<Outcome<T>>) -> ErrorKind {
    refused.unwrap_err().kind()
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_copy_has_its_own_data_wherever_that_is_named() {
    let original = create(&store("named"), "m1");
    let dir = original.dir();
    for file in ["data/app.conf", "data/f", "my data/f", "more/f", "logs/f"] {
        write(&dir.join(file), "original");
    }
    fs::set_permissions(dir.join("data"), fs::Permissions::from_mode(0o750)).unwrap();
    let included = format!("lxc.mount.entry = {}", bind_entry(&dir.join("more"), "c"));
    write(&dir.join("conf.d/more.conf"), &included);
    let original = configured(
        &original,
        "lxc.mount.entry = @/data/app.conf app.conf none bind,create=file 0 0
lxc.mount.entry = @/data a none bind,create=dir 0 0
lxc.mount.entry = @/my\\040data b none bind,create=dir 0 0
lxc.mount.entry = @/config config none bind,ro,create=file 0 0
lxc.include = @/conf.d/
lxc.console.logfile = @/logs/console
lxc.rootfs.managed = 0
",
    );
    let (options, snapshot) = (
        CloneOptions::new(),
        done(original.snapshot(&SnapshotOptions::new(), LONG)),
    );
    for copy in [
        done(original.clone_to(name("m2"), &options, LONG)),
        done(original.restore_snapshot_as(&snapshot.name, name("m3"), &options, LONG)),
    ] {
        start(&copy);
        let script = "cat /app.conf /[abc]/f; for f in /app.conf /[abc]/f; do echo copy >$f; done";
        assert_eq!(sh(&copy, script), "original".repeat(4));
        stop(&copy);
        let mode = fs::metadata(copy.dir().join("data")).unwrap().permissions();
        assert_eq!(mode.mode() & 0o777, 0o750);
        for file in ["data/app.conf", "data/f", "my data/f", "more/f"] {
            assert_eq!(read(&dir.join(file)), "original", "{file}");
        }
        done(copy.destroy(LONG));
    }

    symlink(dir.join("data"), dir.join("current")).unwrap();
    let linked = configured(&original, "lxc.mount.entry = @/current d none bind 0 0\n");
    let refused = linked.clone_to(name("m4"), &options, LONG).unwrap_err();
    assert!(
        refused.to_string().contains("current is a link"),
        "{refused}"
    );
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_restore_brings_back_includes_and_keeps_data() {
    let container = create(&store("included"), "m1");
    let dir = container.dir();
    let fstab = bind_entry(&dir.join("data"), "a");
    let files = [
        ("own.conf", "lxc.start.delay = 1\n"),
        ("conf.d/one.conf", "lxc.start.order = 1\n"),
        ("fstab", &fstab),
    ];
    for (file, text) in files.into_iter().chain([("data/f", "old"), ("db", "old")]) {
        write(&dir.join(file), text);
    }
    let lines = "lxc.include = @/own.conf\nlxc.include = @/conf.d\nlxc.mount.fstab = @/fstab
lxc.mount.entry = @/db db none bind,create=file 0 0\n";
    let container = configured(&container, lines);
    let snapshot = done(container.snapshot(&SnapshotOptions::new(), LONG));
    for file in [
        "own.conf",
        "conf.d/one.conf",
        "conf.d/two.conf",
        "fstab",
        "data/f",
        "db",
    ] {
        write(&dir.join(file), "# new\n");
    }
    done(container.restore_snapshot(&snapshot.name, &RestoreOptions::new(), LONG));
    for (file, text) in files
        .into_iter()
        .chain([("data/f", "# new\n"), ("db", "# new\n")])
    {
        assert_eq!(read(&dir.join(file)), text);
    }
    assert!(!dir.join("conf.d/two.conf").exists());
}

#[test]
#[ignore = "runs inside a node"]
fn inner_destroy_deletes_only_what_is_its_own_and_unused() {
    let store = store("shared");
    let volumes = store.as_path().join(".volumes");
    let (rootfs, elsewhere) = (volumes.join("root"), volumes.join("elsewhere"));
    let file = rootfs.join("srv/jail/f");
    write(&file, "kept");
    write(&volumes.join("config"), "of another program");
    let last = naming(&store, "m1", "dir", &rootfs);
    for path in [rootfs.clone(), rootfs.join("srv/jail")] {
        done(naming(&store, "m2", "dir", &path).destroy(LONG));
        assert_eq!(read(&file), "kept");
    }

    let inside = last.dir().join("data");
    for dir in [&elsewhere, &inside] {
        fs::create_dir(dir).unwrap();
    }
    for (source, target) in [(&rootfs, &elsewhere), (&elsewhere, &inside)] {
        bind_mount(source, target);
        let refused = Container::open(&store, "m1").unwrap().destroy(LONG);
        assert!(!refused.unwrap_err().may_have_taken_effect());
        assert_eq!(read(&file), "kept");
        umount(target).unwrap();
    }
    done(last.destroy(LONG));
    assert!(!rootfs.exists());
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_restore_knows_subvolumes_in_a_directory_and_behind_a_link() {
    let store = store("inside");
    let rootfs = store.as_path().join("m1/rootfs");
    write(&rootfs.join("data/f"), "old");
    let container = naming(&store, "m1", "dir", &rootfs);
    let copying = SnapshotOptions::new().allow_copy();
    let snapshot = done(container.snapshot(&copying, LONG)).name;
    Subvolume::create_path(rootfs.join("data/volume")).unwrap();
    let options = RestoreOptions::new().allow_copy();
    let refused = container.restore_snapshot(&snapshot, &options, LONG);
    assert_eq!(kind(refused), ErrorKind::NestedSubvolumes);
    done(container.restore_snapshot(&snapshot, &options.lose_nested_subvolumes(), LONG));

    let (container, real) = (create(&store, "m2"), store.as_path().join(".real"));
    let link = container.dir().join("rootfs");
    fs::rename(&link, &real).unwrap();
    symlink(&real, &link).unwrap();
    let snapshot = done(container.snapshot(&SnapshotOptions::new(), LONG)).name;
    write(&real.join("new"), "");
    done(container.restore_snapshot(&snapshot, &RestoreOptions::new(), LONG));
    assert!(link.is_symlink() && !real.join("new").exists());
    done(container.destroy_with_snapshots(LONG));
    assert!(!real.exists());
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_copy_needs_neither_btrfs_nor_free_quota() {
    let original = create(&store("full"), "m1");
    let path = original.dir().join("rootfs");
    write(&path.join("etc/hostname"), "m1");
    oracle("chattr", &["+C", path.join("tmp").to_str().unwrap()]);
    oracle("chattr", &["+c", path.join("root").to_str().unwrap()]);
    let memory = tempfile::tempdir_in("/run").unwrap();
    let elsewhere = LxcPath::new(memory.path()).unwrap();
    let options = CloneOptions::new().lxcpath(&elsewhere).copy();
    let copy = done(original.clone_to(name("m2"), &options, LONG));
    assert_eq!(read(&copy.dir().join("rootfs/etc/hostname")), "m2");

    let (root, limit) = (Subvolume::open(&path).unwrap(), Some(Bytes(1 << 20)));
    btrfs_ops::enable_quotas(&root, false).unwrap();
    btrfs_ops::wait_quota_rescan(&root, LONG).unwrap();
    btrfs_ops::limit_qgroup(&root, root.id().unwrap().into(), limit, None).unwrap();
    let copy = done(original.clone_to(name("m3"), &CloneOptions::new(), LONG));
    assert_eq!(read(&copy.dir().join("rootfs/etc/hostname")), "m3");
    let id = Subvolume::open(copy.dir().join("rootfs")).unwrap().id();
    assert_eq!(
        Quotas::read(&root).unwrap().of(id.unwrap()).max_referenced,
        limit
    );
    btrfs_ops::disable_quotas(&root).unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn inner_kept_capabilities_replace_the_dropped_ones_of_the_defaults() {
    let spec = CreateSpec::new(name("m1")).config("lxc.cap.keep", "chown kill");
    let container = done(Container::create(
        &store("kept"),
        spec.populate_send(minimal),
        LONG,
    ));
    start(&container);
    let status = format!("/proc/{}/status", container.init_pid().unwrap().unwrap());
    let status = read(Path::new(&status));
    stop(&container);
    assert!(status.contains("CapBnd:\t0000000000000021") && status.contains("Seccomp:\t2"));
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_destroy_marks_the_container_before_its_includes_go() {
    let store = store("stopped");
    let mut container = create(&store, "m1");
    let dir = container.dir();
    fs::write(dir.join("own.conf"), "").unwrap();
    container
        .set_config_item("lxc.include", dir.join("own.conf"))
        .unwrap();
    container.save_config().unwrap();
    let changes = Inotify::init(InitFlags::IN_NONBLOCK).unwrap();
    let kinds = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE;
    changes.add_watch(&dir, kinds).unwrap();
    done(container.destroy(LONG));

    let events = changes.read_events().unwrap().into_iter();
    let names = Vec::from_iter(events.filter_map(|event| event.name));
    assert_eq!(
        names,
        ["rootfs", "partial", "config", "own.conf", "partial"]
    );
}

#[test]
#[ignore = "runs inside a node"]
fn inner_paths_through_a_linked_lxcpath_are_the_containers_own() {
    let store = store("linked");
    let link = store.as_path().with_file_name("link-to-linked");
    symlink(store.as_path(), &link).unwrap();
    let original = create(&store, "m1");
    write(&original.dir().join("data/f"), "original");
    let file = configured(
        &original,
        "lxc.mount.entry = @/data a none bind,create=dir 0 0\n",
    );
    let [real, spelled] = [store.as_path(), &link].map(|path| path.to_str().unwrap());
    write(
        &file.config_file(),
        &read(&file.config_file()).replace(real, spelled),
    );

    let original = Container::open(&store, "m1").unwrap();
    let copy = done(original.clone_to(name("m2"), &CloneOptions::new(), LONG));
    let renamed = done(original.rename(name("m3"), LONG));
    for container in [copy, renamed] {
        start(&container);
        assert_eq!(sh(&container, "cat /a/f; echo changed >/a/f"), "original");
        stop(&container);
    }
}

#[test]
#[ignore = "runs inside a node"]
fn inner_restore_and_destroy_refuse_before_they_change_anything() {
    let store = store("guarded");
    let owner = create(&store, "m1");
    let (rootfs, data) = (owner.dir().join("rootfs"), owner.dir().join("data"));
    let (elsewhere, ran) = (store.as_path().join(".mnt"), store.as_path().join(".ran"));
    for dir in [&elsewhere, &data] {
        fs::create_dir(dir).unwrap();
    }
    let hook = format!("lxc.hook.destroy = /bin/sh -c ': >{}'\n", ran.display());
    let owner = configured(&owner, &hook);
    let borrower = naming(&store, "m2", "btrfs", &rootfs);
    for container in [&owner, &borrower] {
        done(container.snapshot(&SnapshotOptions::new(), LONG));
    }
    write(&rootfs.join("new"), "kept");
    let is_refused = |result: lxc_rs::Result<Outcome>| {
        assert!(!result.unwrap_err().may_have_taken_effect());
        assert_eq!(read(&rootfs.join("new")), "kept");
        assert!(owner.snapshots().unwrap().len() == 1 && !ran.exists());
    };
    let restore = |it: &Container| it.restore_snapshot("snap0", &RestoreOptions::new(), LONG);
    is_refused(restore(&borrower));
    done(borrower.destroy_with_snapshots(LONG));
    let inside = rootfs.join("tmp");
    for (source, target) in [
        (&inside, &elsewhere),
        (&elsewhere, &inside),
        (&data, &elsewhere),
    ] {
        bind_mount(source, target);
        if *source != data {
            is_refused(restore(&owner));
        }
        is_refused(
            Container::open(&store, "m1")
                .unwrap()
                .destroy_with_snapshots(LONG),
        );
        umount(target).unwrap();
    }
}

#[test]
#[ignore = "runs inside a node"]
fn inner_the_base_of_a_hand_written_overlay_is_kept() {
    let store = store("layered");
    let base = create(&store, "m1");
    done(base.snapshot(&SnapshotOptions::new(), LONG));
    let (lower, upper) = (base.dir().join("rootfs"), store.as_path().join("m2/delta"));
    write(&lower.join("new"), "kept");
    fs::create_dir_all(&upper).unwrap();
    let layers = format!("{}:{}", lower.display(), upper.display());
    let overlay = naming(&store, "m2", "overlay", Path::new(&layers));
    let open = || Container::open(&store, "m1").unwrap();
    for refused in [
        open().destroy_with_snapshots(LONG).map(drop),
        open().rename(name("m3"), LONG).map(drop),
        (base.restore_snapshot("snap0", &RestoreOptions::new(), LONG)).map(drop),
    ] {
        let error = refused.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::HasSnapshots);
        assert!(error.to_string().contains("m2"), "{error}");
    }
    done(overlay.destroy(LONG));
    assert_eq!(read(&lower.join("new")), "kept");
    done(base.destroy_with_snapshots(LONG));
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_clone_keeps_its_mounts_and_outlives_its_original() {
    let store = store("outlived");
    let (original, shared) = (create(&store, "m1"), store.as_path().join(".shared"));
    let dir = original.dir();
    write(&shared.join("f"), "shared");
    write(&shared.join("common.conf"), "lxc.start.delay = 1\n");
    symlink(&shared, dir.join("link")).unwrap();
    symlink(shared.join("common.conf"), dir.join("common.conf")).unwrap();
    Subvolume::create_path(dir.join("volume")).unwrap();
    fs::create_dir(dir.join("volume/below")).unwrap();
    write(&dir.join("image"), "");
    oracle("chattr", &["+C", dir.join("image").to_str().unwrap()]);
    let original = configured(
        &original,
        "lxc.include = @/common.conf
lxc.mount.entry = @/link @/rootfs/a none bind,create=dir 0 0
lxc.mount.entry = @/volume b none rbind,create=dir 0 0
lxc.mount.entry = @/image image none bind,create=file 0 0
",
    );
    let clone = |it: &Container, called| it.clone_to(name(called), &CloneOptions::new(), LONG);
    bind_mount(&shared, &dir.join("volume/below"));
    let refused = clone(&original, "m2").unwrap_err();
    assert!(refused.to_string().contains("volume/below"), "{refused}");
    umount(&dir.join("volume/below")).unwrap();

    let copy = done(clone(&original, "m2"));
    done(original.destroy(LONG));
    assert!(btrfs_ops::is_subvolume(copy.dir().join("volume")).unwrap());
    let flags = oracle("lsattr", &[copy.dir().join("image").to_str().unwrap()]);
    assert!(flags.contains("-C-"), "{flags}");

    // Its root file system is now outside of its directory.
    let (inside, outside) = (copy.dir().join("rootfs"), store.as_path().join(".root"));
    fs::rename(&inside, &outside).unwrap();
    let [inside, outside] = [&inside, &outside].map(|path| path.to_str().unwrap());
    write(
        &copy.config_file(),
        &read(&copy.config_file()).replace(inside, outside),
    );
    let copy = Container::open(&store, "m2").unwrap();
    for container in [done(clone(&copy, "m3")), copy] {
        start(&container);
        assert_eq!(sh(&container, "cat /a/f"), "shared");
        stop(&container);
    }
}
