//! What a list of subvolumes covers and contains, and which method can read it.

use std::os::fd::BorrowedFd;
use std::path::PathBuf;

use nix::errno::Errno;

use crate::descriptor::{What, id_in, target, what_is};
use crate::error::{Error, ErrorKind, Request, Result};
use crate::info::SubvolumeInfo;
use crate::roots::search_one;
use crate::subvolume;
use crate::types::SubvolId;

/// Which subvolumes to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Scope {
    /// Subvolumes inside the given one, at any depth; paths are relative to it. Works without
    /// privileges.
    Below,
    /// All subvolumes of the file system; paths are relative to the top level, which need not be
    /// mounted.
    Filesystem,
    /// Subvolumes inside the one with this id, at any depth, wherever it is; paths are relative to
    /// it. With the id of the top level, the same as [`Filesystem`](Self::Filesystem).
    BelowId(SubvolId),
}

/// How a list was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Method {
    /// By searching the tree of roots: complete.
    TreeSearch,
    /// By opening one subvolume after another: only what the caller may read.
    Walk,
}

/// One subvolume of a [`Listing`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Listed {
    /// Its path as bytes, relative to the base defined by the [`Scope`].
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub path: PathBuf,
    /// Its state.
    pub info: SubvolumeInfo,
}

/// A subvolume that exists but could not be listed.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Unreachable {
    /// Its id.
    pub id: SubvolId,
    /// The subvolume that contains it.
    pub parent: SubvolId,
    /// Its path, if it is known.
    #[cfg_attr(feature = "serde", serde(with = "crate::text::option"))]
    pub path: Option<PathBuf>,
    /// Why it could not be listed.
    pub error: Error,
}

/// The result of [`list`](crate::list()).
#[derive(Clone, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Listing {
    /// Sorted by id, which is the order of creation. Does not include the top level.
    pub subvolumes: Vec<Listed>,
    /// Subvolumes that could not be listed. Subvolumes inside of them are missing too.
    pub unreachable: Vec<Unreachable>,
    /// Deleted subvolumes that are not cleaned yet; `None` if the method does not show them.
    pub pending_deletion: Option<Vec<SubvolId>>,
    /// How it was read.
    pub method: Method,
}

/// The subvolume below which `scope` is, and the method that the caller's privileges allow.
pub(crate) fn locate(fs: BorrowedFd<'_>, scope: Scope) -> Result<(SubvolId, Method)> {
    let top = match scope {
        Scope::Below => {
            require_root(fs)?;
            subvolume::containing(fs)?
        }
        Scope::Filesystem => SubvolId::TOP_LEVEL,
        Scope::BelowId(id) => id,
    };
    match search_one(fs, top) {
        Ok(found) => {
            let placed = found.is_some_and(|(info, refs)| refs > 0 && info.parent.is_some());
            if placed || top == SubvolId::TOP_LEVEL || scope == Scope::Below {
                Ok((top, Method::TreeSearch))
            } else {
                let shown = id_in(top, fs);
                Err(Error::ioctl(Request::Open, shown, fs, Errno::ENOENT))
            }
        }
        Err(error)
            if error.kind() == ErrorKind::Permission
                && what_is(fs) == Ok(What::Subvolume)
                && subvolume::containing(fs)? == top =>
        {
            Ok((top, Method::Walk))
        }
        Err(error) => Err(error),
    }
}

pub(crate) fn require_root(fs: BorrowedFd<'_>) -> Result<()> {
    let op = Request::List.op();
    let (kind, text) = match what_is(fs).map_err(|errno| Error::os(op, target(fs), errno))? {
        What::Subvolume => return Ok(()),
        What::Inside => (
            ErrorKind::NotSubvolume,
            "not the root directory of a subvolume",
        ),
        What::OtherFileSystem => (ErrorKind::NotBtrfs, "not on a Btrfs file system"),
    };
    Err(Error::message(kind, op, target(fs), text))
}
