//! The checks, one function for each defect.

use std::collections::{BTreeMap, BTreeSet};

use drbd_conf::{Config, Diagnostic, Drbdadm, Location};
use ha_core::model::readiness::{self, Rule};
use ha_failover::placement::{Fence, Placement};

use super::commands::Command;
use super::fix::FENCE_HANDLER;
use super::lxc::{Kind, LxcFile};
use super::lxc_checks;
use super::report::{Finding, Position, Severity};
use super::tree::Tree;

struct Checker<'a> {
    trees: &'a BTreeMap<String, Tree>,
    reader: Drbdadm,
    placement: Option<&'a Placement>,
    commands: &'a [Command],
    findings: Vec<Finding>,
}

pub(super) fn all(
    trees: &BTreeMap<String, Tree>,
    reader: Drbdadm,
    placement: Option<&Placement>,
    commands: &[Command],
) -> Vec<Finding> {
    let mut d = Checker {
        trees,
        reader,
        placement,
        commands,
        findings: Vec::new(),
    };
    d.configurations();
    d.placed_resources();
    d.owners();
    d.devices_of_commands();
    d.promoted_and_mounted();
    d.bridges();
    d.findings.extend(lxc_checks::findings(trees));
    d.copied_configurations();
    d.mounts();
    d.managers();
    d.lxcpaths();
    d.handlers();
    d.findings
}

/// Whether a container is on the bridge of lxc-net.
fn uses_nat_bridge(tree: &Tree) -> bool {
    let files = tree
        .lxc
        .iter()
        .filter(|file| file.kind != super::lxc::Kind::Default);
    let mut items = files.flat_map(|file| file.config.items());
    items.any(|item| {
        item.key.ends_with(".link") && item.value.to_string_lossy().starts_with("lxcbr")
    })
}

fn place(at: &Location) -> Position {
    Position {
        file: at.file.display().to_string(),
        line: at.line,
        column: at.column,
        text: at.text.clone(),
    }
}

impl<'a> Checker<'a> {
    fn add(
        &mut self,
        code: &str,
        severity: Severity,
        node: Option<&str>,
        message: String,
        evidence: Vec<Position>,
        remedy: impl Into<String>,
    ) {
        self.findings.push(Finding {
            code: code.into(),
            severity,
            node: node.map(str::to_owned),
            message,
            evidence,
            remedy: remedy.into(),
        });
    }

