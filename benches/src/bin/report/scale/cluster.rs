//! Nodes with any number of stores and of the smallest containers, and one more for etcd.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ha_failover::agent::{AgentState, ResourceStatus};
use serde_json::Value;
use testkit::{PLACEMENT_FILE, SSH, address, side_by_side, try_poll};
use uml_lab::{Child, Command, Disk};

use crate::{Options, program};

const HOSTS: [&str; 5] = ["node1", "node2", "node3", "node4", "node5"];
pub(super) const FIRST: &str = HOSTS[0];
pub(super) const SECOND: &str = HOSTS[1];
pub(super) const WITNESS: &str = "node9";
pub(super) const ETCD: &str = "http://10.0.254.9:2379";
pub(super) const LEASE: Duration = Duration::from_secs(30);
pub(super) const PATIENCE: Duration = Duration::from_secs(900);

/// No Btrfs fits into less.
const MIB: usize = 120;
const CONTAINER: &str = "\
lxc.mount.auto = proc:mixed sys:ro
lxc.mount.entry = /bin/busybox sbin/busybox none bind,ro,create=file 0 0
lxc.init.cmd = /sbin/busybox sleep 1000000
lxc.signal.halt = SIGKILL
lxc.net.0.type = empty
";

#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) stores: usize,
    /// In each store.
    pub(super) containers: usize,
    pub(super) nodes: usize,
    pub(super) drbd9: bool,
}

impl Shape {
    fn hosts(self) -> impl DoubleEndedIterator<Item = &'static str> {
        HOSTS[..self.nodes].iter().copied()
    }

    fn drbd_conf(self) -> String {
        let mut text = String::from("global { usage-count no; }\n");
        for n in 0..self.stores {
            // With checksums the first sync does not write the zeros of blank disks.
            text += &format!(
                "resource r{n} {{ device /dev/drbd{n}; disk /dev/dm-{n}; meta-disk internal;
                net {{ protocol C; ping-int 3; ping-timeout 30; timeout 200; connect-int 3; csums-alg crc32c; }}
                disk {{ c-plan-ahead 0; c-min-rate 0; resync-rate 400M; fencing resource-and-stonith; }}\n"
            );
            for (id, name) in self.hosts().enumerate() {
                let address = address(name);
                let id = if self.drbd9 {
                    format!("node-id {id};")
                } else {
                    String::new()
                };
                text += &format!("on {name} {{ {id} address {address}:{}; }}\n", 7788 + n);
            }
            if self.drbd9 {
                text += &format!(
                    "connection-mesh {{ hosts {}; }}\n",
                    self.hosts().collect::<Vec<_>>().join(" ")
                );
            }
            text += "}\n";
        }
        text
    }

    /// `more` is for each resource. No deadline is to end what is measured.
    fn placement(self, more: &str) -> String {
        let deadlines = [
            "connect",
            "boot",
            "drbd",
            "mount",
            "unmount",
            "promote",
            "demote",
            "handover",
            "take_back",
        ];
        let deadlines = deadlines.map(|name| format!("{name} = '10m'")).join(", ");
        let mut text = String::from("version = 2\n");
        for n in 0..self.stores {
            text += &format!(
                "[[resource]]\nname = 'r{n}'\nmount = '/srv/s{n}'\nlxcpath = '/srv/s{n}/containers'
                deadlines = {{ {deadlines} }}\n{more}
                [resource.fence]\nmethod = 'command'
                status = ['/run/lab/power', 'status', '{{node}}']\noff = ['/run/lab/power', 'off', '{{node}}']\n"
            );
            for (preference, name) in (1..=self.nodes).rev().zip(HOSTS) {
                let address = address(name);
                text += &format!(
                    "[[resource.node]]\nname = '{name}'\naddress = '{address}'\nssh = '{name}'\npreference = {preference}\n"
                );
            }
            for c in 0..self.containers {
                text += &format!(
                    "[[resource.container]]\nname = 'c{n}-{c}'\nstart_deadline = '5m'\nstop_deadline = '5m'\n"
                );
            }
        }
        text
    }
}

pub(super) struct Cluster {
    pub(super) nodes: testkit::Cluster,
    shape: Shape,
}

