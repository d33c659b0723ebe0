//! Restores a root file system from a snapshot.
//!
//! liblxc destroys the original first and generates a new hardware address;
//! after an interruption in between, nothing is left. Here the new subvolume is
//! complete before the old one is changed, and the two are exchanged in one
//! step.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::os;
use crate::path;
use crate::wire::{Failure, Reply, Restore};

pub(crate) fn run(restore: &Restore) -> Result<Reply, Failure> {
    let (rootfs, aside) = (path(&restore.rootfs), path(&restore.aside));
    let at = |what: &Path| {
        let what = what.as_os_str().as_encoded_bytes().to_vec();
        |error: io::Error| Failure::File {
            what,
            errno: error.raw_os_error().unwrap_or(0),
        }
    };
    if let Some(from) = &restore.from {
        // Left by an interrupted restore: an incomplete copy, or the old root
        // file system after it was replaced.
        os::delete_tree(aside).map_err(at(aside))?;
        os::snapshot(path(from), aside).map_err(at(aside))?;
    }
    os::exchange(aside, rootfs).map_err(at(rootfs))?;
    let file = path(&restore.config_file);
    replace(file, &restore.config).map_err(at(file))?;
    os::delete_tree(aside).map_err(at(aside))?;
    Ok(Reply::Done)
}

/// Replaces a file atomically; it is on disk when this returns.
fn replace(file: &Path, content: &[u8]) -> io::Result<()> {
    let dir = file.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let new = dir.join(".config.restored");
    let permissions = fs::metadata(file)?.permissions();
    // Left by an interrupted restore, or a link that leads elsewhere.
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut made = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&new)?;
    made.write_all(content)?;
    made.set_permissions(permissions)?;
    made.sync_all()?;
    fs::rename(&new, file)?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn replacing_the_config_does_not_follow_a_symlink_at_the_temporary_name() {
        let dir = tempfile::tempdir().unwrap();
        let [config, other] = ["config", "other"].map(|name| dir.path().join(name));
        fs::write(&config, "old").unwrap();
        fs::write(&other, "precious").unwrap();
        symlink(&other, dir.path().join(".config.restored")).unwrap();
        let mode = fs::metadata(&config).unwrap().mode();
        replace(&config, b"new").unwrap();
        assert_eq!(fs::read(&config).unwrap(), b"new");
        assert_eq!(fs::read(&other).unwrap(), b"precious");
        assert_eq!(fs::symlink_metadata(&config).unwrap().mode(), mode);
    }
}
