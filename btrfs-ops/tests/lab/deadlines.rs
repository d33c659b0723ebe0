//! Every function with a timeout returns while the device suspends I/O.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use btrfs_ops::{
    DeleteOptions, ErrorKind, Result, Subvolume, delete, delete_by_id, delete_nested,
    delete_nested_path, delete_path, sync, wait_cleaned,
};
use nix::mount::umount;

use crate::common::{DEADLINE, Store, run, until};

const AT: &str = "/mnt/suspended";
const SHORT: Duration = Duration::from_millis(100);

/// Deletes, or waits for, the subvolume at the path.
type Call = fn(&Subvolume, &Path, &DeleteOptions) -> Result<()>;

const CALLS: [(&str, Call); 7] = [
    ("delete", |root, path, options| {
        delete(root, path.file_name().unwrap(), options).map(drop)
    }),
    ("delete_path", |_, path, options| {
        delete_path(path, options).map(drop)
    }),
    ("delete_by_id", |root, path, options| {
        let id = Subvolume::open(path)?.id()?;
        delete_by_id(root, id, options).map(drop)
    }),
    ("Subvolume::delete", |_, path, options| {
        Subvolume::open(path)?.delete(options).map(drop)
    }),
    ("delete_nested", |root, path, options| {
        delete_nested(root, path.file_name().unwrap(), options).map(drop)
    }),
    ("delete_nested_path", |_, path, options| {
        delete_nested_path(path, options).map(drop)
    }),
    ("wait_cleaned", |root, _, _| {
        wait_cleaned(root, root.id()?, SHORT)
    }),
];

#[test]
#[ignore = "runs inside a node"]
fn calls_return_by_their_deadline_while_io_is_suspended() {
    // A loop device suspends I/O while the file system below it is frozen.
    let below = Store::new("below", &[], "");
    let image = below.path.join("image");
    File::create(&image).unwrap().set_len(200 << 20).unwrap();
    run(Command::new("mkfs.btrfs").arg("-q").arg(&image));
    fs::create_dir_all(AT).unwrap();
    run(Command::new("modprobe").arg("loop"));
    run(Command::new("mount")
        .args(["-o", "loop"])
        .arg(&image)
        .arg(AT));
    let root = Subvolume::open(AT).unwrap();
    for (name, _) in CALLS {
        Subvolume::create(&root, name).unwrap();
    }
    sync(&root).unwrap();
    fs::write(Path::new(AT).join("dirty"), "data").unwrap();
    run(Command::new("fsfreeze").arg("-f").arg(&below.path));

    let (sender, results) = mpsc::channel();
    for (name, call) in CALLS {
        let (sender, root) = (sender.clone(), root.try_clone().unwrap());
        thread::spawn(move || {
            let options = DeleteOptions::new().cleaned(SHORT);
            sender.send((name, call(&root, &Path::new(AT).join(name), &options)))
        });
    }
    let results = CALLS.map(|_| results.recv_timeout(DEADLINE / 2));
    run(Command::new("fsfreeze").arg("-u").arg(&below.path));

    for result in results {
        let (name, result) = result.expect("a call ignores its timeout");
        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut, "{name}: {error}");
        assert!(error.target().contains(AT), "{name}: {error}");
        let deletes = name != "wait_cleaned";
        assert_eq!(error.may_have_taken_effect(), deletes, "{name}: {error}");
        until(name, || Path::new(AT).join(name).exists() != deletes);
    }
    drop(root);
    until("the threads end", || umount(AT).is_ok());
    let detached = || run(Command::new("losetup").arg("-j").arg(&image)).is_empty();
    until("the loop device is detached", detached);
}
