//! Presents the simulated state in the types that the supervisor reads.

use std::fmt::Write;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ha_arbiter::quorum::Counted;
use ha_core::model::records::ledger::Ledger;
use ha_failover::disarmed::{Disarmed, Mode};
use ha_failover::facts::{
    Conf, ConfPeer, ConfProblem, ConfVolume, ContainerFacts, ContainerState, Disk, Drbd, Link,
    PeerFacts, PeerVolume, Protocol, QuorumFacts, Replication, Role, StoreMount, VolumeFacts,
};
use ha_failover::{Facts, Placement, Resource, journal};
use serde_json::{from_value, json};

use super::regression::Regression;
use super::scenario::{Cluster, Kind, NODES, Topology};
use super::world::{At, World};
use crate::error::Result;
use crate::host::{LocalState, Modes, Name, Reading, StoreReading, StoreSetup};
use crate::startup::{self, Saved};

/// Each store prefers another node.
pub(super) fn resource(cluster: &Cluster, store: usize) -> Resource {
    let mut text = format!(
        "version = 2\n[[resource]]\nname = 'r{store}'\nmount = '/srv/{store}'\n\
         lxcpath = '/srv/{store}/lxc'\nclient_network = [{{ interface = 'br0' }}]\n\
         disk_timeout = '{}s'\n\
         container = [{{ name = 'db', ready.tcp = '10.1.0.2:80', start_deadline = '30s', stop_deadline = '10s' }}]\n",
        cluster.disk_timeout
    );
    if cluster.fence_device {
        text += "fence = { method = 'command', status = ['/status', '{node}'], off = ['/off', '{node}'], on = ['/on', '{node}'] }\n";
    }
    for (node, name) in NODES[..cluster.nodes()].iter().enumerate() {
        let _ = writeln!(
            text,
            "[[resource.node]]\nname = '{name}'\nssh = '{name}'\naddress = '{}'",
            address(node)
        );
        if node >= cluster.replicas() {
            text += "kind = 'diskless'\n";
        } else if node == store % cluster.replicas() {
            text += "preference = 1\n";
        }
    }
    let _ = writeln!(
        text,
        "[resource.automatic]\nlease = '{}ms'\ncalm = '1m'",
        cluster.lease
    );
    for (applies, keys) in [
        (
            cluster.uses_etcd(),
            "engine = 'etcd'\nendpoints = ['http://127.0.0.1:2379']\n",
        ),
        (!cluster.uses_etcd(), "engine = 'quorum'\n"),
        (cluster.grace == 0, "timing = 'fast'\n"),
        (cluster.heartbeat, "heartbeat = { port = 7700 }\n"),
        (
            cluster.client_lease,
            &*format!("client_lease = '{}ms'\n", cluster.client_lease_length()),
        ),
        (cluster.failback, "failback = 'when-calm'\n"),
    ] {
        text += if applies { keys } else { "" };
    }
    Placement::parse(&text, "simulation")
        .expect("a valid placement")
        .resources
        .remove(0)
}

/// The replication address of a node.
pub(super) fn address(node: usize) -> IpAddr {
    IpAddr::from([10, 0, 254, [1, 2, 3][node]])
}

impl World {
    pub(super) fn setup(&self, at: At) -> Result<StoreSetup> {
        let (replica, boot) = (&self[at], self.machines[at.node].boots);
        let recall = |(generation, saved_in)| Counted::recalled(generation, saved_in == boot);
        let saved = Saved {
            store: Some(format!("store{}", at.store)),
            renewed: replica.volatile.renewed,
            known: replica.files.known,
            manual_marker: replica.files.manual_marker.clone(),
            counted: replica.files.vote.map(recall).unwrap_or_default(),
            flaps: replica.files.flaps.clone(),
            ..Saved::default()
        };
        let setup =
            startup::store_setup(&self.stores[at.store].resource, &self.facts(at), 0, saved)?;
        // A reload on one node stands for one on all.
        Ok(StoreSetup {
            digest: String::new(),
            ..setup
        })
    }

    pub(super) fn boot_id(&self, node: usize) -> String {
        self.machines[node].boots.to_string()
    }

    pub(super) fn ledger(&self, at: At) -> Ledger {
        let mut ledger = self[at].files.ledger.clone();
        ledger.handed_back = self.has_at(at, Kind::HandedBack);
        ledger
    }

