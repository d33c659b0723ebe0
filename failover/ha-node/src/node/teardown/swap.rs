//! Swap files that containers have enabled. They stay in use after their container has stopped.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use crate::node::Operation;
use confined_fs::Dir;
use ha_container::{Role, Usage};

use super::sys;
use crate::node::Node;

impl Node {
    fn disable_swap(&self, store: &Dir, path: &Path) {
        if let Ok(file) = store.inode(path).and_then(|inode| inode.open()) {
            // It fails for a file that only has the same name.
            let _ = self
                .records
                .tidy(|| sys::swap_off(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd()))));
        }
    }
}

impl Operation<'_> {
    /// Disables those in the store. Their containers must have stopped.
    pub(in crate::node) fn disable_container_swap(&self) {
        let swaps = node_ops::holders::swaps().unwrap_or_default();
        let mount = &self.resource.mount;
        let Some(store) = (!swaps.is_empty() && self.node.ensure_mounted().is_ok())
            .then(|| Dir::open(mount).ok())
            .flatten()
        else {
            return;
        };
        let homes = self
            .node
            .defined()
            .unwrap_or_default()
            .into_iter()
            .map(|name| self.resource.lxcpath.join(name));
        for usage in homes.filter_map(|home| Usage::read(&home).ok()) {
            // The kernel's path starts at the container's root, or at the mount that holds the file.
            let tops = usage
                .paths()
                .iter()
                .filter(|used| used.role == Role::Root || used.is_mount());
            for top in tops.map(|used| node_ops::paths::resolve(&used.path)) {
                let files = swaps.iter().filter_map(|swap| {
                    Some(
                        top.strip_prefix(mount)
                            .ok()?
                            .join(swap.strip_prefix("/").ok()?),
                    )
                });
                files.for_each(|file: PathBuf| self.node.disable_swap(&store, &file));
            }
        }
    }
}
