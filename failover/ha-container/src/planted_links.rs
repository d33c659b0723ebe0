//! Finds symbolic links by which a container has redirected the source of a mount. liblxc follows them, and would give
//! the container any directory of the host.
//!
//! A container can have made each link in a directory to which one can write, and in the data directories of the store, to
//! which one may have written before. Such a link must not lead out of that directory.

use std::path::{Path, PathBuf};

use confined_fs::{Inode, Special};
use node_ops::paths::resolve_with;
use node_ops::{mounts, shown};

use crate::usage::Usage;
use crate::users::Neighbours;

/// Of linux/limits.h. The kernel follows a link at a longer path, but does not tell its target.
const PATH_MAX: usize = 4096;

/// Describes the first such link on the way to one of a container's mounts.
///
/// `staged` are the places that a restore will replace, each with the path of its new content.
#[must_use]
pub fn find(usage: &Usage, staged: &[(&Path, &Path)]) -> Option<String> {
    let mounts = usage.paths().iter().filter(|used| used.is_mount());
    find_among(usage, mounts.map(|used| used.path.as_path()), staged)
}

/// Like [`find`], for these sources instead of those that the configuration has now.
pub fn find_among<'a>(
    usage: &Usage,
    sources: impl IntoIterator<Item = &'a Path>,
    staged: &[(&Path, &Path)],
) -> Option<String> {
    let read_link = |step: &Path| {
        let replaced = staged.iter().filter_map(|(place, new)| {
            let rest = step.strip_prefix(place).ok()?;
            Some((rest.as_os_str().len(), new.iter().chain(rest).collect()))
        });
        let path: PathBuf = replaced.min().map_or_else(|| step.to_owned(), |it| it.1);
        match Inode::without_links(&path).and_then(|it| it.special()) {
            Ok(Some(Special::Link(target))) => Some(target),
            _ => None,
        }
    };
    let mut bounds = None;
    sources.into_iter().find_map(|source| {
        let mut steps = Vec::new();
        let target = resolve_with(source, &mut |step| {
            let link = read_link(step);
            steps.push((step.to_owned(), link.is_some()));
            link
        });
        let mut links = steps.iter().enumerate().filter(|(_, step)| step.1);
        links.find_map(|(at, (link, _))| {
            let bound = bounds.get_or_insert_with(|| Bounds::of(usage)).around(link)?;
            let is_within = |(step, _): &(PathBuf, bool)| {
                step.as_os_str().len() < PATH_MAX && (step.starts_with(&bound) || bound.starts_with(step))
            };
            (!target.starts_with(&bound) || !steps.iter().skip(at).all(is_within)).then(|| format!(
                "the source of a mount leads out of {} through the symbolic link {}, which a container can have made; delete \
                 that link, or name its target in the configuration if you have made it",
                shown(&bound),
                shown(link)
            ))
        })
    })
}

/// The directories whose links are not trusted. All paths are resolved.
struct Bounds {
    home: PathBuf,
    store: Option<PathBuf>,
    writable: Vec<PathBuf>,
}

impl Bounds {
    fn of(usage: &Usage) -> Self {
        let (home, table) = (usage.home(), mounts::table().unwrap_or_default());
        let mount_points = table.into_iter().map(|mount| mount.mount_point);
        let above = mount_points.filter(|dir| dir.parent().is_some() && home.starts_with(dir));
        let neighbours = Neighbours::around(home);
        Self {
            home: home.to_owned(),
            store: above.max(),
            writable: usage.writable().chain(neighbours.writable()).collect(),
        }
    }

    /// The innermost one that contains `link`.
    fn around(&self, link: &Path) -> Option<PathBuf> {
        let dir = link.parent()?;
        let is_the_operators =
            |it: &Path| self.home.starts_with(it) || it.parent() == self.home.parent();
        let data = dir
            .ancestors()
            .take_while(|it| !is_the_operators(it))
            .last();
        let data = data.filter(|it| {
            self.store
                .as_ref()
                .is_some_and(|store| it.starts_with(store))
        });
        let writable = self.writable.iter().map(PathBuf::as_path);
        let all = writable.filter(|it| dir.starts_with(it)).chain(data);
        all.max().map(Path::to_owned)
    }
}
