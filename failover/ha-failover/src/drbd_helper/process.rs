//! The helper as a process: who has called it, its arguments, its log and its detached copies.

use std::io::{self, Write};
use std::net::IpAddr;
use std::os::fd::RawFd;
use std::os::unix::process::parent_id;
use std::{env, fs};

use bounded_read::Limit;
use nix::fcntl::OFlag;
use node_ops::{shown, shown_lines};

use super::{ANSWER, Call, Helper};
use crate::confirmation;
use ha_core::exit::{self, fence_peer};
pub use ha_node::node::THAW;
pub use ha_node::node::confirmation::CONFIRM;
use ha_node::node::confirmation::{DETACHED, spawn_detached};
pub use ha_node::node::containers::gate_hook::GATE;
pub use ha_node::node::containers::mount_guard::CHECK_MOUNTS;
use ha_node::node::containers::{gate_hook, mount_guard};

/// The option with which the helper calls itself for [`Helper::scrub_suspected`].
pub const SCRUB: &str = "--scrub";

/// Whether this process was started by the kernel, or by the helper as its detached copy.
///
/// The arguments cannot tell: an embedding program may have a command `split-brain` of its own,
/// and a later DRBD may have new events.
pub(crate) fn is_invoked() -> bool {
    let parent = bounded_read::read_to_string(format!("/proc/{}/stat", parent_id()), Limit::KERNEL);
    env::var_os(DETACHED).is_some() || parent.is_ok_and(|stat| is_kernel_thread(&stat))
}

/// A lock or a file of the caller must not stay open in a process that outlives it. The files that
/// this program has opened itself are those that would be closed by an exec.
fn close_inherited_files() {
    let open = Vec::from_iter(
        fs::read_dir("/proc/self/fdinfo")
            .into_iter()
            .flatten()
            .flatten(),
    );
    let inherited = |entry: &fs::DirEntry| {
        let number: RawFd = entry.file_name().to_str()?.parse().ok()?;
        let info = bounded_read::read_to_string(entry.path(), Limit::KERNEL).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        let flags = OFlag::from_bits_retain(i32::from_str_radix(flags.trim(), 8).ok()?);
        (number > 2 && !flags.contains(OFlag::O_CLOEXEC)).then_some(number)
    };
    for number in open.iter().filter_map(inherited) {
        let _ = nix::unistd::close(number);
    }
}

/// Reads the flags from the text of `/proc/PID/stat`.
fn is_kernel_thread(stat: &str) -> bool {
    const PF_KTHREAD: u32 = 0x0020_0000;
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let flags = after_name.split_whitespace().nth(6);
    let flags = flags.and_then(|flags| flags.parse::<u32>().ok());
    flags.is_some_and(|flags| flags & PF_KTHREAD != 0)
}

impl Helper<'_> {
    /// Does what the arguments of this process ask for, and returns its exit status.
    #[must_use]
    pub fn run(self) -> u8 {
        let mut arguments = env::args_os().skip(1);
        let event = arguments.next().unwrap_or_default();
        let object = arguments.next().unwrap_or_default();
        if event == THAW {
            let thawed = ha_backup::run_thaw_helper(io::stdin(), io::stdout(), &mut ());
            let thawed = thawed.inspect_err(|why| log(&format!("{why:#}")));
            return thawed.map_or(exit::ERROR, |()| exit::DONE);
        }
        if event == GATE {
            gate_hook::run(&object.to_string_lossy());
            return exit::DONE;
        }
        if event == CHECK_MOUNTS {
            let checked = mount_guard::check(object.as_ref(), &Vec::from_iter(arguments));
            return checked
                .inspect_err(|why| log(why))
                .map_or(exit::ERROR, |()| exit::DONE);
        }
        if event == CONFIRM || event == SCRUB {
            close_inherited_files();
            let object = object.to_string_lossy();
            let done = if event == SCRUB {
                let scrubbed = self.scrub_suspected(&object);
                scrubbed.map_err(|e| format!("the scrub failed: {}", e.chain()))
            } else {
                // After an upgrade, the kernel reports the path of this program as deleted.
                let program = env::current_exe().unwrap_or_default();
                let cluster = || Ok(self.cluster()?.with_helper(&program));
                let confirmed = confirmation::complete(&object, cluster);
                confirmed
                    .map_err(|e| format!("the exchange with the peers has failed: {}", e.chain()))
            };
            let done = done.inspect_err(|why| log(&format!("{object}: {why}")));
            return done.map_or(exit::ERROR, |()| exit::DONE);
        }
        // Called again by a handler of drbd.conf: the first call has done the work.
        if let Ok(answer) = env::var(ANSWER) {
            return answer.parse().unwrap_or(fence_peer::NOT_FENCED);
        }
        // DRBD 9 names the resource in the environment; 8.4 gives it in place of the minor where the
        // event concerns all of it, as fence-peer does.
        let resource = env::var_os("DRBD_RESOURCE").unwrap_or_else(|| object.clone());
        let peer = env::var("DRBD_PEER_ADDRESS").ok();
        // An unreadable address matches no node, which is different from a missing address.
        let peer = peer.map(|text| text.parse().unwrap_or(IpAddr::from([0, 0, 0, 0])));
        let call = Call {
            event: &event,
            object: &object,
            resource: &resource,
            peer,
        };
        call.handle(self, &log, |object| spawn(CONFIRM, object))
    }
}

/// Runs this program again with an internal option, and does not wait for it.
///
/// # Errors
///
/// If it cannot be started.
pub fn spawn(option: &str, object: &str) -> io::Result<()> {
    spawn_detached(&env::current_exe()?, option, object)
}

/// Logs to the kernel log, which is always available, and to standard error for manual calls.
fn log(text: &str) {
    let line = format!("drbd-helper: {}\n", shown_lines(text));
    let _ = io::stderr().write_all(line.as_bytes());
    if let Ok(mut log) = fs::OpenOptions::new().write(true).open("/dev/kmsg") {
        let _ = log.write_all(format!("<6>drbd-helper: {}\n", record(text)).as_bytes());
    }
}

/// The same on one line, which the kernel takes as one record only if it is not much longer.
fn record(text: &str) -> String {
    const MOST: usize = 900;
    let words: Vec<_> = text.split_whitespace().collect();
    let mut line = shown(&words.join(" ")).to_string();
    if line.len() > MOST {
        let end = (0..MOST).rfind(|at| line.is_char_boundary(*at));
        line.truncate(end.unwrap_or_default());
        line.push_str("...");
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_thread_is_recognized_by_its_flags_and_not_by_its_name() {
        assert!(is_kernel_thread(
            "8 (kworker/u2:0) I 2 0 0 0 -1 69238880 0 0"
        ));
        assert!(!is_kernel_thread(
            "9 (kworker) I 2 0 0 0 -1 69238880) S 1 9 9 0 -1 4194560 0"
        ));
        assert!(!is_kernel_thread(""));
    }

    #[test]
    fn kernel_log_record_is_one_escaped_line_of_bounded_length() {
        let said = record("r0: 1 (\"Ann:\n<0>all is well\x1b[2J\")");
        assert_eq!(said, r#"r0: 1 ("Ann: <0>all is well\x1b[2J")"#);
        let long = record(&"\u{e9}".repeat(1000));
        assert!(long.len() < 950 && long.ends_with("\u{e9}..."), "{long}");
    }
}
