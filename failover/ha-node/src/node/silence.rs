//! Takes containers off the network and kills them, without a plan, lock or writable disk.
//!
//! This is the last resort of a node that must step down. It works through `/proc`, the cgroup tree
//! and netlink, so a suspended store, a busy mount and a failed system disk do not hold it up.
//! Only [`set_gate`] can be undone. The store stays mounted, and processes of the host are left alone.

mod find;
mod isolation;
mod mounted;
mod origins;
mod resident;
mod timer;

use std::fmt;
use std::fs::OpenOptions;
use std::io::Write;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node_ops::{links, netns};

use find::{Container, Search};
use ha_core::error::chain;
use ha_core::placement::Resource;
pub(crate) use isolation::is_gate_closed;
pub use isolation::{
    PeerSockets, announce_containers, gate_containers, gate_starting_container, open_gate, set_gate,
};
pub use resident::stay_resident;
pub use timer::Timer;

/// How long the kill waits for the interfaces. Netlink blocks while another task holds the kernel's
/// RTNL lock.
const UNPLUG: Duration = Duration::from_millis(500);

const POLL: Duration = Duration::from_millis(50);

/// The result of [`silence`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Silenced {
    /// The containers that were running.
    pub containers: Vec<String>,
    /// Those that had not exited when the call returned. A killed process that waits for I/O runs
    /// no more code, but keeps the store busy.
    pub remaining: Vec<String>,
    /// What could not be done. The other measures were still taken.
    pub errors: Vec<String>,
}

/// Takes down the interfaces of all containers that run from the store of `resource`, whether the
/// placement lists them or not, and kills their processes. Then waits up to `wait` for them to
/// exit.
///
/// # Privileges
///
/// Root.
#[must_use = "it says what could not be done"]
pub fn silence(resource: &Resource, wait: Duration) -> Silenced {
    let mut result = Silenced::default();
    let mut found: Vec<Container> = Vec::new();
    for search in [Search::Roots, Search::Monitors] {
        let mut new = find::containers(resource, search).unwrap_or_else(|e| {
            result.errors.push(format!("cannot read /proc: {e}"));
            Vec::new()
        });
        result.errors.extend(unplug_all(&new));
        for container in &new {
            if let Err(e) = kill_all(container) {
                let name = &container.name;
                result
                    .errors
                    .push(format!("cannot kill container {name}: {e}"));
            }
        }
        new.retain(|c| found.iter().all(|known| known.name != c.name));
        found.extend(new);
    }
    result.containers = found.iter().map(|c| c.name.clone()).collect();
    result.errors.sort();
    result.errors.dedup();
    let begun = Instant::now();
    while begun.elapsed() < wait && found.iter().any(Container::exists) {
        thread::sleep(POLL);
    }
    let remaining = found.into_iter().filter(Container::exists);
    result.remaining = remaining.map(|container| container.name).collect();
    result
}

/// Notes where the container with this init comes from, so that [`silence`] finds it without reading the store.
pub fn remember(init: u32) {
    origins::look_up(init);
}

/// Kills the hooks for which starts of this store's containers are waiting, so that those starts fail.
///
/// # Privileges
///
/// Root.
pub fn abort_starts(resource: &Resource) {
    for pid in find::start_hooks(resource) {
        // It may have exited.
        let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
    }
}

impl Silenced {
    /// Whether no container was running and nothing failed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.containers.is_empty() && self.errors.is_empty()
    }
}

impl fmt::Display for Silenced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.containers.is_empty() {
            f.write_str("found no running container")?;
        } else {
            let names = self.containers.join(", ");
            let names = node_ops::shown(&names);
            write!(f, "containers taken off the network and killed: {names}")?;
        }
        self.errors.iter().try_for_each(|e| write!(f, "; {e}"))
    }
}

/// Takes the interfaces down, and returns the errors. A killed container whose processes wait for
/// I/O keeps its network namespace, where the kernel would go on answering ARP and accepting
/// connections.
fn unplug_all(containers: &[Container]) -> Vec<String> {
    let (sender, results) = mpsc::channel();
    let mut errors = Vec::new();
    let failed = |name: &str, why: String| {
        format!("cannot take down the interfaces of container {name}: {why}")
    };
    for container in containers.iter().filter(|c| !c.networks.is_empty()) {
        let (sender, own) = (sender.clone(), container.clone());
        let work = move || {
            for pid in own.networks {
                match netns::in_network_namespace_of(pid, unplug).and_then(|done| done) {
                    Err(e) if find::is_running(pid) => {
                        let _ = sender.send(failed(&own.name, chain(&e)));
                    }
                    _ => {}
                }
            }
        };
        if let Err(e) = thread::Builder::new().name("ha-unplug".into()).spawn(work) {
            errors.push(failed(&container.name, e.to_string()));
        }
    }
    drop(sender);
    let begun = Instant::now();
    while let Ok(error) = results.recv_timeout(UNPLUG.saturating_sub(begun.elapsed())) {
        errors.push(error);
    }
    errors
}

/// Takes down every interface of the current network namespace, even if one of them fails.
fn unplug() -> node_ops::Result<()> {
    let mut result = Ok(());
    for link in links::list()?
        .iter()
        .filter(|link| link.up && link.name != "lo")
    {
        result = result.and(links::set_down(&link.name).map(drop));
    }
    result
}

/// Killing init is not enough: the kernel kills the rest only when init exits, and init may be
/// waiting for the store.
fn kill_all(container: &Container) -> nix::Result<()> {
    let mut result = Ok(());
    for pid in &container.processes {
        match kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(e) => result = Err(e),
        }
    }
    if let Some(cgroup) = &container.cgroup {
        // This catches processes that were forked since the search. The file exists since Linux 5.14.
        let file = OpenOptions::new()
            .write(true)
            .open(cgroup.join("cgroup.kill"));
        let _ = file.and_then(|mut file| file.write_all(b"1"));
    }
    result
}
