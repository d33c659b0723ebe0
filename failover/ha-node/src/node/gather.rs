//! Gathers facts from the system, at one time.

mod disks;
mod reader;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bounded_read::Limit;
use nix::unistd::geteuid;

use crate::node::Records;
use crate::state::lock;
use crate::state::owner;
use ha_container::users::{Owner, User};

use super::host_snapshot::{HostSnapshot, seen};
use super::idle_cache::IdleCache;
use super::mounts::Mounts;
use super::state_files::{minors_of, report_paths};
use super::timed_call::OPERATION_DUMP_TIMEOUT;
use super::{CURRENT_DIR, Node, SPLIT_BRAIN_DIR, adjust, conf};
use crate::node::cib;
use crate::node::managers::{self, Store};
use crate::state::backups;
use crate::state::checks;
use crate::state::lock::Lock;
use crate::threads;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::facts::{
    ContainerFacts, ContainerState, Drbd, Facts, MountFacts, OpenOperation, SnapshotFacts,
    StoreMount, Unseen, UnseenKind,
};
use ha_core::model::records::backups::{BackupJob, ContainerBackup};
use ha_core::model::records::checks::CheckSummary;
use ha_core::model::records::ledger::{Ledger, OwnerRecord};
use ha_core::model::records::lock::Working;
use reader::Reader;

/// A dump of the kernel's state takes less than this, or there is a serious problem.
const SNAPSHOT: Duration = Duration::from_secs(10);
/// How often to check whether DRBD suspends the I/O of a store that does not answer.
const ASK_AGAIN: Duration = Duration::from_millis(300);
/// So many stores are checked that often. More take longer pauses: they are slow because they are
/// many, and their checks would leave no time to the thread that they all wait for.
const ASKERS: usize = 10;

/// What can only be read from the mounted file system.
#[derive(Default)]
struct StoreContents {
    unseen: Vec<Unseen>,
    mount: Option<StoreMount>,
    lxcpath_exists: bool,
    record: Option<OwnerRecord>,
    snapshots: BTreeMap<String, Vec<SnapshotFacts>>,
    lxcpath: Vec<String>,
    data_users: Option<Vec<User>>,
    containers: BTreeMap<String, ContainerFacts>,
    unplaced: Vec<String>,
    checks: Vec<CheckSummary>,
    backups: Vec<BackupJob>,
    container_backups: Vec<ContainerBackup>,
    interrupted_moves: BTreeMap<String, String>,
    holders: Vec<String>,
}

/// What lock and journal tell that is not history.
#[derive(Default, PartialEq)]
struct Operations {
    working: Option<Working>,
    open: Option<OpenOperation>,
    damage: Vec<String>,
    unseen: Vec<Unseen>,
}

/// The facts of all resources that a node has in one placement.
pub(super) fn all(nodes: &[&Node]) -> Result<Vec<Result<Facts>>> {
    let Some(first) = nodes.first().filter(|_| geteuid().is_root()) else {
        // Half of the important facts cannot be read; the plan then contains only this problem.
        let bare = |node: &&Node| {
            Ok(Facts {
                node: node.name.clone(),
                resource: node.resource.name.clone(),
                boot_id: node.boot_id.clone(),
                ..Facts::default()
            })
        };
        return Ok(nodes.iter().map(bare).collect());
    };
    let _threads = (nodes.len() > 1).then(threads::Reuse::begin);
    let look = first.snapshots.take(first)?;
    let all = by(&look, nodes);
    if first.shows() && look.module.loaded {
        look.quiet.keep();
    }
    Ok(all)
}

