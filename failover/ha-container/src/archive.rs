//! Unpacks a tar archive. Its paths, links and names mean nothing outside the root file system.

mod acl;
mod input;
mod member;
pub(crate) mod survey;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use confined_fs::{Attributes, Dir, Error, Flags, Inode, Locks, Loss, Owner, Special};
use lxc_rs::{IdMap, IdShift};

use self::acl::Names;
use self::input::Input;
use self::member::{Kind, Member, Members};
use self::survey::{Archive, Description, PCT_CONF, PCT_FW, relative};
use crate::error::{Result, invalid};
use crate::exposure::DEVICE_DROPPED;

/// `MAXSYMLINKS`, linux/namei.h.
const MAX_LINKS: usize = 40;
const CHUNK: u64 = 1 << 18;
/// Limits the memory for attributes that are set at the end.
const MOST_DEFERRED: u64 = 2 << 30;

type Reserve<'a> = &'a mut dyn FnMut(u64) -> io::Result<()>;

/// Returns the flags that remain to be set, and what could not be kept. With a `map`, the files get the owners that
/// [`IdMap::convert`] would give them, and an unprivileged container gets no device nodes.
pub(crate) fn unpack(
    archive: &Archive,
    map: Option<&IdMap>,
    root: &Dir,
    reserve: Reserve<'_>,
) -> Result<(Locks, Vec<Loss>)> {
    let (top, as_they_are) = (root.inode("")?, IdMap::default());
    let shift = map.map_or(IdShift::new(&as_they_are, |_| None), |map| {
        archive.shift(map)
    });
    let is_unprivileged = map.is_some_and(|map| !map.is_empty());
    let mut unpacker = Unpacker {
        archive,
        members: Members::new(Input::open(&archive.path)?),
        root,
        reserve,
        shift,
        mapped_root: is_unprivileged
            .then(|| owner(&shift, Owner::default()))
            .transpose()?,
        inherits_flags: top.flags()? != Flags::NONE,
        last_dir: None,
        buffer: vec![0; CHUNK as usize],
        names: Names::default(),
        dropped: HashSet::new(),
        deferred: BTreeMap::new(),
        deferred_bytes: 0,
        lost: Vec::new(),
    };
    unpacker.adopt(root)?;
    let unpacked = unpacker.all();
    // A failed decompressor explains a truncated stream.
    unpacker.members.input().finish(unpacked.is_ok())?;
    unpacked?;
    unpacker.finish()
}

/// A directory in which members are created.
struct Place {
    /// As the archive names it.
    named: PathBuf,
    /// With its links resolved.
    path: PathBuf,
    dir: Dir,
}