impl Cluster {
    /// From blank disks until the first node serves everything.
    pub(super) fn serving(shape: Shape, options: &Options) -> Result<Self> {
        let (drbd_conf, placement, programs) =
            (shape.drbd_conf(), shape.placement(""), program(".")?);
        let memory = format!("{}M", 320 + shape.stores * (16 + 8 * shape.containers));
        let disk = [Disk::new(format!("{}M", MIB * shape.stores))];
        // On two CPUs the lab gives the first node one of its own. That goes to the standby, so
        // that its failover is not slowed by etcd, which does not run yet during `takeover-all`.
        let hosts = shape.hosts().rev().map(|host| (host, &disk[..]));
        let mut builder = testkit::Cluster::builder("report", &drbd_conf, &placement)
            .programs(&programs)
            .nodes(&Vec::from_iter(hosts.chain([(WITNESS, &[][..])])))
            .packages(&SSH)
            .packages(&["etcd-server"])
            .memory(&memory);
        if let Some((kernel, modules)) = options.drbd9().filter(|_| shape.drbd9) {
            builder = builder.kernel(kernel.as_ref(), modules.as_ref());
        }
        let nodes = builder
            .boot()
            .context("no lab can start here")?
            .excluding(WITNESS);
        let cluster = Cluster { nodes, shape };
        all(shape.hosts(), |host| cluster.furnish(host))?;
        all(0..4, |first| {
            (first..shape.stores)
                .step_by(4)
                .try_for_each(|n| cluster.fill(n))
        })?;
        cluster.await_sync()?;
        Ok(cluster)
    }

    pub(super) fn stores(&self) -> usize {
        self.shape.stores
    }

    /// What a node does not keep over a boot, beside its configuration.
    fn furnish(&self, host: &str) -> Result<()> {
        self.nodes.put(host, "/run/config", CONTAINER);
        let sectors = MIB << 11;
        let slices = (0..self.shape.stores)
            .map(|n| format!("s{n},,{n},,0 {sectors} linear /dev/ubda {}", n * sectors));
        let slices = slices.collect::<Vec<_>>().join(";");
        self.run(
            host,
            &format!("dmsetup --noudevsync --noudevrules create --concise '{slices}'"),
        )?;
        self.run(
            host,
            "mkdir /run/empty && cd /run/empty && mkdir dev proc sys sbin",
        )?;
        self.nodes.start_ssh_on(host);
        Ok(())
    }

    fn boot(&self, host: &str) -> Result<()> {
        self.nodes.reboot(host);
        self.furnish(host)
    }

    fn fill(&self, n: usize) -> Result<()> {
        self.on_all(&format!("failover prepare r{n}"))?;
        self.run(FIRST, &format!("failover initialize r{n} --wait-sync"))?;
        for c in 0..self.shape.containers {
            self.run(FIRST, &format!("failover create-container r{n} c{n}-{c} --rootfs /run/empty --config /run/config"))?;
        }
        self.run(FIRST, &format!("failover start r{n}"))?;
        self.on_all(&format!("failover wait-sync r{n}"))
    }

    /// All nodes lose their power, which the second one has lost already, and get it back.
    pub(super) fn power_cycle(&self) -> Result<()> {
        // More than two copies may not agree again if one was Primary: docs/introduction/limits.md.
        if self.shape.drbd9 {
            self.boot(SECOND)?;
            self.run(SECOND, "failover boot")?;
            self.await_sync()?;
            self.run(FIRST, "failover shutdown")?;
        }
        for node in self.shape.hosts().map(|host| self.nodes.node(host)) {
            if node.is_running() {
                node.kill()?;
            }
        }
        all(self.shape.hosts(), |host| self.boot(host))
    }

    /// Leaves all decisions to the agents. Returns that of the first node.
    pub(super) fn automate(&self) -> Result<Child> {
        self.nodes.start_etcd(&[WITNESS]);
        let agents = self.shape.hosts().map(|host| self.start_agent(host));
        let mut agents = agents.collect::<Result<Vec<_>>>()?;
        self.await_agents(FIRST)?;
        Ok(agents.swap_remove(0))
    }

