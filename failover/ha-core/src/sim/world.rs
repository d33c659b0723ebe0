//! The facts and the fence device of a simulated node.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::{FSID, Model};
use crate::base::error::Result;
use crate::exec::journal::{self, Record};
use crate::exec::world::{Done, Failure, FailureKind, World};
use crate::model::action::Action;
use crate::model::evidence::{FenceEvidence, Fencer, Power};
use crate::model::facts::{
    BackingDisk, BackingFacts, Conf, ConfPeer, ConfVolume, ContainerFacts, ContainerState, Disk,
    Drbd, Facts, Link, MountFacts, PeerFacts, PeerVolume, QuorumFacts, SnapshotFacts, StoreMount,
    UUID_JUST_CREATED, VolumeFacts,
};

/// One node of a [`Model`].
#[derive(Clone, Debug)]
pub struct SimWorld {
    cluster: Rc<RefCell<Model>>,
    node: String,
    interrupted: Rc<Cell<bool>>,
}

impl SimWorld {
    /// Creates the view of a shared cluster from one of its nodes.
    #[must_use]
    pub fn new(cluster: &Rc<RefCell<Model>>, node: &str) -> Self {
        SimWorld {
            cluster: Rc::clone(cluster),
            node: node.into(),
            interrupted: Rc::default(),
        }
    }

    /// The flag that cancels the operation.
    #[must_use]
    pub fn interrupt(&self) -> Rc<Cell<bool>> {
        Rc::clone(&self.interrupted)
    }
}

impl World for SimWorld {
    fn facts(&mut self) -> Result<Facts> {
        Ok(self.cluster.borrow().facts(&self.node))
    }

    fn perform(
        &mut self,
        action: &Action,
        evidence: &[FenceEvidence],
        _deadline: Duration,
    ) -> std::result::Result<Done, Failure> {
        self.cluster
            .borrow_mut()
            .step(&self.node, action, evidence, self.interrupted.get())
    }

    /// It ends when it is asked for the second time.
    fn perform_beside(
        &mut self,
        action: &Action,
        deadline: Duration,
    ) -> Option<std::result::Result<Done, Failure>> {
        let task = (self.node.clone(), action.clone());
        {
            let under_way = &mut self.cluster.borrow_mut().under_way;
            let known = under_way.iter().position(|known| *known == task);
            let Some(known) = known else {
                under_way.push(task);
                return None;
            };
            under_way.swap_remove(known);
        }
        Some(self.perform(action, &[], deadline))
    }

    /// Time is simulated, and advances without waiting.
    fn rest(&self) {}

    fn journal(&mut self, record: &Record) -> Result<()> {
        let mut cluster = self.cluster.borrow_mut();
        if let Some(node) = cluster.nodes.get_mut(&self.node) {
            node.journal.push(record.clone());
        }
        Ok(())
    }

    fn interrupted(&self) -> bool {
        self.interrupted.get()
    }

    fn now(&self) -> Duration {
        let cluster = self.cluster.borrow();
        cluster.now + cluster.nodes[&self.node].ahead
    }

    fn wall(&self) -> String {
        self.cluster.borrow().wall(&self.node)
    }
}

impl Model {
    /// The facts that the node `name` would gather. Panics if there is no such node.
    pub fn facts(&self, name: &str) -> Facts {
        let node = &self.nodes[name];
        let others = self.others(name);
        let mut facts = Facts {
            node: name.to_owned(),
            resource: self.resource.name.clone(),
            boot_id: format!("boot-{}", node.boot),
            privileged: true,
            ledger: node.ledger.clone(),
            drift: node.drift.clone(),
            open: journal::open_operation(&node.journal),
            ..Facts::default()
        };
        facts.conf = Conf {
            path: "/etc/drbd.conf".into(),
            peers: others
                .iter()
                .map(|n| (n.clone(), ConfPeer::default()))
                .collect(),
            protocol: Some("C".into()),
            fencing: self.freezes.then(|| "resource-and-stonith".into()),
            ..Conf::default()
        };
        facts.conf.volumes.insert(
            0,
            ConfVolume {
                minor: 0,
                device: "/dev/drbd0".into(),
                disk: "/dev/vda".into(),
                peer_minors: others.into_iter().map(|n| (n, 0)).collect(),
            },
        );
        facts.module.loaded = node.loaded;
        facts.split_brain = node.split_brain.then(|| "then".into());
        facts.drbd = self.drbd(name);
        facts.backing.insert(
            0,
            BackingFacts {
                size: self.offered,
                noted: Some(self.offered),
                offers: Some(self.offered),
                may_skip_log: false,
            },
        );
        if !node.attached && self.resource.has_data(name) {
            let disk = if let Some(from) = node.grown_from {
                BackingDisk::Grown { from }
            } else if node.metadata {
                BackingDisk::Metadata {
                    just_created: false,
                    needs_activity_log: node.needs_log,
                    current_uuid: 0,
                    consistent: true,
                }
            } else {
                BackingDisk::Blank
            };
            facts.disks.insert(0, disk);
        }
        if let Some(whole) = &node.whole {
            facts.whole_disks.insert(0, whole.clone());
        }
        facts.mount = MountFacts {
            point_exists: true,
            lxcpath_exists: node.mounted,
            store: node.mounted.then(|| StoreMount {
                source: "/dev/drbd0".into(),
                fs_type: "btrfs".into(),
                fsid: Some(FSID.into()),
                size: Some(self.formatted),
                ..StoreMount::default()
            }),
            elsewhere: if node.rescue {
                vec![self.resource.rescue_mount()]
            } else {
                Vec::new()
            },
            ..MountFacts::default()
        };
        if node.mounted {
            for (container, name) in &node.data.snapshots {
                let mut snapshot = SnapshotFacts::default();
                snapshot.name.clone_from(name);
                snapshot.taken = Some("then".into());
                facts
                    .snapshots
                    .entry(container.clone())
                    .or_default()
                    .push(snapshot);
            }
            let placed = self.resource.containers.iter().map(|c| &c.name);
            facts.lxcpath = placed.chain(&node.data.restored).cloned().collect();
        }
        facts.store = node.data.owner.as_deref().cloned().filter(|_| node.mounted);
        for spec in &self.resource.containers {
            let state = node.mounted.then(|| {
                if node.running.contains(&spec.name) {
                    ContainerState::Running
                } else {
                    ContainerState::Stopped
                }
            });
            let mut container = ContainerFacts::new(state);
            container.kept_stopped = node.mounted && node.data.kept_stopped.contains(&spec.name);
            facts.containers.insert(spec.name.clone(), container);
        }
        facts
    }

