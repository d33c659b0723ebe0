//! Deletions and restores beside files that another container, or the host, still needs.

use std::fs;
use std::path::Path;

use lxc_rs::{
    CloneOptions, Container, ErrorKind, LxcPath, RestoreOptions, SnapshotOptions, partial,
};
use nix::mount::umount;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};

use crate::common::*;
use crate::layouts::{configured, kind, naming, read, write};

/// A container whose root file system is a directory with the file `f`.
fn in_directory(store: &LxcPath, called: &str, rootfs: &Path) -> Container {
    write(&rootfs.join("f"), "kept");
    naming(store, called, "dir", rootfs)
}

/// An overlay with its upper directory where liblxc puts it.
fn overlay_on(store: &LxcPath, called: &str, lower: &Path) -> Container {
    let upper = store.as_path().join(called).join("overlay/delta");
    fs::create_dir_all(&upper).unwrap();
    let layers = format!("{}:{}", lower.display(), upper.display());
    naming(store, called, "overlay", Path::new(&layers))
}

fn reopened(container: &Container) -> Container {
    Container::open(container.lxcpath(), container.name().as_str()).unwrap()
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_clone_in_another_lxcpath_protects_a_lower_layer_in_its_original() {
    let (store, other) = (store("own-lower"), store("own-lower-clones"));
    let lower = store.as_path().join("m1/rootfs");
    write(&lower.join("f"), "kept");
    let original = overlay_on(&store, "m1", &lower);
    done(original.snapshot(&SnapshotOptions::new().allow_copy(), LONG));
    let options = CloneOptions::new().lxcpath(&other);
    for from_snapshot in [false, true] {
        let clone = done(match from_snapshot {
            false => original.clone_to(name("m2"), &options, LONG),
            true => original.restore_snapshot_as("snap0", name("m2"), &options, LONG),
        });
        let refused = reopened(&original).destroy_with_snapshots(LONG);
        assert_eq!(kind(refused), ErrorKind::HasSnapshots);
        done(clone.destroy(LONG));
    }
    done(original.destroy_with_snapshots(LONG));
}

#[test]
#[ignore = "runs inside a node"]
fn inner_discard_keeps_an_unmanaged_root_file_system() {
    let store = store("unmanaged");
    let rootfs = store.as_path().join(".root");
    let container = in_directory(&store, "m1", &rootfs);
    let dir = configured(&container, "lxc.rootfs.managed = 0\n").dir();
    write(&dir.join("partial"), "");
    done(partial::discard(&store, &name("m1"), LONG));
    assert!(!dir.exists());
    assert_eq!(read(&rootfs.join("f")), "kept");
}

#[test]
#[ignore = "runs inside a node"]
fn inner_destroy_keeps_the_image_of_another_container() {
    let store = store("copied-loop");
    let image = store.as_path().join("m1/rootdev");
    write(&image, "kept");
    let owner = naming(&store, "m1", "loop", &image);
    done(naming(&store, "m2", "loop", &image).destroy(LONG));
    assert_eq!(read(&image), "kept");
    done(owner.destroy(LONG));
    assert!(!image.exists());
}

#[test]
#[ignore = "runs inside a node"]
fn inner_destroy_of_a_loop_container_refuses_a_mount_in_its_directory() {
    let store = store("mounted-loop");
    let [image, data, host] = ["m1/rootdev", "m1/data", ".host"].map(|it| store.as_path().join(it));
    write(&image, "");
    write(&host.join("f"), "kept");
    bind_mount(&host, &data);
    let refused = naming(&store, "m1", "loop", &image).destroy(LONG);
    umount(&data).unwrap();
    assert_eq!(read(&host.join("f")), "kept");
    assert!(!refused.unwrap_err().may_have_taken_effect());
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_snapshot_that_is_its_containers_lower_layer_goes_only_with_the_container() {
    let store = store("on-own-snapshot");
    let plain = in_directory(&store, "m1", &store.as_path().join("m1/rootfs"));
    let copying = SnapshotOptions::new().allow_copy();
    let lower = done(plain.snapshot(&copying, LONG)).dir.join("rootfs");
    let overlay = overlay_on(&store, "m1", &lower);
    for refused in [
        overlay.destroy_snapshot("snap0", LONG),
        overlay.destroy_all_snapshots(LONG),
    ] {
        assert_eq!(kind(refused), ErrorKind::HasSnapshots);
    }
    assert_eq!(read(&lower.join("f")), "kept");
    let renamed = done(overlay.rename(name("m2"), LONG));
    done(renamed.destroy_with_snapshots(LONG));
}

#[test]
#[ignore = "runs inside a node"]
fn inner_destroy_refuses_a_directory_with_another_containers_root_file_system() {
    let store = store("lodger");
    let host = in_directory(&store, "m1", &store.as_path().join("m1/rootfs"));
    let rootfs = host.dir().join("m2-root");
    let lodger = in_directory(&store, "m2", &rootfs);
    assert_eq!(kind(reopened(&host).destroy(LONG)), ErrorKind::HasSnapshots);
    assert_eq!(read(&rootfs.join("f")), "kept");
    done(lodger.destroy(LONG));
    done(host.destroy(LONG));
}

#[test]
#[ignore = "runs inside a node"]
fn inner_a_destroy_marks_the_container_before_the_script_of_a_hook_goes() {
    let store = store("hooked");
    let container = in_directory(&store, "m1", &store.as_path().join(".root"));
    write(&container.dir().join("a.sh"), "exit 0\n");
    let container = configured(&container, "lxc.hook.destroy = /bin/sh @/a.sh\n");
    let changes = Inotify::init(InitFlags::IN_NONBLOCK).unwrap();
    let kinds = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE;
    changes.add_watch(&container.dir(), kinds).unwrap();
    done(container.destroy(LONG));

    let events = changes.read_events().unwrap().into_iter();
    let names = Vec::from_iter(events.filter_map(|event| event.name));
    assert_eq!(names, ["partial", "config", "a.sh", "partial"]);
}

#[test]
#[ignore = "runs inside a node"]
fn inner_an_overlay_on_a_snapshot_does_not_prevent_a_restore() {
    let store = store("on-snapshot");
    let file = store.as_path().join("m1/rootfs/f");
    let container = in_directory(&store, "m1", file.parent().unwrap());
    done(container.snapshot(&SnapshotOptions::new().allow_copy(), LONG));
    let over = CloneOptions::new().snapshot_by("overlay");
    done(container.restore_snapshot_as("snap0", name("m2"), &over, LONG));
    write(&file, "new");
    done(container.restore_snapshot("snap0", &RestoreOptions::new().allow_copy(), LONG));
    assert_eq!(read(&file), "kept");
}
