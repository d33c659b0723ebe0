//! Warnings: what is allowed but probably wrong.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use crate::error::{Diagnostic, Problem};
use crate::model::{Config, HostName, MetaDisk, Resource};
use crate::name::{Name, same_host};
use crate::schema::Drbdadm;
use crate::settings::{After, Setting, Settings, Value};
use crate::source::Span;

impl Config {
    /// Returns the warnings: findings about a configuration that can still be used. They are computed by the first
    /// call.
    pub fn warnings(&self) -> &[Diagnostic] {
        self.warnings.get_or_init(|| {
            let lints = resources(&self.resources, None);
            let all = self.noticed.iter().cloned().chain(lints);
            all.map(|p| p.locate(&self.shared.sources)).collect()
        })
    }

    /// Returns the findings for one `drbdadm`: the warnings that apply to its release, and an error (`not-of-release`)
    /// for everything that it does not know.
    ///
    /// A `drbdadm` refuses the whole file for one unknown word. DRBD likewise refuses operations of this crate with
    /// settings that it does not have.
    pub fn findings_for(&self, reader: Drbdadm) -> Vec<Diagnostic> {
        let lints = resources(&self.resources, Some(reader));
        // If an option has two values, drbdadm of 8.4 takes one of them, and that of 9 refuses the file.
        let refused = |p: &Problem| {
            let codes = ["ambiguous-inheritance", "ambiguous-option"];
            matches!(reader, Drbdadm::V9 { .. }) && codes.contains(&p.code())
        };
        let noticed = self.noticed.iter().cloned();
        let noticed = noticed.map(|p| if refused(&p) { p.severe() } else { p });
        let all = noticed.chain(lints);
        let refused = self.foreign.iter().filter(|f| !f.readers.has(reader));
        let refused = refused.map(|f| {
            let text = format!("{} does not read {}: {}", reader, f.what, f.readers);
            let remedy = match (&f.instead, f.readers.v9, reader) {
                (Some(instead), ..) => instead.clone(),
                (None, Some(n), Drbdadm::V9 { .. }) if n > 0 => {
                    format!("remove it, or install drbd-utils 9.{n} or later")
                }
                _ => "remove it".into(),
            };
            Problem::error(f.span, "not-of-release", text).remedy(remedy)
        });
        let all = all.chain(refused);
        all.map(|p| p.locate(&self.shared.sources)).collect()
    }

    /// Tells whether `reader` accepts the whole configuration.
    pub fn is_read_by(&self, reader: Drbdadm) -> bool {
        self.foreign.iter().all(|f| f.readers.has(reader))
    }
}

/// Findings about all resources, after inheritance.
fn resources(resources: &[Resource], reader: Option<Drbdadm>) -> Vec<Problem> {
    let mut out = Vec::new();
    for r in resources {
        device_differs(r, &mut out);
        fencing(r, reader, &mut out);
        protocol(r, &mut out);
        split_brain(r, &mut out);
        authentication(r, &mut out);
        waiting(r, &mut out);
        two_primaries(r, &mut out);
        durability(r, &mut out);
        proxy(r, &mut out);
    }
    disk_used_twice(resources, &mut out);
    meta_disk_used_twice(resources, &mut out);
    resync_after_unknown(resources, &mut out);
    resync_after_cycle(resources, &mut out);
    for r in resources {
        path_collision(r, &mut out);
        if matches!(reader, Some(Drbdadm::V9 { .. })) {
            hosts_of_9(r, &mut out);
        }
    }
    out
}

/// `become-primary-on`: the init script promotes, whatever else decides about ownership.
pub(crate) fn become_primary_on(span: Span) -> Problem {
    let text = "\"become-primary-on\" lets the start script promote, with data that may be old";
    Problem::warning(span, "become-primary-on", text)
        .remedy("remove it and let one place decide where a resource is primary")
}

/// A volume of the resource sets an option to another value than its host or the resource.
pub(crate) fn ambiguous(of_host: &Settings, of_volume: &Settings) -> Vec<Problem> {
    let differs = |s: &&Setting| of_host.get(s.name).is_some_and(|t| t.value != s.value);
    of_volume
        .iter()
        .filter(differs)
        .map(|s| {
            let text = format!(
                "\"{}\" of this volume has no effect: the resource, \"common\" or the host sets it, \
                 too (and DRBD 9 refuses that)",
                s.name
            );
            Problem::warning(s.span, "ambiguous-inheritance", text)
                .remedy("set it in the volume of each host, or only once")
        })
        .collect()
}

