//! Disks of a node, and their faults.

use std::path::{Path, PathBuf};
use std::sync::PoisonError;

use super::handle::Node;
use super::machine::MachineDisk;
use super::programs::AGENT;
use crate::command::Command;
use crate::disk::{DiskFault, Faults};
use crate::error::{ErrorKind, Result};

impl Node {
    pub(crate) fn disk_count(&self) -> usize {
        self.machine().disks.len()
    }

    /// Returns the file with the content of disk `n` (/dev/ubda is 0). Read it
    /// while the node is down.
    ///
    /// # Panics
    ///
    /// If the node has no such disk.
    #[must_use]
    pub fn disk_path(&self, n: usize) -> &Path {
        &self.machine().disks[n].path
    }

    /// Returns a handle to disk `n` (/dev/ubda is 0), for faults.
    ///
    /// # Panics
    ///
    /// If the node has no such disk.
    #[must_use]
    pub fn disk(&self, n: usize) -> NodeDisk {
        let count = self.machine().disks.len();
        assert!(n < count, "node {} has {count} disks", self.name());
        NodeDisk {
            node: self.clone(),
            n,
        }
    }
}

/// A disk of a node; created by [`Node::disk`].
///
/// Faults need [`Disk::faults`](crate::Disk::faults). They take effect while
/// the disk is in use, without a flush and without notifying its users; running
/// requests are not affected. Faults remain when the node is lost, and can be
/// set while it is down.
#[derive(Clone, Debug)]
pub struct NodeDisk {
    node: Node,
    n: usize,
}

impl NodeDisk {
    fn disk(&self) -> &MachineDisk {
        &self.node.machine().disks[self.n]
    }

    /// Returns its path in the node, e.g. /dev/ubda.
    #[must_use]
    pub fn device(&self) -> PathBuf {
        Path::new("/dev").join(&self.disk().name)
    }

    /// Returns its size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.disk().size
    }

    /// Makes the whole disk faulty.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Invalid`] if the disk does not support faults,
    /// [`ErrorKind::Failed`] with errno if the node's kernel refuses, and the
    /// errors of [`Node::run`].
    pub fn inject(&self, fault: DiskFault) -> Result<()> {
        self.change(&format!("all of it {fault}"), |faults, size| {
            faults.add(None, fault, size)
        })
    }

    /// Sets a fault for a part of the disk: a range of bytes that begins and
    /// ends at a sector (512 bytes). Where it overlaps an earlier fault, this
    /// one applies.
    ///
    /// # Errors
    ///
    /// As [`NodeDisk::inject`], and [`ErrorKind::Invalid`] for a range outside
    /// of the disk.
    pub fn inject_at(&self, range: std::ops::Range<u64>, fault: DiskFault) -> Result<()> {
        let what = format!("bytes {} to {}: {fault}", range.start, range.end);
        self.change(&what, |faults, size| faults.add(Some(range), fault, size))
    }

    /// Ends all faults of the disk. Lost data stays lost.
    ///
    /// # Errors
    ///
    /// As [`NodeDisk::inject`].
    pub fn heal(&self) -> Result<()> {
        self.change("healed", |faults, _| {
            faults.clear();
            Ok(())
        })
    }

    fn change(
        &self,
        what: &str,
        change: impl FnOnce(&mut Faults, u64) -> Result<()>,
    ) -> Result<()> {
        let disk = self.disk();
        let step = format!("disk {}, {what}", disk.name);
        let Some(faults) = &disk.faults else {
            return Err(self
                .node
                .error(ErrorKind::Invalid, step)
                .detail("it was not described with Disk::faults"));
        };
        let machine = self.node.machine();
        let _turn = machine.turn();
        let mut faults = faults.lock().unwrap_or_else(PoisonError::into_inner);
        let mut changed = faults.clone();
        change(&mut changed, disk.size).map_err(|error| error.node(self.node.name()))?;
        if !machine.is_off() {
            let command = Command::new(AGENT).arg("table").arg(&disk.name);
            let table = changed.table(disk.size);
            self.node.agent(&step, command.stdin(table))?;
        }
        *faults = changed;
        self.node.note(step);
        Ok(())
    }
}
