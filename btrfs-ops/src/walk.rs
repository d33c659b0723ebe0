//! Visits subvolumes one after the other, depth first.

use std::ffi::OsStr;
use std::iter::FusedIterator;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

use crate::descriptor::{DIRECTORY, id_in, target};
use crate::error::{Error, ErrorKind, Request, Result};
use crate::info::SubvolumeInfo;
use crate::listing::{Listed, Listing, Method, Scope, Unreachable, locate};
use crate::roots::{children, directory, entry, search_one};
use crate::types::SubvolId;
use crate::uapi::{self, RootRef};

/// Iterates over subvolumes, and reads each only when it is asked for: a subvolume comes before those inside it,
/// and those with the same parent in the order of creation.
///
/// It finds the same as [`list`](crate::list), which is faster if all are needed. A subvolume that cannot be read is an
/// `Err`, after which the iteration continues with its next sibling. Subvolumes may be deleted meanwhile.
/// Those that are created meanwhile may be visited: a loop that creates snapshots needs [`list`](crate::list).
///
/// # Errors
///
/// As [`list`](crate::list), with the same privileges.
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::{Scope, Subvolume};
///
/// let store = Subvolume::open("/srv/store1")?;
/// for subvolume in btrfs_ops::subvolumes(&store, Scope::Below)? {
///     let subvolume = subvolume?;
///     println!("{} {}", subvolume.info.id, subvolume.path.display());
/// }
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
#[doc(alias = "btrfs subvolume list")]
#[doc(alias = "btrfs_util_subvolume_iter_create")]
pub fn subvolumes(fs: impl AsFd, scope: Scope) -> Result<Subvolumes> {
    let fs = fs.as_fd();
    let (top, method) = locate(fs, scope)?;
    Subvolumes::new(fs, top, method)
}

/// The iterator of [`subvolumes`]. It keeps the file system busy until it ends or is dropped.
#[derive(Debug)]
#[must_use = "iterators are lazy"]
pub struct Subvolumes {
    method: Method,
    /// The subvolumes on the way to the next one. So the open descriptors are at most as many as the nesting depth.
    frames: Vec<Frame>,
}

/// A subvolume whose children are being visited.
#[derive(Debug)]
struct Frame {
    /// Its root directory for [`Method::Walk`]. Otherwise anything on the file system, and only in the first frame.
    fd: Option<OwnedFd>,
    id: SubvolId,
    path: PathBuf,
    /// Children from the last answer that are not visited yet, last one first.
    rows: Vec<RootRef>,
    /// Where the next answer begins; `None` after the last one.
    next: Option<u64>,
}

/// A child's path below its parent, with its state and descriptor; or its path, if known, with an error.
type Child = Result<(PathBuf, SubvolumeInfo, Option<OwnedFd>), (Option<PathBuf>, Error)>;

impl Frame {
    fn new(fd: Option<OwnedFd>, id: SubvolId, path: PathBuf) -> Self {
        Self {
            fd,
            id,
            path,
            rows: Vec::new(),
            next: Some(0),
        }
    }
}

impl Subvolumes {
    pub(crate) fn new(fs: BorrowedFd<'_>, top: SubvolId, method: Method) -> Result<Self> {
        let fd = fs.try_clone_to_owned();
        let fd = fd.map_err(|error| Error::io(Request::List.op(), target(fs), error))?;
        let frames = vec![Frame::new(Some(fd), top, PathBuf::new())];
        Ok(Self { method, frames })
    }

    /// How the subvolumes are read.
    #[must_use]
    pub fn method(&self) -> Method {
        self.method
    }

    pub(crate) fn into_listing(mut self) -> Result<Listing> {
        let (mut subvolumes, mut unreachable) = (Vec::new(), Vec::new());
        while let Some(visited) = self.visit() {
            match visited? {
                Ok(listed) => subvolumes.push(listed),
                Err(hidden) => unreachable.push(hidden),
            }
        }
        subvolumes.sort_unstable_by_key(|listed| listed.info.id);
        Ok(Listing {
            subvolumes,
            unreachable,
            pending_deletion: None,
            method: self.method,
        })
    }