    /// Performs an action or its injected fault, then checks the invariants.
    pub fn step(
        &mut self,
        name: &str,
        action: &Action,
        evidence: &[FenceEvidence],
        interrupted: bool,
    ) -> std::result::Result<Done, Failure> {
        self.pass(Duration::from_millis(10));
        if let Some(i) = self
            .faults
            .iter()
            .position(|f| f.node == name && f.step == action.name())
        {
            let fault = self.faults.remove(i);
            return Err(Failure::new(
                fault.kind,
                format!("{} made to fail", fault.step),
            ));
        }
        if interrupted && action.awaits_peer() {
            return Err(Failure::interrupted());
        }
        let result = self.perform(name, action, evidence);
        if matches!(&result, Err(e) if e.kind == FailureKind::Pending) {
            return result;
        }
        self.settle();
        let after = format!("{} on {name}", action.name());
        self.audit(&after);
        result
    }

    /// DRBD's state on the node `name`; `None` if the resource is down. Panics if there is no such node.
    pub fn drbd(&self, name: &str) -> Option<Drbd> {
        let node = &self.nodes[name];
        if !node.configured {
            return None;
        }
        let mut drbd = Drbd::bare();
        drbd.role = node.role;
        let disk = if node.attached {
            node.disk
        } else {
            Disk::Diskless
        };
        let mut volume = VolumeFacts::new(0, disk);
        volume.size = Some(self.used);
        for (other, peer) in self.nodes.iter().filter(|(other, _)| *other != name) {
            let connected = self.connected(name, other);
            let mut facts = PeerFacts::unknown();
            facts.diskless = !self.resource.has_data(other);
            facts.link = Some(match (connected, node.calls.contains(other)) {
                (true, _) => Link::Connected,
                (false, true) => Link::Connecting,
                (false, false) => Link::StandAlone,
            });
            let mut copy = PeerVolume::new(Disk::Unknown);
            if connected {
                facts.role = peer.role;
                copy.disk = if peer.attached {
                    peer.disk
                } else {
                    Disk::Diskless
                };
            }
            if let Some((role, disk, _)) = node.unnoticed.get(other) {
                facts.link = Some(Link::Connected);
                facts.role = *role;
                copy.disk = *disk;
            }
            if disk == Disk::Inconsistent && copy.disk == Disk::Inconsistent {
                volume.current_uuid = Some(UUID_JUST_CREATED);
            }
            let differs = node.differs && peer.differs;
            facts.unconfirmed = node.unconfirmed.contains(other) && !differs;
            copy.out_of_sync_kib = Some(match (differs, facts.unconfirmed) {
                (true, _) => 128,
                (_, true) => 16,
                _ => 0,
            });
            facts.volumes.insert(0, copy);
            drbd.peers.insert(other.clone(), facts);
        }
        drbd.volumes.insert(0, volume);
        let policy = if self.freezes {
            "resource-and-stonith"
        } else {
            "dont-care"
        };
        drbd.fencing = Some(policy.into());
        drbd.quorum = self
            .quorum
            .then(|| QuorumFacts::new("majority", self.quorate(name)));
        if node.lost.iter().any(|n| !node.unnoticed.contains_key(n)) {
            drbd.suspended = Some(Drbd::FENCING.into());
            drbd.suspended_for_fencing = true;
        }
        Some(drbd)
    }
}

/// The fence device of a simulated cluster.
#[derive(Clone, Debug)]
pub struct SimFencer {
    cluster: Rc<RefCell<Model>>,
}

impl SimFencer {
    /// Creates a working fence device.
    #[must_use]
    pub fn new(cluster: &Rc<RefCell<Model>>) -> Self {
        SimFencer {
            cluster: Rc::clone(cluster),
        }
    }
}

impl Fencer for SimFencer {
    fn status(&mut self, node: &str) -> Result<Power> {
        let on = self
            .cluster
            .borrow()
            .nodes
            .get(node)
            .is_some_and(|n| n.powered);
        Ok(if on { Power::On } else { Power::Off })
    }

    fn off(&mut self, node: &str) -> Result<()> {
        self.cluster.borrow_mut().power_off(node);
        Ok(())
    }

    fn describe(&self) -> String {
        "the simulated switch".into()
    }
}
