//! Builds the manifest of a container, except for its nested subvolumes.

use std::path::Path;

use btrfs_ops::{Subvolume, filesystem_info};
use confined_fs::Loss;
use ha_container::own_files::{self, OwnFile, Reach};
use ha_container::subvolumes::Quotas;
use ha_container::users::Neighbours;
use ha_container::{Bytes, Usage};
use node_ops::paths::resolve;

use crate::error::Result;
use crate::lineage;
use crate::manifest::{Manifest, SavedFile, VERSION};
use crate::mounted::{self, Holder};

impl Manifest {
    /// `root` is the container's root file system, and `rootfs` its configured path. Also returns the mounted data
    /// that a snapshot in the repository `into` includes.
    pub(crate) fn collect(
        usage: &Usage,
        neighbours: &Neighbours,
        rootfs: &Path,
        root: &Subvolume,
        into: &Path,
    ) -> Result<(Self, Vec<Holder>)> {
        let (mut saved, store) = (
            own_files::save(usage, neighbours, Reach::Host)?,
            filesystem_info(root)?.fsid,
        );
        let (holders, included) =
            mounted::select(usage, neighbours, &saved.data, (store, &resolve(into)))?;
        saved.omitted.retain(|loss| !included.contains(&loss.path));
        saved.files.retain(|file| !included.contains(&file.path));
        let is_outside = |loss: &&Loss| {
            loss.path.is_relative() || mounted::file_system_of(&loss.path) != Some(store)
        };
        let mut spellings = usage.home_spellings();
        // Earlier releases replace only this one.
        let home = rootfs.parent().and_then(|dir| spellings.take(dir));
        let home = home
            .or_else(|| spellings.take(usage.home()))
            .unwrap_or_default();
        let manifest = Self {
            version: VERSION,
            home: Bytes::of(&home),
            aliases: spellings.iter().map(|path| Bytes::of(path)).collect(),
            rootfs: Bytes::of(rootfs),
            filesystem: Some(store),
            identity: lineage::identity(usage.home()),
            predecessors: lineage::predecessors(usage.home()),
            quota: Quotas::read(root)?.of(root.id()?),
            files: saved.files.into_iter().map(saved_file).collect(),
            directories: saved
                .directories
                .iter()
                .map(|path| Bytes::of(path))
                .collect(),
            omitted: saved.omitted.iter().map(ToString::to_string).collect(),
            outside: saved
                .omitted
                .iter()
                .filter(is_outside)
                .map(ToString::to_string)
                .collect(),
            ..Self::default()
        };
        Ok((manifest, holders))
    }
}

fn saved_file(file: OwnFile) -> SavedFile {
    let owner = file.owner.unwrap_or_default();
    SavedFile {
        path: Bytes::of(&file.path),
        mode: file.mode,
        uid: owner.user,
        gid: owner.group,
        modified: file.modified,
        paths: file.is_config,
        content: Bytes(file.content),
    }
}
