//! A directory that no path can leave.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{self, AtFlags, CWD, FileType, Mode, OFlags, RenameFlags, ResolveFlags};
use rustix::io::Errno;

use crate::error::{At, Error, Result};
use crate::inode::Inode;
use crate::metadata::Owner;

pub(crate) const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);
pub(crate) const HANDLE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// The kernel resolves a path in pieces of about this many bytes, well below `PATH_MAX`.
const PIECE: usize = 2048;

/// An open directory. The paths that its methods take are relative to it, and cannot leave it.
///
/// A path that is absolute or has `..` in it fails with [`io::ErrorKind::InvalidInput`]; for one with a symbolic link or
/// a mount in it, see [`Error::is_obstructed`]. The other errors are the system's.
#[derive(Debug)]
pub struct Dir {
    pub(crate) fd: OwnedFd,
    pub(crate) path: PathBuf,
}

/// A file without content, for [`Dir::create_special`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Special {
    /// A symbolic link with this target.
    Link(PathBuf),
    /// A named pipe.
    Fifo,
    /// A socket.
    Socket,
    /// A block device with these major and minor numbers.
    Block(u32, u32),
    /// A character device with these major and minor numbers.
    Character(u32, u32),
}

impl Dir {
    /// Opens a root. This follows links, so no container may be able to change the path.
    pub fn open(path: impl AsRef<Path>) -> Result<Self> {
        let path = path.as_ref();
        let fd = fs::openat(CWD, path, DIRECTORY, Mode::empty()).at(path)?;
        Ok(Self::from_fd(fd, path))
    }

    /// Takes a directory that is open for reading. `path` is for messages.
    pub fn from_fd(fd: OwnedFd, path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self { fd, path }
    }

    /// The path by which it was opened, for messages.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens a directory; this one again for an empty path.
    pub fn dir(&self, path: impl AsRef<Path>) -> Result<Self> {
        let (fd, path) = self.resolve(path.as_ref(), DIRECTORY)?;
        Ok(Self { fd, path })
    }

    /// Locates a file of any type without opening it; this directory for an empty path. If the last component is a
    /// symbolic link, that is the result.
    pub fn inode(&self, path: impl AsRef<Path>) -> Result<Inode> {
        let (fd, path) = self.resolve(path.as_ref(), HANDLE)?;
        Inode::new(fd, path)
    }

    /// Like [`inode`](Self::inode), with `None` if the path does not exist.
    pub fn find(&self, path: impl AsRef<Path>) -> Result<Option<Inode>> {
        match self.inode(path) {
            Err(error) if error.is(Errno::NOENT) => Ok(None),
            inode => inode.map(Some),
        }
    }

