//! The process for a call, started before the call.

use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::{Error, ErrorKind, Result};
use crate::path::{ContainerName, canonical_prefix, library};
use crate::runner::Helper;

/// A helper process that is started, and loads liblxc, before its call. Give it to
/// [`Container::with_prepared`](crate::Container::with_prepared) to shorten a start or shutdown by that time.
///
/// Neither the container nor its file system has to exist yet. The call has the environment and the cgroup that
/// the program had when this was created. Dropping it without a call ends the process.
#[must_use = "dropping this ends the process"]
pub struct PreparedCall {
    call: &'static str,
    lxcpath: PathBuf,
    container: ContainerName,
    pub(crate) helper: Helper,
}

impl PreparedCall {
    /// For [`Container::start`](crate::Container::start).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unsupported`] without a usable liblxc; [`ErrorKind::Helper`].
    pub fn start(lxcpath: &Path, container: ContainerName) -> Result<Self> {
        Self::spawn("start", lxcpath, container)
    }

    /// For [`Container::shutdown`](crate::Container::shutdown).
    ///
    /// # Errors
    ///
    /// As [`PreparedCall::start`].
    pub fn shutdown(lxcpath: &Path, container: ContainerName) -> Result<Self> {
        Self::spawn("shutdown", lxcpath, container)
    }

    fn spawn(call: &'static str, lxcpath: &Path, container: ContainerName) -> Result<Self> {
        let library = library()?;
        let lxcpath = canonical_prefix(lxcpath);
        let failed = |(detail, error)| {
            Error::io(call, detail, error)
                .with_kind(ErrorKind::Helper)
                .on(container.as_str(), &lxcpath)
        };
        let about = [
            call.as_bytes(),
            lxcpath.as_os_str().as_bytes(),
            container.as_str().as_bytes(),
        ];
        let mut helper = Helper::spawn(about, None).map_err(failed)?;
        helper
            .load(library.file.as_bytes())
            .map_err(|error| failed(("the helper does not take its request", error)))?;
        Ok(PreparedCall {
            call,
            lxcpath,
            container,
            helper,
        })
    }

    /// The container.
    #[must_use]
    pub fn container(&self) -> &ContainerName {
        &self.container
    }

    /// Waits until liblxc is loaded, but no longer than `limit`: false if it is not.
    pub fn wait(&self, limit: Duration) -> bool {
        self.helper.speaks_within(limit)
    }

    /// Its command line names the call and may become that of a monitor, so it serves no other call.
    pub(crate) fn is_for(&self, call: &str, lxcpath: &Path, container: &ContainerName) -> bool {
        self.call == call && self.container == *container && self.lxcpath == lxcpath
    }
}

impl fmt::Debug for PreparedCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PreparedCall")
            .field("call", &self.call)
            .field("lxcpath", &self.lxcpath)
            .field("container", &self.container)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn a_prepared_helper_waits_for_its_call_and_exits_when_dropped() {
        let name = ContainerName::new("web").unwrap();
        let prepared = PreparedCall::start(Path::new("/not/there/yet"), name).unwrap();
        assert!(
            prepared.wait(Duration::from_secs(60)),
            "liblxc is not loaded"
        );
        let process = PathBuf::from(format!("/proc/{}", prepared.helper.pid()));
        assert!(process.exists());
        drop(prepared);
        assert!(!process.exists());
    }
}
