//! Converts the owners of a root file system to those of an ID map.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use confined_fs::{Dir, Flow, Inode, Owner, Special, Step};

use crate::container::Container;
use crate::error::{Error, ErrorKind, Result};
use crate::idmap::IdMap;
use crate::trace;

/// Subordinate IDs begin here at the earliest.
const FIRST_SUBORDINATE: u32 = 65_536;
/// The first of these that exists belongs to a system's root user.
const OWNED_BY_ROOT: [&str; 5] = ["etc", "usr", "sbin", "bin", ""];

impl Container {
    /// Maps the owners, ACLs and capabilities of all files through the container's `lxc.idmap`, as
    /// [`IdMap::convert`] does. Does nothing without one.
    ///
    /// Call it on a stopped container. It cannot be resumed.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ConfigRejected`] for an invalid mapping; [`ErrorKind::Io`], also if a file has
    /// an owner outside the mapping, or is a device node outside `/dev`.
    ///
    /// # Privileges
    ///
    /// Root.
    pub fn shift_ids(&self) -> Result<()> {
        const CALL: &str = "shift_ids";
        let ranges = self.config_list("lxc.idmap")?;
        let map = IdMap::parse(ranges.iter().map(|range| range.as_bytes()))
            .map_err(|e| self.error(CALL, ErrorKind::ConfigRejected, e.to_string()))?;
        let shifted = match self.rootfs()? {
            Some(rootfs) if !map.is_empty() => shift(&rootfs.path, &map)
                .map_err(|e| self.io(CALL, "cannot change the owners of the files", e)),
            _ => return Ok(()),
        };
        trace::change(CALL, self.name().as_str(), trace::failure(&shifted));
        shifted.map_err(Error::after_change)
    }
}

pub(crate) fn shift(rootfs: &Path, map: &IdMap) -> io::Result<()> {
    map.convert(Dir::open(rootfs)?, rootfs)
}

impl IdMap {
    /// Gives all files in the directory `rootfs` the host's IDs for this map: owners, ACLs and capabilities. `path` is
    /// for messages.
    ///
    /// The files may have the IDs inside the container, or be shifted already: if the owner of `/etc` is 65536 or more,
    /// it is taken for root, and higher IDs count from it. An empty map only undoes such a shift.
    ///
    /// The root of a user namespace could not create a device node, and would get the host's device with it. So with a
    /// map, those below `/dev`, where LXC provides the devices, are deleted, and any other is refused.
    ///
    /// # Errors
    ///
    /// With the file's name, for such a device node or an ID that the map lacks; then nothing has changed. The system's
    /// errors.
    ///
    /// # Privileges
    ///
    /// Root.
    pub fn convert(&self, rootfs: impl AsFd, path: &Path) -> io::Result<()> {
        let root = Dir::from_fd(rootfs.as_fd().try_clone_to_owned()?, path);
        let owner_of = |path: &str| Some(root.inode(path).ok()?.owner());
        let shift = IdShift::new(self, |path| owner_of(path).map(|it| (it.user, it.group)));
        if shift.is_identity() {
            return Ok(());
        }
        for change in [false, true] {
            let mut seen = HashSet::new();
            shift.file(&root.inode("")?, change)?;
            root.walk(|entry| -> io::Result<Flow> {
                let metadata = entry.inode.metadata();
                match entry.step {
                    Step::Mount | Step::Leave => {}
                    _ if !self.is_empty() && is_device(entry.inode)? => {
                        if !entry.path.starts_with("dev") {
                            return Err(device_refused(entry.path));
                        } else if change {
                            let parent = entry.parent.inode("")?;
                            parent.unnoticed(|| entry.parent.remove(entry.name))??;
                        }
                    }
                    Step::File
                        if metadata.nlink() > 1
                            && !seen.insert((metadata.dev(), metadata.ino())) => {}
                    Step::File | Step::Enter => shift.file(entry.inode, change)?,
                }
                Ok(Flow::Continue)
            })?;
        }
        Ok(())
    }
}

/// A whiteout of overlayfs, the character device 0:0, opens nothing.
fn is_device(inode: &Inode) -> io::Result<bool> {
    Ok(inode.metadata().rdev() != 0 || matches!(inode.special()?, Some(Special::Block(..))))
}

fn device_refused(path: &Path) -> io::Error {
    let text = "an unprivileged container cannot have a device node outside /dev; remove it from the source";
    let cause = io::Error::new(io::ErrorKind::PermissionDenied, text);
    confined_fs::Error::new(Path::new("/").join(path), cause).into()
}

/// The conversion of [`IdMap::convert`] for single IDs, with which a program can give files their owners as it creates them.
#[derive(Clone, Copy, Debug)]
pub struct IdShift<'a> {
    /// The IDs that root has in the files.
    from: Owner,
    to: &'a IdMap,
}

