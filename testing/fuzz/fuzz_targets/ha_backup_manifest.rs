//! A snapshot's configuration with its manifest, and the listing of a remote target.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    ha_backup::fuzz::manifest(data);
    ha_backup::fuzz::listing(data);
});
