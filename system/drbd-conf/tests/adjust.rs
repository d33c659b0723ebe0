//! Our adjustments compared with `drbdadm -d adjust` of 8.4 and 9, operation by operation.
//!
//! drbdadm gets the running state from a replacement of `drbdsetup show`; we get the same values.
#![cfg(feature = "drbd-nl")]
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod common;
#[path = "common/plain.rs"]
mod plain;

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use common::Random;
use drbd_conf::{Config, NodeView, Running, RunningConnection, RunningVolume, Step};
use drbd_nl::{
    Dialect, DiskOptions, MetaDisk, NetOptions, Operation, PeerDeviceOptions, ResourceOptions,
};
use plain::{Plain, ours, theirs};

/// The state after the steps that bring a resource up, for us and in drbdsetup's format.
fn running(view: &NodeView, dialect: Dialect) -> (Running, String) {
    let mut run = Running::default();
    let mut text = format!("resource \"{}\" {{\n", view.resource);
    let secret = |net: &drbd_conf::Settings| {
        net.get("shared-secret")
            .map(|s| format!("shared-secret \"{}\"; ", s.raw()))
            .unwrap_or_default()
    };
    macro_rules! shown {
        ($type:ty, $options:expr, $not:expr) => {{
            let mut t = String::new();
            for info in <$type>::INFO {
                if let Some(value) = $options.get(info.name)
                    && !$not.contains(&info.name)
                {
                    let unit = if info.name == "size" { "s" } else { "" };
                    let quoted = match info.name {
                        "cram-hmac-alg" | "verify-alg" | "cpu-mask" => format!("\"{value}\""),
                        _ => format!("{value}{unit}"),
                    };
                    let _ = write!(t, "{} {quoted}; ", info.name);
                }
            }
            t
        }};
    }
    let steps = view.up(dialect).unwrap();
    let operations = steps.into_iter().filter_map(|s| match s {
        Step::Drbd(o) => Some(o),
        _ => None,
    });
    let mut minors = Vec::new();
    for o in operations {
        match o {
            Operation::NewResource { options, .. } => {
                let _ = writeln!(
                    text,
                    "options {{ {} }}",
                    shown!(ResourceOptions, options, [""])
                );
                run.options = options;
            }
            Operation::NewMinor {
                volume,
                minor,
                options,
                ..
            } => {
                minors.push((volume.0, minor.0, options.diskless == Some(true)));
                run.volumes.push(RunningVolume::new(volume.0, minor.0));
            }
            Operation::Attach {
                minor,
                backing_dev,
                meta_disk,
                options,
            } => {
                let v = run.volumes.iter_mut().find(|v| v.minor == minor.0).unwrap();
                v.disk = Some((backing_dev, meta_disk, options));
            }
            Operation::NewPeer {
                peer_node_id,
                options,
                ..
            } => {
                let mut c = RunningConnection::default();
                c.peer_node_id = Some(peer_node_id.0);
                c.options = options;
                c.peer_devices = minors
                    .iter()
                    .map(|(v, _, _)| (*v, PeerDeviceOptions::default()))
                    .collect();
                run.connections.push(c);
            }
            Operation::NewPath {
                peer_node_id,
                addresses,
                ..
            } => {
                let c = run.connections.iter_mut();
                let mut of = c.filter(|c| c.peer_node_id == Some(peer_node_id.0));
                of.next().unwrap().paths.push(addresses);
            }
            Operation::ChangePeerDeviceOptions {
                peer_node_id,
                volume,
                options,
                ..
            } => {
                let c = run.connections.iter_mut();
                let mut of = c.filter(|c| c.peer_node_id == Some(peer_node_id.0));
                let devices = &mut of.next().unwrap().peer_devices;
                devices.iter_mut().find(|(v, _)| *v == volume.0).unwrap().1 = options;
            }
            Operation::Connect {
                connection,
                options,
                ..
            } if dialect == Dialect::V84 => {
                let mut c = RunningConnection::default();
                c.paths = vec![connection.addresses.unwrap()];
                c.options = options;
                run.connections.push(c);
            }
            _ => {}
        }
    }
    let address = |a: &drbd_nl::Address| a.to_string().replacen(':', " ", 1);
    text.push_str("_this_host {\n");
    if dialect == Dialect::V9 {
        let _ = writeln!(text, "node-id {};", view.node_id.unwrap());
    }
    for v in &run.volumes {
        let _ = writeln!(text, "volume {} {{ device minor {};", v.number, v.minor);
        if let Some((disk, meta, options)) = &v.disk {
            let _ = writeln!(text, "disk \"{}\";", disk.display());
            let _ = match meta {
                MetaDisk::Internal => writeln!(text, "meta-disk internal;"),
                MetaDisk::Flexible(p) if dialect == Dialect::V84 => {
                    writeln!(text, "flexible-meta-disk \"{}\";", p.display())
                }
                MetaDisk::Flexible(p) => writeln!(text, "meta-disk \"{}\";", p.display()),
                MetaDisk::Indexed(p, i) => {
                    writeln!(text, "meta-disk \"{}\" [ {i} ];", p.display())
                }
                other => panic!("{other:?}"),
            };
            let _ = writeln!(text, "disk {{ {} }}", shown!(DiskOptions, options, [""]));
        } else if minors
            .iter()
            .any(|(n, _, diskless)| *n == v.number && *diskless)
        {
            text.push_str("disk none;\n");
        }
        text.push_str("}\n");
    }
    if dialect == Dialect::V84 {
        for c in &run.connections {
            let _ = writeln!(text, "address {};", address(&c.paths[0].local));
        }
        text.push_str("}\n");
        for (c, peer) in run.connections.iter().zip(&view.peers) {
            let _ = writeln!(
                text,
                "_remote_host {{ address {}; }}",
                address(&c.paths[0].remote)
            );
            let options = shown!(NetOptions, c.options, ["shared-secret"]);
            let _ = writeln!(text, "net {{ {options}{} }}", secret(&peer.net));
        }
    } else {
        text.push_str("}\n");
        for (c, peer) in run.connections.iter().zip(&view.peers) {
            let _ = writeln!(
                text,
                "connection {{ _peer_node_id {};",
                c.peer_node_id.unwrap()
            );
            for p in &c.paths {
                let (local, remote) = (address(&p.local), address(&p.remote));
                let _ = writeln!(
                    text,
                    "path {{ _this_host {local}; _remote_host {remote}; }}"
                );
            }
            let options = shown!(NetOptions, c.options, ["shared-secret"]);
            let _ = writeln!(
                text,
                "net {{ {options}{} _name \"{}\"; }}",
                secret(&peer.net),
                peer.name
            );
            for (volume, options) in &c.peer_devices {
                let options = shown!(PeerDeviceOptions, options, [""]);
                let _ = writeln!(text, "volume {volume} {{ disk {{ {options} }} }}");
            }
            text.push_str("}\n");
        }
    }
    text.push_str("}\n");
    (run, text)
}

