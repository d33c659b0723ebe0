//! Private files, created exclusively and replaced atomically.
//!
//! Files created here have the mode 0600, whatever the umask. If the last part of the path is a
//! symbolic link, it is not followed, so a planted link can neither receive the data nor cause
//! another file to be truncated. The directories before it may be links: the operator names them.
//!
//! ```no_run
//! use node_ops::files;
//! use std::path::Path;
//!
//! # fn main() -> node_ops::Result<()> {
//! let dir = Path::new("/var/lib/mine");
//! files::make_dirs(dir, files::PRIVATE_DIR)?;
//! files::replace(&dir.join("state.json"), b"{}\n")?;
//! # Ok(())
//! # }
//! ```
//!
//! This module is not for files that everybody may read. Copies that keep the mode of their
//! original use [`Replacement::mode`].

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use crate::error::{Error, ErrorKind, Result};
use crate::{Outcome, shown};

/// The mode of a directory that only its owner may enter.
pub const PRIVATE_DIR: u32 = 0o700;
const PRIVATE_FILE: u32 = 0o600;

/// Creates a private file that must not exist yet. Its directory is flushed.
///
/// # Errors
///
/// [`ErrorKind::AlreadyExists`], also for a symbolic link, whatever its target.
pub fn create_new(path: &Path) -> Result<File> {
    const OP: &str = "make file";
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(PRIVATE_FILE)
        .custom_flags(libc::O_NOFOLLOW)
        .open(path)
        .and_then(|file| only_mode(file, PRIVATE_FILE))
        .map_err(|error| explained(OP, path, error))?;
    flush_dir(path)?;
    Ok(file)
}

/// Opens a private file for reading and writing, and creates it if it is missing. Its content is
/// kept. If others could read it, it becomes private.
///
/// # Errors
///
/// [`ErrorKind::Other`] with `ELOOP` for a symbolic link; [`ErrorKind::InvalidArgument`] for
/// anything else that is not a regular file.
pub fn open(path: &Path) -> Result<File> {
    open_with(path, OpenOptions::new().read(true).write(true))
}

/// As [`open`], for reading anywhere and writing at the end.
///
/// # Errors
///
/// As [`open`].
pub fn open_append(path: &Path) -> Result<File> {
    open_with(path, OpenOptions::new().read(true).append(true))
}

fn open_with(path: &Path, options: &mut OpenOptions) -> Result<File> {
    const OP: &str = "open file";
    let fail = |error| explained(OP, path, error);
    // Without O_NONBLOCK, opening a FIFO would block. It has no effect on a regular file.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let options = options.mode(PRIVATE_FILE).custom_flags(flags);
    let mut made = false;
    let file = loop {
        match options.clone().open(path) {
            Ok(file) => break file,
            Err(error) if error.kind() == io::ErrorKind::NotFound && !made => {
                made = true;
                match options.clone().create_new(true).open(path) {
                    Ok(file) => break file,
                    // Another process created it meanwhile.
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                    Err(error) => return Err(fail(error)),
                }
            }
            Err(error) => return Err(fail(error)),
        }
    };
    let data = file.metadata().map_err(fail)?;
    if !data.is_file() {
        let text = "not a regular file";
        return Err(Error::message(
            ErrorKind::InvalidArgument,
            OP,
            shown_path(path),
            text,
        ));
    }
    let file = if data.mode() & 0o7777 == PRIVATE_FILE {
        file
    } else {
        only_mode(file, PRIVATE_FILE).map_err(fail)?
    };
    if made {
        flush_dir(path)?;
    }
    Ok(file)
}

/// Creates a directory and all missing directories above it, each with this mode, whatever the
/// umask. At every level, the directory with a new entry is flushed. Existing directories keep
/// their mode, and may be reached through a symbolic link.
///
/// # Errors
///
/// [`ErrorKind::NotDirectory`] if the name is taken by something else.
pub fn make_dirs(path: &Path, mode: u32) -> Result<()> {
    const OP: &str = "make directory";
    match fs::metadata(path) {
        Ok(data) if data.is_dir() => return Ok(()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(explained(OP, path, error));
        }
        _ => {}
    }
    if let Some(parent) = path.parent().filter(|p| !p.as_os_str().is_empty()) {
        make_dirs(parent, mode)?;
    }
    make_dir(path, mode).map(drop)
}