    /// The innermost descriptor.
    fn fd(&self) -> Option<BorrowedFd<'_>> {
        let frame = match self.method {
            Method::Walk => self.frames.last(),
            Method::TreeSearch => self.frames.first(),
        };
        Some(frame?.fd.as_ref()?.as_fd())
    }

    /// The next subvolume; an error if the children of one cannot be listed.
    fn visit(&mut self) -> Option<Result<Result<Listed, Unreachable>>> {
        loop {
            let frame = self.frames.last_mut()?;
            let (parent, next) = (frame.id, frame.next);
            let Some(row) = frame.rows.pop() else {
                match next.map(|from| self.read_rows(parent, from)) {
                    Some(Some(Ok(()))) => {}
                    Some(Some(Err(error))) => {
                        self.frames.pop();
                        return Some(Err(error));
                    }
                    _ => drop(self.frames.pop()),
                }
                continue;
            };
            let id = SubvolId::from_kernel(row.treeid);
            // A loop in a damaged tree is followed only once.
            if self.frames.iter().any(|frame| frame.id == id) {
                continue;
            }
            let child = match self.method {
                Method::Walk => open_child(self.fd()?, row),
                Method::TreeSearch => search_child(self.fd()?, parent, id),
            };
            let above = &self.frames.last()?.path;
            return Some(Ok(match child {
                // Deleted since its parent was read.
                None => continue,
                Some(Ok((path, info, fd))) => {
                    let path = above.join(path);
                    self.frames.push(Frame::new(fd, id, path.clone()));
                    Ok(Listed { path, info })
                }
                Some(Err((path, error))) => Err(Unreachable {
                    id,
                    parent,
                    path: path.map(|path| above.join(path)),
                    error,
                }),
            }));
        }
    }

    fn read_rows(&mut self, parent: SubvolId, from: u64) -> Option<Result<()>> {
        let fd = self.fd()?;
        let answer = match self.method {
            Method::Walk => Request::List.query(fd, uapi::subvol_rootref(fd, from)),
            Method::TreeSearch => children(fd, parent, from).map(|rows| (rows, true)),
        };
        let frame = self.frames.last_mut()?;
        Some(answer.map(|(mut rows, more)| {
            let last = rows.last().filter(|_| more);
            frame.next = last.and_then(|row| row.treeid.checked_add(1));
            rows.reverse();
            frame.rows = rows;
        }))
    }
}

impl Iterator for Subvolumes {
    type Item = Result<Listed>;

    fn next(&mut self) -> Option<Self::Item> {
        let visited = self.visit()?;
        Some(visited.and_then(|visited| visited.map_err(|hidden| hidden.error)))
    }
}

impl FusedIterator for Subvolumes {}

/// Reads a child from the tree of roots; `None` if it is no longer in `parent`.
fn search_child(fs: BorrowedFd<'_>, parent: SubvolId, id: SubvolId) -> Option<Child> {
    let info = match search_one(fs, id).transpose()? {
        Ok((info, _)) => Some(info).filter(|info| info.parent == Some(parent))?,
        Err(error) => return Some(Err((None, error))),
    };
    match directory(fs, parent, info.dir_id, b"") {
        Ok(directory) => Some(Ok((entry(&directory, &info.name), info, None))),
        Err(Errno::ENOENT) => None,
        Err(errno) => {
            let error = Error::ioctl(Request::List, id_in(id, fs), fs, errno);
            Some(Err((None, error)))
        }
    }
}

/// Opens a child of `fd` and checks that it is still the same subvolume; `None` if it is deleted.
fn open_child(fd: BorrowedFd<'_>, child: RootRef) -> Option<Child> {
    let (name, directory) = match uapi::ino_lookup_user(fd, child.treeid, child.dirid) {
        Ok(found) => found,
        Err(Errno::ENOENT) => return None,
        Err(errno) => {
            let shown = format!("id {} below {}", child.treeid, target(fd));
            return Some(Err((None, Error::ioctl(Request::List, shown, fd, errno))));
        }
    };
    let path = Path::new(OsStr::from_bytes(&directory)).join(OsStr::from_bytes(&name));
    // Does not follow links or enter mounts.
    let how = OpenHow::new().flags(DIRECTORY | OFlag::O_NOFOLLOW).resolve(
        ResolveFlag::RESOLVE_BENEATH
            | ResolveFlag::RESOLVE_NO_SYMLINKS
            | ResolveFlag::RESOLVE_NO_MAGICLINKS
            | ResolveFlag::RESOLVE_NO_XDEV,
    );
    let op = Request::List.op();
    let shown = || format!("{}/{}", target(fd), path.display());
    let opened = openat2(fd, &path, how)
        .map_err(|errno| match errno {
            Errno::EXDEV => {
                let text = "something is mounted on the way to it";
                Error::message(ErrorKind::Mounted, op, shown(), text)
            }
            errno => Error::os(op, shown(), errno),
        })
        .and_then(|fd| {
            let info = crate::subvolume::info(&fd)?;
            if info.id.get() == child.treeid {
                Ok((fd, info))
            } else {
                let text = "renamed while it was being listed";
                Err(Error::message(ErrorKind::NotFound, op, shown(), text))
            }
        });
    Some(match opened {
        Ok((fd, info)) => Ok((path, info, Some(fd))),
        Err(error) => Err((Some(path), error)),
    })
}
