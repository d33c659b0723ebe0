//! Exchanges restored copies with what is in their places: all of them, or none.
//!
//! Each exchange is one atomic rename. The list is stored before the first, and knows each file by its identity. So any
//! process can tell which exchanges an interrupted one has made, and make the others.

use std::ffi::{OsStr, OsString};
use std::io::{ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bounded_read::Limit;
use btrfs_ops::SubvolId;
use confined_fs::{Dir, Inode};
use ha_container::Bytes;
use ha_container::own_files::WAITING;
use ha_container::subvolumes::{as_subvolume, remove_tree};
use nix::fcntl::{RenameFlags, renameat2};
use node_ops::paths::resolve;
use node_ops::shown;
use serde::{Deserialize, Serialize};

use super::with_suffix;
use crate::error::{At, Result, error};
use crate::event::{Event, Observer};
use crate::layout::snapshot_name;
use crate::note::RestoreNote;
use crate::staging::make_unstartable;

/// The start of the name of a file that has the path of a copy.
const COPY: &str = ".copy.";

/// What becomes of the former content of a place.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Former {
    /// A snapshot has it.
    Deleted,
    /// It is kept as `NAME-replaced-TIME`.
    Kept,
    /// The same for a container, which can then no longer start.
    KeptContainer,
}

/// Tells a file from all others of its directory. The snapshots of a subvolume differ only in their IDs.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Identity(Option<SubvolId>, u64, Option<SystemTime>);

/// `None` if there is no such file.
fn identity(path: &Bytes) -> Result<Option<Identity>> {
    let inode = match Inode::without_links(path.path()) {
        Err(error) if error.is_obstructed() || error.kind() == ErrorKind::NotFound => {
            return Ok(None);
        }
        inode => inode?,
    };
    let subvolume = as_subvolume(&inode).map(|it| it.id()).transpose()?;
    let file = inode.metadata();
    Ok(Some(Identity(subvolume, file.ino(), file.created().ok())))
}

/// The field names are a stored format.
#[derive(Serialize, Deserialize)]
struct Swap {
    place: Bytes,
    /// Has the new content before the exchange, and the former one after it.
    spare: Bytes,
    /// `None` if the place is to be emptied.
    new: Option<Identity>,
    old: Option<Identity>,
    former: Former,
}

impl Swap {
    fn is_pending(&self) -> Result<bool> {
        Ok(match self.new {
            Some(_) => identity(&self.spare)? == self.new,
            None => identity(&self.place)? == self.old && identity(&self.spare)?.is_none(),
        })
    }

    fn is_made(&self) -> Result<bool> {
        Ok(self.new.is_some() && identity(&self.place)? == self.new
            || self.old.is_some() && identity(&self.spare)? == self.old)
    }

    /// Makes the exchange, or takes it back.
    fn toggle(&self) -> Result<()> {
        let (place, spare) = (self.place.path(), self.spare.path());
        match (identity(&self.place)?, identity(&self.spare)?) {
            (Some(_), None) => rename(place, spare, RenameFlags::RENAME_NOREPLACE),
            (Some(_), _) if self.old.is_some() => Inode::without_links(place)?
                .unlocked(|| rename(spare, place, RenameFlags::RENAME_EXCHANGE))?,
            _ => rename(spare, place, RenameFlags::RENAME_NOREPLACE),
        }
    }

    /// Whether the spare is the unused copy, or content that a snapshot has.
    fn can_delete(&self, spare: Identity) -> bool {
        Some(spare) == self.new || self.former == Former::Deleted && Some(spare) == self.old
    }

    fn kept_as(&self, suffix: &str) -> PathBuf {
        let place = self.place.path();
        let name = place.file_name().unwrap_or_default();
        place.with_file_name(match self.former {
            Former::KeptContainer => with_suffix(&name.to_string_lossy(), suffix).into(),
            _ => OsString::from_iter([stem(name), suffix.as_ref()]),
        })
    }
}

/// The exchanges of one restore.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Swaps {
    all: Vec<Swap>,
    /// Gets a file with the path of each copy before that is made, for the case that the list is never stored.
    #[serde(skip)]
    pub(crate) staging: Option<Dir>,
}

impl Swaps {
    /// Each place, with the path of its new content.
    pub(super) fn staged(&self) -> Vec<(&Path, &Path)> {
        Vec::from_iter(self.all.iter().map(|it| (it.place.path(), it.spare.path())))
    }

    /// Has `copy` create the new content of `name` under another name in `dir`, whose path must have no links. If it
    /// creates nothing, the place will be emptied.
    pub(super) fn prepare<T>(
        &mut self,
        (dir, name): (&Dir, &OsStr),
        former: Former,
        copy: impl FnOnce(&Path) -> Result<T>,
    ) -> Result<T> {
        let spare = OsString::from_iter([".".as_ref(), stem(name), WAITING.as_ref()]);
        remove_tree(dir, &spare)?;
        if let Some(staging) = &self.staging {
            let (note, path) = (format!("{COPY}{}", self.all.len()), dir.path().join(&spare));
            let written = staging
                .create_file(note)?
                .write_all(path.as_os_str().as_bytes());
            written.at(staging.path())?;
        }
        let copied = copy(spare.as_ref()).inspect_err(|_| drop(remove_tree(dir, &spare)))?;
        self.add(&dir.path().join(name), &dir.path().join(spare), former)?;
        Ok(copied)
    }

    /// Adds the directory of a container, which has been assembled at `spare`.
    pub(super) fn add_container(&mut self, lxcpath: &Path, spare: &Path) -> Result<()> {
        let place = resolve(lxcpath).join(spare.file_name().unwrap_or_default());
        self.add(&place, &resolve(spare), Former::KeptContainer)
    }

