//! Verifies stream files.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use btrfs_ops::stream::{self, Summary};
use node_ops::shown;

use crate::error::{At, Error, ErrorKind, Result, ensure};
use crate::event::{Observer, observe_read};
use crate::layout::STREAM;

/// The result of verifying one stream file.
#[derive(Debug)]
#[non_exhaustive]
pub struct VerifiedFile {
    /// The file.
    pub path: PathBuf,
    /// The stream's contents, or its defect.
    pub result: Result<Summary>,
}

/// Reads stream files to the end and checks their checksums, paths and completeness.
///
/// Directories are searched recursively. This needs neither root nor Btrfs.
///
/// # Errors
///
/// `Io` if a path is missing; `NoSnapshot` if a directory has no stream files.
///
/// # Examples
///
/// ```no_run
/// use ha_backup::verify;
///
/// let files = verify(&["/var/backups/store1"], &mut ())?;
/// assert!(files.iter().all(|file| file.result.is_ok()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn verify(
    paths: &[impl AsRef<Path>],
    observer: &mut dyn Observer,
) -> Result<Vec<VerifiedFile>> {
    let mut files = Vec::new();
    for path in paths {
        let (path, before) = (path.as_ref(), files.len());
        fs::metadata(path).at(path)?;
        stream_files(path, &mut files)?;
        ensure!(
            files.len() > before,
            NoSnapshot,
            "no stream files below {}",
            shown(path)
        );
    }
    let verified = files.into_iter().map(|path| {
        let result = observe_read(observer, &path, |file| {
            stream::verify(file).map_err(|e| Error::new(ErrorKind::Damaged, e))
        });
        VerifiedFile { path, result }
    });
    Ok(verified.collect())
}

fn stream_files(path: &Path, found: &mut Vec<PathBuf>) -> Result<()> {
    if !path.is_dir() {
        found.push(path.to_owned());
        return Ok(());
    }
    // Symbolic links can form loops.
    let (mut pending, mut visited) = (vec![path.to_owned()], HashSet::new());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            if visited.insert(path.canonicalize().at(&path)?) {
                let first = pending.len();
                for entry in fs::read_dir(&path).at(&path)? {
                    pending.push(entry.at(&path)?.path());
                }
                pending[first..].sort_by(|a, b| b.cmp(a));
            }
        } else if path
            .as_os_str()
            .as_encoded_bytes()
            .ends_with(STREAM.as_bytes())
        {
            found.push(path);
        }
    }
    Ok(())
}
