//! Has a device zero itself.

use std::path::Path;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

use super::{open_exclusively, size};
use crate::error::{Error, Result};

const OP: &str = "zero";
/// About a second's work for a disk that has to write each sector.
const CHUNK: u64 = 256 << 20;

/// The result of [`zero`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Zeroing {
    /// The rest of the device reads as zero, also after a power loss.
    Done,
    /// The time was up at this offset, from which another call can continue.
    Reached(u64),
    /// The device has no command for it.
    Unsupported,
}

/// Zeroes a block device from an offset on, by its own command, such as NVMe's Write Zeroes or SCSI's WRITE SAME, which
/// may also unmap the blocks. Works on 256 MiB at a time: at least once, and until `duration` has passed.
///
/// # Errors
///
/// [`ErrorKind::Busy`](crate::ErrorKind::Busy), with its users; I/O errors, and the errors of [`size`].
///
/// # Privileges
///
/// Write permission on the device.
#[doc(alias = "blkdiscard")]
pub fn zero(device: &Path, from: u64, duration: Duration) -> Result<Zeroing> {
    let size = size(device)?;
    let file = open_exclusively(device, &[])?;
    let failed = |errno| Error::os(OP, device.display().to_string(), errno).after_change();
    // Unlike a discard, this guarantees zeros. Unlike BLKZEROOUT, it never falls back to writing them.
    let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    let offset = |bytes: u64| libc::off_t::try_from(bytes).map_err(|_| failed(Errno::EOVERFLOW));
    let (started, mut done) = (Instant::now(), from);
    while done < size && (done == from || started.elapsed() < duration) {
        let length = (size - done).min(CHUNK);
        match fallocate(&file, mode, offset(done)?, offset(length)?) {
            Ok(()) => done += length,
            Err(Errno::EINTR) => {}
            Err(Errno::EOPNOTSUPP) => return Ok(Zeroing::Unsupported),
            Err(errno) => return Err(failed(errno)),
        }
    }
    file.sync_all()
        .map_err(Error::path(OP, device))
        .map_err(Error::after_change)?;
    Ok(if done < size {
        Zeroing::Reached(done)
    } else {
        Zeroing::Done
    })
}
