//! Two replicas, on the simulated kernel or as two resources of this node that connect over the loopback interface.

use super::*;
use drbd_nl::testing::{FakeCluster, FakeNode};
use drbd_nl::{Connector, Kernel, ReplicationState};

pub(crate) const MINORS: [Minor; 2] = [Minor(20), Minor(21)];

pub(crate) struct Pair<C: Connector> {
    pub(crate) nodes: [Drbd<C>; 2],
    pub(crate) names: [ResourceName; 2],
    is_real: bool,
}

fn sh(script: &str) {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

pub(crate) fn disk(side: usize) -> String {
    format!("/dev/loop{side}")
}

/// Sets the size of a disk of this node.
pub(crate) fn grow(side: usize, mib: u64) {
    sh(&format!(
        "truncate -s {mib}M /run/disk{side}; losetup -c {}",
        disk(side)
    ));
}

impl Pair<Kernel> {
    /// Replaces the previous pair by one with blank disks of these sizes.
    pub(crate) fn real(mib: [u64; 2]) -> Self {
        let pair = Self {
            nodes: [drbd(), drbd()],
            names: ["a", "b"].map(|name| name.parse().unwrap()),
            is_real: true,
        };
        for name in &pair.names {
            // A Primary without a disk refuses to part from its peer.
            let _ = pair.nodes[0].secondary(name, TIMEOUT);
        }
        for name in &pair.names {
            let down = pair.nodes[0].down(name, TIMEOUT);
            assert!(
                down.as_ref()
                    .err()
                    .is_none_or(|it| it.kind() == ErrorKind::NotFound),
                "{down:?}"
            );
        }
        let (format, peers) = match pair.dialect() {
            Dialect::V84 => ("v08", ""),
            Dialect::V9 => ("v09", "1"),
        };
        for side in [0, 1] {
            let (disk, file, minor) = (disk(side), format!("/run/disk{side}"), MINORS[side]);
            sh(&format!(
                "[ -e {file} ] || {{ truncate -s 1M {file}; losetup {disk} {file}; }}"
            ));
            grow(side, mib[side]);
            sh(&format!(
                "blkdiscard -f {disk}; drbdmeta --force {minor} {format} {disk} internal create-md {peers}"
            ));
        }
        pair.configured()
    }
}

impl Pair<FakeNode> {
    pub(crate) fn fake(dialect: Dialect, mib: [u64; 2]) -> Self {
        let cluster = FakeCluster::new(dialect, ["a", "b"]);
        let node = |side: usize| {
            cluster.add_disk(["a", "b"][side], disk(side), mib[side] << 11);
            Drbd::with_connector(cluster.node(["a", "b"][side])).unwrap()
        };
        let (nodes, names) = ([0, 1].map(node), [r0(), r0()]);
        let is_real = false;
        Self {
            nodes,
            names,
            is_real,
        }
        .configured()
    }
}

impl<C: Connector<Transport: Send> + Send + Sync + 'static> Pair<C> {
    pub(crate) fn dialect(&self) -> Dialect {
        self.nodes[0].family().dialect
    }

    pub(crate) fn run(&self, side: usize, operation: &Operation) -> Result<Outcome, Error> {
        // One of the real nodes uses the async form, so that the sequences compare it with the blocking one.
        if self.is_real && side == 0 {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            return runtime.unwrap().block_on(async {
                drbd_nl::AsyncDrbd::open()
                    .await?
                    .run(operation, TIMEOUT)
                    .await
            });
        }
        self.nodes[side].run(operation, TIMEOUT)
    }

    pub(crate) fn resource(&self, side: usize) -> Resource {
        let state = self.nodes[side].snapshot(TIMEOUT).unwrap();
        state.resource(&self.names[side]).unwrap().clone()
    }

    fn configured(self) -> Self {
        for side in [0, 1] {
            let resource = self.names[side].clone();
            let new = Operation::NewResource {
                resource: resource.clone(),
                node_id: Some(NodeId(side as u32)),
                options: ResourceOptions::new(),
            };
            let volume = Operation::NewMinor {
                resource,
                volume: VolumeNumber(0),
                minor: MINORS[side],
                options: DeviceOptions::new(),
            };
            for operation in [new, volume, self.attach(side)] {
                self.run(side, &operation).unwrap().done().unwrap();
            }
        }
        self
    }

    /// Prepares the disk, and returns the operation.
    pub(crate) fn attach(&self, side: usize) -> Operation {
        let is_attached = || {
            drbd()
                .snapshot(TIMEOUT)
                .unwrap()
                .device(MINORS[side])
                .is_none_or(|it| it.1.backing_dev.is_some())
        };
        if self.is_real && !is_attached() {
            let format = if self.dialect() == Dialect::V84 {
                "v08"
            } else {
                "v09"
            };
            sh(&format!(
                "until drbdmeta {} {format} {} internal apply-al; do sleep 0.1; done",
                MINORS[side],
                disk(side)
            ));
        }
        let options = match self.dialect() {
            Dialect::V84 => DiskOptions::new()
                .resync_rate(1_024_000u32)
                .c_plan_ahead(0u32)
                .c_min_rate(0u32),
            Dialect::V9 => DiskOptions::new(),
        };
        Operation::Attach {
            minor: MINORS[side],
            backing_dev: disk(side).into(),
            meta_disk: MetaDisk::Internal,
            options: Box::new(options),
        }
    }

    fn connection(&self, side: usize) -> ConnectionRef {
        let address = |side: usize| format!("ipv4:127.0.0.1:{}", 7820 + side).parse().unwrap();
        let (local, remote) = (address(side), address(1 - side));
        let peer = NodeId(1 - side as u32);
        let connection = ConnectionRef::only(self.names[side].clone());
        connection
            .peer_node_id(peer)
            .addresses(AddressPair { local, remote })
    }

    pub(crate) fn peer_device(&self, side: usize) -> PeerDeviceRef {
        PeerDeviceRef::only(self.names[side].clone(), VolumeNumber(0))
    }

    /// DRBD 8.4 sometimes drops the report of a resync's end. The target repeats it with its next change.
    pub(crate) fn repeat_dropped_report(&self) {
        let replication =
            |side| Some(self.resource(side).connections.first()?.peer_devices[0].replication);
        let stuck = [ReplicationState::Established, ReplicationState::SyncSource].map(Some);
        for target in [0, 1]
            .into_iter()
            .filter(|&it| [it, 1 - it].map(replication) == stuck)
        {
            let [pause, resume] = [(); 2].map(|()| self.peer_device(target));
            for operation in [
                Operation::PauseSync { peer_device: pause },
                Operation::ResumeSync {
                    peer_device: resume,
                },
            ] {
                self.run(target, &operation).unwrap().done().unwrap();
            }
        }
    }

    /// Ends the connection on both sides, and removes its settings.
    pub(crate) fn unlink(&self) {
        for side in [0, 1] {
            let connection = self.connection(side);
            if let Err(error) = self.run(side, &Operation::DelConnectionUnilaterally { connection })
            {
                assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
            }
        }
    }

    /// Whether the replicas connect with these settings. If not, both stand alone afterwards.
    pub(crate) fn link(&self, options: [NetOptions; 2]) -> bool {
        self.unlink();
        for (side, options) in options.into_iter().enumerate() {
            let connect = Operation::Connect {
                connection: self.connection(side),
                name: Some("peer".into()),
                options: Box::new(options.connect_int(1u32)),
            };
            self.run(side, &connect).unwrap().done().unwrap();
            if self.dialect() == Dialect::V9 {
                let fast = PeerDeviceOptions::new()
                    .resync_rate(1_024_000u32)
                    .c_plan_ahead(0u32)
                    .c_min_rate(0u32);
                let change = Operation::ChangePeerDeviceOptions {
                    resource: self.names[side].clone(),
                    peer_node_id: NodeId(1 - side as u32),
                    volume: VolumeNumber(0),
                    base: Base::Current,
                    options: fast,
                };
                self.run(side, &change).unwrap().done().unwrap();
            }
        }
        let is_alone = |it: &Resource| {
            it.connections
                .iter()
                .all(|c| c.state == ConnectionState::StandAlone)
        };
        let is_replicating = |it: &Resource| {
            let mut peers = it.connections.iter().flat_map(|c| &c.peer_devices);
            it.is_connected() && peers.all(|peer| peer.replication != ReplicationState::Off)
        };
        let mut linked = false;
        let decided = eventually(|| {
            let both = [0, 1].map(|side| self.resource(side));
            linked = both.iter().all(is_replicating);
            linked || both.iter().any(is_alone)
        });
        assert!(decided, "the replicas neither connect nor give up");
        if !linked {
            self.unlink();
        }
        linked
    }
}

/// Whether the condition holds in time.
pub(crate) fn eventually(mut holds: impl FnMut() -> bool) -> bool {
    let begun = std::time::Instant::now();
    while !holds() {
        if begun.elapsed() > TIMEOUT {
            return false;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    true
}
