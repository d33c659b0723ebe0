//! Facts that the resources of a node have in common, read once for all of
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use drbd_nl::Family;
use node_ops::holders::{self, Holder};
use node_ops::links::Link;

use super::idle_cache::IdleCache;
use super::mounts::Mounts;
use super::{CURRENT_DIR, Node, SPLIT_BRAIN_DIR, drbd};
use crate::single_flight::SingleFlight;
use crate::state::ledger::StateDir;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::facts::{Module, Role, Unseen, UnseenKind};
use ha_core::model::records::ledger::Ledger;
use ha_core::model::records::maintenance::Maintenance;
use ha_core::runtime;

#[derive(Debug)]
pub(super) struct HostSnapshot {
    pub(super) module: Module,
    /// The version of the module, if it reports one.
    pub(super) version: Option<String>,
    pub(super) family: Option<Family>,
    /// DRBD's state; `None` while its module is not loaded.
    pub(super) drbd: Option<Arc<drbd_nl::State>>,
    /// Resources in DRBD that are not in the placement.
    pub(super) strangers: Vec<String>,
    /// The resources that are Primary here and whose I/O the kernel suspends.
    pub(super) held: Vec<String>,
    pub(super) mounts: Mounts,
    pub(super) links: Option<Vec<Link>>,
    pub(super) maintenance: Option<Maintenance>,
    pub(super) interrupted_change: Option<String>,
    pub(super) missing_programs: Vec<String>,
    /// The files that DRBD's helper has left in the runtime directory.
    pub(super) helper_reports: BTreeSet<PathBuf>,
    /// The block devices of this machine and their sizes in KiB.
    disks: BTreeMap<String, u64>,
    pub(super) quiet: IdleCache,
    /// The resources that this program manages on this node, read at the first use.
    ours: OnceLock<Vec<String>>,
    ledgers: Mutex<BTreeMap<String, std::result::Result<Ledger, Unseen>>>,
    /// What could not be read.
    pub(super) unseen: Vec<Unseen>,
    pub(super) begun: Instant,
    holders: OnceLock<Option<Arc<holders::Look>>>,
}

/// Lets operations on several resources share what they read.
#[derive(Debug, Default)]
pub struct SnapshotCache {
    common: SingleFlight<HostSnapshot>,
    holders: SingleFlight<holders::Look>,
    /// The kernel only tells of all resources at once.
    pub(super) drbd: SingleFlight<drbd_nl::State>,
    /// Each store whose answer is waited for has a clone.
    pub(super) waiting: Arc<()>,
}

impl SnapshotCache {
    pub(super) fn take(&self, node: &Node) -> Result<Arc<HostSnapshot>> {
        self.common.get(|| HostSnapshot::take(node))
    }

    /// The last scan of all processes if it began within `age`, otherwise a new one.
    pub(super) fn recent_holders(&self, age: Duration) -> node_ops::Result<Arc<holders::Look>> {
        self.holders
            .since(Instant::now().checked_sub(age), holders::Look::new)
    }

    /// Examines all processes again.
    pub(super) fn holders(&self) -> node_ops::Result<Arc<holders::Look>> {
        self.holders.get(holders::Look::new)
    }
}

impl HostSnapshot {
    /// Reads them through any of the node's resources.
    pub(super) fn take(node: &Node) -> Result<Self> {
        let begun = Instant::now();
        let loaded = node_ops::modules::is_loaded("drbd").unwrap_or(false);
        let helper = || node_ops::modules::parameter("drbd", "usermode_helper").ok();
        let module = Module {
            loaded,
            helper: loaded.then(helper).flatten(),
            wanted_helper: node.helper.clone(),
        };
        let drbd = loaded.then(|| node.state_of_drbd()).transpose()?;
        let mut unseen = Vec::new();
        let links = node_ops::links::list().map_err(|e| {
            let message = "the network interfaces cannot be listed";
            Error::new(ErrorKind::Observe, message).caused_by(e)
        });
        let maintenance = Maintenance::read(&node.local.state_dir);
        let resources = drbd.iter().flat_map(|state| &state.resources);
        let names: BTreeSet<&str> = node.names.iter().map(String::as_str).collect();
        let (mut strangers, mut held) = (Vec::new(), Vec::new());
        for resource in resources {
            let name = resource.name.to_string();
            let seen = drbd::facts(resource, &[]);
            if seen.role == Role::Primary && seen.suspended.is_some() {
                held.push(name.clone());
            }
            if !names.contains(name.as_str()) {
                strangers.push(name);
            }
        }
        let partitions = node_ops::host::kernel_file(Path::new("/proc/partitions"));
        let partitions = String::from_utf8_lossy(&partitions.unwrap_or_default()).into_owned();
        Ok(HostSnapshot {
            missing_programs: missing_programs(&module),
            module,
            strangers,
            held,
            version: node_ops::modules::version("drbd").ok().flatten(),
            family: drbd.as_ref().and_then(|_| node.family().ok()),
            drbd,
            mounts: Mounts::now()?,
            links: seen(&mut unseen, UnseenKind::Interfaces, links.map(Some)),
            maintenance: seen(&mut unseen, UnseenKind::Maintenance, maintenance),
            interrupted_change: crate::state::change::interrupted_command(&node.local.state_dir),
            helper_reports: [
                CURRENT_DIR,
                SPLIT_BRAIN_DIR,
                crate::state::guards::AHEAD_OF_PEER_LINKS_DIR,
                crate::state::damage::DIR,
                crate::state::resync_markers::UNCONFIRMED_RESYNC_DIR,
            ]
            .into_iter()
            .flat_map(entries)
            .collect(),
            disks: sizes(&partitions),
            quiet: IdleCache::known(),
            ours: OnceLock::new(),
            ledgers: Mutex::default(),
            unseen,
            begun,
            holders: OnceLock::new(),
        })
    }

