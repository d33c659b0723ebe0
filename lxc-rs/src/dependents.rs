//! liblxc's record of the clones that need another container's files, such as overlays.
//!
//! A clone lists its bases in `lxc_rdepends`, and a base its clones in `lxc_snapshots`. An entry is two lines, the
//! lxcpath and the name.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use confined_fs::Dir;
use nix::fcntl::{Flock, FlockArg};

use crate::files::exists;
use crate::layout;
use crate::path::canonical_prefix;
use crate::rootfs::Rootfs;

const BASES: &str = "lxc_rdepends";
const CLONES: &str = "lxc_snapshots";

fn text(file: &Path) -> io::Result<Vec<u8>> {
    match bounded_read::read(file, Limit::STATE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read,
    }
}

/// The directories of the entries.
fn parse(text: &[u8]) -> Vec<PathBuf> {
    let lines = Vec::from_iter(text.split(|byte| *byte == b'\n').map(OsStr::from_bytes));
    let entries = lines
        .as_chunks()
        .0
        .iter()
        .filter(|[_, name]| !name.is_empty());
    entries.map(PathBuf::from_iter).collect()
}

/// The first releases of liblxc record only the number of clones.
fn count(text: &[u8]) -> Option<usize> {
    str::from_utf8(text).ok()?.trim().parse().ok()
}

fn write(dir: &Path, name: &str, entries: &[PathBuf]) -> io::Result<()> {
    let dir = Dir::open(dir)?;
    if entries.is_empty() {
        return Ok(dir.remove(name).map(drop)?);
    }
    let lines = entries.iter().flat_map(|entry| {
        let lxcpath = entry.parent().unwrap_or(entry).as_os_str();
        [lxcpath, entry.file_name().unwrap_or_default()]
    });
    let text = Vec::from_iter(lines.flat_map(|line| [line.as_bytes(), b"\n"]));
    Ok(dir.replace(name, &text.concat(), 0o644, None)?)
}

/// The directories of the containers whose files the one in `dir` needs.
pub(crate) fn bases(dir: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(parse(&text(&dir.join(BASES))?))
}

pub(crate) fn set_bases(dir: &Path, bases: &[PathBuf]) -> io::Result<()> {
    write(dir, BASES, bases)
}

/// Names the recorded clones of the container or snapshot in `dir`. Its own snapshots do not count.
pub(crate) fn clones(dir: &Path) -> io::Result<Option<String>> {
    let text = text(&dir.join(CLONES))?;
    if let Some(count) = count(&text) {
        return Ok((count > 0).then(|| format!("{count}, by its file {CLONES}")));
    }
    let mut clones = parse(&text);
    // An interrupted call can leave the entry of a clone that is gone.
    clones.retain(|clone| exists(&clone.join(BASES)) && !clone.starts_with(dir));
    Ok(names(&clones))
}

/// Those of the containers or snapshots `candidates` whose root file system, or a layer of it, is in `files`. What was
/// configured by hand has no record.
pub(crate) fn users(files: &Path, mut candidates: Vec<PathBuf>) -> Vec<PathBuf> {
    let files = canonical_prefix(files);
    let is_in_files =
        |layer: &&Path| layer.is_absolute() && canonical_prefix(layer).starts_with(&files);
    candidates.retain(|candidate| {
        let config = layout::config(candidate).ok();
        let rootfs = config.and_then(|it| it.get("lxc.rootfs.path").map(Rootfs::parse));
        let layers = rootfs.as_ref().map(Rootfs::layers).unwrap_or_default();
        layers.iter().any(is_in_files) && layers.last().is_some_and(|own| exists(own))
    });
    candidates
}

/// The names of containers or snapshots for a message, if there are any.
pub(crate) fn names(dirs: &[PathBuf]) -> Option<String> {
    let names = Vec::from_iter(dirs.iter().flat_map(|dir| dir.file_name()));
    (!names.is_empty()).then(|| names.join(", ".as_ref()).display().to_string())
}

/// Changes the list of clones of each base of the container in `dir`.
pub(crate) fn update(dir: &Path, change: impl Fn(&mut Vec<PathBuf>)) -> io::Result<()> {
    for base in bases(dir)?.iter().filter(|base| base.is_dir()) {
        let lock = Flock::lock(File::open(base)?, FlockArg::LockExclusive);
        let _lock = lock.map_err(|(_, errno)| errno)?;
        let text = text(&base.join(CLONES))?;
        if count(&text).is_none_or(|count| count == 0) {
            let mut clones = parse(&text);
            change(&mut clones);
            write(base, CLONES, &clones)?;
        }
    }
    Ok(())
}
