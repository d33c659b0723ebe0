//! The files in a container's directory that its configuration names: hooks, includes, an fstab, sources of mounts.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use bounded_read::Limit;
use confined_fs::{Attributes, Dir, Special};

use crate::config_file::{ConfigFile, Line};
use crate::job::Job;
use crate::mount_table::{escape, mount_points, unescape};
use crate::ownership::rootfs_of;
use crate::path::canonical_prefix;
use crate::paths_in_text::{is_mount, named_below, paths_below, rebase, respell, spelled_in};
use crate::rootfs::{self, Rootfs};
use crate::storage::{self, Storage};
use crate::{include, tree};

/// The keys whose files name further paths.
pub(crate) const WITH_PATHS: [&str; 2] = ["lxc.include", "lxc.mount.fstab"];
/// The keys whose files are only written.
const LOGS: [&str; 2] = ["lxc.log.file", "lxc.console.logfile"];
/// What is copied by other means, or not at all.
const RESERVED: [&str; 4] = ["config", "rootfs", "overlay", "snaps"];

/// What the files are copied for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Adoption {
    /// A clone gets all of them.
    Clone,
    /// The same for an overlay, which has no directory `rootfs` that a mount could name.
    OverlayClone,
    /// A snapshot gets no directories of data, and the lines that name one stay as they are.
    Snapshot,
    /// A container gets its configuration back, and those other files that it lacks.
    Restore,
}

impl Adoption {
    fn is_clone(self) -> bool {
        matches!(self, Self::Clone | Self::OverlayClone)
    }
}

/// What a named path is.
enum Named {
    /// A file or directory that is copied as it is.
    Data,
    /// An include or an fstab, with the new paths.
    Text(Vec<u8>),
    /// A directory of includes.
    Includes,
    /// Only its directory is needed.
    Log,
}

/// Copies the named files from the directories `homes` to `to`, and returns the configuration with the new paths. If
/// several homes have a file, the first counts. The flag says that data was copied, which is not on disk yet.
pub(crate) fn adopt(
    job: &Job,
    config: &ConfigFile,
    homes: &[PathBuf],
    to: &Path,
    adoption: Adoption,
) -> io::Result<(ConfigFile, bool)> {
    let mut copier = Copier {
        job,
        other_roots: other_roots(config, homes),
        homes,
        to,
        adoption,
        named: BTreeMap::new(),
    };
    let text = copier.rewrite(&config.to_bytes(), 0)?;
    // In this order, a directory comes before the files in it.
    for (path, (home, named)) in &copier.named {
        copier.copy(&Dir::open(home)?, path, named)?;
    }
    let has_data = (copier.named.values()).any(|(_, named)| matches!(named, Named::Data));
    Ok((ConfigFile::parse(&text), has_data))
}

/// The paths of the original's root file system, except `rootfs` in one of its `homes`. A copy's is always at `rootfs`,
/// so replacing the home does not lead there from these paths.
pub(crate) fn other_roots(config: &ConfigFile, homes: &[PathBuf]) -> Vec<PathBuf> {
    // A snapshot's configuration still names paths in the root file system of its container.
    let all = (homes.iter().map(|home| rootfs_of(home)))
        .chain([Rootfs::of_items(&config.expanded(Path::new("/")))]);
    let plain = all.flatten().filter(|rootfs| rootfs.layers().len() == 1);
    let spellings =
        plain.flat_map(|it| [it.path.components().collect(), canonical_prefix(&it.path)]);
    let is_other = |root: &PathBuf| {
        let parent = canonical_prefix(root.parent().unwrap_or(root));
        let is_usual = |home: &PathBuf| root.ends_with("rootfs") && parent == *home;
        let mut homes = homes.iter().map(|home| canonical_prefix(home));
        root.is_absolute() && !homes.any(|home| is_usual(&home) || home.starts_with(root))
    };
    Vec::from_iter(BTreeSet::from_iter(spellings.filter(is_other)))
}

struct Copier<'a> {
    job: &'a Job,
    other_roots: Vec<PathBuf>,
    homes: &'a [PathBuf],
    to: &'a Path,
    adoption: Adoption,
    /// By the path below the home.
    named: BTreeMap<PathBuf, (&'a Path, Named)>,
}

