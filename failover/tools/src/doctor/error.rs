//! Errors that prevent a check.

use std::io;
use std::path::{Path, PathBuf};

pub(super) type Result<T, E = Error> = std::result::Result<T, E>;

/// The input cannot be read, or the corrected files cannot be written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file or directory is not accessible.
    #[error("cannot access {}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The root of a tree is not a directory.
    #[error("{}: not a directory", .0.display())]
    NotDirectory(PathBuf),
    /// The directory for corrected files is not empty.
    #[error("{}: not empty; use a new directory for the corrected files", .0.display())]
    NotEmpty(PathBuf),
    /// Two trees have this node name.
    #[error("node {0} has more than one tree")]
    DuplicateTree(String),
    /// A line of the command list is malformed.
    #[error("{}:{line}: expected NODE: COMMAND", path.display())]
    CommandSyntax {
        /// The command list.
        path: PathBuf,
        /// The line number, from 1.
        line: usize,
    },
    /// The command list names a node that has no tree.
    #[error("{}:{line}: no tree for node {node}", path.display())]
    UnknownNode {
        /// The command list.
        path: PathBuf,
        /// The line number, from 1.
        line: usize,
        /// The node.
        node: String,
    },
    /// The files of a running node cannot be copied.
    #[error("cannot copy the files of {node}")]
    NodeFiles {
        /// The node.
        node: String,
        /// The cause.
        source: ha_failover::Error,
    },
    /// The placement or the node's state cannot be read.
    #[error(transparent)]
    Cluster(#[from] ha_failover::Error),
    /// drbd.conf cannot be rewritten.
    #[error(transparent)]
    DrbdConf(#[from] drbd_conf::Error),
    /// An operation on this host failed.
    #[error(transparent)]
    Host(#[from] node_ops::Error),
}

impl Error {
    pub(super) fn io(path: &Path, source: io::Error) -> Self {
        Self::Io {
            path: path.to_owned(),
            source,
        }
    }
}