fn device_differs(r: &Resource, out: &mut Vec<Problem>) {
    let Some((first, others)) = r.hosts.split_first() else {
        return;
    };
    for host in others {
        for v in &host.volumes {
            let other = first.volumes.iter().find(|o| o.number == v.number);
            let Some(minor) = other.and_then(|o| o.minor) else {
                continue;
            };
            if v.minor.is_none_or(|m| m == minor) {
                continue;
            }
            let text = format!(
                "resource {} is minor {} on {} but minor {minor} on {}",
                r.name,
                v.minor.unwrap_or_default(),
                host.shown(),
                first.shown()
            );
            out.push(
                Problem::warning(v.span, "device-differs", text).remedy(format!(
                    "use the same device on each host, or mount by the device of the node: \
                 /dev/drbd{minor} does not exist on {} for this resource",
                    host.shown()
                )),
            );
        }
    }
}

fn fencing(r: &Resource, reader: Option<Drbdadm>, out: &mut Vec<Problem>) {
    // 8.4 has it in the disk section, 9 in net. Only 9 can use quorum instead.
    let set = |s: &Settings| s.text("fencing").is_some_and(|v| v != "dont-care");
    let quorum = r
        .sections
        .options
        .get("quorum")
        .is_some_and(|s| s.value != Value::Word("off"))
        && reader != Some(Drbdadm::V84);
    let volumes = || {
        r.hosts
            .iter()
            .flat_map(|h| &h.volumes)
            .any(|v| set(&v.options))
    };
    if set(&r.sections.disk) || set(&r.sections.net) || quorum || volumes() {
        if r.sections.handlers.get("fence-peer").is_none() && !quorum {
            let text = format!("resource {} has fencing but no fence-peer handler", r.name);
            out.push(
                Problem::warning(r.span, "no-fence-handler", text)
                    .remedy("handlers { fence-peer \"…\"; }"),
            );
        }
        return;
    }
    let text = format!(
        "resource {} has no fencing: when the link between the nodes breaks, both can be promoted",
        r.name
    );
    out.push(Problem::warning(r.span, "no-fencing", text).remedy(
        "disk { fencing resource-and-stonith; } with a fence-peer handler (in DRBD 9: net), or promote \
         only with evidence that the peer is down",
    ));
}

fn protocol(r: &Resource, out: &mut Vec<Problem>) {
    if let Some(s) = r.sections.net.get("protocol")
        && r.sections.net.text("protocol") != Some("C")
    {
        let text = format!(
            "resource {}: with protocol {} a write that was acknowledged can be lost with the node",
            r.name,
            s.raw()
        );
        out.push(Problem::warning(s.span, "weak-protocol", text).remedy("protocol C;"));
    }
}

fn split_brain(r: &Resource, out: &mut Vec<Problem>) {
    for (name, harmless) in [
        ("after-sb-0pri", &["disconnect", "discard-zero-changes"][..]),
        ("after-sb-1pri", &["disconnect", "consensus"]),
        ("after-sb-2pri", &["disconnect"]),
    ] {
        if let Some(s) = r.sections.net.get(name)
            && !harmless.contains(&s.raw())
        {
            let text = format!(
                "resource {}: {name} {} throws writes away without asking after a split brain",
                r.name,
                s.raw()
            );
            out.push(
                Problem::warning(s.span, "split-brain-automatic", text)
                    .remedy(format!("{name} disconnect;")),
            );
        }
    }
}

fn authentication(r: &Resource, out: &mut Vec<Problem>) {
    let net = &r.sections.net;
    if net.get("shared-secret").is_some() && net.get("cram-hmac-alg").is_none() {
        let span = net.get("shared-secret").map_or(r.span, |s| s.span);
        let text = format!(
            "resource {}: the secret is not used without cram-hmac-alg",
            r.name
        );
        out.push(
            Problem::warning(span, "no-peer-authentication", text).remedy("cram-hmac-alg sha1;"),
        );
    } else if net.get("cram-hmac-alg").is_none() {
        let text = format!(
            "resource {}: any host that reaches the port can be the peer",
            r.name
        );
        out.push(
            Problem::warning(r.span, "no-peer-authentication", text)
                .remedy("net { cram-hmac-alg sha1; shared-secret \"…\"; }"),
        );
    }
}