fn by(look: &Arc<HostSnapshot>, nodes: &[&Node]) -> Vec<Result<Facts>> {
    let devices: Vec<_> = nodes.iter().map(|node| node.device_by(look)).collect();
    let stores = nodes.iter().zip(&devices).map(|(node, device)| Store {
        resource: Some(&node.resource.name),
        device: Some(device),
        mount: Some(&node.resource.mount),
    });
    let stores: Vec<_> = stores.collect();
    let mut unseen = look.unseen.clone();
    let shows = nodes.first().is_some_and(|node| node.shows());
    let entries = |dir: &Path| {
        if !shows {
            return managers::relevant(dir);
        }
        let found = look.quiet.find(dir, || match managers::relevant(dir) {
            Ok(all) if all.is_empty() => None,
            found => Some(found),
        });
        found.unwrap_or_else(|| Ok(Vec::new()))
    };
    let managers = managers::conflicts_of(Path::new("/"), &stores, &entries).map_err(|e| {
        let message = "cannot check for other cluster managers";
        Error::io(ErrorKind::Observe, message, e)
    });
    let mut managers = seen(&mut unseen, UnseenKind::Managers, managers).into_iter();
    nodes
        .iter()
        .zip(&devices)
        .map(|(node, device)| {
            let mut facts = node.gather(look, device)?;
            facts.managers = managers.next().unwrap_or_default();
            facts.unseen.extend(unseen.iter().cloned());
            Ok(facts)
        })
        .collect()
}

/// Between two checks of one store, while so many do not answer.
fn pause(waiting: usize) -> Duration {
    ASK_AGAIN.saturating_mul(u32::try_from(waiting.div_ceil(ASKERS)).unwrap_or(u32::MAX))
}

impl Node {
    /// The facts of this resource only, on this thread.
    pub(super) fn look(&self) -> Result<Facts> {
        all(&[self])?.remove(0)
    }

