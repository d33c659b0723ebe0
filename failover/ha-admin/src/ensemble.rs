//! The three etcd members that `enable automatic` runs beside any other etcd of their machines.

pub(crate) mod certificates;

use std::net::{IpAddr, SocketAddr};

use ha_failover::Result;
use ha_failover::placement::Timing;

use crate::base::ssh::quoted;
use crate::protocol::{EtcdLogin, call};
use crate::session::hosts::Hosts;
use certificates::{Certificates, Identity};

pub(crate) const UNIT: &str = "ha-failover-etcd.service";
const DIR: &str = "/etc/ha-failover-etcd";
const FUNCTIONS: &str = include_str!("ensemble/member.sh");
const HEADER: &str = "# Written by `failover enable automatic`, and replaced by its next run.";

/// Where a script runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Machine {
    Node(String),
    /// An ssh destination.
    Other(String),
}

impl Machine {
    pub(crate) fn run(&self, hosts: &Hosts, script: &str) -> Result<String> {
        match self {
            Machine::Node(name) => hosts.get(name)?.call(call::Script(script.to_owned())),
            Machine::Other(destination) => hosts.run_script(destination, script),
        }
    }

    pub(crate) fn inspect(&self, hosts: &Hosts) -> Result<MachineFacts> {
        Ok(MachineFacts::parse(&self.run(hosts, &script("inspect"))?))
    }
}

/// The shell reads the script from its standard input, so no command may.
fn script(calls: &str) -> String {
    format!("{FUNCTIONS}\n{{ {calls}; }} </dev/null\n")
}

pub(crate) fn remove_script() -> String {
    script("remove")
}

/// Leaves a member alone that knows none of these nodes.
pub(crate) fn remove_own_script<'a>(nodes: impl Iterator<Item = (&'a str, SocketAddr)>) -> String {
    let entries = Vec::from_iter(nodes.map(|(name, at)| quoted(&format!("{name}=https://{at}"))));
    script(&format!("remove_if_listed {}", entries.join(" ")))
}

pub(crate) fn trust_script(authorities: &str) -> String {
    script(&format!("trust {}", quoted(authorities)))
}

pub(crate) fn certify_script(Identity { certificate, key }: &Identity) -> String {
    script(&format!("certify {} {}", quoted(certificate), quoted(key)))
}

pub(crate) fn settle_script() -> String {
    script("settle")
}

pub(crate) fn erase_script() -> String {
    script("erase")
}

pub(crate) fn start_script() -> String {
    script("start")
}

pub(crate) fn start_beside_script(peer: SocketAddr) -> String {
    script(&format!(
        "start_beside {}",
        quoted(&format!("https://{peer}"))
    ))
}

pub(crate) fn forget_replaced_script() -> String {
    script("forget_replaced")
}

/// What decides whether a machine can run a member.
#[derive(Clone, Debug, Default)]
pub(crate) struct MachineFacts {
    pub(crate) is_root: bool,
    boot_id: String,
    /// The kernel's version and the second of its boot.
    kernel: String,
    is_container: bool,
    /// The program, if it and its user exist.
    pub(crate) etcd: Option<String>,
    /// The major and minor number of that program.
    pub(crate) release: Option<(u32, u32)>,
    pub(crate) has_systemd: bool,
    /// Its member starts at boot.
    pub(crate) is_enabled: bool,
    pub(crate) has_data: bool,
    /// The names and peer addresses in the settings of its member, if it has one.
    pub(crate) members: Vec<(String, SocketAddr)>,
    pub(crate) ports_in_use: Vec<u16>,
    /// Empty if they cannot be listed.
    pub(crate) addresses: Vec<IpAddr>,
}

impl MachineFacts {
    /// Whether both fail together. A container has a boot id of its own.
    pub(crate) fn shares_kernel_with(&self, other: &Self) -> bool {
        let is_guest = (self.is_container || other.is_container) && self.kernel == other.kernel;
        is_guest || self.boot_id == other.boot_id
    }

    /// Whether it is known not to have this address.
    pub(crate) fn lacks(&self, address: IpAddr) -> bool {
        !self.addresses.is_empty() && !self.addresses.contains(&address)
    }

    fn parse(output: &str) -> Self {
        let member = |entry: &str| {
            let (name, address) = entry.split_once("=https://")?;
            Some((name.to_owned(), address.parse().ok()?))
        };
        let mut facts = MachineFacts::default();
        for (key, value) in output.lines().filter_map(|line| line.split_once('=')) {
            match key {
                "uid" => facts.is_root = value == "0",
                "boot" => value.clone_into(&mut facts.boot_id),
                "kernel" => value.clone_into(&mut facts.kernel),
                "container" => facts.is_container = true,
                "etcd" if value.starts_with('/') => facts.etcd = Some(value.to_owned()),
                "release" => {
                    let mut numbers = value.split('.').map_while(|number| number.parse().ok());
                    facts.release = numbers.next().zip(numbers.next());
                }
                "enabled" => facts.is_enabled = true,
                "systemd" => facts.has_systemd = true,
                "data" => facts.has_data = true,
                "cluster" => facts.members = value.split(',').filter_map(member).collect(),
                "port" => facts.ports_in_use.extend(u16::from_str_radix(value, 16)),
                "address" => facts.addresses.extend(value.parse::<IpAddr>()),
                // A login script may print anything.
                _ => {}
            }
        }
        facts
    }
}

