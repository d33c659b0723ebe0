//! The files in a container's directory that its configuration names: hooks, includes, an fstab, sources of mounts.

use std::ffi::OsStr;
use std::io;
use std::path::{Component, Path};

use bounded_read::Limit;
use confined_fs::Dir;

use crate::config_file::{ConfigFile, Line};
use crate::files::{create_like, exists};
use crate::{layout, tree};

/// The keys whose files name further paths.
pub(crate) const WITH_PATHS: [&str; 2] = ["lxc.include", "lxc.mount.fstab"];
/// The keys whose files are only written.
const LOGS: [&str; 2] = ["lxc.log.file", "lxc.console.logfile"];
/// The directories that are copied by other means, or not at all.
const RESERVED: [&str; 3] = ["rootfs", "overlay", "snaps"];

/// Copies the named files from the directory `from` to `to`, unless they are there already, and returns the
/// configuration with the new paths. Without `with_dirs`, the lines that name a directory stay as they are.
pub(crate) fn adopt(
    config: &ConfigFile,
    from: &Path,
    to: &Path,
    with_dirs: bool,
) -> io::Result<ConfigFile> {
    let copier = Copier {
        from,
        to,
        with_dirs,
    };
    Ok(ConfigFile::parse(&copier.text(&config.to_bytes(), 0)?))
}

struct Copier<'a> {
    from: &'a Path,
    to: &'a Path,
    with_dirs: bool,
}

impl Copier<'_> {
    fn text(&self, text: &[u8], depth: usize) -> io::Result<Vec<u8>> {
        let mut adopted = Vec::new();
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let parsed = Line::parse(line);
            let key = parsed.item().map_or("", |(key, _)| key);
            let is_read = !LOGS.contains(&key)
                && key != "lxc.rootfs.path"
                && !parsed.text().starts_with(b"#");
            let mut moves = true;
            for path in layout::paths_below(line, self.from)
                .into_iter()
                .filter(|_| is_read)
            {
                moves &= self.copy(path, WITH_PATHS.contains(&key).then_some(depth + 1))?;
            }
            adopted.extend(match moves {
                true => layout::rebase(line, self.from, self.to),
                false => line.to_vec(),
            });
        }
        Ok(adopted)
    }

    /// False if the path must keep leading to the original. `depth` is given for a file that names further paths.
    fn copy(&self, path: &Path, depth: Option<usize>) -> io::Result<bool> {
        let (source, target) = (self.from.join(path), self.to.join(path));
        if path.components().any(|part| part == Component::ParentDir) {
            return Ok(false);
        }
        let is_reserved = path
            .iter()
            .next()
            .is_none_or(|top| RESERVED.map(OsStr::new).contains(&top));
        if is_reserved || exists(&target) || !source.exists() {
            return Ok(true);
        }
        if source.is_dir() && !self.with_dirs {
            return Ok(false);
        }
        // A container can make links in a directory that is mounted into it.
        let original = Dir::open(self.from)?;
        let Some(inode) = original
            .inode(path)
            .ok()
            .filter(|inode| inode.metadata().is_dir() || inode.metadata().is_file())
        else {
            return Ok(false);
        };
        let home = Dir::open(self.to)?;
        let parent = home.create_dirs(path.parent().unwrap_or(path), 0o755)?;
        let name = path.file_name().unwrap_or_default();
        match depth.filter(|depth| *depth <= crate::include::MAX_DEPTH) {
            _ if inode.metadata().is_dir() => {
                tree::copy_with(
                    &inode.open_dir()?,
                    &parent.create_dir(name, 0o700)?,
                    &mut (),
                )?;
            }
            Some(depth) => {
                let text = self.text(
                    &bounded_read::read_from(inode.open()?, Limit::CONFIG)?,
                    depth,
                )?;
                if !exists(&target) {
                    create_like(&target, &text, &source)?;
                }
            }
            None => {
                let copy = parent.create_file(name)?;
                confined_fs::copy_content(&inode.open()?, &copy, &mut |_| Ok(()))?;
                confined_fs::Attributes::of(&inode)?.apply(
                    &parent.inode(name)?,
                    path,
                    &mut Vec::new(),
                )?;
            }
        }
        Ok(true)
    }
}
