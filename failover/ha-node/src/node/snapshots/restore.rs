//! Creates a new container from a snapshot.

use crate::node::Operation;
use btrfs_ops::Access;
use confined_fs::Dir;
use ha_container::own_files::{self, Relocation};
use ha_container::subvolumes::{self, Origin, Properties};
use ha_container::{Usage, exposure, identity};
use lxc_rs::ConfigFile;
use node_ops::shown;

use super::take::open_root;
use super::{UNFINISHED, in_store, result};
use crate::node::step::{Performed, failed};

impl Operation<'_> {
    pub(in crate::node) fn restore_snapshot(
        &self,
        container: &str,
        name: &str,
        into: &str,
    ) -> Performed {
        self.node.ensure_mounted()?;
        let (record, source) = self.node.open_snapshot(container, name)?;
        let (placed, path) = (
            self.resource.lxcpath.join(container),
            self.resource.lxcpath.join(into),
        );
        let lxcpath = Dir::open(&self.resource.lxcpath).map_err(in_store)?;
        if lxcpath.find(into).map_err(in_store)?.is_some()
            && lxcpath.inode(format!("{into}/{UNFINISHED}")).is_err()
        {
            return Err(failed(format!("{}: already exists", shown(&path))));
        }
        let mut files = record.own_files();
        let saved = files
            .iter()
            .map(|file| (file.path.as_path(), &file.content[..]));
        let original = Usage::with_files(&placed, &ConfigFile::parse(record.config()), saved);
        let rootfs = original
            .rootfs()
            .map(|rootfs| rootfs.path.clone())
            .unwrap_or_default();
        let moved = Relocation::new(&rootfs, original.home_spellings(), &path);
        for file in files.iter_mut().filter(|file| !file.content.contains(&0)) {
            file.content = moved.apply(&file.content);
        }
        let mut config = ConfigFile::parse(&moved.apply(record.config()));
        let now = open_root(&original, container)
            .ok()
            .and_then(|root| Properties::below(&root).ok());

        // It has the original's addresses and mounts, so no agent may start it once it is placed.
        if into != container {
            self.keep_stopped(into)?;
        }
        let marked = self.records.tidy(|| -> ha_container::Result<Dir> {
            let home = lxcpath.create_dirs(into, 0o770)?;
            home.replace(UNFINISHED, b"", 0o600, None)?;
            subvolumes::remove_tree(&home, "rootfs")?;
            Ok(home)
        });
        let home = marked?.map_err(in_store)?;
        self.point("marked");
        let copy = self
            .change("copied", || {
                source.snapshot_nested(&home, "rootfs", Access::ReadWrite)
            })?
            .map_err(in_store)?;
        let configured = self.change("configured", || -> ha_container::Result<_> {
            let properties = record.properties(now.unwrap_or_default());
            if let Some(top) = properties.iter().find(|one| one.path.0.is_empty()) {
                top.quota.lift(&copy.top)?;
            }
            let (usage, mut lost) = own_files::install(&home, (&path, &placed), &config, &files)?;
            let root = home.dir("rootfs")?;
            lost.extend(exposure::remove_devices(&root, &usage)?);
            // A container that was deleted comes back as itself.
            if into != container {
                identity::renew_config(&mut config, &usage, into)?;
                identity::renew_system(&root, into)?;
            }
            lost.extend(subvolumes::seal(
                &root,
                &properties,
                Origin::SameFileSystem,
            )?);
            identity::set_rootfs(&mut config, &path);
            exposure::restrict(&home, &usage)?;
            home.replace("config", &config.to_bytes(), 0o600, None)?;
            Ok(lost)
        });
        let lost = configured?.map_err(in_store)?;
        self.records
            .tidy(|| home.remove(UNFINISHED).and_then(|_| home.sync()))?
            .map_err(in_store)?;
        self.flush_store()?;
        let done = result(&path, &record, &lost);
        Ok(match record.is_incomplete() && lost.is_empty() {
            true => done.without(record.lacks.join(", ")),
            false => done,
        })
    }
}