    /// This node's ledger of a resource, read at the first use.
    pub(super) fn ledger(
        &self,
        node: &Node,
        resource: &str,
    ) -> std::result::Result<Ledger, Unseen> {
        let known = || self.ledgers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(ledger) = known().get(resource) {
            return ledger.clone();
        }
        let ledger = StateDir::at(&node.local.state_dir, resource).ledger();
        let ledger = ledger.map_err(|e| Unseen::because(UnseenKind::Ledger, &e));
        known().insert(resource.to_owned(), ledger.clone());
        ledger
    }

    /// The resources of the placement that this program manages on this node.
    pub(super) fn ours(&self, node: &Node) -> &[String] {
        self.ours.get_or_init(|| {
            let runs = |name: &&String| {
                self.ledger(node, name)
                    .is_ok_and(|l| l.owner.is_some() && !l.handed_back)
            };
            let mut names: Vec<_> = node.names.iter().filter(runs).cloned().collect();
            names.sort();
            names
        })
    }

    /// The size of a disk in bytes, as far as the kernel tells one. Where the list of all disks
    /// shows no other size than the one that was `noted`, it is that.
    pub(super) fn size(&self, disk: &Path, noted: Option<u64>) -> Option<u64> {
        let name = disk.strip_prefix("/dev").ok().and_then(Path::to_str);
        let listed = name.and_then(|name| self.disks.get(name));
        match noted {
            Some(noted) if listed == Some(&(noted >> 10)) => Some(noted),
            _ => node_ops::partitions::size(disk).ok(),
        }
    }

    /// The holders of something. All processes are examined at the first call, once for all looks
    /// that have begun by then.
    pub(super) fn holders(
        &self,
        looks: &SnapshotCache,
        of: impl FnOnce(&holders::Look) -> node_ops::Result<Vec<Holder>>,
    ) -> Vec<Holder> {
        let examine = || looks.holders.since(Some(self.begun), holders::Look::new);
        let look = self.holders.get_or_init(|| examine().ok());
        look.as_ref()
            .and_then(|look| of(look).ok())
            .unwrap_or_default()
    }
}

/// The value, or the default with a note that it could not be read.
pub(super) fn seen<T: Default>(unseen: &mut Vec<Unseen>, kind: UnseenKind, looked: Result<T>) -> T {
    looked.unwrap_or_else(|e| {
        unseen.push(Unseen::because(kind, &e));
        T::default()
    })
}

fn entries(dir: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(runtime::resolve(dir)).into_iter().flatten();
    entries.flatten().map(|e| e.path()).collect()
}

/// `/proc/partitions`: major, minor, KiB, name.
fn sizes(table: &str) -> BTreeMap<String, u64> {
    let rows = table.lines().filter_map(|line| {
        let mut words = line.split_whitespace().skip(2);
        let kib = words.next()?.parse().ok()?;
        Some((words.next()?.to_owned(), kib))
    });
    rows.collect()
}

fn missing_programs(module: &Module) -> Vec<String> {
    let mut missing = Vec::new();
    let runs = |path: &Path| {
        fs::metadata(path).is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o111 != 0)
    };
    let current = module.helper.as_deref().map(Path::new);
    let current = current.filter(|helper| *helper != module.wanted_helper);
    for helper in [module.wanted_helper.as_path()].into_iter().chain(current) {
        if !runs(helper) {
            missing.push(helper.display().to_string());
        }
    }
    let mkfs = [
        "/usr/sbin/mkfs.btrfs",
        "/sbin/mkfs.btrfs",
        "/usr/bin/mkfs.btrfs",
    ];
    if !mkfs.iter().any(|p| runs(Path::new(p))) {
        missing.push("mkfs.btrfs".into());
    }
    missing
}
