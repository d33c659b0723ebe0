//! Events and transfer progress.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use btrfs_ops::{Progress, SendOptions, Subvolume};
use node_ops::shown;

use crate::error::{At, Result};

/// Progress of an operation, or a repair made along the way.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Event {
    /// A container that a killed process had left frozen was thawed.
    Thawed {
        /// The container's lxcpath.
        lxcpath: PathBuf,
        /// The container's name.
        container: String,
    },
    /// A container did not freeze, or would have stayed frozen too long. It was thawed, and its snapshot was taken while it ran.
    NotFrozen {
        /// The container's name.
        container: String,
        /// Why it was not frozen.
        reason: String,
    },
    /// The target lacks older snapshots that have inherited a received UUID, as those of releases up to
    /// 0.2.2 could. They cannot be sent incrementally, so only a container's newest one is sent.
    NotSent {
        /// The container's name.
        container: String,
        /// The snapshots, oldest first.
        snapshots: Vec<String>,
    },
    /// A restore applies a stream file to a parent that has the right UUID, but another transaction. The result is right
    /// if the parent was sent from a Btrfs target, and lacks changes if a received UUID was cleared before release 0.2.3.
    ParentAssumed {
        /// The stream file's snapshot.
        snapshot: String,
        /// The snapshot to which it is applied.
        parent: String,
    },
    /// The staging directory of an interrupted restore was removed.
    StagingRemoved(PathBuf),
    /// A restore has given this path its saved content.
    Replaced(PathBuf),
    /// A stream is about to be sent, restored or verified. Transfers never overlap.
    TransferStarted(Transfer),
    /// The current transfer has ended, successfully or not.
    TransferEnded,
}

/// Receives events on the thread that runs the operation.
///
/// Closures implement it, and `&mut ()` discards all events.
pub trait Observer {
    /// Handles one event.
    fn event(&mut self, event: &Event);

    /// Whether to estimate [`Transfer::total_bytes`] before each send, which costs an extra pass
    /// over the snapshot's metadata.
    fn wants_estimates(&self) -> bool {
        false
    }
}

impl<F: FnMut(&Event)> Observer for F {
    fn event(&mut self, event: &Event) {
        self(event);
    }
}

impl Observer for () {
    fn event(&mut self, _: &Event) {}
}

/// A running transfer. Clone it to poll its progress from another thread.
#[derive(Clone, Debug)]
pub struct Transfer {
    /// The snapshot or file, for display.
    pub name: String,
    /// The size of the stream file, or the estimated size of a send.
    pub total_bytes: Option<u64>,
    counter: Counter,
}

#[derive(Clone, Debug)]
enum Counter {
    Send(Progress),
    File(Arc<AtomicU64>),
}

impl Transfer {
    /// Returns the number of bytes transferred so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        match &self.counter {
            Counter::Send(progress) => progress.bytes(),
            Counter::File(bytes) => bytes.load(Ordering::Relaxed),
        }
    }

    fn observe<T>(self, observer: &mut dyn Observer, run: impl FnOnce() -> T) -> T {
        observer.event(&Event::TransferStarted(self));
        let result = run();
        observer.event(&Event::TransferEnded);
        result
    }
}

/// Calls `send` with options that count the bytes.
pub(crate) fn observe_send<T>(
    observer: &mut dyn Observer,
    name: &str,
    snapshot: &Subvolume,
    options: SendOptions,
    send: impl FnOnce(&SendOptions) -> T,
) -> T {
    let estimate = observer
        .wants_estimates()
        .then(|| snapshot.estimate_send(&options));
    let progress = Progress::new();
    let options = options.progress(&progress);
    let transfer = Transfer {
        name: name.to_owned(),
        total_bytes: estimate.and_then(Result::ok).map(|size| size.stream.0),
        counter: Counter::Send(progress),
    };
    transfer.observe(observer, || send(&options))
}

/// Opens a stream file and calls `read` with a reader that counts the bytes.
pub(crate) fn observe_read<T>(
    observer: &mut dyn Observer,
    path: &Path,
    read: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    let file = File::open(path).at(path)?;
    let size = file.metadata().ok().map(|metadata| metadata.len());
    observe_reader(observer, path, size, file, read)
}

/// Like [`observe_read`], for a file that is open already.
pub(crate) fn observe_reader<T>(
    observer: &mut dyn Observer,
    path: &Path,
    total_bytes: Option<u64>,
    file: impl Read,
    read: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    let bytes = Arc::default();
    let transfer = Transfer {
        name: shown(path).to_string(),
        total_bytes,
        counter: Counter::File(Arc::clone(&bytes)),
    };
    transfer.observe(observer, || read(&mut CountingReader { file, bytes }))
}

struct CountingReader<R> {
    file: R,
    bytes: Arc<AtomicU64>,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.bytes.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}
