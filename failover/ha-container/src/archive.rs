//! Unpacks a tar archive. Its paths, links and names mean nothing outside the root file system.

mod acl;
mod input;
mod member;
pub(crate) mod survey;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};

use confined_fs::{Dir, Error, Locks, Loss, Special};

use self::acl::Names;
use self::input::Input;
use self::member::{Kind, Member, Members};
use self::survey::{PCT_CONF, Survey, relative};
use crate::error::{Result, invalid};

/// `MAXSYMLINKS`, linux/namei.h.
const MAX_LINKS: usize = 40;
const CHUNK: u64 = 1 << 18;
/// Limits the memory for attributes that are set at the end.
const MOST_DEFERRED: u64 = 2 << 30;

type Reserve<'a> = &'a mut dyn FnMut(u64) -> io::Result<()>;

/// Returns the flags that remain to be set, and what could not be kept.
pub(crate) fn unpack(
    archive: &Path,
    root: &Dir,
    reserve: Reserve<'_>,
) -> Result<(Locks, Vec<Loss>)> {
    let survey = Survey::of(archive)?;
    let mut unpacker = Unpacker {
        top: survey.root,
        members: Members::new(Input::open(archive)?),
        root,
        reserve,
        names: Names::default(),
        deferred: BTreeMap::new(),
        deferred_bytes: 0,
        lost: Vec::new(),
    };
    let unpacked = unpacker.all();
    // A failed decompressor explains a truncated stream.
    unpacker.members.input().finish(unpacked.is_ok())?;
    unpacked?;
    if survey.description.is_none() && root.inode(PCT_CONF).is_ok() {
        let why = "its settings, which count only at the beginning of the archive, where vzdump puts them";
        unpacker.lost.insert(0, Loss::new(PCT_CONF, why));
    }
    unpacker.finish()
}

struct Unpacker<'a> {
    /// The directory of the archive that is unpacked.
    top: PathBuf,
    members: Members<Input>,
    root: &'a Dir,
    reserve: Reserve<'a>,
    names: Names,
    /// Directories, whose entries must inherit nothing, and files with ACLs or flags.
    deferred: BTreeMap<PathBuf, Member>,
    deferred_bytes: u64,
    lost: Vec<Loss>,
}

