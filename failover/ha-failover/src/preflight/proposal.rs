//! Checks a configuration against this node before it is installed, and the transition to it.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use drbd_conf::{Config, NodeView};
use node_ops::links::Link;

use super::{installed, outside_store};
use crate::control::agent;
use crate::control::cluster::Cluster;
use crate::control::peer::session::Session;
use crate::control::peer::ssh::Ssh;
use ha_core::finding::{Code, Finding, Severity};
use ha_core::model::automatic::check_settings;
use ha_core::model::readiness;
use ha_core::placement::{Placement, Resource};
use ha_node::node::mount_checks;

/// The longest time for which a changed health check is tried.
const TRIAL: Duration = Duration::from_secs(10);

/// A placement and a drbd.conf that need not be installed.
#[derive(Clone, Copy, Debug)]
pub struct Proposal<'a> {
    placement: &'a Placement,
    config: &'a Config,
    disks: bool,
}

/// What all checks of one transition read.
struct Host<'a> {
    name: &'a str,
    links: Vec<Link>,
    kernel: Option<drbd_nl::State>,
    drbd9: bool,
}

impl<'a> Proposal<'a> {
    /// Combines the two.
    #[must_use]
    pub fn new(placement: &'a Placement, config: &'a Config) -> Self {
        Proposal {
            placement,
            config,
            disks: true,
        }
    }

    /// Leaves the backing devices and new containers out, for an operation that is about to create or replace them.
    #[must_use]
    pub fn without_disks(self) -> Self {
        Proposal {
            disks: false,
            ..self
        }
    }

    /// Lists why this host, called `node`, could not change to it from `present`. Changes nothing, but runs each
    /// changed health check and tries each changed `ssh` entry.
    ///
    /// A fault that `present` has too is only a warning, so that it blocks no unrelated repair.
    #[must_use]
    pub fn check(&self, present: Option<Proposal<'_>>, node: &str) -> Vec<Finding> {
        // A lookup of the netlink family could load the module, with the wrong helper.
        let loaded = node_ops::modules::is_loaded("drbd").unwrap_or(true);
        let kernel = loaded.then(|| drbd_nl::Drbd::open()?.snapshot(Duration::from_secs(20)));
        let version = node_ops::modules::version("drbd").ok().flatten();
        let host = Host {
            name: node,
            links: node_ops::links::list().unwrap_or_default(),
            kernel: kernel.and_then(Result::ok),
            drbd9: version.is_some_and(|version| !version.starts_with("8.")),
        };
        let present = present.map(|present| Proposal {
            disks: self.disks,
            ..present
        });
        let known = present.map(|present| present.on(&host)).unwrap_or_default();
        let mut findings = self.on(&host);
        for finding in findings.iter_mut().filter(|f| known.contains(f)) {
            finding.severity = Severity::Warning;
        }
        // The kernel holds what is in effect, whatever `present` says.
        for resource in &self.placement.resources {
            for finding in self.against_kernel(resource, &host) {
                findings.retain(|f| (f.code, &f.subject) != (finding.code, &finding.subject));
                findings.push(finding);
            }
        }
        if let Some(present) = present {
            for was in &present.placement.resources {
                findings.extend(self.transition(&present, was, &host));
            }
        }
        findings
    }

    fn view(&self, resource: &str, node: &str) -> Option<NodeView> {
        self.config.resource(resource)?.for_node(node).ok()
    }