    fn add(&mut self, place: &Path, spare: &Path, former: Former) -> Result<()> {
        let (place, spare) = (Bytes::of(place), Bytes::of(spare));
        self.all.push(Swap {
            new: identity(&spare)?,
            old: identity(&place)?,
            place,
            spare,
            former,
        });
        Ok(())
    }

    /// Whether all copies still wait, and no place has got other content.
    pub(crate) fn are_current(&self) -> bool {
        self.all.iter().all(|swap| {
            identity(&swap.place).is_ok_and(|it| it == swap.old)
                && identity(&swap.spare).is_ok_and(|it| it == swap.new)
        })
    }

    /// Whether any exchange was made.
    pub(crate) fn have_begun(&self) -> Result<bool> {
        self.any(Swap::is_made)
    }

    /// Whether some exchanges were made, and others were not.
    pub(crate) fn are_interrupted(&self) -> Result<bool> {
        Ok(self.have_begun()? && self.any(Swap::is_pending)?)
    }

    fn any(&self, test: fn(&Swap) -> Result<bool>) -> Result<bool> {
        self.all
            .iter()
            .try_fold(false, |found, swap| Ok(found || test(swap)?))
    }

    /// Has the last exchange made first.
    pub(super) fn reverse(&mut self) {
        self.all.reverse();
    }

    /// Makes the exchanges that are pending. After a failure, it takes those back.
    pub(crate) fn make(&self, observer: &mut dyn Observer) -> Result<()> {
        let mut made = Vec::new();
        let outcome = self.all.iter().try_for_each(|swap| {
            if swap.is_pending()? {
                swap.toggle()?;
                made.push(swap);
                observer.event(&Event::Replaced(swap.place.path().to_owned()));
            }
            Ok(())
        });
        outcome.map_err(|error: crate::Error| {
            match made.iter().rev().try_for_each(|swap| swap.toggle()) {
                Ok(()) => error,
                Err(left) => error.context(format!("some data stays restored: {left:#}")),
            }
        })
    }

    /// Gives what was replaced, and is to be kept, its final name.
    pub(crate) fn keep_former(&self) -> Result<Vec<RestoreNote>> {
        let mut kept = Vec::new();
        for swap in self.all.iter().filter(|swap| swap.old.is_some()) {
            let spare = identity(&swap.spare)?;
            // Another restore may have put its own copy there.
            if spare.is_some_and(|it| !swap.can_delete(it)) && swap.is_made()? {
                kept.push(swap);
            }
        }
        let suffix = loop {
            let suffix = format!("-replaced-{}", snapshot_name(jiff::Timestamp::now()));
            let is_taken = |swap: &&Swap| Inode::without_links(&swap.kept_as(&suffix)).is_ok();
            if !kept.iter().any(is_taken) {
                break suffix;
            }
            std::thread::sleep(Duration::from_millis(100));
        };
        let keep = |swap: &Swap| {
            let (spare, path) = (swap.spare.path(), swap.kept_as(&suffix));
            let is_container = swap.former == Former::KeptContainer;
            if is_container {
                make_unstartable(&Inode::without_links(spare)?.open_dir()?, &path)?;
            }
            rename(spare, &path, RenameFlags::RENAME_NOREPLACE)?;
            Ok(match path.file_name().filter(|_| is_container) {
                Some(name) => RestoreNote::ContainerSetAside(name.to_string_lossy().into()),
                None => RestoreNote::DataSetAside(path),
            })
        };
        kept.into_iter().map(keep).collect()
    }

    /// Deletes the unused copies, and the former content that a snapshot has.
    pub(crate) fn delete_spares(&self) -> Result<()> {
        for swap in &self.all {
            if identity(&swap.spare)?.is_some_and(|it| swap.can_delete(it)) {
                let (dir, name) = open_parent(swap.spare.path())?;
                remove_tree(&dir, name)?;
            }
        }
        Ok(())
    }
}

/// Deletes the copies of a restore that was killed before it had stored its list.
pub(crate) fn delete_unlisted(staging: &Dir) -> Result<()> {
    let notes = staging.names()?.into_iter();
    for note in notes.filter(|name| name.as_bytes().starts_with(COPY.as_bytes())) {
        let path = Bytes(
            staging
                .inode(note)?
                .read(Limit::STATE.bytes())?
                .unwrap_or_default(),
        );
        if path.0.ends_with(WAITING.as_bytes()) && identity(&path)?.is_some() {
            let (dir, name) = open_parent(path.path())?;
            remove_tree(&dir, name)?;
        }
    }
    Ok(())
}

/// The start of a name, which leaves room for a suffix within the 255 bytes of a file name.
fn stem(name: &OsStr) -> &OsStr {
    OsStr::from_bytes(&name.as_bytes()[..name.len().min(220)])
}

pub(super) fn open_parent(path: &Path) -> Result<(Dir, &OsStr)> {
    let (dir, name) = (path.parent().zip(path.file_name()))
        .ok_or_else(|| error!(InvalidInput, "{} cannot be replaced", shown(path)))?;
    Ok((Inode::without_links(dir)?.open_dir()?, name))
}

/// The file may be immutable.
pub(super) fn rename(from: &Path, to: &Path, flags: RenameFlags) -> Result<()> {
    let ((from_dir, from_name), (to_dir, to_name)) = (open_parent(from)?, open_parent(to)?);
    let rename = || renameat2(&from_dir, from_name, &to_dir, to_name, flags);
    from_dir.inode(from_name)?.unlocked(rename)?.at(to)
}
