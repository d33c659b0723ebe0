//! Tries the cluster's ports between its machines, with temporary listeners.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ha_failover::Result;

use super::facts::values;
use super::{Gap, GapKind, Machine};
use crate::base::ssh::quoted;

/// Perl's base package is essential in Debian, and the witness has none of our programs.
const PROGRAM: &str = include_str!("ports.pl");

/// Replication and its confirmations, the heartbeat, and the drill.
const BETWEEN_NODES: [(&str, u16); 4] =
    [("tcp", 7788), ("udp", 7788), ("udp", 7700), ("tcp", 7790)];
const OF_ETCD: [(&str, u16); 2] = [("tcp", 12379), ("tcp", 12380)];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Port {
    address: IpAddr,
    protocol: &'static str,
    number: u16,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.address, self.protocol, self.number)
    }
}

/// What one machine must reach on another. Both are indexes.
#[derive(Clone, Copy)]
struct Path {
    from: usize,
    to: usize,
    source: IpAddr,
    port: Port,
}

fn paths(machines: &[&Machine<'_>]) -> Vec<Path> {
    // A node's member listens on the address from which the node reaches the witness.
    let member = |it: &Machine<'_>| it.facts.towards_witness;
    let replica = |it: &Machine<'_>| {
        Some(it.address).filter(|at| it.is_node && it.facts.link_of(*at).is_some())
    };
    let mut all = Vec::new();
    for (to, target) in machines.iter().enumerate() {
        for (from, origin) in machines.iter().enumerate().filter(|(from, _)| *from != to) {
            let links = [
                (replica(origin).zip(replica(target)), &BETWEEN_NODES[..]),
                (member(origin).zip(member(target)), &OF_ETCD),
            ];
            for (ends, ports) in links {
                all.extend(ports.iter().filter_map(|&(protocol, number)| {
                    let (source, address) = ends?;
                    let port = Port {
                        address,
                        protocol,
                        number,
                    };
                    Some(Path {
                        from,
                        to,
                        source,
                        port,
                    })
                }));
            }
        }
    }
    all
}

fn run(machine: &Machine<'_>, mode: &str, ports: impl Iterator<Item = Port>) -> Result<String> {
    let ports = Vec::from_iter(BTreeSet::from_iter(ports).iter().map(ToString::to_string));
    machine.run(&format!(
        "perl -e {} {mode} {} </dev/null\n",
        quoted(PROGRAM),
        ports.join(" ")
    ))
}

/// Returns the gaps of each machine.
pub(super) fn check(machines: &[&Machine<'_>]) -> Result<Vec<Vec<Gap>>> {
    let paths = paths(machines);
    let mut listeners = Vec::new();
    let mut try_all = || {
        let mut gaps = vec![Vec::<Gap>::new(); machines.len()];
        for (at, machine) in machines.iter().enumerate() {
            let said = run(
                machine,
                "listen",
                paths.iter().filter(|it| it.to == at).map(|it| it.port),
            )?;
            listeners.extend(
                values(&said, "listener").filter_map(|id| Some((machine, id.parse::<u32>().ok()?))),
            );
            gaps[at].extend(values(&said, "busy").map(busy));
        }
        let mut blocked = Vec::<&Path>::new();
        for (at, machine) in machines.iter().enumerate() {
            let own = || paths.iter().filter(|it| it.from == at);
            let said = run(machine, "probe", own().map(|it| it.port))?;
            blocked.extend(
                own().filter(|path| values(&said, "blocked").any(|it| it == path.port.to_string())),
            );
        }
        for (at, gaps) in gaps.iter_mut().enumerate() {
            gaps.extend(closed(
                machines,
                &machines[at].facts.input_chains,
                blocked.iter().filter(|it| it.to == at).map(|it| **it),
            ));
        }
        Ok(gaps)
    };
    let gaps = try_all();
    for (machine, id) in listeners {
        // One that stays ends by itself.
        let _ = machine.run(&format!("kill {id}\n"));
    }
    gaps
}

fn busy(port: &str) -> Gap {
    let number = port.rsplit('/').next().unwrap_or_default();
    Gap::new(
        GapKind::Ports,
        format!("another program listens on {port}"),
        [format!("ss -lntup sport = :{number}")],
    )
}

fn closed(
    machines: &[&Machine<'_>],
    chains: &[String],
    blocked: impl Iterator<Item = Path>,
) -> Option<Gap> {
    let (mut rules, mut described) = (BTreeMap::<_, BTreeSet<_>>::new(), Vec::new());
    for Path {
        from, source, port, ..
    } in blocked
    {
        described.push(format!(
            "{} {} from {}",
            port.protocol.to_uppercase(),
            port.number,
            machines[from].name
        ));
        rules
            .entry((source, port.protocol))
            .or_default()
            .insert(port.number.to_string());
    }
    let problem = format!("it does not receive {}", described.join(", "));
    (!described.is_empty()).then(|| Gap::new(GapKind::Ports, problem, opening(chains, rules)))
}

/// The commands that admit these ports from each address.
fn opening(chains: &[String], rules: BTreeMap<(IpAddr, &str), BTreeSet<String>>) -> Vec<String> {
    let rules = rules.into_iter().map(|((source, protocol), numbers)| {
        let family = if source.is_ipv4() { "ip" } else { "ip6" };
        let numbers = Vec::from_iter(numbers).join(", ");
        format!("nft insert rule inet filter input {family} saddr {source} {protocol} dport '{{ {numbers} }}' accept")
    });
    // Another table belongs to a program such as ufw or firewalld, which would drop a rule that it has not made.
    match chains {
        [only] if only == "inet filter input" => {
            let advice = "# Put the same rules into /etc/nftables.conf.".to_owned();
            Vec::from_iter(rules.chain([advice]))
        }
        _ => vec![
            "# Admit these in its firewall. If it has none, check the routes and the switch."
                .to_owned(),
        ],
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::process::Command;

    use super::super::facts::{MachineFacts, SCRIPT};
    use super::*;
    use crate::base::system::run;

    /// The kernels of the lab's nodes have no nftables, so this runs in a network namespace of its own.
    #[test]
    fn nftables_rules_open_the_port_and_are_printed_only_for_debians_table() {
        let behind_firewall = |table: &str, script: &str| {
            let script = format!(
                "PATH=$PATH:/usr/sbin; ip link set lo up
                 nft 'table {table} {{ chain input {{ type filter hook input priority 0; tcp dport 7788 drop; }}; }}'\n{script}"
            );
            run(Command::new("unshare").args(["-rn", "sh", "-c", &script])).unwrap()
        };
        let probe =
            "LC_ALL=C timeout 2 bash -c ': </dev/tcp/127.0.0.1/7788' 2>&1 | grep -c refused; true";
        for (table, is_opened) in [("inet filter", true), ("ip other", false)] {
            let chains = MachineFacts::parse(&behind_firewall(table, SCRIPT)).input_chains;
            let rules = [(([127, 0, 0, 1].into(), "tcp"), ["7788".to_owned()].into())];
            let commands = opening(&chains, rules.into()).join("\n");
            assert_eq!(commands.contains("nft "), is_opened, "{chains:?}");
            let refusals = behind_firewall(table, &format!("{commands}\n{probe}"));
            assert_eq!(refusals.trim() != "0", is_opened, "{commands}");
        }
    }
}
