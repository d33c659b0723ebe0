//! Stops a store for a system shutdown when the ordinary stop is refused or fails.
//!
//! The actions are those of an ordinary stop, but each clears its obstacles first, and none needs
//! the lock or the journal.

mod holders;
mod swap;
mod sys;

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use drbd_nl::{Minor, Operation as DrbdOperation};
use lxc_rs::{ConfigFile, Container, LxcPath, State};
use node_ops::holders::Holder;
use node_ops::process;

use super::Node;
use super::step::{MIN_TIMEOUT, Performed, Retry, failed};
use super::timed_call::Limit;
use crate::node::Operation;
use crate::node::silence::silence;
use crate::state::lock;
use crate::state::lock::Lock;
use ha_core::done::{Done, Failure};
use ha_core::error::{ErrorKind, Result};
use ha_core::exec::journal::Record;
use ha_core::exec::world::World;
use ha_core::model::action::Action;
use ha_core::model::evidence::{Attestation, FenceEvidence};
use ha_core::model::facts::{Facts, Role};
use ha_core::model::plan::Plan;
use ha_core::placement::KILL;

/// How long a process gets to exit by itself.
const PATIENCE: Duration = Duration::from_secs(5);

/// How long an interrupted operation gets to roll back, and how long any other preparation may
/// take.
const PREPARATION: Duration = Duration::from_secs(30);

impl Node {
    /// Takes the lock, interrupting and then killing an operation that holds it. `None` if it
    /// cannot be had.
    pub fn seize_lock(&self, what: String) -> Option<Arc<Lock>> {
        let limit = Limit::of_look(PREPARATION + 3 * PATIENCE);
        let seize = move |node: &mut Node| {
            let mut stages = [(libc::SIGTERM, PREPARATION), (libc::SIGKILL, PATIENCE)].into_iter();
            let mut retry = Retry::within(PATIENCE);
            loop {
                // Read first, so that a holder which exits in between leaves the lock free for this attempt.
                let holder = lock::find_holder(node.records.state.path());
                match node.records.lock(&what) {
                    Err(e) if e.kind() == ErrorKind::Locked => {}
                    other => return other.ok(),
                }
                if !retry.again(node) {
                    let (signal, wait) = stages.next()?;
                    sys::signal(holder?.pid.parse().ok()?, signal);
                    retry = Retry::within(wait);
                }
            }
        };
        self.run_timed("take the lock", limit, seize).ok().flatten()
    }

    /// Reverts `drbdadm suspend-io` and `fsfreeze`, so that the containers can shut down cleanly.
    pub fn unfreeze_store(&self) {
        // Whatever stays blocked is reported by the steps that follow.
        let _ = self.run_timed("unfreeze the store", Limit::of_look(PATIENCE), |node| {
            let drbd = node.snapshot().ok().flatten()?;
            if node.blocked_io().is_some() {
                return None;
            }
            // Without its peers, resuming might race with a suspension for fencing.
            if drbd.suspended.is_some() && (drbd.connected() || !drbd.freezes()) {
                for volume in drbd.volumes.values() {
                    let minor = Minor(volume.minor);
                    let _ = node.operation().run(
                        "resumed",
                        &DrbdOperation::ResumeIo { minor },
                        MIN_TIMEOUT,
                    );
                }
            }
            node.ensure_mounted().ok()?;
            sys::thaw(&node.resource.mount).ok()
        });
    }

    /// Plans the forced stop from the kernel's state alone.
    pub fn plan_teardown(&self) -> Plan {
        let limit = Limit::of_look(PREPARATION);
        let blocked = self.run_timed("read DRBD's state", limit, |node| node.blocked_io());
        let monitored = self.run_timed("list the containers", limit, |node| {
            let by_socket = lxc_rs::monitored(&node.resource.lxcpath).unwrap_or_default();
            let by_socket = by_socket.iter().map(|name| name.as_str().to_owned());
            let by_process = node.monitors().into_iter().map(|m| m.container);
            by_socket.chain(by_process).collect::<BTreeSet<_>>()
        });
        let (running, blocked) = (monitored.unwrap_or_default(), blocked.ok().flatten());
        Plan::forced_stop(&self.resource, &self.name, &self.boot_id, &running, blocked)
    }

