//! Keeps the program's code in memory.
#![allow(
    unsafe_code,
    reason = "mlockall has no safe wrapper among the enabled features of nix"
)]

use std::io;

/// Locks what this process has mapped so far into memory, so that its code still runs when the
/// system disk hangs. Call it before starting threads, or their whole stacks are locked as well.
///
/// # Errors
///
/// Without `CAP_IPC_LOCK`, or without enough memory.
#[doc(alias = "mlockall")]
pub fn stay_resident() -> io::Result<()> {
    // SAFETY: the call takes no pointer, and changes neither the contents nor the protection of any mapping.
    match unsafe { libc::mlockall(libc::MCL_CURRENT) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
