//! Keeps the processes of an attached command together, so that all can be killed. The helper shares this file.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const POLL: Duration = Duration::from_millis(10);
/// The polls for which the cgroup may stay in use. Together they are shorter than the helper's grace.
const POLLS: u32 = 50;

/// A cgroup below the one that liblxc has put the command in. No child leaves it by becoming a daemon.
pub(crate) struct CommandCgroup {
    pub(crate) dir: PathBuf,
    is_killed: AtomicBool,
}

/// Writes to a file of a cgroup, which must exist.
pub(crate) fn set(file: &Path, value: &str) -> io::Result<()> {
    let mut file = fs::File::options().write(true).open(file)?;
    file.write_all(value.as_bytes())
}

impl CommandCgroup {
    pub(crate) fn at(dir: PathBuf) -> Self {
        let is_killed = false.into();
        Self { dir, is_killed }
    }

    /// Returns whether the cgroup is still there, and the kernel can do that.
    pub(crate) fn kill(&self) -> bool {
        let is_killed = set(&self.dir.join("cgroup.kill"), "1").is_ok();
        self.is_killed.fetch_or(is_killed, Relaxed);
        is_killed
    }

    /// Removes the cgroup once its killed processes have ended. Live ones are moved to where they would have been,
    /// unless it `may_stay` for them.
    pub(crate) fn dissolve(&self, may_stay: bool) {
        let is_killed = self.is_killed.load(Relaxed);
        for _ in 0..POLLS {
            let members = fs::read_to_string(self.dir.join("cgroup.procs")).unwrap_or_default();
            for member in members.lines().filter(|_| !is_killed) {
                if may_stay {
                    return;
                }
                // It may have ended.
                let _ = set(&self.dir.with_file_name("cgroup.procs"), member);
            }
            if !fs::remove_dir(&self.dir).is_err_and(|it| it.kind() == io::ErrorKind::ResourceBusy)
            {
                return;
            }
            std::thread::sleep(POLL);
        }
    }
}
