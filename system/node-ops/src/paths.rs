//! Resolves symbolic links in paths that need not exist yet.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// `MAXSYMLINKS`, linux/namei.h.
const MAX_LINKS: u32 = 40;

/// Returns an absolute path with its symbolic links resolved, including dangling ones. Components that do not exist, cannot be
/// read or form a loop are kept as written.
#[must_use]
pub fn resolve(path: &Path) -> PathBuf {
    resolve_where(path, &|_| true)
}

/// Like [`resolve`], but looks up nothing at or below `mount`, a resolved path. The result does not depend on what is mounted
/// there, and the call does not block if that file system hangs.
#[must_use]
pub fn resolve_outside(path: &Path, mount: &Path) -> PathBuf {
    resolve_where(path, &|link| !link.starts_with(mount))
}

/// Like [`resolve`], but follows only the links that `follow` accepts. It gets each with its directory resolved.
#[must_use]
pub fn resolve_where(path: &Path, follow: &dyn Fn(&Path) -> bool) -> PathBuf {
    resolve_with(path, &mut |step| {
        follow(step).then(|| fs::read_link(step).ok()).flatten()
    })
}

/// Like [`resolve`], but asks `read_link` for the target of each component, which it gets with its directory resolved.
#[must_use]
pub fn resolve_with(path: &Path, read_link: &mut dyn FnMut(&Path) -> Option<PathBuf>) -> PathBuf {
    walk(PathBuf::new(), path, read_link, &mut 0)
}

fn walk(
    mut done: PathBuf,
    rest: &Path,
    read_link: &mut dyn FnMut(&Path) -> Option<PathBuf>,
    links: &mut u32,
) -> PathBuf {
    for part in rest.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => _ = done.pop(),
            Component::RootDir | Component::Prefix(_) => done.push(part),
            Component::Normal(name) => {
                done.push(name);
                if *links < MAX_LINKS
                    && let Some(target) = read_link(&done)
                {
                    *links += 1;
                    done.pop();
                    done = walk(done, &target, read_link, links);
                }
            }
        }
    }
    done
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    #[cfg_attr(miri, ignore = "uses the file system")]
    fn links_are_resolved_whether_their_targets_exist_or_not() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().canonicalize().unwrap().join(path);
        fs::create_dir_all(at("data/store")).unwrap();
        for (link, target) in [
            ("srv", at("data")),
            ("data/lxc", "../srv/store/inner/".into()),
            ("data/store/inner", "missing".into()),
            ("loop", "loop".into()),
        ] {
            std::os::unix::fs::symlink(target, at(link)).unwrap();
        }
        assert_eq!(resolve(&at("srv//./store/")), at("data/store"));
        assert_eq!(resolve(&at("srv/lxc/a")), at("data/store/missing/a"));
        assert_eq!(resolve(&at("loop/a")), at("loop/a"));
        let outside = resolve_outside(&at("srv/lxc/a"), &at("data/store"));
        assert_eq!(outside, at("data/store/inner/a"));
    }
}
