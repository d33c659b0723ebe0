//! Generated secrets.

use std::fs::File;
use std::io::Read;

use ha_failover::Result;

use crate::base::error::Context;

/// 192 random bits in hexadecimal. DRBD accepts up to 63 characters.
pub(crate) fn shared_secret() -> Result<String> {
    let mut bytes = [0; 24];
    File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut bytes))
        .context("cannot read /dev/urandom")?;
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat())
}
