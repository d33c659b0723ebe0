//! The stream from the source to the destination: subvolumes, and at the end an index that says what they are.

use std::io::{self, BufRead, Write};

use bounded_read::Limit;
use btrfs_ops::Uuid;
use ha_container::Bytes;
use ha_container::subvolumes::Quota;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, error};
use crate::manifest::{FileFlags, Nested};

const INDEX_LIMIT: Limit = Limit::new("the index of a move", 512 << 20);

/// One line of JSON.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    /// Its send stream follows in pieces. It gets this name in the destination's pool.
    Subvolume(String),
    /// These end the stream.
    Advance,
    Container(Box<Home>),
    History(History),
}

/// A directory or subvolume with the subvolumes below it.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Tree {
    /// Names in the pool. The first holds the top, and [`Nested::part`] counts the others.
    pub(super) parts: Vec<String>,
    pub(super) nested: Vec<Nested>,
    pub(super) flags: Vec<FileFlags>,
    /// The number of further files with inode flags.
    pub(super) unrecorded: usize,
}

/// The container's directory.
#[derive(Serialize, Deserialize)]
pub(super) struct Home {
    pub(super) tree: Tree,
    /// Its path in the first part.
    pub(super) within: Bytes,
    /// The files that name the directory, each with its content for the new one.
    pub(super) rewritten: Vec<(Bytes, Bytes)>,
    /// The file systems whose backups it continues, the source first.
    pub(super) stores: Vec<Uuid>,
}

impl Home {
    pub(super) fn quotas(&self) -> impl Iterator<Item = &Quota> {
        let all = self.tree.nested.iter().map(|nested| &nested.quota);
        all.filter(|quota| !quota.is_none())
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct History {
    pub(super) snapshots: Vec<NamedSnapshot>,
    pub(super) backups: Vec<BackupSnapshot>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct NamedSnapshot {
    pub(super) name: String,
    pub(super) record: Option<Bytes>,
    pub(super) tree: Tree,
}

#[derive(Serialize, Deserialize)]
pub(super) struct BackupSnapshot {
    pub(super) name: String,
    pub(super) config: Bytes,
    /// The name of each subvolume in the repository and in the pool. The root file system is the last.
    pub(super) components: Vec<(String, String)>,
}

pub(super) fn broken(cause: io::Error) -> Error {
    error!(Io, "the transfer was interrupted").caused_by(cause)
}

impl Message {
    pub(super) fn write(&self, output: &mut dyn Write) -> Result<()> {
        let mut line = serde_json::to_vec(self).map_err(|e| broken(e.into()))?;
        line.push(b'\n');
        let written = output.write_all(&line);
        written.and_then(|()| output.flush()).map_err(broken)
    }

    pub(super) fn read(input: &mut impl BufRead) -> Result<Self> {
        let line = bounded_read::read_line(input, INDEX_LIMIT).map_err(broken)?;
        let line = line.ok_or_else(|| broken(io::ErrorKind::UnexpectedEof.into()))?;
        serde_json::from_slice(&line).map_err(|e| broken(e.into()))
    }
}
