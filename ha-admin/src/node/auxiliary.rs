//! The files that a node needs beside the placement and drbd.conf.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ha_failover::placement::DEFAULT_PATH;
use ha_failover::{Resource, Result};
use nix::unistd::Group;

use super::local::Local;
use super::system;
use crate::error::Context;
use crate::protocol::AuxiliaryFile;

/// Reads the credentials and /etc/ha-failover, except for this node's own ssh key.
pub(super) fn read(local: &Local) -> Result<Vec<AuxiliaryFile>> {
    let mut left = system::entries(Path::new(DEFAULT_PATH).with_file_name(""));
    left.extend(
        local
            .cluster()?
            .placement()
            .resources
            .iter()
            .flat_map(Resource::credentials),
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

/// Writes those that are missing. Returns a note for each that this node has in another version.
pub(super) fn write(files: &[AuxiliaryFile]) -> Result<Vec<String>> {
    let mut kept = Vec::new();
    for AuxiliaryFile {
        path,
        mode,
        group,
        content,
    } in files
    {
        if let Some(own) = system::read(path)? {
            kept.extend(
                (own != *content)
                    .then(|| format!("{} is kept; it differs from the survivor's", path.display())),
            );
            continue;
        }
        system::write(path, content, Some(*mode))?;
        if let Some(group) = group
            .as_deref()
            .and_then(|name| Group::from_name(name).ok()?)
        {
            std::os::unix::fs::chown(path, None, Some(group.gid.as_raw()))
                .context(format!("cannot set the group of {}", path.display()))?;
        }
    }
    Ok(kept)
}