fn disk_used_twice(resources: &[Resource], out: &mut Vec<Problem>) {
    let mut seen: HashMap<(&str, &Path), String> = Default::default();
    for r in resources {
        for host in &r.hosts {
            let HostName::On(names) = &host.name else {
                continue;
            };
            for v in &host.volumes {
                let Some(disk) = v.disk.as_deref() else {
                    continue;
                };
                for name in names.iter() {
                    let user = format!("{}/{}", r.name, v.number);
                    if let Some(other) = seen.insert((name, disk), user.clone()) {
                        let text = format!(
                            "disk {} on {name} is used by {other} already, and by {user}",
                            disk.display()
                        );
                        out.push(Problem::warning(v.span, "disk-used-twice", text));
                    }
                }
            }
        }
    }
}

/// Timeouts at boot: the less is known about the peer, the longer the wait should be. 0 means no limit.
fn waiting(r: &Resource, out: &mut Vec<Problem>) {
    let order = ["outdated-wfc-timeout", "degr-wfc-timeout", "wfc-timeout"];
    let seconds = |name| match r.sections.startup.number(name) {
        Some(0) => Some(u64::MAX),
        other => other,
    };
    for pair in order.windows(2) {
        let (Some(short), Some(long)) = (seconds(pair[0]), seconds(pair[1])) else {
            continue;
        };
        if short > long
            && let Some(s) = r.sections.startup.get(pair[0])
        {
            let text = format!(
                "resource {}: {} waits longer than {}, although the peer is known to be gone",
                r.name, pair[0], pair[1]
            );
            out.push(
                Problem::warning(s.span, "wfc-order", text)
                    .remedy(format!("{} at most as long as {}", pair[0], pair[1])),
            );
        }
    }
    // After the wait the script promotes, whatever the peer did meanwhile.
    if let (Some(at), Some(wait)) = (
        r.sections.become_primary_at,
        r.sections.startup.number("wfc-timeout").filter(|n| *n != 0),
    ) {
        let text = format!(
            "resource {}: after {wait} s without the peer the start script promotes, with data that \
             may be old",
            r.name
        );
        out.push(
            Problem::warning(at, "boot-promotion", text)
                .remedy("remove become-primary-on, or let the wait have no end: wfc-timeout 0;"),
        );
    }
}

fn two_primaries(r: &Resource, out: &mut Vec<Problem>) {
    let net = &r.sections.net;
    let stonith = |s: &Settings| s.text("fencing") == Some("resource-and-stonith");
    if net.flag("allow-two-primaries") == Some(true)
        && !stonith(net)
        && !stonith(&r.sections.disk)
        && let Some(s) = net.get("allow-two-primaries")
    {
        let text = format!(
            "resource {}: two primaries without fencing that stops one of them",
            r.name
        );
        out.push(
            Problem::warning(s.span, "two-primaries", text)
                .remedy("allow-two-primaries no; or fencing resource-and-stonith;"),
        );
    }
}

/// DRBD connects to a proxy, which must be configured separately.
fn proxy(r: &Resource, out: &mut Vec<Problem>) {
    let of_hosts = r.hosts.iter().filter_map(|h| h.proxy.as_deref());
    let ends = r.connections.iter().flat_map(|c| &c.paths).flatten();
    let proxies = of_hosts.chain(ends.filter_map(|end| end.proxy.as_deref()));
    let mut hosts: Vec<_> = proxies.flat_map(|p| &p.hosts).collect();
    hosts.sort();
    hosts.dedup();
    if !hosts.is_empty() {
        let hosts = hosts
            .iter()
            .map(|h| h.as_str())
            .collect::<Vec<_>>()
            .join(", ");
        let text = format!(
            "resource {} goes through DRBD Proxy, which bringing it up does not configure",
            r.name
        );
        out.push(Problem::warning(r.span, "proxy", text).remedy(format!(
            "drbdadm proxy-up {} on {hosts}; DRBD connects to the inside address of its proxy",
            r.name
        )));
    }
}

