//! Files and programs of this host.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bounded_read::Limit;
use ha_failover::Result;
use node_ops::files::{self, Replacement};
use node_ops::program::{self, Ended, Ran};

use crate::base::error::{Context, failed};

pub(crate) const PRIVATE: u32 = 0o600;

/// Reads a file; `None` if it does not exist.
pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    match bounded_read::read(path, Limit::CONFIG) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        result => result
            .map(Some)
            .context(format!("cannot read {}", path.display())),
    }
}

pub(crate) fn read_lossy(path: &Path) -> Result<Option<String>> {
    Ok(read(path)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

/// Replaces a file, or the target of a link, atomically. It keeps its owner, and its mode unless one is given.
pub(crate) fn write(path: &Path, content: impl AsRef<[u8]>, mode: Option<u32>) -> Result<()> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let what = format!("cannot write {}", path.display());
    let old = fs::metadata(&path).ok();
    path.parent()
        .map_or(Ok(()), |dir| files::make_dirs(dir, 0o755))
        .context(&what)?;
    let mut new = Replacement::of(&path).context(&what)?.mode(
        mode.or(old.as_ref().map(MetadataExt::mode))
            .unwrap_or(PRIVATE),
    );
    if let Some(old) = old.filter(|old| (old.uid(), old.gid()) != (0, 0)) {
        // Not every file system has owners.
        let _ = std::os::unix::fs::fchown(&*new.file(), Some(old.uid()), Some(old.gid()));
    }
    new.write(content.as_ref()).context(&what)?;
    new.commit().context(what)
}

pub(crate) fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        result => result.context(format!("cannot remove {}", path.display())),
    }
}

/// The sorted entries of a directory; none if it cannot be read.
pub(crate) fn entries(dir: impl AsRef<Path>) -> Vec<PathBuf> {
    list(dir).unwrap_or_default()
}

/// The sorted entries of a directory; none if it does not exist.
pub(crate) fn list(dir: impl AsRef<Path>) -> Result<Vec<PathBuf>> {
    let dir = dir.as_ref();
    let listed = fs::read_dir(dir).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    let mut all: Vec<_> = match listed {
        Err(e) if is_absent(&e) => Vec::new(),
        listed => listed.context(format!("cannot list {}", dir.display()))?,
    };
    all.sort();
    Ok(all)
}

/// Whether an error proves that its path does not exist.
pub(crate) fn is_absent(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

pub(crate) fn file_name(path: &Path) -> &str {
    path.file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default()
}

pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let in_sbin = |_| which::which_in(name, Some("/usr/sbin:/sbin"), "/");
    which::which(name).or_else(in_sbin).ok()
}

/// Runs a program that must succeed, and returns its output.
pub(crate) fn run(command: &mut Command) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    output_of(
        &name,
        program::run_for_output(command, Duration::from_secs(15 * 60)),
    )
}

/// The same for a shell script, which may hold secrets.
pub(crate) fn run_script(script: &str) -> Result<String> {
    output_of(
        "sh",
        program::run_as_filter(
            &mut Command::new("/bin/sh"),
            script.as_bytes(),
            Duration::from_secs(4 * 60),
        ),
    )
}

fn output_of(name: &str, ran: std::io::Result<(Ran, Vec<u8>)>) -> Result<String> {
    let (ran, output) = ran.context(format!("cannot run {name}"))?;
    match ran.ended {
        Ended::Status(status) if status.success() => {
            Ok(String::from_utf8_lossy(&output).into_owned())
        }
        Ended::Status(status) => Err(failed(format!("{name} failed ({status}): {}", ran.said))),
        _ => Err(failed(format!("{name} timed out: {}", ran.said))),
    }
}

/// A path that even root cannot read, because it leads through a link to itself.
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
pub(crate) fn unreadable_path(dir: &Path) -> PathBuf {
    std::os::unix::fs::symlink("loop", dir.join("loop")).unwrap();
    dir.join("loop/file")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn unreadable_directory_is_not_listed_as_empty() {
        let dir = tempfile::tempdir().unwrap();
        assert!(list(dir.path().join("absent")).unwrap().is_empty());
        assert!(list(unreadable_path(dir.path())).is_err());
        assert_eq!(list(dir.path()).unwrap(), [dir.path().join("loop")]);
    }
}
