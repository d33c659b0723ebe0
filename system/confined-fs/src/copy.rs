//! Copies a tree.

use std::collections::HashMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::attributes::{Attributes, Locks, Loss};
use crate::content::Reflinks;
use crate::dir::Dir;
use crate::error::{At, Result};
use crate::inode::Inode;
use crate::metadata::Owner;
use crate::walk::{Cursor, Entry, Flow, Step, identity};

/// Adapts a [`copy`]. `()` changes nothing.
pub trait Destination {
    /// Whether the directory `source` is copied.
    fn takes_dir(&mut self, _source: Entry<'_>) -> bool {
        true
    }

    /// Creates the copy of the directory `source` in `parent`.
    fn create_dir(&mut self, source: Entry<'_>, parent: &Dir) -> Result<()> {
        parent.create_dir(source.name, 0o700).map(drop)
    }

    /// Is called with 0 before each file, and with the size of each write. An error stops the copy.
    fn reserve(&mut self, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    /// The owner for the copy of a file; `None` leaves it to the caller.
    fn owner(&mut self, _path: &Path, original: Owner) -> Option<Owner> {
        Some(original)
    }
}

impl Destination for () {}

/// The result of [`copy`]. Its paths are relative to the roots.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Copied {
    /// The directories that are empty in the copy, because something is mounted on them.
    pub mount_points: Vec<PathBuf>,
    /// The attributes that the destination has refused.
    pub lost: Vec<Loss>,
    /// The flags that remain to be set.
    pub locks: Locks,
}

/// Copies everything in `from` into the empty directory `to`: all types of files, with owners, modes, times, holes,
/// hard links, shared extents, extended attributes and inode flags. Mounts are not entered.
pub fn copy(from: &Dir, to: &Dir, destination: &mut dyn Destination) -> Result<Copied> {
    let top = to.inode("")?;
    let mut copier = Copier {
        root: to,
        cursor: Cursor::new(to)?,
        destination,
        linked: HashMap::new(),
        reflinks: Reflinks::new(to),
        copied: Copied::default(),
    };
    let source = from.inode("")?;
    from.walk(|entry| match entry.step {
        // The copy is inside its source.
        Step::Enter if identity(entry.inode.metadata()) == identity(top.metadata()) => {
            Ok(Flow::Skip)
        }
        Step::Enter if !copier.destination.takes_dir(entry) => Ok(Flow::Skip),
        _ => copier.entry(entry).map(|()| Flow::Continue),
    })?;
    copier.finish_dir(&source, &top, Path::new(""))?;
    Ok(copier.copied)
}

struct Copier<'a> {
    root: &'a Dir,
    cursor: Cursor,
    destination: &'a mut dyn Destination,
    /// The first copy of each file that has several names.
    linked: HashMap<(u64, u64), PathBuf>,
    reflinks: Reflinks<'a>,
    copied: Copied,
}

impl Copier<'_> {
    fn entry(&mut self, entry: Entry<'_>) -> Result<()> {
        let (source, path) = (entry.inode, entry.path);
        self.destination.reserve(0).at(source.path())?;
        let dir = &self.cursor.dir;
        match entry.step {
            Step::Enter => {
                self.destination.create_dir(entry, dir)?;
                let created = dir.inode(entry.name)?;
                self.cursor.enter(&created)
            }
            // Only now, so that its entries inherit neither flags nor ACLs.
            Step::Leave => {
                let copy = self.cursor.leave()?;
                self.finish_dir(source, &copy, path)
            }
            Step::Mount if source.metadata().is_dir() => {
                self.copied.mount_points.push(path.to_owned());
                let copy = dir.create_dir(entry.name, 0o700)?.inode("")?;
                self.finish(source, &copy, path)
            }
            Step::Mount | Step::File => self.file(entry),
        }
    }

    fn file(&mut self, entry: Entry<'_>) -> Result<()> {
        let (source, path, dir) = (entry.inode, entry.path, &self.cursor.dir);
        if source.metadata().nlink() > 1 && entry.step == Step::File {
            if let Some(first) = self.linked.get(&identity(source.metadata())) {
                return self.root.hard_link(first, path);
            }
            self.linked
                .insert(identity(source.metadata()), path.to_owned());
        }
        if let Some(special) = source.special()? {
            dir.create_special(entry.name, &special)?;
            let copy = dir.inode(entry.name)?;
            return self.finish(source, &copy, path);
        }
        let (file, copy) = (dir.create_file(entry.name)?, dir.inode(entry.name)?);
        let Copied { locks, lost, .. } = &mut self.copied;
        locks.set_flags(&copy, path, source.flags()?, lost);
        let reserve = &mut |bytes| self.destination.reserve(bytes);
        let written = self.reflinks.copy((&source.open()?, &file), path, reserve);
        written.at(source.path())?;
        self.finish(source, &copy, path)
    }

    fn finish_dir(&mut self, source: &Inode, copy: &Inode, path: &Path) -> Result<()> {
        let Copied { locks, lost, .. } = &mut self.copied;
        locks.set_flags(copy, path, source.flags()?, lost);
        self.finish(source, copy, path)
    }

    fn finish(&mut self, source: &Inode, copy: &Inode, path: &Path) -> Result<()> {
        let attributes = Attributes {
            owner: self.destination.owner(path, source.owner()),
            ..Attributes::of(source)?
        };
        self.destination
            .reserve(attributes.bytes())
            .at(source.path())?;
        attributes.apply(copy, path, &mut self.copied.lost)
    }
}
