//! What a seed stands for: a cluster, and a schedule of faults and operator actions.

use fastrand::Rng;

/// Milliseconds of simulated time.
pub(super) type Millis = u64;

pub(super) const SECOND: Millis = 1000;
pub(super) const NODES: [&str; 3] = ["node0", "node1", "node2"];
pub(super) const STORES: [&str; 3] = ["r0", "r1", "r2"];

/// What `enable automatic` sets, and within which time the manual promises the promotion with it.
pub(super) const CLIENT_LEASE: Millis = 7 * SECOND;
pub(super) const PROMOTION_WITHIN: Millis = 10 * SECOND;

/// The agents have taken control by then.
const FIRST_FAULT: Millis = 6 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topology {
    EtcdPair,
    EtcdTriple,
    /// Two replicas and a diskless tiebreaker, with `quorum majority`.
    QuorumPair,
    /// Three replicas, with `quorum 2`.
    QuorumTriple,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Cluster {
    pub(super) topology: Topology,
    pub(super) stores: usize,
    pub(super) lease: Millis,
    pub(super) grace: Millis,
    /// The longest time that DRBD needs to notice a failed link.
    pub(super) detection: Millis,
    /// See [`Cluster::client_lease_length`].
    pub(super) client_lease: bool,
    pub(super) watchdog: bool,
    pub(super) fence_device: bool,
    pub(super) heartbeat: bool,
    pub(super) failback: bool,
    /// `on-no-quorum suspend-io`.
    pub(super) suspends: bool,
    /// Two of etcd's three members run on node0 and node1.
    pub(super) etcd_on_nodes: bool,
    /// The health check writes to the store.
    pub(super) check_writes: bool,
    /// In seconds: `disk_timeout`, and the time after which `ko-count` drops a stalled peer.
    pub(super) disk_timeout: u64,
    pub(super) stall_timeout: u64,
}

impl Cluster {
    /// The cluster of the quick start.
    pub(super) const DEFAULT: Cluster = Cluster {
        topology: Topology::EtcdPair,
        stores: 1,
        lease: 20 * SECOND,
        grace: SECOND,
        detection: 2500,
        client_lease: true,
        watchdog: true,
        fence_device: true,
        heartbeat: true,
        failback: false,
        suspends: false,
        etcd_on_nodes: true,
        check_writes: false,
        disk_timeout: 180,
        stall_timeout: 180,
    };

    /// What `enable automatic --timing fast` makes of it.
    pub(super) const FAST: Cluster = Cluster {
        lease: 16 * SECOND,
        grace: 0,
        ..Cluster::DEFAULT
    };

    /// The length of the client lease, which is short with the fast timing.
    pub(super) fn client_lease_length(&self) -> Millis {
        if self.grace == 0 {
            3 * SECOND
        } else {
            CLIENT_LEASE
        }
    }

    pub(super) fn uses_etcd(&self) -> bool {
        matches!(self.topology, Topology::EtcdPair | Topology::EtcdTriple)
    }

    pub(super) fn nodes(&self) -> usize {
        if self.topology == Topology::EtcdPair {
            2
        } else {
            3
        }
    }

    /// The nodes with a disk, which come first.
    pub(super) fn replicas(&self) -> usize {
        if self.topology == Topology::QuorumPair {
            2
        } else {
            self.nodes()
        }
    }
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident: $scope:ident $weight:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Kind { $($(#[$doc])* $kind,)* }

        /// Each kind with its scope and its relative frequency.
        pub(super) const KINDS: &[(Kind, Scope, usize)] = &[$((Kind::$kind, Scope::$scope, $weight),)*];
    };
}

/// What a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Cluster,
    Node,
    Replica,
    /// It has no duration.
    Moment,
}

kinds! {
    PowerLoss: Node 5,
    /// The node stays powered, and only a reset ends the hang.
    KernelHang: Node 2,
    /// The agent is killed, and cannot be started.
    AgentDown: Node 1,
    AgentFrozen: Node 1,
    /// The threads for the watchdog and for silencing keep running.
    SupervisorStalled: Node 1,
    AgentKilled: Moment 3,
    /// The whole machine stands still for a few seconds, which is played as an isolated node with a frozen agent.
    Pause: Moment 2,
    LinkCut: Node 3,
    Isolated: Node 4,
    /// Isolates the node when a resync from it has ended on the target only.
    IsolatedAfterResync: Node 1,
    AllLinksCut: Cluster 2,
    FalseAlarm: Moment 2,
    ClientNetworkDown: Node 2,
    /// One cable carries clients and replication. etcd stays reachable.
    CablePulled: Node 2,
    /// The member of etcd that is on neither node.
    WitnessDown: Cluster 2,
    /// Follows from the loss of two members.
    EtcdNoMajority: Cluster 0,
    EtcdDown: Cluster 1,
    /// etcd elects a leader, which is played as a short outage.
    Election: Moment 2,
    EtcdSlow: Cluster 3,
    EtcdUnreachable: Node 2,
    /// Requests and responses are lost, or arrive much later.
    EtcdLossy: Node 2,
    LeasesExpire: Moment 1,
    FenceDeviceBroken: Cluster 1,
    DiskHung: Replica 2,
    DiskFailed: Replica 2,
    ReadOnly: Moment 1,
    StateDirFull: Node 2,
    StateDirHung: Node 1,
    /// Blocks every request to DRBD, but not its events.
    NetlinkHung: Node 2,
    ContainerExits: Moment 1,
    ContainerBroken: Replica 2,
    /// No container can start, on any node.
    DependencyAway: Cluster 1,
    Unkillable: Replica 1,
    /// As after `fsfreeze`: facts cannot be gathered, and the container cannot be killed.
    StoreFrozen: Replica 1,
    /// These three affect a random subset of the kinds of job.
    JobsFail: Node 3,
    JobsSlow: Node 3,
    JobsHang: Node 3,
    ShellInStore: Moment 3,
    /// A hung command holds the store's lock.
    Locked: Replica 1,
    Verify: Cluster 2,
    /// The kernel has `fencing dont-care`.
    WeakFencing: Cluster 1,
    /// The module calls drbdadm, whose handler reports every peer as unreachable.
    ForeignHelper: Node 1,
    /// The ledger leaves fencing to that handler.
    HandedBack: Replica 1,
    /// drbd.conf has a typing error.
    ConfBroken: Node 2,
    Switchover: Moment 5,
    Maintenance: Node 1,
    Disarmed: Cluster 1,
    ManualMode: Cluster 1,
    Reload: Moment 1,
    Resume: Moment 1,
    AgentRestart: Moment 1,
    AgentStopped: Node 1,
    Reboot: Moment 2,
}

impl Kind {
    pub(super) fn scope(self) -> Scope {
        KINDS[self as usize].1
    }

    fn applies_to(self, cluster: &Cluster) -> bool {
        use Kind::*;
        match self {
            EtcdDown | EtcdSlow | EtcdUnreachable | EtcdLossy | LeasesExpire | WeakFencing
            | ForeignHelper | HandedBack | Election => cluster.uses_etcd(),
            WitnessDown => cluster.uses_etcd() && cluster.etcd_on_nodes,
            FenceDeviceBroken => cluster.uses_etcd() && cluster.fence_device,
            FalseAlarm => cluster.heartbeat,
            _ => true,
        }
    }
}

/// A set of kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Kinds(u64);

impl Kinds {
    pub(super) const fn of(kinds: &[Kind]) -> Self {
        match kinds {
            [] => Kinds(0),
            [first, rest @ ..] => Kinds(1 << *first as u64).and(Kinds::of(rest)),
        }
    }

    pub(super) const fn and(self, other: Kinds) -> Self {
        Kinds(self.0 | other.0)
    }

    pub(super) const fn all_but(kinds: &[Kind]) -> Self {
        Kinds(!Kinds::of(kinds).0)
    }

    pub(super) fn meets(self, other: impl Into<Kinds>) -> bool {
        self.0 & other.into().0 != 0
    }
}

impl From<Kind> for Kinds {
    fn from(kind: Kind) -> Self {
        Kinds(1 << kind as u64)
    }
}

/// The supervisor makes no progress.
pub(super) const AGENT_OUT: Kinds = Kinds::of(&[
    Kind::AgentDown,
    Kind::AgentFrozen,
    Kind::SupervisorStalled,
    Kind::KernelHang,
]);
/// The agent cannot rely on reading or changing its node.
pub(super) const JOBS_IMPAIRED: Kinds = Kinds::of(&[
    Kind::JobsFail,
    Kind::JobsSlow,
    Kind::JobsHang,
    Kind::NetlinkHung,
]);
pub(super) const NO_ETCD: Kinds = Kinds::of(&[
    Kind::EtcdDown,
    Kind::EtcdNoMajority,
    Kind::EtcdUnreachable,
    Kind::Isolated,
]);
pub(super) const NO_CLIENTS: Kinds = Kinds::of(&[Kind::ClientNetworkDown, Kind::CablePulled]);
/// DRBD continues without a lost peer, whatever the agent says.
pub(super) const UNSAFE_SETTINGS: Kinds =
    Kinds::of(&[Kind::WeakFencing, Kind::ForeignHelper, Kind::HandedBack]);
pub(super) const NOT_ARMED: Kinds = Kinds::of(&[Kind::Disarmed, Kind::ManualMode]);

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) node: usize,
    pub(super) peer: usize,
    pub(super) store: usize,
    pub(super) at: Millis,
    /// `None`: until the cluster has done all it can about the fault.
    pub(super) lasts: Option<Millis>,
    /// Random bits, which select the affected jobs or a latency.
    pub(super) detail: u32,
}

