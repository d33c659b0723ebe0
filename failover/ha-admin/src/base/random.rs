//! Generated secrets.

use ha_failover::Result;

use crate::base::error::Context;

/// 192 random bits in hexadecimal. DRBD accepts up to 63 characters.
pub(crate) fn shared_secret() -> Result<String> {
    let mut bytes = [0; 24];
    getrandom::fill(&mut bytes).context("cannot get random bytes")?;
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat())
}