    fn on(&self, host: &Host<'_>) -> Vec<Finding> {
        let mut all = Vec::new();
        for resource in &self.placement.resources {
            all.extend(readiness::nested_stores(self.placement, resource));
            let Some(node) = resource.spelled(host.name) else {
                continue;
            };
            let conf =
                ha_node::node::preview_conf(self.config, Path::new("drbd.conf"), resource, node);
            all.extend(readiness::drbd_conf(&conf, resource, node));
            all.extend(readiness::addresses(&conf, resource, node));
            all.extend(check_settings(&conf, resource, node));
            all.extend(self.network(resource, node));
            if !resource.has_data(node) {
                continue;
            }
            let exists = |name: &str| host.links.iter().any(|link| link.name == name);
            all.extend(readiness::bridges(
                readiness::placed_bridges(resource),
                exists,
            ));
            let is_bridge =
                |name: &str| readiness::placed_bridges(resource).any(|(_, b)| b == name);
            let networks = resource.client_networks().into_iter().map(|n| n.interface);
            all.extend(
                networks
                    .filter(|name| !exists(name) && !is_bridge(name))
                    .map(|name| {
                        let remedy = "correct `client_network`, or create the interface first";
                        Finding::error(
                            Code::ClientNetworkDown,
                            name,
                            "there is no such interface",
                            remedy,
                        )
                    }),
            );
            all.extend(installed::hooks(resource));
            all.extend(installed::fence_programs(resource));
            all.extend(resource.fence.not_by_power());
            all.extend(installed::credentials(resource));
            all.extend(mount_checks::check_mount_options(resource));
            if self.disks {
                all.extend(installed::disks(&conf, resource));
            }
        }
        all
    }

    fn network(&self, resource: &Resource, node: &str) -> Vec<Finding> {
        let mut all = Vec::new();
        let Some(address) = resource.nodes.get(node).map(|placed| placed.address) else {
            return all;
        };
        if !self.config.global.disable_ip_verification
            && UdpSocket::bind((address, 0)).is_err_and(|e| e.kind() == ErrorKind::AddrNotAvailable)
        {
            let (evidence, remedy) = ("no interface has this address", "configure it first");
            all.push(Finding::error(
                Code::AddressNotHere,
                address.to_string(),
                evidence,
                remedy,
            ));
        }
        if let Some(heartbeat) = resource.automatic.as_ref().and_then(|a| a.heartbeat) {
            let socket = SocketAddr::new(address, heartbeat.port);
            let mut views = self
                .config
                .resources
                .iter()
                .filter_map(|r| r.for_node(node).ok());
            all.extend(
                views
                    .find(|view| listens(view).contains(&socket))
                    .map(|user| {
                        Finding::error(
                            Code::AgentSettings,
                            &resource.name,
                            format!(
                                "{} needs UDP port {}, its heartbeat port",
                                user.resource, heartbeat.port
                            ),
                            "choose a `heartbeat.port` that drbd.conf does not use",
                        )
                    }),
            );
        }
        all
    }

    /// What the running resource cannot follow.
    fn against_kernel(&self, resource: &Resource, host: &Host<'_>) -> Vec<Finding> {
        let name = &resource.name;
        let running = host.kernel.as_ref().and_then(|state| state.resource(name));
        let Some((running, node)) = running.zip(resource.spelled(host.name)) else {
            return Vec::new();
        };
        let conf = ha_node::node::preview_conf(self.config, Path::new("drbd.conf"), resource, node);
        let missing = installed::disks(&conf, resource);
        let id = running.node_id;
        let mut all = Vec::from_iter(self.node_id(name, id.map(|id| id.0), host));
        for volume in conf.volumes.values().filter(|_| self.disks) {
            let below = Path::new("/sys/block").join(format!("drbd{}/slaves", volume.minor));
            let attached = std::fs::read_dir(&below).is_ok_and(|mut all| all.next().is_some());
            let device = node_ops::partitions::sysfs(&volume.disk);
            let device = device.as_deref().and_then(Path::file_name);
            let path = volume.disk.display().to_string();
            if attached && device.is_none() {
                all.extend(missing.iter().filter(|f| f.subject == path).cloned());
            } else if attached && device.is_some_and(|device| !below.join(device).exists()) {
                all.push(Finding::error(
                    Code::DiskUnusable,
                    path,
                    format!("{name} is attached to another device, and this one has no replica"),
                    format!("revert the edit; `failover replace-disk {name} {} --disk DEVICE` moves the replica", host.name),
                ));
            }
        }
        let view = self.view(name, node).filter(|_| self.disks);
        for (device, volume) in running.devices.iter().filter_map(|device| {
            let mut volumes = view.iter().flat_map(|view| &view.volumes);
            Some((
                device,
                volumes.find(|volume| volume.number == device.volume.0)?,
            ))
        }) {
            if volume.minor != device.minor.0 {
                all.push(Finding::error(
                    Code::Serving,
                    name,
                    format!("it is up as /dev/drbd{}, and the change alters its `device`", device.minor.0),
                    format!("run `failover stop {name}`, and `failover down {name}` on every node, first"),
                ));
            }
            if let Some((in_use, new)) = device.meta_disk.as_ref().zip(volume.meta_disk.as_ref())
                && !same_place(in_use, new)
            {
                all.push(Finding::error(
                    Code::MetadataMissing,
                    format!("meta-disk {new}"),
                    format!("the metadata of {name} is in another place, so its disk could not be attached again"),
                    "revert the edit",
                ));
            }
        }
        all
    }

