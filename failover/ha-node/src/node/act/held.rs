//! Writes that the kernel suspended because the peer failed: ends the processes that wait for them.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use drbd_nl::{Minor, Operation as DrbdOperation};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node_ops::holders::{Holder, Look, ProcessHolder, Use};

use crate::node::Operation;
use crate::node::drbd::outcome;
use crate::node::holders::namespace;
use crate::node::silence::silence;
use crate::node::step::{MIN_TIMEOUT, Performed, Retry, failed, host};
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::model::facts::{Disk, Drbd};

/// When writes are made to fail.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Held {
    /// Only if they still cannot complete.
    Suspended,
    Any,
}

impl Operation<'_> {
    /// Makes the suspended writes fail, in the way that DRBD provides for a node that gives up: the
    /// disk is detached, and I/O is resumed. Some of the writes may already be on the disk and are
    /// answered as done, so all processes that wait for an answer are killed first. The generation
    /// of this node's data does not change, so DRBD detects no split brain.
    pub(super) fn fail_held_writes(&self, deadline: Duration) -> Performed {
        let limit = Retry::within(deadline);
        let of_host = self.kill_holders(&limit, true)?;
        self.fail_writes(&limit, Held::Suspended)?;
        let done = self.await_end(limit)?;
        Ok(match on_host(&of_host) {
            Some(killed) => done.note(killed),
            None => done,
        })
    }

    /// The processes that wait for the writes must have been killed.
    pub(super) fn fail_writes(&self, limit: &Retry, held: Held) -> Performed<()> {
        // Only now: the writes may have gone on meanwhile, and then the disk has data that no other has.
        let seen = self.node.observed()?;
        if held == Held::Any || seen.suspended.is_some() || seen.has_lost_its_disks() {
            let volumes = || seen.volumes.values();
            for volume in volumes().filter(|v| v.disk != Disk::Diskless) {
                let minor = Minor(volume.minor);
                let operation = DrbdOperation::DetachFailingIo { minor };
                let done = self.run("detached", &operation, limit.left().max(MIN_TIMEOUT))?;
                outcome(done, &operation.to_string())?;
            }
            self.await_no_disk(limit)?;
            // A node that meets a Primary without a disk begins a new generation (`after_state_ch`, 8.4). That is a split
            // brain if this one has begun one too. Before the disk is gone, disconnecting would call the fence-peer handler.
            for node in seen.apart() {
                self.disconnect_from(node, true, limit.left().max(MIN_TIMEOUT))?;
            }
            for volume in volumes() {
                let minor = Minor(volume.minor);
                let operation = DrbdOperation::ResumeIo { minor };
                let done = self.run("resumed", &operation, limit.left().max(MIN_TIMEOUT))?;
                outcome(done, &operation.to_string())?;
            }
        }
        Ok(())
    }

    /// Waits until DRBD has let go of the disks. On one that is only failing yet, `resume-io`
    /// begins a new generation (`drbd_adm_resume_io`, 8.4): a split brain with a node that has
    /// taken over.
    fn await_no_disk(&self, limit: &Retry) -> Performed<()> {
        let without = |drbd: Option<&Drbd>| {
            let without = drbd.is_none_or(|drbd| drbd.all_disks(Disk::Diskless));
            without.then_some(())
        };
        let gone = self.node.watch(limit.left().max(MIN_TIMEOUT), without)?;
        gone.ok_or_else(|| {
            failed("DRBD did not detach the disk in time; I/O is still suspended")
                .remedy("run the same command again; it checks the state first")
        })
    }

    /// Kills every process that holds the store, and names those of the host.
    pub fn kill_all_holders(&self) -> Option<String> {
        on_host(&self.kill_holders(&Retry::within(MIN_TIMEOUT), true).ok()?)
    }

    /// Silences the containers, then kills the processes of other containers that hold the store,
    /// and with `on_host` those of the host. Returns the latter.
    pub(super) fn kill_holders(&self, limit: &Retry, on_host: bool) -> Performed<Vec<String>> {
        // A process that it has failed to kill is found below.
        let _ = self.change("killed", || silence(self.resource, Duration::ZERO))?;
        let mut killed = BTreeSet::new();
        let mut of_host = Vec::new();
        loop {
            let mut alive = Vec::new();
            for (of, process) in self.who_holds(Look::without_killed())? {
                let dies = of == Of::Container || (on_host && of == Of::Host);
                if dies && !killed.contains(&process.pid) {
                    alive.push(process.pid);
                    if of == Of::Host {
                        of_host.push(Holder::Process(process).to_string());
                    }
                }
            }
            if alive.is_empty() {
                return Ok(of_host);
            }
            if limit.left().is_zero() && !killed.is_empty() {
                return Err(failed(
                    "the containers start processes faster than they are killed",
                ));
            }
            self.change("killed", || {
                for pid in &alive {
                    // It may have ended meanwhile, which is fine.
                    let _ =
                        i32::try_from(*pid).map(|pid| kill(Pid::from_raw(pid), Signal::SIGKILL));
                }
            })?;
            killed.extend(alive);
        }
    }

    /// Waits until no process and no monitor of a container holds the store.
    pub(super) fn await_end(&self, mut limit: Retry) -> Performed {
        loop {
            let holders = self.who_holds(Look::new())?;
            let Some((_, process)) = holders.into_iter().find(|(of, _)| *of != Of::Host) else {
                return Ok(Done::now());
            };
            if !limit.again(self.node) {
                return Err(Failure::new(
                    FailureKind::Unknown,
                    format!("killed, but still running: {}", Holder::Process(process)),
                )
                .remedy("run the same command again; it checks the state first"));
            }
        }
    }

    /// The processes that hold the store.
    fn who_holds(&self, look: node_ops::Result<Look>) -> Performed<Vec<(Of, ProcessHolder)>> {
        let own = std::process::id();
        let here = namespace(own, "pid");
        let holders = look.and_then(|look| look.of_mount(&self.resource.mount));
        let holders = holders.map_err(|e| host(&e))?;
        let of = |process: &ProcessHolder| {
            // A process without a namespace has ended.
            let there = namespace(process.pid, "pid")?;
            Some(if Some(there) != here {
                Of::Container
            } else if process.lxc_monitor.is_some() || process.uses.iter().any(is_pin) {
                Of::Monitor
            } else {
                Of::Host
            })
        };
        Ok(holders
            .into_iter()
            .filter_map(|holder| match holder {
                Holder::Process(process) if process.pid != own => Some((of(&process)?, process)),
                _ => None,
            })
            .collect())
    }
}

fn on_host(killed: &[String]) -> Option<String> {
    (!killed.is_empty()).then(|| format!("killed on the host: {}", killed.join("; ")))
}

/// The owner of a process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Of {
    Container,
    /// liblxc's monitor, which ends after its container.
    Monitor,
    Host,
}

/// The file that a monitor keeps open in the root file system of its container. The process title
/// is not always sufficient to recognize it.
fn is_pin(file: &Use) -> bool {
    let name = file.path.file_name().unwrap_or_default().as_bytes();
    [&b".lxc_keep"[..], b".lxc-keep"]
        .iter()
        .any(|pin| name.starts_with(pin))
}
