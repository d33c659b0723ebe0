//! One file, held by a descriptor: whatever happens to its name, calls reach this file and no other.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, CWD, Gid, IFlags, Mode, OFlags, ResolveFlags, Uid, XattrFlags};
use rustix::io::Errno;

use crate::dir::{DIRECTORY, Dir, HANDLE, Special};
use crate::error::{At, Error, Result};
use crate::metadata::{Flags, Owner, Time};

/// `XATTR_SIZE_MAX` and `XATTR_LIST_MAX`, linux/limits.h.
const XATTR_MAX: usize = 1 << 16;
/// The property in which Btrfs keeps a file's compression algorithm.
const COMPRESSION: &str = "btrfs.compression";

/// A file of any type. A device or named pipe is never opened, and a symbolic link is never followed.
#[derive(Debug)]
pub struct Inode {
    handle: File,
    /// Whether the handle is open for I/O. Otherwise most calls need its path in `/proc`, which is slower.
    is_open: bool,
    pub(crate) metadata: Metadata,
    path: PathBuf,
}

impl Inode {
    /// Locates a file anywhere, by a path that has no symbolic link in its directories.
    pub fn without_links(path: &Path) -> Result<Self> {
        let opened = fs::openat2(CWD, path, HANDLE, Mode::empty(), ResolveFlags::NO_SYMLINKS);
        Self::new(opened.at(path)?, path.to_owned())
    }

    pub(crate) fn new(fd: OwnedFd, path: PathBuf) -> Result<Self> {
        let handle = File::from(fd);
        let metadata = handle.metadata().at(&path)?;
        Ok(Self {
            handle,
            is_open: false,
            metadata,
            path,
        })
    }

    /// Takes a file that is open for reading or writing. `path` is for messages.
    ///
    /// # Errors
    ///
    /// The system's.
    pub fn of_file(file: File, path: PathBuf) -> Result<Self> {
        let inode = Self::new(file.into(), path)?;
        Ok(Self {
            is_open: true,
            ..inode
        })
    }

    /// The path by which it was found, for messages.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Its type, owner, mode, size and times when it was found.
    #[must_use]
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Its owner when it was found.
    #[must_use]
    pub fn owner(&self) -> Owner {
        Owner {
            user: self.metadata.uid(),
            group: self.metadata.gid(),
        }
    }

    /// What it is; `None` for a regular file or a directory.
    pub fn special(&self) -> Result<Option<Special>> {
        let (kind, device) = (self.metadata.file_type(), self.metadata.rdev());
        let (major, minor) = (fs::major(device), fs::minor(device));
        Ok(match () {
            () if kind.is_symlink() => {
                let target = fs::readlinkat(&self.handle, "", Vec::new()).at(&self.path)?;
                Some(Special::Link(OsString::from_vec(target.into()).into()))
            }
            () if kind.is_fifo() => Some(Special::Fifo),
            () if kind.is_socket() => Some(Special::Socket),
            () if kind.is_block_device() => Some(Special::Block(major, minor)),
            () if kind.is_char_device() => Some(Special::Character(major, minor)),
            () => None,
        })
    }

    /// Opens a directory.
    pub fn open_dir(&self) -> Result<Dir> {
        let fd = fs::openat(&self.handle, ".", DIRECTORY, Mode::empty()).at(&self.path)?;
        Ok(Dir::from_fd(fd, &self.path))
    }

    /// Opens a regular file for reading.
    pub fn open(&self) -> Result<File> {
        self.reopen(OFlags::RDONLY)
    }

    /// Opens a regular file for reading and writing.
    pub fn open_writable(&self) -> Result<File> {
        self.reopen(OFlags::RDWR)
    }

    /// The content; `None` unless it is a regular file of at most `limit` bytes.
    pub fn read(&self, limit: u64) -> Result<Option<Vec<u8>>> {
        if !self.metadata.is_file() || self.metadata.len() > limit {
            return Ok(None);
        }
        let mut content = Vec::new();
        let mut file = self.open()?.take(limit.saturating_add(1));
        let length = file.read_to_end(&mut content).at(&self.path)?;
        Ok((length as u64 <= limit).then_some(content))
    }

    /// Sets the owner. The kernel then clears set-user-ID bits and capabilities.
    pub fn set_owner(&self, Owner { user, group }: Owner) -> Result<()> {
        if user == u32::MAX || group == u32::MAX {
            return Err(Error::new(&self.path, Errno::INVAL));
        }
        let (user, group) = (Some(Uid::from_raw(user)), Some(Gid::from_raw(group)));
        fs::chownat(&self.handle, "", user, group, AtFlags::EMPTY_PATH).at(&self.path)
    }

    /// Sets the permissions. A symbolic link has none.
    pub fn set_mode(&self, mode: u32) -> Result<()> {
        if self.metadata.is_symlink() {
            return Ok(());
        }
        let mode = Mode::from_raw_mode(mode & 0o7777);
        match self.is_open {
            true => fs::fchmod(&self.handle, mode),
            false => fs::chmod(self.by_descriptor(), mode),
        }
        .at(&self.path)
    }

