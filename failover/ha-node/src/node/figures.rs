//! Reads what only screens and metrics need.

use std::collections::BTreeMap;
use std::fs::File;
use std::time::{Duration, Instant};

use bounded_read::Limit;
use btrfs_ops::{BlockGroupKind, Profile};
use drbd_nl::{Minor, ReplicationState, Sectors};

use super::Node;
use super::drbd::at_the_end;
use crate::node::containers::usage::ContainerUsage;
use crate::node::counters::{Counters, Job, JobKind};
use ha_core::placement::Resource;

/// How often the containers' usage is read.
const USAGE_INTERVAL: Duration = Duration::from_secs(10);

/// What Btrfs tells of a mounted store.
#[derive(Clone, Debug, Default)]
pub struct Inside {
    /// The bytes of the store that Btrfs has not allocated.
    pub unallocated: Option<u64>,
    /// The checks that are running.
    pub jobs: Vec<Job>,
    /// What each container uses, by its name.
    pub containers: BTreeMap<String, ContainerUsage>,
    containers_read_at: Option<Instant>,
}

impl Inside {
    /// The next reading. It may hang while the store's writes do.
    pub fn read(mut self, resource: &Resource) -> Option<Self> {
        let dir = File::open(&resource.mount).ok()?;
        let space = btrfs_ops::space(&dir).ok()?;
        self.unallocated = Some(space.unallocated.0);
        self.jobs = scrub(&dir, &space)
            .into_iter()
            .chain(balance(&dir))
            .collect();
        drop(dir);
        let age = self.containers_read_at.map(|at| at.elapsed());
        if age.is_none_or(|age| age >= USAGE_INTERVAL) {
            let earlier = std::mem::replace(&mut self.containers, ContainerUsage::of_all(resource));
            self.containers_read_at = Some(Instant::now());
            for (name, usage) in &mut self.containers {
                earlier
                    .get(name)
                    .zip(age)
                    .inspect(|(earlier, age)| usage.follow(earlier, *age));
            }
        }
        Some(self)
    }
}

impl Node {
    /// The counters of DRBD, and its verify if one runs.
    pub fn figures(&self, drbd: Option<&drbd_nl::State>) -> (Counters, Option<Job>) {
        let mut figures = Counters::default();
        let resource = drbd.and_then(|state| state.resource(&self.resource.name));
        if let Some(resource) = resource {
            self.traffic(resource, &mut figures);
        }
        (figures, resource.and_then(verify))
    }

    fn traffic(&self, resource: &drbd_nl::Resource, figures: &mut Counters) {
        let bytes = |sectors: Sectors| sectors.0.saturating_mul(512);
        figures.promotion_score = Some(resource.promotion_score());
        for device in &resource.devices {
            let counted = [device.statistics.read, device.statistics.written];
            figures.disks.insert(device.volume.0, counted.map(bytes));
        }
        let connections: Vec<_> = resource.connections.iter().collect();
        for (other, connection) in at_the_end(&self.conf.others, &connections) {
            let volumes = connection.iter().flat_map(|c| &c.peer_devices).map(|of| {
                let counted = [of.statistics.received, of.statistics.sent];
                (of.volume.0, counted.map(bytes))
            });
            figures.peers.insert(other.name.clone(), volumes.collect());
        }
    }
}

/// Of all volumes and all other nodes together.
fn verify(resource: &drbd_nl::Resource) -> Option<Job> {
    let copies = resource.connections.iter().flat_map(|c| &c.peer_devices);
    let compared = copies.filter(|of| {
        matches!(
            of.replication,
            ReplicationState::VerifyS | ReplicationState::VerifyT
        )
    });
    let parts = compared.filter_map(|of| {
        let device = resource.devices.iter().find(|d| d.volume == of.volume)?;
        let left = match of.statistics.verify_left {
            Some(left) => left.0 / 2,
            None => left_to_verify(
                &bounded_read::read_to_string("/proc/drbd", Limit::KERNEL).ok()?,
                device.minor,
            )?,
        };
        Some((left, device.statistics.size.0 / 2))
    });
    let (left, total) = parts.reduce(|a, b| (a.0.saturating_add(b.0), a.1.saturating_add(b.1)))?;
    Some(Job::new(JobKind::Verify, left, total))
}

/// In KiB. DRBD 8.4 tells it only in `/proc/drbd`: `verified: 12.5% (LEFT/ALL)K`, or `M`.
fn left_to_verify(table: &str, minor: Minor) -> Option<u64> {
    let first = format!("{}: cs:", minor.0);
    let lines = table
        .lines()
        .skip_while(|line| !line.trim_start().starts_with(&first));
    let mut own = lines.skip(1).take_while(|line| !line.contains(": cs:"));
    let line = own.find(|line| line.contains("verified:"))?;
    let (left, rest) = line.split_once('(')?.1.split_once('/')?;
    let unit = if rest.contains(")M") { 1024 } else { 1 };
    left.parse::<u64>().ok()?.checked_mul(unit)
}

/// A store has one device, on which a scrub reads each copy of what is used.
pub(super) fn scrub(dir: &File, space: &btrfs_ops::Space) -> Option<Job> {
    let device = btrfs_ops::devices(dir).ok()?.pop()?;
    let read = btrfs_ops::scrub_status(dir, device.id).ok()??;
    let groups = space
        .groups
        .iter()
        .filter(|g| g.kind != BlockGroupKind::GlobalReserve);
    let total: u64 = groups
        .map(|g| (g.used.0 >> 10) << u8::from(g.profile == Profile::Dup))
        .sum();
    let done = (read.data.0 >> 10) + (read.metadata.0 >> 10);
    Some(Job::new(JobKind::Scrub, total.saturating_sub(done), total))
}

fn balance(dir: &File) -> Option<Job> {
    let seen = btrfs_ops::balance_status(dir)
        .ok()?
        .filter(|seen| seen.running)?;
    let left = seen.expected.saturating_sub(seen.completed);
    Some(Job::new(JobKind::Balance, left, seen.expected))
}
