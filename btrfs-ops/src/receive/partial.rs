//! Incomplete results: how they are marked, found, locked and removed.

use std::ffi::{OsStr, OsString};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, OFlag, openat};
use nix::sys::stat::Mode;

use crate::descriptor::{DIRECTORY, target, target_in};
use crate::error::{Error, ErrorKind, Request, Result};
use crate::subvolume::Subvolume;
use crate::types::Uuid;
use crate::uapi;

pub(crate) const OP: &str = "receive";

/// Prefix of the names of incomplete subvolumes; the UUID follows.
const PARTIAL: &str = ".receiving-";
/// Extended attribute of a partial result with its progress.
pub(super) const STATE: &std::ffi::CStr = c"user.btrfs-ops.receive";

/// An incomplete result, from [`partial_receives`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Partial {
    /// Its name in the directory.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub name: OsString,
    /// The UUID of the subvolume that was being received.
    pub origin: Option<Uuid>,
    /// The receive can be continued.
    pub resumable: bool,
    /// A running receive uses it.
    pub in_use: bool,
}

/// Lists incomplete results in the directory `into`: from a receive that is running, was stopped
/// with [`ReceiveOptions::resume`](crate::ReceiveOptions::resume), or crashed.
///
/// # Errors
///
/// Those of reading the directory.
pub fn partial_receives(into: impl AsFd) -> Result<Vec<Partial>> {
    let into = into.as_fd();
    let wrap = |errno| Error::os("list partial results", target(into), errno);
    let mut directory = Dir::openat(into, ".", DIRECTORY, Mode::empty()).map_err(wrap)?;
    let mut found = Vec::new();
    for entry in directory.iter() {
        let entry = entry.map_err(wrap)?;
        let name = OsString::from_vec(entry.file_name().to_bytes().to_vec());
        let Some(origin) = name.to_str().and_then(|name| name.strip_prefix(PARTIAL)) else {
            continue;
        };
        let (resumable, in_use) = match left_over(into, &name) {
            Ok(Some((fd, _lock))) => (uapi::xattr_of::<17>(fd.as_fd(), STATE).is_ok(), false),
            Ok(None) => continue,
            Err(error) if error.kind() == ErrorKind::Busy => (false, true),
            Err(error) if error.kind() == ErrorKind::NotSubvolume => continue,
            Err(error) => return Err(error),
        };
        found.push(Partial {
            origin: origin.parse().ok(),
            name,
            resumable,
            in_use,
        });
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(found)
}

/// Deletes incomplete results in the directory `into`, except for those in use; returns what was
/// deleted.
///
/// # Errors
///
/// As [`partial_receives`] and [`delete`](crate::delete).
pub fn remove_partial_receives(into: impl AsFd) -> Result<Vec<Partial>> {
    let into = into.as_fd();
    let mut removed = partial_receives(into)?;
    removed.retain(|partial| !partial.in_use);
    for (done, partial) in removed.iter().enumerate() {
        remove(into, &partial.name).map_err(|error| error.after_change_if(done > 0))?;
    }
    Ok(removed)
}

/// The progress of a partial result: the number of commands after the first one, and their chained
/// checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub(super) commands: u64,
    pub(super) chain: u64,
}

impl State {
    pub(crate) fn encode(self) -> [u8; 17] {
        let mut bytes = [1; 17];
        bytes[1..9].copy_from_slice(&self.commands.to_le_bytes());
        bytes[9..].copy_from_slice(&self.chain.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (1, rest) = bytes.split_first().map(|(first, rest)| (*first, rest))? else {
            return None;
        };
        let (commands, chain) = rest.split_at_checked(8)?;
        Some(Self {
            commands: u64::from_le_bytes(commands.try_into().ok()?),
            chain: u64::from_le_bytes(chain.try_into().ok()?),
        })
    }
}

pub(super) fn partial_name(origin: Option<Uuid>) -> OsString {
    match origin {
        Some(uuid) => format!("{PARTIAL}{uuid}").into(),
        None => format!("{PARTIAL}unknown").into(),
    }
}

/// Opens and locks a partial result, if there is one.
pub(super) fn left_over(
    into: BorrowedFd<'_>,
    partial: &OsStr,
) -> Result<Option<(OwnedFd, Flock<OwnedFd>)>> {
    let shown = || target_in(into, partial);
    let wrap = |errno| Error::os(OP, shown(), errno);
    let open = || openat(into, partial, DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty());
    let fd = match open() {
        Ok(fd) => fd,
        Err(Errno::ENOENT) => return Ok(None),
        Err(errno) => return Err(wrap(errno)),
    };
    let lock = open().map_err(wrap)?;
    let lock = Flock::lock(lock, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| {
        if errno == Errno::EWOULDBLOCK {
            let text = "another receive of the same snapshot is at it";
            Error::message(ErrorKind::Busy, OP, shown(), text)
        } else {
            wrap(errno)
        }
    })?;
    Ok(Some((Subvolume::from_fd(fd)?.into(), lock)))
}

/// Deletes a partial result. Its mounts are not checked, because mounting one makes no sense.
pub(super) fn remove(into: BorrowedFd<'_>, partial: &OsStr) -> Result<()> {
    let answer = uapi::snap_destroy(into, partial.as_bytes());
    Request::Delete.change(into, || target_in(into, partial), answer)
}

pub(super) fn left_note(into: BorrowedFd<'_>, partial: &OsStr) -> String {
    format!("a partial result is left: {}", target_in(into, partial))
}