struct Unpacker<'a> {
    archive: &'a Archive,
    members: Members,
    root: &'a Dir,
    reserve: Reserve<'a>,
    shift: IdShift<'a>,
    /// The root of an unprivileged container.
    mapped_root: Option<Owner>,
    /// Whether new files get inode flags that the archive has not asked for.
    inherits_flags: bool,
    /// Most members are in the directory of their predecessor.
    last_dir: Option<Rc<Place>>,
    buffer: Vec<u8>,
    names: Names,
    /// The members that were left out, and whose hard links are too.
    dropped: HashSet<PathBuf>,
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
            if self.leaves_out(&member) {
                self.dropped.insert(member.path);
                continue;
            }
            self.names.learn(&member);
            (self.reserve)(attribute_bytes(&member))
                .and_then(|()| convert(&self.shift, &mut member.attributes))
                .map_err(|error| Error::new(&member.path, error))?;
            self.member(member)?;
        }
        Ok(())
    }

    fn below_top(&self, path: &Path) -> Option<PathBuf> {
        let path = relative(path);
        Some(path.strip_prefix(&self.archive.root).ok()?.to_owned())
    }

    /// Whether the container must not get this member. Records the loss, if it is one.
    fn leaves_out(&mut self, Member { path, kind, .. }: &Member) -> bool {
        let loss = match kind {
            Kind::HardLink(first) if self.dropped.contains(first) => {
                Some("a hard link to a file that is left out")
            }
            // These are the former host's notes, variables and firewall rules.
            _ if path == Path::new(PCT_CONF) || path == Path::new(PCT_FW) => {
                let is_read = matches!(self.archive.description, Some(Description::Proxmox { .. }));
                (!is_read).then_some(
                    "its settings, which count only at the beginning of the archive, where vzdump puts them",
                )
            }
            // A whiteout of overlayfs opens nothing.
            Kind::Special(Special::Character(0, 0)) => return false,
            Kind::Special(Special::Character(..) | Special::Block(..))
                if self.mapped_root.is_some() =>
            {
                Some(DEVICE_DROPPED)
            }
            _ => return false,
        };
        // LXC provides the devices.
        let loss = loss.filter(|_| !path.starts_with("dev"));
        self.lost.extend(loss.map(|what| Loss::new(path, what)));
        true
    }

    fn member(&mut self, mut member: Member) -> Result<()> {
        let (place, path) = self.place(&member.path)?;
        let unsupported = member.unsupported.drain(..);
        self.lost
            .extend(unsupported.map(|what| Loss::new(&path, what)));
        let name = Path::new(path.file_name().unwrap_or_default());
        let is_dir = || place.dir.inode(name).is_ok_and(|it| it.metadata().is_dir());
        if let Kind::HardLink(first) = &mut member.kind {
            *first = self.place(first)?.1;
        }
        let created = match &member.kind {
            Kind::Other => return Ok(()),
            Kind::HardLink(first) if *first == path => return Ok(()),
            Kind::Directory if name == Path::new("") => None,
            kind => match self.create(&place, name, &member) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error.into()),
                Err(_) if *kind == Kind::Directory && is_dir() => None,
                Err(_) => {
                    place.dir.remove(name)?;
                    self.deferred.remove(&path);
                    self.last_dir = None;
                    self.create(&place, name, &member)?
                }
                Ok(created) => created,
            },
        };
        if let Some(inode) = &created {
            member.attributes.apply(inode, &path, &mut self.lost)?;
        }
        let has_more = !member.acls.is_empty() || member.flags != Flags::NONE;
        if member.kind == Kind::Directory || created.is_some() && has_more {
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

    /// Returns the new file, unless it is a directory or a hard link.
    fn create(
        &mut self,
        Place { dir, path, .. }: &Place,
        name: &Path,
        member: &Member,
    ) -> confined_fs::Result<Option<Inode>> {
        match &member.kind {
            Kind::HardLink(first) => self.root.hard_link(first, path.join(name)).map(|()| None),
            Kind::Directory | Kind::Other => dir.create_dir(name, 0o755).map(|_| None),
            Kind::Special(special) => {
                dir.create_special(name, special)?;
                dir.inode(name).map(Some)
            }
            Kind::File { size, data } => {
                let file = dir.create_file(name)?;
                if self.inherits_flags || member.flags != Flags::NONE {
                    // Btrfs needs that while the file is empty. A failure is reported with the other flags.
                    let _ = dir.inode(name)?.set_flags(member.flags.unlocked());
                }
                self.content(&file, *size, data)
                    .map_err(|error| Error::new(path.join(name), error))?;
                Inode::of_file(file, dir.path().join(name)).map(Some)
            }
        }
    }

    fn content(&mut self, file: &File, size: u64, data: &[(u64, u64)]) -> io::Result<()> {
        let mut written = 0;
        for &(mut offset, length) in data {
            let end = offset.checked_add(length).filter(|end| *end <= size);
            let end = end.ok_or_else(|| invalid("its sparse map exceeds its size"))?;
            while offset < end {
                let chunk = &mut self.buffer[..(end - offset).min(CHUNK) as usize];
                self.members.read(chunk)?;
                (self.reserve)(chunk.len() as u64)?;
                file.write_all_at(chunk, offset)?;
                offset += chunk.len() as u64;
                written = written.max(offset);
            }
        }
        match written == size {
            true => Ok(()),
            false => file.set_len(size),
        }
    }

    /// The directory and the path of a member. Links on the way are resolved as in the container.
    fn place(&mut self, member: &Path) -> Result<(Rc<Place>, PathBuf)> {
        if member.components().any(|part| part == Component::ParentDir) {
            return Err(Error::new(member, invalid("a path in the archive has `..` in it")).into());
        }
        let named = member.parent().unwrap_or(member);
        let place = match self.last_dir.take().filter(|last| last.named == named) {
            Some(last) => last,
            None => {
                let mut path = named.to_owned();
                let dir = match self.create_dirs(&path) {
                    Err(error) if error.is_obstructed() => {
                        path = self.resolve(PathBuf::new(), named, &mut 0)?;
                        self.create_dirs(&path)?
                    }
                    dir => dir?,
                };
                let named = named.to_owned();
                Rc::new(Place { named, path, dir })
            }
        };
        let mut path = place.path.clone();
        path.extend(member.file_name());
        self.last_dir = Some(Rc::clone(&place));
        Ok((place, path))
    }

    fn create_dirs(&self, path: &Path) -> confined_fs::Result<Dir> {
        match self.root.dir(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            dir => return dir,
        }
        path.iter().try_fold(self.root.dir("")?, |dir, name| {
            match dir.create_dir(name, 0o755) {
                Ok(created) => self.adopt(&created).map(|()| created),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => dir.dir(name),
                Err(error) => Err(error),
            }
        })
    }

    /// Gives the container's root a directory of which the archive may have no member.
    fn adopt(&self, dir: &Dir) -> confined_fs::Result<()> {
        (self.mapped_root).map_or(Ok(()), |root| dir.inode("")?.set_owner(root))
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
            if self.inherits_flags || member.flags != Flags::NONE {
                locks.set_flags(&inode, path, member.flags, &mut self.lost);
            }
            if member.kind == Kind::Directory {
                member.attributes.apply(&inode, path, &mut self.lost)?;
            }
            for (name, text) in &member.acls {
                let value = (self.names.encode(text, path))
                    .and_then(|value| Ok(self.shift.xattr(name.as_ref(), &value)?.unwrap_or(value)))
                    .map_err(|error| Error::new(path, error))?;
                inode.set_xattr(name, &value)?;
            }
        }
        // They come first, because only the first losses are named.
        Ok((locks, [self.names.doubts(), self.lost].concat()))
    }
}

fn owner(shift: &IdShift<'_>, Owner { user, group }: Owner) -> io::Result<Owner> {
    let (user, group) = (shift.user(user)?, shift.group(group)?);
    Ok(Owner { user, group })
}

fn convert(shift: &IdShift<'_>, attributes: &mut Attributes) -> io::Result<()> {
    attributes.owner = attributes.owner.map(|it| owner(shift, it)).transpose()?;
    for (name, value) in &mut attributes.xattrs {
        if let Some(converted) = shift.xattr(name, value)? {
            *value = converted;
        }
    }
    Ok(())
}

fn attribute_bytes(member: &Member) -> u64 {
    let acls = member.acls.iter().map(|(_, text)| 2 * text.len() as u64);
    member.attributes.bytes() + acls.sum::<u64>()
}
