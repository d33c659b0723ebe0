//! Decisions as pure functions of the model: whether this node can become
//! Primary, how well it would do, whether it is safe to demote, whether the two
//! sides have diverged, and how long a resync will take.

use super::enums::{ConnectionState, DiskState, ReplicationState, Role};
use super::ids::{Sectors, Uuid, VolumeNumber};
use super::state::{Connection, PeerDevice, Resource};
use std::fmt;
use std::time::Duration;

/// What keeps a node from being Primary.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Obstacle {
    /// The resource has no volumes.
    NoVolumes,
    /// It was demoted by force and fails I/O until the device is closed.
    FailsIo,
    /// A volume has no quorum.
    NoQuorum(VolumeNumber),
    /// A volume has no current and stable data, neither here nor at a peer.
    NoCurrentData(VolumeNumber),
    /// This node is Primary already.
    PrimaryHere,
    /// A peer is Primary.
    PrimaryThere(String),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoVolumes => f.write_str("there are no volumes"),
            Self::FailsIo => f.write_str("I/O fails since it was demoted by force"),
            Self::NoQuorum(volume) => write!(f, "volume {volume} has no quorum"),
            Self::NoCurrentData(volume) => {
                write!(f, "volume {volume} has no current data, here or at a peer")
            }
            Self::PrimaryHere => f.write_str("this node is Primary already"),
            Self::PrimaryThere(peer) => write!(f, "{peer} is Primary"),
        }
    }
}

/// A reason not to make a Primary Secondary.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum DemotionRisk {
    /// A volume is open: DRBD would refuse.
    Open(VolumeNumber),
    /// I/O is frozen: a process that closes the device may wait for ever.
    Suspended,
    /// No peer with a disk is connected: only this node has the data.
    NoPeer,
    /// A peer's copy is not current.
    #[non_exhaustive]
    PeerBehind {
        /// The volume.
        volume: VolumeNumber,
        /// The peer.
        peer: String,
        /// State of its disk.
        disk_state: DiskState,
    },
    /// A peer has not yet confirmed all writes.
    #[non_exhaustive]
    InFlight {
        /// The volume.
        volume: VolumeNumber,
        /// The peer.
        peer: String,
        /// The number of requests that the peer has not confirmed.
        requests: u32,
    },
    /// A peer's disk counts as current, but blocks of it differ, as after a verify or a resize.
    #[non_exhaustive]
    OutOfSync {
        /// The volume.
        volume: VolumeNumber,
        /// The peer.
        peer: String,
        /// The amount that differs.
        amount: Sectors,
    },
}

impl fmt::Display for DemotionRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open(volume) => write!(f, "volume {volume} is open"),
            Self::Suspended => f.write_str("I/O is frozen"),
            Self::NoPeer => f.write_str("no peer with a disk is connected"),
            Self::PeerBehind {
                volume,
                peer,
                disk_state,
            } => write!(f, "volume {volume} is {disk_state} on {peer}"),
            Self::InFlight {
                volume,
                peer,
                requests,
            } => write!(
                f,
                "{peer} has not answered {requests} requests on volume {volume}"
            ),
            Self::OutOfSync {
                volume,
                peer,
                amount,
            } => {
                write!(
                    f,
                    "{} KiB of volume {volume} differ on {peer}",
                    amount.0.div_ceil(2)
                )
            }
        }
    }
}

/// `UUID_FLAG_STABLE`: the peer is not the target of a resync, nor does it
/// depend on one that is.
pub(crate) const UUID_FLAG_STABLE: u64 = 1 << 5;

impl PeerDevice {
    /// Whether the peer's data does not depend on a running resync; 8.4 does
    /// not report this.
    #[must_use]
    pub fn peer_stable(&self) -> Option<bool> {
        let flags = self.statistics.uuid_flags?;
        Some(flags & UUID_FLAG_STABLE != 0)
    }

    /// Whether the peer has current data to offer.
    fn offers_data(&self) -> bool {
        self.peer_disk_state == DiskState::UpToDate && self.peer_stable() != Some(false)
    }
}

impl Resource {
    fn peer_devices(&self, volume: VolumeNumber) -> impl Iterator<Item = &PeerDevice> {
        self.connections
            .iter()
            .flat_map(|connection| &connection.peer_devices)
            .filter(move |peer| peer.volume == volume)
    }