/// Values from `base`, except for some that `variation` chooses again.
struct Choice {
    base: Random,
    variation: Option<Random>,
}

impl Choice {
    fn new(seed: u64, variation: Option<u64>) -> Choice {
        Choice {
            base: Random::new(seed),
            variation: variation.map(|v| Random::new(seed.wrapping_mul(7919) + v)),
        }
    }
    fn below(&mut self, n: u64) -> u64 {
        let chosen = self.base.below(n);
        let Some(v) = &mut self.variation else {
            return chosen;
        };
        if v.chance(9) { v.below(n) } else { chosen }
    }
    fn some(&mut self, name: &str, values: &[&str], out: &mut String) {
        // Absent with the same probability as each value.
        let which = self.below(values.len() as u64 + 2) as usize;
        if let Some(value) = values.get(which) {
            let _ = write!(out, "{name} {value}; ");
        }
    }
}

fn disk_options(c: &mut Choice, v9: bool, size: bool) -> String {
    let mut o = String::new();
    if size {
        c.some("size", &["1G", "2097152s", "100M"], &mut o);
    }
    c.some(
        "on-io-error",
        &["pass_on", "detach", "call-local-io-error"],
        &mut o,
    );
    c.some("al-extents", &["1237", "257", "6007"], &mut o);
    c.some("disk-flushes", &["yes", "no"], &mut o);
    c.some("disk-timeout", &["0", "50"], &mut o);
    c.some("resync-rate", &["250", "10M", "10240k"], &mut o);
    c.some("c-fill-target", &["100", "1M", "2048s"], &mut o);
    c.some("c-max-rate", &["100M", "4G"], &mut o);
    if !v9 {
        c.some("fencing", &["resource-only", "dont-care"], &mut o);
        // Not the default: drbdadm treats that as a change every time.
        c.some("max-bio-bvecs", &["1", "2"], &mut o);
    }
    o
}

