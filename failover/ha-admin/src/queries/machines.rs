//! Checks the machines of a new cluster over ssh, and says what each still needs. It changes none of them.

mod bridge;
mod compare;
mod facts;
mod network;
mod ports;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;

use bounded_read::Limit;
use ha_failover::placement::is_plain_name;
use ha_failover::{ExitStatus, Result};
use serde::Serialize;

use crate::base::error::usage;
use crate::base::ssh::quoted;
use crate::session::hosts::Admin;
use facts::MachineFacts;

/// What the package `ha-failover-cluster` brings.
const NODE_PROGRAMS: [&str; 6] = [
    "failover",
    "failover-agent",
    "failover-statusd",
    "backup",
    "etcd",
    "lxc-create",
];

/// The machines of a cluster that is yet to be created.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CheckMachines {
    /// The host names, with their addresses on the replication link.
    pub nodes: Vec<(String, IpAddr)>,
    /// The disk for the store, by node.
    pub disks: BTreeMap<String, PathBuf>,
    /// The bridge for the containers. The default is `br0`.
    pub bridge: String,
    /// Whether a bridge that a node already has takes the place of that one. The default is true.
    pub accepts_any_bridge: bool,
    /// The name and address of etcd's third machine.
    pub witness: Option<(String, IpAddr)>,
    /// The ssh destination of the backups.
    pub backup_host: Option<String>,
}

/// The subject of a [`Gap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum GapKind {
    /// A host name.
    Name,
    /// Root's login.
    Ssh,
    /// The installed software.
    Packages,
    /// The containers' bridge.
    Bridge,
    /// The machine's address.
    Address,
    /// The disk for the store.
    Disk,
    /// The cluster's ports.
    Ports,
    /// Root's subordinate IDs, which unprivileged containers need.
    Ids,
}

/// Something that a machine lacks.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Gap {
    /// What it is about.
    pub kind: GapKind,
    /// What is wrong.
    pub problem: String,
    /// The lines that close it, for root's shell on that machine.
    pub commands: Vec<String>,
}

/// The result for one machine.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct MachineReport {
    /// Its name.
    pub machine: String,
    /// What it lacks.
    pub gaps: Vec<Gap>,
}

/// The result of [`CheckMachines::run`].
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct MachinesReport {
    /// The nodes, the witness and the backup host.
    pub machines: Vec<MachineReport>,
    /// What could not be checked yet, with the reason.
    pub unchecked: Vec<String>,
}

/// A node or the witness, after a login.
struct Machine<'a> {
    admin: &'a Admin,
    name: &'a str,
    address: IpAddr,
    is_node: bool,
    /// For ssh; `None` for this machine.
    destination: Option<String>,
    facts: MachineFacts,
}

impl Machine<'_> {
    fn run(&self, script: &str) -> Result<String> {
        match &self.destination {
            Some(destination) => self.admin.run_script(destination, script),
            None => crate::base::system::run_script(script),
        }
    }

    fn read_facts(&mut self, check: &CheckMachines) -> Result<()> {
        let disk = check
            .disks
            .get(self.name)
            .map(|it| it.to_string_lossy())
            .unwrap_or_default();
        let witness = check
            .witness
            .as_ref()
            .map_or(String::new(), |(_, address)| address.to_string());
        let output = self.run(&format!(
            "disk={} witness={witness}\n{}",
            quoted(&disk),
            facts::SCRIPT
        ))?;
        self.facts = MachineFacts::parse(&output);
        Ok(())
    }
}

impl Gap {
    fn new(
        kind: GapKind,
        problem: impl Into<String>,
        commands: impl IntoIterator<Item = String>,
    ) -> Self {
        Gap {
            kind,
            problem: problem.into(),
            commands: commands.into_iter().collect(),
        }
    }
}

impl CheckMachines {
    /// Names the nodes.
    #[must_use]
    pub fn new(nodes: Vec<(String, IpAddr)>) -> Self {
        CheckMachines {
            nodes,
            disks: BTreeMap::new(),
            bridge: "br0".into(),
            accepts_any_bridge: true,
            witness: None,
            backup_host: None,
        }
    }

