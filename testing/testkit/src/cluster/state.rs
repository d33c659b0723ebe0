//! Brings `r0` into service, and observes it.

use serde_json::Value;

use super::nodes::Cluster;
use super::wait::{DEADLINE, poll, wait_until};

/// The DRBD state of the first peer in a node's facts.
pub fn peer(facts: &Value) -> &Value {
    let peers = facts["drbd"]["peers"].as_object();
    peers
        .and_then(|p| p.values().next())
        .unwrap_or(&Value::Null)
}

/// Asserts that the cluster-wide part of a status shows this active node, and a standby that could take over.
#[track_caller]
pub fn assert_standby_ready(overview: &Value, active: &str, standby: &str) {
    let (active, standby) = (&overview["nodes"][active], &overview["nodes"][standby]);
    let ready = standby["role"] == "Secondary" && standby["cannot_serve"].is_null();
    assert!(
        overview["exit"] == 0 && active["serves"] == true && ready,
        "{overview:#}"
    );
}

/// Whether the node's kernel has DRBD 9. Does not load the module.
pub fn has_drbd9(node: &uml_lab::Node) -> bool {
    let version = node.run_ok(["modinfo", "-F", "version", "drbd"]).unwrap();
    version.stdout_text().starts_with("9.")
}

/// Fails a test that was run on DRBD 8.4.
#[track_caller]
pub fn require_drbd9(node: &uml_lab::Node) {
    assert!(
        has_drbd9(node),
        "needs DRBD 9: set LAB_KERNEL and LAB_MODULES (docs/libraries/drbd9-kernel.md)"
    );
}

impl Cluster {
    /// Has the result of [`serve`](Self::serve), without an image.
    pub fn serve_from_scratch(&self) {
        self.create_store();
        self.failover("node1", &["start", "r0"]).ok("start");
        self.on_all(&["wait-sync", "r0"]);
    }

    /// Initializes `r0` on node1, and creates its container.
    pub(super) fn create_store(&self) {
        self.on_all(&["prepare", "r0"]);
        self.await_connected("node1", "r0");
        self.failover("node1", &["initialize", "r0"])
            .ok("initialize");
        self.failover(
            "node1",
            &[
                "create-container",
                "r0",
                "app",
                "--rootfs",
                "/run/rootfs",
                "--config",
                "/run/app.config",
            ],
        )
        .ok("create-container");
    }

    /// The starting point of scenarios in manual mode: both replicas are up to date, and node1 is active.
    pub fn ensure_healthy(&self) {
        self.await_in_sync("node1");
        if self.serving() != ["node1"] && self.status("node2")["serving"] == true {
            self.switch_over("node2", "node1");
        }
        self.assert_serves("node1");
    }

    /// Waits until the node is connected and sees both disks as up to date.
    #[track_caller]
    pub fn await_in_sync(&self, node: &str) {
        self.await_status(node, "in sync", |facts| {
            peer(facts)["link"] == "Connected"
                && facts["drbd"]["volumes"]["0"]["disk"] == "UpToDate"
                && peer(facts)["volumes"]["0"]["disk"] == "UpToDate"
                && facts["split_brain"].is_null()
        });
    }

    /// Waits until node1 knows that the resync to node2 has ended; DRBD 8.4 detects no split brain before.
    #[track_caller]
    pub fn await_end_of_resync(&self) {
        wait_until("node1 sees node2 as UpToDate", || {
            let known = peer(&self.status("node1")["facts"])["volumes"]["0"]["disk"] == "UpToDate";
            if !known {
                self.failover("node2", &["wait-sync", "r0"]).ok("wait-sync");
            }
            known
        });
    }

    /// The node's own view of `r0`.
    pub fn status(&self, node: &str) -> Value {
        self.failover(node, &["status", "r0", "--here"])
            .resource_status("status")
    }

