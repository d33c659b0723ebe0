//! Takes a snapshot of a container.

use std::ffi::OsString;

use crate::node::confirmation::DETACHED;
use crate::node::{Node, Operation};
use bounded_read::Limit;
use btrfs_ops::{Access, DeleteOptions, Scope, Subvolume};
use confined_fs::{Dir, Loss};
use ha_container::Usage;
use ha_container::own_files::{self, Reach};
use ha_container::subvolumes::Properties;
use lxc_rs::{ConfigFile, Container, LxcPath};
use node_ops::{files, shown};

use super::record::{SnapshotRecord, VERSION};
use super::{in_store, meta, result};
use crate::node::step::{Performed, error, failed, host};
use ha_core::error::chain;
use ha_core::files::write_json;

/// The option with which the helper is started to thaw a container if this process is killed.
pub const THAW: &str = "--thaw-if-killed";
/// Each nested subvolume takes a commit, so more would keep the container frozen for too long.
const MOST_FROZEN: usize = 50;

impl Node {
    fn thaw_helper(&self) -> [OsString; 4] {
        let detached = format!("{DETACHED}=1").into();
        [
            "env".into(),
            detached,
            self.helper.clone().into(),
            THAW.into(),
        ]
    }
}

impl Operation<'_> {
    pub(in crate::node) fn take_snapshot(&self, container: &str, name: &str) -> Performed {
        self.node.ensure_mounted()?;
        let lxc = |e: lxc_rs::Error| failed(chain(&e));
        let lxcpath = LxcPath::new(&self.resource.lxcpath).map_err(lxc)?;
        let opened = Container::open(&lxcpath, container).map_err(lxc)?;
        let home = opened.dir();
        let file = home.join("config");
        let config = bounded_read::read(&file, Limit::CONFIG)
            .map_err(|e| failed(format!("configuration {}: {e}", shown(&file))))?;
        let usage = Usage::of(&home, &ConfigFile::parse(&config));
        let source = open_root(&usage, container)?;
        let saved = own_files::save(&usage, &self.node.neighbours(container), Reach::Home)
            .map_err(in_store)?;
        let mut subvolumes = Properties::below(&source).map_err(in_store)?;
        let nested = btrfs_ops::list(&source, Scope::Below).map_err(in_store)?;
        let nested = nested.subvolumes.len();
        subvolumes.retain(|one| one.read_only || !one.quota.is_none());

        let dir = self.node.snapshot_dir(container);
        // Below the store's own directory, whatever created that.
        self.records
            .tidy(|| files::make_dirs(&dir, files::PRIVATE_DIR))?
            .map_err(|e| host(&e))?;
        let into = Dir::open(&dir).map_err(in_store)?;
        // What an interrupted run left has no record, and is from another time.
        let absent = DeleteOptions::new().absent_is_success();
        self.records
            .tidy(|| btrfs_ops::delete_nested(&into, name, &absent))?
            .map_err(in_store)?;
        let take = || source.snapshot_nested(&into, name, Access::ReadOnly);
        let runs = nested > 0 && opened.is_up().map_err(lxc)?;
        let taken = self.change("taken", || match runs && nested <= MOST_FROZEN {
            true => ha_backup::while_frozen(&opened, &self.node.thaw_helper(), take),
            false => Ok((take(), !runs)),
        })?;
        let (taken, is_one_moment) = taken.map_err(|e| failed(chain(&e)))?;
        let mut record = SnapshotRecord {
            version: VERSION,
            taken: ha_core::clock::wall_clock(),
            epoch: self.records.state.ledger().map_err(|e| error(&e))?.epoch,
            node: self.node.name.clone(),
            config: String::from_utf8_lossy(&config).into_owned(),
            binary_config: str::from_utf8(&config).is_err().then_some(config),
            nested: taken.map_err(in_store)?.count - 1,
            subvolumes: Some(subvolumes),
            ..SnapshotRecord::default()
        };
        let mut omitted = [record.add_files(&saved.files), saved.omitted].concat();
        omitted.extend((!is_one_moment).then(|| Loss::new("rootfs", ha_backup::NOT_ONE_MOMENT)));
        record.incomplete = !omitted.is_empty();
        record.lacks = omitted.iter().map(ToString::to_string).collect();
        record
            .lacks
            .extend(saved.unused.iter().map(|path| shown(path).to_string()));
        self.change("recorded", || write_json(&meta(&dir, name), &record))?
            .map_err(|e| error(&e))?;
        self.flush_store()?;
        Ok(result(&dir.join(name), &record, &omitted))
    }
}

/// The container's root file system, which must be a subvolume.
pub(super) fn open_root(usage: &Usage, container: &str) -> Performed<Subvolume> {
    let rootfs = usage.rootfs();
    let rootfs =
        rootfs.ok_or_else(|| failed(format!("container {container}: no root file system")))?;
    if !rootfs.is_subvolume() {
        let path = match rootfs.layers()[..] {
            [_, _, ..] => "an overlay".to_owned(),
            _ => shown(&rootfs.path).to_string(),
        };
        return Err(failed(format!(
            "container {container}: {path} is not a Btrfs subvolume"
        ))
        .remedy("create the container with `failover create-container`"));
    }
    Subvolume::open(&rootfs.path).map_err(in_store)
}
