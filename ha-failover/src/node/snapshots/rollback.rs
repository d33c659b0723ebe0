//! Rolls a stopped container back to a snapshot.

use std::fs::File;
use std::path::Path;

use btrfs_ops::{Access, DeleteOptions};
use lxc_rs::{ConfigFile, Container, LxcPath};

use super::own_files::OwnFiles;
use super::{btrfs, io, said};
use crate::base::done::Done;
use crate::base::error::chain;
use crate::node::Node;
use crate::node::step::{Performed, failed};

/// Holds the copy of the snapshot before the exchange, and the replaced root after it.
const SPARE: &str = ".rollback";
const ROOTFS: &str = "lxc.rootfs.path";

impl Node {
    pub(in crate::node) fn roll_back(&self, container: &str, name: &str) -> Performed {
        self.ensure_mounted()?;
        let lxc = |e: lxc_rs::Error| failed(chain(&e));
        let (mut record, source) = self.open_snapshot(container, name)?;
        let lxcpath = LxcPath::spelled(&self.resource.lxcpath).map_err(lxc)?;
        let opened = Container::locate(&lxcpath, container).map_err(lxc)?;
        if opened.is_up().map_err(lxc)? {
            return Err(failed(format!(
                "container {container} was started by another program"
            )));
        }
        let rootfs = opened
            .rootfs()
            .map_err(lxc)?
            .map(|rootfs| rootfs.path)
            .unwrap_or_default();
        let (parent, root_name) = (rootfs.parent().zip(rootfs.file_name()))
            .ok_or_else(|| failed(format!("container {container}: no root file system")))?;
        let mut config = ConfigFile::parse(record.config.as_bytes());
        // The root file system may have moved since the snapshot.
        if let Some(current) = ConfigFile::read(opened.config_file())
            .map_err(lxc)?
            .get(ROOTFS)
        {
            config.set(ROOTFS, current);
        }

        let dir = opened.dir();
        let open = |path: &Path| File::open(path).map_err(io("directory", path));
        let (home, parent) = (open(&dir)?, open(parent)?);
        let delete_spare = || {
            let options = DeleteOptions::new().absent_is_success();
            self.tidy(|| btrfs_ops::delete_nested_path(dir.join(SPARE), &options))?
                .map_err(|e| btrfs(&e))
        };
        delete_spare()?;
        self.change("copied", || {
            source.snapshot_nested(&home, SPARE, Access::ReadWrite)
        })?
        .map_err(|e| btrfs(&e))?;
        self.change("exchanged", || {
            btrfs_ops::exchange(&home, SPARE, &parent, root_name)
        })?
        .map_err(|e| btrfs(&e))?;
        let own = OwnFiles::new(&dir, &record.config);
        let left_out = self.tidy(|| own.roll_back(&record.files))??;
        record.lacks.extend(left_out);
        self.change("configured", || config.write(opened.config_file()))?
            .map_err(lxc)?;
        delete_spare()?;
        self.flush_store()?;
        Ok(Done::now().note(said(&dir, &record)))
    }
}