    /// DRBD 9 stores the id in the metadata, and attaches with no other.
    fn node_id(&self, resource: &str, in_use: Option<u32>, host: &Host<'_>) -> Option<Finding> {
        let in_use = in_use.filter(|_| host.drbd9)?;
        let id = self
            .view(resource, host.name)?
            .node_id
            .filter(|id| *id != in_use)?;
        Some(Finding::error(
            Code::ResourceDiffers,
            resource,
            format!(
                "its node id would change from {in_use} to {id}, and its disk could not be attached again"
            ),
            format!(
                "write `node-id {in_use};` into the section `on {}`",
                host.name
            ),
        ))
    }

    fn transition(&self, present: &Proposal<'_>, was: &Resource, host: &Host<'_>) -> Vec<Finding> {
        let name = &was.name;
        let now = self.placement.resource(name).ok();
        let running = host.kernel.as_ref().and_then(|state| state.resource(name));
        let mut all = Vec::new();
        let mut error = |code, evidence: &str, remedy: String| {
            all.push(Finding::error(code, name, evidence, remedy));
        };
        let same_store = now.is_some_and(|now| {
            (&now.mount, &now.lxcpath, now.volume) == (&was.mount, &was.lxcpath, was.volume)
        });
        if running.is_some() && (!same_store || self.config.resource(name).is_none()) {
            error(
                Code::Serving,
                "it is up, and the change removes it or alters its `mount`, `lxcpath` or `volume`",
                format!("run `failover stop {name}` and `failover down {name}` first"),
            );
        }
        if was.engine().is_some()
            && now.and_then(Resource::engine) != was.engine()
            && agent::status(name).is_some()
        {
            error(
                Code::AgentDecides,
                "failover-agent runs with its present engine, and would stop the service",
                "with the present placement, run `failover disarm ignore --reason TEXT`, and stop failover-agent on every node".into(),
            );
        }
        let views = present
            .view(name, host.name)
            .zip(self.view(name, host.name));
        let active = running.is_some_and(|running| running.role == drbd_nl::Role::Primary);
        let quorum = now.is_some_and(Resource::by_quorum);
        if active
            && quorum
            && views
                .as_ref()
                .is_some_and(|(old, new)| moves_a_peer(old, new))
        {
            error(
                Code::NoQuorum,
                "its connections would be made anew, and this node would lose quorum meanwhile",
                format!(
                    "run `failover disarm ignore --reason TEXT` and `failover stop {name}` first"
                ),
            );
        }
        if let Some((old, new)) = &views {
            if running.is_none() {
                all.extend(self.node_id(name, old.node_id, host));
            }
            let in_use = |socket: &SocketAddr| {
                !listens(old).contains(socket)
                    && std::net::TcpListener::bind(socket)
                        .is_err_and(|e| e.kind() == ErrorKind::AddrInUse)
            };
            // The kernel may have that address already, after an interrupted change.
            let ours = running
                .iter()
                .flat_map(|r| &r.connections)
                .flat_map(|c| &c.paths);
            let ours: Vec<_> = ours
                .filter_map(|path| path.addresses.local.socket_addr())
                .collect();
            let sockets = listens(new)
                .into_iter()
                .filter(|socket| !ours.contains(socket));
            all.extend(sockets.filter(in_use).map(|socket| {
                Finding::error(
                    Code::AddressNotHere,
                    socket.to_string(),
                    "another program listens there",
                    "choose another port",
                )
            }));
        }
        if let Some(now) = now {
            all.extend(logins(was, now, host.name));
            if active && same_store {
                all.extend(self.health_checks(present, was, now, host.name));
                if self.disks {
                    all.extend(missing_containers(was, now));
                    all.extend(new_mounts_outside_store(was, now));
                }
            }
        }
        all
    }

