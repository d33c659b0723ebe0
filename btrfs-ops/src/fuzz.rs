//! The private decoders, for the targets in `testing/fuzz/`. A function panics if its property does not hold.

use crate::info::SubvolumeInfo;
use crate::receive::partial::State;
use crate::search::{self, items::items};
use crate::types::SubvolId;

/// Decompresses an extent; a result has the requested length.
pub fn extent(compression: u32, data: &[u8], length: u64) -> Option<Vec<u8>> {
    let out = crate::receive::decompress::decompress(compression, data, length).ok()?;
    assert_eq!(out.len() as u64, length);
    Some(out)
}

/// Reads the result of a tree search, and each item as both kinds. Returns how many were read as one of them.
pub fn search_result(bytes: &[u8]) -> usize {
    let all = items(bytes, u32::MAX).map_while(|item| item);
    all.filter(|item| {
        assert!(item.key.next().is_none_or(|next| next > item.key));
        let mut info = SubvolumeInfo::blank(SubvolId::from_kernel(item.key.objectid));
        let root = search::root_item(item.data, &mut info);
        let reference = search::back_ref(item.key, item.data, &mut info);
        root.is_some() || reference.is_some()
    })
    .count()
}

/// Reads a mount table. Returns the number of its rows.
pub fn mount_table(bytes: &[u8]) -> usize {
    crate::mounts::parse(bytes).len()
}

/// Reads the state of an interrupted receive, which has only one encoding.
pub fn receive_state(bytes: &[u8]) -> bool {
    let state = State::decode(bytes);
    assert!(state.is_none_or(|state| state.encode() == bytes));
    state.is_some()
}