fn net_options(c: &mut Choice, v9: bool) -> String {
    let mut o = String::new();
    c.some("protocol", &["A", "B", "C"], &mut o);
    c.some("timeout", &["60", "50"], &mut o);
    c.some("max-buffers", &["2048", "8000", "8K"], &mut o);
    c.some("cram-hmac-alg", &["sha1", "sha256"], &mut o);
    c.some("shared-secret", &["one", "two"], &mut o);
    c.some(
        "after-sb-0pri",
        &["disconnect", "discard-zero-changes"],
        &mut o,
    );
    c.some("allow-two-primaries", &["yes", "no"], &mut o);
    c.some("congestion-fill", &["0", "1G", "100k"], &mut o);
    if v9 {
        c.some("fencing", &["resource-only", "dont-care"], &mut o);
        c.some("ko-count", &["7", "3"], &mut o);
    }
    o
}

/// One resource on two nodes, or on three in DRBD 9.
fn generated(seed: u64, variation: Option<u64>, v9: bool) -> String {
    let c = &mut Choice::new(seed, variation);
    let mut out = String::from("global { usage-count no; disable-ip-verification; }\n");
    let mut options = String::new();
    c.some(
        "on-no-data-accessible",
        &["io-error", "suspend-io"],
        &mut options,
    );
    c.some("cpu-mask", &["f", "3"], &mut options);
    if v9 {
        c.some("auto-promote", &["yes", "no"], &mut options);
        c.some("quorum", &["off", "majority"], &mut options);
        c.some("twopc-timeout", &["300", "100"], &mut options);
    }
    let _ = writeln!(out, "resource r0 {{ options {{ {options} }}");
    let _ = writeln!(out, "disk {{ {} }}", disk_options(c, v9, false));
    let _ = writeln!(out, "net {{ {} }}", net_options(c, v9));
    let three = v9 && c.below(2) == 0;
    let mut volumes = Vec::new();
    for n in 0..3 {
        if n == 0 || c.below(3) != 0 {
            volumes.push(n);
        }
    }
    for v in &volumes {
        let minor = 10 * v + c.below(2);
        let disk = ["/dev/one", "/dev/two"][c.below(2) as usize];
        let meta = ["internal", "internal", "/dev/meta", "/dev/meta[1]"][c.below(4) as usize];
        let meta = match meta {
            "/dev/meta" => format!("/dev/meta{v}"),
            "/dev/meta[1]" => format!("/dev/meta[{v}]"),
            other => other.to_owned(),
        };
        let _ = writeln!(
            out,
            "volume {v} {{ device /dev/drbd{minor}; disk {disk}{v}; meta-disk {meta}; }}"
        );
    }
    let nodes: &[&str] = if three { &["a", "b", "c"] } else { &["a", "b"] };
    for (id, node) in nodes.iter().enumerate() {
        let port = 7788 + c.below(2);
        let _ = write!(out, "on {node} {{ address 10.0.0.{}:{port};", id + 1);
        if v9 {
            let _ = write!(out, " node-id {id};");
        }
        if *node == "c" && c.below(2) == 0 {
            for v in &volumes {
                let _ = write!(out, " volume {v} {{ disk none; }}");
            }
        }
        out.push_str(" }\n");
    }
    if v9 && (three || c.below(2) == 0) {
        let _ = writeln!(out, "connection-mesh {{ hosts {}; }}", nodes.join(" "));
    }
    out.push_str("}\n");
    out
}