    /// Sets the times of the last access and the last modification.
    pub fn set_times(&self, accessed: Time, modified: Time) -> Result<()> {
        let spec = |time: Time| fs::Timespec {
            tv_sec: time.seconds,
            tv_nsec: time.nanoseconds.into(),
        };
        let times = fs::Timestamps {
            last_access: spec(accessed),
            last_modification: spec(modified),
        };
        match self.is_open {
            true => fs::futimens(&self.handle, &times),
            false => fs::utimensat(CWD, self.by_descriptor(), &times, AtFlags::empty()),
        }
        .at(&self.path)
    }

    /// Its extended attributes, which include ACLs and capabilities.
    pub fn xattrs(&self) -> Result<Vec<(OsString, Vec<u8>)>> {
        let path = self.by_descriptor();
        let names = match sized(|buffer| fs::listxattr(&path, buffer)) {
            Err(Errno::OPNOTSUPP) => return Ok(Vec::new()),
            names => names.at(&self.path)?,
        };
        let mut all = Vec::new();
        let names = names.split(|byte| *byte == 0).map(OsStr::from_bytes);
        for name in names.filter(|name| !name.is_empty()) {
            match sized(|buffer| fs::getxattr(&path, name, buffer)) {
                Err(Errno::NODATA) => {}
                value => all.push((name.to_owned(), value.at(&self.path)?)),
            }
        }
        Ok(all)
    }

    /// Sets an extended attribute.
    pub fn set_xattr(&self, name: impl AsRef<OsStr>, value: &[u8]) -> Result<()> {
        let name = name.as_ref();
        fs::setxattr(self.by_descriptor(), name, value, XattrFlags::empty()).at(&self.path)
    }

    /// Its inode flags; none if its type or file system has no flags.
    pub fn flags(&self) -> Result<Flags> {
        let flags = self.all_flags()?;
        Ok(flags.map_or(Flags::NONE, |(_, all)| Flags::from_bits(all.bits())))
    }

    /// Sets its inode flags. Btrfs changes [`Flags::NO_COW`] of a regular file only while it is empty.
    pub fn set_flags(&self, flags: Flags) -> Result<()> {
        let Some((file, old)) = self.all_flags()? else {
            return match flags {
                Flags::NONE => Ok(()),
                _ => Err(Error::new(&self.path, Errno::OPNOTSUPP)),
            };
        };
        let others = old.bits() & !Flags::from_bits(u32::MAX).bits();
        match IFlags::from_bits_retain(others | flags.bits()) {
            new if new == old => Ok(()),
            new => {
                // With the flag `c`, Btrfs resets the property to the algorithm of the mount. A locked file refuses
                // its repair.
                let algorithm = (new.contains(IFlags::COMPRESSED) && flags == flags.unlocked())
                    .then(|| sized(|value| fs::fgetxattr(&file, COMPRESSION, value)).ok());
                fs::ioctl_setflags(&file, new).at(&self.path)?;
                (algorithm.flatten())
                    .map_or(Ok(()), |algorithm| self.set_xattr(COMPRESSION, &algorithm))
            }
        }
    }

    /// Runs `change` while it is neither immutable nor append-only.
    pub fn unlocked<T>(&self, change: impl FnOnce() -> T) -> Result<T> {
        let flags = self.flags()?;
        if flags.unlocked() == flags {
            return Ok(change());
        }
        self.set_flags(flags.unlocked())?;
        let result = change();
        self.set_flags(flags)?;
        Ok(result)
    }

    /// Like [`unlocked`](Self::unlocked), and resets its times afterwards if the caller may.
    pub fn unnoticed<T>(&self, change: impl FnOnce() -> T) -> Result<T> {
        self.unlocked(|| {
            let result = change();
            let (accessed, modified) = Time::of(&self.metadata);
            match self.set_times(accessed, modified) {
                Err(error) if !error.is(Errno::PERM) => Err(error),
                _ => Ok(result),
            }
        })?
    }

    fn all_flags(&self) -> Result<Option<(OwnedFd, IFlags)>> {
        let file: OwnedFd = match () {
            () if self.metadata.is_dir() => self.open_dir()?.into(),
            () if self.metadata.is_file() => self.open()?.into(),
            () => return Ok(None),
        };
        match fs::ioctl_getflags(&file) {
            Err(Errno::NOTTY | Errno::OPNOTSUPP | Errno::INVAL | Errno::NOSYS) => Ok(None),
            flags => Ok(Some((file, flags.at(&self.path)?))),
        }
    }

    fn reopen(&self, access: OFlags) -> Result<File> {
        if !self.metadata.is_file() {
            let cause = io::Error::new(io::ErrorKind::InvalidInput, "not a regular file");
            return Err(Error::new(&self.path, cause));
        }
        let opened = fs::open(
            self.by_descriptor(),
            access | OFlags::CLOEXEC,
            Mode::empty(),
        );
        opened.at(&self.path).map(File::from)
    }

    /// The kernel ends this path at the file itself, even if that is a symbolic link.
    fn by_descriptor(&self) -> String {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd())
    }
}

/// Calls with a small buffer, and with the largest one if that is not enough.
fn sized(mut call: impl FnMut(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    let mut buffer = vec![0; 512];
    let length = match call(&mut buffer) {
        Err(Errno::RANGE) => {
            buffer.resize(XATTR_MAX, 0);
            call(&mut buffer)?
        }
        length => length?,
    };
    buffer.truncate(length);
    Ok(buffer)
}
