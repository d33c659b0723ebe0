//! Takes the snapshots of a transfer into the source's pool, and sends those that the destination lacks.

use std::collections::{BTreeSet, HashMap};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use btrfs_ops::{Access, Listed, Scope, SubvolId, Subvolume, SubvolumeInfo, Uuid};
use confined_fs::{Destination, Dir, Flow};
use ha_container::Bytes;
use ha_container::subvolumes::{Quotas, remove_tree};
use node_ops::shown;

use super::wire::{BackupSnapshot, Message, Tree, broken};
use crate::catalogue::{State, components, entries, read_config};
use crate::error::{Context, Result, ensure, error};
use crate::layers::{Layers, send_options};
use crate::manifest::{FileFlags, Nested};
use crate::mounted::{holder_of, strip};
use crate::pieces::write_pieces;
use crate::survey::Surveys;

/// The name of a snapshot in the pool until it is complete.
const INCOMPLETE: &str = ".new";
/// The name of a snapshot in the pool while a directory is copied from it.
const WHOLE: &str = ".whole";
/// A directory of up to so many bytes is sent in full each time. Each file counts as at least a block.
const SMALL_DIRECTORY: u64 = 4 << 20;
const BLOCK: u64 = 4096;
/// `BTRFS_EMPTY_SUBVOL_DIR_OBJECTID`, the inode that a snapshot has in the place of a nested subvolume.
const PLACEHOLDER: u64 = 2;

/// Leaves out what a send stream would.
struct WithoutPlaceholders;

impl Destination for WithoutPlaceholders {
    fn takes_dir(&mut self, source: confined_fs::Entry<'_>) -> bool {
        source.inode.metadata().ino() != PLACEHOLDER
    }
}

fn is_small(dir: &Dir) -> Result<bool> {
    let mut bytes = 0_u64;
    dir.walk(|entry| -> Result<Flow> {
        bytes = bytes.saturating_add(entry.inode.metadata().len().max(BLOCK));
        Ok(if bytes > SMALL_DIRECTORY {
            Flow::Skip
        } else {
            Flow::Continue
        })
    })?;
    Ok(bytes <= SMALL_DIRECTORY)
}

/// The subvolume in which `dir` is, the path of `dir` in it, and the subvolumes below `dir`, the outer ones first.
pub(super) fn subvolumes_below(dir: &Dir) -> Result<(Subvolume, &Path, Vec<Listed>)> {
    let (holder, within) = holder_of(dir.path(), btrfs_ops::filesystem_info(dir)?.fsid)
        .ok_or_else(|| error!(NotBtrfs, "{} is not in the store", shown(dir.path())))?;
    let mut listing = btrfs_ops::list(&holder, Scope::Below)?;
    let is_below = |path: &Path| path.starts_with(within);
    listing
        .unreachable
        .retain(|it| it.path.as_deref().is_none_or(is_below));
    if let Some(hidden) = listing.unreachable.pop() {
        return Err(hidden.error.into());
    }
    let mut found = listing.subvolumes;
    found.retain_mut(|listed| {
        let path = listed.path.strip_prefix(within).map(Path::to_owned);
        path.map(|path| listed.path = path).is_ok()
    });
    found.sort_by_key(|listed| (listed.path.components().count(), listed.info.id));
    Ok((holder, within, found))
}

pub(super) struct Export<'a> {
    pool: &'a Dir,
    output: &'a mut dyn Write,
    /// The names in the destination's pool.
    received: BTreeSet<String>,
    /// For each subvolume, its newest snapshot that the destination has.
    newest: HashMap<Uuid, SubvolId>,
    layers: Layers,
    surveys: Surveys,
}

impl<'a> Export<'a> {
    pub(super) fn new(
        pool: &'a Dir,
        received: BTreeSet<String>,
        output: &'a mut dyn Write,
    ) -> Result<Self> {
        remove_tree(pool, INCOMPLETE)?;
        remove_tree(pool, WHOLE)?;
        // A listing shows a change only after its commit.
        btrfs_ops::sync(pool)?;
        let mut export = Self {
            pool,
            output,
            received,
            newest: HashMap::new(),
            layers: Layers::default(),
            surveys: Surveys::new(pool.path()),
        };
        for Listed { path, info, .. } in subvolumes_below(pool)?.2 {
            if export.received.contains(&name_there(&info)?) {
                export.add_parent(&path.to_string_lossy(), &info);
            }
        }
        Ok(export)
    }

    /// Sends a directory or subvolume with everything below it. Also returns its path in the first part.
    pub(super) fn tree(&mut self, dir: &Dir) -> Result<(Tree, Bytes)> {
        let (subvolume, within, below) = subvolumes_below(dir)?;
        let (quotas, mut tree) = (Quotas::read(dir)?, Tree::default());
        let top = self.snapshot(&subvolume, within, &quotas)?;
        self.add_part(&mut tree, &top, (within, Path::new("")))?;
        for Listed { path, info, .. } in below {
            let original = match Subvolume::open_by_id(dir, info.id) {
                // The running container has deleted it.
                Err(error) if error.kind() == btrfs_ops::ErrorKind::NotFound => continue,
                original => original?,
            };
            tree.nested.push(Nested {
                path: Bytes::of(&path),
                part: u32::try_from(tree.parts.len()).unwrap_or(u32::MAX),
                read_only: info.access == Access::ReadOnly,
                quota: quotas.of(info.id),
            });
            let snapshot = self.snapshot(&original, Path::new(""), &quotas)?;
            self.add_part(&mut tree, &snapshot, (Path::new(""), &path))?;
        }
        Ok((tree, Bytes::of(within)))
    }