    /// The action that fails the I/O which DRBD blocks for lack of a peer, quorum or disk.
    fn blocked_io(&self) -> Option<Action> {
        let drbd = self.snapshot().ok().flatten()?;
        let accepted = Attestation::new("failover: the node is shutting down").ok()?;
        let held = drbd.suspended_for_fencing || drbd.has_lost_its_disks();
        match drbd.role {
            Role::Primary if drbd.lacks_quorum() => Some(Action::cut_off(accepted)),
            Role::Primary if held && !drbd.connected() => Some(Action::fail_held_writes(accepted)),
            _ => None,
        }
    }

    /// The monitors of all containers whose root file system is on the store.
    fn monitors(&self) -> Vec<Monitor> {
        let monitor = |holder| {
            let Holder::Process(process) = holder else {
                return None;
            };
            let by_title = process.lxc_monitor.map(|m| m.lxcpath.join(m.container));
            // Not every kernel lets a monitor set its title. It also keeps a file open in the container's root.
            let by_file = process.uses.iter().find_map(|file| {
                let name = file.path.file_name()?.to_str()?;
                let is_pin = name.starts_with(".lxc_keep") || name.starts_with(".lxc-keep");
                file.path.ancestors().nth(2).filter(|_| is_pin)
            });
            let dir = by_title.as_deref().or(by_file)?;
            Some(Monitor {
                pid: process.pid,
                container: dir.file_name()?.to_str()?.to_owned(),
                config: dir.join("config"),
            })
        };
        self.device_holders()
            .into_iter()
            .filter_map(monitor)
            .collect()
    }
}

impl Operation<'_> {
    /// The world that executes [`Node::plan_teardown`].
    pub fn forcing(self) -> impl World {
        Forcing(self)
    }

    /// Kills the containers, and fails the I/O that DRBD blocks for lack of a peer or of quorum.
    /// It needs no lock, so it also frees an operation that waits for such I/O. Follow it with
    /// [`Request::stop_failing_writes`](ha_core::Request::stop_failing_writes).
    ///
    /// # Errors
    ///
    /// If DRBD refuses, or processes remain after `deadline`.
    pub fn fail_blocked_io(&self, deadline: Duration) -> std::result::Result<Done, Failure> {
        match self.node.blocked_io() {
            Some(action) => self.act(&action, &[], deadline),
            None => Ok(Done::already()),
        }
    }

    fn force(&self, action: &Action, deadline: Duration) -> Performed {
        match action {
            Action::StopContainer { name, .. } => self.force_stop(name, deadline),
            Action::FailHeldWrites { .. } | Action::CutOff { .. } => {
                self.signal_holders(libc::SIGKILL);
                self.act(action, &[], deadline)
            }
            Action::Unmount { .. } => {
                // The last resort for containers that have not stopped. The unmount shows whether any has survived.
                let _ = self.records.tidy(|| silence(self.resource, PATIENCE))?;
                // The peer may have been lost while the containers stopped.
                if let Some(action) = self.node.blocked_io() {
                    self.force(&action, PREPARATION)?;
                }
                self.node.cancel_checks();
                self.disable_container_swap();
                self.evict_holders()
            }
            // DRBD rejects a state change while the peer makes one, as when both nodes shut down.
            Action::TakeDown => {
                let mut retry = Retry::within(PATIENCE.min(deadline));
                loop {
                    let result = self.act(action, &[], deadline);
                    // Only the ledger is missing then.
                    if result.is_err() && matches!(self.node.snapshot(), Ok(None)) {
                        return Ok(Done::now().note("not recorded"));
                    }
                    if result.is_ok() || !retry.again(self.node) {
                        return result;
                    }
                }
            }
            Action::RecordReleased if self.records.held_lock().is_none() => {
                Err(failed("not recorded: the lock is not available"))
            }
            Action::RecordReleased
                if self.node.observed().is_ok_and(|d| d.role == Role::Primary) =>
            {
                Err(failed("not recorded: this node is still Primary"))
            }
            _ => self.act(action, &[], deadline),
        }
    }

    fn force_stop(&self, name: &str, deadline: Duration) -> Performed {
        let lxcpath = LxcPath::new(&self.resource.lxcpath);
        if self.node.ensure_mounted().is_ok()
            && let Ok(container) = lxcpath.and_then(|path| Container::open(&path, name))
        {
            if matches!(container.state(), Ok(State::Freezing | State::Frozen)) {
                // If it stays frozen, it is killed at the deadline.
                let _ = self.records.tidy(|| container.unfreeze(PATIENCE))?;
            }
            drop(container);
            return self.stop_container(name, deadline);
        }
        // liblxc cannot load its configuration, or the placement names another directory by now.
        let Some(monitor) = self
            .node
            .monitors()
            .into_iter()
            .find(|m| m.container == name)
        else {
            return Ok(Done::already());
        };
        let init = monitor
            .init()
            .ok_or_else(|| failed(format!("container {name}: its init process was not found")))?;
        sys::signal(init, monitor.halt_signal(init));
        if sys::exits(monitor.pid, deadline.saturating_sub(KILL)) {
            return Ok(Done::now());
        }
        sys::signal(init, libc::SIGKILL);
        if sys::exits(monitor.pid, KILL) {
            return Ok(Done::now().note("did not shut down in time, killed"));
        }
        Err(failed(format!(
            "container {name}: still running after it was killed"
        )))
    }
}

