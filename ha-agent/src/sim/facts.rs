//! Presents the simulated state in the types that the supervisor reads.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use ha_arbiter::quorum::Counted;
use ha_arbiter::{Config, Members};
use ha_failover::disarmed::{Disarmed, Mode};
use ha_failover::facts::{
    Disk, Drbd, Link, PeerFacts, PeerVolume, Protocol, QuorumFacts, Replication, Role, VolumeFacts,
};
use ha_failover::{Placement, Resource};

use super::regression::Regression;
use super::scenario::{Cluster, Kind, NODES, Topology};
use super::world::{At, World};
use crate::host::{
    EngineSetup, EtcdSetup, LocalState, Modes, Name, QuorumSetup, Reading, StoreReading, StoreSetup,
};

/// Each store prefers another node.
pub(super) fn resource(cluster: &Cluster, store: usize) -> Resource {
    let mut text = format!(
        "version = 2\n[[resource]]\nname = 'r{store}'\nmount = '/srv/{store}'\n\
         lxcpath = '/srv/{store}/lxc'\nclient_network = [{{ interface = 'br0' }}]\n\
         container = [{{ name = 'db' }}]\n"
    );
    if cluster.fence_device {
        text += "fence = { method = 'command', status = ['/status', '{node}'], off = ['/off', '{node}'] }\n";
    }
    for (node, name) in NODES[..cluster.nodes()].iter().enumerate() {
        let _ = writeln!(
            text,
            "[[resource.node]]\nname = '{name}'\nssh = '{name}'\naddress = '10.0.254.{}'",
            node + 1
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
        (cluster.failback, "failback = 'when-calm'\n"),
    ] {
        text += if applies { keys } else { "" };
    }
    Placement::parse(&text, "simulation")
        .expect("a valid placement")
        .resources
        .remove(0)
}

impl World {
    pub(super) fn setup(&self, at: At) -> StoreSetup {
        let (replica, resource) = (&self[at], &self.stores[at.store].resource);
        let detection = Duration::from_millis(self.cluster.detection);
        let boot = self.machines[at.node].boots;
        let engine = if self.cluster.uses_etcd() {
            let members = Members::new(resource.data_nodes()).expect("valid names");
            let timing =
                crate::config::timing(members.all(), Duration::from_millis(self.cluster.lease));
            let nodes = resource.data_nodes();
            let preferred = nodes
                .iter()
                .take_while(|node| nodes.len() > 2 && **node != NODES[at.node]);
            let grace =
                Duration::from_millis(self.cluster.grace) + timing.renew * preferred.count() as u32;
            EngineSetup::Etcd(EtcdSetup {
                session: 0,
                me: members.node(NODES[at.node]).expect("a member"),
                members,
                config: Arc::new(Config {
                    grace,
                    notices_loss: Some(detection),
                    ..timing
                }),
                machine: None,
                renewed: replica.volatile.renewed,
                known: replica.files.known,
                manual_marker: replica.files.manual_marker.clone(),
                abandoned: false,
            })
        } else {
            let recall = |(generation, saved_in)| Counted::recalled(generation, saved_in == boot);
            EngineSetup::Quorum(QuorumSetup {
                boot_id: boot.to_string(),
                detection,
                synchronous: true,
                last_active: replica.files.last_active.clone(),
                counted: replica.files.vote.map(recall).unwrap_or_default(),
            })
        };
        StoreSetup {
            resource: Arc::clone(resource),
            digest: String::new(),
            engine,
            claimed: replica.volatile.claimed && replica.volatile.mounted,
            interrupted: replica.volatile.interrupted,
            handed_back: false,
            flaps: replica.files.flaps.clone(),
        }
    }

    pub(super) fn reading(&mut self, node: usize, inspect: &[Name]) -> Reading {
        let responsive = !self.has(node, Kind::StateDirHung);
        let mut reading = Reading {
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
        let volatile = &self[at].volatile;
        let is_foreign = match volatile.lock {
            Some((_, agent)) => agent.is_none_or(|pid| pid.node != at.node),
            None => self.has_at(at, Kind::Locked),
        };
        LocalState {
            claimed: volatile.claimed,
            mounted: volatile.mounted,
            epoch: self.stores[at.store].epoch,
            command: is_foreign.then(|| "switch".to_owned()),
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
        drbd.fencing =
            (state.disk.is_some() || self.cluster.nodes() > 2).then(|| policy.to_owned());
        drbd.suspended_for_fencing = state.peers.iter().any(|peer| peer.awaited);
        drbd.protocol = Some(Protocol::C);
        drbd.notices_within = Some(Duration::from_millis(self.cluster.detection));
        if !self.cluster.uses_etcd() {
            let needs = if self.cluster.topology == Topology::QuorumPair {
                "majority"
            } else {
                "2"
            };
            drbd.quorum
                .insert(QuorumFacts::new(needs, state.quorum))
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
                (Some(Disk::UpToDate), Disk::Inconsistent) => (Replication::SyncSource, Some(4)),
                (Some(Disk::Inconsistent), Disk::UpToDate) => (Replication::SyncTarget, Some(4)),
                (Some(Disk::UpToDate), Disk::UpToDate) if self.has(node, Kind::Verify) => {
                    (Replication::Busy, Some(0))
                }
                _ => (Replication::Idle, Some(0)),
            };
            volume.verifying =
                volume.replication == Replication::Busy && !Regression::VerifyIsResync.is_active();
        }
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