    /// A wrong health check would have a working container restarted, and its store moved.
    fn health_checks(
        &self,
        present: &Proposal<'_>,
        was: &Resource,
        now: &Resource,
        node: &str,
    ) -> Vec<Finding> {
        let trouble = |proposal: &Proposal<'_>, container: &str| {
            let cluster = Cluster::new(proposal.placement.clone(), node);
            cluster
                .node(&now.name)
                .ok()?
                .trouble(container, TRIAL)
                .ok()?
        };
        let before = |name: &str| was.containers.iter().find(|c| c.name == name);
        let changed = now.containers.iter();
        let changed = changed.filter(|c| {
            c.ready.is_some() && before(&c.name).is_some_and(|old| old.ready != c.ready)
        });
        let finding = |name: &String| {
            let why = trouble(self, name)?;
            let mut finding = Finding::error(
                Code::ContainerState,
                format!("container {name}"),
                format!("it fails the changed health check: {why}"),
                "correct `ready`, or make the container pass it first",
            );
            if trouble(present, name).is_some() {
                finding.severity = Severity::Warning;
            }
            Some(finding)
        };
        changed
            .filter_map(|container| finding(&container.name))
            .collect()
    }
}

fn same_place(in_use: &drbd_nl::MetaDisk, new: &drbd_conf::MetaDisk) -> bool {
    use drbd_conf::MetaDisk as New;
    use drbd_nl::MetaDisk as InUse;
    // A link by which the kernel knows the device may be gone.
    let same = |in_use: &Path, new: &Path| {
        in_use
            .canonicalize()
            .map_or(true, |a| new.canonicalize().is_ok_and(|b| a == b))
    };
    match (in_use, new) {
        (InUse::Internal, New::Internal) | (InUse::Other(..), _) => true,
        (InUse::Flexible(a), New::Flexible(b)) => same(a, b),
        (InUse::Indexed(a, i), New::Indexed(b, j)) => i == j && same(a, b),
        _ => false,
    }
}

fn listens(view: &NodeView) -> Vec<SocketAddr> {
    let paths = view.peers.iter().flat_map(|peer| &peer.paths);
    paths.map(|(own, _)| own.socket).collect()
}

fn moves_a_peer(old: &NodeView, new: &NodeView) -> bool {
    let ends = |peer: &drbd_conf::PeerView| {
        Vec::from_iter(peer.paths.iter().map(|(a, b)| (a.socket, b.socket)))
    };
    let moved = |was: &drbd_conf::PeerView| {
        new.peers
            .iter()
            .any(|now| now.name == was.name && ends(now) != ends(was))
    };
    old.peers.iter().any(moved)
}

/// The added containers that the mounted store lacks.
fn missing_containers<'r>(
    was: &'r Resource,
    now: &'r Resource,
) -> impl Iterator<Item = Finding> + 'r {
    let is_new = |name: &str| was.containers.iter().all(|old| old.name != name);
    let added = now
        .containers
        .iter()
        .filter(move |c| !c.guest && is_new(&c.name));
    added
        .filter(|c| now.lxcpath.is_dir() && !now.lxcpath.join(&c.name).join("config").exists())
        .map(|c| readiness::missing_container(now, &c.name))
}

/// The mounts from outside the store of containers that the change adds, and those that it no longer declares.
fn new_mounts_outside_store(was: &Resource, now: &Resource) -> Vec<Finding> {
    let mut findings = outside_store::of_placed_containers(now);
    if !findings.is_empty() {
        let known = outside_store::of_placed_containers(was);
        findings.retain(|finding| !known.contains(finding));
    }
    findings
}

