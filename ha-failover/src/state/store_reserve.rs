//! Reserved space in a store, so that a full one can still be claimed, started and cleaned up.
//!
//! A preallocated file reserves data space. Btrfs keeps extended attributes in its trees, so further files reserve
//! metadata space. They are released one at a time, because a container may use up what was released.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use confined_fs::Dir;
use nix::sys::statvfs::statvfs;
use node_ops::files;

const FILE: &str = "room-for-the-next-owner";
const DATA: i64 = 256 << 10;
const PIECE: u64 = 1 << 20;
const MOST_PIECES: u64 = 16;
/// It fits into the smallest tree node.
const ATTRIBUTE: usize = 3800;

/// Piece 0 is the data space.
fn piece(dir: &Path, number: u64) -> PathBuf {
    match number {
        0 => dir.join(FILE),
        _ => dir.join(format!("{FILE}.{number}")),
    }
}

/// The file system's size and free space. Btrfs reports none as free when its metadata is full.
fn space(dir: &Path) -> io::Result<(u64, u64)> {
    let stat = statvfs(dir)?;
    let bytes = |blocks| {
        u64::try_from(u128::from(blocks) * u128::from(stat.fragment_size())).unwrap_or(u64::MAX)
    };
    Ok((bytes(stat.blocks()), bytes(stat.blocks_available())))
}

/// Takes what is missing of the reserve in `dir`, as far as there is ample space.
pub(crate) fn keep(dir: &Path) -> io::Result<()> {
    let fill = |number, with: &dyn Fn(&File, &Path) -> io::Result<()>| {
        let path = piece(dir, number);
        if path.exists() {
            return Ok(());
        }
        let file = files::create_new(&path).map_err(io::Error::other)?;
        with(&file, &path).inspect_err(|_| drop(fs::remove_file(&path)))
    };
    let (size, free) = space(dir)?;
    fill(0, &|file, _| {
        Ok(nix::fcntl::posix_fallocate(file, 0, DATA)?)
    })?;
    let pieces = (size / 32).div_ceil(PIECE).min(MOST_PIECES);
    if free < 8 * pieces * PIECE
        || !nix::sys::statfs::statfs(dir)?
            .filesystem_type()
            .eq(&nix::sys::statfs::BTRFS_SUPER_MAGIC)
    {
        return Ok(());
    }
    (1..=pieces).try_for_each(|number| {
        fill(number, &|_, path| {
            let inode = Dir::open(dir)?.inode(path.file_name().unwrap_or_default())?;
            let mut names = (0..PIECE / ATTRIBUTE as u64).map(|n| format!("user.{n}"));
            Ok(names.try_for_each(|name| inode.set_xattr(name, &[0; ATTRIBUTE]))?)
        })
    })
}

/// Frees one piece. Returns whether there was one.
pub(crate) fn release(dir: &Path) -> bool {
    (0..=MOST_PIECES).any(|number| release_piece(dir, number))
}

fn release_piece(dir: &Path, number: u64) -> bool {
    let released = fs::remove_file(piece(dir, number)).is_ok();
    if released {
        // Btrfs reuses the space only after a commit.
        let _ = File::open(dir).map(nix::unistd::syncfs);
    }
    released
}

/// Frees pieces until a file can be created, and `renamed` too, which needs more. Does nothing unless the store is
/// nearly full.
pub(crate) fn make_room(dir: &Path, renamed: bool) {
    // Containers start in parallel.
    let test = format!("{FILE}.test-{}", nix::unistd::gettid());
    let (first, second) = (dir.join(&test), dir.join(test + "-renamed"));
    let is_full = || {
        let errno = match files::create_new(&first) {
            Ok(_) if renamed => fs::rename(&first, &second)
                .err()
                .and_then(|e| e.raw_os_error()),
            created => created.err().and_then(|e| e.raw_os_error()),
        };
        let _ = (fs::remove_file(&first), fs::remove_file(&second));
        errno == Some(libc::ENOSPC)
    };
    if space(dir).is_ok_and(|(_, free)| free < MOST_PIECES * PIECE) {
        while is_full() && (1..=MOST_PIECES).any(|number| release_piece(dir, number)) {}
    }
}