    /// Whether this node could be made Primary now, as `drbdsetup events2`
    /// shows it (`may_promote`). DRBD itself decides in the end.
    ///
    /// An unreachable peer is no obstacle here, although it may be Primary.
    /// Without quorum or a fencing policy, also require
    /// [`Resource::is_connected`], or a lost link causes a split brain. With a
    /// fencing policy, DRBD refuses the promotion until the peer is fenced.
    #[must_use]
    pub fn may_promote(&self) -> bool {
        self.promotion_obstacles().is_empty()
    }

    /// All reasons why [`Resource::may_promote`] is false. An unreachable peer
    /// is not among them.
    #[must_use]
    pub fn promotion_obstacles(&self) -> Vec<Obstacle> {
        let mut obstacles = Vec::new();
        if self.role == Role::Primary {
            obstacles.push(Obstacle::PrimaryHere);
        }
        for connection in &self.connections {
            if connection.peer_role == Role::Primary {
                obstacles.push(Obstacle::PrimaryThere(connection.to_string()));
            }
        }
        if self.fail_io == Some(true) {
            obstacles.push(Obstacle::FailsIo);
        }
        if self.devices.is_empty() {
            obstacles.push(Obstacle::NoVolumes);
        }
        for device in &self.devices {
            if device.quorum == Some(false) {
                obstacles.push(Obstacle::NoQuorum(device.volume));
            }
            let current = device.disk_state == DiskState::UpToDate
                || self
                    .peer_devices(device.volume)
                    .any(PeerDevice::offers_data);
            if !current {
                obstacles.push(Obstacle::NoCurrentData(device.volume));
            }
        }
        obstacles
    }

    /// How well this node would do as Primary, for a comparison with other
    /// nodes: drbdsetup's `promotion_score`. A local disk for every volume
    /// counts 10000, each current one 100, current copies anywhere 1. It is 0
    /// when a volume has no current copy at all, or without quorum.
    #[must_use]
    pub fn promotion_score(&self) -> u32 {
        let mut local = 0u32;
        let mut fewest = u32::MAX;
        let mut all_disks = true;
        for device in &self.devices {
            let here = u32::from(device.disk_state == DiskState::UpToDate);
            let there = self
                .peer_devices(device.volume)
                .filter(|peer| peer.peer_disk_state == DiskState::UpToDate)
                .count();
            let copies = here.saturating_add(u32::try_from(there).unwrap_or(u32::MAX));
            local += here;
            fewest = fewest.min(copies);
            all_disks &= matches!(
                device.disk_state,
                DiskState::Inconsistent | DiskState::Consistent | DiskState::UpToDate
            );
        }
        let quorum = self.devices.iter().all(|d| d.quorum != Some(false));
        if self.devices.is_empty() || fewest == 0 || !quorum {
            return 0;
        }
        10_000 * u32::from(all_disks) + 100 * local.min(99) + fewest.min(99)
    }

    /// The reasons not to demote this node. Empty when another node can take
    /// over the resource without loss, and on a Secondary.
    ///
    /// Whether a volume is open is known on DRBD 9.2.11 and later; on older
    /// releases, only DRBD's refusal shows it.
    #[must_use]
    pub fn demotion_risks(&self) -> Vec<DemotionRisk> {
        let mut risks = Vec::new();
        if self.role != Role::Primary {
            return risks;
        }
        if self.suspended.any() {
            risks.push(DemotionRisk::Suspended);
        }
        for device in &self.devices {
            if device.open == Some(true) {
                risks.push(DemotionRisk::Open(device.volume));
            }
        }
        // One peer that has all data is enough.
        let (mut has_peer, mut has_successor) = (false, false);
        let mut behind = Vec::new();
        let connected = |c: &&Connection| c.state == ConnectionState::Connected;
        for connection in self.connections.iter().filter(connected) {
            let known = behind.len();
            // A diskless client has no copy and needs none.
            let peers = &connection.peer_devices;
            let copies = peers
                .iter()
                .filter(|peer| peer.peer_intentional_diskless != Some(true));
            let mut has_copy = peers.is_empty();
            for peer in copies {
                has_copy = true;
                let (volume, name) = (peer.volume, connection.to_string());
                if peer.peer_disk_state != DiskState::UpToDate {
                    behind.push(DemotionRisk::PeerBehind {
                        volume,
                        peer: name,
                        disk_state: peer.peer_disk_state,
                    });
                } else if self.differs_from(peer) {
                    behind.push(DemotionRisk::OutOfSync {
                        volume,
                        peer: name,
                        amount: peer.out_of_sync(),
                    });
                } else if peer.statistics.pending > 0 {
                    behind.push(DemotionRisk::InFlight {
                        volume,
                        peer: name,
                        requests: peer.statistics.pending,
                    });
                }
            }
            has_peer |= has_copy;
            has_successor |= has_copy && behind.len() == known;
        }
        if !has_peer {
            risks.push(DemotionRisk::NoPeer);
        } else if !has_successor {
            risks.extend(behind);
        }
        risks
    }

