//! Removes whatever keeps the devices of a resource in use.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::File;
use std::iter::successors;
use std::path::PathBuf;

use node_ops::holders::{Holder, Look};
use node_ops::{mounts, process};

use super::{PATIENCE, sys};
use crate::node::Node;
use crate::node::Operation;
use crate::node::step::{Performed, Retry, failed};
use ha_core::done::Done;
use ha_core::model::facts::kernel_device;

impl Node {
    /// The holders of all volumes, and of the loop and stacked devices on them.
    pub(super) fn device_holders(&self) -> Vec<Holder> {
        let mut devices: Vec<_> = match self.snapshot() {
            Ok(Some(drbd)) => drbd
                .volumes
                .values()
                .map(|v| kernel_device(v.minor))
                .collect(),
            Ok(None) => Vec::new(),
            Err(_) => vec![self.device()],
        };
        let Ok(look) = Look::new() else {
            return Vec::new();
        };
        let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
        while let Some(device) = devices.pop() {
            if !seen.insert(device.clone()) {
                continue;
            }
            for holder in look.of_device(&device).unwrap_or_default() {
                match &holder {
                    Holder::Loop { device, .. } => devices.push(device.clone()),
                    Holder::StackedDevice { name, .. } => {
                        devices.push(PathBuf::from("/dev").join(name))
                    }
                    _ => {}
                }
                all.push(holder);
            }
        }
        all
    }

    /// Removes swap files, loop devices and mounts, as far as they are idle. What fails remains a
    /// holder.
    fn release(&self, holders: &[Holder]) -> Performed<()> {
        let mut points = Vec::new();
        for holder in holders {
            match holder {
                Holder::Swap { path, .. } => drop(self.records.tidy(|| sys::swap_off(path))?),
                Holder::Loop { device, .. } => {
                    drop(self.records.tidy(|| sys::detach_loop(device))?)
                }
                Holder::Mount(held) if held.own_namespace => points.push(&held.mount.mount_point),
                _ => {}
            }
        }
        let mut table = mounts::table().unwrap_or_default();
        table.retain(|m| points.iter().any(|point| m.mount_point.starts_with(point)));
        table.sort_by_key(|m| Reverse(m.mount_point.components().count()));
        let mut ours: BTreeSet<u64> = holders
            .iter()
            .filter_map(|holder| match holder {
                Holder::Mount(held) if held.own_namespace => Some(held.mount.id),
                _ => None,
            })
            .collect();
        // Submounts go too, but not a mount that lies underneath.
        for mount in table.iter().rev() {
            if ours.contains(&mount.parent) {
                ours.insert(mount.id);
            }
        }
        for mount in table.iter().filter(|m| ours.contains(&m.id)) {
            let _ = self
                .records
                .tidy(|| mounts::try_unmount(&mount.mount_point))?;
        }
        Ok(())
    }
}

impl Operation<'_> {
    /// Signals the processes that use the resource.
    pub(super) fn signal_holders(&self, signal: i32) {
        for pid in victims(&self.node.device_holders()) {
            sys::signal(pid, signal);
        }
    }

    /// Unmounts the resource everywhere. Processes get SIGTERM, and SIGKILL after [`PATIENCE`].
    pub(super) fn evict_holders(&self) -> Performed {
        let mut ended = BTreeSet::new();
        for signal in [libc::SIGTERM, libc::SIGKILL] {
            let mut retry = Retry::within(PATIENCE);
            loop {
                self.node.release(&self.node.device_holders())?;
                let holders = self.node.device_holders();
                if holders.is_empty() {
                    let pids: Vec<_> = ended.iter().map(u32::to_string).collect();
                    return Ok(match pids[..] {
                        [] => Done::now(),
                        _ => Done::now().note(format!("terminated processes: {}", pids.join(", "))),
                    });
                }
                for pid in victims(&holders) {
                    if ended.insert(pid) || signal == libc::SIGKILL {
                        self.records.tidy(|| sys::signal(pid, signal))?;
                    }
                }
                if !retry.again(self.node) {
                    break;
                }
            }
        }
        self.node.release(&self.node.device_holders())?;
        let left: Vec<_> = self
            .node
            .device_holders()
            .iter()
            .map(Holder::to_string)
            .collect();
        if left.is_empty() {
            return Ok(Done::now().note("killed the processes that used it"));
        }
        // Replicate what is cached while the network is still up.
        if let Ok(store) = File::open(&self.resource.mount) {
            let _ = nix::unistd::syncfs(store);
        }
        let message = format!("{} is held by {}", self.resource.name, left.join("; "));
        Err(failed(message).remedy("release it, then run `failover shutdown` again"))
    }
}

/// The processes to terminate: never this one or its ancestors, such as the operator's shell.
fn victims(holders: &[Holder]) -> BTreeSet<u32> {
    let spared: Vec<_> =
        successors(Some(std::process::id()), |pid| process::parent(*pid)).collect();
    // Most copies in other mount namespaces disappear with our own mount.
    let mounted = holders
        .iter()
        .any(|h| matches!(h, Holder::Mount(m) if m.own_namespace));
    let pid = |holder: &Holder| match holder {
        Holder::Process(process) => Some(process.pid),
        Holder::Mount(copy) if !mounted => Some(copy.pid),
        _ => None,
    };
    holders
        .iter()
        .filter_map(pid)
        .filter(|pid| !spared.contains(pid))
        .collect()
}