#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) address: IpAddr,
    pub(crate) machine: Machine,
    pub(crate) has_data: bool,
}

/// The members as they should be.
#[derive(Clone)]
pub(crate) struct Ensemble {
    pub(crate) members: Vec<Member>,
    /// For clients. The next port is for the members.
    pub(crate) port: u16,
    pub(crate) timing: Timing,
    /// Whether the members form a cluster for the first time.
    pub(crate) is_new: bool,
    pub(crate) certificates: Certificates,
}

impl Ensemble {
    pub(crate) fn client_url(&self, member: &Member) -> String {
        format!("https://{}", SocketAddr::new(member.address, self.port))
    }

    pub(crate) fn peer_url(&self, member: &Member) -> String {
        format!("https://{}", SocketAddr::new(member.address, self.port + 1))
    }

    pub(crate) fn login(&self, members: &[Member]) -> EtcdLogin {
        let Certificates { ca, client, .. } = &self.certificates;
        EtcdLogin {
            endpoints: members
                .iter()
                .map(|member| self.client_url(member))
                .collect(),
            ca: ca.certificate.clone(),
            certificate: client.certificate.clone(),
            key: client.key.clone(),
        }
    }

    fn settings(&self, member: &Member) -> String {
        let (name, client, peer) = (&member.name, self.client_url(member), self.peer_url(member));
        let cluster = Vec::from_iter(
            self.members
                .iter()
                .map(|it| format!("{}={}", it.name, self.peer_url(it))),
        )
        .join(",");
        let state = if self.is_new { "new" } else { "existing" };
        let heartbeat = if self.timing == Timing::Relaxed {
            500
        } else {
            100
        };
        // The token gives the cluster its id, by which an agent tells it from an earlier one.
        let token = crate::base::hash::fnv1a(self.certificates.ca.certificate.as_bytes());
        let mut text = format!(
            "{HEADER}
ETCD_NAME={name}
ETCD_DATA_DIR=/var/lib/ha-failover-etcd
ETCD_LISTEN_CLIENT_URLS={client}
ETCD_ADVERTISE_CLIENT_URLS={client}
ETCD_LISTEN_PEER_URLS={peer}
ETCD_INITIAL_ADVERTISE_PEER_URLS={peer}
ETCD_INITIAL_CLUSTER={cluster}
ETCD_INITIAL_CLUSTER_STATE={state}
ETCD_INITIAL_CLUSTER_TOKEN={token:016x}
ETCD_HEARTBEAT_INTERVAL={heartbeat}
ETCD_ELECTION_TIMEOUT={heartbeat}0
ETCD_PRE_VOTE=true
ETCD_AUTO_COMPACTION_MODE=periodic
ETCD_AUTO_COMPACTION_RETENTION=1h
ETCD_LOGGER=zap
ETCD_LOG_LEVEL=error
"
        );
        if self.timing == Timing::Relaxed {
            // After 5 s the members would reconnect, and the TLS handshakes add to the load of a slow machine.
            text += "ETCD_RAFT_READ_TIMEOUT=20s\nETCD_RAFT_WRITE_TIMEOUT=20s\n";
        }
        // Certificate and key share a file, so that a renewal replaces both at once.
        for prefix in ["ETCD", "ETCD_PEER"] {
            text += &format!(
                "{prefix}_CLIENT_CERT_AUTH=true\n{prefix}_TRUSTED_CA_FILE={DIR}/ca.pem\n\
                 {prefix}_CERT_FILE={DIR}/member.pem\n{prefix}_KEY_FILE={DIR}/member.pem\n"
            );
        }
        text
    }

    /// Writes the files of the member with this index, and starts it unless it has to be added first.
    pub(crate) fn install_script(&self, index: usize, etcd: &str) -> String {
        // Not `Type=notify`: without a majority, that would hold up the boot.
        let unit = format!(
            "{HEADER}
[Unit]
Description=etcd member for failover-agent
After=network-online.target
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
User=etcd
EnvironmentFile={DIR}/etcd.conf
ExecStart={etcd}
StateDirectory=ha-failover-etcd
StateDirectoryMode=0700
Restart=on-failure
RestartSec=3
CPUWeight=1000
NoNewPrivileges=yes
ProtectHome=yes
ProtectSystem=strict

[Install]
WantedBy=multi-user.target
"
        );
        let (member, own) = (&self.members[index], &self.certificates.members[index]);
        let texts = [
            &unit,
            &self.settings(member),
            &self.certificates.ca.certificate,
            &own.certificate,
            &own.key,
        ];
        let configure = format!("configure {}", texts.map(|text| quoted(text)).join(" "));
        script(&if self.is_new || member.has_data {
            configure + "; start"
        } else {
            configure
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn witness_that_shares_the_kernel_of_a_node_is_detected() {
        let node = MachineFacts::parse("boot=a\nkernel=btime 100 6.1.0");
        for (witness, is_same) in [
            ("boot=b\nkernel=btime 100 6.1.0\ncontainer=", true),
            ("boot=b\nkernel=btime 207 6.1.0\ncontainer=", false),
            ("boot=b\nkernel=btime 100 6.1.0", false),
            ("boot=a\nkernel=btime 100 6.1.0", true),
        ] {
            assert_eq!(
                MachineFacts::parse(witness).shares_kernel_with(&node),
                is_same,
                "{witness}"
            );
        }
    }
}
