//! Refuses a clone or a rename if the container's paths are in places that neither of them rewrites.

use std::path::{Path, PathBuf};

use bounded_read::Limit;

use crate::config_file::ConfigFile;
use crate::error::{ErrorKind, Result};
use crate::include::Expanded;
use crate::job::Job;
use crate::path::canonical_prefix;
use crate::paths_in_text::named_below;
use crate::rootfs::Rootfs;

/// How many links in a row are examined.
const MAX_LINKS: usize = 8;

/// A line of a configuration, of one of its includes or of its fstab.
struct SourceLine {
    /// `None` for the configuration itself.
    file: Option<PathBuf>,
    number: usize,
    text: Vec<u8>,
}

/// The lines that apply to a container, except those for its root file system, which a line at the end can override.
fn lines(items: &[Expanded]) -> Vec<SourceLine> {
    let others = items.iter().filter(|item| item.key != "lxc.rootfs.path");
    let mut lines = Vec::from_iter(others.map(|item| SourceLine {
        file: item.file.clone(),
        number: item.line,
        text: item.to_line(),
    }));
    let fstab = items.iter().rfind(|item| item.key == "lxc.mount.fstab");
    let fstab = fstab.map(|item| Path::new(&item.value));
    if let Some(file) = fstab.filter(|file| file.is_file()) {
        // The start reports an fstab that cannot be read.
        let text = bounded_read::read(file, Limit::CONFIG).unwrap_or_default();
        let entries = (1..).zip(text.split(|byte| *byte == b'\n'));
        let entries = entries.filter(|(_, text)| !text.trim_ascii_start().starts_with(b"#"));
        lines.extend(entries.map(|(number, text)| SourceLine {
            file: Some(file.to_owned()),
            number,
            text: text.to_vec(),
        }));
    }
    lines
}

/// Refuses if an include or fstab outside of the container's directories `homes` names a path below one of `replaced`.
/// Other containers may share that file, so it is never rewritten.
pub(crate) fn refuse_in_shared_files(
    job: &Job,
    config: &ConfigFile,
    homes: &[PathBuf],
    replaced: &[PathBuf],
) -> Result<()> {
    let homes = Vec::from_iter(homes.iter().map(|home| canonical_prefix(home)));
    let is_own = |file: &Path| (homes.iter()).any(|it| canonical_prefix(file).starts_with(it));
    for line in lines(&config.expanded(Path::new("/"))) {
        let mut paths = replaced.iter().flat_map(|dir| named_below(&line.text, dir));
        if let Some(file) = &line.file
            && let Some(path) = paths.next()
            && !is_own(file)
        {
            let detail = format!(
                "{} is outside of its directory, but names its path {} in line {}: move that line into its configuration",
                file.display(),
                path.display(),
                line.number
            );
            return Err(job.error(ErrorKind::Unsupported, detail));
        }
    }
    Ok(())
}

/// Refuses if the container reaches one of its files through a link that has the name of its directory `dir`.
pub(crate) fn refuse_in_links(job: &Job, config: &ConfigFile, dir: &Path) -> Result<()> {
    let (items, root) = (config.expanded(Path::new("/")), Path::new("/"));
    let mut paths = config.included_files(root);
    paths.extend((lines(&items).iter()).flat_map(|line| named_below(&line.text, dir)));
    if let Some(rootfs) = Rootfs::of_items(&items) {
        paths.extend(rootfs.layers().into_iter().map(Path::to_owned));
    }
    let mut links = (paths.iter()).filter_map(|path| link_by_name(path, dir, MAX_LINKS));
    links.next().map_or(Ok(()), |link| {
        let detail = format!(
            "the link {} leads through {}, and would break: configure its target, or make it a relative link within that directory",
            link.display(),
            dir.display()
        );
        Err(job.error(ErrorKind::Unsupported, detail))
    })
}

/// The link on the way to `path` whose target has the name of `dir`, and so depends on that name.
fn link_by_name(path: &Path, dir: &Path, links_left: usize) -> Option<PathBuf> {
    let links_left = links_left.checked_sub(1)?;
    let real_parent = |path: &Path| path.parent().map(canonical_prefix);
    // A rename replaces any spelling of the directory itself.
    let is_dir = |path: &Path| {
        path.file_name() == dir.file_name() && canonical_prefix(path) == canonical_prefix(dir)
    };
    let mut below = path.ancestors().take_while(|path| !is_dir(path));
    below.find_map(|link| {
        let (target, place) = (link.read_link().ok()?, real_parent(link)?);
        let has_name = |part: &Path| {
            part.file_name() == dir.file_name()
                && real_parent(&place.join(part)) == real_parent(dir)
        };
        match target.ancestors().any(has_name) {
            true => Some(link.to_owned()),
            false => link_by_name(&place.join(&target), dir, links_left),
        }
    })
}
