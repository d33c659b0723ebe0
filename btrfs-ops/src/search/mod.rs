//! Searching the trees of a file system. Needs `CAP_SYS_ADMIN`.

pub(crate) mod items;

use std::os::fd::BorrowedFd;

use crate::descriptor::target;
use crate::error::{Error, ErrorKind, Request, Result};
use crate::uapi::{self, SearchKey};

use items::items;
pub(crate) use items::{Item, Key, back_ref, root_item};

/// Calls `each` for the items of a tree from `key` to `max`, of any type.
pub(crate) fn search_tree(
    request: Request,
    fs: BorrowedFd<'_>,
    tree: u64,
    key: Key,
    max: Key,
    each: &mut dyn FnMut(Item<'_>) -> Option<()>,
) -> Result<()> {
    search_by(request, fs, tree, key, max, Key::next, each)
}

/// The same, where `step` returns the key after which to continue.
pub(crate) fn search_by(
    request: Request,
    fs: BorrowedFd<'_>,
    tree: u64,
    mut key: Key,
    max: Key,
    step: fn(Key) -> Option<Key>,
    each: &mut dyn FnMut(Item<'_>) -> Option<()>,
) -> Result<()> {
    let malformed = || {
        let text = format!("an item of tree {tree} is not what it should be");
        Error::message(ErrorKind::Malformed, request.op(), target(fs), text)
    };
    let (mut buffer, mut room) = (Vec::new(), 4 << 10);
    loop {
        let mut search = SearchKey {
            tree_id: tree,
            max_objectid: max.objectid,
            max_type: max.kind,
            max_offset: max.offset,
            max_transid: u64::MAX,
            nr_items: u32::MAX,
            ..SearchKey::default()
        };
        key.start(&mut search);
        // Usually few items are needed, and results should contain few of the
        // skipped ones.
        request.query(fs, uapi::tree_search(fs, &mut search, &mut buffer, room))?;
        if search.nr_items == 0 {
            return Ok(());
        }
        let mut last = key;
        for item in items(uapi::search_items(&buffer), search.nr_items) {
            let item = item.ok_or_else(malformed)?;
            last = item.key;
            each(item).ok_or_else(malformed)?;
        }
        match step(last) {
            Some(next) if next <= max => key = next,
            _ => return Ok(()),
        }
        room = (room * 2).min(64 << 10);
    }
}
