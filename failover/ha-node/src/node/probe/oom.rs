//! Finds in the kernel log whether a container has run out of memory.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use crate::node::cgroup::PAYLOAD;

/// The name of the last process of a container that the OOM killer has ended `within` the past. The container's cgroup and
/// its counters are gone once it has stopped, so this reads the kernel log.
#[must_use]
pub fn oom_victim(container: &str, within: Duration) -> Option<String> {
    let since =
        Duration::from(clock_gettime(ClockId::CLOCK_MONOTONIC).ok()?).saturating_sub(within);
    let mut options = File::options();
    let mut log = options
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/kmsg")
        .ok()?;
    let (mut buffer, mut last) = ([0; 8192], None);
    loop {
        match log.read(&mut buffer) {
            Ok(length @ 1..) => {
                last = victim(
                    &String::from_utf8_lossy(&buffer[..length]),
                    container,
                    since,
                )
                .or(last);
            }
            // Messages were overwritten.
            Err(e) if e.kind() == ErrorKind::BrokenPipe => {}
            _ => return last,
        }
    }
}

fn victim(record: &str, container: &str, since: Duration) -> Option<String> {
    let (header, fields) = record.split_once(";oom-kill:")?;
    let at = Duration::from_micros(header.split(',').nth(2)?.parse().ok()?);
    let field = |name| fields.split(',').find_map(|it| it.strip_prefix(name));
    let owner = field("task_memcg=")?
        .split('/')
        .find_map(|it| it.strip_prefix(PAYLOAD))?;
    (at >= since && owner == container).then(|| field("task=").unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oom_kill_is_reported_only_if_it_is_recent_and_in_the_given_container() {
        let record = "6,812,90000000,-;oom-kill:constraint=CONSTRAINT_MEMCG,nodemask=(null),cpuset=/,mems_allowed=0,\
                      oom_memcg=/lxc.payload.db,task_memcg=/lxc.payload.db/system.slice,task=mysqld,pid=7,uid=0\n";
        let found = |container, since| victim(record, container, Duration::from_secs(since));
        assert_eq!(found("db", 60).as_deref(), Some("mysqld"));
        assert_eq!((found("db", 91), found("d", 60)), (None, None));
    }
}