impl Fault {
    /// A fault of the first store that is repaired only at the end.
    pub(super) fn lasting(kind: Kind, node: usize, at: Millis) -> Self {
        Fault {
            kind,
            node,
            peer: usize::from(node == 0),
            store: 0,
            at,
            lasts: None,
            detail: 0,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) cluster: Cluster,
    pub(super) faults: Vec<Fault>,
}

impl Scenario {
    pub(super) fn new(seed: u64) -> Self {
        use Topology::*;
        let rng = &mut Rng::with_seed(seed);
        let timings = [
            (30_000, 1000, 20_500),
            (20_000, 1000, 6500),
            (16_000, 0, 2500),
        ];
        let (lease, grace, detection) = timings[below(rng, 3)];
        let (disk_timeout, stall_timeout) = [(60, 42), (180, 180)][below(rng, 2)];
        let cluster = Cluster {
            topology: [
                EtcdPair,
                EtcdPair,
                EtcdPair,
                EtcdTriple,
                QuorumPair,
                QuorumPair,
                QuorumTriple,
            ][below(rng, 7)],
            stores: [1, 1, 2, 2, 3][below(rng, 5)],
            lease,
            grace,
            detection,
            client_lease: false,
            watchdog: rng.bool(),
            fence_device: rng.bool(),
            heartbeat: below(rng, 3) == 0,
            failback: below(rng, 6) == 0,
            suspends: below(rng, 4) == 0,
            etcd_on_nodes: rng.bool(),
            check_writes: rng.bool(),
            disk_timeout,
            stall_timeout,
        };
        let cluster = match below(rng, 10) {
            0..4 => Cluster::DEFAULT,
            4 => Cluster::FAST,
            5 => Cluster {
                topology: EtcdPair,
                client_lease: true,
                detection: 2500,
                ..cluster
            },
            _ => cluster,
        };
        let possible = KINDS.iter().filter(|(kind, ..)| kind.applies_to(&cluster));
        let urn: Vec<_> = possible
            .flat_map(|(kind, _, weight)| std::iter::repeat_n(*kind, *weight))
            .collect();
        let (mut faults, mut at) = (Vec::new(), FIRST_FAULT);
        for _ in 0..2 + below(rng, 4) {
            let gap = [SECOND, 8 * SECOND, 40 * SECOND][below(rng, 3)];
            at += rng.u64(..gap);
            let node = below(rng, cluster.nodes());
            let fault = Fault {
                kind: urn[below(rng, urn.len())],
                node,
                peer: (node + 1 + below(rng, cluster.nodes() - 1)) % cluster.nodes(),
                store: below(rng, cluster.stores),
                at,
                lasts: [Some(10 * SECOND), Some(70 * SECOND), None][below(rng, 3)]
                    .map(|most| rng.u64(1..most)),
                detail: rng.u32(..),
            };
            faults.push(fault);
            faults.extend(companions(&cluster, fault, rng));
        }
        Scenario {
            seed,
            cluster,
            faults,
        }
    }
}

/// Further faults that have the same cause, or without which the first has little effect.
fn companions(cluster: &Cluster, fault: Fault, rng: &mut Rng) -> Vec<Fault> {
    use Kind::*;
    let with = |kind, delay, lasts| Fault {
        kind,
        at: fault.at + delay,
        lasts,
        ..fault
    };
    let noticed = cluster.detection + 3 * SECOND;
    let (soon, later) = (
        rng.u64(..5 * SECOND),
        noticed + rng.u64(..2 * cluster.lease),
    );
    match (fault.kind, below(rng, 6)) {
        // The whole network fails, and etcd reconnects about when DRBD does.
        (AllLinksCut, _) if cluster.uses_etcd() && fault.lasts.is_some() => {
            vec![with(
                EtcdDown,
                0,
                fault
                    .lasts
                    .map(|lasts| (lasts + 3 * SECOND).saturating_sub(2 * soon)),
            )]
        }
        (Pause, _) => {
            let lasts = Some(SECOND + soon);
            vec![with(AgentFrozen, 0, lasts), with(Isolated, 0, lasts)]
        }
        // Routine work goes on.
        (WitnessDown, 0..2) => vec![with(Reboot, soon, None)],
        (Election, _) => vec![with(EtcdDown, 0, Some(SECOND + soon / 2))],
        (IsolatedAfterResync, _) => vec![with(LinkCut, 0, Some(noticed))],
        (Unkillable, 0..3) | (Locked, 0..3) => vec![with(ContainerBroken, 0, fault.lasts)],
        (DependencyAway, _) => vec![with(ContainerExits, 0, None)],
        // One power supply, and two batteries.
        (PowerLoss, 0..2) => vec![Fault {
            node: fault.peer,
            ..with(PowerLoss, later, rng.bool().then_some(soon))
        }],
        // A mistake shows only at the next start or failure.
        (ConfBroken, 0..4) => vec![with(AgentKilled, soon, None), with(Isolated, later, None)],
        (ForeignHelper | HandedBack | WeakFencing, 0..3) => vec![with(Isolated, later, None)],
        // The node cannot serve when it returns, and its peer has not caught up yet.
        (LinkCut, 0) => vec![
            with(Maintenance, noticed, None),
            with(PowerLoss, noticed, Some(soon)),
        ],
        // A disk fails after a resync that etcd has missed.
        (LinkCut, 1) if cluster.uses_etcd() && fault.lasts.is_some() => {
            let back = fault.lasts.unwrap_or(0);
            vec![
                with(EtcdDown, back, Some(20 * SECOND)),
                with(DiskFailed, back + 14 * SECOND, None),
            ]
        }
        _ => Vec::new(),
    }
}

/// Unlike `Rng::usize`, the same on every platform.
fn below(rng: &mut Rng, limit: usize) -> usize {
    rng.u64(..limit as u64) as usize
}