    /// Boots a lost node, with its agent.
    pub(super) fn bring_back(&self, host: &str) -> Result<()> {
        self.boot(host)?;
        self.start_agent(host).map(drop)
    }

    fn start_agent(&self, host: &str) -> Result<Child> {
        let automatic = format!(
            "automatic = {{ engine = 'etcd', endpoints = ['{ETCD}'], single_witness = true, lease = '{LEASE:?}' }}"
        );
        self.nodes
            .put(host, PLACEMENT_FILE, &self.shape.placement(&automatic));
        let agent = self.start(host, "failover-agent")?;
        self.nodes
            .put(host, "/run/failover-agent.pid", &agent.id().to_string());
        Ok(agent)
    }

    pub(super) fn await_sync(&self) -> Result<()> {
        retry(|| self.run(FIRST, "failover status").map(drop))
    }

    pub(super) fn await_agents(&self, owner: &str) -> Result<()> {
        self.shape
            .hosts()
            .filter(|host| *host != owner)
            .try_for_each(|host| {
                retry(|| {
                    let said = self.run(host, "failover-agent status")?;
                    let stores: Vec<ResourceStatus> = serde_json::from_str(&said)?;
                    let ready = stores
                        .iter()
                        .filter(|store| store.state == AgentState::Standby);
                    ensure!(ready.count() == self.shape.stores, "{host}: {said}");
                    Ok(())
                })
            })
    }

    /// Starts the probe `failovers` on each standby.
    pub(super) fn await_starts(&self, owner: &str) -> Result<Vec<(&'static str, Child)>> {
        let script = format!("exec report failovers {}", self.shape.stores);
        let others = self.shape.hosts().filter(|host| *host != owner);
        others
            .map(|host| Ok((host, self.nodes.node(host).spawn(self.shell(&script))?)))
            .collect()
    }

    /// A time counts only if every container runs after it.
    pub(super) fn serves_all(&self, host: &str) -> Result<()> {
        let status: Value =
            serde_json::from_str(&self.run(host, "failover --json status --here || true")?)?;
        let stores = status["resources"].as_array().into_iter().flatten();
        let containers = stores
            .filter_map(|store| store["facts"]["containers"].as_object())
            .flatten();
        let running = containers
            .filter(|(_, one)| one["state"] == "running")
            .count();
        let all = self.shape.stores * self.shape.containers;
        ensure!(
            running == all,
            "{host}: {running} of {all} containers run\n{}",
            self.log(host).unwrap_or_default()
        );
        Ok(())
    }

    /// What the daemons of a node have said.
    pub(super) fn log(&self, host: &str) -> Result<String> {
        Ok(String::from_utf8(
            self.nodes.node(host).read_file("/run/log")?,
        )?)
    }

    pub(super) fn get(&self, host: &str, url: &str) -> Result<String> {
        self.run(host, &format!("busybox wget -qO- {url}"))
    }

    pub(super) fn run(&self, host: &str, script: &str) -> Result<String> {
        let output = self.nodes.node(host).run(self.shell(script))?;
        ensure!(
            output.status.success(),
            "{host}: {script}: {:?}\n{}{}",
            output.status,
            output.stdout_text(),
            output.stderr_text()
        );
        Ok(output.stdout_text())
    }

    pub(super) fn on_all(&self, script: &str) -> Result<()> {
        all(self.shape.hosts(), |host| self.run(host, script).map(drop))
    }

    pub(super) fn start(&self, host: &str, daemon: &str) -> Result<Child> {
        Ok(self
            .nodes
            .node(host)
            .spawn(self.shell(&format!("exec {daemon} >>/run/log 2>&1")))?)
    }

    fn shell(&self, script: &str) -> Command {
        self.nodes.shell_command("-c", script).deadline(PATIENCE)
    }
}

fn retry(attempt: impl FnMut() -> Result<()>) -> Result<()> {
    try_poll(PATIENCE / 3, attempt)
}

fn all<T: Send>(
    items: impl Iterator<Item = T>,
    work: impl Fn(T) -> Result<()> + Sync,
) -> Result<()> {
    side_by_side(items, work).into_iter().collect()
}
