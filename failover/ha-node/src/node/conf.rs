//! The relevant parts of drbd.conf.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use drbd_conf::{Config, Diagnostic, Drbdadm, ErrorKind, HostName, MetaDisk, NodeView, Step};
use drbd_md::Target;
use drbd_nl::{
    Base, Dialect, Family, Operation as DrbdOperation, Release, ResourceName, ResourceOptions,
};

use ha_core::error::chain;
use ha_core::model::facts::{Conf, ConfPeer, ConfProblem, ConfQuorum, ConfVolume};
use ha_core::placement::{Resource, Timing};
use ha_core::secret::Secret;

/// The path of a volume's device. udev creates the link that drbd.conf names; if it is missing, or
/// leads to another device, this is the kernel's own name. A running resource keeps its minor, even
/// if the file has changed.
pub(super) fn device_node(volume: &ConfVolume, running: Option<PathBuf>) -> PathBuf {
    let kernels = ha_core::model::facts::kernel_device(volume.minor);
    if let Some(running) = running.filter(|running| *running != kernels) {
        return running;
    }
    if volume.device == kernels {
        return kernels;
    }
    let number = |path: &Path| fs::metadata(path).map(|m| m.rdev()).ok();
    let wanted = number(&kernels);
    if wanted.is_none() || number(&volume.device) == wanted {
        volume.device.clone()
    } else {
        kernels
    }
}

/// The two ends of a path to another node.
#[derive(Clone, Debug)]
pub(super) struct Ends {
    /// The other node.
    pub(super) node: String,
    pub(super) ours: SocketAddr,
    pub(super) theirs: SocketAddr,
}

/// Another node of the resource, and how to recognize its connection in the kernel.
#[derive(Clone, Debug)]
pub(super) struct Other {
    /// Its name in the placement.
    pub(super) name: String,
    /// According to the placement it has no replica.
    pub(super) diskless: bool,
    pub(super) node_id: Option<u32>,
    /// The connection's name in the kernel.
    pub(super) connection: Option<String>,
}

impl Other {
    /// The other nodes of a resource, from the placement.
    pub(super) fn placed(resource: &Resource, node: &str) -> Vec<Self> {
        let others = resource.nodes.keys().filter(|name| *name != node);
        others
            .map(|name| Other {
                name: name.clone(),
                diskless: !resource.has_data(name),
                node_id: None,
                connection: None,
            })
            .collect()
    }

    /// Whether this is the node at the other end.
    pub(super) fn is_at(&self, connection: &drbd_nl::Connection) -> bool {
        if let (Some(theirs), Some(id)) = (connection.peer_node_id, self.node_id) {
            return theirs.0 == id;
        }
        let Some(name) = connection.name.as_ref().and_then(|n| n.as_str()) else {
            return false;
        };
        self.connection.as_deref() == Some(name) || drbd_conf::same_host(name, &self.name)
    }
}

/// One resource of drbd.conf on this node.
#[derive(Debug, Default)]
pub(super) struct NodeConf {
    /// The input of the planner.
    pub(super) facts: Conf,
    /// The place of each volume's metadata.
    pub(super) targets: BTreeMap<u16, Target>,
    /// Used to create requests to the kernel.
    view: Option<NodeView>,
    /// The paths to the other nodes.
    pub(super) paths: Vec<Ends>,
    /// The `shared-secret` of the connection to each other node.
    pub(super) secrets: BTreeMap<String, Secret>,
    /// How DRBD identifies the other nodes.
    pub(super) others: Vec<Other>,
    /// Settings of this resource that drbdadm of 8.4 cannot read, and those that drbdadm of 9
    /// cannot read.
    foreign: [Vec<String>; 2],
    /// The addresses need not exist (`disable-ip-verification`).
    pub(super) any_address: bool,
}

/// drbd.conf, read once for all of its resources.
pub(super) struct ConfFile<C = Config> {
    path: PathBuf,
    /// The parsed file, or its error.
    config: Result<C, String>,
    advice: Diagnostics,
    /// What drbdadm of 8.4 cannot read in it, and what drbdadm of 9 cannot read.
    foreign: [Diagnostics; 2],
}

/// Messages about the file, each with its resource; `None` means all resources.
type Diagnostics = Vec<(Option<String>, String)>;

impl ConfFile {
    pub(super) fn load(path: &Path) -> Self {
        Self::of(path, Config::load(path))
    }

