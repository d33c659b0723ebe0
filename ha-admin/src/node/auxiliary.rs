//! The files that a node needs beside the placement and drbd.conf.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ha_failover::placement::{DEFAULT_PATH, Fence};
use ha_failover::{Resource, Result};
use nix::unistd::Group;

use super::local::Local;
use super::system;
use crate::error::Context;
use crate::protocol::AuxiliaryFile;

/// The password files, keys and certificates that a resource names.
pub(super) fn credentials(resource: &Resource) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    if let Fence::Agent { nodes, .. } = &resource.fence {
        paths.extend(
            nodes
                .values()
                .flat_map(|device| device.secret_files.values())
                .cloned(),
        );
    }
    if let Some(a) = &resource.automatic {
        paths.extend(
            [&a.ca, &a.certificate, &a.key, &a.password_file]
                .into_iter()
                .flatten()
                .cloned(),
        );
    }
    paths
}

/// Reads the credentials and /etc/ha-failover, except for this node's own ssh key.
pub(super) fn read(local: &Local) -> Result<Vec<AuxiliaryFile>> {
    let mut left = system::entries(Path::new(DEFAULT_PATH).with_file_name(""));
    left.extend(
        local
            .cluster()?
            .placement()
            .resources
            .iter()
            .flat_map(credentials),
    );
    let mut files = Vec::new();
    while let Some(path) = left.pop() {
        let own = path == local.placement || path.starts_with(ha_failover::peer::keys::DIR);
        match fs::metadata(&path).ok().filter(|_| !own) {
            Some(meta) if meta.is_file() => {
                let group = Group::from_gid(meta.gid().into())
                    .ok()
                    .flatten()
                    .map(|group| group.name);
                files.extend(system::read(&path)?.map(|content| AuxiliaryFile {
                    path,
                    mode: meta.mode(),
                    group,
                    content,
                }));
            }
            Some(_) if !path.is_symlink() => left.extend(system::entries(path)),
            _ => {}
        }
    }
    Ok(files)
}

pub(super) fn write(files: &[AuxiliaryFile]) -> Result<()> {
    for AuxiliaryFile {
        path,
        mode,
        group,
        content,
    } in files
    {
        system::write(path, content, Some(*mode))?;
        if let Some(group) = group
            .as_deref()
            .and_then(|name| Group::from_name(name).ok()?)
        {
            std::os::unix::fs::chown(path, None, Some(group.gid.as_raw()))
                .context(format!("cannot set the group of {}", path.display()))?;
        }
    }
    Ok(())
}
