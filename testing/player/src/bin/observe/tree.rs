//! Reads directory trees, without following links.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use player::observation::{Entry, Kind, Tree};
use rustix::fs::{Access, IFlags};

/// Deeper files are left out, so that no path gets too long.
const DEPTH: usize = 6;
/// The inode number of each Btrfs subvolume.
const SUBVOLUME: u64 = 256;
const HASHED_AT_EACH_END: u64 = 16 << 10;

pub(super) fn all(top: &Path, first_id: u32) -> io::Result<Tree> {
    read(top, first_id, &|_| true)
}

/// A root file system, without what LXC mounts or creates, and without its swap file.
pub(super) fn root(top: &Path, first_id: u32) -> io::Result<Tree> {
    let others = ["dev", "mnt", "proc", "sys", "tmp", "swapfile"];
    read(top, first_id, &|path| !others.contains(&path))
}

pub(super) fn read(top: &Path, first_id: u32, wanted: &dyn Fn(&str) -> bool) -> io::Result<Tree> {
    let mut tree = Tree::new();
    let mut left = vec![String::new()];
    while let Some(dir) = left.pop() {
        let named = |e: io::Error| io::Error::other(format!("{}/{dir}: {e}", top.display()));
        for child in fs::read_dir(top.join(&dir)).map_err(named)? {
            let path = format!("{dir}{}", child?.file_name().to_string_lossy());
            if !wanted(&path) {
                continue;
            }
            let named = |e: io::Error| io::Error::other(format!("{}/{path}: {e}", top.display()));
            let entry = entry(&top.join(&path), first_id).map_err(named)?;
            let is_directory = matches!(entry.kind, Kind::Directory | Kind::Subvolume { .. });
            if is_directory && path.matches('/').count() < DEPTH {
                left.push(format!("{path}/"));
            }
            tree.insert(path, entry);
        }
    }
    Ok(tree)
}

pub(super) fn entry(path: &Path, first_id: u32) -> io::Result<Entry> {
    let data = fs::symlink_metadata(path)?;
    let relative = |id: u32| i64::from(id) - i64::from(first_id);
    let mut entry = Entry {
        kind: Kind::Special,
        mode: data.mode() & 0o7777,
        owner: (relative(data.uid()), relative(data.gid())),
        flags: 0,
        attributes: BTreeMap::new(),
    };
    if data.is_symlink() {
        entry.kind = Kind::Link(fs::read_link(path)?.to_string_lossy().into_owned());
    } else if data.file_type().is_block_device() {
        entry.kind = Kind::Disk;
    } else if data.is_file() || data.is_dir() {
        let flags = libc::O_NOATIME | libc::O_NOFOLLOW;
        let file = File::options().read(true).custom_flags(flags).open(path)?;
        let kept = IFlags::IMMUTABLE | IFlags::APPEND | IFlags::NODUMP | IFlags::NOCOW;
        entry.flags = rustix::fs::ioctl_getflags(&file).map_or(0, |flags| (flags & kept).bits());
        entry.attributes = attributes(&file, first_id)?;
        entry.kind = if data.is_file() {
            Kind::File {
                size: data.len(),
                hash: hash(&file, data.len())?,
                modified: data.mtime(),
                links: data.nlink(),
                sparse: data.len() > (1 << 20) && data.blocks() * 512 < data.len() / 2,
            }
        } else if data.ino() == SUBVOLUME && is_btrfs(&file) {
            let sealed = rustix::fs::access(path, Access::WRITE_OK) == Err(rustix::io::Errno::ROFS);
            Kind::Subvolume { sealed }
        } else {
            Kind::Directory
        };
    }
    Ok(entry)
}

fn is_btrfs(file: &File) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|it| it.f_type == libc::BTRFS_SUPER_MAGIC)
}

fn hash(file: &File, size: u64) -> io::Result<u64> {
    let length = size.min(HASHED_AT_EACH_END);
    let mut buffer = vec![0; length as usize];
    let mut hasher = DefaultHasher::new();
    for offset in [0]
        .into_iter()
        .chain((size > length).then(|| size - length))
    {
        file.read_exact_at(&mut buffer, offset)?;
        hasher.write(&buffer);
    }
    Ok(hasher.finish())
}

fn attributes(file: &File, first_id: u32) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let mut buffer = [0; 4096];
    let length = rustix::fs::flistxattr(file, &mut buffer).unwrap_or(0);
    let names = String::from_utf8_lossy(&buffer[..length]).into_owned();
    let mut attributes = BTreeMap::new();
    for name in names.split_terminator('\0') {
        let length = rustix::fs::fgetxattr(file, name, &mut buffer)?;
        let value = &mut buffer[..length];
        let value = match name {
            // The sets, without the version and the root ID that a user namespace adds.
            "security.capability" => &value[4..20],
            _ if name.starts_with("system.posix_acl_") => unshift_acl(value, first_id),
            _ => value,
        };
        attributes.insert(name.to_owned(), value.to_vec());
    }
    Ok(attributes)
}

/// An ACL is a version and entries of a tag, permissions and an ID, which is -1 unless the entry is a named one.
fn unshift_acl(acl: &mut [u8], first_id: u32) -> &[u8] {
    for entry in acl[4..].as_chunks_mut::<8>().0 {
        let id = u32::from_le_bytes([entry[4], entry[5], entry[6], entry[7]]);
        if id != u32::MAX {
            entry[4..].copy_from_slice(&id.wrapping_sub(first_id).to_le_bytes());
        }
    }
    acl
}
