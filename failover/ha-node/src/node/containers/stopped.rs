//! Containers that an operator has stopped. The marker is in the store, so it survives a failover.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;

use bounded_read::Limit;
use nix::fcntl::{Flock, FlockArg};
use node_ops::files;

use crate::node::Node;
use crate::node::Operation;
use crate::node::Records;
use crate::node::step::{Performed, failed, host};
use crate::state::store_reserve;
use ha_core::done::{Done, Failure};
use ha_core::model::records::ledger::STORE_DIR;
use ha_core::placement::is_plain_name;
use ha_core::stored;

/// The content of a local marker that counts only while it is locked. Other local markers are empty.
const HELD: &[u8] = b"held\n";
/// The content of a marker in the store if a move is to start the container. An operator's is empty.
const MOVING: &[u8] = b"move\n";

/// Keeps a container stopped until it is started, this is dropped, or its process dies.
#[derive(Debug)]
pub struct Hold {
    _lock: Flock<File>,
}

impl Node {
    /// Whether a container must stay stopped. Reads the store, so it can block while I/O is suspended.
    #[must_use]
    pub fn kept_stopped(&self, container: &str) -> bool {
        let local = self.records.local_stop_markers().join(container);
        let counts = |marker: File| {
            marker.metadata().is_ok_and(|it| it.len() == 0)
                || Flock::lock(marker, FlockArg::LockSharedNonblock).is_err()
        };
        self.stop_markers().join(container).exists() || File::open(local).is_ok_and(counts)
    }

    pub(super) fn is_stopped_for_move(&self, container: &str) -> bool {
        let marker = self.stop_markers().join(container);
        bounded_read::read(marker, Limit::STATE).is_ok_and(|content| content == MOVING)
    }

    fn stop_markers(&self) -> PathBuf {
        self.resource.mount.join(STORE_DIR).join(stored::STOPS.name)
    }
}

impl Records {
    /// Forgets the markers that a full store could not take. Another node may have started those containers since.
    pub(in crate::node) fn forget_local_stops(&self) {
        // It rarely exists.
        let _ = self.tidy(|| fs::remove_dir_all(self.local_stop_markers()));
    }

    fn local_stop_markers(&self) -> PathBuf {
        self.state.path().join(stored::LOCAL_STOPS.name)
    }
}

impl Operation<'_> {
    /// Records that a container must stay stopped. It need not exist yet, and is not stopped by this.
    ///
    /// # Errors
    ///
    /// If the name is invalid, or the store is not mounted or not writable.
    pub fn keep_stopped(&self, container: &str) -> Result<Done, Failure> {
        self.mark_stopped(container, b"")
    }

    /// Like [`keep_stopped`](Self::keep_stopped), for a move that is to start the container again. If it does not, the
    /// status is degraded until an operator starts or stops the container.
    ///
    /// # Errors
    ///
    /// The same.
    pub fn keep_stopped_for_move(&self, container: &str) -> Result<Done, Failure> {
        self.mark_stopped(container, MOVING)
    }

    fn mark_stopped(&self, container: &str, reason: &[u8]) -> Result<Done, Failure> {
        require_plain(container)?;
        self.node.ensure_mounted()?;
        let mark = |dir: PathBuf, content| {
            files::make_dirs(&dir, files::PRIVATE_DIR)
                .and_then(|()| files::replace(&dir.join(container), content))
        };
        let is_full = |marked: &node_ops::Result<()>| {
            marked
                .as_ref()
                .is_err_and(|e| e.raw_os_error() == Some(libc::ENOSPC))
        };
        let marked = self.change("store", || {
            loop {
                let marked = mark(self.node.stop_markers(), reason);
                if !is_full(&marked)
                    || !store_reserve::release_one_piece(&self.resource.mount.join(STORE_DIR))
                {
                    break marked;
                }
            }
        })?;
        if is_full(&marked) {
            self.records
                .tidy(|| mark(self.records.local_stop_markers(), b""))?
                .map_err(|e| host(&e))?;
            return Ok(
                Done::now().note("the store is full, so this lasts only until it is mounted again")
            );
        }
        marked.map(|()| Done::now()).map_err(|e| host(&e))
    }

    /// Like [`keep_stopped`](Self::keep_stopped), for work that must not leave the container down if it is killed.
    ///
    /// # Errors
    ///
    /// If the name is invalid, or the state directory is not writable.
    pub fn hold_stopped(&self, container: &str) -> Result<Hold, Failure> {
        require_plain(container)?;
        let marker = self.records.local_stop_markers().join(container);
        let dir = self.records.local_stop_markers();
        let written = self.records.tidy(|| {
            files::make_dirs(&dir, files::PRIVATE_DIR).and_then(|()| files::replace(&marker, HELD))
        });
        written?.map_err(|e| host(&e))?;
        let file = self.records.tidy(|| files::open(&marker))?;
        let file = file.map_err(|e| host(&e))?;
        match Flock::lock(file, FlockArg::LockExclusive) {
            Ok(lock) => Ok(Hold { _lock: lock }),
            Err((_, errno)) => Err(failed(format!("cannot lock {}: {errno}", marker.display()))),
        }
    }

    /// Records that a container should run. It is not started by this.
    ///
    /// # Errors
    ///
    /// If the name is invalid, or the store is not mounted or not writable.
    pub fn allow_start(&self, container: &str) -> Result<Done, Failure> {
        require_plain(container)?;
        self.node.ensure_mounted()?;
        let dir = self.node.stop_markers();
        let marker = dir.join(container);
        let _ = self
            .records
            .tidy(|| fs::remove_file(self.records.local_stop_markers().join(container)))?;
        let removed = self.change("store", || fs::remove_file(&marker))?;
        match removed.and_then(|()| File::open(&dir)?.sync_all()) {
            Ok(()) => Ok(Done::now()),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Done::already()),
            Err(e) => Err(failed(format!("cannot remove {}: {e}", marker.display()))),
        }
    }
}

fn require_plain(container: &str) -> Performed<()> {
    if !is_plain_name(container) {
        return Err(failed(format!(
            "`{container}` is not a valid container name"
        )));
    }
    Ok(())
}
