//! Reserved space in a resource's state directory, so that a failover can be recorded on a full
//! file system.

use crate::stored;
use std::error::Error;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::{fs, io};

use nix::fcntl::posix_fallocate;
use nix::sys::statvfs::statvfs;

const FILE: &str = stored::RESERVED_SPACE.name;

/// Bytes reserved for each resource: the journal records and ledgers of several failovers.
pub const SIZE: u32 = 256 << 10;

/// Allocates the reserve in `dir` unless it exists.
///
/// # Errors
///
/// The system's error. `ENOSPC` also if the reserve would take the last free space.
pub fn keep(dir: &Path) -> io::Result<()> {
    let path = dir.join(FILE);
    if fs::metadata(&path).is_ok_and(|file| file.len() >= u64::from(SIZE)) {
        return Ok(());
    }
    if !has_room(dir, 2 * SIZE)? {
        return Err(io::Error::from_raw_os_error(libc::ENOSPC));
    }
    let file = node_ops::files::open(&path).map_err(io::Error::other)?;
    Ok(posix_fallocate(&file, 0, SIZE as libc::off_t)?)
}

/// Frees the reserve in `dir`. Returns whether there was one.
pub fn release(dir: &Path) -> bool {
    let released = fs::remove_file(dir.join(FILE)).is_ok();
    if released {
        // Some file systems reuse the blocks only after a commit.
        let _ = fs::File::open(dir).and_then(|dir| dir.sync_all());
    }
    released
}

/// Prepares `dir` for an operation: frees the reserve if the file system is full, and restores it
/// otherwise.
pub fn before_operation(dir: &Path) {
    if has_room(dir, SIZE).unwrap_or(true) {
        // Preflight reports a missing reserve; the operation does not need it.
        let _ = keep(dir);
    } else {
        release(dir);
    }
}

/// Runs `write`. If it fails for lack of space, frees the reserve beside `file` and runs it once
/// more.
///
/// # Errors
///
/// The last error of `write`.
pub fn retry<T, E: Error + 'static>(
    file: &Path,
    mut write: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    match write() {
        Err(e) if is_out_of_space(&e) && file.parent().is_some_and(release) => write(),
        result => result,
    }
}

/// Whether root can write `bytes` to a new file in `dir`.
pub fn has_room(dir: &Path, bytes: u32) -> io::Result<bool> {
    let stat = statvfs(dir)?;
    // A total of zero means that the file system has no such limit.
    let enough =
        |blocks| u128::from(blocks) * u128::from(stat.fragment_size()) >= u128::from(bytes);
    let blocks = stat.blocks() == 0
        || enough(stat.blocks_available())
        // ext4 counts blocks as free that even root cannot have.
        || (enough(stat.blocks_free()) && !allocate(dir, bytes).is_err_and(|e| is_out_of_space(&e)));
    Ok(blocks && (stat.files() == 0 || stat.files_free() > 1))
}

/// Allocates an unnamed file and frees it again.
fn allocate(dir: &Path, bytes: u32) -> io::Result<()> {
    let file = fs::File::options()
        .write(true)
        .custom_flags(libc::O_TMPFILE)
        .open(dir)?;
    Ok(posix_fallocate(&file, 0, bytes as libc::off_t)?)
}

fn is_out_of_space(error: &(dyn Error + 'static)) -> bool {
    matches!(
        crate::base::error::errno(error),
        Some(libc::ENOSPC | libc::EDQUOT)
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn reserved_space_is_freed_for_a_retry_after_enospc_but_not_after_erofs() {
        let dir = tempfile::tempdir().unwrap();
        keep(dir.path()).unwrap();
        for (errno, succeeds) in [(libc::EROFS, false), (libc::ENOSPC, true)] {
            let written = retry(&dir.path().join("journal"), || {
                if !dir.path().join(FILE).exists() {
                    return Ok(());
                }
                let cause = io::Error::from_raw_os_error(errno);
                Err(crate::Error::io(crate::ErrorKind::State, "write", cause))
            });
            assert_eq!(written.is_ok(), succeeds);
        }
    }
}
