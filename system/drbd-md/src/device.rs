//! The only file that reads and writes devices.
#![allow(unsafe_code, reason = "these system calls have no safe form in std")]

use std::cell::Cell;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::error::{Cause, Error, Result};
use crate::placement::BLOCK;

// linux/fs.h; the numbers are equal on all architectures (_IO has no direction or size bits),
// except BLKGETSIZE64, which is built below.
const BLKROGET: libc::c_ulong = 0x125e;
const BLKFLSBUF: libc::c_ulong = 0x1261;
const BLKGETSIZE64: libc::c_ulong = {
    // _IOR(0x12, 114, size_t)
    let read = if cfg!(any(
        target_arch = "mips",
        target_arch = "mips64",
        target_arch = "powerpc",
        target_arch = "powerpc64",
        target_arch = "sparc64"
    )) {
        0x4000_0000
    } else {
        0x8000_0000
    };
    read | ((size_of::<usize>() as libc::c_ulong) << 16) | 0x1272
};

/// How long a busy device is waited for. Newer kernels release a disk a moment after DRBD has detached it.
const RELEASE: Duration = Duration::from_secs(2);

/// What the device is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reading; the device may be in use.
    Read,
    /// Changing; nothing else may use the device.
    Exclusive,
}

/// An open block device or regular file.
#[derive(Debug)]
pub(crate) struct Device {
    file: File,
    path: PathBuf,
    size: u64,
    op: &'static str,
    locked: bool,
    /// A write has begun, so the errors from here on may have left a change behind.
    has_written: Cell<bool>,
}

impl Drop for Device {
    fn drop(&mut self) {
        if self.locked {
            // Closing the file would be enough if this were the only descriptor. But a child
            // process that another thread has just forked has a copy, and with it the lock, until
            // it executes its program.
            let _ = self.file.unlock();
        }
    }
}

/// A buffer whose usable part starts at a multiple of the block size, as direct I/O requires.
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    start: usize,
    len: usize,
}

impl Buffer {
    pub(crate) fn zeroed(len: usize) -> Buffer {
        let bytes = vec![0; len + BLOCK as usize];
        let start = bytes
            .as_ptr()
            .align_offset(BLOCK as usize)
            .min(BLOCK as usize);
        Buffer { bytes, start, len }
    }
}

impl std::ops::Deref for Buffer {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..self.start + self.len]
    }
}

impl std::ops::DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..self.start + self.len]
    }
}

impl Device {
    /// Opens `path` for the operation `op`.
    pub(crate) fn open(path: &Path, access: Access, op: &'static str) -> Result<Device> {
        let fail = |cause| Error::new(op, path, None, cause);
        let meta = std::fs::metadata(path).map_err(|e| Error::os(op, path, None, e))?;
        let kind = meta.file_type();
        if !kind.is_block_device() && !kind.is_file() {
            return Err(fail(Cause::NotADevice));
        }
        let write = access == Access::Exclusive;
        // DRBD does not use the page cache, so its content may be old: bypass it as well.
        let mut flags = if kind.is_block_device() {
            libc::O_DIRECT
        } else {
            0
        };
        if write && kind.is_block_device() {
            flags |= libc::O_EXCL;
        }
        let begun = Instant::now();
        let open = |flags| loop {
            let mut options = OpenOptions::new();
            let opened = options
                .read(true)
                .write(write)
                .custom_flags(flags)
                .open(path);
            let is_busy = opened
                .as_ref()
                .is_err_and(|e| e.raw_os_error() == Some(libc::EBUSY));
            if !is_busy || begun.elapsed() >= RELEASE || is_attached(path) {
                break opened;
            }
            std::thread::sleep(Duration::from_millis(5));
        };
        let mut direct = flags & libc::O_DIRECT != 0;
        let opened = match open(flags) {
            Err(e) if direct && e.raw_os_error() == Some(libc::EINVAL) => {
                direct = false;
                open(flags & !libc::O_DIRECT)
            }
            other => other,
        };
        let file = opened.map_err(|e| match e.raw_os_error() {
            Some(libc::EBUSY) => fail(Cause::InUse(e)),
            Some(libc::EROFS) => fail(Cause::ReadOnly(e)),
            // For a block device that is set read-only, the error is EACCES, as for missing
            // permission. So ask the device itself.
            Some(libc::EACCES | libc::EPERM) if write && set_read_only(path) => {
                fail(Cause::ReadOnly(e))
            }
            _ => Error::os(op, path, None, e),
        })?;
        let size = if kind.is_block_device() {
            if !direct {
                // SAFETY: BLKFLSBUF takes no argument; the descriptor is open. If it is refused (no
                // privilege), the cached content is used, as nothing better is available.
                let _ = unsafe { libc::ioctl(file.as_raw_fd(), BLKFLSBUF as _, 0) };
            }
            block_size(&file).map_err(|e| Error::os(op, path, None, e))?
        } else {
            if write {
                file.try_lock().map_err(|e| match e {
                    TryLockError::WouldBlock => fail(Cause::InUse(io::Error::from_raw_os_error(
                        libc::EWOULDBLOCK,
                    ))),
                    TryLockError::Error(e) => Error::os(op, path, None, e),
                })?;
            }
            file.metadata()
                .map_err(|e| Error::os(op, path, None, e))?
                .len()
        };
        let locked = write && kind.is_file();
        Ok(Device {
            file,
            path: path.to_owned(),
            size,
            op,
            locked,
            has_written: Cell::new(false),
        })
    }

