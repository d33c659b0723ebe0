//! A cluster whose nodes can run different versions. It uses only commands and fields that the releases have.

use std::ops::Deref;
use std::sync::OnceLock;

use jiff::Timestamp;
use serde_json::Value;
use testkit::{BOTH, DEADLINE, wait_until};
use uml_lab::{Command, Output, Ssh};

use crate::build::Build;

/// Where the packages install the programs. The kernel and `authorized_keys` keep this path over an upgrade.
pub(crate) const INSTALLED: &str = "/usr/lib/ha-failover";
pub(crate) const LXCPATH: &str = "/srv/store1/containers";

/// Runs any command of an ssh client with the installed programs.
pub(crate) const LOGIN: &str =
    "#!/bin/sh\nHOME=/run PATH=/usr/lib/ha-failover:$PATH exec sh -c \"$SSH_ORIGINAL_COMMAND\"\n";

/// The heartbeat is slow, so that it costs no CPU and raises no false alarm on a busy host.
const WITH_ETCD: &str = r#"[resource.automatic]
engine = "etcd"
endpoints = ["http://10.0.254.3:2379"]
single_witness = true
lease = "40s"
heartbeat = { port = 7700, interval = "2s", timeout = "120s" }
"#;

pub(crate) fn placement(automatic: bool) -> String {
    let ssh = "nodes.node1.ssh = \"node1\"\nnodes.node2.ssh = \"node2\"\n[resource.fence]";
    let manual = testkit::PLACEMENT
        .replace("boot = \"15s\"", "boot = \"90s\"")
        .replace("[resource.fence]", ssh);
    manual + if automatic { WITH_ETCD } else { "" }
}

pub(crate) fn quorum_placement() -> String {
    let (_, rest) = testkit::PLACEMENT.split_once("[resource.fence]").unwrap();
    let engine = "[resource.automatic]\nengine = \"quorum\"\nwatchdog = \"off\"\n";
    format!("{}{engine}[resource.fence]{rest}", testkit::THREE_NODES)
}

/// Keeps a helper that changes its machine, or never ends, from running on the host.
pub(crate) fn require_node() {
    assert!(
        std::env::var_os("UML_LAB_NODE").is_some(),
        "runs inside a node"
    );
}

pub(crate) fn peer_of(node: &str) -> &'static str {
    BOTH[usize::from(node == BOTH[0])]
}

pub(crate) struct Cluster {
    nodes: testkit::Cluster,
    keys: OnceLock<Ssh>,
    /// Whether the placement is for agents. node3 then runs etcd, or is the tiebreaker.
    pub(crate) automatic: bool,
    /// The nodes that have the programs.
    pub(crate) members: &'static [&'static str],
    /// The seconds by which the nodes' clocks are behind the host's.
    lag: i64,
}

impl Deref for Cluster {
    type Target = testkit::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.nodes
    }
}

impl Cluster {
    pub(crate) fn boot(
        name: &str,
        drbd_conf: &str,
        placement: &str,
        build: &Build,
    ) -> Option<Self> {
        let automatic = placement.contains("[resource.automatic]");
        let packages = [testkit::SSH[0], testkit::SSH[1], "etcd-server"];
        let builder = testkit::Cluster::builder(name, drbd_conf, placement).packages(&packages);
        let has_tiebreaker = placement.contains("diskless");
        let disks = [uml_lab::Disk::new("192M")];
        let nodes = if has_tiebreaker {
            builder.nodes(&[("node1", &disks), ("node2", &disks), ("node3", &[])])
        } else if automatic {
            builder.witness()
        } else {
            builder
        }
        .boot()?;
        let cluster = Cluster {
            nodes,
            keys: OnceLock::new(),
            automatic,
            members: &["node1", "node2", "node3"][..2 + usize::from(has_tiebreaker)],
            lag: 0,
        };
        if automatic && !has_tiebreaker {
            cluster.start_etcd(&["node3"]);
        }
        for node in cluster.members {
            cluster.install(node, build);
        }
        Some(cluster)
    }

    /// Lets the clocks of all nodes continue from this time, also after a reboot.
    pub(crate) fn set_clocks(&mut self, time: &str) {
        self.lag = self.now() - time.parse::<Timestamp>().unwrap().as_second();
        for node in self.lab.nodes() {
            node.shift_clock(-1000 * self.lag).unwrap();
        }
    }

    /// The nodes' time, in seconds since 1970.
    pub(crate) fn now(&self) -> i64 {
        Timestamp::now().as_second() - self.lag
    }

    /// Replaces the programs. Running processes keep the old ones, as in a package upgrade.
    pub(crate) fn install(&self, node: &str, build: &Build) {
        let bin = build.bin.display();
        self.sh(
            node,
            &format!("mkdir -p {INSTALLED} && mount -o bind '{bin}' {INSTALLED}"),
        );
    }

    /// Gives the peer an administrator's login, through a script such as [`LOGIN`].
    pub(crate) fn start_admin_sshd(&self, name: &str, script: &str) {
        self.put(name, "/run/login", script);
        let node = self.node(name);
        let hosts = [
            testkit::HOSTS[0],
            testkit::HOSTS[1],
            ("node3", "10.0.254.3"),
        ];
        let keys = self.keys.get_or_init(|| Ssh::new(&node, &hosts).unwrap());
        keys.serve(&node, |key| format!("command=\"/run/login\" {key}"))
            .unwrap();
    }

