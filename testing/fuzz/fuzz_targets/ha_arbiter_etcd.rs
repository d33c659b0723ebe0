//! The answers of etcd.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../decoders/ha_arbiter.rs"]
mod decoders;

fuzz_target!(|data: &[u8]| {
    if let Some((choice, bytes)) = data.split_first() {
        decoders::read(*choice, bytes);
    }
});