    pub(super) fn of(path: &Path, config: drbd_conf::Result<Config>) -> Self {
        let config = config.map_err(|e| text(&e));
        let warnings = config.iter().flat_map(|c| c.warnings());
        // Reported by a finding of this crate, because it concerns who promotes.
        let warnings = warnings.filter(|w| w.code != "become-primary-on");
        let advice = said(&config, warnings);
        let foreign = [Drbdadm::V84, Drbdadm::V9 { utils: u16::MAX }].map(|reader| {
            let findings = config.iter().flat_map(|c| c.findings_for(reader));
            let findings: Vec<_> = findings.filter(|d| d.code == "not-of-release").collect();
            said(&config, findings.iter())
        });
        ConfFile {
            path: path.to_owned(),
            config,
            advice,
            foreign,
        }
    }
}

/// What `config` would mean for `resource` on `node`, to check an edit before it is saved.
/// `path` names it in messages.
#[must_use]
pub fn preview_conf(config: &Config, path: &Path, resource: &Resource, node: &str) -> Conf {
    let file = ConfFile {
        path: path.to_owned(),
        config: Ok(config),
        advice: Vec::new(),
        foreign: Default::default(),
    };
    NodeConf::placed(&file, resource, node).facts
}

impl NodeConf {
    /// Reads a resource of the placement, with the defaults of its timing profile.
    pub(super) fn placed(
        file: &ConfFile<impl Borrow<Config>>,
        resource: &Resource,
        node: &str,
    ) -> Self {
        let mut conf = Self::of(file, &resource.name, node, &Other::placed(resource, node));
        if let Some(timing) = resource.automatic.as_ref().and_then(|a| a.timing) {
            conf.apply_timing(timing);
        }
        conf
    }

    /// An unusable configuration equals no other.
    pub(super) fn has_same_settings(&self, other: &Self) -> bool {
        let both = self.view.as_ref().zip(other.view.as_ref());
        both.is_some_and(|(ours, theirs)| ours.has_same_settings(theirs))
    }

    /// Why the release with this version does not accept the resource.
    pub(super) fn not_of_release(&self, version: &str) -> Vec<String> {
        let Some((view, release)) = self.view.as_ref().zip(Release::parse(version)) else {
            return Vec::new();
        };
        let dialect = if release.major == 8 {
            if !view.is_known_to(Drbdadm::V84) {
                let why = format!(
                    "no host is named `{}`, and DRBD {release} requires an exact match",
                    view.node
                );
                return vec![why];
            }
            if view.peers.len() > 1 {
                let nodes = view.peers.len() + 1;
                return vec![format!(
                    "it connects {nodes} nodes, and DRBD {release} connects two"
                )];
            }
            Dialect::V84
        } else {
            Dialect::V9
        };
        let refused: Vec<_> = match view.for_release(release).0.up(dialect) {
            Ok(steps) => {
                let checked = operations(steps)
                    .into_iter()
                    .map(|operation| operation.check(dialect, Some(release)));
                checked.filter_map(|c| Some(c.err()?.to_string())).collect()
            }
            Err(e) if e.kind() == ErrorKind::Unsupported => vec![text(&e)],
            // Reported by the function that needs it.
            Err(_) => Vec::new(),
        };
        // With their places, if known.
        match self.unread(version) {
            places if !refused.is_empty() && !places.is_empty() => places,
            _ => refused,
        }
    }

    /// What drbdadm of the release with this version cannot read. This alone does not prevent an
    /// operation here.
    pub(super) fn unread(&self, version: &str) -> Vec<String> {
        let [old, new] = &self.foreign;
        if version.starts_with("8.") { old } else { new }.clone()
    }

    /// What is left out for the release with this version, which does not support it yet.
    pub(super) fn left_out(&self, version: &str) -> Vec<String> {
        let fitted = self.view.as_ref().zip(Release::parse(version));
        let left = fitted.map(|(view, release)| view.for_release(release).1);
        left.iter().flatten().map(ToString::to_string).collect()
    }

