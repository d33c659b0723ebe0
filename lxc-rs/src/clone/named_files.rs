//! The files in a container's directory that its configuration names: hooks, includes, an fstab, sources of mounts.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use bounded_read::Limit;
use confined_fs::{Attributes, Dir};

use crate::config_file::{ConfigFile, Line};
use crate::mount_table::{escape, unescape};
use crate::{include, layout, tree};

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
    /// A snapshot gets no directories of data, and the lines that name one stay as they are.
    Snapshot,
    /// A container gets its configuration back, and those other files that it lacks.
    Restore,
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
/// several homes have a file, the first counts.
pub(crate) fn adopt(
    config: &ConfigFile,
    homes: &[PathBuf],
    to: &Path,
    adoption: Adoption,
) -> io::Result<ConfigFile> {
    let mut copier = Copier {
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
    Ok(ConfigFile::parse(&text))
}

struct Copier<'a> {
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
            for home in self.homes {
                line = self.rewrite_line(line, home, depth)?;
            }
            rewritten.extend(line);
        }
        Ok(rewritten)
    }

    fn rewrite_line(&mut self, line: Vec<u8>, home: &'a Path, depth: usize) -> io::Result<Vec<u8>> {
        let parsed = Line::parse(&line);
        let (key, value) = parsed.item().unwrap_or_default();
        let is_mount = key == "lxc.mount.entry" || !key.starts_with("lxc.");
        let [from, to] = [home, self.to].map(|dir| {
            if is_mount {
                escape(dir)
            } else {
                dir.to_owned()
            }
        });
        let paths = if key == "lxc.rootfs.path" || parsed.text().starts_with(b"#") {
            Vec::new()
        } else if WITH_PATHS.contains(&key) || LOGS.contains(&key) {
            Vec::from_iter(Path::new(value).strip_prefix(home).map(Path::to_owned))
        } else {
            let spelled = layout::paths_below(&line, &from).into_iter();
            spelled
                .map(|path| unescape(path.as_os_str().as_bytes()))
                .collect()
        };
        let mut moves = true;
        for path in paths {
            moves &= self.note(home, &path, key, depth)?;
        }
        Ok(match moves {
            true => layout::rebase(&line, &from, &to),
            false => line,
        })
    }

    /// False if the path must keep leading to the original.
    fn note(&mut self, home: &'a Path, path: &Path, key: &str, depth: usize) -> io::Result<bool> {
        if path.components().any(|part| part == Component::ParentDir) {
            return Ok(false);
        }
        let (source, top) = (home.join(path), path.iter().next());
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
        if is_link && self.adoption == Adoption::Clone {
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
                    tree::copy_with(&from.dir(path)?, &to.create_dir(path, 0o700)?, &mut ())?;
                }
            }
            Named::Data if self.adoption == Adoption::Restore && to.find(path)?.is_some() => {}
            Named::Data => {
                to.remove(path)?;
                confined_fs::copy_content(
                    &from.inode(path)?.open()?,
                    &to.create_file(path)?,
                    &mut |_| Ok(()),
                )?;
                attributes(path)?;
            }
        }
        Ok(())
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
            if let Some(link) = from.inode(&path)?.special()? {
                to.create_special(&path, &link)?;
            }
        }
        Ok(())
    }
}
