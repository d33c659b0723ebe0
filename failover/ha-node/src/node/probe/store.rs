//! Whether this node's storage works.
//!
//! The probe reads the backing disk instead of writing to the store. A write also waits for the
//! peer's disk, for fencing and for a frozen file system, none of which is a fault of this node.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use nix::sys::statvfs::{FsFlags, statvfs};
use node_ops::mounts::DeviceNumber;

use crate::node::Node;
use crate::node::drbd::at_the_end;
use crate::threads;
use ha_core::error::{Error, ErrorKind, Result};

/// The name of the thread that reads a disk. While the disk hangs, it keeps its process from ending.
pub const DISK_THREAD: &str = "ha-disk-probe";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why this node's storage cannot carry the service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreFault {
    /// The store is mounted read-only, as Btrfs leaves it after an error.
    ReadOnly {
        /// The mount point.
        mount: PathBuf,
    },
    /// A backing disk has pending requests and completes none.
    DiskHung {
        /// The disk, as drbd.conf names it.
        disk: PathBuf,
    },
    /// A backing disk cannot be read.
    DiskFailed {
        /// The disk, as drbd.conf names it.
        disk: PathBuf,
        /// The system's error.
        error: String,
    },
}

impl fmt::Display for StoreFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ReadOnly { mount } => write!(f, "store {} is read-only", mount.display()),
            Self::DiskHung { disk } => write!(f, "disk {} does not respond", disk.display()),
            Self::DiskFailed { disk, error } => {
                write!(f, "disk {} has failed: {error}", disk.display())
            }
        }
    }
}

impl Node {
    /// Checks the local backing disks and, if the store is mounted, that it is writable. Writes
    /// nothing, takes no lock and does not ask DRBD, so it works on a standby and with suspended I/O.
    ///
    /// A disk is hung if it makes no progress for `deadline`, which applies to each volume. One
    /// thread then stays blocked until the disk responds.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`] if the probe cannot run; [`ErrorKind::Permission`] without root.
    pub fn probe_store(&self, deadline: Duration) -> Result<Option<StoreFault>> {
        for volume in self.conf.facts.volumes.values() {
            let disk = volume.disk.clone();
            match responds(&disk, deadline) {
                Ok(true) => {}
                Ok(false) => return Ok(Some(StoreFault::DiskHung { disk })),
                Err(e) if is_disk_error(&e) => {
                    let error = e.to_string();
                    return Ok(Some(StoreFault::DiskFailed { disk, error }));
                }
                Err(e) => {
                    let what = format!("cannot probe disk {}", disk.display());
                    return Err(Error::io(ErrorKind::Observe, what, e));
                }
            }
        }
        self.probe_mount()
    }

    /// The part of [`Node::probe_store`] that does not touch the local disk.
    pub fn probe_mount(&self) -> Result<Option<StoreFault>> {
        // Btrfs answers this from memory, and it costs less than the mount table.
        let mount = self.resource.mount.clone();
        let read_only = statvfs(&mount).is_ok_and(|fs| fs.flags().contains(FsFlags::ST_RDONLY));
        Ok((read_only && self.store_mounted()?).then_some(StoreFault::ReadOnly { mount }))
    }
}

impl Node {
    /// The peer that has pending writes and makes no progress for `period`, so that every process which writes to the store waits.
    /// Returns at once if no write is pending.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`] if DRBD's state cannot be read.
    pub fn stalling_peer(&self, period: Duration) -> Result<Option<String>> {
        let pending = || -> Result<Vec<_>> {
            let state = self.state_of_drbd()?;
            let resource = state.resource(&self.resource.name);
            let connections: Vec<_> = resource.iter().flat_map(|r| &r.connections).collect();
            let devices = at_the_end(&self.conf.others, &connections)
                .into_iter()
                .flat_map(|(peer, connection)| {
                    let devices = connection.into_iter().flat_map(|c| &c.peer_devices);
                    devices.map(|device| {
                        (
                            peer.name.clone(),
                            device.statistics.pending,
                            device.statistics.sent,
                        )
                    })
                });
            Ok(devices.filter(|(_, pending, _)| *pending > 0).collect())
        };
        let before = pending()?;
        if before.is_empty() {
            return Ok(None);
        }
        thread::sleep(period);
        let mut stalled = pending()?.into_iter();
        Ok(stalled
            .find(|now| before.contains(now))
            .map(|(peer, ..)| peer))
    }
}

