//! The runtime directory, which holds the sockets, markers and caches that last until reboot.
//!
//! ```
//! # use ha_core as ha_failover;
//! use std::path::Path;
//! use ha_failover::runtime;
//!
//! runtime::relocate("/run/appliance")?;
//! assert_eq!(runtime::resolve("/run/ha-failover/agent.sock"), Path::new("/run/appliance/agent.sock"));
//! assert!(runtime::relocate("/run/elsewhere").is_err());
//! # Ok::<(), ha_failover::Error>(())
//! ```

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::base::error::{Error, ErrorKind, Result};

const DEFAULT: &str = "/run/ha-failover/";

static DIR: OnceLock<PathBuf> = OnceLock::new();

/// Returns this process's runtime directory: `/run/ha-failover`, unless it was relocated.
#[must_use]
pub fn dir() -> &'static Path {
    DIR.get_or_init(|| DEFAULT.into())
}

/// Sets the runtime directory for this process. Call it before anything else in this crate.
///
/// The directory must be writable only by root, and empty after a reboot. **All programs on a node
/// must use the same directory**, including DRBD's usermode helper: it reports split brain and
/// unconfirmed resyncs there, and a process that looks elsewhere misses them. The packaged programs
/// use the default.
///
/// # Errors
///
/// [`ErrorKind::Usage`] if the path is relative, or the process already uses another directory.
pub fn relocate(path: impl AsRef<Path>) -> Result<()> {
    let path = path.as_ref();
    let error = |cause: &str| {
        Error::new(
            ErrorKind::Usage,
            format!(
                "cannot use {} as the runtime directory: {cause}",
                path.display()
            ),
        )
    };
    if path.is_relative() {
        return Err(error("the path is not absolute"));
    }
    let current = DIR.get_or_init(|| path.to_owned());
    if current != path {
        return Err(error(&format!("{} is already in use", current.display()))
            .remedy("relocate it once, at the start of the program"));
    }
    Ok(())
}

/// Maps a default path, such as that of the agent's socket, into [`dir`].
///
/// Relative paths are joined to [`dir`]. Other absolute paths are returned unchanged.
#[must_use]
pub fn resolve(path: impl AsRef<Path>) -> PathBuf {
    let path = path.as_ref();
    dir().join(path.strip_prefix(DEFAULT).unwrap_or(path))
}
