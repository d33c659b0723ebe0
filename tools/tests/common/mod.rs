//! Two nodes with DRBD and `failover`.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    dead_code,
    reason = "tests; each file uses its part"
)]

pub(crate) mod schema;

use std::io::{BufRead, BufReader};
use std::time::Duration;

use serde_json::Value;
use uml_lab::{Child, Command, Disk, Lab, Node};

/// Cargo sets it only for the tests of its own package; the tests of the examples set it themselves.
pub(crate) const FAILOVER: &str = match option_env!("CARGO_BIN_EXE_failover") {
    Some(path) => path,
    None => match option_env!("FAILOVER_PROGRAM") {
        Some(path) => path,
        None => "failover",
    },
};
pub(crate) const DEADLINE: Duration = Duration::from_secs(120);

/// What `drbd-helper` runs beside its own work.
const HANDLERS: &str = "/etc/ha-failover/handlers.toml";

/// The exit statuses of `failover status` with an answer: good, degraded, no node serves, split brain, cannot tell.
pub(crate) const STATUS: [i32; 5] = [0, 10, 11, 12, 13];

pub(crate) const PLACEMENT: &str = r#"
version = 1
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
owner = "node1"
nodes.node1.address = "10.0.254.1"
nodes.node2.address = "10.0.254.2"
[resource.fence]
method = "command"
status = ["/run/lab/power", "status", "{node}"]
off = ["/run/lab/power", "off", "{node}"]
[resource.deadlines]
connect = "5s"
handover = "60s"
take_back = "20s"
demote = "5s"
boot = "15s"
[[resource.container]]
name = "app"
stop_deadline = "10s"
ready.exec = ["/bin/busybox", "test", "-e", "/ready"]
address = [{ ip = "10.1.0.20", mac = "00:16:3e:00:00:14", bridge = "br0" }]
"#;

/// Of a node, with room for a whole disk: the source of a slow resync may keep what it has sent (docs/introduction/limits.md).
pub(crate) const MEMORY: &str = "576M";

/// The nodes that log in to each other with [`uml_lab::Ssh`], and the necessary packages.
pub(crate) const HOSTS: [(&str, &str); 2] = [("node1", "10.0.254.1"), ("node2", "10.0.254.2")];
pub(crate) const SSH: [&str; 2] = ["openssh-client", "openssh-server"];

/// The line of `authorized_keys` for a key, as an operator creates it.
pub(crate) fn may_run_operations(node: &Node, key: &str) -> String {
    let file = "/run/ssh/other.pub";
    node.write_file(file, key, 0o600).unwrap();
    let command = Command::new(FAILOVER).args(["peer-key", file]);
    node.run_ok(command).unwrap().stdout_text()
}

pub(crate) const DRBD_CONF: &str = r#"
global { usage-count no; }
resource r0 {
    protocol C;
    net { cram-hmac-alg sha1; shared-secret "lab"; }
    on node1 { device /dev/drbd0; disk /dev/ubda; address 10.0.254.1:7788; meta-disk internal; }
    on node2 { device /dev/drbd0; disk /dev/ubda; address 10.0.254.2:7788; meta-disk internal; }
}
"#;

/// The container's program in tests that look for lost writes: it writes increasing numbers, each flushed to disk
/// before it is noted in memory as acknowledged. After a loss it would write the same numbers again, so each line has a
/// word that differs from start to start.
pub(crate) const WRITER: &str = "\
(n=$(/bin/busybox cat /log 2>/dev/null | /bin/busybox wc -l); read start </proc/sys/kernel/random/uuid; start=${start%%-*}; \
while true; do n=$((n+1)); /bin/busybox echo $n $start | /bin/busybox dd of=/log oflag=append conv=notrunc,fsync 2>/dev/null && \
echo $n $start >/dev/acknowledged; /bin/busybox sleep 0.3; done) &
[ -e /broken ] || /bin/busybox touch /ready
";

/// [`WRITER`], which first records who started it, in which epoch.
pub(crate) fn noted_writer() -> String {
    let append = "/bin/busybox dd of=/epochs oflag=append conv=notrunc,fsync 2>/dev/null";
    format!("echo $FAILOVER_NODE $FAILOVER_EPOCH | {append}\n{WRITER}")
}

