//! The protocols over UDP: whether a target waits, the confirmation of a resync, and heartbeats.
//!
//! The current programs must put the released datagrams on the wire, byte for byte except for the nonces. An answer there
//! shows that its question was understood.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::net::UdpSocket;
use std::path::Path;

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use testkit::{BOTH, DEADLINE};

use crate::build::{frozen, read};
use crate::cluster::{Cluster, require_node};
use crate::freeze::save_lines;

/// DRBD's port, and that of the heartbeats.
const PORTS: [u16; 2] = [7788, 7700];
const LOG: &str = "/run/datagrams";
/// Two about a waiting target, three about a resync, and two heartbeats.
const KINDS: usize = 7;

/// Logs what the node receives, each datagram once.
#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_logs_received_udp_datagrams() {
    require_node();
    let (family, protocol) = (AddressFamily::Inet, SockProtocol::Udp);
    let raw = socket(family, SockType::Raw, SockFlag::empty(), protocol).unwrap();
    let (raw, mut log) = (UdpSocket::from(raw), File::create(LOG).unwrap());
    let (mut packet, mut seen) = ([0; 2048], BTreeSet::new());
    while let Ok(length) = raw.recv(&mut packet) {
        let udp = &packet[usize::from(packet[0] & 15) * 4..length];
        let port = |at: usize| u16::from_be_bytes([udp[at], udp[at + 1]]);
        let ends = [("to", port(2)), ("from", port(0))];
        if let Some((direction, port)) = ends.iter().find(|(_, port)| PORTS.contains(port)) {
            let line = format!("{direction} {port}: {}\n", udp[8..].escape_ascii());
            if seen.insert(line.clone()) {
                log.write_all(line.as_bytes()).unwrap();
            }
        }
    }
}

pub(crate) fn start_capture(cluster: &Cluster) {
    for node in BOTH {
        cluster.start_helper(
            node,
            "datagrams::inner_helper_process_logs_received_udp_datagrams",
            LOG,
        );
    }
}

/// Causes a resync, and with it a confirmation.
pub(crate) fn resync(cluster: &Cluster) {
    cluster.run("node2", "failover down r0");
    cluster.run("node2", "failover up r0");
    cluster.run("node2", "failover wait-sync r0");
}

fn without_nonce(line: &str) -> String {
    match line.rsplit_once(' ') {
        Some((text, nonce)) if nonce.len() >= 16 && u128::from_str_radix(nonce, 16).is_ok() => {
            format!("{text} {}", "#".repeat(nonce.len()))
        }
        _ => line.to_owned(),
    }
}

/// One datagram of each kind.
fn by_kind(log: &str) -> BTreeMap<String, String> {
    let lines = log.lines();
    lines
        .map(|line| (without_nonce(line), line.to_owned()))
        .collect()
}

fn captured(cluster: &Cluster) -> String {
    BOTH.map(|node| cluster.sh(node, &format!("cat {LOG}")))
        .concat()
}

pub(crate) fn record(cluster: &Cluster, dir: &Path) {
    let kinds = testkit::poll(DEADLINE, || {
        let kinds = by_kind(&captured(cluster));
        let complete = kinds.len() >= KINDS;
        complete.then(|| kinds.clone()).ok_or(format!("{kinds:#?}"))
    });
    save_lines(&dir.join("datagrams.txt"), kinds.into_values().collect());
}

fn missing(version: &str, log: &str) -> Vec<String> {
    let mut released = by_kind(&read(frozen(version).join("protocols/datagrams.txt")));
    assert!(released.len() >= KINDS);
    let current = by_kind(log);
    released.retain(|kind, _| !current.contains_key(kind));
    released.into_keys().collect()
}

/// Waits for the released datagrams, after a resync, a switchover and the exit of an agent.
pub(crate) fn assert_all_seen(cluster: &Cluster, version: &str) {
    testkit::poll(DEADLINE, || {
        let log = captured(cluster);
        let missing = missing(version, &log);
        missing.is_empty().then_some(()).ok_or(format!(
            "incompatible with release {version}: {missing:#?} are not among\n{log}"
        ))
    });
}

#[test]
fn gate_detects_a_changed_datagram() {
    let released = read(frozen("0.2.1/protocols/datagrams.txt"));
    assert_eq!(missing("0.2.1", &released), [""; 0]);
    for (from, to) in [
        ("1 armed?", "2 armed?"),
        ("confirmed ", "confirmed 0"),
        ("goodbye", "bye"),
        ("from 7788", "from 7789"),
    ] {
        let changed = released.replace(from, to);
        assert_eq!(missing("0.2.1", &changed).len(), 1, "{from}");
    }
}
