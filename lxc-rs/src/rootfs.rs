//! A container's root file system: its path and its driver.

use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use btrfs_ops::{Listed, Scope, Subvolume};
use confined_fs::{Dir, Flow, Step};

use crate::config_file::ConfigFile;
use crate::include::Expanded;

/// The inode number of every Btrfs subvolume's root directory
/// (`BTRFS_FIRST_FREE_OBJECTID`, btrfs_tree.h).
const SUBVOLUME_ROOT: u64 = 256;

/// The key whose value 0 says that the root file system outlives its container.
pub(crate) const MANAGED: &str = "lxc.rootfs.managed";

/// The value of `lxc.rootfs.path`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Rootfs {
    /// The configured driver, e.g. `btrfs`. If `None`, liblxc chooses one:
    /// `dir` for every directory, even for a Btrfs subvolume.
    pub driver: Option<String>,
    /// The path after the driver.
    pub path: PathBuf,
}

impl Rootfs {
    /// Splits a value as liblxc does: the first colon ends the driver.
    pub(crate) fn parse(value: &OsStr) -> Self {
        let bytes = value.as_bytes();
        let (driver, path) = match bytes.iter().position(|byte| *byte == b':') {
            Some(colon) => (Some(&bytes[..colon]), &bytes[colon + 1..]),
            None => (None, bytes),
        };
        Self {
            driver: driver.map(|driver| String::from_utf8_lossy(driver).into_owned()),
            path: PathBuf::from(OsString::from_vec(path.to_vec())),
        }
    }

    /// Finds the value in the text of a configuration and its includes. liblxc
    /// itself only returns the path: `get_config_item` omits the driver.
    pub(crate) fn in_config(text: &[u8]) -> Option<Self> {
        Self::of_items(&ConfigFile::parse(text).expanded(Path::new("/")))
    }

    /// The root file system that a configuration results in
    /// ([`ConfigFile::expanded`]). As in liblxc, an empty value clears the path
    /// but not the driver, which remains until another one is set.
    #[must_use]
    pub fn of_items(items: &[Expanded]) -> Option<Self> {
        let (mut driver, mut path) = (None, None);
        for item in items {
            if item.key != "lxc.rootfs.path" {
                continue;
            }
            let value = Self::parse(&item.value);
            if let Some(named) = value.driver {
                driver = Some(named).filter(|named| !named.is_empty());
            }
            path = Some(value.path).filter(|path| !path.as_os_str().is_empty());
        }
        path.map(|path| Self { driver, path })
    }

    /// The directories of an overlay, with the container's own last. For other drivers, the path alone.
    #[must_use]
    pub fn layers(&self) -> Vec<&Path> {
        let is_overlay = matches!(self.driver.as_deref(), Some("overlay" | "overlayfs"));
        let layers = self
            .path
            .as_os_str()
            .as_bytes()
            .split(|byte| is_overlay && *byte == b':');
        layers.map(|it| Path::new(OsStr::from_bytes(it))).collect()
    }

    /// Whether the path is a Btrfs subvolume.
    #[must_use]
    pub fn is_subvolume(&self) -> bool {
        is_subvolume(&self.path)
    }

    /// The number of subvolumes inside this one. The snapshots of LXC's own programs
    /// do not contain them, but have empty directories in their place.
    ///
    /// # Errors
    ///
    /// If the path is no subvolume, or cannot be read.
    ///
    /// # Kernel support
    ///
    /// 4.18.
    pub fn nested_subvolumes(&self) -> io::Result<usize> {
        let listing = btrfs_ops::list(Subvolume::open(&self.path)?, Scope::Below)?;
        Ok(listing.subvolumes.len() + listing.unreachable.len())
    }

    /// The value for a configuration: driver, colon, path.
    #[must_use]
    pub fn to_value(&self) -> OsString {
        let mut value = OsString::new();
        if let Some(driver) = &self.driver {
            value.push(driver);
            value.push(":");
        }
        value.push(&self.path);
        value
    }

    /// Whether liblxc ignores `lxc.rootfs.options` for this driver: with
    /// `btrfs:` it makes a bind mount of the subvolume, which has no options of
    /// its own.
    #[must_use]
    pub fn ignores_options(&self) -> bool {
        self.driver.as_deref() == Some("btrfs")
    }

    /// Whether this is a subvolume that liblxc will treat as a plain directory.
    /// Its snapshots are copies by rsync then, and a clone as a snapshot is an
    /// overlay over the original in use.
    #[must_use]
    pub fn loses_btrfs(&self) -> bool {
        !matches!(self.driver.as_deref(), Some("btrfs")) && self.is_subvolume()
    }
}