/// A line of [`WRITER`] that was on disk: its number, and the word of that start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Acknowledged {
    pub(crate) number: usize,
    start: u32,
}

impl Acknowledged {
    fn of(line: &str) -> Option<Self> {
        let (number, start) = line.strip_suffix('\n')?.split_once(' ')?;
        Some(Acknowledged {
            number: number.parse().ok()?,
            start: u32::from_str_radix(start, 16).ok()?,
        })
    }
}

/// Busybox as init; first it records who started it, in which epoch.
const INITTAB: &str = "\
::sysinit:/bin/busybox sh /rc
::respawn:/bin/busybox sleep 1000
::shutdown:/bin/busybox rm /ready
";
const RC: &str = "/bin/busybox echo $FAILOVER_NODE $FAILOVER_EPOCH >> /epochs; /bin/busybox touch /ready; /bin/busybox sync\n";
const CONFIG: &str = "\
# a static busybox
lxc.uts.name = app
lxc.mount.auto = proc:mixed sys:ro
lxc.signal.halt = SIGUSR1
lxc.net.0.type = veth
lxc.net.0.link = br0
lxc.net.0.flags = up
lxc.net.0.hwaddr = 00:16:3e:00:00:14
lxc.net.0.ipv4.address = 10.1.0.20/24
";

/// The commands of a part of README.md, each with its node, after the number of them that the part names.
pub(crate) fn of_the_readme(part: &str) -> (&'static str, Vec<(&'static str, &'static str)>) {
    let readme = include_str!("../../../README.md");
    let (_, after) = readme.split_once(&format!("**{part}**")).unwrap();
    let (text, block) = after.split_once("```console\n").unwrap();
    let lines = block.split("```").next().unwrap().lines();
    let command = |line: &'static str| line.split("  #").next().unwrap().split_once("# ");
    let commands: Vec<_> = lines.map(|line| command(line).unwrap()).collect();
    const NUMBERS: [&str; 9] = [
        "Seven", "Eight", "Nine", "Ten", "Eleven", "Twelve", "Thirteen", "Fourteen", "Fifteen",
    ];
    let number = NUMBERS[commands.len() - 7];
    assert!(
        text.contains(&format!("{number} commands")),
        "{number}: {text}"
    );
    (number, commands)
}

/// In the place of `systemctl`: what it says while it stops the agent for good.
pub(crate) const STOPS_AGENT: &str =
    "#!/bin/sh\n[ $1 != list-jobs ] || echo 7 failover-agent.service stop running\n";

/// A systemd beside the node's own process 1, with processes of its own. What `/run/inside SCRIPT` runs is one of them.
pub(crate) const SYSTEMD: &str = r#"set -e
cat >/run/inside <<'END'
#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
exec nsenter --target="$(cat /run/init.pid)" --pid --mount sh -c "${1:-$SSH_ORIGINAL_COMMAND}"
END
chmod 755 /run/inside
echo 'APT::Get::Assume-Yes "true"; DPkg::Options:: "--force-confold";' >/etc/apt/apt.conf.d/yes
cat /proc/sys/kernel/hostname >/etc/hostname
# On the host it may forbid packages to start anything.
rm -f /usr/sbin/policy-rc.d
# They are for hardware and for the first boot of a machine.
for unit in firstboot fsck-root hwdb-update journal-catalog-update journal-flush machine-id-commit random-seed \
    remount-fs sysctl sysusers tmpfiles-setup tmpfiles-setup-dev udev-trigger udevd update-done; do
    ln -sf /dev/null "/etc/systemd/system/systemd-$unit.service"
done
mount --make-rshared /
setsid unshare --pid --fork --mount --propagation=unchanged --mount-proc env -i container=lab PATH="$PATH" \
    /lib/systemd/systemd --system --unit=basic.target --log-target=kmsg >/run/systemd.log 2>&1 </dev/null &
