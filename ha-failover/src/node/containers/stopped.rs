//! Containers that an operator has stopped. The marker is in the store, so it survives a failover.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;

use node_ops::files;

use crate::base::done::{Done, Failure};
use crate::node::Node;
use crate::node::step::{Performed, failed, host};
use crate::placement::is_plain_name;
use crate::state::ledger::STORE_DIR;

impl Node {
    /// Whether a container must stay stopped. Reads the store, so it can block while I/O is suspended.
    #[must_use]
    pub fn kept_stopped(&self, container: &str) -> bool {
        self.stop_markers().join(container).exists()
    }

    /// Records that a container must stay stopped. It need not exist yet, and is not stopped by this.
    ///
    /// # Errors
    ///
    /// If the name is invalid, or the store is not mounted or not writable.
    pub fn keep_stopped(&self, container: &str) -> Result<Done, Failure> {
        if !is_plain_name(container) {
            return Err(failed(format!(
                "`{container}` is not a valid container name"
            )));
        }
        self.ensure_mounted()?;
        let dir = self.stop_markers();
        self.change("store", || {
            files::make_dirs(&dir, files::PRIVATE_DIR)?;
            files::replace(&dir.join(container), b"")
        })?
        .map_err(|e| host(&e))?;
        Ok(Done::now())
    }

    pub(in crate::node) fn allow_start(&self, container: &str) -> Performed {
        self.ensure_mounted()?;
        let dir = self.stop_markers();
        let marker = dir.join(container);
        let removed = self.change("store", || fs::remove_file(&marker))?;
        match removed.and_then(|()| File::open(&dir)?.sync_all()) {
            Ok(()) => Ok(Done::now()),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Done::already()),
            Err(e) => Err(failed(format!("cannot remove {}: {e}", marker.display()))),
        }
    }

    fn stop_markers(&self) -> PathBuf {
        self.resource.mount.join(STORE_DIR).join("stopped")
    }
}
