//! Converts a root file system for an unprivileged container.

use std::os::unix::ffi::OsStrExt;

use crate::container::Container;
use crate::error::{Error, ErrorKind, Result};
use crate::idmap::IdMap;
use crate::tree;

impl Container {
    /// Maps the owners, ACLs and capabilities of all files through the container's `lxc.idmap`.
    /// Does nothing without one.
    ///
    /// Call it once, on a stopped container that was filled without a mapping. It cannot be resumed.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ConfigRejected`] for an invalid mapping; [`ErrorKind::Io`], also if a file has
    /// an owner outside the mapping.
    ///
    /// # Privileges
    ///
    /// Root.
    pub fn shift_ids(&self) -> Result<()> {
        const CALL: &str = "shift_ids";
        let ranges = self.config_list("lxc.idmap")?;
        let map = IdMap::parse(ranges.iter().map(|range| range.as_bytes()))
            .map_err(|e| Error::new(ErrorKind::ConfigRejected, CALL, e.to_string()))?;
        match self.rootfs()? {
            Some(rootfs) if !map.is_empty() => tree::shift(&rootfs.path, &map)
                .map_err(|e| self.io(CALL, "cannot change the owners of the files", e)),
            _ => Ok(()),
        }
    }
}