    /// Opens the device again for reads of any length, through the page cache.
    ///
    /// The cache may be older than what DRBD wrote, so it is dropped first.
    pub(crate) fn cached(&self) -> Result<File> {
        let file = File::open(&self.path).map_err(|e| self.error(None, Cause::Os(e)))?;
        // SAFETY: posix_fadvise takes an open descriptor and numbers. It is only advice: pages in
        // use may stay.
        unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
        Ok(file)
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Tells whether a range of a sparse file is a hole and reads as zeros.
    pub(crate) fn is_hole(&self, offset: u64, len: u64) -> bool {
        let Ok(from) = libc::off_t::try_from(offset) else {
            return false;
        };
        // SAFETY: lseek takes an open descriptor and numbers. All other accesses name their
        // position, so changing it has no effect on them.
        let next = unsafe { libc::lseek(self.file.as_raw_fd(), from, libc::SEEK_DATA) };
        match u64::try_from(next) {
            Ok(next) => next >= offset + len,
            // A hole up to the end. Block devices do not report holes.
            Err(_) => self.locked && io::Error::last_os_error().raw_os_error() == Some(libc::ENXIO),
        }
    }

    /// Creates an error for this device.
    pub(crate) fn error(&self, offset: Option<u64>, cause: Cause) -> Error {
        Error::new(self.op, &self.path, offset, cause).after_write_if(self.has_written.get())
    }

    fn os(&self, offset: u64) -> impl FnOnce(io::Error) -> Error + '_ {
        move |e| match e.raw_os_error() {
            Some(libc::EROFS | libc::EPERM) => self.error(Some(offset), Cause::ReadOnly(e)),
            _ => self.error(Some(offset), Cause::Os(e)),
        }
    }

    /// Reads `len` bytes at `offset`; both are multiples of the block size.
    pub(crate) fn read(&self, offset: u64, len: usize) -> Result<Buffer> {
        debug_assert!(offset.is_multiple_of(BLOCK) && (len as u64).is_multiple_of(BLOCK));
        let mut buffer = Buffer::zeroed(len);
        self.file
            .read_exact_at(&mut buffer, offset)
            .map_err(self.os(offset))?;
        Ok(buffer)
    }

    /// Reads one block.
    pub(crate) fn read_block(&self, offset: u64) -> Result<[u8; BLOCK as usize]> {
        let mut block = [0; BLOCK as usize];
        block.copy_from_slice(&self.read(offset, BLOCK as usize)?);
        Ok(block)
    }