impl Unpacker<'_> {
    fn all(&mut self) -> Result<()> {
        while let Some(mut member) = self.members.next()? {
            let Some(path) = self.below_top(&member.path) else {
                continue;
            };
            if let Kind::HardLink(first) = &mut member.kind {
                let outside = || {
                    Error::new(
                        &path,
                        invalid("it is a hard link to a file outside the root file system"),
                    )
                };
                *first = self.below_top(first).ok_or_else(outside)?;
            }
            member.path = path;
            (self.reserve)(attribute_bytes(&member))
                .map_err(|error| Error::new(&member.path, error))?;
            self.names.learn(&member);
            self.member(member)?;
        }
        Ok(())
    }

    fn below_top(&self, path: &Path) -> Option<PathBuf> {
        Some(relative(path).strip_prefix(&self.top).ok()?.to_owned())
    }

    fn member(&mut self, mut member: Member) -> Result<()> {
        let (root, path) = (self.root, self.place(&member.path)?);
        self.lost.extend(
            member
                .unsupported
                .drain(..)
                .map(|what| Loss::new(&path, what)),
        );
        let existing = root.find(&path)?;
        match &member.kind {
            Kind::Other => return Ok(()),
            Kind::Directory
                if existing
                    .as_ref()
                    .is_some_and(|there| there.metadata().is_dir()) => {}
            Kind::HardLink(first) if self.place(first)? == path => return Ok(()),
            kind => {
                if existing.is_some() {
                    root.remove(&path)?;
                    self.deferred.remove(&path);
                }
                match kind {
                    Kind::HardLink(first) => return Ok(root.hard_link(self.place(first)?, &path)?),
                    Kind::Special(special) => root.create_special(&path, special)?,
                    Kind::File { size, data } => {
                        let file = root.create_file(&path)?;
                        // Btrfs needs that while the file is empty. A failure is reported with the other flags.
                        let _ = root.inode(&path)?.set_flags(member.flags.unlocked());
                        self.content(&file, *size, data)
                            .map_err(|error| Error::new(&path, error))?;
                    }
                    Kind::Directory | Kind::Other => _ = root.create_dir(&path, 0o755)?,
                }
            }
        }
        if member.kind != Kind::Directory {
            member
                .attributes
                .apply(&root.inode(&path)?, &path, &mut self.lost)?;
        }
        if member.kind == Kind::Directory
            || !member.acls.is_empty()
            || member.flags != Default::default()
        {
            self.deferred_bytes += attribute_bytes(&member) + path.as_os_str().len() as u64;
            if self.deferred_bytes > MOST_DEFERRED {
                let why = invalid(
                    "too many directories, ACLs and attributes; unpack the archive, and import the directory",
                );
                return Err(Error::new(&path, why).into());
            }
            self.deferred.insert(path, member);
        }
        Ok(())
    }

    fn content(&mut self, file: &File, size: u64, data: &[(u64, u64)]) -> io::Result<()> {
        let mut buffer = vec![0; size.min(CHUNK) as usize];
        for &(mut offset, length) in data {
            let end = offset.checked_add(length).filter(|end| *end <= size);
            let end = end.ok_or_else(|| invalid("its sparse map exceeds its size"))?;
            while offset < end {
                let chunk = &mut buffer[..(end - offset).min(CHUNK) as usize];
                self.members.read(chunk)?;
                (self.reserve)(chunk.len() as u64)?;
                file.write_all_at(chunk, offset)?;
                offset += chunk.len() as u64;
            }
        }
        file.set_len(size)
    }

    /// The place of a member, whose directories are created. Links on the way are resolved as in the container.
    fn place(&self, member: &Path) -> Result<PathBuf> {
        if member.components().any(|part| part == Component::ParentDir) {
            return Err(Error::new(member, invalid("a path in the archive has `..` in it")).into());
        }
        let path: PathBuf = member
            .components()
            .filter(|part| matches!(part, Component::Normal(_)))
            .collect();
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            return Ok(path);
        };
        match self.root.create_dirs(parent, 0o755) {
            Err(error) if error.is_obstructed() => {}
            created => return Ok(created.map(|_| path.clone())?),
        }
        let parent = self.resolve(PathBuf::new(), parent, &mut 0)?;
        self.root.create_dirs(&parent, 0o755)?;
        Ok(parent.join(name))
    }

    fn resolve(&self, mut done: PathBuf, rest: &Path, links: &mut usize) -> Result<PathBuf> {
        for part in rest.components() {
            match part {
                Component::RootDir | Component::Prefix(_) => done.clear(),
                Component::CurDir => {}
                Component::ParentDir => _ = done.pop(),
                Component::Normal(name) => match self
                    .root
                    .find(done.join(name))?
                    .map(|inode| inode.special())
                    .transpose()?
                {
                    Some(Some(Special::Link(target))) if *links < MAX_LINKS => {
                        *links += 1;
                        done = self.resolve(done, &target, links)?;
                    }
                    _ => done.push(name),
                },
            }
        }
        Ok(done)
    }

    fn finish(mut self) -> Result<(Locks, Vec<Loss>)> {
        self.names.read_accounts(self.root);
        let mut locks = Locks::default();
        for (path, member) in &self.deferred {
            let inode = match self.root.inode(path) {
                Err(error) if error.is_obstructed() || error.kind() == ErrorKind::NotFound => {
                    continue;
                }
                inode => inode?,
            };
            (self.reserve)(attribute_bytes(member)).map_err(|error| Error::new(path, error))?;
            locks.set_flags(&inode, path, member.flags, &mut self.lost);
            if member.kind == Kind::Directory {
                member.attributes.apply(&inode, path, &mut self.lost)?;
            }
            for (name, text) in &member.acls {
                let value = self
                    .names
                    .encode(text, path)
                    .map_err(|error| Error::new(path, error))?;
                inode.set_xattr(name, &value)?;
            }
        }
        // They come first, because only the first losses are named.
        Ok((locks, [self.names.doubts(), self.lost].concat()))
    }
}

fn attribute_bytes(member: &Member) -> u64 {
    let acls = member.acls.iter().map(|(_, text)| 2 * text.len() as u64);
    member.attributes.bytes() + acls.sum::<u64>()
}
