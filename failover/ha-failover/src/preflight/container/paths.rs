//! Resolves a node's paths in a directory with copies of its files.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// `MAXSYMLINKS`, linux/namei.h.
const MAX_LINKS: u32 = 40;

/// Where the copy at `root` has a path of its node.
pub(super) fn located(root: &Path, path: &Path) -> PathBuf {
    let real = resolve_in(root, path);
    root.join(real.strip_prefix("/").unwrap_or(&real))
}

/// Resolves a path as the node would whose files are at `root`, so that no symbolic link leads to this machine's files.
pub(super) fn resolve_in(root: &Path, path: &Path) -> PathBuf {
    Path::new("/").join(walk(root, PathBuf::new(), path, &mut 0))
}

/// `done` and the result are relative to `root`.
fn walk(root: &Path, mut done: PathBuf, rest: &Path, links: &mut u32) -> PathBuf {
    for part in rest.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => _ = done.pop(),
            Component::RootDir | Component::Prefix(_) => done.clear(),
            Component::Normal(name) => match fs::read_link(root.join(&done).join(name)) {
                Ok(target) if *links < MAX_LINKS => {
                    *links += 1;
                    done = walk(root, done, &target, links);
                }
                _ => done.push(name),
            },
        }
    }
    done
}
