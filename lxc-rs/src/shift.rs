//! Converts a root file system for an unprivileged container.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use crate::config_file::ConfigFile;
use crate::container::Container;
use crate::error::{Error, ErrorKind, Result};
use crate::idmap::IdMap;
use crate::tree;

impl Container {
    /// Maps the owners, ACLs and capabilities of all files through the container's `lxc.idmap`.
    /// Does nothing without one. Device nodes below `/dev` are deleted.
    ///
    /// Call it once, on a stopped container that was filled without a mapping. It cannot be resumed.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ConfigRejected`] for an invalid mapping; [`ErrorKind::Io`], also if a file has
    /// an owner outside the mapping, or is a device node outside `/dev`.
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

impl ConfigFile {
    /// Gives the directory of a container with this configuration the mode and owner that liblxc
    /// does: 0770, and with an `lxc.idmap` the container's root user. Other users of the host then
    /// cannot reach the set-user-ID programs in its root file system.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Io`].
    ///
    /// # Privileges
    ///
    /// Root.
    pub fn restrict_dir(&self, dir: &Path) -> Result<()> {
        let (user, group) = self.mapped_root();
        fs::set_permissions(dir, Permissions::from_mode(0o770))
            .and_then(|()| chown(dir, user, group))
            .map_err(|e: io::Error| {
                let detail = format!("cannot set the owner and mode of {}", dir.display());
                Error::new(ErrorKind::Io, "restrict_dir", detail).os(e)
            })
    }

    /// The host's IDs for the container's root, or for init if root is not mapped.
    fn mapped_root(&self) -> (Option<u32>, Option<u32>) {
        let items = self.expanded(Path::new("/"));
        let values = |key| {
            let newest_first = items.iter().rev().filter(move |item| item.key == key);
            // An empty value clears the earlier ones.
            newest_first.map_while(|item| (!item.value.is_empty()).then_some(&item.value))
        };
        // liblxc does not load a configuration with an invalid map.
        let map = IdMap::parse(values("lxc.idmap").map(|range| range.as_bytes()));
        let map = map.unwrap_or_default();
        let init = |key| values(key).next()?.to_str()?.parse().ok();
        (
            map.user(0).or_else(|| map.user(init("lxc.init.uid")?)),
            map.group(0).or_else(|| map.group(init("lxc.init.gid")?)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_belongs_to_the_mapped_root() {
        let root = |text: &str| ConfigFile::parse(text.as_bytes()).mapped_root();
        let map = "lxc.idmap = u 0 1000 10\nlxc.idmap = g 0 2000 10\n";
        assert_eq!(root(""), (None, None));
        assert_eq!(root(map), (Some(1000), Some(2000)));
        assert_eq!(root(&format!("{map}lxc.idmap =\n")), (None, None));
        let without_root = "lxc.idmap = u 5 1000 10\nlxc.init.uid = 7\n";
        assert_eq!(root(without_root), (Some(1002), None));
    }
}
