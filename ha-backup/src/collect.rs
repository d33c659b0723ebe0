//! Builds the manifest of a container, except for its nested subvolumes.

use std::path::Path;

use btrfs_ops::{Subvolume, filesystem_info};
use ha_container::own_files::{self, OwnFile, Reach};
use ha_container::subvolumes::Quotas;
use ha_container::users::Neighbours;
use ha_container::{Bytes, Usage};

use crate::error::Result;
use crate::manifest::{Manifest, SavedFile, VERSION};

impl Manifest {
    /// `root` is the container's root file system, and `rootfs` its configured path.
    pub(crate) fn collect(
        usage: &Usage,
        neighbours: &Neighbours,
        rootfs: &Path,
        root: &Subvolume,
    ) -> Result<Self> {
        let saved = own_files::save(usage, neighbours, Reach::Host)?;
        let mut spellings = usage.home_spellings();
        // Earlier releases replace only this one.
        let home = rootfs.parent().and_then(|dir| spellings.take(dir));
        let home = home
            .or_else(|| spellings.take(usage.home()))
            .unwrap_or_default();
        Ok(Self {
            version: VERSION,
            home: Bytes::of(&home),
            aliases: spellings.iter().map(|path| Bytes::of(path)).collect(),
            rootfs: Bytes::of(rootfs),
            filesystem: Some(filesystem_info(root)?.fsid),
            quota: Quotas::read(root)?.of(root.id()?),
            files: saved.files.into_iter().map(saved_file).collect(),
            directories: saved
                .directories
                .iter()
                .map(|path| Bytes::of(path))
                .collect(),
            omitted: saved.omitted.iter().map(ToString::to_string).collect(),
            ..Self::default()
        })
    }
}

fn saved_file(file: OwnFile) -> SavedFile {
    let owner = file.owner.unwrap_or_default();
    SavedFile {
        path: Bytes::of(&file.path),
        mode: file.mode,
        uid: owner.user,
        gid: owner.group,
        paths: file.is_config,
        content: Bytes(file.content),
    }
}