struct Oracle {
    dir: tempfile::TempDir,
    drbdadm: PathBuf,
}

impl Oracle {
    fn new(dialect: Dialect) -> Option<Oracle> {
        let dir = tempfile::tempdir().unwrap();
        let drbdadm = if dialect == Dialect::V9 {
            testkit::drbd_utils::find("DRBDADM", "drbdadm")?
        } else {
            // It runs the drbdsetup in its own directory.
            let there = dir.path().join("drbdadm-84");
            let found = testkit::drbd_utils::find("DRBDADM84", "drbdadm-84")?;
            let show = dir.path().join("show");
            let stand_in = dir.path().join("drbdsetup-84");
            testkit::drbd_utils::make_programs(|| {
                fs::copy(found, &there).unwrap();
                let script = format!("#!/bin/sh\nexec cat {}\n", show.display());
                fs::write(&stand_in, script).unwrap();
                fs::set_permissions(&stand_in, fs::Permissions::from_mode(0o755)).unwrap();
            });
            there
        };
        Some(Oracle { dir, drbdadm })
    }

    fn run(
        &self,
        config: &str,
        show: &str,
        args: &[&str],
        node: &str,
    ) -> (bool, Vec<Plain>, String) {
        let file = self.dir.path().join("drbd.conf");
        let running = self.dir.path().join("show");
        fs::write(&file, config).unwrap();
        fs::write(&running, show).unwrap();
        let out = testkit::drbd_utils::output(
            Command::new(&self.drbdadm)
                .env("__DRBD_NODE__", node)
                .env("DRBD_DRIVER_VERSION_OVERRIDE", "9.2.18")
                .env("FAKE_DRBDSETUP_SHOW", &running)
                .arg("-c")
                .arg(&file)
                .arg("-d")
                .args(args),
        );
        let text = String::from_utf8(out.stdout).unwrap();
        let errors = String::from_utf8_lossy(&out.stderr).into_owned();
        (
            out.status.success(),
            text.lines().filter_map(theirs).collect(),
            text + &errors,
        )
    }
}

/// Moves peers that are not in the file to the end, after the new connections: drbdadm does so since drbd-utils 9.34;
/// version 9.22 removes them first.
fn gone_last(view: &NodeView, steps: &mut Vec<Plain>) {
    let text = |step: &Plain| match step {
        Plain::Other(text) | Plain::Net(text, _) => text.clone(),
        _ => String::new(),
    };
    if !steps.iter().any(|s| text(s).starts_with("connect ")) {
        return;
    }
    let kept = |id: &str| view.peers.iter().any(|p| p.node_id == id.parse().ok());
    let is_gone = |s: &Plain| {
        let text = text(s);
        let id = text
            .strip_prefix("del-peer ")
            .and_then(|t| t.split_once(' '));
        id.is_some_and(|(_, id)| !kept(id))
    };
    let (gone, others): (Vec<_>, Vec<_>) = steps.drain(..).partition(is_gone);
    *steps = others.into_iter().chain(gone).collect();
}

