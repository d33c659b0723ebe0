//! Which process does a job for a resource: a file in the runtime directory with its process ID.
//!
//! The file of a process that was killed stays, and means that nothing runs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process;
use std::time::Duration;

use bounded_read::Limit;
use node_ops::files;

use ha_core::error::{Error, ErrorKind, Result};
use ha_core::files::make_dirs;
use ha_core::runtime;
use ha_core::stored;

/// The file that names the process which does one job for a resource.
#[derive(Debug)]
pub struct PidFile {
    dir: PathBuf,
    path: PathBuf,
}

impl PidFile {
    /// The file of the detached helper that exchanges confirmations.
    pub fn of_exchange(resource: &str) -> Self {
        Self::new(runtime::resolve(stored::EXCHANGES.name), resource)
    }

    /// The file of the detached helper that waits for a reconnect.
    pub(crate) fn of_reconnect_watch(resource: &str) -> Self {
        Self::new(runtime::resolve(stored::RECONNECTS.name), resource)
    }

    /// The file of the command that is promoting.
    pub fn of_promotion(resource: &str) -> Self {
        Self::new(runtime::resolve(stored::PROMOTING.name), resource)
    }

    /// The file of the helper that runs the handlers for the end of a resync. `object` is the name that DRBD has given it.
    pub fn of_resync_handlers(object: &str) -> Self {
        Self::new(runtime::resolve(stored::RESYNC_HANDLERS.name), object)
    }

    fn new(dir: PathBuf, resource: &str) -> Self {
        let path = dir.join(resource);
        PidFile { dir, path }
    }

    /// Names this process, in place of any other.
    pub fn claim(&self) -> Result<()> {
        make_dirs(&self.dir)?;
        files::replace(&self.path, process::id().to_string().as_bytes())
            .map_err(|e| Error::host(ErrorKind::State, e))
    }

    /// Removes the file, whichever process it names.
    pub fn remove(&self) {
        // It may not exist.
        let _ = fs::remove_file(&self.path);
    }

    pub(crate) fn is_own(&self) -> bool {
        self.process() == Some(process::id())
    }

    /// Whether the named process exists.
    pub fn is_running(&self) -> bool {
        (self.process()).is_some_and(|pid| Path::new(&format!("/proc/{pid}")).exists())
    }

    /// The time since the last claim.
    pub(crate) fn age(&self) -> Option<Duration> {
        let claimed = fs::metadata(&self.path).ok()?.modified().ok()?;
        claimed.elapsed().ok()
    }

    fn process(&self) -> Option<u32> {
        let text = bounded_read::read_to_string(&self.path, Limit::STATE);
        text.ok()?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn the_file_of_an_ended_process_means_that_nothing_runs() {
        let dir = tempfile::tempdir().unwrap();
        let file = PidFile::new(dir.path().join("promoting"), "r0");
        file.claim().unwrap();
        assert!(file.is_running() && file.is_own());

        let mut child = process::Command::new("true").spawn().unwrap();
        child.wait().unwrap();
        fs::write(&file.path, child.id().to_string()).unwrap();
        assert!(!file.is_running() && !file.is_own());
    }
}
