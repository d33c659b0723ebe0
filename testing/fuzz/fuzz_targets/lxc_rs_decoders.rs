//! The decoders of lxc-rs, except that of configuration files.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../decoders/lxc_rs.rs"]
mod decoders;

fuzz_target!(|data: &[u8]| {
    if let Some((choice, bytes)) = data.split_first() {
        decoders::read(*choice, bytes);
    }
});
