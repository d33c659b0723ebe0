//! The files that a node needs beside the placement and drbd.conf.

use std::fs;
use std::path::Path;

use ha_failover::placement::DEFAULT_PATH;
use ha_failover::{Resource, Result};

use super::local::Local;
use super::named;
use crate::base::system;
use crate::model::named::{NamedFile, is_template};
use crate::protocol::AuxiliaryFile;

/// Reads the credentials and /etc/ha-failover, except for this node's own ssh key.
pub(super) fn read(local: &Local) -> Result<Vec<AuxiliaryFile>> {
    let mut left = system::list(Path::new(DEFAULT_PATH).with_file_name(""))?;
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
                files.extend(named::read_file(&path)?.map(|file| AuxiliaryFile {
                    path,
                    mode: file.mode,
                    group: file.group,
                    content: file.content,
                }));
            }
            Some(_) if !path.is_symlink() => left.extend(system::list(path)?),
            _ => {}
        }
    }
    Ok(files)
}

/// Writes those that are missing or only a template. Returns a note for each that this node has in another version.
pub(super) fn write(files: &[AuxiliaryFile]) -> Result<Vec<String>> {
    let mut kept = Vec::new();
    for AuxiliaryFile {
        path,
        mode,
        group,
        content,
    } in files
    {
        let is_own = |own: &Vec<u8>| path.is_symlink() || !is_template(path, own);
        if let Some(own) = system::read(path)?.filter(is_own) {
            kept.extend(
                (own != *content)
                    .then(|| format!("{} is kept; it differs from the survivor's", path.display())),
            );
            continue;
        }
        named::write_file(
            path,
            &NamedFile {
                mode: *mode,
                group: group.clone(),
                ..NamedFile::private(&**content)
            },
        )?;
    }
    Ok(kept)
}