/// Creates one directory with this mode, whatever the umask. An existing one keeps its mode; a
/// symbolic link is refused.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if the directory above is missing; [`ErrorKind::NotDirectory`] if the
/// name is taken by something else.
pub fn make_dir(path: &Path, mode: u32) -> Result<Outcome> {
    const OP: &str = "make directory";
    let fail = |error| explained(OP, path, error);
    let made = match DirBuilder::new().mode(mode).create(path) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
        Err(error) => return Err(fail(error)),
    };
    let dir = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_DIRECTORY)
        .open(path)
        .map_err(fail)?;
    if !made {
        return Ok(Outcome::AlreadyThere);
    }
    only_mode(dir, mode).map_err(fail)?;
    flush_dir(path)?;
    Ok(Outcome::Done)
}

/// Creates a private directory that belongs to the caller. An existing one becomes private.
///
/// # Errors
///
/// As [`make_dir`].
pub fn own_dir(path: &Path) -> Result<()> {
    make_dir(path, PRIVATE_DIR)?.done()?;
    let fail = |error| explained("open directory", path, error);
    let dir = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_DIRECTORY)
        .open(path)
        .map_err(fail)?;
    if dir.metadata().map_err(fail)?.mode() & 0o7777 != PRIVATE_DIR {
        only_mode(dir, PRIVATE_DIR).map_err(fail)?;
    }
    Ok(())
}

/// Replaces a file atomically by a private one. On disk when this returns.
///
/// # Errors
///
/// As [`Replacement::of`] and [`Replacement::commit`].
pub fn replace(path: &Path, bytes: &[u8]) -> Result<()> {
    let mut new = Replacement::of(path)?;
    new.write(bytes)?;
    new.commit()
}

/// A new file that gets its name only when it is complete.
///
/// Until then it is the private, locked file `.NAME.new` in the same directory. Dropping it without
/// [`commit`](Self::commit) deletes that; after a crash, the next process that writes the same file
/// deletes it.
#[derive(Debug)]
#[must_use = "dropping this gives up what was written"]
pub struct Replacement {
    /// Locked, so that other processes can tell whether it is being written.
    file: Flock<File>,
    temporary: PathBuf,
    path: PathBuf,
    mode: u32,
    renamed: bool,
}

impl Replacement {
    /// Begins to write the new version of `path`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Busy`] if another process is writing the same file.
    pub fn of(path: &Path) -> Result<Self> {
        const OP: &str = "write";
        let mut name = OsString::from(".");
        name.push(path.file_name().unwrap_or_default());
        name.push(".new");
        let temporary = path.with_file_name(name);
        let busy = || {
            let text = "another process is writing it";
            Error::message(ErrorKind::Busy, OP, shown_path(path), text)
        };
        // On the second attempt, the file of a dead process has been removed.
        for _ in 0..3 {
            let made = OpenOptions::new()
                .read(true)
                .write(true)
                .create_new(true)
                .mode(PRIVATE_FILE)
                .custom_flags(libc::O_NOFOLLOW)
                .open(&temporary);
            match made {
                Ok(file) => {
                    let file = only_mode(file, PRIVATE_FILE).map_err(Error::path(OP, path))?;
                    let file = Flock::lock(file, FlockArg::LockExclusive)
                        .map_err(|(_, errno)| Error::os(OP, shown_path(path), errno))?;
                    // Until it was locked, another process could take it for abandoned.
                    if !same_file(&file, &temporary) {
                        continue;
                    }
                    return Ok(Self {
                        file,
                        temporary,
                        path: path.to_owned(),
                        mode: PRIVATE_FILE,
                        renamed: false,
                    });
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    match remove_if_abandoned(&temporary) {
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                        Err(error) if error.kind() != io::ErrorKind::NotFound => {
                            return Err(explained("remove", &temporary, error));
                        }
                        _ => {}
                    }
                }
                Err(error) => return Err(explained(OP, path, error)),
            }
        }
        Err(busy())
    }