    fn configs(&self) -> impl Iterator<Item = (&'a str, &'a Config)> + use<'a> {
        self.trees
            .values()
            .filter_map(|t| Some((t.name.as_str(), t.drbd.as_ref()?.as_ref().ok()?)))
    }

    /// The resource that has a minor on a node.
    fn resource_of(&self, node: &str, minor: u32) -> Option<&'a str> {
        let (_, config) = self.configs().find(|(name, _)| *name == node)?;
        let of = |r: &&drbd_conf::Resource| {
            let view = r.for_node(node);
            view.is_ok_and(|v| v.volumes.iter().any(|v| v.minor == minor))
        };
        config.resources.iter().find(of).map(|r| r.name.as_str())
    }

    /// All messages of drbd-conf, adapted to nodes whose owner is decided elsewhere.
    fn configurations(&mut self) {
        let fenced = self.placement.is_some_and(|p| {
            p.resources
                .iter()
                .all(|r| !matches!(r.fence, Fence::Operator))
        });
        for tree in self.trees.values() {
            let diagnostics: Vec<(Diagnostic, bool)> = match &tree.drbd {
                None => {
                    let text = "no etc/drbd.conf in this tree".to_owned();
                    let node = Some(tree.name.as_str());
                    let remedy = "install the same drbd.conf on every node";
                    self.add(
                        "no-drbd-conf",
                        Severity::Error,
                        node,
                        text,
                        Vec::new(),
                        remedy,
                    );
                    continue;
                }
                Some(Err(e)) => e.diagnostics().iter().map(|d| (d.clone(), true)).collect(),
                Some(Ok(c)) => {
                    let all = c.findings_for(self.reader).into_iter();
                    all.map(|d| (d, false)).collect()
                }
            };
            for (d, fatal) in diagnostics {
                let severe = match d.code {
                    "no-fencing" => !fenced,
                    "boot-promotion" | "weak-protocol" | "split-brain-automatic" => true,
                    "resync-after-cycle" => true,
                    _ => fatal || d.severity == drbd_conf::Severity::Error,
                };
                let severity = if severe {
                    Severity::Error
                } else {
                    Severity::Warning
                };
                let evidence = d.location.iter().map(place).collect();
                let remedy = match d.code {
                    "no-fence-handler" => {
                        format!("add handlers {{ fence-peer \"{FENCE_HANDLER}\"; }}")
                    }
                    _ => d.remedy.unwrap_or_else(|| "see drbd.conf(5)".into()),
                };
                self.add(
                    d.code,
                    severity,
                    Some(&tree.name),
                    d.message,
                    evidence,
                    remedy,
                );
            }
            if let Some(Ok(config)) = &tree.drbd {
                for r in &config.resources {
                    let at = vec![place(&r.location())];
                    let node = Some(tree.name.as_str());
                    match r.for_node(&tree.name) {
                        Err(e) => {
                            for d in e.diagnostics() {
                                let (text, remedy) = (d.message.clone(), d.remedy.clone());
                                let remedy = remedy.unwrap_or_else(|| "see drbd.conf(5)".into());
                                self.add(d.code, Severity::Error, node, text, at.clone(), remedy);
                            }
                        }
                        Ok(view) if !view.is_known_to(self.reader) => {
                            let text = format!(
                                "resource {} has no node \"{}\": DRBD 8.4 requires an exact match",
                                r.name, tree.name
                            );
                            let remedy = "the name after \"on\" has to be the node's host name";
                            self.add("unknown-node", Severity::Error, node, text, at, remedy);
                        }
                        Ok(_) => {}
                    }
                }
            }
        }
        let mut views: Vec<(&str, String)> = Vec::new();
        for (name, config) in self.configs() {
            let shape = |r: &drbd_conf::Resource| {
                let nodes = r.nodes();
                let of = |n: &String| {
                    r.for_node(n)
                        .map(|v| format!("{:?}{:?}", v.volumes, v.peers))
                };
                format!(
                    "{}{:?}",
                    r.name,
                    nodes.iter().map(|n| of(n).ok()).collect::<Vec<_>>()
                )
            };
            views.push((name, config.resources.iter().map(shape).collect()));
        }
        if let [(a, first), rest @ ..] = &views[..] {
            for (b, _) in rest.iter().filter(|(_, o)| o != first) {
                let text = format!("drbd.conf differs between {a} and {b}");
                let remedy = "install the same drbd.conf on every node";
                self.add(
                    "drbd-conf-differs",
                    Severity::Error,
                    Some(b),
                    text,
                    Vec::new(),
                    remedy,
                );
            }
        }
    }

    /// Each resource of the placement against the drbd.conf of each of its nodes.
    fn placed_resources(&mut self) {
        for placed in self.placement.into_iter().flat_map(|p| &p.resources) {
            let name = &placed.name;
            let member = |node: &str| placed.nodes.keys().any(|n| drbd_conf::same_host(n, node));
            for (node, config) in self.configs().filter(|(node, _)| member(node)) {
                let resource = config.resource(name);
                let spelled = placed
                    .nodes
                    .keys()
                    .find(|n| drbd_conf::same_host(n, node))
                    .map_or(node, |n| n);
                let conf = ha_node::node::preview_conf(
                    config,
                    std::path::Path::new("drbd.conf"),
                    placed,
                    spelled,
                );
                let mut found = readiness::drbd_conf(&conf, placed, spelled);
                found.extend(readiness::addresses(&conf, placed, spelled));
                found.extend(ha_failover::agent::check_settings(&conf, placed, spelled));
                found.extend(
                    self.placement
                        .into_iter()
                        .flat_map(|p| readiness::nested_stores(p, placed)),
                );
                // The others are reported with their own position.
                found.retain(|f| {
                    f.severity == ha_failover::Severity::Error
                        && Rule::of(f.code).in_files.is_none()
                });
                for finding in found {
                    let at = resource.iter().map(|r| place(&r.location())).collect();
                    self.add(
                        finding.code.as_str(),
                        Severity::Error,
                        Some(node),
                        finding.evidence,
                        at,
                        finding.remedy,
                    );
                }
                let Some(Ok(view)) = resource.map(|r| r.for_node(node)) else {
                    continue;
                };
                let handlers = &view.handlers;
                if let Some(setting) = handlers.get("fence-peer")
                    && !handlers
                        .text("fence-peer")
                        .is_some_and(ha_failover::agent::is_helper_call)
                {
                    let helper = self
                        .placement
                        .and_then(|p| p.local.usermode_helper.as_ref());
                    let text = match helper.filter(|helper| !helper.ends_with("drbd-helper")) {
                        Some(helper) => format!(
                            "under {}, the fence-peer handler of {name} decides alone: it can resume I/O although the peer is running, and failover-agent does not fail over",
                            helper.display()
                        ),
                        None => format!(
                            "the fence-peer handler of {name} cannot confirm fencing: its exit status is ignored, and it runs only in manual mode"
                        ),
                    };
                    let remedy = "configure the fence device in [resource.fence], and set fence-peer to \"/usr/lib/ha-failover/drbd-helper fence-peer\"";
                    // The command may contain a password.
                    let mut at = place(&config.location(setting));
                    at.text = "fence-peer ***".into();
                    self.add(
                        "foreign-fence-handler",
                        Severity::Warning,
                        Some(node),
                        text,
                        vec![at],
                        remedy,
                    );
                }
            }
        }
    }

    /// The intended owner of a resource: from the placement, or else the last node that a command
    /// promotes before any failure.
    fn intended(&self, resource: &str) -> Option<(String, Option<Position>)> {
        if let Some(r) = self.placement.and_then(|p| p.resource(resource).ok()) {
            return Some((r.owner.clone(), None));
        }
        let made: Vec<usize> = (0..self.commands.len())
            .filter(|i| self.commands[*i].program().starts_with("mkfs"))
            .collect();
        let before = made.first().copied().unwrap_or(self.commands.len());
        let by = self.commands[..before]
            .iter()
            .rev()
            .find(|c| c.promotes() == Some(resource))?;
        Some((by.node.clone(), Some(by.place.clone())))
    }

    /// The start script promotes on a node that should not own the resource.
    fn owners(&mut self) {
        for (node, config) in self.configs() {
            for r in &config.resources {
                let Some(at) = config.become_primary_location(r) else {
                    continue;
                };
                let Some((owner, said)) = self.intended(&r.name) else {
                    continue;
                };
                let starts = &r.sections.become_primary_on;
                if starts.contains(&owner) && starts.len() == 1 {
                    continue;
                }
                let text = format!(
                    "resource {} prefers {owner}, but the init script promotes it on {}",
                    r.name,
                    starts.join(", ")
                );
                let mut evidence = vec![place(&at)];
                evidence.extend(said);
                let remedy = "remove become-primary-on: only failover may promote the resource";
                self.add(
                    "startup-owner",
                    Severity::Error,
                    Some(node),
                    text,
                    evidence,
                    remedy,
                );
            }
        }
    }

    /// A command names a device that this node does not have.
    fn devices_of_commands(&mut self) {
        for c in self.commands {
            let Some(minor) = c.minor() else { continue };
            let known = self.configs().any(|(name, _)| name == c.node);
            if known && self.resource_of(&c.node, minor).is_none() {
                let text = format!("no resource is /dev/drbd{minor} on {}", c.node);
                let remedy = "use this node's device, or the same minor on both nodes";
                let at = vec![c.place.clone()];
                self.add(
                    "missing-device",
                    Severity::Error,
                    Some(&c.node),
                    text,
                    at,
                    remedy,
                );
            }
        }
    }

    /// One resource is promoted, but then the device of another one is used.
    fn promoted_and_mounted(&mut self) {
        let mut primary: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        // A resource is Primary where the last command for it promoted it.
        for c in self.commands {
            if let Some(r) = c.promotes() {
                let names: Vec<&str> = match r {
                    "all" => self
                        .configs()
                        .flat_map(|(_, config)| &config.resources)
                        .map(|r| r.name.as_str())
                        .collect(),
                    _ => vec![r],
                };
                for name in names {
                    for set in primary.values_mut() {
                        set.remove(name);
                    }
                    primary.entry(&c.node).or_default().insert(name);
                }
            } else if c.program() == "drbdadm" && c.arguments().next() == Some("secondary") {
                let which = c.arguments().nth(1).unwrap_or("all");
                let set = primary.entry(&c.node).or_default();
                set.retain(|r| which != "all" && *r != which);
            } else if c.program() == "mount"
                && let Some(minor) = c.minor()
                && let Some(r) = self.resource_of(&c.node, minor)
                && !primary
                    .get(c.node.as_str())
                    .is_some_and(|set| set.contains(r))
            {
                let on: Vec<&str> = primary
                    .get(c.node.as_str())
                    .into_iter()
                    .flatten()
                    .copied()
                    .collect();
                let on = if on.is_empty() {
                    "nothing".into()
                } else {
                    on.join(", ")
                };
                let text = format!(
                    "/dev/drbd{minor} is {r}, which is not Primary on {} (Primary there: {on})",
                    c.node
                );
                let remedy =
                    format!("drbdadm primary {r}, or mount the device of the promoted resource");
                let at = vec![c.place.clone()];
                self.add(
                    "not-promoted",
                    Severity::Error,
                    Some(&c.node),
                    text,
                    at,
                    remedy,
                );
            }
        }
    }

    /// The bridges that the containers' configurations and the placement need.
    fn bridges(&mut self) {
        let mut wanted: BTreeMap<String, Option<Position>> = BTreeMap::new();
        for (bridge, at) in self.trees.values().flat_map(lxc_checks::bridges) {
            wanted.entry(bridge).or_insert(Some(at));
        }
        let of_placement = self.placement.into_iter().flat_map(|p| &p.resources);
        for container in of_placement.flat_map(|r| &r.containers) {
            for address in &container.addresses {
                wanted.entry(address.bridge.clone()).or_insert(None);
            }
        }
        for (bridge, by) in wanted {
            for tree in self.trees.values() {
                let Some(network) = &tree.network else {
                    continue;
                };
                // The placement may name the parent of a macvlan.
                if network.has(&bridge) || (by.is_none() && network.links.contains(&bridge)) {
                    continue;
                }
                let text = format!(
                    "bridge {bridge} is not defined, but an LXC configuration or the placement uses it"
                );
                let mut at: Vec<Position> = by.iter().cloned().collect();
                at.extend(network.place());
                let remedy = format!("define {bridge} on this node, as on the others");
                self.add(
                    "missing-bridge",
                    Severity::Error,
                    Some(&tree.name),
                    text,
                    at,
                    remedy,
                );
            }
        }
    }

    /// A container's configuration exists in two places.
    fn copied_configurations(&mut self) {
        for c in self.commands {
            if !["scp", "cp", "rsync"].contains(&c.program()) {
                continue;
            }
            if c.arguments().any(|w| w.ends_with("/config")) {
                let text =
                    "a container's configuration is copied, and the copies will diverge".to_owned();
                let remedy = "keep it on the replicated store only, and pass that lxcpath with -P";
                let at = vec![c.place.clone()];
                self.add(
                    "config-copied",
                    Severity::Error,
                    Some(&c.node),
                    text,
                    at,
                    remedy,
                );
            }
        }
        let mut seen: BTreeMap<String, (&str, &LxcFile)> = BTreeMap::new();
        for tree in self.trees.values() {
            for file in &tree.lxc {
                let Kind::Container(name) = &file.kind else {
                    continue;
                };
                if let Some((other, first)) = seen.insert(name.clone(), (&tree.name, file)) {
                    let text = format!("container {name} is configured on {other} and here");
                    let at = vec![first.place(1, ""), file.place(1, "")];
                    let remedy =
                        "keep it on the replicated store only, and pass that lxcpath with -P";
                    self.add(
                        "config-copied",
                        Severity::Error,
                        Some(&tree.name),
                        text,
                        at,
                        remedy,
                    );
                }
            }
        }
    }

    /// A file system that nothing mounts, or that is mounted too early.
    fn mounts(&mut self) {
        for (i, c) in self.commands.iter().enumerate() {
            if !c.program().starts_with("mkfs") {
                continue;
            }
            let Some(minor) = c.minor() else { continue };
            let later = self.commands[i + 1..].iter().filter(|l| l.node == c.node);
            let mounted = later
                .clone()
                .any(|l| l.program() == "mount" && l.minor() == Some(minor));
            let used = later
                .clone()
                .find(|l| ["du", "df", "lxc-create", "lxc-start"].contains(&l.program()));
            if mounted {
                continue;
            }
            let text = format!("the file system on /dev/drbd{minor} is created but never mounted");
            let mut at = vec![c.place.clone()];
            at.extend(used.map(|u| u.place.clone()));
            let remedy = "mount it on the active node after each promotion, not from fstab";
            self.add(
                "not-mounted",
                Severity::Error,
                Some(&c.node),
                text,
                at,
                remedy,
            );
        }
    }

    /// Other programs that would act on the stores at boot, or by their own rules.
    fn managers(&mut self) {
        for tree in self.trees.values() {
            for c in &tree.managers {
                let severity = match c.severity {
                    ha_failover::Severity::Error => Severity::Error,
                    // Enabled on every Debian host, and no store is mounted when it runs.
                    _ if c.code == ha_failover::Code::LxcService => continue,
                    _ if c.code == ha_failover::Code::LxcNet && !uses_nat_bridge(tree) => continue,
                    _ => Severity::Warning,
                };
                let at = Position {
                    file: c.file.display().to_string(),
                    line: c.line.max(1),
                    column: c.column,
                    text: c.text.clone(),
                };
                let node = Some(tree.name.as_str());
                let (what, remedy) = (c.what.clone(), c.remedy.clone());
                self.add(c.code.as_str(), severity, node, what, vec![at], remedy);
            }
        }
    }

    /// The default lxcpath differs between the nodes.
    fn lxcpaths(&mut self) {
        for c in self.commands {
            let p = c.program();
            if p.starts_with("lxc-") && !c.has("-P", "--lxcpath") {
                let text = format!("{p} without -P uses this node's default lxcpath");
                let remedy = "pass the store's lxcpath: -P /srv/…/containers";
                let at = vec![c.place.clone()];
                self.add(
                    "implicit-lxcpath",
                    Severity::Error,
                    Some(&c.node),
                    text,
                    at,
                    remedy,
                );
            }
        }
    }

    /// Handlers that are configured but disabled by a module parameter.
    fn handlers(&mut self) {
        for tree in self.trees.values() {
            let Some(Ok(config)) = &tree.drbd else {
                continue;
            };
            let configured = config
                .resources
                .iter()
                .any(|r| !r.sections.handlers.is_empty());
            for file in &tree.modprobe {
                for (n, line) in file.each() {
                    let mut words = line.split_whitespace();
                    if words.next() != Some("options") || words.next() != Some("drbd") {
                        continue;
                    }
                    let helper = words.find_map(|w| w.strip_prefix("usermode_helper="));
                    let Some(helper) = helper else { continue };
                    if configured && ["disabled", "/bin/true", "/usr/bin/true"].contains(&helper) {
                        let text = format!("usermode_helper={helper} disables all handlers");
                        let remedy =
                            "remove the parameter, or name a program that runs the handlers";
                        let at = vec![file.place(n, "usermode_helper")];
                        self.add(
                            "handlers-off",
                            Severity::Error,
                            Some(&tree.name),
                            text,
                            at,
                            remedy,
                        );
                    }
                }
            }
        }
    }
}