impl<'a> Copier<'a> {
    /// Notes the files that a configuration or an fstab names, and returns it with their new paths.
    fn rewrite(&mut self, text: &[u8], depth: usize) -> io::Result<Vec<u8>> {
        let mut rewritten = Vec::new();
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let mut line = line.to_vec();
            for root in &self.other_roots {
                line = Self::with_relative_target(&line, root);
                // Only a mount lets the clone write there. A hook stays shared, as an overlay has no `rootfs` to run it from.
                if self.adoption.is_clone() && is_mount(&line) {
                    line = rebase(&respell(&line, root), root, &self.to.join("rootfs"));
                }
            }
            for home in self.homes {
                line = self.rewrite_line(respell(&line, home), home, depth)?;
            }
            let is_comment = line.trim_ascii_start().starts_with(b"#");
            if self.adoption == Adoption::OverlayClone && is_mount(&line) && !is_comment {
                line = self.mount_in_overlay(&line)?;
            }
            rewritten.extend(line);
        }
        Ok(rewritten)
    }

    /// Makes the target of a mount relative, and refuses a source in the root file system.
    fn mount_in_overlay(&self, line: &[u8]) -> io::Result<Vec<u8>> {
        let root = self.to.join("rootfs");
        let line = Self::with_relative_target(line, &root);
        match named_below(&line, &root).first() {
            Some(source) => Err(io::Error::other(format!(
                "a mount would need {}, which an overlay lacks: move its source out of the root file system",
                source.display()
            ))),
            None => Ok(line),
        }
    }

    /// liblxc skips a mount whose target is in the original's root file system.
    fn with_relative_target(line: &[u8], root: &Path) -> Vec<u8> {
        let root = escape(root);
        let is_target = |at: &Range<usize>| {
            let before = line[..at.start].trim_ascii_end();
            !before.is_empty() && !before.ends_with(b"=")
        };
        let mut line_with_target = line.to_vec();
        if is_mount(line)
            && let Some(at) = paths_below(line, &root).into_iter().find(is_target)
        {
            line_with_target.splice(at.start..at.start + root.as_os_str().len(), *b".");
        }
        line_with_target
    }

    fn rewrite_line(
        &mut self,
        mut line: Vec<u8>,
        home: &'a Path,
        depth: usize,
    ) -> io::Result<Vec<u8>> {
        let parsed = Line::parse(&line);
        let (key, value) = parsed.item().unwrap_or_default();
        let spelled = |path: &Path| spelled_in(parsed.text(), path);
        if key == "lxc.rootfs.path" || parsed.text().starts_with(b"#") {
            return Ok(rebase(&line, home, self.to));
        }
        let is_whole = WITH_PATHS.contains(&key) || LOGS.contains(&key);
        for mut at in paths_below(&line, &spelled(home)).into_iter().rev() {
            if is_whole {
                // Such a value is one path, which may have spaces.
                at.end = at.start + value.len();
            }
            let source = match line.get(at.clone()) {
                Some(field) if is_mount(parsed.text()) => unescape(field),
                field => OsStr::from_bytes(field.unwrap_or_default()).into(),
            };
            let Ok(path) = source.strip_prefix(home) else {
                continue;
            };
            if self.note(home, path, key, depth)? {
                let home = at.start..at.start + spelled(home).as_os_str().len();
                line.splice(home, spelled(self.to).into_os_string().into_vec());
            } else if self.adoption.is_clone() {
                // The clone must not need a link in the original's directory.
                line.splice(
                    at,
                    spelled(&canonical_prefix(&source))
                        .into_os_string()
                        .into_vec(),
                );
            }
        }
        Ok(line)
    }

    /// False if the path must keep leading to the original.
    fn note(&mut self, home: &'a Path, path: &Path, key: &str, depth: usize) -> io::Result<bool> {
        if path.components().any(|part| part == Component::ParentDir) {
            return Ok(false);
        }
        let (source, top) = (home.join(path), path.iter().next());
        if self.adoption.is_clone() && path.starts_with("snaps") {
            let text = format!(
                "{} is in a snapshot, and a clone gets no snapshots: copy it elsewhere, and configure that path",
                source.display()
            );
            return Err(io::Error::other(text));
        }
        let is_reserved = top.is_none_or(|top| RESERVED.map(OsStr::new).contains(&top));
        let is_log = LOGS.contains(&key);
        if is_reserved || self.named.contains_key(path) || !(is_log || source.exists()) {
            return Ok(true);
        }
        // A container can make links in a directory that is mounted into it.
        let needed = path.parent().filter(|_| is_log).unwrap_or(path);
        let inode = Dir::open(home)?.inode(needed).ok();
        let Some(inode) = inode.filter(|it| it.metadata().is_dir() || it.metadata().is_file())
        else {
            return self.refuse_link(home, &source).map(|()| false);
        };
        let has_paths = WITH_PATHS.contains(&key) && depth < include::MAX_DEPTH;
        let named = match (has_paths, inode.metadata().is_dir()) {
            _ if is_log => Named::Log,
            (false, true) if self.adoption == Adoption::Snapshot => return Ok(false),
            (false, _) => Named::Data,
            (true, false) => {
                let text = bounded_read::read_from(inode.open()?, Limit::CONFIG)?;
                Named::Text(self.rewrite(&text, depth + 1)?)
            }
            (true, true) => {
                for file in include::files(&source)? {
                    self.note(
                        home,
                        &path.join(file.file_name().unwrap_or_default()),
                        key,
                        depth,
                    )?;
                }
                Named::Includes
            }
        };
        self.named.insert(path.to_owned(), (home, named));
        Ok(true)
    }

    /// Through a link to other files of the original's directory, a clone would change them.
    fn refuse_link(&self, home: &Path, source: &Path) -> io::Result<()> {
        let (real_home, real) = (
            home.canonicalize()?,
            source.canonicalize().unwrap_or_default(),
        );
        let is_link = real
            .strip_prefix(real_home)
            .is_ok_and(|path| home.join(path) != source);
        if is_link && self.adoption.is_clone() {
            let (source, real) = (source.display(), real.display());
            let text = format!(
                "{source} is a link to {real}, which the clone would share: configure that path instead"
            );
            return Err(io::Error::other(text));
        }
        Ok(())
    }

    fn copy(&self, from: &Dir, path: &Path, named: &Named) -> io::Result<()> {
        let to = Dir::open(self.to)?;
        let attributes = |path| {
            Attributes::of(&from.inode(path)?)?.apply(&to.inode(path)?, path, &mut Vec::new())
        };
        let dirs = path
            .ancestors()
            .skip(usize::from(!matches!(named, Named::Includes)));
        for dir in Vec::from_iter(dirs).into_iter().rev().skip(1) {
            if to.find(dir)?.is_none() {
                to.create_dir(dir, 0o700)?;
                attributes(dir)?;
            }
        }
        match named {
            Named::Log => {}
            Named::Text(text) => {
                let original = from.inode(path)?;
                to.replace(
                    path,
                    text,
                    original.metadata().mode() & 0o7777,
                    Some(original.owner()),
                )?;
            }
            Named::Includes => self.match_includes(from, &to, path)?,
            Named::Data if from.inode(path)?.metadata().is_dir() => {
                if to.find(path)?.is_none() {
                    self.copy_directory(from, &to, path)?;
                }
            }
            Named::Data if self.adoption == Adoption::Restore && to.find(path)?.is_some() => {}
            Named::Data => {
                to.remove(path)?;
                let (original, copy) = (from.inode(path)?, to.create_file(path)?);
                // Btrfs takes these flags only while the file is empty, and other file systems need not.
                let _ = to.inode(path)?.set_flags(original.flags()?.unlocked());
                let in_time = &mut |_| Ok(self.job.check()?);
                confined_fs::copy_content(&original.open()?, &copy, in_time)?;
                attributes(path)?;
            }
        }
        Ok(())
    }

    fn copy_directory(&self, from: &Dir, to: &Dir, path: &Path) -> io::Result<()> {
        let (job, source) = (self.job, from.path().join(path));
        let real = canonical_prefix(&source);
        if let Some(point) = mount_points()?.iter().find(|it| it.starts_with(&real)) {
            let text = format!("the copy would lack {}: unmount it first", point.display());
            return Err(io::Error::other(text));
        }
        let destination = storage::file_system(self.to);
        let subvolume = destination.is_some();
        if subvolume && rootfs::is_subvolume(&source) {
            let shares = destination == storage::file_system(&source);
            return Storage::Subvolume(source).copy_to(&self.to.join(path), true, shares, job);
        }
        let copier = &mut storage::Copier { job, subvolume };
        tree::copy_with(&from.dir(path)?, &to.create_dir(path, 0o700)?, copier)
    }

    /// Gives a directory of includes the links that the original has, and removes the includes that the original lacks.
    fn match_includes(&self, from: &Dir, to: &Dir, dir: &Path) -> io::Result<()> {
        let paths = |root: &Dir| -> io::Result<Vec<PathBuf>> {
            let files = include::files(&root.path().join(dir))?;
            Ok(files
                .iter()
                .map(|file| dir.join(file.file_name().unwrap_or_default()))
                .collect())
        };
        for path in paths(to)?
            .iter()
            .filter(|path| !self.named.contains_key(*path))
        {
            to.remove(path)?;
        }
        for path in paths(from)? {
            if let Some(mut link) = from.inode(&path)?.special()? {
                // A relative link out of the container's directory leads elsewhere from a snapshot or another lxcpath.
                if let Special::Link(target) = &mut link
                    && target.is_relative()
                    && let Ok(real) = from.path().join(&path).canonicalize()
                    && !real.starts_with(canonical_prefix(from.path()))
                {
                    *target = real;
                }
                to.create_special(&path, &link)?;
            }
        }
        Ok(())
    }
}
