//! Files of a node, and its free space.

use std::path::{Path, PathBuf};

use super::handle::Node;
use super::programs::AGENT;
use crate::command::Command;
use crate::error::Result;

impl Node {
    /// Writes a file in the node, and creates the directories above it. `mode`
    /// has the permission bits.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Failed`](crate::ErrorKind::Failed) with errno if the node
    /// refuses, and the errors of [`Node::run`].
    pub fn write_file(
        &self,
        path: impl AsRef<Path>,
        content: impl Into<Vec<u8>>,
        mode: u32,
    ) -> Result<()> {
        let path = path.as_ref();
        let command = Command::new(AGENT)
            .arg("put")
            .arg(path)
            .arg(format!("{mode:o}"));
        let step = format!("write {}", path.display());
        self.agent(&step, command.stdin(content)).map(drop)
    }

    /// Reads a file in the node.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Failed`](crate::ErrorKind::Failed) with errno if the node
    /// refuses, and the errors of [`Node::run`].
    pub fn read_file(&self, path: impl AsRef<Path>) -> Result<Vec<u8>> {
        let path = path.as_ref();
        let command = Command::new(AGENT).arg("get").arg(path);
        self.agent(&format!("read {}", path.display()), command)
    }

    /// Fills the file system of `dir` with a file in `dir`, except for `leave`
    /// bytes. Never use this for a directory in the node's memory, i.e. the
    /// root and everything below it that is not on a disk.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Failed`](crate::ErrorKind::Failed) with errno if the node
    /// refuses, and the errors of [`Node::run`].
    pub fn fill(&self, dir: impl AsRef<Path>, leave: u64) -> Result<()> {
        let dir = dir.as_ref();
        let command = Command::new(AGENT).arg("fill").arg(dir);
        let step = format!("fill {}", dir.display());
        self.agent(&step, command.arg(leave.to_string())).map(drop)
    }

    /// Frees the space that [`Node::fill`] used.
    ///
    /// # Errors
    ///
    /// As [`Node::fill`].
    pub fn unfill(&self, dir: impl AsRef<Path>) -> Result<()> {
        let dir = dir.as_ref();
        let step = format!("empty {}", dir.display());
        let command = Command::new(AGENT).arg("unfill").arg(dir);
        self.agent(&step, command).map(drop)
    }

    /// Returns the directory on the host with the content of the `n`th
    /// directory given to [`NodeBuilder::keep`](crate::NodeBuilder::keep).
    #[must_use]
    pub fn keep_path(&self, n: usize) -> PathBuf {
        self.machine().dir.join("keep").join(n.to_string())
    }
}
