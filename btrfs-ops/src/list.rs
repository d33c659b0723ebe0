//! Lists all subvolumes of a file system with their paths.
//!
//! With `CAP_SYS_ADMIN`, one search of the tree of tree roots finds all subvolumes, and a lookup
//! for each directory that contains any gives the paths. Otherwise each subvolume is opened and its
//! children are listed. The first way is tried first, because a user id does not tell the
//! privileges in a user namespace.

use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use nix::errno::Errno;

use crate::descriptor::id_in;
use crate::error::{Error, Request, Result};
use crate::info::SubvolumeInfo;
use crate::listing::{Listed, Listing, Method, Scope, Unreachable, locate, require_root};
use crate::roots::{directory, entry, path_of_id, pending, search_one, search_roots};
use crate::search::{self, Key};
use crate::subvolume;
use crate::types::SubvolId;
use crate::uapi;
use crate::walk::Subvolumes;

/// Lists all subvolumes at once; [`subvolumes`](crate::subvolumes) reads them one by one. `fs` is the root directory of a subvolume for
/// [`Scope::Below`], and anything on the file system for the others.
///
/// # Errors
///
/// [`ErrorKind::NotBtrfs`](crate::ErrorKind::NotBtrfs); [`ErrorKind::NotSubvolume`](crate::ErrorKind::NotSubvolume) for [`Scope::Below`] on something else;
/// [`ErrorKind::NotFound`](crate::ErrorKind::NotFound) for [`Scope::BelowId`] if the subvolume does not exist or is deleted;
/// [`ErrorKind::Permission`](crate::ErrorKind::Permission) for [`Scope::Filesystem`] and [`Scope::BelowId`] without privileges,
/// unless `fs` is the root directory of the subvolume in question. Subvolumes that cannot be read
/// are not an error, but are listed in [`Listing::unreachable`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN` for the faster, complete method; otherwise read and search permission on the way
/// to each subvolume.
///
/// # Kernel support
///
/// Linux 3.16 with privileges, 5.6 without.
///
/// # Examples
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let store = std::fs::File::open("/srv/store1")?;
/// for subvolume in btrfs_ops::list(&store, btrfs_ops::Scope::Below)?.subvolumes {
///     println!("{} {}", subvolume.info.id, subvolume.path.display());
/// }
/// # Ok(())
/// # }
/// ```
#[doc(
    alias = "BTRFS_IOC_TREE_SEARCH_V2",
    alias = "BTRFS_IOC_GET_SUBVOL_ROOTREF"
)]
pub fn list(fs: impl AsFd, scope: Scope) -> Result<Listing> {
    let fs = fs.as_fd();
    match locate(fs, scope)? {
        (top, Method::TreeSearch) => Ok(resolve(fs, sweep(fs)?, top)),
        (top, method) => Subvolumes::new(fs, top, method)?.into_listing(),
    }
}

/// The state of a subvolume id, from [`by_id`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum IdState {
    /// It exists. Its path is relative to the top level, and empty for the top level itself.
    Live(Listed),
    /// It is deleted, and not yet cleaned.
    PendingDeletion(SubvolumeInfo),
}

/// The path and state of the subvolume `id`, wherever it is; `None` if it does not exist (any
/// more).
///
/// # Errors
///
/// [`ErrorKind::NotBtrfs`](crate::ErrorKind::NotBtrfs), [`ErrorKind::Permission`](crate::ErrorKind::Permission).
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "subvolid-resolve")]
pub fn by_id(fs: impl AsFd, id: SubvolId) -> Result<Option<IdState>> {
    let fs = fs.as_fd();
    let Some((info, refs)) = search_one(fs, id)? else {
        return Ok(None);
    };
    // The top level has no reference, and cannot be deleted.
    if (refs > 0 || id == SubvolId::TOP_LEVEL)
        && let Some(path) = path_of_id(fs, id)?
    {
        return Ok(Some(IdState::Live(Listed { path, info })));
    }
    // The number of references in the tree is from the last commit.
    let deleted = refs == 0 || pending(fs, id.get()..=id.get())?.contains(&id);
    Ok(deleted.then_some(IdState::PendingDeletion(info)))
}

/// The unprivileged method, for comparisons and for tests as root.
#[doc(hidden)]
pub fn list_by_walking(fs: impl AsFd) -> Result<Listing> {
    let fs = fs.as_fd();
    require_root(fs)?;
    Subvolumes::new(fs, subvolume::containing(fs)?, Method::Walk)?.into_listing()
}

/// The result of one search of the tree of roots.
struct Roots {
    /// By id, without paths.
    live: Vec<Listed>,
    siblings: Vec<Siblings>,
    pending: Vec<SubvolId>,
}