    /// Writes all of this.
    ///
    /// # Errors
    ///
    /// The system's error, e.g. for a full file system.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let written = self.file.write_all(bytes);
        written.map_err(Error::path("write", &self.path))
    }

    /// The file, for other code to write into.
    pub fn file(&mut self) -> &mut File {
        &mut self.file
    }

    /// Sets its final mode, e.g. that of the file it is a copy of.
    pub fn mode(mut self, mode: u32) -> Self {
        self.mode = mode & 0o7777;
        self
    }

    /// Flushes the file, renames it, and flushes the directory. A symbolic link with that name is
    /// replaced, not followed.
    ///
    /// # Errors
    ///
    /// The system's error, e.g. for a full file system; the old file is unchanged then.
    pub fn commit(mut self) -> Result<()> {
        const OP: &str = "write";
        let path = self.path.clone();
        let wrap = Error::path(OP, &path);
        if self.mode != PRIVATE_FILE {
            let permissions = Permissions::from_mode(self.mode);
            self.file.set_permissions(permissions).map_err(&wrap)?;
        }
        self.file.sync_all().map_err(&wrap)?;
        if !self.is_ours() {
            let text = "its new version was taken away while it was written";
            return Err(Error::message(
                ErrorKind::Other,
                OP,
                shown_path(&path),
                text,
            ));
        }
        fs::rename(&self.temporary, &path).map_err(&wrap)?;
        self.renamed = true;
        flush_dir(&path).map_err(Error::after_change)
    }

    /// Whether the temporary name still refers to our file.
    fn is_ours(&self) -> bool {
        same_file(&self.file, &self.temporary)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if !self.renamed && self.is_ours() {
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

/// Deletes the [`Replacement`]s in `dir` that killed processes have left. What cannot be deleted stays.
pub fn remove_abandoned_replacements(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().into_encoded_bytes();
        if name.starts_with(b".") && name.ends_with(b".new") {
            let _ = remove_if_abandoned(&entry.path());
        }
    }
}

fn same_file(file: &File, path: &Path) -> bool {
    let there = fs::symlink_metadata(path);
    let ours = file.metadata();
    matches!((there, ours), (Ok(a), Ok(b)) if (a.dev(), a.ino()) == (b.dev(), b.ino()))
}

/// Fails with `WouldBlock` if a running process is writing it. A link or anything else with that name is abandoned.
fn remove_if_abandoned(temporary: &Path) -> io::Result<()> {
    let opened = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(temporary);
    let lock = match opened {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(error),
        opened => opened.map(|file| Flock::lock(file, FlockArg::LockExclusiveNonblock)),
    };
    match &lock {
        Ok(Err((_, Errno::EWOULDBLOCK))) => Err(io::ErrorKind::WouldBlock.into()),
        // Its writer has committed it since.
        Ok(Ok(file)) if !same_file(file, temporary) => Ok(()),
        _ => fs::remove_file(temporary),
    }
}

fn only_mode(file: File, mode: u32) -> io::Result<File> {
    file.set_permissions(Permissions::from_mode(mode))?;
    Ok(file)
}

/// Flushes the directory that has the entry.
fn flush_dir(path: &Path) -> Result<()> {
    let parent = path.parent().filter(|p| !p.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    File::open(parent)
        .and_then(|dir| dir.sync_all())
        .map_err(Error::path("flush directory", parent))
}

fn explained(op: &'static str, path: &Path, error: io::Error) -> Error {
    let link = fs::symlink_metadata(path).is_ok_and(|data| data.file_type().is_symlink());
    let error = Error::io(op, shown_path(path), error);
    if link {
        error.with_text(
            "a symbolic link has this name and is not followed; remove it if it is not wanted",
        )
    } else {
        error
    }
}

fn shown_path(path: &Path) -> String {
    shown(path).to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::os::unix::fs::symlink;
    use std::process::Command;

    fn mode(path: &Path) -> u32 {
        fs::symlink_metadata(path).unwrap().mode() & 0o7777
    }

    /// The umask belongs to the process, and other tests run at the same time.
    #[test]
    fn files_and_directories_get_their_modes_under_any_umask() {
        const INSIDE: &str = "FILES_TEST_DIR";
        let Some(dir) = std::env::var_os(INSIDE).map(PathBuf::from) else {
            for umask in ["0", "0777"] {
                let dir = tempfile::tempdir().unwrap();
                let test = std::env::current_exe().unwrap();
                let run = format!(
                    "umask {umask}; exec \"$0\" --exact files::tests::files_and_directories_get_their_modes_under_any_umask"
                );
                let status = Command::new("sh")
                    .args(["-c", &run])
                    .arg(test)
                    .env(INSIDE, dir.path())
                    .output()
                    .unwrap();
                assert!(status.status.success(), "{status:?}");
                for (name, expected) in [
                    ("a", 0o700),
                    ("a/b", 0o700),
                    ("a/b/replaced", 0o600),
                    ("a/b/opened", 0o600),
                    ("a/b/appended", 0o600),
                    ("a/b/new", 0o600),
                    ("a/b/copied", 0o644),
                    ("a/container", 0o770),
                ] {
                    let found = mode(&dir.path().join(name));
                    assert_eq!(found, expected, "{name} under umask {umask}: {found:o}");
                }
            }
            return;
        };
        let inner = dir.join("a/b");
        make_dirs(&inner, PRIVATE_DIR).unwrap();
        make_dir(&dir.join("a/container"), 0o770)
            .unwrap()
            .done()
            .unwrap();
        replace(&inner.join("replaced"), b"x").unwrap();
        drop(open(&inner.join("opened")).unwrap());
        drop(open_append(&inner.join("appended")).unwrap());
        drop(create_new(&inner.join("new")).unwrap());
        let copy = Replacement::of(&inner.join("copied")).unwrap();
        copy.mode(0o644).commit().unwrap();
    }

    // Fault 55: another user creates a symbolic link in the place of a data file, umask 0 | links and umask | the link is
    //   not followed, the file is only readable by root
    #[test]
    fn creating_opening_or_replacing_a_file_does_not_follow_a_symlink_in_its_place() {
        let dir = tempfile::tempdir().unwrap();
        let victim = dir.path().join("victim");
        fs::write(&victim, "precious").unwrap();
        let link = dir.path().join("link");
        let plant = |at: &Path| symlink(&victim, at).unwrap();

        plant(&link);
        assert_eq!(
            create_new(&link).unwrap_err().kind(),
            ErrorKind::AlreadyExists
        );
        for error in [open(&link).unwrap_err(), open_append(&link).unwrap_err()] {
            assert_eq!(error.raw_os_error(), Some(libc::ELOOP));
            assert!(error.to_string().contains("not followed"), "{error}");
        }
        // The link itself is replaced, whether it has the name or the temporary one.
        plant(&dir.path().join(".link.new"));
        replace(&link, b"new").unwrap();
        assert!(fs::symlink_metadata(&link).unwrap().is_file());
        assert_eq!(fs::read(&link).unwrap(), b"new");
        // A link without a target: nothing is created there either.
        let nowhere = dir.path().join("nowhere");
        let dangling = dir.path().join("dangling");
        symlink(&nowhere, &dangling).unwrap();
        assert!(open(&dangling).is_err());
        assert!(make_dirs(&dangling, PRIVATE_DIR).is_err());
        assert!(!nowhere.exists());
        // The operator may name a directory behind a link, but it is not accepted as one that we
        // created.
        let elsewhere = dir.path().join("elsewhere");
        make_dir(&elsewhere, PRIVATE_DIR).unwrap().done().unwrap();
        let way = dir.path().join("way");
        symlink(&elsewhere, &way).unwrap();
        make_dirs(&way, PRIVATE_DIR).unwrap();
        assert_eq!(
            make_dir(&way, PRIVATE_DIR).unwrap_err().kind(),
            ErrorKind::NotDirectory
        );

        assert_eq!(fs::read(&victim).unwrap(), b"precious");
    }

    #[test]
    fn opening_a_world_readable_file_changes_its_mode_to_0600() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("old");
        fs::write(&path, "kept").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o666)).unwrap();
        drop(open(&path).unwrap());
        assert_eq!(
            (mode(&path), fs::read(&path).unwrap()),
            (0o600, b"kept".to_vec())
        );
        // A directory that belongs only to us becomes private too; others keep their mode.
        let own = dir.path().join("own");
        fs::create_dir(&own).unwrap();
        fs::set_permissions(&own, Permissions::from_mode(0o755)).unwrap();
        make_dir(&own, PRIVATE_DIR).unwrap().done().unwrap();
        make_dirs(&own, PRIVATE_DIR).unwrap();
        assert_eq!(mode(&own), 0o755);
        own_dir(&own).unwrap();
        assert_eq!(mode(&own), 0o700);
        // Anything but a regular file is refused.
        let error = open(Path::new("/dev/null")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument);
    }

    #[test]
    fn a_replacement_changes_the_file_completely_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let left = dir.path().join(".file.new");
        replace(&path, b"one").unwrap();
        let mut new = Replacement::of(&path).unwrap();
        new.file().write_all(b"half").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"one");
        // Two writers at once are not possible.
        assert_eq!(Replacement::of(&path).unwrap_err().kind(), ErrorKind::Busy);
        let abandoned = dir.path().join(".other.new");
        fs::write(&abandoned, "half").unwrap();
        remove_abandoned_replacements(dir.path());
        assert!(left.exists() && path.exists() && !abandoned.exists());
        drop(new);
        assert!(!left.exists());
        // Left by a process that was killed; the next one replaces it.
        fs::write(&left, "half").unwrap();
        replace(&path, b"two").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert!(!left.exists());
        // If the temporary file was exchanged, the other one does not get the name.
        let new = Replacement::of(&path).unwrap();
        fs::remove_file(&left).unwrap();
        fs::write(&left, "planted").unwrap();
        assert!(new.commit().is_err());
        assert_eq!(fs::read(&path).unwrap(), b"two");
    }
}
