//! Rolls a stopped container back to a snapshot. After a failure it is as it was.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;

use crate::node::Operation;
use btrfs_ops::Access;
use confined_fs::{Dir, Loss};
use ha_container::own_files::Rollback;
use ha_container::subvolumes::{self, Origin, Properties};
use ha_container::{Usage, exposure};
use lxc_rs::{ConfigFile, Container, LxcPath};
use node_ops::paths::resolve;
use node_ops::shown;

use super::take::open_root;
use super::{in_store, result};
use crate::node::Node;
use crate::node::step::{Performed, failed};
use crate::node::users::Data;
use ha_core::done::{Failure, FailureKind};
use ha_core::error::chain;

/// Holds the copy of the snapshot before the exchange, and the replaced root after it.
const SPARE: &str = ".rollback.spare";
/// The same in release 0.2.1, which left it if another container was writing to it.
const OLD_SPARE: &str = ".rollback";
const ROOTFS: &str = "lxc.rootfs.path";

impl Node {
    /// What the container would use after a rollback; `None` if the snapshot cannot be opened.
    pub fn usage_in_snapshot(&self, container: &str, name: &str) -> Option<Usage> {
        let (record, _) = self.open_snapshot(container, name).ok()?;
        let files = record.own_files();
        let saved = files.iter().map(|it| (it.path.as_path(), &it.content[..]));
        let (home, config) = (self.resource.lxcpath.join(container), record.config());
        Some(Usage::with_files(&home, &ConfigFile::parse(config), saved))
    }
}

impl Operation<'_> {
    pub(in crate::node) fn roll_back(&self, container: &str, name: &str) -> Performed {
        self.node.ensure_mounted()?;
        let lxc = |e: lxc_rs::Error| failed(chain(&e));
        let (record, source) = self.node.open_snapshot(container, name)?;
        let lxcpath = LxcPath::spelled(&self.resource.lxcpath).map_err(lxc)?;
        let opened = Container::open(&lxcpath, container).map_err(lxc)?;
        if opened.is_up().map_err(lxc)? {
            return Err(failed(format!(
                "container {container} was started by another program"
            )));
        }
        self.node
            .refuse_if_used(&Data::Root(container.to_owned()))?;
        let current = ConfigFile::read(opened.config_file()).map_err(lxc)?;
        let now = Usage::of(&opened.dir(), &current);
        let properties = Properties::below(&open_root(&now, container)?).map_err(in_store)?;
        let rootfs = now
            .rootfs()
            .map(|rootfs| resolve(&rootfs.path))
            .unwrap_or_default();
        let (parent, root_name) = (rootfs.parent().zip(rootfs.file_name()))
            .ok_or_else(|| failed(format!("container {container}: no root file system")))?;
        let mut config = ConfigFile::parse(record.config());
        // The root file system may have moved since the snapshot.
        if let Some(path) = current.get(ROOTFS) {
            config.set(ROOTFS, path);
        }
        let files = Rollback::plan(
            &now,
            &self.node.neighbours(container),
            &config,
            &record.own_files(),
            !record.is_old(),
        )
        .map_err(in_store)?;
        let (home, parent) = (Dir::open(now.home()), Dir::open(parent));
        let (home, parent) = (home.map_err(in_store)?, parent.map_err(in_store)?);

        let delete_spare = || {
            self.records
                .tidy(|| subvolumes::remove_tree(&home, SPARE))?
                .map_err(in_store)
        };
        delete_spare()?;
        let copied = self.change("copied", || -> ha_container::Result<Vec<Loss>> {
            source.snapshot_nested(&home, SPARE, Access::ReadWrite)?;
            let spare = home.dir(SPARE)?;
            let devices = exposure::remove_devices(&spare, &files.usage)?;
            let quotas = subvolumes::seal(
                &spare,
                &record.properties(properties),
                Origin::SameFileSystem,
            )?;
            Ok([&files.left_out[..], &devices, &quotas].concat())
        });
        let exchanged = copied?.map_err(in_store).and_then(|lost| {
            self.change("exchanged", || exchange(&home, &parent, root_name))?
                .map_err(in_store)?;
            Ok(lost)
        });
        let lost = exchanged.inspect_err(|_| drop(delete_spare()))?;
        let is_same_config = config.to_bytes() == current.to_bytes();
        let configure = |config: &ConfigFile, from: &Usage, to: &Usage| {
            if from.id_map() != to.id_map() {
                exposure::restrict(&home, to)?;
            }
            // It may be a link.
            match is_same_config {
                true => Ok(()),
                false => write_config(&home, config),
            }
        };
        let configured = self.change("configured", || {
            files.apply(&home)?;
            configure(&config, &now, &files.usage)
        });
        if let Err(cause) = configured? {
            let reverted = self.records.tidy(|| {
                exchange(&home, &parent, root_name)?;
                files.revert(&home)?;
                configure(&current, &files.usage, &now)
            });
            return Err(match reverted? {
                Ok(()) => delete_spare().map_or_else(|failure| failure, |()| in_store(cause)),
                Err(also) => {
                    let text = format!(
                        "{}; container {container} is partly rolled back: {}",
                        chain(&cause),
                        chain(&also)
                    );
                    Failure::new(FailureKind::Unknown, text)
                        .remedy("fix the cause, and repeat the rollback")
                }
            });
        }

        // From here on it is rolled back, whatever else fails.
        let mut done = result(now.home(), &record, &lost);
        if let Err(failure) = delete_spare().and_then(|()| self.flush_store()) {
            done = done.without(format!("the clean-up after it: {failure}"));
        }
        if let Ok(Some(left)) = home.find(OLD_SPARE) {
            let note = done.note.take().unwrap_or_default();
            let left = shown(left.path());
            done = done.note(format!(
                "{note}; an earlier rollback left {left}, which may hold data: check and delete it"
            ));
        }
        Ok(done)
    }
}

/// Either root directory may be immutable.
fn exchange(home: &Dir, parent: &Dir, root: &OsStr) -> ha_container::Result<()> {
    let (spare, current) = (home.inode(SPARE)?, parent.inode(root)?);
    Ok(spare
        .unlocked(|| current.unlocked(|| btrfs_ops::exchange(home, SPARE, parent, root)))???)
}

/// It keeps its mode and owner.
fn write_config(home: &Dir, config: &ConfigFile) -> ha_container::Result<()> {
    let (old, text) = (home.inode("config")?, config.to_bytes());
    let mode = if old.metadata().is_file() {
        old.metadata().mode() & 0o777
    } else {
        0o600
    };
    Ok(home.replace("config", &text, mode, Some(old.owner()))?)
}
