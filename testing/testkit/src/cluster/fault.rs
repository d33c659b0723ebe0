//! Named faults: one table for scenario files, random operations, the demo and tests in Rust.
//! `testing/scenarios/README.md` describes each of them.

mod incident;
mod inject;

use std::fmt;
use std::str::FromStr;

pub use incident::{Incident, IncidentKind, Targets};
pub(super) use inject::Injected;

/// The names that a node of a test cluster can have.
const NODES: [&str; 4] = ["node1", "node2", "node3", "client"];
/// The replication network and the client network.
const WIRES: [&str; 2] = ["repl", "clients"];

const USAGE: &str = "crash, hang, silent-fence-device, power-loss-with-fence-device, isolation, no-carrier, full-store, \
    read-only-store, frozen-store, read-only-state, full-state, hung-state or running-verify, each with NODE; \
    power-cut NODE SEED, blocked-port NODE PORT, wrong-clock NODE SECONDS, killed NODE PROGRAM, stopped NODE PROGRAM, \
    killed-helper NODE MS; failed-disk, unwritable-disk or hung-disk, each with NODE NUMBER; cut-link WIRE NODE NODE, \
    bad-link WIRE NODE NODE SEED, slow-link WIRE NODE NODE MS; switch-outage";

/// A fault that can be injected and repaired. It is parsed from a text such as `hung-disk node1 0`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    text: String,
    /// What fails.
    pub effect: Effect,
}

/// What a [`Fault`] does, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Something fails on this node.
    Node(&'static str, NodeFault),
    /// A link fails.
    Link(Link, LinkFault),
    /// No node reaches another.
    SwitchOutage,
}

/// The path between two nodes on a wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// `repl` or `clients`.
    pub wire: &'static str,
    /// The two nodes.
    pub ends: [&'static str; 2],
}

/// How a link fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// It carries nothing.
    Cut,
    /// It has the defect that this seed selects, in one direction or both.
    Bad(u64),
    /// It delays each frame by so many milliseconds.
    Slow(u64),
}

/// How a node fails. The fields are the arguments of the fault's text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(
    missing_docs,
    reason = "the README of the scenario files has the table"
)]
pub enum NodeFault {
    Crash,
    Hang,
    PowerCut { seed: u64 },
    SilentFenceDevice,
    PowerLossWithFenceDevice,
    BlockedPort { port: u16 },
    Isolation,
    NoCarrier,
    WrongClock { seconds: i32 },
    Killed { program: String },
    Stopped { program: String },
    KilledHelper { after_ms: u32 },
    FailedDisk { disk: u8 },
    UnwritableDisk { disk: u8 },
    HungDisk { disk: u8 },
    FullStore,
    ReadOnlyStore,
    FrozenStore,
    ReadOnlyState,
    FullState,
    HungState,
    RunningVerify,
}

impl Fault {
    /// The nodes that it names.
    pub fn nodes(&self) -> &[&'static str] {
        match &self.effect {
            Effect::Node(node, _) => std::slice::from_ref(node),
            Effect::Link(link, _) => &link.ends,
            Effect::SwitchOutage => &[],
        }
    }

    /// What it does to a node, unless it concerns links.
    pub fn of_node(&self) -> Option<&NodeFault> {
        match &self.effect {
            Effect::Node(_, fault) => Some(fault),
            Effect::Link(..) | Effect::SwitchOutage => None,
        }
    }

    /// The number of the disk that must have been described with `Disk::faults`.
    pub fn disk(&self) -> Option<usize> {
        match self.of_node()? {
            NodeFault::FailedDisk { disk }
            | NodeFault::UnwritableDisk { disk }
            | NodeFault::HungDisk { disk } => Some(usize::from(*disk)),
            _ => None,
        }
    }

    /// Whether the cluster must have the client network.
    pub fn needs_client_network(&self) -> bool {
        matches!(self.effect, Effect::Link(link, _) if link.wire == "clients")
            || self.of_node() == Some(&NodeFault::NoCarrier)
    }

    /// The Debian packages that its injection uses, beside those of every cluster.
    pub fn packages(&self) -> &'static [&'static str] {
        match self.of_node() {
            Some(NodeFault::FullState | NodeFault::HungState) => &["e2fsprogs"],
            Some(NodeFault::NoCarrier | NodeFault::BlockedPort { .. }) => &["iproute2"],
            _ => &[],
        }
    }
}