    /// Logs in to each machine. On a terminal, ssh may prompt.
    ///
    /// # Errors
    ///
    /// If a name is invalid or repeated, or this machine is none of the nodes.
    pub fn run(&self, admin: &Admin) -> Result<MachinesReport> {
        let named = Vec::from_iter(self.nodes.iter().chain(&self.witness));
        let local = self.validate(admin, &named)?;
        let (mut machines, mut reached, mut unchecked) = (Vec::new(), Vec::new(), Vec::new());
        let mut unresolved = Vec::new();
        for (at, (name, address)) in named.into_iter().enumerate() {
            let is_node = at < self.nodes.len();
            // The name may also be a `Host` in ssh's configuration.
            let logs_in = || at != local && admin.run_script(name, "true\n").is_ok();
            let by_name =
                is_node && (admin.destinations.contains_key(name) || resolves(name) || logs_in());
            if is_node && at != local && !by_name {
                let problem = format!("it cannot resolve the name {name}");
                unresolved.push(Gap::new(
                    GapKind::Name,
                    problem,
                    [format!("echo '{address} {name}' >>/etc/hosts")],
                ));
            }
            let destination = (at != local).then(|| {
                if by_name {
                    name.clone()
                } else {
                    address.to_string()
                }
            });
            let mut machine = Machine {
                admin,
                name,
                address: *address,
                is_node,
                destination,
                facts: MachineFacts::default(),
            };
            let gaps = match machine.read_facts(self) {
                Ok(()) => {
                    let gaps = self.gaps_of(&machine);
                    reached.push((at, machine));
                    gaps
                }
                Err(error) => {
                    unchecked.push(format!(
                        "everything else of {name}, until ssh logs in there"
                    ));
                    vec![no_login(&self.nodes[local].0, &error)]
                }
            };
            machines.push(MachineReport {
                machine: name.clone(),
                gaps,
            });
        }
        machines[local].gaps.splice(..0, unresolved);
        let hosts = Vec::from_iter(reached.iter().map(|(_, machine)| machine));
        let nodes = Vec::from_iter(hosts.iter().copied().filter(|it| it.is_node));
        for (at, node) in reached.iter().filter(|(_, it)| it.is_node) {
            machines[*at].gaps.extend(compare::gaps(self, node, &nodes));
        }
        // A listener could take a port from DRBD while that reconnects.
        let ports = match hosts.iter().find(|it| it.facts.is_in_cluster) {
            Some(member) => Err(format!("{} belongs to a cluster already", member.name)),
            None => ports::check(&hosts).map_err(|error| error.chain()),
        };
        match ports {
            Ok(gaps) => reached
                .iter()
                .zip(gaps)
                .for_each(|((at, _), gaps)| machines[*at].gaps.extend(gaps)),
            Err(why) => unchecked.push(format!("the ports: {why}")),
        }
        machines.extend(self.backup_host.iter().map(|host| {
            MachineReport {
                machine: host.clone(),
                gaps: Vec::from_iter(
                    admin
                        .run_script(host, "true\n")
                        .err()
                        .map(|e| no_login(&self.nodes[local].0, &e)),
                ),
            }
        }));
        Ok(MachinesReport {
            machines,
            unchecked,
        })
    }

    /// Returns the position of this machine among the nodes.
    fn validate(&self, admin: &Admin, named: &[&(String, IpAddr)]) -> Result<usize> {
        for name in named.iter().map(|(name, _)| name).chain([&self.bridge]) {
            if !is_plain_name(name) {
                return Err(usage(format!(
                    "`{}` is not a valid name",
                    node_ops::shown(name)
                )));
            }
        }
        for (at, (name, address)) in named.iter().enumerate() {
            if named[..at]
                .iter()
                .any(|earlier| earlier.0 == *name || earlier.1 == *address)
            {
                return Err(usage(format!(
                    "{name}={address} repeats the name or the address of another machine"
                )));
            }
        }
        let local = self
            .nodes
            .iter()
            .position(|(name, _)| drbd_conf::same_host(name, &admin.node));
        local.ok_or_else(|| {
            usage(format!("this machine, {}, is not one of the nodes", admin.node))
                .remedy("run the command on one of them, and name them by their host names; `hostnamectl set-hostname NAME` renames one")
        })
    }

