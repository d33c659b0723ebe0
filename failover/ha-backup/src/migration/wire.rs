//! The stream from the source to the destination: subvolumes, and at the end an index that says what they are.

use std::io::{self, BufRead, Read, Write};

use bounded_read::Limit;
use btrfs_ops::Uuid;
use ha_container::Bytes;
use ha_container::subvolumes::Quota;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, error};
use crate::manifest::{FileFlags, Nested};

const INDEX_LIMIT: Limit = Limit::new("the index of a move", 512 << 20);
const PIECE: usize = 256 << 10;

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

fn broken(cause: io::Error) -> Error {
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

/// Writes `stream` in pieces that each begin with their length. An empty piece ends it.
pub(super) fn write_pieces(mut stream: impl Read, output: &mut dyn Write) -> Result<()> {
    let mut piece = vec![0; PIECE];
    loop {
        let length = stream.read(&mut piece).map_err(broken)?;
        let written = output.write_all(&(length as u64).to_le_bytes());
        written
            .and_then(|()| output.write_all(&piece[..length]))
            .map_err(broken)?;
        if length == 0 {
            return Ok(());
        }
    }
}

/// Reads what [`write_pieces`] has written, and no further.
pub(super) struct Pieces<R> {
    input: R,
    /// What is left of the current piece; `None` after the last.
    left: Option<u64>,
}

impl<R> Pieces<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            input,
            left: Some(0),
        }
    }
}

impl<R: Read> Read for Pieces<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == Some(0) {
            let mut length = [0; 8];
            self.input.read_exact(&mut length)?;
            self.left = Some(u64::from_le_bytes(length)).filter(|length| *length > 0);
        }
        let Some(left) = self.left.as_mut().filter(|_| !buffer.is_empty()) else {
            return Ok(0);
        };
        match (&mut self.input).take(*left).read(buffer)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            read => {
                *left -= read as u64;
                Ok(read)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn chunked_stream_is_read_exactly_to_its_last_chunk_and_truncation_is_an_error() {
        let mut wire = Vec::new();
        write_pieces((&b"abc"[..]).chain(&b"de"[..]), &mut wire).unwrap();
        let length = wire.len();
        wire.extend(b"next");
        let mut input = &wire[..];
        assert_eq!(
            io::read_to_string(Pieces::new(&mut input)).unwrap(),
            "abcde"
        );
        assert_eq!(input, b"next");
        for end in 0..length {
            assert!(
                io::read_to_string(Pieces::new(&wire[..end])).is_err(),
                "{end}"
            );
        }
    }
}
