//! The tree of roots: existing and deleted subvolumes, and their places. All
//! functions need `CAP_SYS_ADMIN`.

use std::ffi::{OsStr, OsString};
use std::ops::RangeInclusive;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use nix::errno::Errno;

use crate::descriptor::id_in;
use crate::error::{Error, ErrorKind, Request, Result};
use crate::info::SubvolumeInfo;
use crate::search::{self, Item, Key, search_by, search_tree};
use crate::types::{SubvolId, Uuid};
use crate::uapi::{self, RootRef};

/// A path with more components is taken for a loop in a damaged tree.
const MAX_DEPTH: usize = 1 << 20;

/// Calls `each` for the items of the tree of roots from `key` to the last one
/// of `max_objectid`, of any type.
pub(crate) fn search_roots(
    fs: BorrowedFd<'_>,
    key: Key,
    max: Key,
    each: &mut dyn FnMut(Item<'_>) -> Option<()>,
) -> Result<()> {
    let step = after_in_roots;
    search_by(
        Request::List,
        fs,
        uapi::ROOT_TREE_OBJECTID,
        key,
        max,
        step,
        each,
    )
}

/// The first possible key of the next relevant item. This skips one item for
/// each nested subvolume.
fn after_in_roots(last: Key) -> Option<Key> {
    let wanted = uapi::ROOT_ITEM_KEY..=uapi::ROOT_BACKREF_KEY;
    if wanted.contains(&last.kind) || last.objectid == uapi::ORPHAN_OBJECTID {
        return last.next();
    }
    let objectid = match last.kind < uapi::ROOT_ITEM_KEY {
        true => last.objectid,
        false => last.objectid.checked_add(1)?,
    };
    Some(Key {
        objectid,
        kind: uapi::ROOT_ITEM_KEY,
        offset: 0,
    })
}

/// The state of one subvolume, and its references.
pub(crate) fn search_one(fs: BorrowedFd<'_>, id: SubvolId) -> Result<Option<(SubvolumeInfo, u32)>> {
    let key = |kind, offset| Key {
        objectid: id.get(),
        kind,
        offset,
    };
    let mut found = None;
    let (first, last) = (
        key(uapi::ROOT_ITEM_KEY, 0),
        key(uapi::ROOT_BACKREF_KEY, u64::MAX),
    );
    search_roots(fs, first, last, &mut |item| {
        match (item.key.kind, &mut found) {
            (uapi::ROOT_ITEM_KEY, _) => {
                let mut info = SubvolumeInfo::blank(id);
                let refs = search::root_item(item.data, &mut info)?;
                found = Some((info, refs));
            }
            (uapi::ROOT_BACKREF_KEY, Some((info, _))) => {
                search::back_ref(item.key, item.data, info)?;
            }
            _ => {}
        }
        Some(())
    })?;
    Ok(found)
}

/// Some of the subvolumes directly inside `parent`, from the id `from` on. Empty after the last one.
pub(crate) fn children(fs: BorrowedFd<'_>, parent: SubvolId, from: u64) -> Result<Vec<RootRef>> {
    let key = |offset| Key {
        objectid: parent.get(),
        kind: uapi::ROOT_REF_KEY,
        offset,
    };
    let mut rows = Vec::new();
    let mut each = |item: Item<'_>| {
        rows.push(RootRef {
            treeid: item.key.offset,
            dirid: u64::from_le_bytes(*item.data.first_chunk()?),
        });
        Some(())
    };
    let (tree, first, last) = (uapi::ROOT_TREE_OBJECTID, key(from), key(u64::MAX));
    search_by(Request::List, fs, tree, first, last, |_| None, &mut each)?;
    Ok(rows)
}

/// Whether a subvolume exists (true), is deleted and not cleaned yet (false),
/// or is gone (`None`). Needs `CAP_SYS_ADMIN`.
pub(crate) fn is_live_or_pending(fs: BorrowedFd<'_>, id: SubvolId) -> Result<Option<bool>> {
    Ok(search_one(fs, id)?.map(|(_, refs)| refs > 0))
}