fn compare(dialect: Dialect, count: u64) {
    let Some(oracle) = Oracle::new(dialect) else {
        return;
    };
    let v9 = dialect == Dialect::V9;
    let (mut nothing, mut steps) = (0, 0);
    for seed in 1..=count {
        let text = generated(seed, None, v9);
        let config = Config::parse(&text, "drbd.conf").unwrap_or_else(|e| panic!("{text}\n{e}"));
        let node = ["a", "b"][(seed % 2) as usize];
        let view = config.require("r0").unwrap().for_node(node).unwrap();
        // The running state is sometimes the same, sometimes another version, sometimes nothing.
        let before = match seed % 5 {
            0 => None,
            1 => Some(text.clone()),
            n => Some(generated(seed, Some(n), v9)),
        };
        let started = before.as_ref().map(|before| {
            let config = Config::parse(before, "before.conf").unwrap();
            running(
                &config.require("r0").unwrap().for_node(node).unwrap(),
                dialect,
            )
        });
        let (now, show) = match &started {
            Some((running, show)) => (Some(running), show.as_str()),
            None => (None, ""),
        };
        let about = format!("seed {seed} on {node}\n{text}\nrunning:\n{show}");
        let (ok, mut expected, output) = oracle.run(&text, show, &["adjust", "r0"], node);
        if v9 {
            gone_last(&view, &mut expected);
        }
        assert!(ok, "{about}\n{output}");
        let found: Vec<Plain> = view
            .adjust(now, dialect)
            .unwrap_or_else(|e| panic!("{about}\n{e}"))
            .into_iter()
            .map(|s| ours(s, dialect))
            .collect();
        if found != expected {
            let at = found
                .iter()
                .zip(&expected)
                .take_while(|(a, b)| a == b)
                .count();
            panic!(
                "{about}\n{output}\nstep {at}: ours {:#?}\ntheirs {:#?}",
                found.get(at),
                expected.get(at)
            );
        }
        if seed % 5 == 1 {
            assert!(found.is_empty(), "{about}\nnot idempotent: {found:#?}");
        }
        nothing += u64::from(found.is_empty());
        steps += found.len();
    }
    println!("{count} adjustments, {steps} steps, {nothing} without any");
    assert!(steps as u64 > 3 * count && nothing >= count / 5);
}

/// A resource of three nodes as seen from the first, without the named connections.
fn three(without: &[&str]) -> NodeView {
    let connection = |(a, b, port): (&str, &str, u16)| {
        format!("connection {{ host {a} port {port}; host {b} port {port}; }}\n")
    };
    let all = [
        ("a", "b", 7802),
        ("a", "c", 7803),
        ("b", "c", 7804),
        ("a", "d", 7801),
    ];
    let connected = all.into_iter().filter(|(_, b, _)| !without.contains(b));
    let hosts = [("a", 1), ("b", 2), ("c", 3), ("d", 0)];
    let on = |(name, id): (&str, u8)| {
        let at = if id == 0 { 9 } else { id };
        format!("on {name} {{ node-id {id}; address 10.9.7.{at}:7788; }}\n")
    };
    let there = hosts.into_iter().filter(|(n, _)| !without.contains(n));
    let text = format!(
        "resource r0 {{ options {{ quorum majority; }} volume 0 {{ device minor 21; disk /dev/x; }}\n{}{}}}",
        there.map(on).collect::<String>(),
        connected.map(connection).collect::<String>()
    );
    let config = Config::parse(&text, "r0.res").unwrap();
    config.require("r0").unwrap().for_node("a").unwrap()
}

#[test]
fn a_new_peer_is_connected_before_the_replaced_peer_is_deleted() {
    let words = |wanted: &NodeView, now: &NodeView| -> Vec<String> {
        let (now, _) = running(now, Dialect::V9);
        let steps = wanted.adjust(Some(&now), Dialect::V9).unwrap();
        let name = |s: drbd_conf::Step| match ours(s, Dialect::V9) {
            Plain::Other(text) | Plain::Net(text, _) => text,
            other => format!("{other:?}"),
        };
        steps.into_iter().map(name).collect()
    };
    let (without_c, without_d) = (three(&["c"]), three(&["d"]));
    let found = words(&without_d, &without_c);
    let path = "new-path r0 3 ipv4:10.9.7.1:7803 ipv4:10.9.7.3:7803";
    assert_eq!(
        found,
        ["new-peer r0 3 c", path, "connect r0 3", "del-peer r0 0"]
    );
    // If no connection is made, there is no need to wait.
    let both = three(&[]);
    assert_eq!(words(&without_d, &both), ["del-peer r0 0"]);
    // The same path for another peer: the driver accepts it only once.
    let mut moved = without_c.clone();
    let d = moved
        .peers
        .iter_mut()
        .find(|p| p.name.as_str() == "d")
        .unwrap();
    d.node_id = Some(7);
    let found = words(&moved, &without_c);
    assert_eq!(found[0], "del-peer r0 0", "{found:?}");
    assert_eq!(found.last().unwrap(), "connect r0 7", "{found:?}");
}