    /// What the planner gets.
    pub(super) fn facts(&self, at: At) -> Facts {
        let (replica, volatile) = (&self[at], &self[at].volatile);
        let mut facts = Facts::default();
        NODES[at.node].clone_into(&mut facts.node);
        facts.resource = self.stores[at.store].name.to_string();
        (facts.boot_id, facts.privileged) = (self.boot_id(at.node), true);
        (facts.conf, facts.module.loaded) = (self.conf(at), true);
        facts.drbd = replica.drbd.up.then(|| self.drbd_facts(at));
        facts.ledger = self.ledger(at);
        facts.open = journal::open_operation(&replica.files.journal);
        if self.has(at.node, Kind::Maintenance) {
            facts.maintenance = from_value(json!({"reason": "upgrade", "since": ""})).ok();
        }
        if replica.drbd.disk.is_none() && !self.disk_works(at) {
            let unusable = from_value(json!({"holds": "unusable", "why": "it has failed"}));
            facts.disks.insert(0, unusable.expect("a backing disk"));
        }
        (facts.mount.point_exists, facts.mount.lxcpath_exists) = (true, volatile.mounted);
        facts
            .mount
            .holders
            .extend(volatile.shell.then(|| "a shell".to_owned()));
        facts.mount.store = volatile.mounted.then(|| {
            let mut store = StoreMount::default();
            (store.fs_type, store.read_only) = ("btrfs".to_owned(), volatile.read_only);
            store
        });
        let state = if volatile.populated {
            ContainerState::Running
        } else {
            ContainerState::Stopped
        };
        let container = ContainerFacts::new(volatile.mounted.then_some(state));
        facts.containers.insert("db".to_owned(), container);
        facts
    }

    fn conf(&self, at: At) -> Conf {
        let mut conf = Conf::default();
        if self.has(at.node, Kind::ConfBroken) {
            conf.problem = Some(ConfProblem::Unusable("a brace is missing".to_owned()));
            return conf;
        }
        conf.volumes.insert(0, ConfVolume::default());
        let peers = self.peers_of(at).map(|peer| NODES[peer.node].to_owned());
        conf.peers = peers.map(|peer| (peer, ConfPeer::default())).collect();
        conf.notices_within = Some(Duration::from_millis(self.cluster.detection));
        if self.cluster.uses_etcd() {
            conf.fencing = Some("resource-and-stonith".to_owned());
        } else {
            conf.quorum.quorum = Some(self.quorum_setting().to_owned());
            conf.quorum.on_no_quorum = Some("io-error".to_owned());
        }
        conf
    }