/// Consecutive entries of the listing in the same directory. They compare by its position.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Siblings {
    parent: SubvolId,
    dir_id: u64,
    first: usize,
    end: usize,
}

fn sweep(fs: BorrowedFd<'_>) -> Result<Roots> {
    let first = Key {
        objectid: uapi::FIRST_FREE_OBJECTID,
        kind: uapi::ROOT_ITEM_KEY,
        offset: 0,
    };
    let last = Key {
        objectid: uapi::LAST_FREE_OBJECTID,
        kind: uapi::ROOT_BACKREF_KEY,
        offset: u64::MAX,
    };
    let mut live = Vec::new();
    let mut siblings: Vec<Siblings> = Vec::new();
    // The item of a subvolume comes right before its back reference. The search bounds compare as
    // tuples, so it also returns items of other types: inodes of the old free space cache, and
    // forward references.
    let mut unplaced = None;
    search_roots(fs, first, last, &mut |item| {
        let id = SubvolId::from_kernel(item.key.objectid);
        match item.key.kind {
            uapi::ROOT_ITEM_KEY => {
                if unplaced.replace(id).is_some() {
                    live.pop();
                }
                // Doubling the capacity, as `Vec` does, would copy three times as much.
                if live.len() == live.capacity() {
                    live.reserve(3 * live.len());
                }
                live.push(Listed {
                    path: PathBuf::new(),
                    info: SubvolumeInfo::blank(id),
                });
                if search::root_item(item.data, &mut live.last_mut()?.info)? == 0 {
                    unplaced = None;
                    live.pop();
                }
            }
            uapi::ROOT_BACKREF_KEY if unplaced.take_if(|of| *of == id).is_some() => {
                let end = live.len();
                let info = &mut live.last_mut()?.info;
                let (parent, dir_id) = search::back_ref(item.key, item.data, info)?;
                match siblings.last_mut() {
                    Some(last) if (last.parent, last.dir_id) == (parent, dir_id) => {
                        last.end = end;
                    }
                    _ => siblings.push(Siblings {
                        parent,
                        dir_id,
                        first: end - 1,
                        end,
                    }),
                }
            }
            _ => {}
        }
        Some(())
    })?;
    if unplaced.is_some() {
        live.pop();
    }
    let pending = pending(fs, 0..=u64::MAX)?;
    Ok(Roots {
        live,
        siblings,
        pending,
    })
}

/// Determines the path of every subvolume below `top`, and drops the others.
fn resolve(fs: BorrowedFd<'_>, found: Roots, top: SubvolId) -> Listing {
    let Roots {
        mut live,
        mut siblings,
        pending,
    } = found;
    // Each directory is looked up once.
    siblings.sort_unstable();
    let mut children: Vec<_> = siblings.chunk_by(|a, b| a.parent == b.parent).collect();
    let parents: Vec<_> = children.iter().map(|group| group[0].parent).collect();
    let (mut unreachable, mut reached) = (Vec::new(), 0);
    // From top to bottom: a parent's path is known before it is needed. A loop in a damaged tree is
    // never reached, or followed only once.
    let mut open = vec![(top, Vec::new())];
    while let Some((parent, prefix)) = open.pop() {
        let Ok(at) = parents.binary_search(&parent) else {
            continue;
        };
        for group in std::mem::take(&mut children[at]).chunk_by(|a, b| a.dir_id == b.dir_id) {
            let members = group.iter().flat_map(|some| some.first..some.end);
            match directory(fs, parent, group[0].dir_id, &prefix) {
                Ok(directory) => {
                    for at in members {
                        reached += 1;
                        let Listed { path, info } = &mut live[at];
                        *path = entry(&directory, &info.name);
                        if parents.binary_search(&info.id).is_ok() {
                            let prefix = [path.as_os_str().as_bytes(), b"/"].concat();
                            open.push((info.id, prefix));
                        }
                    }
                }
                // Deleted since the sweep.
                Err(Errno::ENOENT) => {}
                Err(errno) => unreachable.extend(members.map(|at| {
                    let id = live[at].info.id;
                    let shown = id_in(id, fs);
                    Unreachable {
                        id,
                        parent,
                        path: None,
                        error: Error::ioctl(Request::List, shown, fs, errno),
                    }
                })),
            }
        }
    }
    if reached < live.len() {
        live.retain(|listed| !listed.path.as_os_str().is_empty());
    }
    Listing {
        subvolumes: live,
        unreachable,
        pending_deletion: Some(pending),
        method: Method::TreeSearch,
    }
}
