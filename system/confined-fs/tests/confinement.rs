//! No call leaves its root, whatever the tree contains or becomes.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use confined_fs::{Attributes, Dir, Error, Flow, Special, Step, copy};
use rustix::fs::{CWD, RenameFlags, renameat_with};

/// A directory with `root` and `host/marker`; `root/dir` and `root/file` are links to the latter.
struct Scene(tempfile::TempDir);

impl Scene {
    fn new() -> Self {
        let scene = Self(tempfile::tempdir().unwrap());
        for dir in ["root", "host"] {
            fs::create_dir(scene.at(dir)).unwrap();
        }
        fs::write(scene.at("host/marker"), "host").unwrap();
        symlink(scene.at("host"), scene.at("root/dir")).unwrap();
        symlink("../host/marker", scene.at("root/file")).unwrap();
        scene
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn dir(&self, path: &str) -> Dir {
        Dir::open(self.0.path())
            .unwrap()
            .create_dirs(path, 0o755)
            .unwrap()
    }

    fn host(&self) -> impl PartialEq + std::fmt::Debug + use<> {
        let state = |path| {
            let metadata = fs::metadata(self.at(path)).unwrap();
            (metadata.ctime(), metadata.ctime_nsec(), metadata.nlink())
        };
        let content = fs::read(self.at("host/marker")).unwrap();
        (state("host"), state("host/marker"), content)
    }
}

fn remove_tree(dir: &Dir, name: &str) -> Result<(), Error> {
    dir.remove_tree(name, |_| Ok(false))
}

#[test]
fn paths_that_leave_the_root_by_symlink_dot_dot_or_leading_slash_are_refused() {
    let scene = Scene::new();
    let (root, before) = (scene.dir("root"), scene.host());
    let absolute = scene.at("host/marker");
    for path in ["dir/marker", "../host/marker", absolute.to_str().unwrap()] {
        let new = format!("{path}2");
        let errors = [
            root.inode(path).err(),
            root.replace(path, b"x", 0o644, None).err(),
            root.remove(path).err(),
            remove_tree(&root, path).err(),
            root.hard_link(path, "link").err(),
            root.rename(path, "moved").err(),
            root.rename("file", &new).err(),
            root.create_dirs(&new, 0o755).err(),
            root.create_file(&new).err(),
            root.create_special(&new, &Special::Fifo).err(),
        ];
        for error in errors.map(Option::unwrap) {
            let refused = error.is_obstructed() || error.kind() == ErrorKind::InvalidInput;
            assert!(refused, "{path}: {error}");
        }
    }
    assert!(remove_tree(&root, "..").is_err());

    let link = root.inode("file").unwrap();
    assert_eq!(link.read(100).unwrap(), None);
    assert!(link.open_writable().is_err() && root.create_file("file").is_err());
    let mut attributes = Attributes::of(&link).unwrap();
    attributes.xattrs.push(("user.a".into(), b"b".into()));
    let mut lost = Vec::new();
    attributes.apply(&link, "file".as_ref(), &mut lost).unwrap();
    assert_eq!(lost.len(), 1);
    root.replace("file", b"own", 0o640, None).unwrap();
    assert_eq!(
        root.inode("file").unwrap().read(3).unwrap().unwrap(),
        b"own"
    );
    assert_eq!(root.inode("file").unwrap().read(2).unwrap(), None);
    remove_tree(&scene.dir(""), "root").unwrap();
    assert_eq!(scene.host(), before);
}

#[test]
fn swapping_a_directory_during_a_copy_exposes_no_file_outside_the_root() {
    let scene = Scene::new();
    let (root, before) = (scene.dir("root"), scene.host());
    root.replace("real/marker", b"own", 0o644, None).unwrap();
    let done = AtomicBool::new(false);
    std::thread::scope(|threads| {
        threads.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                let _ = renameat_with(&root, "real", &root, "dir", RenameFlags::EXCHANGE);
            }
        });
        let copies = scene.dir("copies");
        let rounds = (0..200).map(|round| {
            let to = copies.create_dir(round.to_string(), 0o700)?;
            let _ = root.replace("real/marker", b"own", 0o644, None);
            copy(&root, &to, &mut ()).map(drop)
        });
        let result: Result<(), Error> = rounds.collect();
        done.store(true, Ordering::Relaxed);
        result.unwrap();
    });
    let mut files = 0;
    let walked = scene.dir("copies").walk(|entry| {
        if let Some(content) = entry.inode.read(100)? {
            assert_eq!(content, b"own");
            files += 1;
        }
        Ok::<_, Error>(Flow::Continue)
    });
    walked.unwrap();
    assert!(files > 0);
    assert_eq!(scene.host(), before);
}

#[test]
fn a_walk_does_not_follow_a_directory_that_is_moved_out() {
    let scene = Scene::new();
    scene.dir("root/a/b");
    let walked = scene.dir("root").walk(|entry| {
        if (entry.step, entry.path) == (Step::Enter, Path::new("a/b")) {
            let (from, to) = (scene.at("root/a"), scene.at("host/a"));
            renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).unwrap();
        }
        assert_ne!(entry.name, "marker");
        Ok::<_, Error>(Flow::Continue)
    });
    assert!(walked.unwrap_err().to_string().contains("was moved"));
}

#[test]
fn a_tree_of_1500_nested_directories_is_copied_and_removed() {
    let scene = Scene::new();
    let deep: PathBuf = std::iter::repeat_n("directory", 1500).collect();
    let (root, to) = (scene.dir("root"), scene.dir("copy"));
    root.create_dirs(&deep, 0o755).unwrap();
    let sparse = root.create_file(deep.join("sparse")).unwrap();
    sparse.write_all_at(b"x", 1 << 30).unwrap();
    sparse.set_len(2 << 30).unwrap();
    root.hard_link(deep.join("sparse"), "link").unwrap();

    let copied = copy(&root, &to, &mut ()).unwrap();
    assert_eq!(copied.lost, []);
    let file = to.inode(deep.join("sparse")).unwrap();
    let metadata = file.metadata();
    assert_eq!((metadata.len(), metadata.nlink()), (2 << 30, 2));
    assert!(metadata.blocks() < 8192);
    let mut byte = [0];
    file.open().unwrap().read_at(&mut byte, 1 << 30).unwrap();
    assert_eq!(&byte, b"x");
    let error = to.inode(deep.join("a\nb")).unwrap_err().to_string();
    assert!(error.len() < 400 && error.contains("a\\nb"), "{error}");
    for name in ["root", "copy"] {
        remove_tree(&scene.dir(""), name).unwrap();
    }
    assert_eq!(scene.dir("").names().unwrap(), ["host"]);
}