/// Two nodes, or the first alone.
fn alone_or_not(both: bool, more: &str) -> NodeView {
    let host = |n: u8| {
        let name = ["a", "b"][usize::from(n) - 1];
        format!(
            "on {name} {{ node-id {n}; address 10.0.0.{n}:7789; volume 0 {{ device minor 1; disk /dev/x; }} }}"
        )
    };
    let hosts = match both {
        true => host(1) + &host(2),
        false => host(1),
    };
    let config = Config::parse(&format!("resource r0 {{ {more} {hosts} }}"), "r0.res").unwrap();
    config.require("r0").unwrap().for_node("a").unwrap()
}

#[test]
fn the_bitmap_is_enabled_before_the_first_peer_is_added() {
    let words = |wanted: &NodeView, now: &Running| -> Vec<String> {
        let steps = wanted.adjust(Some(now), Dialect::V9).unwrap();
        let name = |s: drbd_conf::Step| match ours(s, Dialect::V9) {
            Plain::Other(text) | Plain::Net(text, _) | Plain::Disk(text, _) => text,
            other => format!("{other:?}"),
        };
        steps.into_iter().map(name).collect()
    };
    let (alone, both) = (alone_or_not(false, ""), alone_or_not(true, ""));
    let (mut now, _) = running(&alone, Dialect::V9);
    let Some((.., options)) = &mut now.volumes[0].disk else {
        panic!("attached");
    };
    options.bitmap = Some(false);
    let disk = "disk-options 1 --set-defaults";
    let (peer, path) = (
        "new-peer r0 2 b",
        "new-path r0 2 ipv4:10.0.0.1:7789 ipv4:10.0.0.2:7789",
    );
    assert_eq!(words(&both, &now), [disk, peer, path, "connect r0 2"]);
    // Any other setting is changed in its normal place.
    let Some((.., options)) = &mut now.volumes[0].disk else {
        panic!("attached");
    };
    (options.bitmap, options.disk_flushes) = (None, Some(false));
    assert_eq!(words(&both, &now), [peer, path, disk, "connect r0 2"]);
}

#[test]
fn options_that_a_drbd_release_lacks_are_omitted_and_reported() {
    let more = "options { quorum majority; on-suspended-primary-outdated force-secondary; }
        net { tls yes; load-balance-paths yes; timeout 50; }
        disk { resync-without-replication no; peer-tiebreaker no; resync-rate 10M; discard-granularity 4k; }";
    let view = alone_or_not(true, more);
    let release = drbd_nl::Release::new;
    let left = |r| {
        let (view, left) = view.for_release(r);
        let names: Vec<&str> = left.iter().map(|l| l.option).collect();
        (view, names.join(" "), left)
    };
    let (old, names, words) = left(release(9, 1, 6));
    let all = [
        "on-suspended-primary-outdated",
        "peer-tiebreaker",
        "resync-without-replication",
        "discard-granularity",
        "load-balance-paths",
    ];
    assert!(all.iter().all(|n| names.contains(n)), "{names}");
    assert_eq!(words.len(), all.len(), "{names}");
    let text = words
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("; ");
    assert!(
        text.contains(
            "resync-without-replication is left out: DRBD 9.1.6 does not have it, 9.3.0 has"
        ),
        "{text}"
    );
    // Known settings stay, and so does encryption.
    assert_eq!(old.options.text("quorum"), Some("majority"));
    assert_eq!(old.peers[0].net.flag("tls"), Some(true));
    assert_eq!(old.peers[0].net.number("timeout"), Some(50));
    let (_, settings) = &old.peers[0].peer_devices[0];
    assert!(settings.get("resync-rate").is_some() && settings.get("peer-tiebreaker").is_none());
    // A repeated adjustment finds nothing to do.
    let (now, _) = running(&old, Dialect::V9);
    assert!(old.adjust(Some(&now), Dialect::V9).unwrap().is_empty());
    assert!(!view.adjust(Some(&now), Dialect::V9).unwrap().is_empty());
    assert_eq!(
        left(release(9, 2, 18)).1,
        "resync-without-replication peer-tiebreaker discard-granularity"
    );
    assert_eq!(left(release(9, 3, 3)).1, "");
}