/// liblxc's monitor process of a container.
struct Monitor {
    pid: u32,
    container: String,
    config: std::path::PathBuf,
}

impl Monitor {
    fn init(&self) -> Option<u32> {
        let entries = fs::read_dir("/proc").ok()?.flatten();
        let mut pids = entries.filter_map(|e| e.file_name().to_str()?.parse().ok());
        pids.find(|pid| process::parent(*pid) == Some(self.pid))
    }

    /// The signal that liblxc would send: `lxc.signal.halt`, else systemd's if init blocks that,
    /// else SIGPWR.
    fn halt_signal(&self, init: u32) -> i32 {
        let config = ConfigFile::read(&self.config).unwrap_or_default();
        let named = config
            .get("lxc.signal.halt")
            .and_then(|name| sys::signal_number(name.to_str()?));
        let systemd = libc::SIGRTMIN() + 3;
        let blocked =
            process::status(init, "SigBlk").and_then(|mask| u64::from_str_radix(&mask, 16).ok());
        let awaited = blocked.is_some_and(|mask| mask & (1 << (systemd - 1)) != 0);
        named.unwrap_or(if awaited { systemd } else { libc::SIGPWR })
    }
}

struct Forcing<'a>(Operation<'a>);

impl World for Forcing<'_> {
    fn facts(&mut self) -> Result<Facts> {
        self.0.facts()
    }

    fn perform(&mut self, action: &Action, _: &[FenceEvidence], deadline: Duration) -> Performed {
        loop {
            match self.perform_beside(action, deadline) {
                Some(result) => return result,
                None => self.rest(),
            }
        }
    }

    fn perform_beside(&mut self, action: &Action, deadline: Duration) -> Option<Performed> {
        if !self.0.is_running(action) {
            let task = action.clone();
            let work = move |step: &Operation<'_>| step.force(&task, deadline);
            if let Err(failure) = self.0.begin_beside(action, deadline, work) {
                return Some(Err(failure));
            }
        }
        // Only collects the result of an action that has begun.
        self.0.perform_beside(action, deadline)
    }

    fn rest(&self) {
        self.0.rest();
    }

    fn journal(&mut self, record: &Record) -> Result<()> {
        // Best effort: the lock may be missing, or the disk full.
        let _ = self.0.journal(record);
        Ok(())
    }

    fn now(&self) -> Duration {
        self.0.now()
    }

    fn wall(&self) -> String {
        self.0.wall()
    }
}
