//! Creating, replacing and flushing files.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// Whether `path` exists, whatever it is.
pub(crate) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Identifies the version of a file, to notice changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    device: u64,
    inode: u64,
    size: u64,
    modified: (i64, i64),
}

impl Stamp {
    pub(crate) fn of(file: &Path) -> io::Result<Self> {
        // Opened, to find out whether it can be read.
        let meta = File::open(file)?.metadata()?;
        if !meta.is_file() {
            return Err(io::Error::other("is not a regular file"));
        }
        Ok(Self {
            device: meta.dev(),
            inode: meta.ino(),
            size: meta.size(),
            modified: (meta.mtime(), meta.mtime_nsec()),
        })
    }
}

/// Replaces `file` by one with this content. The new file has the old one's mode and owner, and is on disk when this
/// returns.
pub(crate) fn replace_with(file: &Path, content: &[u8]) -> io::Result<()> {
    let dir = file.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let old = fs::metadata(file)?;
    let (mut made, new) = create_beside(file, dir)?;
    fchown(&made, Some(old.uid()), Some(old.gid()))?;
    made.set_permissions(fs::Permissions::from_mode(old.mode() & 0o7777))?;
    made.write_all(content)?;
    made.sync_all()?;
    fs::rename(&new.0, file)?;
    File::open(dir)?.sync_all()
}

/// Creates a file with the mode of the file `like`, and as root with its owner. It is not flushed.
pub(crate) fn create_like(file: &Path, content: &[u8], like: &Path) -> io::Result<()> {
    let like = fs::metadata(like)?;
    let mut made = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(file)?;
    if nix::unistd::geteuid().is_root() {
        fchown(&made, Some(like.uid()), Some(like.gid()))?;
    }
    made.set_permissions(like.permissions())?;
    made.write_all(content)
}

/// Flushes the file system of a directory.
pub(crate) fn flush(dir: &Path) -> io::Result<()> {
    Ok(nix::unistd::syncfs(File::open(dir)?)?)
}

/// A new file with an unused name, removed unless it is renamed.
fn create_beside(file: &Path, dir: &Path) -> io::Result<(File, Discarded)> {
    let base = file.file_name().unwrap_or_default().to_string_lossy();
    for number in 0..1000 {
        let path = dir.join(format!(".{base}.{}.{number}", std::process::id()));
        match File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
        {
            Ok(made) => return Ok((made, Discarded(path))),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

struct Discarded(PathBuf);

impl Drop for Discarded {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