until pgrep -xf '/lib/systemd/systemd --system.*' >/run/init.pid; do sleep 0.1; done
until /run/inside 'systemctl is-system-running' 2>&1 | grep -qE 'running|degraded'; do sleep 0.5; done
"#;

/// [`DRBD_CONF`] with a policy that suspends the writes of a Primary after the loss of its peer, until the peer is
/// proved to be off.
pub(crate) fn fenced() -> String {
    conf_with("fencing resource-and-stonith;")
}

/// What DRBD on a node reports about the other one.
pub(crate) fn peer(facts: &Value) -> &Value {
    let peers = facts["drbd"]["peers"].as_object();
    peers
        .and_then(|p| p.values().next())
        .unwrap_or(&Value::Null)
}

/// [`DRBD_CONF`] with resyncs that are not throttled, and other settings of the disks.
pub(crate) fn conf_with(more: &str) -> String {
    let settings = format!(
        "protocol C;\n    disk {{ c-plan-ahead 0; c-min-rate 0; resync-rate 200M; {more} }}"
    );
    DRBD_CONF.replace("protocol C;", &settings)
}

pub(crate) struct Cluster {
    pub(crate) lab: Lab,
    names: Vec<&'static str>,
    drbd_conf: String,
    placement: String,
}

/// The output of one run of `failover --json`.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) status: Option<i32>,
    pub(crate) events: Vec<Value>,
    pub(crate) stderr: String,
}

impl Run {
    pub(crate) fn end(&self) -> &Value {
        self.events.last().unwrap_or(&Value::Null)
    }

    pub(crate) fn ok(self, what: &str) -> Run {
        assert_eq!(self.status, Some(0), "{what}: {self:#?}");
        self
    }

    /// The verdict about the first resource of `status`: every verdict is an answer, an error is not.
    pub(crate) fn told(self, what: &str) -> Value {
        assert!(
            self.status.is_some_and(|s| STATUS.contains(&s)),
            "{what}: {self:#?}"
        );
        let resource = &self.events[0]["resources"][0];
        assert!(resource["verdict"].is_string(), "{what}: {self:#?}");
        resource.clone()
    }

    /// Prints the duration of each step into the test's output.
    pub(crate) fn show(self, what: &str) -> Run {
        for e in self
            .events
            .iter()
            .filter(|e| e["event"] == "step" || e["event"] == "evidence")
        {
            eprintln!(
                "{what}: {:>6} ms  {}",
                e["ms"],
                e["text"].as_str().unwrap_or_default()
            );
        }
        eprintln!(
            "{what}: gap {} of {} ms",
            self.end()["gap_ms"],
            self.end()["ms"]
        );
        self
    }

    /// The reason of the refusal.
    pub(crate) fn codes(&self) -> Vec<String> {
        let refused = self.events.iter().filter(|e| e["event"] == "refused");
        codes(refused.map(|e| &e["findings"]), "error")
    }

    /// The warnings of the executed plans.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let plans = self.events.iter().filter(|e| e["event"] == "plan");
        codes(plans.map(|e| &e["plan"]["findings"]), "warning")
    }

    pub(crate) fn steps(&self) -> Vec<String> {
        self.events
            .iter()
            .filter(|e| e["event"] == "step")
            .map(|e| e["step"].as_str().unwrap_or_default().to_owned())
            .collect()
    }

    fn from(status: Option<i32>, stdout: &str, stderr: String) -> Run {
        let events: Vec<_> = stdout
            .lines()
            .map(|line| {
                serde_json::from_str(line).unwrap_or_else(|e| panic!("{line}: {e}; {stderr}"))
            })
            .collect();
        schema::assert_fit(include_str!("../../schema/failover.json"), &events);
        Run {
            status,
            events,
            stderr,
        }
    }
}

fn codes<'a>(lists: impl Iterator<Item = &'a Value>, severity: &str) -> Vec<String> {
    lists
        .flat_map(|list| list.as_array().cloned().unwrap_or_default())
        .filter(|f| f["severity"] == severity)
        .map(|f| f["code"].as_str().unwrap_or_default().to_owned())
        .collect()
}