    /// The nodes where the container runs, found independently of `failover`: in the kernel's process list.
    pub fn serving(&self) -> Vec<&'static str> {
        let names = self.names.iter().copied();
        names.filter(|name| self.runs_container(name)).collect()
    }

    /// Whether the container is in the node's process list. A node that is off or hangs runs nothing.
    pub fn runs_container(&self, name: &str) -> bool {
        let node = self.node(name);
        if !node.is_running() || node.is_hung() {
            return false;
        }
        let ps = node.run_ok(["/bin/busybox", "ps"]);
        // Its peer may have fenced it just now.
        assert!(ps.is_ok() || !node.is_running(), "{name}: {ps:?}");
        ps.is_ok_and(|ps| ps.stdout_text().contains("/bin/busybox sleep 1000"))
    }

    /// The node and epoch of each start of the container, as its init recorded them.
    pub fn epochs(&self, node: &str) -> String {
        let bytes = self
            .node(node)
            .read_file("/srv/store1/containers/app/rootfs/epochs")
            .unwrap();
        String::from_utf8(bytes).unwrap()
    }

    /// Waits until a resource is connected to all peers.
    #[track_caller]
    pub fn await_connected(&self, node: &str, resource: &str) {
        poll(DEADLINE, || {
            let status = self
                .failover(node, &["status", resource, "--here"])
                .resource_status("status");
            let drbd = &status["facts"]["drbd"];
            let peers = drbd["peers"].as_object().filter(|p| !p.is_empty());
            let connected = peers.is_some_and(|p| p.values().all(|p| p["link"] == "Connected"));
            connected
                .then_some(())
                .ok_or_else(|| format!("{resource}: {drbd:#}"))
        });
    }

    /// Waits until the node has noticed the loss of its peer.
    #[track_caller]
    pub fn await_disconnected(&self, node: &str) {
        self.await_status(node, "disconnected", |facts| {
            peer(facts)["link"] != "Connected"
        });
    }

    /// Asserts that the container runs on this node and on no other.
    #[track_caller]
    pub fn assert_serves(&self, node: &str) {
        let mut serving = Vec::new();
        // A new init process has not started anything yet.
        wait_until("the container runs", || {
            serving = self.serving();
            !serving.is_empty()
        });
        assert_eq!(serving, [node]);
        let status = self.status(node);
        assert_eq!(status["serving"], true, "{status:#}");
    }

    /// Waits until the container runs on this node and `status` agrees. It must then run on no other.
    #[track_caller]
    pub fn await_serving(&self, node: &str) {
        wait_until(&format!("the container runs on {node}"), || {
            self.runs_container(node)
        });
        assert_eq!(self.serving(), [node]);
        wait_until(&format!("the status of {node} agrees"), || {
            self.status(node)["serving"] == true
        });
    }

    /// Waits until the node's facts about `r0` meet a condition.
    #[track_caller]
    pub fn await_status(&self, node: &str, what: &str, wanted: impl Fn(&Value) -> bool) {
        poll(DEADLINE, || {
            let facts = self.status(node)["facts"].take();
            wanted(&facts)
                .then_some(())
                .ok_or_else(|| format!("{node}: not {what}: {:#}", facts["drbd"]))
        });
    }

    /// Waits for a split brain and returns the nodes that report it. The first to detect it disconnects, so its peer may not.
    #[track_caller]
    pub fn await_split_brain(&self) -> Vec<&'static str> {
        let mut nodes = Vec::new();
        wait_until("DRBD reports a split brain", || {
            nodes.clone_from(&self.names);
            nodes.retain(|n| self.status(n)["facts"]["split_brain"].is_string());
            !nodes.is_empty()
        });
        nodes
    }
}

/// Inside a node: a complete online verify, with the node of this id if there are several.
pub fn verify(peer: Option<u32>) {
    use drbd_nl::{Drbd, Operation, PeerDeviceRef, ReplicationState, VerifyOptions, VolumeNumber};
    let drbd = Drbd::open().unwrap();
    let state = drbd.snapshot(DEADLINE).unwrap();
    let resource = state.resource("r0").unwrap();
    let mut peer_device = PeerDeviceRef::only(resource.name.clone(), VolumeNumber(0));
    peer_device.peer_node_id = peer.map(drbd_nl::NodeId);
    let operation = Operation::Verify {
        peer_device,
        options: VerifyOptions::new(),
    };
    let outcome = drbd.run(&operation, DEADLINE).unwrap();
    assert_eq!(outcome, drbd_nl::Outcome::Done);
    let mut watcher = drbd.watch().unwrap();
    watcher
        .wait_for(DEADLINE, |state| {
            let connections = &state.resource("r0").unwrap().connections;
            let with = connections.iter().flat_map(|c| &c.peer_devices);
            with.into_iter()
                .all(|p| p.replication == ReplicationState::Established)
        })
        .unwrap();
}
