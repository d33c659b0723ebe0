//! The files that the configuration names: passwords, certificates, and the settings of notifications and backups.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::base::hash::fnv1a;

pub(crate) const NOTIFY: &str = "/etc/ha-failover/notify.toml";
/// Has the settings of each store's backups, and the login for their target.
pub(crate) const BACKUP_DIR: &str = "/etc/ha-failover/backup";
pub(crate) const BACKUP_JOBS: [&str; 4] = ["snapshot", "send", "prune", "restore-test"];
pub(crate) const BACKUP_KEY: &str = "/etc/ha-failover/backup/id_ed25519";
pub(crate) const BACKUP_HOST_KEYS: &str = "/etc/ha-failover/backup/known_hosts";
/// The credentials for an etcd that `enable automatic` has set up.
pub(crate) const ETCD_CA: &str = "/etc/ha-failover/etcd/ca.pem";
pub(crate) const ETCD_CA_KEY: &str = "/etc/ha-failover/etcd/ca-key.pem";
pub(crate) const ETCD_CLIENT: &str = "/etc/ha-failover/etcd/client.pem";
pub(crate) const ETCD_CLIENT_KEY: &str = "/etc/ha-failover/etcd/client-key.pem";

/// A file's content and permissions. It may hold secrets, so it has no `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NamedFile {
    pub(crate) content: Vec<u8>,
    pub(crate) mode: u32,
    pub(crate) group: Option<String>,
    /// Its path is a symbolic link, by which a node keeps its own version.
    pub(crate) is_link: bool,
}

impl NamedFile {
    /// A file that only root can read.
    pub(crate) fn private(content: impl Into<Vec<u8>>) -> Self {
        NamedFile {
            content: content.into(),
            mode: 0o600,
            group: None,
            is_link: false,
        }
    }

    /// A file that `failover-statusd` can read too.
    pub(crate) fn for_statusd(content: impl Into<Vec<u8>>) -> Self {
        NamedFile {
            mode: 0o640,
            group: Some("ha-failover".into()),
            ..Self::private(content)
        }
    }

    pub(crate) fn text(&self) -> String {
        super::backup_settings::decode(&self.content)
    }
}

/// Whether a file holds only comments, as a package installs it. It is then not the node's own version.
pub(crate) fn is_template(path: &std::path::Path, content: &[u8]) -> bool {
    let mut lines = content.split(|&byte| byte == b'\n');
    path.extension().is_some_and(|it| it == "toml")
        && lines.all(|line| matches!(line.trim_ascii_start().first(), None | Some(b'#')))
}

/// Files by path; `None` for one that does not exist.
pub(crate) type Contents = BTreeMap<PathBuf, Option<NamedFile>>;

/// A content that all nodes have had.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    pub(crate) digest: Option<u64>,
    /// Counts the changes of the file.
    pub(crate) serial: u64,
}

pub(crate) fn digest(file: Option<&NamedFile>) -> Option<u64> {
    file.map(|file| fnv1a(&file.content))
}

/// The files of one node.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct NamedFiles {
    pub(crate) contents: Contents,
    pub(crate) common: BTreeMap<PathBuf, Version>,
}

impl NamedFiles {
    pub(crate) fn get(&self, path: impl AsRef<std::path::Path>) -> Option<&NamedFile> {
        self.contents.get(path.as_ref())?.as_ref()
    }
}

pub(crate) fn backup_settings(resource: &str) -> PathBuf {
    format!("{BACKUP_DIR}/{resource}.conf").into()
}
