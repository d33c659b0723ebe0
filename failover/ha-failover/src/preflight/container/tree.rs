//! Checks a container's requirements against a directory with copies of a node's files.

use std::path::{Path, PathBuf};

use bounded_read::Limit;
use ha_container::Usage;
use lxc_rs::ConfigFile;

use super::needs::Machine;
use super::paths::located;
use crate::preflight::report::Report;

impl Report {
    /// Checks what a container needs from its host against `tree`, a directory with some of a node's files at their usual
    /// paths. An error is a need that the node does not meet. A warning names one that the copy cannot show. Bridges are
    /// left to the caller.
    ///
    /// `config` has the settings of the files in `includes` in place of `lxc.include`. `trees` are the copies of all nodes
    /// that may run the container, beginning with the one that has its configuration. Paths below the mount points in
    /// `stores` arrive with the store.
    #[must_use]
    pub fn of_tree(
        container: &str,
        config: &ConfigFile,
        includes: &[PathBuf],
        tree: &Path,
        trees: &[PathBuf],
        stores: &[PathBuf],
    ) -> Self {
        // Without a substitute, the fstab would be read from this machine.
        let fstab = Path::new(config.get("lxc.mount.fstab").unwrap_or_default());
        let copies = trees.iter().map(|root| located(root, fstab));
        let entries = (copies.filter(|file| file.is_file()))
            .find_map(|file| bounded_read::read(file, Limit::CONFIG).ok())
            .unwrap_or_default();
        let usage = Usage::with_files(Path::new("/"), config, [(fstab, &entries[..])]);
        let machine = Machine::copied(tree, trees, stores);
        Report {
            findings: machine.unmet(&format!("container {container}"), &usage, includes),
            ..Report::default()
        }
    }
}