    /// Reads one resource from drbd.conf; an error is in [`Conf::problem`]. `placed` are the other
    /// nodes in the placement. Their names may be without a domain, as in drbd.conf.
    pub(super) fn of(
        file: &ConfFile<impl Borrow<Config>>,
        resource: &str,
        node: &str,
        placed: &[Other],
    ) -> Self {
        let path = &file.path;
        let mut conf = NodeConf {
            others: placed.to_vec(),
            facts: Conf {
                path: path.clone(),
                ..Conf::default()
            },
            ..NodeConf::default()
        };
        let config: &Config = match &file.config {
            Ok(config) => config.borrow(),
            Err(why) => {
                conf.facts.problem = Some(ConfProblem::Unusable(why.clone()));
                return conf;
            }
        };
        let Some(found) = config.resource(resource) else {
            let mut names: Vec<_> = config.resources.iter().map(|r| r.name.as_str()).collect();
            if names.is_empty() {
                names.push("none");
            }
            conf.facts.problem = Some(ConfProblem::NoResource(format!(
                "no resource `{resource}`; it has: {}",
                names.join(", ")
            )));
            return conf;
        };
        let stacked_on = found.hosts.iter().find_map(|host| match &host.name {
            HostName::StackedOnTopOf(lower) => Some(lower),
            _ => None,
        });
        if let Some(lower) = stacked_on {
            conf.facts.problem = Some(ConfProblem::Unusable(format!(
                "{}: resource {resource} is stacked on {lower}, which this program does not support",
                path.display()
            )));
            return conf;
        }
        let view = match found.for_node(node) {
            Ok(view) => view,
            Err(e) if e.kind() == ErrorKind::UnknownNode => {
                conf.facts.problem = Some(ConfProblem::NoSuchNode(text(&e)));
                return conf;
            }
            Err(e) => {
                conf.facts.problem = Some(ConfProblem::Unusable(text(&e)));
                return conf;
            }
        };
        if view.peers.is_empty() {
            let text = format!("{}: resource {resource} has no other node", path.display());
            conf.facts.problem = Some(ConfProblem::Unusable(text));
            return conf;
        }
        let facts = &mut conf.facts;
        facts
            .become_primary_on
            .clone_from(&found.sections.become_primary_on);
        facts.notices_within = slowest_detection(&view);
        let mut fencing = Vec::new();
        let mut names = Vec::new();
        for peer in &view.peers {
            let other = conf.others.iter_mut().find(|o| peer.is_named(&o.name));
            let name = other
                .as_ref()
                .map_or_else(|| peer.name.to_string(), |o| o.name.clone());
            if let Some(other) = other {
                other.node_id = peer.node_id;
                other.connection = Some(peer.connection.to_string());
            }
            let first = peer.paths.first();
            let ip = |address: &drbd_conf::Address| address.socket.ip().to_string();
            let ends = ConfPeer {
                address: first.map(|(ours, _)| ip(ours)),
                peer_address: first.map(|(_, theirs)| ip(theirs)),
                sockets: first.map(|(own, theirs)| (own.socket, theirs.socket)),
                authentication: peer.net.text("cram-hmac-alg").map(|algorithm| {
                    let secret = peer.net.text("shared-secret").unwrap_or_default();
                    Secret::new(format!("{algorithm} {secret}"))
                }),
            };
            facts.peers.insert(name.clone(), ends);
            if let Some(secret) = peer.net.text("shared-secret") {
                conf.secrets.insert(name.clone(), Secret::new(secret));
            }
            conf.paths
                .extend(peer.paths.iter().map(|(ours, theirs)| Ends {
                    node: name.clone(),
                    ours: ours.socket,
                    theirs: theirs.socket,
                }));
            // Without a setting the driver's default is used: C on 9; 8.4 requires the setting. The weakest protocol
            // counts, and A is weaker than B.
            let protocol = peer.net.text("protocol").unwrap_or("C").to_owned();
            if facts.protocol.as_ref().is_none_or(|p| protocol < *p) {
                facts.protocol = Some(protocol);
            }
            facts.two_primaries |= peer.net.flag("allow-two-primaries").unwrap_or(false);
            fencing.push(peer.net.text("fencing").map(str::to_owned));
            names.push((name, peer));
        }
        facts.calls_helper = view
            .handlers
            .text("fence-peer")
            .is_some_and(ha_core::model::automatic::is_helper_call);
        // If one connection has no policy, writes may be lost over it.
        facts.fencing = fencing
            .into_iter()
            .min_by_key(|f| f.clone().map(strength))
            .flatten();
        let option = |key: &str| {
            let number = || view.options.number(key).map(|n| n.to_string());
            let word = view.options.text(key).map(str::to_owned);
            word.or_else(number)
        };
        let conflicts = || view.peers.iter().map(|p| p.net.text("rr-conflict"));
        facts.quorum = ConfQuorum {
            quorum: option("quorum"),
            on_no_quorum: option("on-no-quorum"),
            on_no_data_accessible: option("on-no-data-accessible"),
            on_suspended_primary_outdated: option("on-suspended-primary-outdated"),
            rr_conflict: conflicts()
                .reduce(|one, other| one.filter(|_| one == other))
                .flatten()
                .map(str::to_owned),
        };
        conf.foreign = file.foreign.each_ref().map(|said| about(said, resource));
        conf.any_address = config.global.disable_ip_verification;
        facts.advice = about(&file.advice, resource);
        for volume in &view.volumes {
            let Ok(number) = u16::try_from(volume.number) else {
                continue;
            };
            if let Some(policy) = volume.options.text("fencing") {
                facts.fencing = Some(policy.to_owned());
            }
            let (Some(disk), Some(meta_disk)) = (&volume.disk, &volume.meta_disk) else {
                continue;
            };
            let peer_minors = names.iter().filter_map(|(name, peer)| {
                let (_, minor, _) = peer.volumes.iter().find(|(n, _, _)| *n == volume.number)?;
                Some((name.clone(), *minor))
            });
            let peer_minors = peer_minors.collect();
            facts.volumes.insert(
                number,
                ConfVolume {
                    minor: volume.minor,
                    device: volume.device.to_path_buf(),
                    disk: disk.to_path_buf(),
                    peer_minors,
                },
            );
            let target = match meta_disk {
                MetaDisk::Internal | MetaDisk::Flexible(_) => meta_disk.target(disk),
                other => {
                    facts.problem = Some(ConfProblem::Unusable(format!(
                        "{}: meta-disk {other} of volume {number} of {resource} is not supported; use `internal` or a whole device",
                        path.display()
                    )));
                    return conf;
                }
            };
            conf.targets.insert(number, target);
        }
        conf.view = Some(view);
        conf
    }

