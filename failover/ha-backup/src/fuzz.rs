//! The private decoders, for the targets in `testing/fuzz/`. A function panics if its property does not hold.

use std::collections::BTreeMap;
use std::path::Path;

use crate::catalogue::Entry;
use crate::chain::Chains;
use crate::manifest::Manifest;
use crate::remote::find_reply;

/// Decodes a snapshot's configuration, which must survive a round trip. Returns whether it is valid.
pub fn manifest(bytes: &[u8]) -> bool {
    let Ok((config, manifest)) = Manifest::split(bytes) else {
        return false;
    };
    let again = manifest
        .embed(&config)
        .and_then(|text| Manifest::split(&text));
    assert_eq!(again.expect("what was read can be written").1, manifest);
    let _ = manifest.relocation(Path::new("/new")).apply(&config);
    manifest.fixed_paths().for_each(|_| ());
    config
        .split(|byte| *byte == b'\n')
        .map(ha_container::MountEntry::parse)
        .for_each(drop);
    true
}

/// Decodes the listing of a remote target, and follows its chains. Returns whether there is one.
pub fn listing(bytes: &[u8]) -> bool {
    let listing: Option<BTreeMap<String, Vec<Entry>>> = find_reply(bytes);
    for entries in listing.iter().flat_map(BTreeMap::values) {
        Chains::new(entries).needed_by(entries.iter());
    }
    listing.is_some()
}
