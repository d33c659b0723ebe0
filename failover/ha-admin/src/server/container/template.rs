//! Runs an LXC template, and stops it before it fills the store.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bounded_read::Limit;
use confined_fs::Dir;
use ha_container::Budget;
use lxc_rs::{Container, LxcPath, Template};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, getpid};

use crate::base::system;

/// How often the free space is read. In this time, a template cannot write much of the store's reserve.
const POLL: Duration = Duration::from_millis(10);

/// Creates a container in `lxcpath`, which no other call of liblxc may use meanwhile. The caller deletes what an error
/// leaves.
pub(super) fn run(
    lxcpath: &LxcPath,
    template: &Template,
    deadline: Duration,
) -> ha_container::Result<()> {
    let store = Dir::open(lxcpath.as_path())?;
    // Also waits for the space of deleted subvolumes, which the checks below would take for used.
    Budget::new(&store).reserve(0)?;
    let (running, ended) = mpsc::channel::<()>();
    let (mut space, budget) = (Ok(()), Budget::new(&store));
    let created = std::thread::scope(|scope| {
        let (space, budget) = (&mut space, &budget);
        scope.spawn(move || {
            while ended.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
                if space.is_ok() {
                    *space = budget.check();
                }
                // Repeated, because the template may not have been started yet.
                if space.is_err() {
                    kill_template(lxcpath.as_path());
                }
            }
        });
        let created = Container::create_from_template(lxcpath, template, deadline);
        drop(running);
        created
    });
    space?;
    created?.done()?;
    Ok(Budget::new(&store).reserve(0)?)
}

/// Kills the template as its deadline would. It runs in the process group of lxc-rs's helper, which is the child of this
/// process that has the lxcpath among its arguments.
fn kill_template(lxcpath: &Path) {
    let parent = format!("PPid:\t{}", getpid());
    for dir in system::entries("/proc") {
        let Ok(pid) = system::file_name(&dir).parse() else {
            continue;
        };
        let read = |file| bounded_read::read(dir.join(file), Limit::KERNEL).unwrap_or_default();
        let has = |file, separator: u8, wanted: &[u8]| {
            read(file)
                .split(|byte| *byte == separator)
                .any(|part| part == wanted)
        };
        if has("status", b'\n', parent.as_bytes())
            && has("cmdline", 0, lxcpath.as_os_str().as_bytes())
        {
            // It fails only if the helper has ended by itself.
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}