    /// Opens the directory of a path, and returns it with the last component.
    pub fn parent_of<'p>(&self, path: &'p Path) -> Result<(Self, &'p OsStr)> {
        let (parent, name) = self.split(path)?;
        Ok((self.dir(parent)?, name))
    }

    /// The names in it, sorted.
    pub fn names(&self) -> Result<Vec<OsString>> {
        Ok(self.entries()?.into_iter().map(|(name, _)| name).collect())
    }

    /// Creates a directory with exactly this mode.
    pub fn create_dir(&self, path: impl AsRef<Path>, mode: u32) -> Result<Self> {
        let path = path.as_ref();
        self.at(path, |dir, name| fs::mkdirat(dir, name, Mode::RWXU))?;
        let created = self.dir(path)?;
        fs::fchmod(&created, Mode::from_raw_mode(mode)).at(&created.path)?;
        Ok(created)
    }

    /// Opens a directory, after creating it and its parents if they are missing.
    pub fn create_dirs(&self, path: impl AsRef<Path>, mode: u32) -> Result<Self> {
        match self.dir(&path) {
            Err(error) if error.is(Errno::NOENT) => {}
            dir => return dir,
        }
        let mut dir = self.dir("")?;
        for name in self.components(path.as_ref())? {
            dir = match dir.create_dir(name, mode) {
                Err(error) if error.is(Errno::EXIST) => dir.dir(name)?,
                created => created?,
            };
        }
        Ok(dir)
    }

    /// Creates an empty file with mode 0600, open for reading and writing.
    pub fn create_file(&self, path: impl AsRef<Path>) -> Result<File> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let create = |dir: BorrowedFd<'_>, name: &OsStr| {
            fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR)
        };
        self.at(path.as_ref(), create).map(File::from)
    }

    /// Creates a file that has no name, and is deleted when it is closed.
    pub fn create_unnamed(&self) -> Result<File> {
        let flags = OFlags::RDWR | OFlags::TMPFILE | OFlags::CLOEXEC;
        let created = fs::openat(self, ".", flags, Mode::RUSR | Mode::WUSR);
        created.at(&self.path).map(File::from)
    }

    /// Creates a symbolic link, or a node without any permissions.
    pub fn create_special(&self, path: impl AsRef<Path>, kind: &Special) -> Result<()> {
        self.at(path.as_ref(), |dir, name| {
            let (kind, major, minor) = match *kind {
                Special::Link(ref target) => return fs::symlinkat(target, dir, name),
                Special::Fifo => (FileType::Fifo, 0, 0),
                Special::Socket => (FileType::Socket, 0, 0),
                Special::Block(major, minor) => (FileType::BlockDevice, major, minor),
                Special::Character(major, minor) => (FileType::CharacterDevice, major, minor),
            };
            fs::mknodat(dir, name, kind, Mode::empty(), fs::makedev(major, minor))
        })
    }

    /// Gives the file `existing` another name.
    pub fn hard_link(&self, existing: impl AsRef<Path>, path: impl AsRef<Path>) -> Result<()> {
        let (from, old) = self.parent_of(existing.as_ref())?;
        self.at(path.as_ref(), |dir, name| {
            fs::linkat(&from, old, dir, name, AtFlags::empty())
        })
    }

    /// Deletes a file or an empty directory. Returns false if it does not exist.
    pub fn remove(&self, path: impl AsRef<Path>) -> Result<bool> {
        let removed = self.at(path.as_ref(), |dir, name| {
            match fs::unlinkat(dir, name, AtFlags::empty()) {
                Err(Errno::ISDIR) => fs::unlinkat(dir, name, AtFlags::REMOVEDIR),
                result => result,
            }
        });
        match removed {
            Err(error) if error.is(Errno::NOENT) => Ok(false),
            removed => removed.map(|()| true),
        }
    }

    /// Moves a file or directory to a name that is free.
    pub fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<()> {
        let (source, old) = self.parent_of(from.as_ref())?;
        self.at(to.as_ref(), |dir, name| {
            fs::renameat_with(&source, old, dir, name, RenameFlags::NOREPLACE)
        })
    }

    /// Replaces a file or link atomically and durably. Missing directories are created with mode 0755.
    pub fn replace(
        &self,
        path: impl AsRef<Path>,
        content: &[u8],
        mode: u32,
        owner: Option<Owner>,
    ) -> Result<()> {
        let (parent, name) = self.split(path.as_ref())?;
        let dir = self.create_dirs(parent, 0o755)?;
        let shown = dir.path.join(name);
        // Per process, so that two writers do not share it.
        let new = format!(".replacement.{}", std::process::id());
        dir.remove(&new)?;
        let mut file = dir.create_file(&new)?;
        let mut write = || -> io::Result<()> {
            file.write_all(content)?;
            if let Some(Owner { user, group }) = owner {
                std::os::unix::fs::fchown(&file, Some(user), Some(group))?;
            }
            fs::fchmod(&file, Mode::from_raw_mode(mode))?;
            file.sync_all()?;
            Ok(fs::renameat(&dir, &new, &dir, name)?)
        };
        if let Err(error) = write() {
            // The first error says more.
            let _ = dir.remove(&new);
            return Err(Error::new(shown, error));
        }
        dir.sync()
    }

    /// Makes its entries durable.
    pub fn sync(&self) -> Result<()> {
        fs::fsync(self).at(&self.path)
    }

    pub(crate) fn entries(&self) -> Result<Vec<(OsString, FileType)>> {
        let mut entries = Vec::new();
        for entry in fs::Dir::read_from(self).at(&self.path)? {
            let entry = entry.at(&self.path)?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                entries.push((name.to_owned(), entry.file_type()));
            }
        }
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(entries)
    }

    /// Makes a call on the last component of a path, in its directory.
    fn at<T>(
        &self,
        path: &Path,
        call: impl FnOnce(BorrowedFd<'_>, &OsStr) -> Result<T, Errno>,
    ) -> Result<T> {
        let (parent, name) = self.split(path)?;
        let result = match parent.as_os_str().is_empty() {
            true => call(self.as_fd(), name),
            false => call(self.dir(parent)?.as_fd(), name),
        };
        result.map_err(|errno| Error::new(self.path.join(path), errno))
    }

    fn split<'p>(&self, path: &'p Path) -> Result<(&'p Path, &'p OsStr)> {
        (path.parent().zip(path.file_name())).ok_or_else(|| self.outside(path))
    }

    fn components<'p>(&self, path: &'p Path) -> Result<Vec<&'p OsStr>> {
        let components = path.components().filter(|part| *part != Component::CurDir);
        let name = |part| match part {
            Component::Normal(name) => Ok(name),
            _ => Err(self.outside(path)),
        };
        components.map(name).collect()
    }

    pub(crate) fn outside(&self, path: &Path) -> Error {
        let text = "the path is not below the directory that it must stay in";
        Error::new(path, io::Error::new(io::ErrorKind::InvalidInput, text))
    }

    fn resolve(&self, path: &Path, flags: OFlags) -> Result<(OwnedFd, PathBuf)> {
        const CONFINED: ResolveFlags = ResolveFlags::BENEATH
            .union(ResolveFlags::NO_SYMLINKS)
            .union(ResolveFlags::NO_XDEV);
        let names = self.components(path)?;
        let mut shown = self.path.clone();
        shown.extend(&names);
        let open = |from: &Option<OwnedFd>, piece: &Path, flags| {
            let from = from.as_ref().unwrap_or(&self.fd);
            fs::openat2(from, piece, flags, Mode::empty(), CONFINED).at(&shown)
        };
        let (mut reached, mut piece) = (None, PathBuf::from("."));
        for name in names {
            if piece.as_os_str().len() > PIECE {
                let on_the_way = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
                reached = Some(open(&reached, &piece, on_the_way)?);
                piece.clear();
            }
            piece.push(name);
        }
        let fd = open(&reached, &piece, flags)?;
        Ok((fd, shown))
    }
}

impl AsFd for Dir {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl From<Dir> for OwnedFd {
    fn from(dir: Dir) -> Self {
        dir.fd
    }
}