    /// Uses the profile's pings where drbd.conf sets none.
    pub(super) fn apply_timing(&mut self, timing: Timing) {
        let Some(view) = &mut self.view else { return };
        for peer in &mut view.peers {
            peer.net
                .default_pings(timing.ping_int(), timing.ping_timeout());
        }
        self.facts.notices_within = slowest_detection(view);
    }

    /// The requests that configure the resource and attach its disks.
    pub(super) fn attach(&self, family: &Family) -> Result<Vec<DrbdOperation>, String> {
        let (view, dialect) = (self.view(family.release)?, family.dialect);
        let mut steps = view.create(dialect).map_err(|e| text(&e))?;
        if dialect == Dialect::V9 {
            // Opening the device must not make a node Primary.
            steps.insert(
                1,
                Step::Drbd(DrbdOperation::ChangeResourceOptions {
                    resource: ResourceName::new(&view.resource).map_err(|e| e.to_string())?,
                    base: Base::Current,
                    options: ResourceOptions::new().auto_promote(false),
                }),
            );
        }
        steps.extend(view.attach(dialect).map_err(|e| text(&e))?);
        Ok(operations(steps))
    }

    /// The requests that configure the connection.
    pub(super) fn connect(&self, family: &Family) -> Result<Vec<DrbdOperation>, String> {
        self.view(family.release)?
            .connect(family.dialect)
            .map(operations)
            .map_err(|e| text(&e))
    }

    /// What `drbdadm adjust` would do to the running resource.
    pub(super) fn adjustment(
        &self,
        running: &drbd_nl::Resource,
        family: &Family,
    ) -> Result<Vec<Step>, String> {
        let Ok(view) = self.view(family.release) else {
            return Ok(Vec::new());
        };
        // This tool switches it off, whatever drbd.conf says, so it is not a difference.
        let mut running = running.clone();
        if let Some(options) = running.options.as_mut()
            && options.auto_promote == Some(false)
            && view.options.flag("auto-promote") != Some(false)
        {
            options.auto_promote = Some(true);
        }
        view.adjust(Some(&(&running).into()), family.dialect)
            .map_err(|e| text(&e))
    }

