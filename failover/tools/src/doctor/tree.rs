//! The files of one node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use drbd_conf::Config;
use ha_node::node::managers::{Conflict, Store, conflicts};

use super::error::{Error, Result};
use super::files::{TextFile, sorted_entries};
use super::lxc::{self, Link, LxcFile};
use super::network::Network;

/// One node's files, read.
pub(super) struct Tree {
    pub(super) name: String,
    pub(super) root: PathBuf,
    /// `etc/drbd.conf`, or its error.
    pub(super) drbd: Option<Result<Config, drbd_conf::Error>>,
    /// The interfaces in `etc/network/interfaces`.
    pub(super) network: Option<Network>,
    pub(super) fstab: Option<TextFile>,
    /// Other programs that would act on a store.
    pub(super) managers: Vec<Conflict>,
    pub(super) modprobe: Vec<TextFile>,
    /// `etc/lxc/default.conf` and every container's `config`.
    pub(super) lxc: Vec<LxcFile>,
    /// Containers' directories that are links.
    pub(super) links: Vec<Link>,
}

impl Tree {
    /// Also searches `lxcpaths` for containers.
    pub(super) fn read(name: &str, root: &Path, lxcpaths: &BTreeSet<PathBuf>) -> Result<Tree> {
        if !root.is_dir() {
            return Err(Error::NotDirectory(root.to_owned()));
        }
        let drbd = root.join("etc/drbd.conf");
        let (lxc, links) = lxc::read(root, lxcpaths)?;
        let mut modprobe = Vec::new();
        for path in sorted_entries(&root.join("etc/modprobe.d"))? {
            modprobe.extend(TextFile::read(path)?);
        }
        Ok(Tree {
            name: name.to_owned(),
            root: root.to_owned(),
            drbd: drbd.is_file().then(|| Config::load(&drbd)),
            network: Network::read(root)?,
            fstab: TextFile::read(root.join("etc/fstab"))?,
            managers: conflicts(root, &Store::default()).map_err(|e| Error::io(root, e))?,
            modprobe,
            lxc,
            links,
        })
    }
}
