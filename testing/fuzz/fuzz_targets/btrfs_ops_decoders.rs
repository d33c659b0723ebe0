//! The decoders of btrfs-ops, except that of send streams.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../decoders/btrfs_ops.rs"]
mod decoders;

fuzz_target!(|data: &[u8]| {
    if let Some((choice, bytes)) = data.split_first() {
        decoders::read(*choice, bytes);
    }
});