    fn quorum_setting(&self) -> &'static str {
        match self.cluster.topology {
            Topology::QuorumPair => "majority",
            _ => "2",
        }
    }

    pub(super) fn reading(&mut self, node: usize, inspect: &[Name]) -> Reading {
        let responsive = !self.has(node, Kind::StateDirHung);
        let mut reading = Reading {
            foreign_helper: self
                .has(node, Kind::ForeignHelper)
                .then(|| "/sbin/drbdadm".into()),
            modes: responsive.then(|| self.modes(node)),
            ..Reading::default()
        };
        for at in self.stores_on(node) {
            if self[at].drbd.up {
                let drbd = self[at]
                    .facts
                    .take()
                    .unwrap_or_else(|| Arc::new(self.drbd_facts(at)));
                self[at].facts = Some(Arc::clone(&drbd));
                let name = self.stores[at.store].name.clone();
                let local = (responsive && inspect.contains(&name)).then(|| self.local_state(at));
                reading.stores.insert(
                    name,
                    StoreReading {
                        drbd,
                        counts: self[at].events,
                        resync_unconfirmed: self[at].unconfirmed.is_some(),
                        local,
                    },
                );
            }
        }
        for (peer, name) in NODES.into_iter().enumerate() {
            if self
                .stores_on(node)
                .any(|at| self[at].drbd.peers[peer].connection.is_some())
            {
                reading.connected.insert(name.to_owned());
            }
        }
        reading
    }

    pub(super) fn wanted_mode(&self) -> Option<Mode> {
        let manual = self.has(0, Kind::ManualMode).then_some(Mode::Ignore);
        manual.or(self.has(0, Kind::Disarmed).then_some(Mode::Freeze))
    }

    fn modes(&self, node: usize) -> Modes {
        let disarmed = self
            .wanted_mode()
            .filter(|_| !self.cluster.uses_etcd())
            .map(|mode| {
                let mut disarmed = Disarmed::unclear();
                disarmed.mode = mode;
                disarmed
            });
        Modes {
            maintenance: self
                .has(node, Kind::Maintenance)
                .then(|| "upgrade".to_owned()),
            disarmed,
        }
    }

    pub(super) fn local_state(&self, at: At) -> LocalState {
        let (volatile, ledger) = (&self[at].volatile, &self[at].files.ledger);
        let is_foreign = volatile
            .lock
            .is_some_and(|(_, agent)| agent.is_none_or(|pid| pid.node != at.node));
        LocalState {
            claimed: ledger.serving && ledger.claimed_in == Some(self.boot_id(at.node)),
            mounted: volatile.mounted,
            epoch: ledger.epoch,
            command: (is_foreign && !volatile.holder_hangs).then(|| "switch".to_owned()),
        }
    }

    fn drbd_facts(&self, at: At) -> Drbd {
        let state = &self[at].drbd;
        let mut drbd = Drbd::bare();
        drbd.role = role(state.primary);
        let mut volume = VolumeFacts::new(at.store as u32, state.disk.unwrap_or(Disk::Diskless));
        volume.current_uuid = Some(state.generation << 1);
        drbd.volumes.insert(0, volume);
        drbd.peers = self
            .peers_of(at)
            .map(|peer| (NODES[peer.node].to_owned(), self.peer_facts(at, peer.node)))
            .collect();
        let fences =
            self.fences(at) || (self.cluster.uses_etcd() && Regression::PolicyFromFile.is_active());
        let policy = if fences {
            "resource-and-stonith"
        } else {
            "dont-care"
        };
        drbd.fencing = (state.disk.is_some() || !self.runs_8_4()).then(|| policy.to_owned());
        drbd.suspended_for_fencing = state.peers.iter().any(|peer| peer.awaited);
        drbd.protocol = Some(Protocol::C);
        drbd.notices_within = Some(Duration::from_millis(self.cluster.detection));
        let waits_for_quorum = state.primary && !state.quorum && self.cluster.suspends;
        drbd.suspended = (drbd.suspended_for_fencing || waits_for_quorum).then(String::new);
        if !self.cluster.uses_etcd() {
            drbd.quorum
                .insert(QuorumFacts::new(self.quorum_setting(), state.quorum))
                .suspends = self.cluster.suspends;
        }
        drbd
    }

    fn peer_facts(&self, at: At, node: usize) -> PeerFacts {
        let peer = self[at].drbd.peers[node];
        let mut facts = PeerFacts::unknown();
        facts.diskless = node >= self.cluster.replicas();
        facts.link = Some(if peer.standalone {
            Link::StandAlone
        } else {
            Link::Connecting
        });
        let mut volume = PeerVolume::new(peer.disk.unwrap_or(Disk::Unknown));
        if peer.connection.is_some() {
            (facts.link, facts.role) = (Some(Link::Connected), role(peer.primary));
            volume.disk = peer.disk.unwrap_or(Disk::Diskless);
            (volume.replication, volume.out_of_sync_kib) = match (self[at].drbd.disk, volume.disk) {
                _ if peer.wedged => (Replication::Busy, Some(4)),
                (Some(Disk::UpToDate), Disk::Inconsistent) => (Replication::SyncSource, Some(4)),
                (Some(Disk::Inconsistent), Disk::UpToDate) => (Replication::SyncTarget, Some(4)),
                (Some(Disk::UpToDate), Disk::UpToDate) if self.has(node, Kind::Verify) => {
                    (Replication::Busy, Some(0))
                }
                _ => (Replication::Idle, Some(0)),
            };
            volume.exchanging_bitmaps = peer.wedged;
            volume.verifying = volume.replication == Replication::Busy
                && !peer.wedged
                && !Regression::VerifyIsResync.is_active();
        }
        volume.lacks_generation = self[at].drbd.disk.is_some() && self[at].ahead_of[node];
        facts.volumes.insert(0, volume);
        facts
    }

    pub(super) fn log_drbd(&mut self, at: At) {
        if self.trace.is_none() {
            return;
        }
        let drbd = self.drbd_facts(at);
        let mut text = format!("{} {}", drbd.role, drbd.volumes[&0].disk);
        for (name, peer) in &drbd.peers {
            let link = peer.link.unwrap_or(Link::StandAlone);
            let _ = write!(text, ", {name} {link} {}", peer.volumes[&0].disk);
        }
        for (applies, word) in [
            (drbd.lacks_quorum(), ", no quorum"),
            (drbd.suspended_for_fencing, ", suspended"),
            (!self[at].drbd.up, ", down"),
        ] {
            text += if applies { word } else { "" };
        }
        self.log(at.node, format_args!("r{} drbd: {text}", at.store));
    }
}

fn role(primary: bool) -> Role {
    if primary {
        Role::Primary
    } else {
        Role::Secondary
    }
}