fn one_of(word: &str, known: &[&'static str]) -> Result<&'static str, String> {
    let found = known.iter().copied().find(|name| *name == word);
    found.ok_or_else(|| format!("`{word}` is none of: {}", known.join(", ")))
}

fn number<T: FromStr>(word: &str) -> Result<T, String> {
    word.parse()
        .map_err(|_| format!("`{word}` is no number, or out of range"))
}

/// The name goes into a shell command, and the kernel keeps only 15 characters of it.
fn program(word: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (word.len() <= 15 && word.chars().all(is_plain))
        .then(|| word.to_owned())
        .ok_or_else(|| format!("`{word}` is no process name of at most 15 characters"))
}

/// Returns `None` if no fault of a node has this name and number of arguments.
fn node_fault(name: &str, arguments: &[&str]) -> Result<Option<NodeFault>, String> {
    use NodeFault as F;
    Ok(Some(match (name, arguments) {
        ("crash", []) => F::Crash,
        ("hang", []) => F::Hang,
        ("power-cut", [n]) => F::PowerCut { seed: number(n)? },
        ("silent-fence-device", []) => F::SilentFenceDevice,
        ("power-loss-with-fence-device", []) => F::PowerLossWithFenceDevice,
        ("blocked-port", [n]) => F::BlockedPort { port: number(n)? },
        ("isolation", []) => F::Isolation,
        ("no-carrier", []) => F::NoCarrier,
        ("wrong-clock", [n]) => F::WrongClock {
            seconds: number(n)?,
        },
        ("killed", [name]) => F::Killed {
            program: program(name)?,
        },
        ("stopped", [name]) => F::Stopped {
            program: program(name)?,
        },
        ("killed-helper", [n]) => F::KilledHelper {
            after_ms: number(n)?,
        },
        ("failed-disk", [n]) => F::FailedDisk { disk: number(n)? },
        ("unwritable-disk", [n]) => F::UnwritableDisk { disk: number(n)? },
        ("hung-disk", [n]) => F::HungDisk { disk: number(n)? },
        ("full-store", []) => F::FullStore,
        ("read-only-store", []) => F::ReadOnlyStore,
        ("frozen-store", []) => F::FrozenStore,
        ("read-only-state", []) => F::ReadOnlyState,
        ("full-state", []) => F::FullState,
        ("hung-state", []) => F::HungState,
        ("running-verify", []) => F::RunningVerify,
        _ => return Ok(None),
    }))
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words = Vec::from_iter(text.split_whitespace());
        let unknown = || format!("`{text}` is none of these faults: {USAGE}");
        let link = |wire, one, other, fault| {
            let ends = [one_of(one, &NODES)?, one_of(other, &NODES)?];
            let wire = one_of(wire, &WIRES)?;
            (one != other)
                .then_some(Effect::Link(Link { wire, ends }, fault))
                .ok_or_else(|| format!("a link joins two nodes, but both ends are {one}"))
        };
        let effect = match words[..] {
            ["switch-outage"] => Effect::SwitchOutage,
            ["cut-link", wire, a, b] => link(wire, a, b, LinkFault::Cut)?,
            ["bad-link", wire, a, b, seed] => link(wire, a, b, LinkFault::Bad(number(seed)?))?,
            ["slow-link", wire, a, b, ms] => link(wire, a, b, LinkFault::Slow(number(ms)?))?,
            [name, node, ref arguments @ ..] => {
                let fault = node_fault(name, arguments)?.ok_or_else(unknown)?;
                Effect::Node(one_of(node, &NODES)?, fault)
            }
            _ => return Err(unknown()),
        };
        let text = words.join(" ");
        Ok(Fault { text, effect })
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.wire, self.ends[0], self.ends[1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_fault_is_refused_and_its_bad_word_is_named() {
        for (text, named) in [
            ("", "switch-outage"),
            ("crash", "each with NODE"),
            ("crash node9", "node9"),
            ("crash node1 now", "each with NODE"),
            ("blocked-port node1 70000", "70000"),
            ("killed node1 a;b", "a;b"),
            ("cut-link lan node1 node2", "repl, clients"),
            ("cut-link repl node1 node1", "both ends"),
        ] {
            let error = text.parse::<Fault>().unwrap_err();
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