/// The ids in this range that are deleted and not cleaned yet.
pub(crate) fn pending(fs: BorrowedFd<'_>, ids: RangeInclusive<u64>) -> Result<Vec<SubvolId>> {
    let orphan = |offset| Key {
        objectid: uapi::ORPHAN_OBJECTID,
        kind: uapi::ORPHAN_ITEM_KEY,
        offset,
    };
    let mut pending = Vec::new();
    let (first, last) = (orphan(*ids.start()), orphan(*ids.end()));
    search_roots(fs, first, last, &mut |item| {
        pending.push(SubvolId::from_kernel(item.key.offset));
        Some(())
    })?;
    Ok(pending)
}

/// Existing subvolumes with this UUID, or with this received UUID. Needs
/// `CAP_SYS_ADMIN`.
pub(crate) fn by_uuid(
    fs: BorrowedFd<'_>,
    uuid: Uuid,
    received: bool,
) -> Result<Vec<SubvolumeInfo>> {
    let (low, high) = uuid.as_bytes().split_at(8);
    let word = |half: &[u8]| half.try_into().map(u64::from_le_bytes).unwrap_or_default();
    let key = Key {
        objectid: word(low),
        kind: if received {
            uapi::UUID_KEY_RECEIVED_SUBVOL
        } else {
            uapi::UUID_KEY_SUBVOL
        },
        offset: word(high),
    };
    let mut ids = Vec::new();
    let request = Request::List;
    let tree = uapi::UUID_TREE_OBJECTID;
    search_tree(request, fs, tree, key, key, &mut |item| {
        let words = item.data.as_chunks().0;
        ids.extend(words.iter().copied().map(u64::from_le_bytes));
        Some(())
    })?;
    let mut found = Vec::new();
    for id in ids {
        // The tree may contain UUIDs of deleted subvolumes.
        if let Some((info, refs)) = search_one(fs, SubvolId::from_kernel(id))?
            && refs > 0
            && Some(uuid)
                == match received {
                    true => info.received_uuid,
                    false => info.uuid,
                }
        {
            found.push(info);
        }
    }
    Ok(found)
}

/// Opens the root directory of the subvolume `id`, wherever it is. Needs
/// `CAP_SYS_ADMIN` and `CAP_DAC_READ_SEARCH`.
pub(crate) fn open_root(fs: BorrowedFd<'_>, id: SubvolId) -> Result<OwnedFd> {
    let key = Key {
        objectid: uapi::FIRST_FREE_OBJECTID,
        kind: uapi::INODE_ITEM_KEY,
        offset: 0,
    };
    let wrap = |errno| {
        let shown = id_in(id, fs);
        Error::ioctl(Request::Open, shown, fs, errno)
    };
    let mut generation = None;
    search_tree(Request::Open, fs, id.get(), key, key, &mut |item| {
        let bytes = item.data.get(..8)?.try_into().ok()?;
        generation = Some(u64::from_le_bytes(bytes));
        Some(())
    })
    .map_err(|error| match error.kind() {
        // Adds its name.
        ErrorKind::NotFound => wrap(Errno::ENOENT),
        _ => error,
    })?;
    let generation = generation.ok_or_else(|| wrap(Errno::ENOENT))?;
    uapi::open_root_by_id(fs, id.get(), generation).map_err(wrap)
}

