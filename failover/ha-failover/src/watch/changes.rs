//! Notices changes on this node at a fraction of the cost of reading its status.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use drbd_nl::{Drbd, RawEvents};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use node_ops::host::kernel_file;

use crate::control::cluster::Cluster;
use ha_node::state::lock::Lock;

/// Follows DRBD's events, mounts, containers, operations and the configuration. It never touches a
/// store. Whatever it misses, such as free space, waits for the periodic refresh.
#[derive(Default)]
pub(super) struct ChangeDetector {
    events: Option<RawEvents>,
    cgroups: Option<Inotify>,
    fingerprint: u64,
}

impl ChangeDetector {
    /// Whether anything may have changed since the previous call.
    pub(super) fn changed(&mut self, cluster: &Cluster) -> bool {
        let before = std::mem::replace(&mut self.fingerprint, fingerprint(cluster));
        let cgroup_changed = self.cgroups.as_ref().is_some_and(has_events);
        self.drbd_changed() || cgroup_changed || before != self.fingerprint
    }

    /// Notices from now on when a running container is frozen, unless its cgroup is configured
    /// elsewhere. Call it before reading the status, because a restart replaces the cgroup.
    pub(super) fn follow_containers(&mut self) {
        let running = lxc_rs::monitors().unwrap_or_default();
        // One that another tool has started is not below our parent.
        let events = |(_, name)| {
            [ha_container::parent_cgroup::NAME, "."]
                .map(|dir| format!("/sys/fs/cgroup/{dir}/lxc.payload.{name}/cgroup.events").into())
        };
        self.cgroups = follow(running.into_iter().flat_map(events));
    }

    fn drbd_changed(&mut self) -> bool {
        if let Some(Ok(changed)) = self.events.as_mut().map(drain) {
            return changed;
        }
        // Subscribing must not load the module.
        let was_subscribed = self.events.take().is_some();
        let loaded = node_ops::modules::is_loaded("drbd").unwrap_or(false);
        if loaded {
            self.events = Drbd::open().and_then(|drbd| drbd.events()).ok();
        }
        loaded || was_subscribed
    }
}

/// Whether any event was waiting. A new subscription begins with events for the current state.
fn drain(events: &mut RawEvents) -> drbd_nl::Result<bool> {
    // Bounded, so that a flood cannot hold up the update.
    let mut waiting = std::iter::from_fn(|| events.try_next().transpose()).take(10_000);
    waiting.try_fold(false, |_, event| event.map(|_| true))
}

/// Subscribes to modifications of those files that exist.
fn follow(files: impl Iterator<Item = PathBuf>) -> Option<Inotify> {
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).ok()?;
    for file in files {
        let _ = inotify.add_watch(&file, AddWatchFlags::IN_MODIFY);
    }
    Some(inotify)
}

fn has_events(inotify: &Inotify) -> bool {
    inotify.read_events().is_ok()
}

fn fingerprint(cluster: &Cluster) -> u64 {
    let placement = cluster.placement();
    let local = &placement.local;
    let mut hasher = DefaultHasher::new();
    let locks = placement
        .resources
        .iter()
        .map(|r| Lock::file_path(&local.state_dir.join(&r.name)));
    let files = [cluster.path(), &local.drbd_conf, &local.state_dir].map(Path::to_owned);
    for path in locks.chain(files) {
        let stamp = fs::metadata(path).map(|m| (m.ino(), m.ctime(), m.ctime_nsec()));
        stamp.ok().hash(&mut hasher);
    }
    // The text, because Btrfs turns read-only without a mount event.
    kernel_file(Path::new("/proc/self/mounts"))
        .ok()
        .hash(&mut hasher);
    lxc_rs::monitors().ok().hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn inotify_reports_a_modified_file_once_even_if_another_watched_file_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["missing", "present"].map(|name| dir.path().join(name));
        fs::write(&files[1], "frozen 0").unwrap();
        let inotify = follow(files.iter().cloned()).unwrap();
        fs::read(&files[1]).unwrap();
        assert!(!has_events(&inotify));
        fs::write(&files[1], "frozen 1").unwrap();
        assert!(has_events(&inotify));
        assert!(!has_events(&inotify));
    }
}