pub(crate) fn is_subvolume(path: &Path) -> bool {
    btrfs_ops::is_subvolume(path).unwrap_or(false)
}

pub(crate) fn has_root_inode(metadata: &Metadata) -> bool {
    metadata.is_dir() && metadata.ino() == SUBVOLUME_ROOT
}

/// Whether it is the empty directory that a Btrfs snapshot has in the place of a nested subvolume.
pub(crate) fn is_placeholder(path: &Path) -> bool {
    /// `BTRFS_EMPTY_SUBVOL_DIR_OBJECTID`, btrfs_tree.h.
    const PLACEHOLDER: u64 = 2;
    path.symlink_metadata()
        .is_ok_and(|metadata| metadata.ino() == PLACEHOLDER)
}

/// The subvolumes inside the subvolume `path`; none if it is something else.
pub(crate) fn nested(path: &Path) -> io::Result<Vec<Listed>> {
    match is_subvolume(path) {
        true => Ok(btrfs_ops::list(Subvolume::open(path)?, Scope::Below)?.subvolumes),
        false => Ok(Vec::new()),
    }
}

/// The paths of the subvolumes below any directory. Below one that is no subvolume, it has to search for them.
pub(crate) fn nested_paths(path: &Path) -> io::Result<Vec<PathBuf>> {
    if is_subvolume(path) {
        return Ok(nested(path)?
            .into_iter()
            .map(|listed| listed.path)
            .collect());
    }
    let mut paths = Vec::new();
    if let Some(dir) = Dir::open(path)
        .ok()
        .filter(|dir| btrfs_ops::filesystem_info(dir).is_ok())
    {
        dir.walk_nodes(|entry| {
            if entry.step == Step::Enter && has_root_inode(entry.inode.metadata()) {
                paths.push(entry.path.to_owned());
            }
            io::Result::Ok(Flow::Continue)
        })?;
    }
    Ok(paths)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_rootfs_value_splits_into_an_optional_driver_and_a_path() {
        let parse = |value: &str| {
            let rootfs = Rootfs::parse(OsStr::new(value));
            (rootfs.driver, rootfs.path)
        };
        assert_eq!(
            parse("btrfs:/a/rootfs"),
            (Some("btrfs".into()), "/a/rootfs".into())
        );
        assert_eq!(parse("/a/rootfs"), (None, "/a/rootfs".into()));
    }

    #[test]
    fn the_last_rootfs_line_wins_including_lines_of_included_files() {
        let dir = tempfile::tempdir().unwrap();
        let common = dir.path().join("a.conf");
        fs::write(&common, "lxc.rootfs.path = dir:/included\n").unwrap();
        let text = format!(
            "lxc.rootfs.path = btrfs:/own\nlxc.include = {}\n",
            dir.path().display()
        );
        let rootfs = Rootfs::in_config(text.as_bytes()).unwrap();
        assert_eq!(
            (rootfs.driver.as_deref(), rootfs.path.to_str()),
            (Some("dir"), Some("/included"))
        );
        let text = format!("lxc.include={}\n  lxc.rootfs.path=/own\n", common.display());
        // Another path with the same driver, because none is named.
        let rootfs = Rootfs::in_config(text.as_bytes()).unwrap();
        assert_eq!(rootfs.to_value(), "dir:/own");
        assert_eq!(Rootfs::in_config(b"# lxc.rootfs.path = /x\n"), None);
        // As in liblxc's parser: quotes, no comment after a value, and the
        // meaning of an empty value.
        let value = |text: &str| Rootfs::in_config(text.as_bytes()).map(|rootfs| rootfs.to_value());
        for (text, right) in [
            ("lxc.rootfs.path = \"btrfs:/a b\"\n", Some("btrfs:/a b")),
            ("lxc.rootfs.path='/a' # x\n", Some("'/a' # x")),
            ("lxc.rootfs.path =\n", None),
            ("lxc.rootfs.path = ''\n", None),
            ("lxc.rootfs.path = btrfs:\n", None),
            ("lxc.rootfs.path = btrfs:/a\nlxc.rootfs.path =\n", None),
            (
                "lxc.rootfs.path = btrfs:/a\nlxc.rootfs.path = /b\n",
                Some("btrfs:/b"),
            ),
            ("lxc.rootfs.path = /a\rlxc.uts.name = x\n", Some("/a")),
            ("lxc.rootfs.path = /a\n\0lxc.rootfs.path = /b\n", Some("/a")),
        ] {
            assert_eq!(value(text), right.map(Into::into), "{text:?}");
        }
        // One that includes itself ends.
        fs::write(&common, format!("lxc.include = {}\n", common.display())).unwrap();
        assert_eq!(Rootfs::in_config(&fs::read(&common).unwrap()), None);
    }
}