/// Settings with which a power failure can lose acknowledged writes.
fn durability(r: &Resource, out: &mut Vec<Problem>) {
    let volumes = r.hosts.iter().flat_map(|h| &h.volumes);
    let all = std::iter::once(&r.sections.disk).chain(volumes.map(|v| &v.options));
    let mut seen = Vec::new();
    for s in all.flat_map(Settings::iter) {
        let (what, remedy) = match (s.name, &s.value) {
            ("disk-flushes" | "md-flushes", Value::Flag(false)) => (
                "what is in the cache of the disk is lost with the power",
                format!("{} yes; unless the cache has a battery", s.name),
            ),
            ("disk-drain", Value::Flag(false)) => (
                "writes reach the disk in any order where flushes are off or fail",
                "disk-drain yes;".into(),
            ),
            ("al-updates", Value::Flag(false)) => (
                "a crash needs a full synchronisation",
                "al-updates yes;".into(),
            ),
            // Barriers replace flushes, and no Linux since 2.6.37 orders writes by barriers.
            ("disk-barrier", Value::Flag(true)) => (
                "the order of writes on the disk is not sure: Linux has no barriers any more",
                "disk-barrier no; DRBD then flushes".into(),
            ),
            _ => continue,
        };
        if seen.contains(&s.span) {
            continue;
        }
        seen.push(s.span);
        let text = format!(
            "resource {}: with \"{} {}\" {what}",
            r.name,
            s.name,
            s.raw()
        );
        out.push(Problem::warning(s.span, "unsafe-disk", text).remedy(remedy));
    }
}

/// Hosts that drbdadm of 9 refuses: without a node id that it can derive, or with the same id or name.
fn hosts_of_9(r: &Resource, out: &mut Vec<Problem>) {
    for (n, host) in r.hosts.iter().enumerate() {
        let before = &r.hosts[..n];
        let Some(id) = host.node_id else {
            let text = format!(
                "resource {}: DRBD 9 needs a node-id for {}",
                r.name,
                host.shown()
            );
            out.push(
                Problem::error(host.span, "no-node-id", text)
                    .remedy("write \"node-id N;\" into each \"on\" section"),
            );
            continue;
        };
        if let Some(other) = before.iter().find(|h| h.node_id == Some(id)) {
            let text = format!(
                "resource {}: node-id {id} is that of {} already, and of {}",
                r.name,
                other.shown(),
                host.shown()
            );
            out.push(
                Problem::error(host.span, "node-id-used-twice", text)
                    .remedy("give each host an id of its own"),
            );
        }
        let HostName::On(names) = &host.name else {
            continue;
        };
        for other in before {
            let HostName::On(others) = &other.name else {
                continue;
            };
            let alike = |a: &&Name| others.iter().any(|b| same_host(a, b));
            if let Some(name) = names.iter().find(alike) {
                let text = format!(
                    "resource {}: DRBD 9 takes {name} and {} for one host",
                    r.name,
                    other.shown()
                );
                out.push(
                    Problem::error(host.span, "duplicate-host", text).remedy(
                        "let names differ in more than case, or give both their whole domain",
                    ),
                );
            }
        }
    }
}

/// Two connections of a node that listen on the same address and port for the same peer address: DRBD identifies the
/// peer by its address only, because its port is random.
fn path_collision(r: &Resource, out: &mut Vec<Problem>) {
    // What identifies an incoming connection, on each node.
    type Told<'r> = (&'r str, SocketAddr, IpAddr);
    let mut seen: HashMap<Told<'_>, usize> = HashMap::new();
    for (number, c) in r.connections.iter().enumerate() {
        for ends in &c.paths {
            for (mine, theirs) in [(0, 1), (1, 0)] {
                let (mine, theirs) = (&ends[mine], &ends[theirs]);
                let (Some(me), Some(other)) = (r.host_of(mine), r.host_of(theirs)) else {
                    continue;
                };
                let (Some(here), Some(there)) = (mine.at(me), theirs.at(other)) else {
                    continue;
                };
                let there = theirs.outside_address.clone().unwrap_or(there);
                // A proxy connects instead of the peer, from any address.
                let (HostName::On(names), None) = (&me.name, &mine.proxy) else {
                    continue;
                };
                let Some(node) = names.first() else { continue };
                let told = (node.as_str(), here.socket, there.socket.ip());
                if *seen.entry(told).or_insert(number) == number {
                    continue;
                }
                let text = format!(
                    "resource {}: on {node} two connections have {here} and the peer address {}: \
                     incoming connections cannot be told apart",
                    r.name,
                    there.socket.ip()
                );
                out.push(
                    Problem::warning(mine.span, "path-collision", text)
                        .remedy("give each connection a port of its own; DRBD 9.3.3 refuses this"),
                );
            }
        }
    }
}