/// A `failover` that continues to run while the test does something else.
pub(crate) struct Running {
    child: Child,
    reader: BufReader<uml_lab::OutputReader>,
    seen: String,
}

impl Running {
    /// Reads until a step begins.
    pub(crate) fn until(&mut self, step: &str) {
        self.until_all(step, 1);
    }

    /// Reads until a step has begun so many times, for as many resources.
    pub(crate) fn until_all(&mut self, step: &str, mut times: usize) {
        let mut line = String::new();
        loop {
            line.clear();
            let n = self.reader.read_line(&mut line).unwrap();
            assert!(n > 0, "ended before {step}: {}", self.seen);
            self.seen.push_str(&line);
            let event: Value = serde_json::from_str(&line).unwrap();
            if event["event"] == "begin" && event["step"] == step {
                times -= 1;
                if times == 0 {
                    return;
                }
            }
        }
    }

    pub(crate) fn wait(mut self) -> Run {
        let mut line = String::new();
        while self.reader.read_line(&mut line).unwrap() > 0 {
            self.seen.push_str(&line);
            line.clear();
        }
        let output = self.child.wait(DEADLINE).unwrap();
        Run::from(output.status.code(), &self.seen, output.stderr_text())
    }
}

impl Cluster {
    /// Boots two nodes and prepares everything that `failover` does not create: bridge, container tree, configuration
    /// files.
    pub(crate) fn boot(name: &str) -> Option<Cluster> {
        Self::boot_with(name, DRBD_CONF, PLACEMENT)
    }

    pub(crate) fn boot_with(name: &str, drbd_conf: &str, placement: &str) -> Option<Cluster> {
        Self::boot_on(name, drbd_conf, placement, &["192M"])
    }

    /// Two nodes with these disks each.
    pub(crate) fn boot_on(
        name: &str,
        drbd_conf: &str,
        placement: &str,
        disks: &[&str],
    ) -> Option<Cluster> {
        let disks: Vec<_> = disks.iter().map(|size| Disk::new(*size)).collect();
        Self::boot_among(name, drbd_conf, placement, &disks, &[])
    }

    /// Two nodes with these disks and additional packages.
    pub(crate) fn boot_among(
        name: &str,
        drbd_conf: &str,
        placement: &str,
        disks: &[Disk],
        packages: &[&str],
    ) -> Option<Cluster> {
        let nodes = [("node1", disks), ("node2", disks)];
        Self::boot_all(name, drbd_conf, placement, &nodes, packages)
    }

    /// The same with so much memory for each node.
    pub(crate) fn boot_large(
        name: &str,
        drbd_conf: &str,
        placement: &str,
        disks: &[Disk],
        packages: &[&str],
        memory: &str,
    ) -> Option<Cluster> {
        let nodes = [("node1", disks), ("node2", disks)];
        Self::boot_of(name, drbd_conf, placement, &nodes, packages, memory, &[])
    }