impl<'a> IdShift<'a> {
    /// `owner_of` returns the user and group of `etc` or another entry of the root directory, or with `""` those of
    /// that directory. They tell whether the files are shifted already.
    pub fn new(to: &'a IdMap, owner_of: impl Fn(&str) -> Option<(u32, u32)>) -> Self {
        let found = OWNED_BY_ROOT.into_iter().find_map(owner_of);
        let first = |id| if id >= FIRST_SUBORDINATE { id } else { 0 };
        let (user, group) = found.map_or((0, 0), |(user, group)| (first(user), first(group)));
        let from = Owner { user, group };
        Self { from, to }
    }

    fn is_identity(&self) -> bool {
        self.to.is_empty() && self.from == Owner::default()
    }

    /// The host's ID for a user of the files.
    ///
    /// # Errors
    ///
    /// If the map lacks it.
    pub fn user(&self, id: u32) -> io::Result<u32> {
        self.id("user", id, self.from.user, IdMap::user)
    }

    /// The same for a group.
    ///
    /// # Errors
    ///
    /// If the map lacks it.
    pub fn group(&self, id: u32) -> io::Result<u32> {
        self.id("group", id, self.from.group, IdMap::group)
    }

    /// The new value of an ACL or of a file's capabilities; `None` for an extended attribute that stays as it is.
    ///
    /// # Errors
    ///
    /// If the map lacks an ID in it, or the capabilities are of an unknown revision.
    pub fn xattr(&self, name: &OsStr, value: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match name.as_bytes() {
            _ if self.is_identity() => Ok(None),
            b"security.capability" => self.capability(value).map(Some),
            b"system.posix_acl_access" | b"system.posix_acl_default" => self.acl(value).map(Some),
            _ => Ok(None),
        }
    }

    /// Lower IDs than root's are those of files that the host has put into a shifted tree.
    fn id(
        &self,
        kind: &str,
        id: u32,
        root: u32,
        map: fn(&IdMap, u32) -> Option<u32>,
    ) -> io::Result<u32> {
        let inside = id.checked_sub(root).unwrap_or(id);
        let outside = map(self.to, inside).or(self.to.is_empty().then_some(inside));
        outside.ok_or_else(|| {
            io::Error::other(format!(
                "lxc.idmap has nobody for the {kind} {id}; change it in the source, or map more IDs"
            ))
        })
    }

    /// Without `change`, only checks that the file can be converted.
    fn file(&self, inode: &Inode, change: bool) -> io::Result<()> {
        let old = inode.xattrs()?;
        let converted = || -> io::Result<_> {
            let Owner { user, group } = inode.owner();
            let (user, group) = (self.user(user)?, self.group(group)?);
            let mut xattrs = Vec::new();
            for (name, value) in &old {
                xattrs.extend(self.xattr(name, value)?.map(|new| (name.clone(), new)));
            }
            Ok((Owner { user, group }, xattrs))
        };
        let (owner, xattrs) = converted().map_err(|e| confined_fs::Error::new(inode.path(), e))?;
        if !change || owner == inode.owner() && xattrs.iter().all(|new| old.contains(new)) {
            return Ok(());
        }
        Ok(inode.unlocked(|| {
            inode.set_owner(owner)?;
            (xattrs.iter()).try_for_each(|(name, value)| inode.set_xattr(name, value))?;
            inode.set_mode(inode.metadata().mode())
        })??)
    }

    /// `struct vfs_ns_cap_data`, linux/capability.h. Revision 3 applies in the user namespace whose root is the ID at its
    /// end, and revision 2 everywhere.
    fn capability(&self, value: &[u8]) -> io::Result<Vec<u8>> {
        const REVISION: usize = 3;
        let root = match (value.get(REVISION), value.split_at_checked(20)) {
            (Some(2), Some((_, []))) => self.from.user,
            (Some(3), Some((_, &[a, b, c, d]))) => u32::from_le_bytes([a, b, c, d]),
            _ => return Err(io::Error::other("its capabilities are of another revision")),
        };
        let mut value = value[..20].to_vec();
        match self.user(root)? {
            0 => value[REVISION] = 2,
            root => {
                value[REVISION] = 3;
                value.extend(root.to_le_bytes());
            }
        }
        Ok(value)
    }

    /// `struct posix_acl_xattr_entry`, linux/posix_acl_xattr.h, after four bytes of version: tag, permissions, and the ID
    /// of a named user or group.
    fn acl(&self, value: &[u8]) -> io::Result<Vec<u8>> {
        const USER: u16 = 0x02;
        const GROUP: u16 = 0x08;
        let mut value = value.to_vec();
        let (entries, _) = value.get_mut(4..).unwrap_or_default().as_chunks_mut::<8>();
        for [tag0, tag1, _, _, id @ ..] in entries {
            *id = match u16::from_le_bytes([*tag0, *tag1]) {
                USER => self.user(u32::from_le_bytes(*id))?.to_le_bytes(),
                GROUP => self.group(u32::from_le_bytes(*id))?.to_le_bytes(),
                _ => *id,
            };
        }
        Ok(value)
    }
}