    fn gaps_of(&self, machine: &Machine<'_>) -> Vec<Gap> {
        let (
            Machine {
                name,
                address,
                facts,
                ..
            },
            mut gaps,
        ) = (machine, Vec::new());
        if !facts.is_root {
            let remedy =
                "# Run the command as root, and remove any `User` from its ssh configuration."
                    .to_owned();
            gaps.push(Gap::new(GapKind::Ssh, "the login is not root's", [remedy]));
        }
        let (programs, package) = match machine.is_node {
            true => (&NODE_PROGRAMS[..], "ha-failover-cluster"),
            false => (&["etcd"][..], "etcd-server"),
        };
        let missing = Vec::from_iter(
            programs
                .iter()
                .copied()
                .filter(|it| !facts.programs.iter().any(|has| has == it)),
        );
        if !missing.is_empty() {
            let source = "echo 'deb [trusted=yes] file:/srv/repository ./' >/etc/apt/sources.list.d/ha-failover.list";
            let setup = [
                "# Copy the repository that ./package has written to /srv/repository.",
                source,
            ];
            let setup = setup
                .into_iter()
                .filter(|_| machine.is_node)
                .map(str::to_owned);
            let install = format!("apt update && apt install {package}");
            gaps.push(Gap::new(
                GapKind::Packages,
                format!("it lacks {}", missing.join(", ")),
                setup.chain([install]),
            ));
        }
        if facts.link_of(*address).is_none() {
            let commands = match machine.is_node {
                true => network::replication_address(facts, *address),
                false => vec!["# Give --witness an address of one of its interfaces.".to_owned()],
            };
            gaps.push(Gap::new(
                GapKind::Address,
                format!("no interface has the address {address}"),
                commands,
            ));
        }
        if !machine.is_node {
            return gaps;
        }
        if !drbd_conf::same_host(name, &facts.name) {
            let problem = format!("its host name is {}", facts.name);
            gaps.push(Gap::new(
                GapKind::Name,
                problem,
                [format!("hostnamectl set-hostname {name}")],
            ));
        }
        let disk = self
            .disks
            .get(*name)
            .map(|it| it.to_string_lossy())
            .unwrap_or_default();
        if facts.lacks_disk {
            let remedy = format!(
                "# Name one of these with --disk {name}=DEVICE: {}",
                facts.other_disks.join(", ")
            );
            gaps.push(Gap::new(
                GapKind::Disk,
                format!("it has no disk {disk}"),
                [remedy],
            ));
        } else if !facts.disk_contents.is_empty() {
            let problem = format!("{disk} is not blank: {}", facts.disk_contents.join(", "));
            let remedy =
                "# If that data is not needed, add --erase \"WHO: WHY\" to `failover create`."
                    .to_owned();
            gaps.push(Gap::new(
                GapKind::Disk,
                problem,
                [format!("lsblk -f {}", quoted(&disk)), remedy],
            ));
        }
        gaps
    }
}

fn resolves(name: &str) -> bool {
    (name, 22).to_socket_addrs().is_ok()
}

/// Debian's sshd refuses root's password, so the key has to be added on the machine itself.
fn no_login(local: &str, error: &ha_failover::Error) -> Gap {
    let why = error.chain();
    let problem = format!(
        "root on {local} cannot log in: {}",
        why.trim_end_matches('.')
    );
    if why.contains("Host key verification failed") {
        let remedy = format!(
            "# On {local}, run this check on a terminal, so that ssh can ask about the host key."
        );
        return Gap::new(GapKind::Ssh, problem, [remedy]);
    }
    let read =
        |kind| bounded_read::read_text(format!("/root/.ssh/id_{kind}.pub"), Limit::CREDENTIAL).ok();
    let key = match ["ed25519", "ecdsa", "rsa"].into_iter().find_map(read) {
        Some(key) => format!(
            "mkdir -p /root/.ssh && echo {} >>/root/.ssh/authorized_keys",
            quoted(key.trim())
        ),
        None => format!(
            "# On {local}, run `ssh-keygen -t ed25519`, and then this check again: it prints the line for the key."
        ),
    };
    Gap::new(
        GapKind::Ssh,
        problem,
        ["apt install openssh-server".to_owned(), key],
    )
}

impl MachinesReport {
    fn count(&self) -> usize {
        self.machines.iter().map(|it| it.gaps.len()).sum()
    }

    /// [`ExitStatus::Degraded`] while there is a gap, or something could not be checked.
    #[must_use]
    pub fn exit_status(&self) -> ExitStatus {
        if self.count() == 0 && self.unchecked.is_empty() {
            ExitStatus::Done
        } else {
            ExitStatus::Degraded
        }
    }
}

impl fmt::Display for MachinesReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for MachineReport { machine, gaps } in &self.machines {
            if gaps.is_empty() {
                writeln!(f, "{machine}: ready")?;
            }
            // The commands are not indented, so that they can be pasted.
            for Gap {
                problem, commands, ..
            } in gaps
            {
                writeln!(
                    f,
                    "{machine}: {problem}. On {machine}:\n\n{}\n",
                    commands.join("\n")
                )?;
            }
        }
        self.unchecked
            .iter()
            .try_for_each(|it| writeln!(f, "not checked: {it}"))?;
        match self.count() {
            0 if self.unchecked.is_empty() => f.write_str("next: failover create"),
            0 => f.write_str("no gap was found"),
            count => write!(f, "gaps: {count}; close them, and run this command again"),
        }
    }
}