    fn gather(&self, look: &Arc<HostSnapshot>, device: &Path) -> Result<Facts> {
        let state = look.drbd.as_ref();
        let ledger = look.ledger(self, &self.resource.name);
        let running = state.and_then(|s| s.resource(&self.resource.name));
        let mut drbd = running.map(|r| self.seen(r));
        let differs = drbd.as_ref().and_then(Drbd::differs_here);
        let is_news = |kib| ledger.as_ref().is_ok_and(|l| l.differs_kib != Some(kib));
        if differs.is_some_and(is_news) {
            drbd = self.at_rest(Duration::from_secs(30))?;
        }
        let quiet = self.shows().then_some(&look.quiet);
        let mut mount = self.mount_in(&look.mounts, device, quiet);
        let mut unseen = Vec::new();
        let inside = match &mount.store {
            None => None,
            Some(store) => self.inside(store, &mut drbd, look, &mut unseen)?,
        };
        if let Some(why) = &self.unusable {
            unseen.push(Unseen {
                kind: UnseenKind::Placement,
                why: why.clone(),
                remedy: None,
                damaged: false,
            });
        }
        let operations = self.records.operations(quiet);
        unseen.extend(operations.unseen);
        let mut facts = Facts {
            node: self.name.clone(),
            resource: self.resource.name.clone(),
            boot_id: self.boot_id.clone(),
            privileged: true,
            conf: self.conf.facts.clone(),
            ledger: ledger.unwrap_or_else(|why| {
                unseen.push(why);
                Ledger::default()
            }),
            open: operations.open,
            working: operations.working,
            journal_damage: operations.damage,
            missing_programs: look.missing_programs.clone(),
            ..Facts::default()
        };
        facts.strangers.clone_from(&look.strangers);
        let held = look.held.iter().filter(|name| **name != self.resource.name);
        facts.held = held.cloned().collect();
        facts.maintenance.clone_from(&look.maintenance);
        facts
            .interrupted_change
            .clone_from(&look.interrupted_change);
        // What `drbdadm adjust` would do; nothing if the configuration cannot be used.
        if let (Some(running), Some(family)) = (running, &look.family) {
            match self.conf.adjustment(running, family) {
                Ok(steps) => {
                    facts.differs = steps.iter().map(ToString::to_string).collect();
                    facts.drift = adjust::drift(&steps, running, family.dialect);
                    facts.differs_offline = adjust::disruptive(&steps);
                }
                Err(why) => facts.differs = vec![why],
            }
        }
        if let Some(drbd) = &drbd {
            self.gather_confirmation(drbd, look, &mut facts);
            facts.volume_users =
                self.volume_users(drbd, inside.as_ref().map(|i| &i.containers), look);
        }
        if !self.scope.moves_service {
            let others = look
                .ours(self)
                .iter()
                .filter(|name| **name != self.resource.name);
            facts.also_ours = others.cloned().collect();
        }
        let hung = drbd.as_ref().and_then(|drbd| self.hung_disk(drbd));
        facts.disks = self.disks(drbd.as_ref(), &facts.ledger, hung.as_ref());
        facts.disk_mismatches = self.disk_mismatches(&facts.disks, &facts.ledger);
        facts.unconverted = self.unconverted(&facts.disks, look);
        if self.scope.disk_holders {
            facts.disk_holders = self.disk_holders(&facts, look);
        }
        let size = |disk: &Path, noted| look.size(disk, noted);
        facts.backing = self.backing(&facts.ledger, look.family.as_ref(), size);
        // Only plans tell how long a step will take, or change a partition that is in use.
        if quiet.is_none() {
            facts.timings = self.records.timings();
        }
        if hung.is_none() && (quiet.is_none() || !drbd.as_ref().is_some_and(Drbd::attached)) {
            facts.whole_disks = self.whole_disks();
        }
        let names = self.names_for_helper(Some(&minors_of(drbd.as_ref())));
        let existing_reports = |dir| {
            let paths = report_paths(dir, &names).into_iter();
            paths.filter(|path| look.helper_reports.contains(path))
        };
        let read_reports = |dir| {
            existing_reports(dir)
                .filter_map(|path| bounded_read::read_to_string(path, Limit::STATE).ok())
        };
        // Of a resync to this node, in this boot, since which none has begun.
        facts.resync_ended = read_reports(CURRENT_DIR).max();
        let received = running.and_then(|it| super::drbd::received(it, &facts.boot_id));
        let counts = received.zip(facts.ledger.received_counters_in_boot(&facts.boot_id));
        facts.received_writes = counts.is_some_and(|(now, then)| now.has_writes_since(then));
        // The links spare most calls a look into the state directory.
        let is_linked = |dir| existing_reports(dir).next().is_some();
        if is_linked(crate::state::damage::DIR) {
            facts.damage_verdict = self.records.damage();
            facts.damaged = facts.damage_verdict.as_ref().map(|it| it.since.clone());
            facts.refused_as_source = self.records.has_refused_as_source(std::time::UNIX_EPOCH);
        }
        let recorded =
            || is_linked(crate::state::guards::AHEAD_OF_PEER_LINKS_DIR).then(|| self.diverged())?;
        facts.split_brain = match &drbd {
            // DRBD calls the nodes connected while its handler refuses the resync.
            Some(drbd) if drbd.connected() => (!drbd.settled()).then(recorded).flatten(),
            _ => (read_reports(SPLIT_BRAIN_DIR).next().or_else(recorded))
                .or_else(|| is_linked(SPLIT_BRAIN_DIR).then(|| "an unknown time".into())),
        };
        match inside {
            Some(inside) => {
                unseen.extend(inside.unseen);
                mount.store = inside.mount;
                mount.lxcpath_exists = inside.lxcpath_exists;
                mount.holders = inside.holders;
                facts.store = inside.record;
                facts.snapshots = inside.snapshots;
                facts.lxcpath = inside.lxcpath;
                facts.data_users = inside.data_users;
                facts.containers = inside.containers;
                facts.unplaced_containers = inside.unplaced;
                facts.checks = inside.checks;
                facts.backups = inside.backups;
                facts.container_backups = inside.container_backups;
                facts.interrupted_moves = inside.interrupted_moves;
                facts.hook_failure = self.hook_failure();
            }
            // Not mounted, or not readable now: then nothing in it counts as missing.
            None => {
                mount.lxcpath_exists = mount.store.is_some();
                facts.containers = match &mount.store {
                    Some(_) => self.monitored_containers(),
                    None => self.container_facts(false),
                };
            }
        }
        // If a module reports no version, it is unknown until it is loaded.
        if let Some(version) = &look.version {
            facts.conf.not_of_release = self.conf.not_of_release(version);
            facts.conf.left_out = self.conf.left_out(version);
            if facts.conf.not_of_release.is_empty() {
                facts.conf.advice.extend(self.conf.unread(version));
            }
        }
        for (number, volume) in &mut facts.conf.volumes {
            let running = drbd.as_ref().and_then(|drbd| drbd.device(*number));
            volume.device = conf::device_node(volume, running);
        }
        if let Some(links) = &look.links {
            facts.bridges = self.bridges(&facts, links);
            if !self.conf.any_address {
                facts.conf.foreign_address = self.foreign_address(links);
            }
        }
        let by_pacemaker = cib::managed(Path::new("/"), &self.resource.name, &self.name);
        let by_pacemaker = by_pacemaker.and_then(|managed| managed.outdated);
        // What this node has recorded itself is over as soon as it has the data.
        let has_all = facts.resync_ended.is_some() || drbd.as_ref().is_some_and(Drbd::is_current);
        let recorded = facts.ledger.outdated.clone().filter(|_| !has_all);
        facts.outdated = by_pacemaker
            .map(|id| format!("Pacemaker's constraint {id}"))
            .or(recorded);
        facts.record_unseen =
            crate::state::arbiter::is_arbiter_record_unread(&self.local.state_dir, &self.resource);
        facts.unseen = unseen;
        facts.mount = mount;
        facts.module.clone_from(&look.module);
        facts.drbd = drbd;
        Ok(facts)
    }