    /// Sends a container's snapshots in a repository. They keep their UUIDs, by which the target's backups name them.
    pub(super) fn backups(&mut self, dir: &Path) -> Result<Vec<BackupSnapshot>> {
        let (mut all, mut surveys) = (Vec::new(), Surveys::new(dir));
        for entry in entries(dir)?.iter().filter(|entry| !entry.is_absent()) {
            let (config, mut manifest) = read_config(dir, &entry.name)?;
            surveys.record_flags(entry, &mut manifest)?;
            let mut sent = Vec::new();
            for (name, state) in components(std::slice::from_ref(entry)) {
                let path = dir.join(&name);
                ensure!(
                    matches!(state, State::Subvolume(_)),
                    Damaged,
                    "{} is no readable subvolume; delete it or move it away",
                    shown(&path)
                );
                sent.push((name, self.send(&path.to_string_lossy())?.0));
            }
            all.push(BackupSnapshot {
                name: entry.name.clone(),
                config: Bytes(manifest.embed(&config)?),
                components: sent,
            });
        }
        Ok(all)
    }

    pub(super) fn finish(self, index: &Message) -> Result<()> {
        self.surveys.save();
        index.write(self.output)
    }

    /// Returns the name of a snapshot in the pool that has the present content of `original` below `within`.
    fn snapshot(&self, original: &Subvolume, within: &Path, quotas: &Quotas) -> Result<String> {
        let info = original.info()?;
        let name = format!("{}-{}", info.id, info.ctransid);
        if self.pool.find(&name)?.is_some() {
            return Ok(name);
        }
        // A read-only snapshot would inherit a received UUID, and have no identity of its own in streams.
        let mut snapshot = original.snapshot(self.pool, INCOMPLETE, Access::ReadWrite)?;
        if within != Path::new("") && is_small(&self.pool.dir(INCOMPLETE)?.dir(within)?)? {
            snapshot = self.extract(within)?;
        } else if within != Path::new("") {
            quotas.of(info.id).lift(&snapshot)?;
            strip(&self.pool.dir(INCOMPLETE)?, &[within])?;
        }
        snapshot.make_read_only()?;
        self.pool.rename(INCOMPLETE, &name)?;
        Ok(name)
    }

    /// Replaces the incomplete snapshot by a subvolume that has only its directory `within`. Unlike deleting the rest,
    /// that takes no longer beside the files of other containers. But the result cannot be sent as a difference.
    fn extract(&self, within: &Path) -> Result<Subvolume> {
        self.pool.rename(INCOMPLETE, WHOLE)?;
        let extract = Subvolume::create(self.pool, INCOMPLETE)?;
        let to = self.pool.dir(INCOMPLETE)?.create_dirs(within, 0o700)?;
        let from = self.pool.dir(WHOLE)?.dir(within)?;
        let mut copied = confined_fs::copy(&from, &to, &mut WithoutPlaceholders)?;
        copied.locks.apply(&to, &mut copied.lost);
        ensure!(
            copied.lost.is_empty(),
            Io,
            "cannot copy {}",
            ha_container::described(&copied.lost).join(", ")
        );
        remove_tree(self.pool, WHOLE)?;
        Ok(extract)
    }

    /// `within` is the path in the snapshot that becomes `place` in the tree.
    fn add_part(
        &mut self,
        tree: &mut Tree,
        snapshot: &str,
        (within, place): (&Path, &Path),
    ) -> Result<()> {
        let (name, info) = self.send(snapshot)?;
        tree.parts.push(name);
        let survey = self.surveys.get(snapshot, &info)?;
        tree.unrecorded += survey.unrecorded;
        for file in &survey.flagged {
            if let Ok(path) = file.path.path().strip_prefix(within) {
                let path = Bytes::of(&place.join(path));
                tree.flags.push(FileFlags { path, ..*file });
            }
        }
        Ok(())
    }

    /// Sends a subvolume unless the destination has it. `path` is absolute, or a name in the pool.
    fn send(&mut self, path: &str) -> Result<(String, SubvolumeInfo)> {
        let subvolume = self.surveys.open(path)?;
        let info = subvolume.info()?;
        let name = name_there(&info)?;
        if self.received.insert(name.clone()) {
            let parent = match info.parent_uuid.and_then(|it| self.newest.get(&it)) {
                Some(sibling) => Some(*sibling),
                None => self.layers.parent(path, &info, &mut self.surveys)?,
            };
            let options = send_options(parent);
            Message::Subvolume(name.clone()).write(self.output)?;
            write_pieces(subvolume.send(&options)?, self.output)
                .map_err(broken)
                .context(format_args!("send {}", shown(&self.pool.path().join(path))))?;
        }
        self.add_parent(path, &info);
        Ok((name, info))
    }

    fn add_parent(&mut self, path: &str, info: &SubvolumeInfo) {
        self.layers.add(path, info);
        if let Some(original) = info.parent_uuid.filter(|_| !info.inherits_received_uuid()) {
            self.newest.insert(original, info.id);
        }
    }
}

/// The name of a subvolume's copy in the destination's pool.
fn name_there(info: &SubvolumeInfo) -> Result<String> {
    let uuid = info.uuid.map(|uuid| uuid.to_string());
    uuid.ok_or_else(|| error!(Btrfs, "subvolume {} has no UUID", info.id))
}
