//! Deletes a container's data.

use std::path::Path;
use std::{fs, io};

use btrfs_ops::{DeleteOptions, delete_nested_path, is_subvolume};
use lxc_rs::ConfigFile;

use crate::base::done::Done;
use crate::node::Node;
use crate::node::step::{Performed, error, failed, host};

impl Node {
    pub(in crate::node) fn delete_container(&self, name: &str) -> Performed {
        self.ensure_mounted()?;
        let lxcpath = &self.resource.lxcpath;
        let (dir, trash) = (lxcpath.join(name), lxcpath.join(".deleting"));
        let failure = |e: io::Error| failed(format!("cannot delete {}: {e}", dir.display()));
        // Until the end, this directory shows a rerun that something is left to delete.
        let snapshots = self.snapshot_dir(name);
        self.tidy(|| node_ops::files::make_dirs(&snapshots, 0o700))?
            .map_err(|e| host(&e))?;
        if dir.exists() {
            self.refuse_if_shared(name, &dir)?;
            refuse_mounts(&dir).map_err(failure)?;
            self.tidy(|| delete_tree(&trash))?.map_err(failure)?;
            self.tidy(|| node_ops::files::make_dirs(&trash, 0o700))?
                .map_err(|e| host(&e))?;
            // Moved first, so that a crash leaves no half-deleted container.
            self.change("renamed", || fs::rename(&dir, trash.join(name)))?
                .map_err(failure)?;
        }
        self.change("deleted", || delete_tree(&trash))?
            .map_err(failure)?;
        self.allow_start(name)?;
        // Fails while there are snapshots; deleting the last one removes it.
        let _ = self.tidy(|| fs::remove_dir(&snapshots))?;
        self.flush_store()?;
        Ok(Done::now())
    }

    /// Another container may be an overlay on this one, or bind-mount a part of it.
    fn refuse_if_shared(&self, name: &str, dir: &Path) -> Performed<()> {
        for other in self.defined().map_err(|e| error(&e))? {
            let config = ConfigFile::read(self.resource.lxcpath.join(&other).join("config"))
                .unwrap_or_default();
            let shared = config.items().find(|item| {
                let value = item.value.to_string_lossy();
                value
                    .split([' ', '\t', ':', ',', '='])
                    .any(|word| Path::new(word).starts_with(dir))
            });
            if let Some(item) = shared.filter(|_| other != name) {
                return Err(failed(format!(
                    "container {other} uses files of {name} in `{}`",
                    item.key
                ))
                .remedy("change its configuration first; no data was deleted"));
            }
        }
        Ok(())
    }
}

/// Deletes a directory with its subvolumes, read-only ones included. It need not exist. Symbolic
/// links in it are not followed.
///
/// # Errors
///
/// The system's; [`io::ErrorKind::ResourceBusy`] if anything is mounted below it.
pub fn delete_tree(root: &Path) -> io::Result<()> {
    if !root.exists() {
        return Ok(());
    }
    refuse_mounts(root)?;
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if !entry.file_type()?.is_dir() {
                continue;
            }
            if is_subvolume(entry.path()).map_err(io::Error::other)? {
                delete_nested_path(entry.path(), &DeleteOptions::new())
                    .map_err(io::Error::other)?;
            } else {
                pending.push(entry.path());
            }
        }
    }
    fs::remove_dir_all(root)
}

fn refuse_mounts(dir: &Path) -> io::Result<()> {
    let (dir, table) = (
        dir.canonicalize()?,
        node_ops::mounts::table().map_err(io::Error::other)?,
    );
    match table
        .iter()
        .find(|mount| mount.mount_point.starts_with(&dir))
    {
        Some(mount) => Err(io::Error::new(
            io::ErrorKind::ResourceBusy,
            format!("{} is a mount point", mount.mount_point.display()),
        )),
        None => Ok(()),
    }
}