    /// Leaves a test of this program running in a node, and waits until it has created `file`.
    pub(crate) fn start_helper(&self, node: &str, test: &str, file: &str) {
        let program = std::env::current_exe().unwrap();
        let command = format!("'{}' --ignored --exact {test}", program.display());
        self.background(node, &command, "/run/helper.log");
        self.eventually(node, &format!("test -e {file}"));
    }

    /// Runs an installed program.
    pub(crate) fn output(&self, node: &str, command: &str) -> Output {
        let shell =
            Command::new("/bin/busybox").args(["sh", "-c", &format!("exec {INSTALLED}/{command}")]);
        self.node(node).run(shell.deadline(2 * DEADLINE)).unwrap()
    }

    /// Runs an installed program that must succeed.
    pub(crate) fn run(&self, node: &str, command: &str) -> String {
        self.run_expecting(node, command, &[0])
    }

    /// Like [`run`](Self::run), for a command that may report that it has left out what `idle` mounts from the host.
    pub(crate) fn run_incomplete(&self, node: &str, command: &str) -> String {
        self.run_expecting(node, command, &[0, 6])
    }

    pub(crate) fn run_expecting(&self, node: &str, command: &str, statuses: &[i32]) -> String {
        eprintln!("{node}# {command}");
        let output = self.output(node, command);
        let (stdout, stderr) = (output.stdout_text(), output.stderr_text());
        assert!(
            output
                .status
                .code()
                .is_some_and(|code| statuses.contains(&code)),
            "{node}: {command}: {:?}\n{stdout}{stderr}",
            output.status
        );
        stdout
    }

    pub(crate) fn run_on_both(&self, command: &str) {
        std::thread::scope(|scope| {
            for node in BOTH {
                scope.spawn(move || self.run(node, command));
            }
        });
    }

    pub(crate) fn await_link(&self, node: &str, connected: bool) {
        wait_until("the replication link changes", || {
            let status = self.output(node, "failover --json status r0").stdout_text();
            status.contains(r#""link":"Connected""#) == connected
        });
    }

    /// Creates the store and starts the container on node1.
    pub(crate) fn initialize(&self) {
        self.run_on_both("failover prepare r0");
        for tiebreaker in &self.members[2..] {
            self.run(tiebreaker, "failover prepare r0");
        }
        self.await_link("node1", true);
        self.run("node1", "failover initialize r0");
        self.run(
            "node1",
            "failover create-container r0 app --rootfs /run/rootfs --config /run/app.config",
        );
        self.run("node1", "failover start r0");
        self.run_on_both("failover wait-sync r0");
    }

    /// Switches over without ssh.
    pub(crate) fn release_to(&self, target: &str) {
        let log = "/run/handover.json";
        self.sh(target, &format!(": >{log}"));
        std::thread::scope(|scope| {
            scope.spawn(|| self.run(target, &format!("failover --json handover r0 >{log}")));
            self.eventually(
                target,
                &format!("grep '\"begin\"' {log} | grep await-peer-secondary"),
            );
            self.run(peer_of(target), "failover release r0");
        });
    }

    /// Powers the active node off and fails over to its peer.
    pub(crate) fn fail(&self, active: &str) {
        self.node(active).kill().unwrap();
        let peer = peer_of(active);
        if self.automatic {
            self.await_installed_agent(peer, |status| status["served_by"] == peer);
            wait_until("the container runs", || self.serving() == [peer]);
        } else {
            self.await_link(peer, false);
            self.run(peer, "failover takeover r0");
        }
    }

    /// Turns a rebooted node into a standby with current data.
    pub(crate) fn rejoin(&self, node: &str) {
        if self.automatic {
            self.start_installed_agent(node);
        } else {
            self.run(node, "failover boot");
        }
        self.await_redundant(peer_of(node));
    }

    pub(crate) fn start_installed_agent(&self, node: &str) {
        // Lab nodes would otherwise share the host's id.
        self.put(
            node,
            "/etc/machine-id",
            &node.trim_start_matches("node").repeat(32),
        );
        self.background(
            node,
            &format!("{INSTALLED}/failover-agent"),
            "/run/agent.log",
        );
    }

    pub(crate) fn await_installed_agent(
        &self,
        node: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> Value {
        testkit::poll(DEADLINE, || {
            let text = self.output(node, "failover-agent status").stdout_text();
            let status = text.parse::<Value>().unwrap_or_default()[0].clone();
            wanted(&status)
                .then_some(status)
                .ok_or(format!("agent of {node}: {text}"))
        })
    }

    /// Waits until only `active` runs the container and its peer could take over.
    pub(crate) fn await_redundant(&self, active: &str) {
        if self.automatic {
            self.await_installed_agent(active, |status| status["text"] == "serves here");
            self.await_installed_agent(peer_of(active), |status| {
                status["text"] == format!("{active} serves, this node could take over")
                    && status["current"]
                        .as_array()
                        .is_some_and(|all| all.len() == 2)
            });
        }
        self.run_on_both("failover wait-sync r0");
        wait_until("the container runs", || !self.serving().is_empty());
        assert_eq!(self.serving(), [active]);
    }
}
