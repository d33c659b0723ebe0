//! Reads and writes the record of a maintenance.

use std::path::Path;

use super::Maintenance;
use crate::base::error::{Error, ErrorKind, Result};
use crate::base::files::{make_dirs, read_json, write_json};
use crate::stored;

const MAINTENANCE_FILE: &str = stored::MAINTENANCE.name;

impl Maintenance {
    /// Reads the record from a state directory; `None` if the node is not in maintenance.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`] when the record exists and cannot be read.
    pub fn read(state_dir: &Path) -> Result<Option<Self>> {
        read_json(&state_dir.join(MAINTENANCE_FILE))
    }

    /// Enters maintenance, or leaves it if `reason` is `None`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`].
    pub fn set(state_dir: &Path, reason: Option<&str>) -> Result<()> {
        let path = state_dir.join(MAINTENANCE_FILE);
        let Some(reason) = reason else {
            return match std::fs::remove_file(&path) {
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                    let message = format!("{}: cannot be removed", path.display());
                    Err(Error::io(ErrorKind::State, message, e))
                }
                _ => Ok(()),
            };
        };
        make_dirs(state_dir)?;
        write_json(&path, &Maintenance::since_now(reason))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn maintenance_persists_with_its_reason_until_cleared() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        assert_eq!(Maintenance::read(&state).unwrap(), None);
        Maintenance::set(&state, Some("Ann: new disks")).unwrap();
        let set = Maintenance::read(&state).unwrap().unwrap();
        assert_eq!(set.reason, "Ann: new disks");
        Maintenance::set(&state, None).unwrap();
        Maintenance::set(&state, None).unwrap();
        assert_eq!(Maintenance::read(&state).unwrap(), None);
        std::fs::write(state.join(MAINTENANCE_FILE), "{").unwrap();
        assert!(Maintenance::read(&state).is_err());
    }
}
