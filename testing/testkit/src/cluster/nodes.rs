//! Boots and provisions the nodes.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};

use uml_lab::{Command, Disk, Lab, LabBuilder, Node, Result, Ssh};

use super::config::{BOTH, CONFIG, DRBD_CONF, INITTAB, PLACEMENT, PLACEMENT_FILE, RC};
use super::fault::Injected;
use super::wait::{DEADLINE, side_by_side};
use crate::workspace::{FAILOVER, PROGRAM_DIR};

/// Creates the bridge and the container's root file system, and mounts the state directory if a fault has moved it.
const PROVISION: &str = "\
[ -d /sys/class/net/br0 ] || ip link add br0 type bridge; ip link set br0 up
state=/var/lib/ha-failover; [ ! -f $state/image ] || { /sbin/modprobe loop; /bin/mount -o loop $state/image $state; }
mkdir -p /run/rootfs; cd /run/rootfs; mkdir -p bin sbin dev proc sys tmp etc
cp /bin/busybox bin/; ln -sf ../bin/busybox sbin/init; ln -sf busybox bin/sh";

/// The range that `check-machines` advises. Nodes share the host's programs, and if `uidmap` is among them, root needs one.
const SUBORDINATE_IDS: &str = "root:1000000:65536\n";

/// Running nodes. Dropped during a panic, it prints their logs.
#[derive(Debug)]
pub struct Cluster {
    /// The lab, for faults of nodes, disks and wires. The replication network is the wire `repl`.
    pub lab: Lab,
    /// The nodes that take part in the resources.
    pub(super) names: Vec<&'static str>,
    pub(super) programs: PathBuf,
    pub(super) drbd_conf: String,
    pub(super) placement: String,
    /// The names of all wires.
    pub(super) wires: Vec<String>,
    /// The named faults that have not been repaired, the oldest first.
    pub(super) injected: Mutex<Vec<Injected>>,
    /// Whether the wire `clients` is the uplink of `br0`.
    has_client_network: bool,
    ssh: OnceLock<Ssh>,
}

/// Describes a [`Cluster`]. The default is two nodes with one disk each.
#[derive(Debug)]
#[must_use]
pub struct ClusterBuilder<'a> {
    drbd_conf: &'a str,
    placement: &'a str,
    programs: &'a Path,
    nodes: Vec<(&'static str, Vec<Disk>)>,
    packages: Vec<&'a str>,
    memory: &'a str,
    wires: Vec<(&'a str, &'a str)>,
    has_client_network: bool,
    replication_mtu: u32,
    /// The nodes that take no part in the resources.
    bystanders: Vec<&'static str>,
    kernel_args: Vec<&'a str>,
    kept: Vec<&'a str>,
    lab: LabBuilder,
}

impl<'a> ClusterBuilder<'a> {
    /// Sets the directory of the programs under test, instead of the workspace's.
    pub fn programs(mut self, dir: &'a Path) -> Self {
        self.programs = dir;
        self
    }

    /// Sets the kernel and its modules, instead of `LAB_KERNEL` and `LAB_MODULES`.
    pub fn kernel(mut self, kernel: &Path, modules: &Path) -> Self {
        self.lab = self.lab.kernel(kernel).modules(modules);
        self
    }

    /// Sets the disks of both nodes.
    pub fn disks(self, disks: &[Disk]) -> Self {
        self.nodes(&BOTH.map(|name| (name, disks)))
    }