/// Tries the changed `ssh` entries of the peers.
fn logins(was: &Resource, now: &Resource, here: &str) -> Vec<Finding> {
    let here = now.spelled(here);
    let finding = |(node, entry): (&String, &ha_core::placement::Node)| {
        let (old, new) = (was.nodes.get(node)?.ssh.as_ref()?, entry.ssh.as_ref()?);
        if old == new || here.is_none_or(|here| here == node) {
            return None;
        }
        let error = Session::open(&Ssh::to(now, node)).err()?;
        let mut finding = Finding::error(
            Code::NodeNotReached,
            format!("ssh = \"{new}\""),
            error.chain(),
            format!("correct the `ssh` entry of {node}"),
        );
        if Session::open(&Ssh::to(was, node)).is_err() {
            finding.severity = Severity::Warning;
        }
        Some(finding)
    };
    now.nodes.iter().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const DRBD_CONF: &str = "resource r0 { device /dev/drbd0; disk /dev/null; meta-disk internal;
        net { protocol C; } disk { fencing resource-and-stonith; }
        on a { address 127.0.0.1:7788; } on b { address 127.0.0.2:7788; } }";
    const PLACEMENT: &str = "version = 2
        [[resource]]
        name = 'r0'
        mount = '/srv/s'
        lxcpath = '/srv/s/c'
        node = [{ name = 'a', address = '127.0.0.1' }, { name = 'b', address = '127.0.0.2' }]
        client_network = [{ interface = 'lo' }]
        hooks.activate = ['/bin/true']
        fence = { method = 'command', status = ['/bin/false', '{node}'], off = ['/bin/false', '{node}'] }
        [resource.automatic]
        engine = 'etcd'
        endpoints = ['http://127.0.0.1:2379']
        heartbeat = { port = 7700 }
        timing = 'fast'
        lease = '16s'";

    #[test]
    fn fault_is_an_error_only_if_the_proposed_edit_introduces_it() {
        let parse = |from: &str, to: &str| {
            let config = Config::parse(&DRBD_CONF.replace(from, to), "drbd.conf").unwrap();
            (
                Placement::parse(&PLACEMENT.replace(from, to), "test").unwrap(),
                config,
            )
        };
        let good = parse("", "");
        for (from, to, expected) in [
            ("", "", None),
            ("16s", "10s", Some(Code::AgentSettings)),
            ("fast", "relaxed", Some(Code::AgentSettings)),
            ("protocol C", "ping-int 10", Some(Code::AgentSettings)),
            ("protocol C", "protocol A", Some(Code::AgentSettings)),
            (
                "resource-and-stonith",
                "dont-care",
                Some(Code::AgentSettings),
            ),
            ("7700", "7788", Some(Code::AgentSettings)),
            ("'lo'", "'no-such-br'", Some(Code::ClientNetworkDown)),
            ("/dev/null", "/dev/no-such-disk", Some(Code::DiskUnusable)),
            (
                "/bin/true",
                "/bin/no-such-hook",
                Some(Code::RequirementMissing),
            ),
            (
                "/bin/false",
                "/bin/no-such-agent",
                Some(Code::ProgramMissing),
            ),
            (
                "127.0.0.2:",
                "127.0.0.3:",
                Some(Code::PlacementDisagreesWithDrbdConf),
            ),
            (
                "protocol C;",
                "allow-two-primaries yes;",
                Some(Code::DrbdConfPromotes),
            ),
        ] {
            let edited = parse(from, to);
            let errors = |(placement, config): &(Placement, Config)| {
                let findings = Proposal::new(&edited.0, &edited.1)
                    .check(Some(Proposal::new(placement, config)), "a");
                Vec::from_iter(
                    findings
                        .iter()
                        .filter(|f| f.severity == Severity::Error)
                        .map(|f| f.code),
                )
            };
            assert_eq!(errors(&good), Vec::from_iter(expected), "{to}");
            assert_eq!(errors(&edited), [], "{to}");
        }
    }
}