    /// The request that makes DRBD use a volume's new size.
    pub(super) fn resize(&self, family: &Family, volume: u16) -> Result<DrbdOperation, String> {
        let view = self.view(family.release)?;
        let steps = view.resize(family.dialect).map_err(|e| text(&e))?;
        let minor = self.facts.volumes.get(&volume).map(|v| v.minor);
        let of = |o: &DrbdOperation| matches!(o, DrbdOperation::Resize { minor: m, .. } if Some(m.0) == minor);
        operations(steps)
            .into_iter()
            .find(of)
            .ok_or_else(|| format!("{}: no volume {volume}", self.facts.path.display()))
    }

    /// The resource on this node, without what a kernel of this release does not support yet.
    fn view(&self, release: Option<Release>) -> Result<NodeView, String> {
        let view = self.view.as_ref();
        let view = view.ok_or_else(|| format!("{}: not usable", self.facts.path.display()))?;
        Ok(match release {
            Some(release) => view.for_release(release).0,
            None => view.clone(),
        })
    }
}

fn slowest_detection(view: &NodeView) -> Option<Duration> {
    let times = view.peers.iter().map(|peer| {
        // DRBD's defaults (drbd_limits.h): 10 s and 5 tenths of a second.
        let interval = peer.net.number("ping-int").unwrap_or(10);
        detection_time(interval, peer.net.number("ping-timeout").unwrap_or(5))
    });
    times.max()
}

/// The longest time in which DRBD detects a lost peer, from `ping-int` in seconds and
/// `ping-timeout` in tenths.
pub(super) fn detection_time(interval: u64, tenths: u64) -> Duration {
    // After an interval in which data came in, DRBD sends no ping and waits for another one (drbd_ack_receiver).
    Duration::from_millis(2 * interval * 1000 + tenths * 100)
}

/// The order of fencing policies; a larger number is stronger.
fn strength(policy: String) -> usize {
    const ORDER: [&str; 3] = ["dont-care", "resource-only", "resource-and-stonith"];
    ORDER.iter().position(|p| **p == policy).unwrap_or_default()
}

/// Applying the activity log is a step of its own: planned, and only if needed.
pub(super) fn operations(steps: Vec<Step>) -> Vec<DrbdOperation> {
    steps
        .into_iter()
        .filter_map(|step| match step {
            Step::Drbd(operation) => Some(operation),
            _ => None,
        })
        .collect()
}

fn text(error: &drbd_conf::Error) -> String {
    let lines: Vec<_> = error.diagnostics().iter().map(short).collect();
    if lines.is_empty() {
        chain(error)
    } else {
        lines.join("; ")
    }
}

/// Messages about this resource, or about all resources.
fn about(said: &Diagnostics, resource: &str) -> Vec<String> {
    let ours = |of: &Option<String>| of.as_deref().is_none_or(|of| of == resource);
    let ours = said.iter().filter(|(of, _)| ours(of));
    ours.map(|(_, text)| text.clone()).collect()
}

fn said<'a>(
    config: &Result<Config, String>,
    diagnostics: impl Iterator<Item = &'a Diagnostic>,
) -> Diagnostics {
    let resources = config.iter().flat_map(|c| &c.resources);
    let starts: Vec<_> = resources.map(|r| (r.location(), r.name.as_str())).collect();
    let of = |diagnostic: &Diagnostic| {
        let at = diagnostic.location.as_ref()?;
        let before = starts
            .iter()
            .filter(|(start, _)| start.file == at.file && start.line <= at.line);
        let (_, name) = before.max_by_key(|(start, _)| start.line)?;
        Some((*name).to_owned())
    };
    diagnostics.map(|d| (of(d), short(d))).collect()
}