#[test]
fn tiebreaker_no_on_a_host_becomes_peer_tiebreaker_no_on_its_peers() {
    let text = |last: &str, of_c: &str| {
        format!(
            "resource r0 {{ volume 0 {{ device minor 1; disk /dev/x; }}
                on a {{ node-id 0; address 10.0.0.1:7789; }}
                on b {{ node-id 1; address 10.0.0.2:7789; volume 0 {{ disk none; }} }}
                on c {{ node-id 2; address 10.0.0.3:7789; volume 0 {{ disk none; {last} }} }}
                connection {{ host a; host b; }}
                connection {{ host a; host c; {of_c} }}
                connection {{ host b; host c; }}
            }}"
        )
    };
    let ties = |text: &str| -> Vec<Option<bool>> {
        let config = Config::parse(text, "r0.res").unwrap();
        let view = config.require("r0").unwrap().for_node("a").unwrap();
        let steps = view.up(Dialect::V9).unwrap().into_iter();
        let of_peers = steps.filter_map(|s| match s {
            drbd_conf::Step::Drbd(drbd_nl::Operation::ChangePeerDeviceOptions {
                options, ..
            }) => Some(options),
            _ => None,
        });
        let told = of_peers.map(|o| {
            assert_eq!(o.bitmap, Some(false));
            o.peer_tiebreaker
        });
        told.collect()
    };
    assert_eq!(ties(&text("", "")), [None, None]);
    let no = text("tiebreaker no;", "");
    assert_eq!(ties(&no), [None, Some(false)]);
    let dumped = Config::parse(&no, "r0.res").unwrap().dump();
    assert_eq!(ties(&dumped), [None, Some(false)], "{dumped}");
    // The value at the connection takes precedence.
    let yes = text("tiebreaker no;", "disk { peer-tiebreaker yes; }");
    assert_eq!(ties(&yes), [None, Some(true)]);
    assert!(Config::parse(&text("tiebreaker maybe;", ""), "r0.res").is_err());
}

#[test]
fn adjust_steps_match_drbdadm_84() {
    compare(Dialect::V84, common::cases(60));
}

#[test]
fn adjust_steps_match_drbdadm_9() {
    compare(Dialect::V9, common::cases(60));
}

#[test]
#[ignore = "deep: more of the same"]
fn deep_adjust_steps_match_drbdadm() {
    for dialect in [Dialect::V84, Dialect::V9] {
        compare(dialect, common::cases(1000));
    }
}

/// DRBD counts a diskless peer as a vote until it knows that the peer needs no bitmap.
#[test]
fn a_diskless_peer_gets_bitmap_no_before_the_connect() {
    let host = |name: &str, id: u8, disk: &str| {
        format!(
            "on {name} {{ node-id {id}; address 10.9.8.{id}:7000; volume 0 {{ device minor 0; disk {disk}; meta-disk internal; }} }}\n"
        )
    };
    let text = format!(
        "resource r0 {{ {}{}{}connection-mesh {{ hosts a b c; }} }}",
        host("a", 0, "/dev/x"),
        host("b", 1, "/dev/x"),
        host("c", 2, "none")
    );
    let config = Config::parse(&text, "test").unwrap();
    let view = config.resource("r0").unwrap().for_node("a").unwrap();
    let steps = view.connect(Dialect::V9).unwrap();
    let at = |wanted: &str| {
        let found = steps.iter().position(|s| s.to_string().contains(wanted));
        found.unwrap_or_else(|| panic!("no {wanted} in {steps:?}"))
    };
    let last = steps
        .iter()
        .rposition(|s| s.to_string().contains("connect r0"));
    assert!(at("--bitmap=no") < last.unwrap(), "{steps:?}");
}