    /// What can be read from the mounted file system; `None` while the kernel suspends its I/O,
    /// which is then noted in `drbd`.
    ///
    /// Every access to the store blocks while its I/O is suspended, and that is when `status` and
    /// `takeover` are needed. So another thread reads it, and is abandoned if DRBD suspends I/O
    /// meanwhile: until DRBD has noticed the loss of its peer, nothing else shows that a write
    /// waits. That thread changes nothing and does not have the resource's lock. A status also
    /// abandons it if the store does not respond, and no further one begins until it has ended.
    fn inside(
        &self,
        store: &StoreMount,
        drbd: &mut Option<Drbd>,
        look: &Arc<HostSnapshot>,
        unseen: &mut Vec<Unseen>,
    ) -> Result<Option<StoreContents>> {
        let held = |drbd: &Option<Drbd>| drbd.as_ref().is_some_and(|d| d.suspended.is_some());
        if held(drbd) {
            return Ok(None);
        }
        let mount = &self.resource.mount;
        let (sender, receiver) = mpsc::channel();
        let (mut reader, mut sender) = (Reader::left_in(mount), Some(sender));
        let waits = Arc::clone(&self.snapshots.waiting);
        let result = loop {
            if let Some(sender) = sender.take_if(|_| reader.strong_count() == 0) {
                reader = self.start_reader(store, look, sender)?;
            }
            match receiver.recv_timeout(pause(Arc::strong_count(&waits) - 1)) {
                Ok(inside) => return inside.map(Some),
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(Error::new(
                        ErrorKind::Observe,
                        "the thread that reads the store exited without a result",
                    ));
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
            // Shared with all stores that wait as well.
            let state = self.state_since(Instant::now().checked_sub(ASK_AGAIN))?;
            let now = state.resource(&self.resource.name).map(|r| self.seen(r));
            if held(&now) {
                *drbd = now;
                break Ok(None);
            }
            if self.records.abandoned.load(Ordering::SeqCst) {
                break Err(Error::new(ErrorKind::Observe, "abandoned at its deadline"));
            }
            if self.shows() && reader.upgrade().is_some_and(|reader| reader.is_blocked()) {
                unseen.push(not_responding(mount));
                break Ok(None);
            }
        };
        Reader::abandon(reader, mount);
        result
    }

    fn start_reader(
        &self,
        store: &StoreMount,
        look: &Arc<HostSnapshot>,
        sender: mpsc::Sender<Result<StoreContents>>,
    ) -> Result<Weak<Reader>> {
        let mut node = self.detached();
        node.records.own_lock = None;
        // The thread needs no connection to DRBD, and the existing one stays here.
        self.drbd.replace(node.drbd.take());
        let (store, look, reader) = (store.clone(), Arc::clone(look), Arc::<Reader>::default());
        let handle = Arc::downgrade(&reader);
        let started = threads::spawn("ha-look", move || {
            reader.enter();
            // The receiver may have given up.
            let _ = sender.send(node.look_inside(store, &look));
        });
        started.map(|_| handle).map_err(|e| {
            Error::io(
                ErrorKind::Observe,
                "cannot start a thread to read the store",
                e,
            )
        })
    }

    fn look_inside(&self, mount: StoreMount, look: &HostSnapshot) -> Result<StoreContents> {
        let btrfs = mount.fs_type == "btrfs";
        let mut inside = StoreContents {
            mount: Some(read_mount(&self.resource.mount, mount)),
            lxcpath_exists: self.resource.lxcpath.is_dir(),
            ..StoreContents::default()
        };
        if btrfs {
            let unseen = &mut inside.unseen;
            let record = owner::read(&self.resource.mount);
            inside.record = seen(unseen, UnseenKind::OwnerRecord, record);
            inside.snapshots = seen(unseen, UnseenKind::Snapshots, self.snapshot_facts());
            inside.lxcpath = seen(unseen, UnseenKind::Containers, self.defined());
            if let Some(data) = &self.scope.users_of {
                let users = self.users(data, Owner::MayRun).map_err(|e| {
                    Error::new(
                        ErrorKind::Observe,
                        "cannot tell who uses the container's data",
                    )
                    .caused_by(e)
                });
                inside.data_users = Some(seen(unseen, UnseenKind::Containers, users));
            }
            inside.checks = checks::last_check_summaries(&self.resource.mount);
            if self.shows() {
                inside.backups =
                    backups::recorded_and_never_run_jobs(&self.resource.mount, &self.resource.name);
                inside.container_backups = backups::containers(&self.resource);
                inside.interrupted_moves =
                    crate::state::change::interrupted_moves(&self.resource.lxcpath);
            }
        }
        inside.containers = self.container_facts(inside.lxcpath_exists);
        let mut running = self.unplaced_containers(&inside.lxcpath);
        inside.unplaced = running.keys().cloned().collect();
        if self.scope.holders {
            running.extend(inside.containers.clone());
            inside.holders = self.foreign_holders(&running, look);
        }
        Ok(inside)
    }

    /// The resource as reported by the kernel; `None` if it has none of that name.
    pub(super) fn snapshot(&self) -> Result<Option<Drbd>> {
        let state = self.state_of_drbd()?;
        let seen = state.resource(&self.resource.name);
        Ok(seen.map(|r| self.seen(r)))
    }

    /// Reads the state of all DRBD resources from the kernel.
    pub fn state_of_drbd(&self) -> Result<Arc<drbd_nl::State>> {
        self.state_since(None)
    }

    pub(super) fn state_since(
        &self,
        since: Option<std::time::Instant>,
    ) -> Result<Arc<drbd_nl::State>> {
        let limit = self
            .records
            .held_lock()
            .map_or(SNAPSHOT, |_| OPERATION_DUMP_TIMEOUT);
        let read = || self.with_drbd(|drbd| drbd.snapshot(limit));
        self.waiting(|| self.snapshots.drbd.since(since, read))
            .map_err(|e| {
                let kind = match e.kind() {
                    drbd_nl::ErrorKind::Permission => ErrorKind::Permission,
                    _ => ErrorKind::Observe,
                };
                if e.kind() == drbd_nl::ErrorKind::ModuleNotLoaded {
                    // Without the kernel's advice to load the module: loaded by hand it would call another helper.
                    return Error::new(kind, "the module drbd is not loaded").remedy(format!(
                        "run `failover up {}`; it loads the module",
                        self.resource.name
                    ));
                }
                Error::new(kind, "DRBD's state cannot be read").caused_by(e)
            })
    }

    /// What the mount table shows. The store itself is not accessed.
    pub(super) fn mount(&self) -> Result<MountFacts> {
        Ok(self.mount_in(&Mounts::now()?, &self.recent_device(), None))
    }

    fn mount_in(&self, mounts: &Mounts, device: &Path, quiet: Option<&IdleCache>) -> MountFacts {
        let target = &self.resource.mount;
        let mut facts = MountFacts::default();
        for (mount, is_store) in mounts.with(device) {
            if mount.mount_point == *target {
                if is_store {
                    facts.occupied_by = None;
                    facts.store = Some(store_mount(mount));
                } else {
                    facts.store = None;
                    facts.occupied_by = Some(mount.source.to_string_lossy().into_owned());
                }
            } else if is_store {
                facts.elsewhere.push(mount.mount_point.clone());
            }
        }
        let look = || {
            let has_entries = || fs::read_dir(target).is_ok_and(|mut all| all.next().is_some());
            let missing = !target.is_dir();
            (missing, !missing && has_entries())
        };
        let mounted = facts.store.is_some() || facts.occupied_by.is_some();
        let (missing, has_entries) = match quiet {
            _ if mounted => (false, false),
            Some(quiet) => quiet.or(target, look),
            None => look(),
        };
        facts.point_exists = !missing;
        facts.point_has_entries = has_entries;
        facts
    }

    /// This node's first address in drbd.conf that none of these interfaces has.
    pub(super) fn foreign_address(&self, links: &[node_ops::links::Link]) -> Option<String> {
        let has = |ip: std::net::IpAddr| {
            let addresses = links.iter().flat_map(|l| &l.addresses);
            ip.is_unspecified() || addresses.into_iter().any(|a| a.address() == ip)
        };
        let mut ours = self.conf.paths.iter().map(|p| p.ours.ip());
        ours.find(|ip| !has(*ip)).map(|ip| ip.to_string())
    }

    fn bridges(&self, facts: &Facts, links: &[node_ops::links::Link]) -> BTreeMap<String, bool> {
        let link = |name: &String| links.iter().find(|l| l.name == *name);
        let placed = self
            .resource
            .containers
            .iter()
            .flat_map(|c| &c.addresses)
            .map(|a| &a.bridge);
        let configured = facts.containers.values().flat_map(|c| &c.bridges);
        // The placement may name the parent of a macvlan; a veth needs a bridge.
        let placed = placed.map(|name| (name.clone(), link(name).is_some()));
        let configured =
            configured.map(|name| (name.clone(), link(name).is_some_and(|l| l.is_bridge())));
        placed.chain(configured).collect()
    }
}

impl Records {
    fn operations(&self, quiet: Option<&IdleCache>) -> Operations {
        let look = || {
            let mut unseen = Vec::new();
            let journal = seen(
                &mut unseen,
                UnseenKind::Journal,
                self.journal.read_unsettled(),
            );
            Operations {
                open: ha_core::exec::journal::open_operation(&journal.records),
                damage: journal.unreadable.iter().map(ToString::to_string).collect(),
                working: lock::find_holder(self.state.path()),
                unseen,
            }
        };
        match quiet {
            // Nothing is written to the journal before the lock is taken, which leaves its trace.
            Some(quiet) => quiet.or(&Lock::file_path(self.state.path()), look),
            None => look(),
        }
    }
}

fn not_responding(mount: &Path) -> Unseen {
    let mount = mount.display();
    Unseen {
        kind: UnseenKind::Containers,
        why: format!(
            "store {mount} does not respond: it is frozen (`fsfreeze -u {mount}` thaws it), or a disk or a container's monitor hangs"
        ),
        remedy: None,
        damaged: false,
    }
}

pub(super) fn container_state(state: lxc_rs::State) -> ContainerState {
    match state {
        lxc_rs::State::Stopped => ContainerState::Stopped,
        lxc_rs::State::Running => ContainerState::Running,
        lxc_rs::State::Frozen => ContainerState::Frozen,
        other => ContainerState::Other(other.as_str().to_owned()),
    }
}

fn store_mount(mount: &node_ops::mounts::Mount) -> StoreMount {
    StoreMount {
        source: mount.source.clone().into(),
        fs_type: mount.fs_type.to_string_lossy().into_owned(),
        fsid: None,
        read_only: mount.is_read_only() || mount.is_superblock_read_only(),
        size: None,
        free: None,
        device_errors: Vec::new(),
    }
}

/// With the values that the file system itself reports.
pub(super) fn read_mount(target: &Path, mount: StoreMount) -> StoreMount {
    let dir = fs::File::open(target).ok();
    let devices = dir.as_ref().and_then(|dir| btrfs_ops::devices(dir).ok());
    let size = devices.map(|all| all.iter().map(|d| d.total.0).sum());
    let device_errors = dir.as_ref().map(super::space::device_errors);
    let fsid = dir
        .and_then(|dir| btrfs_ops::filesystem_info(&dir).ok())
        .map(|info| info.fsid.to_string());
    let free = nix::sys::statvfs::statvfs(target)
        .ok()
        .map(|s| s.blocks_available().saturating_mul(s.fragment_size()));
    StoreMount {
        fsid,
        size,
        free,
        device_errors: device_errors.unwrap_or_default(),
        ..mount
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::fmt::Write;
    use std::fs;
    use std::path::Path;
    use std::sync::Arc;

    use super::super::Node;
    use super::super::host_snapshot::{HostSnapshot, SnapshotCache};
    use ha_core::placement::Placement;

    /// The number of reads by this thread.
    fn reads() -> usize {
        let io = fs::read_to_string("/proc/thread-self/io").unwrap();
        let count = io.lines().find_map(|line| line.strip_prefix("syscr: "));
        count.unwrap().parse().unwrap()
    }

    /// The placement of so many stores, with their files in `dir`.
    fn placed(dir: &Path, stores: usize) -> Placement {
        let (state, conf) = (dir.join("state"), dir.join("drbd.conf"));
        let mut placement = format!(
            "version = 1\n[local]\nstate_dir = \"{}\"\ndrbd_conf = \"{}\"\n",
            state.display(),
            conf.display()
        );
        let mut text = String::new();
        for n in 0..stores {
            write!(
                placement,
                "[[resource]]\nname = \"r{n}\"\nmount = \"/srv/s{n}\"\nlxcpath = \"/srv/s{n}/c\"\nowner = \"node1\"\n\
                 nodes.node1.address = \"10.0.254.1\"\nnodes.node2.address = \"10.0.254.2\"\n"
            )
            .unwrap();
            write!(
                text,
                "resource r{n} {{ device /dev/drbd{n}; disk /dev/none{n}; meta-disk internal;\n\
                 on node1 {{ address 10.0.254.1:{port}; }} on node2 {{ address 10.0.254.2:{port}; }} }}\n",
                port = 7788 + n
            )
            .unwrap();
            fs::create_dir_all(state.join(format!("r{n}"))).unwrap();
            fs::write(state.join(format!("r{n}/ledger.json")), "{\"version\": 1}").unwrap();
        }
        fs::write(&conf, text).unwrap();
        Placement::parse(&placement, "test").unwrap()
    }

    /// The number of reads for so many stores.
    fn looks_at(stores: usize) -> usize {
        let dir = tempfile::tempdir().unwrap();
        let placement = placed(dir.path(), stores);
        let names: Vec<_> = placement
            .resources
            .iter()
            .map(|r| r.name.as_str())
            .collect();
        let before = reads();
        let mut nodes = Node::several(&placement, &names, "node1", dir.path()).unwrap();
        for node in &mut nodes {
            node.ask_holders(false);
            node.only_shows();
        }
        let look = Arc::new(HostSnapshot::take(&nodes[0]).unwrap());
        let all = super::by(&look, &nodes.iter().collect::<Vec<_>>());
        let read = reads() - before;
        for facts in all {
            let facts = facts.unwrap();
            assert_eq!((facts.ledger.version, facts.conf.problem), (1, None));
        }
        read
    }

    /// Each store adds only its own files; common files are not read again.
    #[test]
    fn files_common_to_all_stores_are_read_once_per_gathering() {
        let (few, many) = (looks_at(10), looks_at(60));
        assert!(many - few <= 50 * 2, "10 stores: {few} reads, 60: {many}");
    }

    #[test]
    fn overlapping_host_snapshots_share_one_search_for_mount_holders() {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::new(&placed(dir.path(), 1), "r0", "node1", dir.path()).unwrap();
        let looks = SnapshotCache::default();
        let search = |look: &HostSnapshot| {
            let mut which = None;
            look.holders(&looks, |all| {
                which = Some(std::ptr::from_ref(all));
                Ok(Vec::new())
            });
            which.unwrap()
        };
        let [first, second] = [(); 2].map(|()| HostSnapshot::take(&node).unwrap());
        assert_eq!(search(&first), search(&second));
        let later = HostSnapshot::take(&node).unwrap();
        assert_ne!(search(&later), search(&first));
    }

    #[test]
    fn polling_rate_stays_bounded_with_more_than_ten_unresponsive_stores() {
        assert_eq!([1, 10].map(super::pause), [super::ASK_AGAIN; 2]);
        for waiting in 11..300 {
            let checks = waiting as f64 / super::pause(waiting).as_secs_f64();
            assert!(checks < 34.0, "{waiting} stores: {checks} a second");
        }
    }
}
