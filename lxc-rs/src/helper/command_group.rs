//! Keeps the processes of an attached command together, so that all can be killed.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::os;
use crate::traces::cgroups_of;

const POLL: Duration = Duration::from_millis(10);
/// The polls for which the cgroup may stay in use. Together they are shorter than the helper's grace.
const POLLS: u32 = 50;

/// A command's process group, and a cgroup below the one that liblxc has put it in. No child leaves that by becoming a
/// daemon. There is none without cgroup v2, or without the right to create it.
pub(crate) struct CommandGroup {
    pub(crate) pid: i32,
    cgroup: Option<PathBuf>,
    is_killed: bool,
}

/// Writes to a file of a cgroup, which must exist.
fn set(file: &Path, value: &str) -> io::Result<()> {
    let mut file = fs::File::options().write(true).open(file)?;
    file.write_all(value.as_bytes())
}

impl CommandGroup {
    /// `pid` is a child of this process that has no children yet.
    pub(crate) fn around(pid: i32) -> Self {
        let parent = cgroups_of(pid, |controllers, _| controllers.is_empty()).pop();
        let cgroup = parent.map(|parent| parent.join(format!("lxc-rs.{pid}")));
        let cgroup = cgroup.filter(|dir| fs::create_dir(dir).is_ok());
        if let Some(dir) = &cgroup {
            // The process group remains.
            let _ = set(&dir.join("cgroup.procs"), &pid.to_string());
        }
        Self {
            pid,
            cgroup,
            is_killed: false,
        }
    }

    /// Must precede the reaping of the command, after which its number could be another's.
    pub(crate) fn kill(&mut self) {
        if let Some(dir) = &self.cgroup {
            self.is_killed = set(&dir.join("cgroup.kill"), "1").is_ok();
        }
        os::kill_child(-self.pid);
        os::kill_child(self.pid);
    }
}

/// Waits for killed processes to end, and moves the daemons that a command has left to where they would have been.
impl Drop for CommandGroup {
    fn drop(&mut self) {
        let Some(dir) = &self.cgroup else { return };
        for _ in 0..POLLS {
            if fs::remove_dir(dir).is_ok() {
                return;
            }
            let members = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
            for member in members.lines().filter(|_| !self.is_killed) {
                // It may have ended.
                let _ = set(&dir.with_file_name("cgroup.procs"), member);
            }
            std::thread::sleep(POLL);
        }
    }
}
