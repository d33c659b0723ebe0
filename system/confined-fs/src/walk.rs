//! Visits and deletes trees.

use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{self, FileType, Mode};
use rustix::io::Errno;

use crate::dir::{DIRECTORY, Dir, HANDLE};
use crate::error::{At, Error, Result};
use crate::inode::Inode;

/// Where a walk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// At a directory, before its entries.
    Enter,
    /// At a directory, after its entries.
    Leave,
    /// At another file.
    File,
    /// At the root of a mount, which is not entered.
    Mount,
}

/// What a walk does after [`Step::Enter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// Visits the directory's entries, and then [`Step::Leave`].
    Continue,
    /// Goes on with the next sibling.
    Skip,
}

/// A file that a walk visits.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Entry<'a> {
    /// Where the walk is.
    pub step: Step,
    /// The file.
    pub inode: &'a Inode,
    /// Its directory.
    pub parent: &'a Dir,
    /// Its name there.
    pub name: &'a OsStr,
    /// Its path below the root of the walk.
    pub path: &'a Path,
}

/// A position in a tree, with one descriptor at any depth.
pub(crate) struct Cursor {
    pub(crate) dir: Dir,
    /// The device and inode of each directory above.
    above: Vec<(u64, u64)>,
    here: (u64, u64),
}

impl Cursor {
    pub(crate) fn new(root: &Dir) -> Result<Self> {
        Ok(Self {
            dir: root.dir("")?,
            above: Vec::new(),
            here: identity(root.inode("")?.metadata()),
        })
    }

    pub(crate) fn enter(&mut self, child: &Inode) -> Result<()> {
        self.dir = child.open_dir()?;
        self.above.push(self.here);
        self.here = identity(child.metadata());
        Ok(())
    }

    /// Returns the directory that it has left. Fails rather than arrive anywhere but where it came from.
    pub(crate) fn leave(&mut self) -> Result<Inode> {
        let path = &self.dir.path;
        let fd = fs::openat(&self.dir, "..", DIRECTORY, Mode::empty()).at(path)?;
        let parent = Dir::from_fd(fd, path.parent().unwrap_or(path));
        self.here = identity(parent.inode("")?.metadata());
        if self.above.pop() != Some(self.here) {
            let cause = io::Error::other("it was moved while it was being read");
            return Err(Error::new(path, cause));
        }
        let left = std::mem::replace(&mut self.dir, parent);
        Inode::new(left.fd, left.path)
    }
}

pub(crate) fn identity(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

impl Dir {
    /// Visits everything below it, depth first and by name. Entries that vanish meanwhile are left out.
    pub fn walk<E: From<Error>>(
        &self,
        visit: impl FnMut(Entry<'_>) -> Result<Flow, E>,
    ) -> Result<(), E> {
        self.walk_except(|_| false, visit)
    }

    /// Like [`walk`](Self::walk), but much faster, because it may leave out regular files and symbolic links.
    pub fn walk_nodes<E: From<Error>>(
        &self,
        visit: impl FnMut(Entry<'_>) -> Result<Flow, E>,
    ) -> Result<(), E> {
        let plain = |kind| matches!(kind, FileType::RegularFile | FileType::Symlink);
        self.walk_except(plain, visit)
    }

    /// Deletes a file or tree, immutable files included. It need not exist.
    ///
    /// `delete` gets each directory first, and returns true if it has deleted that by other means.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::ResourceBusy`] at a mount point; the system's errors.
    pub fn remove_tree<E: From<Error>>(
        &self,
        name: impl AsRef<OsStr>,
        mut delete: impl FnMut(Entry<'_>) -> Result<bool, E>,
    ) -> Result<(), E> {
        let name = name.as_ref();
        if Path::new(name).file_name() != Some(name) {
            return Err(self.outside(name.as_ref()).into());
        }
        let unlock = |inode: &Inode| inode.set_flags(inode.flags()?.unlocked());
        let mut visit = |entry: Entry<'_>| -> Result<Flow, E> {
            let remove = || entry.parent.remove(entry.name).map(drop);
            match entry.step {
                Step::Enter if delete(entry)? => return Ok(Flow::Skip),
                Step::Enter => unlock(entry.inode)?,
                Step::Mount => return Err(Error::new(entry.inode.path(), Errno::BUSY).into()),
                Step::File | Step::Leave => match remove() {
                    Err(error) if error.is(Errno::PERM) => {
                        unlock(entry.inode).and_then(|()| remove())?;
                    }
                    removed => removed?,
                },
            }
            Ok(Flow::Continue)
        };
        let top = vec![(name.to_owned(), FileType::Unknown)];
        self.walk_from(top, |_| false, &mut visit)
    }

    fn walk_except<E: From<Error>>(
        &self,
        skip: fn(FileType) -> bool,
        mut visit: impl FnMut(Entry<'_>) -> Result<Flow, E>,
    ) -> Result<(), E> {
        self.walk_from(self.entries()?, skip, &mut visit)
    }

    fn walk_from<E: From<Error>>(
        &self,
        first: Vec<(OsString, FileType)>,
        skip: fn(FileType) -> bool,
        visit: &mut dyn FnMut(Entry<'_>) -> Result<Flow, E>,
    ) -> Result<(), E> {
        let (mut cursor, mut path) = (Cursor::new(self)?, PathBuf::new());
        let mut entries = first.into_iter();
        // For each open directory: its remaining siblings, its name, and its state before it was read.
        let mut open = Vec::new();
        loop {
            let (step, name, inode) = match entries.find(|(_, kind)| !skip(*kind)) {
                Some((name, _)) => {
                    let Some((step, inode)) = cursor.dir.child(&name)? else {
                        continue;
                    };
                    path.push(&name);
                    (step, name, inode)
                }
                None => {
                    let Some((siblings, name, metadata)) = open.pop() else {
                        return Ok(());
                    };
                    entries = siblings;
                    let mut inode = cursor.leave()?;
                    inode.metadata = metadata;
                    (Step::Leave, name, inode)
                }
            };
            let flow = visit(Entry {
                step,
                inode: &inode,
                parent: &cursor.dir,
                name: &name,
                path: &path,
            })?;
            if (step, flow) == (Step::Enter, Flow::Continue) {
                cursor.enter(&inode)?;
                let siblings = std::mem::replace(&mut entries, cursor.dir.entries()?.into_iter());
                open.push((siblings, name, inode.metadata));
            } else {
                path.pop();
            }
        }
    }

    fn child(&self, name: &OsStr) -> Result<Option<(Step, Inode)>> {
        match self.find(name) {
            Err(error) if error.is(Errno::XDEV) => {
                let path = self.path.join(name);
                let fd = fs::openat(self, name, HANDLE, Mode::empty()).at(&path)?;
                Ok(Some((Step::Mount, Inode::new(fd, path)?)))
            }
            found => Ok(found?.map(|inode| match inode.metadata().is_dir() {
                true => (Step::Enter, inode),
                false => (Step::File, inode),
            })),
        }
    }
}