    /// Whether [`Resource::demotion_risks`] is empty.
    #[must_use]
    pub fn safe_to_demote(&self) -> bool {
        self.demotion_risks().is_empty()
    }

    /// The data generations of a volume; `None` without a disk. With several
    /// peers, `bitmap` is the first one's, and the others' are in `history`.
    #[must_use]
    pub fn generations(&self, volume: VolumeNumber) -> Option<Generations> {
        let device = self.device(volume)?;
        let current = device.statistics.current_uuid?;
        let mut over_connections = self
            .peer_devices(volume)
            .filter_map(|peer| peer.statistics.bitmap_uuid);
        let bitmap = over_connections.next().or(device.bitmap_uuid);
        let history = device.statistics.history_uuids.iter().copied();
        Some(Generations {
            current,
            bitmap,
            history: over_connections.chain(history).collect(),
        })
    }
}

/// The data generations that one node has stored for a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Generations {
    /// The generation of its data.
    pub current: Uuid,
    /// The generation since which the bitmap records what the peer lacks.
    pub bitmap: Option<Uuid>,
    /// Earlier generations of its data, newest first.
    pub history: Vec<Uuid>,
}

/// How the data of two nodes is related. The important case is that both have
/// written on their own; the other cases only need a resync in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Relation {
    /// Neither has ever held data.
    BothNew,
    /// The same generation.
    Same,
    /// Ours is based on theirs: they would be resynced.
    OursIsNewer,
    /// Theirs is based on ours: we would be resynced.
    TheirsIsNewer,
    /// **Both are based on the same generation and have diverged since.**
    SplitBrain,
    /// They have nothing in common.
    Unrelated,
}

impl Generations {
    /// Compares the data of two nodes as DRBD does when they connect.
    #[must_use]
    pub fn relation(&self, theirs: &Self) -> Relation {
        match (
            self.current.is_just_created(),
            theirs.current.is_just_created(),
        ) {
            (true, true) => return Relation::BothNew,
            (true, false) => return Relation::TheirsIsNewer,
            (false, true) => return Relation::OursIsNewer,
            (false, false) => {}
        }
        if self.current.same_generation(theirs.current) {
            return Relation::Same;
        }
        let was = |side: &Self, uuid: Uuid| {
            side.bitmap
                .iter()
                .chain(&side.history)
                .any(|u| u.same_generation(uuid))
        };
        match (was(self, theirs.current), was(theirs, self.current)) {
            (true, false) => Relation::OursIsNewer,
            (false, true) => Relation::TheirsIsNewer,
            // Each side's data claims to be based on the other's.
            (true, true) => Relation::SplitBrain,
            (false, false) => {
                let common = self
                    .bitmap
                    .iter()
                    .chain(&self.history)
                    .any(|u| was(theirs, *u));
                if common {
                    Relation::SplitBrain
                } else {
                    Relation::Unrelated
                }
            }
        }
    }
}

/// The volumes of a resource on which two nodes have diverged, given how each
/// node sees the resource.
#[must_use]
pub fn split_brain(ours: &Resource, theirs: &Resource) -> Vec<VolumeNumber> {
    ours.devices
        .iter()
        .filter_map(|device| {
            let here = ours.generations(device.volume)?;
            let there = theirs.generations(device.volume)?;
            (here.relation(&there) == Relation::SplitBrain).then_some(device.volume)
        })
        .collect()
}

/// The progress of a resync or verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ResyncProgress {
    /// The amount that is still to be resynced or verified.
    pub left: Sectors,
    /// The amount at the start; `None` where the kernel does not report it.
    pub total: Option<Sectors>,
    /// Current rate in sectors per second; `None` where the kernel does not
    /// report it (DRBD 8.4), or nothing was done yet.
    pub rate: Option<Sectors>,
    /// The remaining time at that rate.
    pub remaining: Option<Duration>,
}