/// Whether reading the metadata or partition table of a disk that DRBD has given up would hang.
pub(in crate::node) fn hangs(disk: &Path) -> bool {
    responds(disk, Duration::from_secs(3)).is_ok_and(|responds| !responds)
}

/// A missing path is none: drbd.conf may already name a disk that is yet to be installed.
fn is_disk_error(error: &io::Error) -> bool {
    use libc::{EIO, ENODATA, ENODEV, ENOLINK, ENOMEDIUM, ENXIO, EREMOTEIO, ETIMEDOUT};
    matches!(
        error.raw_os_error(),
        Some(EIO | ENODATA | ENODEV | ENOLINK | ENOMEDIUM | ENXIO | EREMOTEIO | ETIMEDOUT)
    )
}

/// The request counters of a block device, from its `stat` file in sysfs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counters {
    reads: u64,
    /// Includes discards and flushes.
    writes: u64,
    in_flight: u64,
}

impl Counters {
    fn parse(stat: &str) -> Self {
        let field = |n| {
            stat.split_whitespace()
                .nth(n)
                .and_then(|f| f.parse().ok())
                .unwrap_or(0)
        };
        Counters {
            reads: field(0),
            writes: [4, 11, 15]
                .map(field)
                .into_iter()
                .fold(0, u64::wrapping_add),
            in_flight: field(8),
        }
    }
}

/// Whether the disk makes progress within `deadline`. One that is merely overloaded does.
fn responds(disk: &Path, deadline: Duration) -> io::Result<bool> {
    let DeviceNumber { major, minor } = DeviceNumber::from_raw(fs::metadata(disk)?.rdev());
    let sysfs = |file| fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/{file}"));
    let counters = || sysfs("stat").map(|stat| Counters::parse(&stat));
    let before = counters()?;
    let begun = Instant::now();
    if !reads_within(disk, deadline)? {
        let now = counters()?;
        return Ok((now.reads, now.writes) != (before.reads, before.writes));
    }
    // A full thin pool, for example, answers reads and queues writes.
    while before.in_flight > 0
        && sysfs("inflight")?.split_whitespace().nth(1) != Some("0")
        && counters()?.writes == before.writes
    {
        if begun.elapsed() >= deadline {
            return Ok(false);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

/// The right to read a disk, so that threads do not pile up on a hung one.
struct Reader(PathBuf);

impl Reader {
    fn all() -> MutexGuard<'static, BTreeSet<PathBuf>> {
        static ALL: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
        ALL.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read(self) -> io::Result<()> {
        #[repr(align(4096))]
        struct Block([u8; 4096]);
        let disk = File::options()
            .read(true)
            .custom_flags(libc::O_DIRECT)
            .open(&self.0)?;
        let mut block = Block([0; 4096]);
        disk.read_exact_at(&mut block.0, 0)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        Self::all().remove(&self.0);
    }
}

fn reads_within(disk: &Path, deadline: Duration) -> io::Result<bool> {
    let begun = Instant::now();
    while !Reader::all().insert(disk.to_owned()) {
        if begun.elapsed() >= deadline {
            return Ok(false);
        }
        thread::sleep(POLL_INTERVAL);
    }
    let reader = Reader(disk.to_owned());
    let (sender, result) = mpsc::channel();
    threads::spawn(DISK_THREAD, move || drop(sender.send(reader.read())))?;
    let read = result.recv_timeout(deadline.saturating_sub(begun.elapsed()));
    read.map_or(Ok(false), |read| read.map(|()| true))
}