/// The path of a subvolume below the top level; `None` if the id does not
/// exist. Needs `CAP_SYS_ADMIN`.
pub(crate) fn path_of_id(fs: BorrowedFd<'_>, id: SubvolId) -> Result<Option<PathBuf>> {
    let wrap = |errno| Error::ioctl(Request::List, id_in(id, fs), fs, errno);
    let mut names = Vec::new();
    let mut at = id;
    while at != SubvolId::TOP_LEVEL {
        let Some((info, _)) = search_one(fs, at)? else {
            return Ok(None);
        };
        let Some(parent) = info.parent else {
            return Ok(None);
        };
        let directory = match directory(fs, parent, info.dir_id, b"") {
            Ok(directory) => directory,
            Err(Errno::ENOENT) => return Ok(None),
            Err(errno) => return Err(wrap(errno)),
        };
        names.push(entry(&directory, &info.name));
        at = parent;
        if names.len() > MAX_DEPTH {
            return Err(wrap(Errno::ELOOP));
        }
    }
    Ok(Some(names.iter().rev().collect()))
}

/// The path of a directory in the tree at `prefix`. Both are empty, or end in a
/// slash.
pub(crate) fn directory(
    fs: BorrowedFd<'_>,
    tree: SubvolId,
    dir: u64,
    prefix: &[u8],
) -> Result<Vec<u8>, Errno> {
    if dir == uapi::FIRST_FREE_OBJECTID {
        return Ok(prefix.to_vec());
    }
    // The kernel returns at most 4080 bytes. The rest of a longer path is read name by name.
    let (mut above, mut names) = (dir, Vec::new());
    let start = loop {
        match uapi::ino_lookup(fs, tree.get(), above) {
            Err(Errno::ENAMETOOLONG) if names.len() < MAX_DEPTH => {}
            start => break start?,
        }
        let (parent, name) = first_name(fs, tree, above).ok_or(Errno::ENAMETOOLONG)?;
        names.push([&name[..], b"/"].concat());
        above = parent;
    };
    names.extend([start, prefix.to_vec()]);
    Ok(names.into_iter().rev().flatten().collect())
}

/// The directory and name of an inode, from its first `struct btrfs_inode_ref`.
fn first_name(fs: BorrowedFd<'_>, tree: SubvolId, inode: u64) -> Option<(u64, Vec<u8>)> {
    let key = |offset| Key {
        objectid: inode,
        kind: uapi::INODE_REF_KEY,
        offset,
    };
    let mut found = None;
    let mut each = |item: Item<'_>| {
        let length = u16::from_le_bytes(*item.data.get(8..)?.first_chunk()?);
        let name = item.data.get(10..)?.get(..length.into())?;
        found.get_or_insert((item.key.offset, name.to_vec()));
        Some(())
    };
    let (first, last) = (key(0), key(u64::MAX));
    search_tree(Request::List, fs, tree.get(), first, last, &mut each).ok()?;
    found
}

pub(crate) fn entry(directory: &[u8], name: &OsStr) -> PathBuf {
    let path = [directory, name.as_bytes()].concat();
    PathBuf::from(OsString::from_vec(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_tree_search_skips_keys_that_describe_no_subvolume() {
        let key = |objectid, kind, offset| Key {
            objectid,
            kind,
            offset,
        };
        let after = |objectid, kind, offset| after_in_roots(key(objectid, kind, offset));
        let item = uapi::ROOT_ITEM_KEY;
        assert_eq!(after(256, item, 0), Some(key(256, item, 1)));
        let back = uapi::ROOT_BACKREF_KEY;
        assert_eq!(after(256, back, 5), Some(key(256, back, 6)));
        assert_eq!(after(256, back, u64::MAX), Some(key(256, back + 1, 0)));
        // A forward reference, and an inode of the old free space cache.
        assert_eq!(after(256, 156, 300), Some(key(257, item, 0)));
        assert_eq!(after(300, 1, 0), Some(key(300, item, 0)));
        let orphan = (uapi::ORPHAN_OBJECTID, uapi::ORPHAN_ITEM_KEY);
        assert_eq!(
            after(orphan.0, orphan.1, 7),
            Some(key(orphan.0, orphan.1, 8))
        );
        assert_eq!(after(u64::MAX, 255, 0), None);
    }
}