impl ResyncProgress {
    /// The part that is done, from 0 to 100; `None` when the total is not
    /// known.
    #[must_use]
    #[allow(
        clippy::cast_precision_loss,
        reason = "a percentage needs no more than f64 holds"
    )]
    pub fn percent(&self) -> Option<f64> {
        let total = self.total?.0;
        if total == 0 {
            return Some(100.0);
        }
        let left = self.left.0.min(total);
        Some(100.0 * (total - left) as f64 / total as f64)
    }

    /// Computes rate and remaining time from two readings, where the kernel
    /// gives none. `earlier` was taken `elapsed` before this one.
    #[must_use]
    pub fn since(mut self, earlier: &Self, elapsed: Duration) -> Self {
        let done = earlier.left.0.saturating_sub(self.left.0);
        let window = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        (self.rate, self.remaining) = pace(self.left, Some((window, Sectors(done))));
        self
    }
}

/// Rate and remaining time, from the amount done in a number of milliseconds.
fn pace(left: Sectors, window: Option<(u64, Sectors)>) -> (Option<Sectors>, Option<Duration>) {
    let Some((millis, Sectors(done))) = window.filter(|(millis, done)| *millis > 0 && done.0 > 0)
    else {
        return (None, None);
    };
    let (wide, millis) = (u128::from(done), u128::from(millis));
    let rate = u64::try_from(wide * 1000 / millis).unwrap_or(u64::MAX);
    let remaining = u64::try_from(millis * u128::from(left.0) / wide).unwrap_or(u64::MAX);
    (Some(Sectors(rate)), Some(Duration::from_millis(remaining)))
}