    /// These nodes with their disks; the first one has the address 10.0.254.1, and so on.
    pub(crate) fn boot_all(
        name: &str,
        drbd_conf: &str,
        placement: &str,
        nodes: &[(&'static str, &[Disk])],
        packages: &[&str],
    ) -> Option<Cluster> {
        Self::boot_of(name, drbd_conf, placement, nodes, packages, MEMORY, &[])
    }

    /// The same with so much memory for each node, and further wires, by their names and networks.
    pub(crate) fn boot_of(
        name: &str,
        drbd_conf: &str,
        placement: &str,
        nodes: &[(&'static str, &[Disk])],
        packages: &[&str],
        memory: &str,
        wires: &[(&str, &str)],
    ) -> Option<Cluster> {
        let ours = ["btrfs-progs", "busybox-static", "dmsetup", "fdisk", "lxc"];
        let mut lab = Lab::builder()
            .name(name)
            .packages(ours.iter().chain(packages).copied());
        for (name, disks) in nodes {
            lab = lab.node(*name, |n| {
                let mut n = n.memory(memory);
                for disk in *disks {
                    n = n.disk(disk.clone());
                }
                n.keep("/var/lib/ha-failover").keep("/var/lib/etcd")
            });
        }
        for (wire, network) in [("repl", "10.0.254")].iter().chain(wires) {
            lab = lab.wire(*wire, |mut wire| {
                for ((name, _), host) in nodes.iter().zip(1..) {
                    wire = wire.port(*name, format!("{network}.{host}/24"));
                }
                wire
            });
        }
        let lab = lab.start_for_test()?;
        let cluster = Cluster {
            lab,
            names: nodes.iter().map(|(name, _)| *name).collect(),
            drbd_conf: drbd_conf.to_owned(),
            placement: placement.to_owned(),
        };
        for (node, _) in nodes {
            cluster.furnish(node, drbd_conf, placement);
        }
        Some(cluster)
    }

    /// The same with a node that has no part in the resources.
    pub(crate) fn beside(mut self, name: &str) -> Self {
        self.names.retain(|n| *n != name);
        self
    }

    pub(crate) fn node(&self, name: &str) -> Node {
        self.lab.node(name)
    }

    /// Creates what a node has after boot and `failover` does not create.
    pub(crate) fn furnish(&self, node: &str, drbd_conf: &str, placement: &str) {
        let node = self.node(node);
        node.write_file("/etc/drbd.conf", drbd_conf, 0o600).unwrap();
        node.write_file("/etc/ha-failover/placement.toml", placement, 0o644)
            .unwrap();
        node.write_file("/run/app.config", CONFIG, 0o644).unwrap();
        node.write_file("/run/rootfs/etc/inittab", INITTAB, 0o644)
            .unwrap();
        node.write_file("/run/rootfs/rc", RC, 0o644).unwrap();
        node.run_test("common::furnish_node").unwrap();
    }

    /// First initialization: both nodes are prepared, node1 serves the container.
    pub(crate) fn serve(&self) {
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
        self.failover("node1", &["start", "r0"]).ok("start");
        self.on_all(&["wait-sync", "r0"]);
    }

    pub(crate) fn failover(&self, node: &str, arguments: &[&str]) -> Run {
        self.failover_within(node, arguments, DEADLINE)
    }

    pub(crate) fn failover_within(
        &self,
        node: &str,
        arguments: &[&str],
        deadline: Duration,
    ) -> Run {
        let command = Command::new(FAILOVER)
            .arg("--json")
            .args(arguments)
            .deadline(deadline);
        let output = self.node(node).run(command).unwrap();
        Run::from(
            output.status.code(),
            &output.stdout_text(),
            output.stderr_text(),
        )
    }

    /// The same command on all nodes at once.
    pub(crate) fn on_all(&self, arguments: &[&str]) {
        std::thread::scope(|scope| {
            for node in &self.names {
                scope.spawn(move || self.failover(node, arguments).ok(node));
            }
        });
    }

    pub(crate) fn spawn(&self, node: &str, arguments: &[&str]) -> Running {
        let command = Command::new(FAILOVER).arg("--json").args(arguments);
        let child = self.node(node).spawn(command).unwrap();
        let reader = BufReader::new(child.stdout());
        Running {
            child,
            reader,
            seen: String::new(),
        }
    }

    /// A complete planned handover, with both sides.
    pub(crate) fn hand_over(&self, from: &str, to: &str) -> (Run, Run) {
        let mut target = self.spawn(to, &["handover", "r0"]);
        target.until("await-peer-secondary");
        let source = self.failover(from, &["release", "r0"]);
        (source, target.wait())
    }

    /// Runs a script there, which has to succeed, and gives what it prints.
    pub(crate) fn sh(&self, node: &str, script: &str) -> String {
        let command = Command::new("/bin/busybox")
            .args(["sh", "-c", script])
            .deadline(DEADLINE);
        let output = self.node(node).run(command).unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        output.stdout_text()
    }

    /// Writes a file into the store, and returns its checksum.
    pub(crate) fn write_precious(&self, node: &str) -> String {
        self.sh(
            node,
            "/bin/busybox yes precious | /bin/busybox head -c 8388608 > /srv/store1/precious; /bin/busybox sync",
        );
        self.sum_of_precious(node)
    }

    pub(crate) fn sum_of_precious(&self, node: &str) -> String {
        self.sh(node, "/bin/busybox md5sum /srv/store1/precious")
    }

    /// Damages a node's copy of that file below DRBD: 128 KiB in the middle.
    pub(crate) fn rot(&self, node: &str) {
        let disk = std::fs::read(self.node(node).disk_path(0)).unwrap();
        let pattern = b"precious\nprecious\nprecious\n";
        let of_file: Vec<usize> = disk
            .chunks(4096)
            .enumerate()
            .filter(|(_, block)| block.windows(pattern.len()).any(|w| w == pattern))
            .map(|(n, _)| n)
            .collect();
        let at = of_file[of_file.len() / 2];
        let rot = format!(
            "/bin/busybox dd if=/dev/urandom of=/dev/ubda bs=4096 seek={at} count=32 conv=notrunc,fsync 2>/dev/null"
        );
        self.sh(node, &rot);
    }

    /// DRBD itself waits 10 s between two attempts.
    pub(crate) fn await_connected(&self, node: &str, resource: &str) {
        let begun = std::time::Instant::now();
        loop {
            let status = self.failover(node, &["status", resource, "--here"]);
            let status = status.told("status");
            let drbd = &status["facts"]["drbd"];
            let peers = drbd["peers"].as_object().filter(|p| !p.is_empty());
            if peers.is_some_and(|p| p.values().all(|p| p["link"] == "Connected")) {
                return;
            }
            assert!(begun.elapsed() < DEADLINE, "{resource}: {drbd:#}");
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    pub(crate) fn status(&self, node: &str) -> Value {
        self.failover(node, &["status", "r0", "--here"])
            .told("status")
    }

    /// The nodes where the container runs, found independently of `failover`: in the kernel's process list.
    pub(crate) fn serving(&self) -> Vec<&'static str> {
        let names = self.names.iter().copied();
        names
            .filter(|name| self.node(name).is_running())
            .filter(|name| {
                let ps = self
                    .node(name)
                    .run_ok(["/bin/busybox", "ps"])
                    .unwrap()
                    .stdout_text();
                ps.contains("/bin/busybox sleep 1000")
            })
            .collect()
    }

    pub(crate) fn assert_serves(&self, node: &str) {
        let begun = std::time::Instant::now();
        loop {
            let serving = self.serving();
            if serving == [node] {
                break;
            }
            // A new init process has not started anything yet.
            assert!(
                serving.is_empty() && begun.elapsed() < DEADLINE,
                "served by {serving:?}, not by {node}"
            );
            std::thread::sleep(Duration::from_millis(500));
        }
        let status = self.status(node);
        assert_eq!(status["serving"], true, "{status:#}");
    }

    /// Who started the container, and in which epoch, as recorded by its init.
    pub(crate) fn epochs(&self, node: &str) -> String {
        let bytes = self
            .node(node)
            .read_file("/srv/store1/containers/app/rootfs/epochs")
            .unwrap();
        String::from_utf8(bytes).unwrap()
    }

    /// Waits until this node's status of the resource is as wanted.
    pub(crate) fn await_status(&self, node: &str, what: &str, wanted: impl Fn(&Value) -> bool) {
        let begun = std::time::Instant::now();
        loop {
            let facts = self.status(node)["facts"].take();
            if wanted(&facts) {
                return;
            }
            assert!(
                begun.elapsed() < DEADLINE,
                "{node}: not {what}: {:#}",
                facts["drbd"]
            );
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// Waits until DRBD has reported a split brain on one of the nodes, and returns the nodes where it has. The node
    /// that detects it first closes the connection, and the other one may not have received enough by then to detect it
    /// too.
    pub(crate) fn await_split_brain(&self) -> Vec<&'static str> {
        let begun = std::time::Instant::now();
        loop {
            let mut nodes = self.names.clone();
            nodes.retain(|n| self.status(n)["facts"]["split_brain"].is_string());
            if !nodes.is_empty() {
                return nodes;
            }
            assert!(begun.elapsed() < DEADLINE, "no split brain");
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// The whole lines that [`WRITER`] has written; checks that none is missing.
    fn lines(&self, node: &str) -> Vec<Acknowledged> {
        let log = "/srv/store1/containers/app/rootfs/log";
        // Missing before the first one.
        let bytes = self.node(node).read_file(log).unwrap_or_default();
        let text = String::from_utf8(bytes).unwrap();
        let whole = text.split_inclusive('\n').filter(|l| l.ends_with('\n'));
        let read = |(line, number)| {
            let read = Acknowledged::of(line).filter(|read| read.number == number);
            read.unwrap_or_else(|| panic!("line {number} is {line:?}"))
        };
        whole.zip(1..).map(read).collect()
    }

    /// How many numbers [`WRITER`] has written; checks that none is missing.
    pub(crate) fn numbers(&self, node: &str) -> usize {
        self.lines(node).len()
    }

    /// The last line that [`WRITER`] knows to be on disk, if it runs on this node.
    pub(crate) fn last_acknowledged(&self, node: &str) -> Option<Acknowledged> {
        let script = "/bin/busybox cat /proc/[0-9]*/root/dev/acknowledged 2>/dev/null; true";
        let said = self.sh(node, script);
        said.split_inclusive('\n').rev().find_map(Acknowledged::of)
    }

    /// Waits for one.
    pub(crate) fn acknowledged(&self, node: &str) -> Acknowledged {
        let begun = std::time::Instant::now();
        loop {
            if let Some(line) = self.last_acknowledged(node) {
                return line;
            }
            assert!(begun.elapsed() < DEADLINE, "{node}: nothing is written");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Whether the store has this line, and all before it. Waits until the writer has come further than that.
    pub(crate) fn has_kept(&self, node: &str, line: Acknowledged) -> bool {
        self.await_more_numbers(node, line.number);
        self.lines(node).contains(&line)
    }

    /// Nothing was lost up to this line, and the writer goes on.
    #[track_caller]
    pub(crate) fn assert_kept(&self, node: &str, line: Acknowledged) {
        assert!(self.has_kept(node, line), "{node} has lost {line:?}");
        self.await_more_numbers(node, self.numbers(node));
    }

    /// Waits until the container has written more than before.
    pub(crate) fn await_more_numbers(&self, node: &str, than: usize) {
        let begun = std::time::Instant::now();
        while self.numbers(node) <= than {
            assert!(begun.elapsed() < DEADLINE, "{node}: nothing after {than}");
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// After the loss of a node: boots it, and creates what a node has after boot.
    pub(crate) fn reboot(&self, node: &str) {
        self.node(node).boot().unwrap();
        self.furnish(node, &self.drbd_conf, &self.placement);
    }

    /// From now on this node does not report the end of a resync to its source: DRBD does that after its handler.
    pub(crate) fn hold_the_end_of_a_resync(&self, node: &str) {
        let holds = "[after-resync-target]\ndeadline_s = 1000\nrun = [\"/bin/busybox\", \"sh\", \"-c\", \
                     \": >/run/ended; until [ -e /run/report ]; do /bin/busybox sleep 0.2; done\"]\n";
        let node = self.node(node);
        node.write_file(HANDLERS, holds, 0o644).unwrap();
    }

    /// The resync to this node has ended. After a time for all that `looks` at it, links are `cut` before it has reported that.
    /// So it is UpToDate, and the source goes on without it as without any node that is Inconsistent.
    pub(crate) fn cut_at_the_end_of_a_resync(
        &self,
        node: &str,
        looks: Duration,
        cut: impl FnOnce(),
    ) {
        let ended = "until [ -e /run/ended ]; do /bin/busybox sleep 0.2; done";
        // Pacemaker may have to start first, and then to bring the resource up.
        let waits = Command::new("/bin/busybox")
            .args(["sh", "-c", ended])
            .deadline(4 * DEADLINE);
        self.node(node).run_ok(waits).unwrap();
        std::thread::sleep(looks);
        cut();
        self.sh(node, &format!("/bin/busybox rm {HANDLERS}; : >/run/report"));
    }

    /// The answer of `drbd-helper` when the kernel asks whether the peer of r0 is off.
    pub(crate) fn fence_peer(&self, node: &str) -> Option<i32> {
        let helper = std::path::Path::new(FAILOVER).with_file_name("drbd-helper");
        let peer = if node == "node1" {
            "10.0.254.2"
        } else {
            "10.0.254.1"
        };
        let command = Command::new(helper)
            .args(["fence-peer", "r0"])
            .env("DRBD_PEER_ADDRESS", peer)
            .deadline(DEADLINE);
        self.node(node).run(command).unwrap().status.code()
    }

    /// Things that a killed run must not leave: a process, a held lock, a valid marker.
    pub(crate) fn assert_dead(&self, node: &str, case: &str) {
        let script = "\
            /bin/busybox pidof failover && echo process; \
            for lock in /var/lib/ha-failover/r*/lock; do /usr/bin/flock -n $lock /bin/busybox true || echo $lock; done; \
            true";
        // A killed process may need a moment to end.
        let mut left = String::new();
        for _ in 0..50 {
            left = self.sh(node, script);
            if left.is_empty() {
                break;
            }
            std::thread::sleep(Duration::from_millis(500));
        }
        assert!(left.is_empty(), "{case}: {node}: {left}");
        let answer = self.fence_peer(node);
        let marker = "the marker of a dead process counts";
        assert_eq!(answer, Some(1), "{case}: {node}: {marker}");
    }

    /// Things that must not exist when nothing is left to do: markers, extra mounts, incomplete files.
    pub(crate) fn assert_clean(&self, case: &str) {
        for node in &self.names {
            if !self.node(node).is_running() {
                continue;
            }
            let left = self.sh(
                node,
                "/bin/busybox ls -A /run/ha-failover/fenced 2>/dev/null; \
                 /bin/busybox grep rescue /proc/mounts; \
                 /bin/busybox find /var/lib/ha-failover -name '*.new'; \
                 /bin/busybox find /srv -maxdepth 4 -name .restoring; \
                 true",
            );
            assert!(left.is_empty(), "{case}: {node}: {left}");
            self.assert_dead(node, case);
        }
    }

    /// Sends a signal to the main process of `failover`.
    pub(crate) fn signal(&self, node: &str, signal: &str) {
        self.signal_by_parent(node, signal, "!");
    }

    /// Sends a signal to the process that does the work for it.
    pub(crate) fn signal_worker(&self, node: &str, signal: &str) {
        self.signal_by_parent(node, signal, "");
    }

    /// To each `failover` whose parent is one as well, or with `not` to the others.
    fn signal_by_parent(&self, node: &str, signal: &str, not: &str) {
        let script = format!(
            "for p in $(/bin/busybox pidof failover); do \
               read -r stat < /proc/$p/stat; set -- ${{stat##*) }}; \
               if {not} /bin/busybox pidof failover | /bin/busybox grep -qw $2; then kill -{signal} $p; fi; done"
        );
        self.node(node)
            .run_ok(["/bin/busybox", "sh", "-c", &script])
            .unwrap();
    }
}

/// Inside a node: the bridge, and the tree from which the container is created.
#[test]
#[ignore = "runs inside a node"]
fn furnish_node() {
    use node_ops::links;
    links::create_bridge("br0").unwrap().done().unwrap();
    links::set_up("br0").unwrap().done().unwrap();
    let root = std::path::Path::new("/run/rootfs");
    for dir in ["bin", "sbin", "dev", "proc", "sys", "tmp", "etc"] {
        std::fs::create_dir_all(root.join(dir)).unwrap();
    }
    std::fs::copy("/bin/busybox", root.join("bin/busybox")).unwrap();
    let _ = std::os::unix::fs::symlink("../bin/busybox", root.join("sbin/init"));
    let _ = std::os::unix::fs::symlink("busybox", root.join("bin/sh"));
}

/// Inside a node: a complete online verify, with the node of this id if there are several.
pub(crate) fn verify(peer: Option<u32>) {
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