    /// Writes whole blocks at a multiple of the block size. Durable only after [`Device::flush`].
    /// `bytes` must be in a [`Buffer`], which direct I/O requires.
    pub(crate) fn write(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        debug_assert!(offset.is_multiple_of(BLOCK) && (bytes.len() as u64).is_multiple_of(BLOCK));
        #[cfg(test)]
        let bytes = crash::cut(bytes);
        self.has_written.set(true);
        self.file
            .write_all_at(bytes, offset)
            .map_err(self.os(offset))?;
        #[cfg(test)]
        crash::end().map_err(self.os(offset))?;
        Ok(())
    }

    /// Flushes the device and its write cache, and checks the written data.
    pub(crate) fn flush_and_verify(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        self.flush()?;
        self.verify(offset, bytes)
    }

    /// Compares the content of the device with `bytes`.
    pub(crate) fn verify(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        if self.read(offset, bytes.len())?[..] != bytes[..] {
            return Err(self.error(Some(offset), Cause::Verify { wrote: bytes.len() }));
        }
        Ok(())
    }

    /// Waits until everything written is on stable storage.
    pub(crate) fn flush(&self) -> Result<()> {
        #[cfg(test)]
        crash::FLUSHES.set(crash::FLUSHES.get() + 1);
        self.file
            .sync_all()
            .map_err(|e| self.error(None, Cause::Os(e)))
    }
}

/// Tells whether a DRBD device holds this block device.
pub(crate) fn is_attached(path: &Path) -> bool {
    let Some(meta) = std::fs::metadata(path)
        .ok()
        .filter(|meta| meta.file_type().is_block_device())
    else {
        return false;
    };
    let (major, minor) = (libc::major(meta.rdev()), libc::minor(meta.rdev()));
    let holders = std::fs::read_dir(format!("/sys/dev/block/{major}:{minor}/holders"));
    let mut holders = holders.into_iter().flatten().flatten();
    holders.any(|holder| holder.file_name().as_encoded_bytes().starts_with(b"drbd"))
}

fn block_size(file: &File) -> io::Result<u64> {
    let mut size = 0u64;
    // SAFETY: BLKGETSIZE64 writes one u64 to the address given, which is a live local.
    let rc = unsafe { libc::ioctl(file.as_raw_fd(), BLKGETSIZE64 as _, &raw mut size) };
    if rc == 0 {
        Ok(size)
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Tells whether the block device is set read-only.
fn set_read_only(path: &Path) -> bool {
    let Ok(file) = File::open(path) else {
        return false;
    };
    let mut read_only: libc::c_int = 0;
    // SAFETY: BLKROGET writes one int to the address given, which is a live local; on a file
    // that is no block device it fails and writes nothing.
    let rc = unsafe { libc::ioctl(file.as_raw_fd(), BLKROGET as _, &raw mut read_only) };
    rc == 0 && read_only != 0
}

/// Ends a change at a write, for the tests of what is left then.
#[cfg(test)]
pub(crate) mod crash {
    use std::cell::Cell;
    use std::io;

    thread_local! {
        /// How many writes are still complete; the write after them is the last action of this thread.
        pub(crate) static WRITES_LEFT: Cell<Option<u64>> = const { Cell::new(None) };
        pub(crate) static FLUSHES: Cell<u64> = const { Cell::new(0) };
        /// How many blocks of the last write are written.
        pub(crate) static TORN: Cell<usize> = const { Cell::new(0) };
    }

    /// The part of a write that reaches the device: everything, or as many blocks as the simulated
    /// crash allows.
    pub(crate) fn cut(bytes: &[u8]) -> &[u8] {
        match WRITES_LEFT.get() {
            Some(0) => &bytes[..bytes.len().min(TORN.get() * 4096)],
            _ => bytes,
        }
    }

    /// Ends the operation after its last write, like a kill.
    pub(crate) fn end() -> io::Result<()> {
        match WRITES_LEFT.get() {
            Some(0) => Err(io::Error::other("crash")),
            Some(n) => {
                WRITES_LEFT.set(Some(n - 1));
                Ok(())
            }
            None => Ok(()),
        }
    }
}