    /// Sets the nodes and their disks. `node1` has the address 10.0.254.1, and so on.
    pub fn nodes(mut self, nodes: &[(&'static str, &[Disk])]) -> Self {
        self.nodes = nodes
            .iter()
            .map(|(name, disks)| (*name, disks.to_vec()))
            .collect();
        self
    }

    /// Adds `node3`, which takes no part in the resources, and the etcd package.
    pub fn witness(self) -> Self {
        self.bystander("node3").packages(&["etcd-server"])
    }

    /// Adds a node without disks, which takes no part in the resources. `client` has the addresses that end in 9.
    pub fn bystander(mut self, name: &'static str) -> Self {
        if !self.bystanders.contains(&name) {
            self.bystanders.push(name);
        }
        self
    }

    /// Adds the wire `clients`, 10.1.0.0/24. On the nodes that take part in the resources, it is the uplink of `br0`.
    pub fn client_network(mut self) -> Self {
        if !std::mem::replace(&mut self.has_client_network, true) {
            self.wires.insert(1, ("clients", "10.1.0"));
        }
        self
    }

    /// Sets the largest packet on the replication network.
    pub fn replication_mtu(mut self, bytes: u32) -> Self {
        self.replication_mtu = bytes;
        self
    }

    /// Puts the files of a directory over those of the packages.
    pub fn layer(mut self, dir: &Path) -> Self {
        self.lab = self.lab.layer(dir);
        self
    }

    /// Gives `/dev/watchdog` to `softdog`, once that is loaded. The kernel's own watchdog cannot work in the lab.
    pub fn without_hardware_watchdog(mut self) -> Self {
        self.kernel_args
            .push("initcall_blacklist=harddog_miscdev_init");
        self
    }

    /// Adds Debian packages.
    pub fn packages(mut self, packages: &[&'a str]) -> Self {
        self.packages.extend(packages);
        self
    }

    /// Adds directories that survive a node's loss. `Node::keep_path` counts them from 2.
    pub fn keep(mut self, directories: &[&'a str]) -> Self {
        self.kept.extend(directories);
        self
    }

    /// Sets the memory of each node.
    pub fn memory(mut self, memory: &'a str) -> Self {
        self.memory = memory;
        self
    }

    /// Adds networks, each with its name and the first three bytes of its addresses.
    pub fn wires(mut self, wires: &[(&'a str, &'a str)]) -> Self {
        self.wires.extend(wires);
        self
    }

    /// Boots and provisions the nodes. Reports a skip and returns `None` if the lab is unavailable.
    pub fn boot(mut self) -> Option<Cluster> {
        let names = self.nodes.iter().map(|(name, _)| *name).collect();
        let bystanders = self.bystanders.iter().map(|name| (*name, Vec::new()));
        self.nodes.extend(bystanders);
        let mut lab = self.lab.packages(self.packages);
        for (name, disks) in &self.nodes {
            lab = lab.node(*name, |node| {
                let node = disks
                    .iter()
                    .fold(node, |node, disk| node.disk(disk.clone()));
                let node = (self.kernel_args.iter()).fold(node, |node, arg| node.kernel_arg(*arg));
                (self.kept.iter()).fold(node.memory(self.memory), |node, dir| node.keep(dir))
            });
        }
        for &(wire, network) in &self.wires {
            let mtu = if wire == "repl" {
                self.replication_mtu
            } else {
                1500
            };
            lab = lab.wire(wire, |mut wire| {
                for (name, _) in &self.nodes {
                    wire = wire.port(*name, format!("{network}.{}/24", number(name)));
                }
                wire.mtu(mtu)
            });
        }
        let cluster = Cluster {
            lab: lab.start_for_test()?,
            names,
            programs: self.programs.to_owned(),
            drbd_conf: self.drbd_conf.into(),
            placement: self.placement.into(),
            wires: Vec::from_iter(self.wires.iter().map(|(wire, _)| (*wire).to_owned())),
            injected: Mutex::default(),
            has_client_network: self.has_client_network,
            ssh: OnceLock::new(),
        };
        side_by_side(&self.nodes, |(node, _)| {
            cluster.provision(node, self.drbd_conf, self.placement)
        });
        Some(cluster)
    }
}

impl Cluster {
    /// Begins the description of a cluster.
    pub fn builder<'a>(
        name: &'a str,
        drbd_conf: &'a str,
        placement: &'a str,
    ) -> ClusterBuilder<'a> {
        ClusterBuilder {
            lab: Lab::builder().name(name),
            drbd_conf,
            placement,
            programs: Path::new(PROGRAM_DIR),
            nodes: BOTH.map(|name| (name, vec![Disk::new("192M")])).into(),
            packages: vec!["btrfs-progs", "busybox-static", "dmsetup", "fdisk", "lxc"],
            // Room for a whole disk: the source of a slow resync may buffer all that it has sent.
            memory: "576M",
            wires: vec![("repl", "10.0.254")],
            has_client_network: false,
            // Each frame costs system calls in both kernels and in the switch, and most clusters begin with a full sync.
            replication_mtu: 9000,
            bystanders: Vec::new(),
            kernel_args: Vec::new(),
            kept: vec!["/var/lib/ha-failover", "/var/lib/etcd"],
        }
    }

    /// Boots two nodes with [`DRBD_CONF`] and [`PLACEMENT`].
    pub fn boot(name: &str) -> Option<Cluster> {
        Self::boot_with(name, DRBD_CONF, PLACEMENT)
    }

    /// Boots two nodes with this configuration.
    pub fn boot_with(name: &str, drbd_conf: &str, placement: &str) -> Option<Cluster> {
        Self::builder(name, drbd_conf, placement).boot()
    }

    /// Declares that a node takes no part in the resources.
    pub fn excluding(mut self, name: &str) -> Self {
        self.names.retain(|n| *n != name);
        self
    }

    /// Returns a node by name.
    pub fn node(&self, name: &str) -> Node {
        self.lab.node(name)
    }

    /// The path of a program under test.
    pub fn program(&self, name: &str) -> PathBuf {
        self.programs.join(name)
    }

    /// Writes a file that everyone may read and execute.
    pub fn put(&self, node: &str, path: &str, text: &str) {
        self.node(node).write_file(path, text, 0o755).unwrap();
    }

    /// Replaces the placement on both nodes.
    pub fn place(&self, placement: &str) {
        for node in BOTH {
            self.node(node)
                .write_file(PLACEMENT_FILE, placement, 0o644)
                .unwrap();
        }
    }

    /// Creates what `failover` expects on a node: configuration files, the bridge, and a container image.
    pub fn provision(&self, node: &str, drbd_conf: &str, placement: &str) {
        self.try_provision(node, drbd_conf, placement).unwrap();
    }

    fn try_provision(&self, node: &str, drbd_conf: &str, placement: &str) -> Result<()> {
        for (path, text, mode) in [
            ("/etc/drbd.conf", drbd_conf, 0o600),
            (PLACEMENT_FILE, placement, 0o644),
            ("/etc/subuid", SUBORDINATE_IDS, 0o644),
            ("/etc/subgid", SUBORDINATE_IDS, 0o644),
            ("/run/app.config", CONFIG, 0o644),
            ("/run/rootfs/etc/inittab", INITTAB, 0o644),
            ("/run/rootfs/rc", RC, 0o644),
        ] {
            self.node(node).write_file(path, text, mode)?;
        }
        self.node(node)
            .run_ok(self.bridge_and_image_command(node))
            .map(drop)
    }

    /// Creates `br0` and `/run/rootfs`.
    pub fn create_bridge_and_image(&self, node: &str) {
        self.node(node)
            .run_ok(self.bridge_and_image_command(node))
            .unwrap();
    }

    fn bridge_and_image_command(&self, node: &str) -> Command {
        let mut script = PROVISION.to_owned();
        if self.has_client_network && self.names.contains(&node) {
            let host = number(node);
            script += &format!(
                "\nip addr flush dev vec1; ip link set br0 address 02:00:00:00:00:0{host}
                 ip link set vec1 master br0; ip addr replace 10.1.0.{host}/24 dev br0"
            );
        }
        let command = Command::new("/bin/busybox").args(["sh", "-ec", &script]);
        command.deadline(DEADLINE)
    }

    /// Boots and provisions a node that is off.
    pub fn reboot(&self, node: &str) {
        self.try_reboot(node).unwrap();
    }

    /// Like [`reboot`](Self::reboot), for a node that its peer may fence meanwhile.
    pub fn try_reboot(&self, node: &str) -> Result<()> {
        self.node(node).boot()?;
        self.try_provision(node, &self.drbd_conf, &self.placement)
    }

    /// Lets both nodes run operations on each other. Needs the packages [`SSH`](super::SSH).
    pub fn start_ssh(&self) {
        BOTH.iter().for_each(|node| self.start_ssh_on(node));
    }

    /// Sets up ssh on one node, for example after a reboot.
    pub fn start_ssh_on(&self, node: &str) {
        self.serve_ssh(node, |node, key| {
            peer_key(node, &self.program("failover"), key)
        });
    }

    /// Like [`start_ssh_on`](Self::start_ssh_on), with an unrestricted login, which the administrative commands need.
    pub fn start_root_ssh_on(&self, node: &str) {
        self.serve_ssh(node, |_, key| key.to_owned());
        let failover = self.program("failover");
        self.sh(node, &format!("ln -sf '{}' /usr/sbin", failover.display()));
    }

    fn serve_ssh(&self, node: &str, authorize: impl Fn(&Node, &str) -> String) {
        let node = self.node(node);
        let all = self.lab.nodes();
        let addresses = Vec::from_iter(all.iter().map(|it| (it.name(), address(it.name()))));
        let hosts = Vec::from_iter(addresses.iter().map(|(name, at)| (*name, at.as_str())));
        let ssh = self.ssh.get_or_init(|| Ssh::new(&node, &hosts).unwrap());
        ssh.serve(&node, |key| authorize(&node, key)).unwrap();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.diagnosis());
        }
    }
}

fn number(node: &str) -> &str {
    node.strip_prefix("node").unwrap_or("9")
}

/// The address of a node on the replication network.
pub fn address(node: &str) -> String {
    format!("10.0.254.{}", number(node))
}

/// The line of `authorized_keys` for a key, as an operator creates it.
pub fn authorized_key(node: &Node, key: &str) -> String {
    peer_key(node, Path::new(FAILOVER), key)
}

fn peer_key(node: &Node, failover: &Path, key: &str) -> String {
    let file = "/run/ssh/other.pub";
    node.write_file(file, key, 0o600).unwrap();
    let command = Command::new(failover).args(["peer-key", file]);
    node.run_ok(command).unwrap().stdout_text()
}