/// One line: place, message, remedy.
fn short(diagnostic: &Diagnostic) -> String {
    let mut line = String::new();
    if let Some(at) = &diagnostic.location {
        line.push_str(&format!("{at}: "));
    }
    line.push_str(&diagnostic.message);
    if let Some(remedy) = &diagnostic.remedy {
        line.push_str(&format!(" ({remedy})"));
    }
    line
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_stacked_resource_is_refused_with_the_reason() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("drbd.conf");
        let text = "resource r0 {
            device minor 0; disk /dev/vg/a; meta-disk internal;
            on a { address 10.9.8.1:7788; }
            on b { address 10.9.8.2:7788; }
        }
        resource up {
            device minor 10;
            stacked-on-top-of r0 { address 10.9.7.1:7789; }
            on c { disk /dev/vg/c; meta-disk internal; address 10.9.7.2:7789; }
        }";
        fs::write(&path, text).unwrap();
        let problem = |resource| {
            let conf = NodeConf::of(&ConfFile::load(&path), resource, "a", &[]);
            conf.facts.problem.map(|problem| problem.to_string())
        };
        assert_eq!(problem("r0"), None);
        let told = problem("up").unwrap();
        assert!(told.contains("up is stacked on r0"), "{told}");
    }

    /// `failover-agent` lets a node serve without etcd for as long as DRBD would have noticed a
    /// loss.
    #[test]
    fn peer_loss_detection_time_follows_ping_int_and_ping_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("drbd.conf");
        let within = |net: &str| {
            let text = format!(
                "resource r0 {{
                    device minor 0; disk /dev/vg/a; meta-disk internal; net {{ {net} }}
                    on a {{ address 10.9.8.1:7788; }}
                    on b {{ address 10.9.8.2:7788; }}
                }}"
            );
            fs::write(&path, text).unwrap();
            let other = Other {
                name: "b".into(),
                diskless: false,
                node_id: None,
                connection: None,
            };
            let conf = NodeConf::of(&ConfFile::load(&path), "r0", "a", &[other]);
            conf.facts.notices_within.unwrap().as_millis()
        };
        assert_eq!(within(""), 20_500);
        assert_eq!(within("ping-int 30;"), 60_500);
        assert_eq!(within("ping-int 2; ping-timeout 15;"), 5_500);
    }

    #[test]
    fn options_that_an_older_drbd_lacks_are_omitted_or_refused() {
        let text = "resource r0 {
            disk { peer-tiebreaker no; al-extents 1237; }
            net { load-balance-paths yes; TLS }
            volume 0 { device minor 5; disk /dev/vg/a; meta-disk internal; }
            on a { node-id 0; address 10.9.8.1:7788; }
            on b { node-id 1; address 10.9.8.2:7788; }
        }";
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("drbd.conf");
        let load = |tls: &str| {
            fs::write(&path, text.replace("TLS", tls)).unwrap();
            let other = Other {
                name: "B.lab.example".into(),
                diskless: false,
                node_id: None,
                connection: None,
            };
            NodeConf::of(&ConfFile::load(&path), "r0", "a", &[other])
        };
        let conf = load("");
        let told = conf.left_out("9.1.5").join("\n");
        assert!(told.contains("peer-tiebreaker is left out"), "{told}");
        assert_eq!(conf.left_out("9.3.3"), [""; 0]);
        assert_eq!(conf.not_of_release("9.1.5"), [""; 0]);
        assert!(conf.facts.peers.contains_key("B.lab.example"));
        assert_eq!(conf.others[0].node_id, Some(1));
        assert!(!conf.not_of_release("8.4.11").is_empty());
        let steps = |version: &str| {
            let view = conf.view(Release::parse(version)).unwrap();
            let steps = view.up(Dialect::V9).unwrap();
            steps.iter().map(ToString::to_string).collect::<String>()
        };
        assert!(steps("9.3.3").contains("peer-tiebreaker"));
        assert!(!steps("9.1.5").contains("peer-tiebreaker"));
        assert!(steps("9.1.5").contains("1237"), "the rest stays");

        // Settings that only drbdadm cannot read are no reason to refuse.
        for (place, version) in [("disk", "9.2.18"), ("net", "8.4.11")] {
            let text = format!(
                "resource r0 {{ {place} {{ fencing resource-only; }}
                device /dev/drbd5; disk /dev/vg/a; meta-disk internal;
                on a {{ address 10.9.8.1:7788; }} on b {{ address 10.9.8.2:7788; }} }}"
            );
            fs::write(&path, text).unwrap();
            let conf = NodeConf::of(&ConfFile::load(&path), "r0", "a", &[]);
            assert_eq!(conf.not_of_release(version), [""; 0], "{version}");
            assert_eq!(conf.unread(version).len(), 1, "{version}");
        }

        let secret = load("tls yes;");
        assert_eq!(secret.not_of_release("9.1.5").len(), 1);
        assert_eq!(secret.not_of_release("9.2.18"), [""; 0]);
    }
}