/// A `resync-after` that names no volume in the file, e.g. after the resource was removed.
fn resync_after_unknown(resources: &[Resource], out: &mut Vec<Problem>) {
    let mut said = Vec::new();
    for r in resources {
        for s in r
            .hosts
            .iter()
            .flat_map(|h| &h.volumes)
            .filter_map(|v| v.options.get("resync-after"))
        {
            let Value::After(After::Volume { resource, volume }) = &s.value else {
                continue;
            };
            let volumes = r.shared.volumes.get(&**resource);
            let known = volumes
                .into_iter()
                .flatten()
                .any(|v| volume.is_none_or(|n| n == v.volume));
            if known || said.contains(&s.span) {
                continue;
            }
            said.push(s.span);
            let text = format!(
                "resync-after {} names no volume of this file, and has no effect",
                s.raw()
            );
            out.push(
                Problem::warning(s.span, "resync-after-unknown", text)
                    .remedy("correct the name, or remove the line"),
            );
        }
    }
}

/// Volumes of one node that wait for each other: the driver refuses to attach the last one.
fn resync_after_cycle(resources: &[Resource], out: &mut Vec<Problem>) {
    let waits = |r: &&Resource| {
        let mut volumes = r.hosts.iter().flat_map(|h| &h.volumes);
        volumes.any(|v| v.options.get("resync-after").is_some())
    };
    let waiting: Vec<&Resource> = resources.iter().filter(waits).collect();
    let mut nodes: Vec<String> = waiting.iter().flat_map(|r| r.nodes()).collect();
    nodes.sort();
    nodes.dedup();
    let mut said = Vec::new();
    for node in nodes {
        // By minor: the volume, the minor that it waits for, and the place of the setting.
        let mut after: HashMap<u32, (String, u32, Span)> = HashMap::new();
        for r in &waiting {
            let Ok(view) = r.for_node(&node) else {
                continue;
            };
            for v in &view.volumes {
                if let Some(s) = v.options.get("resync-after")
                    && let Value::After(After::Minor(of)) = s.value
                {
                    after.insert(v.minor, (format!("{}/{}", r.name, v.number), of, s.span));
                }
            }
        }
        let mut minors: Vec<u32> = after.keys().copied().collect();
        minors.sort_unstable();
        for start in minors {
            let mut chain = Vec::new();
            let mut at = start;
            while let Some((name, next, span)) = after.get(&at) {
                chain.push((name.as_str(), *span));
                at = *next;
                if at == start || chain.len() > after.len() {
                    break;
                }
            }
            let spans: Vec<Span> = chain.iter().map(|(_, span)| *span).collect();
            let Some((first, span)) = chain.first().filter(|_| at == start) else {
                continue;
            };
            if said.contains(span) {
                continue;
            }
            said.extend(spans);
            let names: Vec<&str> = chain.iter().map(|(name, _)| *name).collect();
            let text = format!(
                "on {node}, these volumes wait for each other's resync: {}, {first}; DRBD refuses that \
                 (ERR_RESYNC_AFTER_CYCLE)",
                names.join(", ")
            );
            out.push(
                Problem::warning(*span, "resync-after-cycle", text)
                    .remedy("remove one of these resync-after"),
            );
        }
    }
}

fn meta_disk_used_twice(resources: &[Resource], out: &mut Vec<Problem>) {
    let mut seen: HashMap<(&str, &MetaDisk), String> = Default::default();
    for r in resources {
        for host in &r.hosts {
            let HostName::On(names) = &host.name else {
                continue;
            };
            for v in &host.volumes {
                let Some(meta) = v.meta_disk.as_ref().filter(|m| **m != MetaDisk::Internal) else {
                    continue;
                };
                for name in names.iter() {
                    let user = format!("{}/{}", r.name, v.number);
                    if let Some(other) = seen.insert((name, meta), user.clone()) {
                        let text = format!(
                            "meta-disk {meta} on {name} is used by {other} already, and by {user}"
                        );
                        out.push(
                            Problem::warning(v.span, "meta-disk-used-twice", text)
                                .remedy("give each volume an index, or a device, of its own"),
                        );
                    }
                }
            }
        }
    }
}
