//! Reserves space in a store, so that a full store can still be claimed, started and cleaned up.
//!
//! The reserve consists of files, called pieces. A preallocated file reserves data space. Btrfs
//! keeps extended attributes in its metadata trees, so further files with such attributes reserve
//! metadata space. The pieces are released one at a time, because a container may use up what was
//! released.

use ha_core::stored;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use confined_fs::Dir;
use nix::sys::statvfs::statvfs;
use node_ops::files;

const RESERVE_FILE_NAME: &str = stored::STORE_RESERVE.name;
const DATA_RESERVE_BYTES: i64 = 256 << 10;
const METADATA_PIECE_BYTES: u64 = 1 << 20;
const MAX_METADATA_PIECES: u64 = 16;
/// The size of each extended attribute that reserves metadata space. An attribute of this size fits
/// into the smallest Btrfs tree node, of 4 KiB.
const XATTR_VALUE_BYTES: usize = 3800;

/// Returns the path of one file of the reserve. Piece 0 reserves data space, and the others reserve
/// metadata space.
fn reserve_file_path(dir: &Path, number: u64) -> PathBuf {
    match number {
        0 => dir.join(RESERVE_FILE_NAME),
        _ => dir.join(format!("{RESERVE_FILE_NAME}.{number}")),
    }
}

/// Returns the file system's size and free space. Btrfs reports no free space when its metadata is
/// full.
fn total_and_free_bytes(dir: &Path) -> io::Result<(u64, u64)> {
    let stat = statvfs(dir)?;
    let blocks_to_bytes = |blocks| {
        u64::try_from(u128::from(blocks) * u128::from(stat.fragment_size())).unwrap_or(u64::MAX)
    };
    Ok((
        blocks_to_bytes(stat.blocks()),
        blocks_to_bytes(stat.blocks_available()),
    ))
}

/// Creates the missing files of the space reserve in `dir`. Metadata space is reserved only on
/// Btrfs, and only while there is ample free space.
pub(crate) fn replenish(dir: &Path) -> io::Result<()> {
    let create_piece_if_missing = |number, allocate: &dyn Fn(&File, &Path) -> io::Result<()>| {
        let path = reserve_file_path(dir, number);
        if path.exists() {
            return Ok(());
        }
        let file = files::create_new(&path).map_err(io::Error::other)?;
        allocate(&file, &path).inspect_err(|_| drop(fs::remove_file(&path)))
    };
    let (total_bytes, free_bytes) = total_and_free_bytes(dir)?;
    create_piece_if_missing(0, &|file, _| {
        Ok(nix::fcntl::posix_fallocate(file, 0, DATA_RESERVE_BYTES)?)
    })?;
    let piece_count = (total_bytes / 32)
        .div_ceil(METADATA_PIECE_BYTES)
        .min(MAX_METADATA_PIECES);
    if free_bytes < 8 * piece_count * METADATA_PIECE_BYTES
        || !nix::sys::statfs::statfs(dir)?
            .filesystem_type()
            .eq(&nix::sys::statfs::BTRFS_SUPER_MAGIC)
    {
        return Ok(());
    }
    (1..=piece_count).try_for_each(|number| {
        create_piece_if_missing(number, &|_, path| {
            let inode = Dir::open(dir)?.inode(path.file_name().unwrap_or_default())?;
            let mut xattr_names =
                (0..METADATA_PIECE_BYTES / XATTR_VALUE_BYTES as u64).map(|n| format!("user.{n}"));
            Ok(xattr_names.try_for_each(|name| inode.set_xattr(name, &[0; XATTR_VALUE_BYTES]))?)
        })
    })
}

/// Deletes one file of the space reserve. Returns whether there was one to delete.
pub(crate) fn release_one_piece(dir: &Path) -> bool {
    (0..=MAX_METADATA_PIECES).any(|number| remove_piece_file(dir, number))
}

fn remove_piece_file(dir: &Path, number: u64) -> bool {
    let was_removed = fs::remove_file(reserve_file_path(dir, number)).is_ok();
    if was_removed {
        // The file system is synced, because Btrfs reuses freed space only after a commit.
        let _ = File::open(dir).map(nix::unistd::syncfs);
    }
    was_removed
}

/// Releases reserved metadata space until a file can be created in `dir`. With `needs_rename`,
/// renaming that file must succeed too, which needs more space. Does nothing unless the store is
/// nearly full.
pub(crate) fn release_until_file_fits(dir: &Path, needs_rename: bool) {
    // The probe file's name contains the thread id, because containers start in parallel and each
    // start probes for space.
    let probe_name = format!("{RESERVE_FILE_NAME}.test-{}", nix::unistd::gettid());
    let (probe_path, renamed_probe_path) =
        (dir.join(&probe_name), dir.join(probe_name + "-renamed"));
    let probe_finds_no_space = || {
        let errno = match files::create_new(&probe_path) {
            Ok(_) if needs_rename => fs::rename(&probe_path, &renamed_probe_path)
                .err()
                .and_then(|e| e.raw_os_error()),
            created => created.err().and_then(|e| e.raw_os_error()),
        };
        let _ = (
            fs::remove_file(&probe_path),
            fs::remove_file(&renamed_probe_path),
        );
        errno == Some(libc::ENOSPC)
    };
    if total_and_free_bytes(dir)
        .is_ok_and(|(_, free_bytes)| free_bytes < MAX_METADATA_PIECES * METADATA_PIECE_BYTES)
    {
        while probe_finds_no_space()
            && (1..=MAX_METADATA_PIECES).any(|number| remove_piece_file(dir, number))
        {}
    }
}
