//! Deletes a container's data.

use std::io;
use std::path::Path;

use crate::node::Operation;
use confined_fs::Dir;
use ha_container::subvolumes::remove_tree;
use node_ops::paths::resolve;
use node_ops::shown;

use crate::node::step::{Performed, failed, host};
use crate::node::users::{DELETING, Data};
use ha_core::done::Done;
use ha_core::error::chain;

impl Operation<'_> {
    pub(in crate::node) fn delete_container(&self, name: &str) -> Performed {
        self.node.ensure_mounted()?;
        self.node.refuse_if_used(&Data::All(name.to_owned()))?;
        self.records
            .tidy(|| ha_backup::discard_restore(&self.resource.lxcpath, name))?
            .map_err(crate::node::snapshots::in_store)?;
        let failure = |e: ha_container::Error| {
            failed(format!("cannot delete container {name}: {}", chain(&e)))
        };
        // Until the end, this directory shows a rerun that something is left to delete.
        let snapshots = self.node.snapshot_dir(name);
        self.records
            .tidy(|| node_ops::files::make_dirs(&snapshots, 0o700))?
            .map_err(|e| host(&e))?;
        let lxcpath = Dir::open(&self.resource.lxcpath).map_err(|e| failure(e.into()))?;
        // Only under this name: what other containers have left there is theirs.
        let trash = self
            .records
            .tidy(|| lxcpath.create_dirs(DELETING, 0o700))?
            .map_err(|e| failure(e.into()))?;
        if let Some(home) = lxcpath.find(name).map_err(|e| failure(e.into()))? {
            self.records
                .tidy(|| remove_tree(&trash, name))?
                .map_err(|e| failure(e.into()))?;
            // Moved first, so that a crash leaves no half-deleted container.
            let moved = self.change("renamed", || {
                home.unlocked(|| lxcpath.rename(name, Path::new(DELETING).join(name)))?
            });
            moved?.map_err(|e| failure(e.into()))?;
        }
        self.change("deleted", || remove_tree(&trash, name))?
            .map_err(|e| failure(e.into()))?;
        self.allow_start(name)?;
        let store = Dir::open(&self.resource.mount).map_err(|e| failure(e.into()))?;
        for log in super::console_logs(self.resource, name) {
            // A log that stays does no harm.
            if let Ok(log) = log.strip_prefix(&self.resource.mount) {
                let _ = self.records.tidy(|| store.remove(log))?;
            }
        }
        // These fail while they are not empty. Deleting the last snapshot removes that directory.
        let _ = self.records.tidy(|| lxcpath.remove(DELETING))?;
        self.remove_snapshot_dir(name)?;
        self.flush_store()?;
        Ok(Done::now())
    }
}

/// Deletes a directory with its subvolumes, read-only ones included. It need not exist. Symbolic links in it are not
/// followed.
///
/// # Errors
///
/// The system's; [`io::ErrorKind::ResourceBusy`] if anything is mounted below it.
pub fn delete_tree(root: &Path) -> io::Result<()> {
    let root = std::path::absolute(root)?;
    let (parent, name) = root
        .parent()
        .zip(root.file_name())
        .ok_or(io::ErrorKind::InvalidInput)?;
    let (real, table) = (
        resolve(parent).join(name),
        node_ops::mounts::table().map_err(io::Error::other)?,
    );
    if let Some(mount) = table
        .iter()
        .find(|mount| mount.mount_point.starts_with(&real))
    {
        let text = format!("{} is a mount point", shown(&mount.mount_point));
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, text));
    }
    match Dir::open(parent) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        parent => Ok(remove_tree(&parent?, name)?),
    }
}
