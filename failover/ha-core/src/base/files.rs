//! The JSON files of the state directory and of the store: private, always
//! replaced as a whole, with a version.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::base::error::{Error, ErrorKind, Result};

/// Creates a private directory and its parents.
pub fn make_dirs(dir: &Path) -> Result<()> {
    node_ops::files::make_dirs(dir, node_ops::files::PRIVATE_DIR).map_err(|e| {
        Error::host(ErrorKind::State, e).remedy("run as root, on a writable file system")
    })
}

/// Reads a small JSON file; `None` if it does not exist.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    read(path)?.map(|value| typed(path, value)).transpose()
}

/// Like [`read_json`], for a file whose `version` is at most `newest`.
pub fn read_versioned<T: DeserializeOwned>(path: &Path, newest: u64) -> Result<Option<T>> {
    let Some(value) = read(path)? else {
        return Ok(None);
    };
    // Files from before this field have no version.
    let version = value.get("version").map_or(Some(0), Value::as_u64);
    if version.is_some_and(|version| version > newest) {
        return Err(Error::new(
            ErrorKind::State,
            format!(
                "{} has version {}: it was written by a newer version of this program, and this one reads up to {newest}",
                node_ops::shown(path),
                value["version"]
            ),
        )
        .remedy("install the same version on both nodes, at least the newer one, and run the command again; nothing was changed"));
    }
    typed(path, value).map(Some)
}

fn read(path: &Path) -> Result<Option<Value>> {
    let bytes = match whole(path) {
        Ok(bytes) => bytes,
        Err(e)
            if matches!(
                e.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            return Ok(None);
        }
        Err(e) => {
            let message = format!("{} cannot be read", node_ops::shown(path));
            return Err(Error::io(ErrorKind::State, message, e));
        }
    };
    serde_json::from_slice(&bytes)
        .map(Some)
        .map_err(|e| foreign(path, e))
}

/// [`std::fs::read`] in three system calls: these files are small, and there is one for each of
/// many stores.
fn whole(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let mut bytes = vec![0; 8 << 10];
    let n = file.read(&mut bytes)?;
    // What is left of the room shows that this was all.
    let more = n == bytes.len();
    bytes.truncate(n);
    if more {
        return bounded_read::read_from(bytes.as_slice().chain(file), Limit::STATE);
    }
    Ok(bytes)
}

fn typed<T: DeserializeOwned>(path: &Path, value: Value) -> Result<T> {
    serde_json::from_value(value).map_err(|e| foreign(path, e))
}

fn foreign(path: &Path, error: serde_json::Error) -> Error {
    Error::new(
        ErrorKind::Damaged,
        format!("{}: damaged or in an unknown format", node_ops::shown(path)),
    )
    .caused_by(error)
    .remedy("check the file; move it away only if you know which node owns the store")
}

/// Replaces a small JSON file. It is private, and flushed to disk when this
/// returns.
pub fn write_json<T: Serialize>(path: &Path, value: &T) -> Result<()> {
    let mut text = serde_json::to_vec_pretty(value).expect("own types always serialize");
    text.push(b'\n');
    let replace = || node_ops::files::replace(path, &text);
    crate::base::reserve::retry(path, replace).map_err(|e| {
        let full = e.raw_os_error() == Some(libc::ENOSPC);
        let error = Error::host(ErrorKind::State, e);
        if full {
            error.remedy("the file system is full; free some space and run the command again")
        } else {
            error
        }
    })
}

fn copy_of(path: &Path) -> PathBuf {
    path.with_extension("copy.json")
}

/// Reads a file that [`write_mirrored`] has written. If it exists and is unreadable, its copy is read instead.
pub fn read_mirrored<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    read_json(path).or_else(|error| match read_json(&copy_of(path)) {
        Ok(Some(copy)) => Ok(Some(copy)),
        _ => Err(error),
    })
}

/// Like [`write_json`], for a record that nothing else can replace. `NAME.json` gets the copy `NAME.copy.json`.
pub fn write_mirrored<T: Serialize>(path: &Path, value: &T) -> Result<()> {
    // The copy comes first, so that it is never older than the record that it stands in for.
    let copy = copy_of(path);
    if write_json(&copy, value).is_err() {
        let _ = std::fs::remove_file(&copy);
    }
    write_json(path, value)
}

/// Deletes a file that [`write_mirrored`] has written, with its copy.
pub fn remove_mirrored(path: &Path) -> io::Result<()> {
    // A record of an earlier release has no copy.
    let _ = std::fs::remove_file(copy_of(path));
    std::fs::remove_file(path)
}

/// Whether the file system had no space for the data.
pub fn full(error: &Error) -> bool {
    error.raw_os_error() == Some(libc::ENOSPC)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn file_is_private_and_is_not_written_through_a_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state/r0");
        make_dirs(&state).unwrap();
        let victim = dir.path().join("victim");
        fs::write(&victim, "precious").unwrap();
        let path = state.join("file.json");
        for planted in ["file.json", ".file.json.new"] {
            symlink(&victim, state.join(planted)).unwrap();
        }
        write_json(&path, &1).unwrap();
        assert_eq!(fs::read(&victim).unwrap(), b"precious");
        let mode = |path: &Path| fs::symlink_metadata(path).unwrap().permissions().mode() & 0o7777;
        assert_eq!((mode(&state), mode(&path)), (0o700, 0o600));
    }

    #[test]
    fn copy_stands_in_for_a_damaged_record_but_not_for_a_deleted_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file.json");
        write_mirrored(&path, &7).unwrap();
        fs::remove_file(&path).unwrap();
        assert_eq!(read_mirrored::<u8>(&path).unwrap(), None);
        fs::write(&path, "{").unwrap();
        assert_eq!(read_mirrored::<u8>(&path).unwrap(), Some(7));

        remove_mirrored(&path).unwrap();
        fs::write(&path, "{").unwrap();
        let error = read_mirrored::<u8>(&path).unwrap_err();
        assert!(error.to_string().contains("file.json: damaged"), "{error}");
    }

    #[test]
    fn json_files_below_and_above_8_kib_are_read_completely() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file.json");
        for length in [0, 1, (8 << 10) - 2, (8 << 10) - 1, 100_000] {
            let text = "x".repeat(length);
            fs::write(&path, format!("\"{text}\"")).unwrap();
            assert_eq!(read_json::<String>(&path).unwrap(), Some(text));
        }
    }

    #[test]
    fn state_file_with_a_newer_format_version_is_refused_with_a_hint() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file.json");
        for (text, wanted) in [
            (r#"{"version": 1}"#, true),
            ("{}", true),
            (r#"{"version": 2}"#, false),
        ] {
            fs::write(&path, text).unwrap();
            let read = read_versioned::<Value>(&path, 1);
            assert_eq!(read.is_ok(), wanted, "{text}: {read:?}");
            if let Err(error) = read {
                assert_eq!(error.kind(), ErrorKind::State);
                let text = error.to_string();
                assert!(text.contains("file.json has version 2"), "{text}");
                assert!(text.contains("by a newer version"), "{text}");
                assert!(error.hint().is_some());
            }
        }
    }
}