impl PeerDevice {
    /// The progress of the running resync or verify; `None` when there is none.
    ///
    /// 8.4 reports the amount at the start in a
    /// [`snapshot`](crate::Drbd::snapshot) only, and never the rate: take two
    /// readings ([`ResyncProgress::since`]).
    #[must_use]
    pub fn progress(&self) -> Option<ResyncProgress> {
        let verify = matches!(
            self.replication,
            ReplicationState::VerifyS | ReplicationState::VerifyT
        );
        let sync = matches!(
            self.replication,
            ReplicationState::SyncSource
                | ReplicationState::SyncTarget
                | ReplicationState::PausedSyncS
                | ReplicationState::PausedSyncT
        );
        if !verify && !sync {
            return None;
        }
        let s = &self.statistics;
        let left = if verify {
            s.verify_left?
        } else {
            Sectors(s.out_of_sync.0.saturating_sub(s.resync_failed.0))
        };
        let (rate, remaining) = pace(left, s.resync_recent_long);
        Some(ResyncProgress {
            left,
            total: s.resync_total,
            rate,
            remaining,
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::super::ids::{Minor, ResourceName};
    use super::super::state::{Connection, Device};
    use super::*;
    use proptest::prelude::*;

    fn generations(current: u64, bitmap: u64, history: &[u64]) -> Generations {
        Generations {
            current: Uuid(current),
            bitmap: Uuid::from_wire(bitmap),
            history: history.iter().map(|uuid| Uuid(*uuid)).collect(),
        }
    }

    #[test]
    fn generation_uuids_tell_same_newer_split_brain_and_unrelated_data_apart() {
        let new = generations(4, 0, &[]);
        let old = generations(0x10, 0, &[0x8]);
        for (ours, theirs, relation) in [
            (&new, &new, Relation::BothNew),
            (&new, &old, Relation::TheirsIsNewer),
            (&old, &generations(0x11, 0, &[]), Relation::Same),
            (
                &generations(0x20, 0x10, &[0x8]),
                &old,
                Relation::OursIsNewer,
            ),
            (
                &old,
                &generations(0x20, 0, &[0x10]),
                Relation::TheirsIsNewer,
            ),
            // Both went on from 0x10.
            (
                &generations(0x20, 0x10, &[]),
                &generations(0x30, 0x11, &[]),
                Relation::SplitBrain,
            ),
            (
                &generations(0x20, 0, &[0x10]),
                &generations(0x30, 0x10, &[]),
                Relation::SplitBrain,
            ),
            (
                &generations(0x20, 0, &[0x12]),
                &generations(0x30, 0, &[]),
                Relation::Unrelated,
            ),
        ] {
            assert_eq!(ours.relation(theirs), relation, "{ours:?} {theirs:?}");
        }
    }

    fn resource(role: Role, disks: &[DiskState]) -> Resource {
        let mut resource = Resource::new(ResourceName::new("r0").unwrap());
        resource.role = role;
        for (volume, disk) in (0..).zip(disks) {
            let mut device = Device::new(Minor(volume), VolumeNumber(volume));
            device.disk_state = *disk;
            resource.devices.push(device);
        }
        resource
    }

    fn with_peer(mut resource: Resource, role: Role, disk: DiskState) -> Resource {
        let mut connection = Connection::new(None);
        connection.state = ConnectionState::Connected;
        connection.peer_role = role;
        for device in &resource.devices {
            let mut peer = PeerDevice::new(device.volume);
            peer.peer_disk_state = disk;
            connection.peer_devices.push(peer);
        }
        resource.connections.push(connection);
        resource
    }

    #[test]
    fn promotion_needs_current_data_on_every_volume_and_no_primary_peer() {
        use DiskState::{Diskless, Inconsistent, UpToDate};
        let alone = resource(Role::Secondary, &[UpToDate, UpToDate]);
        assert!(alone.may_promote());
        assert_eq!(alone.promotion_score(), 10_201);
        let client = with_peer(
            resource(Role::Secondary, &[Diskless]),
            Role::Secondary,
            UpToDate,
        );
        assert!(client.may_promote());
        assert_eq!(client.promotion_score(), 1);
        let mut target = client.clone();
        target.connections[0].peer_devices[0].statistics.uuid_flags = Some(0);
        assert_eq!(
            target.promotion_obstacles(),
            [Obstacle::NoCurrentData(VolumeNumber(0))]
        );
        let half = resource(Role::Secondary, &[UpToDate, Inconsistent]);
        assert!(!half.may_promote());
        assert_eq!(half.promotion_score(), 0);
        let served = with_peer(alone, Role::Primary, UpToDate);
        assert_eq!(
            served.promotion_obstacles()[0].to_string(),
            "the peer is Primary"
        );
        assert_eq!(
            resource(Role::Secondary, &[]).promotion_obstacles(),
            [Obstacle::NoVolumes]
        );
    }

    #[test]
    fn demoting_a_primary_is_safe_only_with_an_up_to_date_peer() {
        use DiskState::{Inconsistent, UpToDate};
        let alone = resource(Role::Primary, &[UpToDate]);
        assert_eq!(alone.demotion_risks(), [DemotionRisk::NoPeer]);
        assert!(with_peer(alone.clone(), Role::Secondary, UpToDate).safe_to_demote());
        let mut behind = with_peer(alone, Role::Secondary, Inconsistent);
        behind.devices[0].open = Some(true);
        let words: Vec<_> = behind
            .demotion_risks()
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(
            words,
            ["volume 0 is open", "volume 0 is Inconsistent on the peer"]
        );
        assert!(resource(Role::Secondary, &[Inconsistent]).safe_to_demote());
    }

    #[test]
    fn every_promotion_obstacle_is_listed_with_its_message() {
        let mut r = with_peer(
            resource(
                Role::Primary,
                &[DiskState::Inconsistent, DiskState::UpToDate],
            ),
            Role::Primary,
            DiskState::Outdated,
        );
        r.connections[0].name = Some("n2".into());
        r.fail_io = Some(true);
        r.devices[0].quorum = Some(true);
        r.devices[1].quorum = Some(false);
        assert!(!r.may_promote());
        let words: Vec<_> = r
            .promotion_obstacles()
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(
            words,
            [
                "this node is Primary already",
                "n2 is Primary",
                "I/O fails since it was demoted by force",
                "volume 0 has no current data, here or at a peer",
                "volume 1 has no quorum",
            ]
        );
        let empty = resource(Role::Secondary, &[]).promotion_obstacles();
        assert_eq!(empty[0].to_string(), "there are no volumes");
        r = resource(Role::Secondary, &[DiskState::UpToDate]);
        r.fail_io = Some(false);
        assert!(r.may_promote());
    }

    /// A peer that is current but depends on a resync from another peer has no
    /// data to offer. 8.4 does not report that, so there it counts. The state
    /// of another volume does not matter.
    #[test]
    fn a_diskless_node_may_promote_only_with_a_stable_up_to_date_peer() {
        let mut r = with_peer(
            resource(Role::Secondary, &[DiskState::Diskless]),
            Role::Secondary,
            DiskState::UpToDate,
        );
        for (flags, stable) in [
            (None, None),
            (Some(0), Some(false)),
            (Some(1 << 5), Some(true)),
            (Some(!(1 << 5)), Some(false)),
            (Some(u64::MAX), Some(true)),
        ] {
            let peer = &mut r.connections[0].peer_devices[0];
            peer.statistics.uuid_flags = flags;
            assert_eq!(peer.peer_stable(), stable, "{flags:?}");
            assert_eq!(r.may_promote(), stable != Some(false), "{flags:?}");
        }
        r.connections[0].peer_devices[0].peer_disk_state = DiskState::Consistent;
        assert!(!r.may_promote());
        r.connections[0].peer_devices[0].peer_disk_state = DiskState::UpToDate;
        r.connections[0].peer_devices[0].volume = VolumeNumber(1);
        assert!(!r.may_promote());
        assert_eq!(r.promotion_score(), 0);
    }

    #[test]
    fn the_promotion_score_ranks_local_disks_then_up_to_date_copies() {
        use DiskState::{Consistent, Diskless, Failed, Inconsistent, Outdated, UpToDate};
        let score = |here: &[DiskState], there: DiskState| {
            with_peer(resource(Role::Secondary, here), Role::Secondary, there).promotion_score()
        };
        assert_eq!(score(&[], UpToDate), 0);
        assert_eq!(score(&[UpToDate], UpToDate), 10_102);
        assert_eq!(score(&[UpToDate], Outdated), 10_101);
        assert_eq!(score(&[UpToDate, UpToDate], UpToDate), 10_202);
        assert_eq!(score(&[Inconsistent], UpToDate), 10_001);
        assert_eq!(score(&[Consistent], UpToDate), 10_001);
        for none in [Outdated, Diskless, Failed] {
            assert_eq!(score(&[none], UpToDate), 1, "{none}");
        }
        // The volume with the fewest copies counts, and every volume has to have a disk.
        assert_eq!(score(&[UpToDate, Diskless], UpToDate), 101);
        assert_eq!(score(&[UpToDate, Inconsistent], Inconsistent), 0);
        let mut without = resource(Role::Secondary, &[UpToDate, UpToDate]);
        without.devices[1].quorum = Some(true);
        assert_eq!(without.promotion_score(), 10_201);
        without.devices[1].quorum = Some(false);
        assert_eq!(without.promotion_score(), 0);
        assert_eq!(
            resource(Role::Secondary, &[UpToDate; 120]).promotion_score(),
            19_901
        );
    }

    #[test]
    fn every_demotion_risk_is_listed_with_its_message() {
        let mut r = with_peer(
            resource(Role::Primary, &[DiskState::UpToDate; 3]),
            Role::Secondary,
            DiskState::UpToDate,
        );
        r.connections[0].name = Some("n2".into());
        r.devices[0].open = Some(false);
        assert!(r.safe_to_demote());
        r.suspended.no_data = true;
        r.devices[1].open = Some(true);
        let peers = &mut r.connections[0].peer_devices;
        peers[0].peer_disk_state = DiskState::Outdated;
        // Not counted twice.
        peers[0].statistics.pending = 2;
        peers[1].statistics.pending = 3;
        // A client has no copy.
        peers[2].peer_disk_state = DiskState::Diskless;
        peers[2].peer_intentional_diskless = Some(true);
        let words: Vec<_> = r.demotion_risks().iter().map(ToString::to_string).collect();
        assert_eq!(
            words,
            [
                "I/O is frozen",
                "volume 1 is open",
                "volume 0 is Outdated on n2",
                "n2 has not answered 3 requests on volume 1",
            ]
        );
        r.connections[0].peer_devices[2].peer_intentional_diskless = Some(false);
        assert_eq!(r.demotion_risks().len(), 5);
        // A peer that is not connected is ignored.
        r.connections[0].state = ConnectionState::Connecting;
        let words: Vec<_> = r.demotion_risks().iter().map(ToString::to_string).collect();
        assert_eq!(
            words,
            [
                "I/O is frozen",
                "volume 1 is open",
                "no peer with a disk is connected"
            ]
        );
        assert!(!r.safe_to_demote());
        r.role = Role::Secondary;
        assert!(r.safe_to_demote());
    }

    /// One peer that can take over is enough, and a diskless client cannot.
    #[test]
    fn one_up_to_date_peer_of_several_makes_demotion_safe() {
        use DiskState::{Diskless, Inconsistent, UpToDate};
        let peers = |states: &[(DiskState, bool)]| {
            let mut r = resource(Role::Primary, &[UpToDate]);
            for (nr, (disk, client)) in states.iter().enumerate() {
                r = with_peer(r, Role::Secondary, *disk);
                let peer = &mut r.connections[nr].peer_devices[0];
                peer.peer_intentional_diskless = Some(*client);
            }
            r.demotion_risks()
        };
        assert_eq!(peers(&[(UpToDate, false), (Inconsistent, false)]), []);
        assert_eq!(peers(&[(Inconsistent, false), (UpToDate, false)]), []);
        assert_eq!(peers(&[(Inconsistent, false); 2]).len(), 2);
        assert_eq!(peers(&[(Diskless, true)]), [DemotionRisk::NoPeer]);
        let risks = peers(&[(Diskless, true), (Inconsistent, false)]);
        assert!(matches!(risks[..], [DemotionRisk::PeerBehind { .. }]));
    }

    /// A resource whose first volume has these generations.
    fn with_generations(current: u64, bitmap: u64, history: &[u64]) -> Resource {
        let mut r = with_peer(
            resource(Role::Secondary, &[DiskState::UpToDate, DiskState::UpToDate]),
            Role::Secondary,
            DiskState::UpToDate,
        );
        let statistics = &mut r.devices[0].statistics;
        statistics.current_uuid = Uuid::from_wire(current);
        statistics.history_uuids = history.iter().map(|uuid| Uuid(*uuid)).collect();
        r.connections[0].peer_devices[0].statistics.bitmap_uuid = Uuid::from_wire(bitmap);
        r
    }

    #[test]
    fn generations_take_the_bitmap_uuid_from_the_peer_or_else_from_the_device() {
        let mut r = with_generations(0x20, 0x10, &[8]);
        let volume = VolumeNumber(0);
        assert_eq!(r.generations(volume), Some(generations(0x20, 0x10, &[8])));
        // What 8.4 reports for a volume that is not connected.
        r.devices[0].bitmap_uuid = Some(Uuid(0x18));
        assert_eq!(r.generations(volume), Some(generations(0x20, 0x10, &[8])));
        r.connections.clear();
        assert_eq!(r.generations(volume), Some(generations(0x20, 0x18, &[8])));
        assert_eq!(r.generations(VolumeNumber(1)), None);
        assert_eq!(r.generations(VolumeNumber(7)), None);
    }

    #[test]
    fn split_brain_lists_only_volumes_whose_generations_diverged() {
        let ours = with_generations(0x20, 0x10, &[]);
        let parted = with_generations(0x30, 0x10, &[]);
        assert_eq!(split_brain(&ours, &parted), [VolumeNumber(0)]);
        assert_eq!(split_brain(&ours, &ours), []);
        assert_eq!(split_brain(&ours, &with_generations(0x10, 0, &[])), []);
        assert_eq!(split_brain(&ours, &resource(Role::Secondary, &[])), []);
        // The first peer went long ago, the second one has just gone.
        let mut ours = with_generations(0x30, 0x10, &[]);
        let second = with_generations(0x30, 0x20, &[]).connections.remove(0);
        ours.connections.push(second);
        assert_eq!(split_brain(&ours, &with_generations(0x20, 0x10, &[])), []);
        // Each side's data claims to be based on the other's.
        let (one, other) = (generations(0x20, 0x30, &[]), generations(0x30, 0x20, &[]));
        assert_eq!(one.relation(&other), Relation::SplitBrain);
    }

    #[test]
    fn progress_is_reported_only_during_resync_or_verify() {
        use ReplicationState as R;
        let mut peer = PeerDevice::new(VolumeNumber(0));
        peer.statistics.out_of_sync = Sectors(300);
        peer.statistics.resync_failed = Sectors(100);
        peer.statistics.resync_total = Some(Sectors(400));
        for sync in [R::SyncSource, R::SyncTarget, R::PausedSyncS, R::PausedSyncT] {
            peer.replication = sync;
            let progress = peer.progress().unwrap();
            assert_eq!(
                (progress.left, progress.percent()),
                (Sectors(200), Some(50.0))
            );
        }
        for verify in [R::VerifyS, R::VerifyT] {
            peer.replication = verify;
            peer.statistics.verify_left = None;
            assert_eq!(peer.progress(), None);
            peer.statistics.verify_left = Some(Sectors(100));
            let progress = peer.progress().unwrap();
            assert_eq!(
                (progress.left, progress.percent()),
                (Sectors(100), Some(75.0))
            );
        }
        for idle in [R::Off, R::Established, R::WFBitMapS, R::Ahead, R::Behind] {
            peer.replication = idle;
            assert_eq!(peer.progress(), None, "{idle}");
        }
    }

    #[test]
    fn resync_percent_and_rate_handle_zero_missing_and_growing_amounts() {
        let progress = |left, total: Option<u64>| ResyncProgress {
            left: Sectors(left),
            total: total.map(Sectors),
            rate: None,
            remaining: None,
        };
        assert_eq!(progress(1, None).percent(), None);
        assert_eq!(progress(0, Some(0)).percent(), Some(100.0));
        assert_eq!(progress(9, Some(8)).percent(), Some(0.0));
        assert_eq!(progress(2, Some(8)).percent(), Some(75.0));
        let window = |millis, done| pace(Sectors(600), Some((millis, Sectors(done))));
        assert_eq!(pace(Sectors(600), None), (None, None));
        assert_eq!(window(0, 5), (None, None));
        assert_eq!(window(5, 0), (None, None));
        let minute = Some(Duration::from_secs(60));
        assert_eq!(window(1000, 10), (Some(Sectors(10)), minute));
        assert_eq!(
            window(1, 1),
            (Some(Sectors(1000)), Some(Duration::from_millis(600)))
        );
        // Nothing was done in between, or the amount grew.
        let read = progress(20, None).since(&progress(10, None), Duration::from_secs(1));
        assert_eq!((read.rate, read.remaining), (None, None));
        let read = progress(10, None).since(&progress(30, None), Duration::from_secs(2));
        assert_eq!(read.rate, Some(Sectors(10)));
        assert_eq!(read.remaining, Some(Duration::from_secs(1)));
    }

    #[test]
    fn remaining_resync_time_comes_from_the_kernels_rate_or_two_readings() {
        let mut peer = PeerDevice::new(VolumeNumber(0));
        assert_eq!(peer.progress(), None);
        peer.replication = ReplicationState::SyncTarget;
        peer.statistics.out_of_sync = Sectors(3000);
        peer.statistics.resync_total = Some(Sectors(4000));
        let before = peer.progress().unwrap();
        assert_eq!((before.rate, before.remaining), (None, None));
        assert_eq!(before.percent(), Some(25.0));
        peer.statistics.resync_recent_long = Some((2000, Sectors(1000)));
        let now = peer.progress().unwrap();
        assert_eq!(now.rate, Some(Sectors(500)));
        assert_eq!(now.remaining, Some(Duration::from_secs(6)));
        peer.statistics.out_of_sync = Sectors(2000);
        peer.statistics.resync_recent_long = None;
        let read = peer
            .progress()
            .unwrap()
            .since(&before, Duration::from_secs(2));
        assert_eq!(read.remaining, Some(Duration::from_secs(4)));
    }

    proptest! {
        /// The relation seen from the other node is always the opposite one.
        #[test]
        fn the_generation_relation_is_mirrored_when_the_sides_are_swapped(
            a in (1u64..12, 0u64..12, proptest::collection::vec(1u64..12, 0..3)),
            b in (1u64..12, 0u64..12, proptest::collection::vec(1u64..12, 0..3)),
        ) {
            let a = generations(a.0, a.1, &a.2);
            let b = generations(b.0, b.1, &b.2);
            let mirrored = match b.relation(&a) {
                Relation::OursIsNewer => Relation::TheirsIsNewer,
                Relation::TheirsIsNewer => Relation::OursIsNewer,
                other => other,
            };
            prop_assert_eq!(a.relation(&b), mirrored);
        }

        #[test]
        fn the_resync_rate_does_not_panic_for_any_numbers(left: u64, millis: u64, done: u64) {
            let _ = pace(Sectors(left), Some((millis, Sectors(done))));
        }
    }
}
