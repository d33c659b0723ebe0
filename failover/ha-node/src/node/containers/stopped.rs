//! Containers that an operator has stopped. The marker is in the store, so it survives a failover.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;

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

/// The content of the marker of a container that a restore has stopped. Other markers are empty.
const FOR_RESTORE: &[u8] = b"restore\n";

impl Node {
    /// Whether a container was [stopped for a restore](Operation::keep_stopped_for_restore), and not started since.
    #[must_use]
    pub fn awaits_restore(&self, container: &str) -> bool {
        let marker = bounded_read::read(
            self.stop_markers().join(container),
            bounded_read::Limit::STATE,
        );
        marker.is_ok_and(|text| text == FOR_RESTORE)
    }

    /// Whether a container must stay stopped. Reads the store, so it can block while I/O is suspended.
    #[must_use]
    pub fn kept_stopped(&self, container: &str) -> bool {
        [self.stop_markers(), self.records.local_stop_markers()]
            .iter()
            .any(|dir| dir.join(container).exists())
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
        self.write_stop_marker(container, b"")
    }

    /// Like [`keep_stopped`](Self::keep_stopped), but the status is degraded until that is called, or the container starts.
    ///
    /// # Errors
    ///
    /// The same.
    pub fn keep_stopped_for_restore(&self, container: &str) -> Result<Done, Failure> {
        self.write_stop_marker(container, FOR_RESTORE)
    }

    fn write_stop_marker(&self, container: &str, content: &[u8]) -> Performed {
        if !is_plain_name(container) {
            return Err(failed(format!(
                "`{container}` is not a valid container name"
            )));
        }
        self.node.ensure_mounted()?;
        let mark = |dir: PathBuf| {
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
                let marked = mark(self.node.stop_markers());
                if !is_full(&marked)
                    || !store_reserve::release_one_piece(&self.resource.mount.join(STORE_DIR))
                {
                    break marked;
                }
            }
        })?;
        if is_full(&marked) {
            self.records
                .tidy(|| mark(self.records.local_stop_markers()))?
                .map_err(|e| host(&e))?;
            return Ok(
                Done::now().note("the store is full, so this lasts only until it is mounted again")
            );
        }
        marked.map(|()| Done::now()).map_err(|e| host(&e))
    }

    pub(in crate::node) fn allow_start(&self, container: &str) -> Performed {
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
