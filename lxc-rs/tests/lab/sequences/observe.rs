//! Reads containers without the library.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount, umount};

use crate::common::oracle;

/// The files of a root file system, each with its metadata and content.
pub(super) type Tree = BTreeMap<PathBuf, String>;

/// The value of the last line with a key in a container's own file.
pub(super) fn item(dir: &Path, key: &str) -> Option<String> {
    let text = fs::read_to_string(dir.join("config")).unwrap();
    let mut items = text.lines().filter_map(|line| line.split_once('='));
    let (_, value) = items.rfind(|(own, _)| own.trim() == key)?;
    Some(value.trim().to_owned())
}

/// Gives `look` the root file system of the container or snapshot in `dir`, as the container would see it.
pub(super) fn with_root<T>(dir: &Path, look: impl FnOnce(&Path) -> T) -> T {
    let rootfs = item(dir, "lxc.rootfs.path").unwrap();
    let parts = Vec::from_iter(rootfs.split(':'));
    assert!(
        Path::new(parts.last().unwrap()).starts_with(dir),
        "{dir:?} has {rootfs}"
    );
    let ["overlay", lower, upper] = parts[..] else {
        return look(Path::new(parts[1]));
    };
    let (at, work) = (
        Path::new("/run/merged"),
        Path::new(upper).with_file_name("work"),
    );
    fs::create_dir_all(at).unwrap();
    let options = format!(
        "lowerdir={lower},upperdir={upper},workdir={}",
        work.display()
    );
    let kind = Some("overlay");
    mount(kind, at, kind, MsFlags::empty(), Some(&*options))
        .unwrap_or_else(|error| panic!("{rootfs}: {error}"));
    let seen = look(at);
    umount(at).unwrap();
    seen
}

pub(super) fn tree(root: &Path) -> Tree {
    let (mut tree, mut next) = (Tree::new(), vec![root.to_owned()]);
    while let Some(path) = next.pop() {
        let metadata = path.symlink_metadata().unwrap();
        let content = if metadata.is_dir() {
            next.extend(
                fs::read_dir(&path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
            String::new()
        } else if metadata.is_symlink() {
            fs::read_link(&path).unwrap().display().to_string()
        } else {
            fs::read_to_string(&path).unwrap()
        };
        let acl = xattr::get(&path, "system.posix_acl_access").unwrap_or_default();
        let (mode, user) = (metadata.mode(), metadata.uid());
        tree.insert(
            path.strip_prefix(root).unwrap().to_owned(),
            format!("{mode:o} {user} {acl:?} {content}"),
        );
    }
    tree
}

/// The limit and the parent group of a subvolume, as `btrfs qgroup show` prints them.
pub(super) fn quota(subvolume: &Path) -> (String, String) {
    let shown = oracle(
        "btrfs",
        &[
            "qgroup",
            "show",
            "-rpf",
            "--raw",
            subvolume.to_str().unwrap(),
        ],
    );
    let row = Vec::from_iter(shown.lines().last().unwrap().split_whitespace());
    (row[3].to_owned(), row[4].to_owned())
}

/// The numbers of this process's threads and descriptors.
pub(super) fn resources() -> [usize; 2] {
    ["task", "fd"].map(|kind| fs::read_dir(format!("/proc/self/{kind}")).unwrap().count())
}
