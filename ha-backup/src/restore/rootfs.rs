//! Recreates a root file system and its nested subvolumes.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use btrfs_ops::{
    Access, DeleteOptions, ReceiveOptions, SendOptions, Subvolume, delete_nested, filesystem_info,
    receive,
};
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::{UnlinkatFlags, unlinkat};
use node_ops::files;

use crate::catalogue::{Entry, State};
use crate::chain::chain;
use crate::error::{At, Result, error};
use crate::event::{Observer, observe_send};
use crate::layout::part_name;
use crate::location::Streams;
use crate::manifest::Manifest;
use crate::staging::StagingDir;

pub(super) struct RootfsRestore<'a> {
    pub(super) staging: &'a StagingDir,
    /// The container's directory in the repository.
    pub(super) dir: &'a Path,
    pub(super) streams: Streams<'a>,
    /// All snapshots in `dir`, among them the parents of `entry`.
    pub(super) all: &'a [Entry],
    pub(super) entry: &'a Entry,
    pub(super) manifest: &'a Manifest,
}

/// The beginning of the names of temporarily received subvolumes.
const RECEIVED: &str = "received.";

impl RootfsRestore<'_> {
    /// Creates the root file system and the subvolumes nested in it.
    pub(super) fn run(&self, observer: &mut dyn Observer) -> Result<()> {
        let home = self.staging.home();
        // As liblxc creates it.
        files::make_dir(&home, 0o770)?.done()?;
        let fd = File::open(&home).at(&home)?;
        let mut copy =
            |name: &str, state: &State, into: BorrowedFd<'_>, as_name: &OsStr| -> Result<()> {
                let source = self.source(&fd, name, state, observer)?;
                source.snapshot(into, as_name, Access::ReadWrite)?;
                Ok(())
            };
        copy(
            &self.entry.name,
            &self.entry.state,
            fd.as_fd(),
            "rootfs".as_ref(),
        )?;
        let path = home.join("rootfs");
        let rootfs = File::open(&path).at(&path)?;
        for nested in &self.manifest.nested {
            let part = self
                .entry
                .parts
                .iter()
                .find(|part| part.part == nested.part);
            let part = part.ok_or_else(|| error!(Damaged, "part {} is missing", nested.part))?;
            let (directory, name) = remove_placeholder(&rootfs, nested.path.path())?;
            let of = part_name(&self.entry.name, nested.part);
            copy(&of, &part.state, directory.as_fd(), name)?;
        }
        // In their place the snapshot has an empty directory that cannot be written to.
        for path in &self.manifest.unread {
            let (directory, name) = remove_placeholder(&rootfs, path.path())?;
            mkdirat(&directory, name, Mode::from_bits_truncate(0o755)).at(path.path())?;
        }
        // The inner ones first, because nothing can be changed in a read-only subvolume.
        for nested in self
            .manifest
            .nested
            .iter()
            .rev()
            .filter(|nested| nested.read_only)
        {
            let fd = open_beneath(&rootfs, nested.path.path())?;
            Subvolume::from_fd(fd)?.make_read_only()?;
        }
        for left in fs::read_dir(&home).at(&home)? {
            let left = left.at(&home)?.file_name();
            if left.to_string_lossy().starts_with(RECEIVED) {
                delete_nested(&fd, left, &DeleteOptions::new())?;
            }
        }
        Ok(())
    }

    /// A read-only subvolume of this file system with the content of one of the snapshot's subvolumes.
    fn source(
        &self,
        home: &File,
        name: &str,
        state: &State,
        observer: &mut dyn Observer,
    ) -> Result<Subvolume> {
        let received = |name: &str| format!("{RECEIVED}{name}");
        let take = |stream: &mut dyn Read, name: &str| -> Result<Subvolume> {
            receive(home, stream, &ReceiveOptions::new().name(received(name)))?;
            Ok(Subvolume::open(self.staging.home().join(received(name)))?)
        };
        match state {
            State::Subvolume(_) => {
                let source = Subvolume::open(self.dir.join(name))?;
                if filesystem_info(&source)?.fsid == filesystem_info(home)?.fsid {
                    return Ok(source);
                }
                let send = |options: &_| take(&mut source.send(options)?, name);
                observe_send(observer, name, &source, SendOptions::new(), send)
            }
            State::Stream { .. } => {
                for step in chain(self.all, name)? {
                    // Another part may need it, too.
                    if self.staging.home().join(received(&step)).exists() {
                        continue;
                    }
                    self.streams
                        .read(&step, observer, |file| take(file, &step))?;
                }
                Ok(Subvolume::open(self.staging.home().join(received(name)))?)
            }
            State::Unreadable { error } => Err(error!(Damaged, "{error}")),
            State::Absent => Err(error!(Damaged, "snapshot {name} is missing")),
        }
    }
}

/// Opens a directory below `root` without following links, which the container may have created.
fn open_beneath(root: &File, path: &Path) -> Result<OwnedFd> {
    let resolve = ResolveFlag::RESOLVE_BENEATH
        | ResolveFlag::RESOLVE_NO_SYMLINKS
        | ResolveFlag::RESOLVE_NO_MAGICLINKS;
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    let opened = openat2(root, path, OpenHow::new().flags(flags).resolve(resolve));
    opened.at(path)
}

/// The directory and the name for a nested subvolume. The place must be empty: a snapshot has an empty directory there,
/// and a received subvolume has nothing.
fn remove_placeholder<'p>(root: &File, path: &'p Path) -> Result<(OwnedFd, &'p OsStr)> {
    let name = path
        .file_name()
        .ok_or_else(|| error!(Damaged, "a nested subvolume has no name"))?;
    let directory = open_beneath(root, path.parent().unwrap_or(Path::new("")))?;
    match unlinkat(&directory, name, UnlinkatFlags::RemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => Ok((directory, name)),
        Err(errno) => Err(errno).at(path),
    }
}
