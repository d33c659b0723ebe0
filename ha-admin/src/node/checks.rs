//! Checks a configuration against this node.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;

use drbd_conf::Config;
use ha_failover::facts::Conf;
use ha_failover::{Code, Finding, Resource, Result, Severity, agent};

use super::auxiliary::credentials;
use super::local::Local;
use super::system;
use crate::error::{failed, refusal};
use crate::files::{Files, invalid_drbd_conf};

pub(super) fn new_store(local: &Local, address: SocketAddr, mount: &Path) -> Vec<Finding> {
    let (node, shown) = (&local.name, mount.display());
    let mut findings = Vec::new();
    if let Err(e) = TcpListener::bind(address) {
        let remedy = if e.kind() == ErrorKind::AddrInUse {
            "choose another --port"
        } else {
            "give an address of one of its interfaces"
        };
        findings.push(Finding::error(
            Code::AddressNotHere,
            node,
            format!("it cannot listen on {address}: {e}"),
            remedy,
        ));
    }
    let mounted =
        node_ops::mounts::table().is_ok_and(|table| table.iter().any(|m| m.mount_point == mount));
    if mounted || (mount.exists() && !mount.is_dir()) || !system::entries(mount).is_empty() {
        findings.push(Finding::error(
            Code::MountPointNotEmpty,
            node,
            format!("{shown} is not an empty, unused directory"),
            "choose another --mount",
        ));
    }
    findings
}

/// Why this node could not change from the files `old` to `new`.
pub(super) fn validate(local: &Local, old: &Files, new: &Files) -> Vec<Finding> {
    let node = &local.name;
    let (placement, config) = match (new.placement(), new.drbd_config()) {
        (Ok(placement), Ok(config)) => (placement, config),
        (Err(e), _) => return vec![refusal(Code::PlacementDiffers, node, &e)],
        (_, Err(e)) => return vec![refusal(Code::DrbdConfUnusable, node, &e)],
    };
    let mut findings = Vec::new();
    let (before, old_config) = (old.resources(), old.drbd_config().ok());
    for resource in &placement.resources {
        let mut found = fits(node, resource, &config);
        // A new node gets its credentials later.
        found.retain(|f| f.code != Code::CannotBeRead || !before.is_empty());
        // An existing problem must not block an unrelated change, such as a repair.
        let previous = before
            .iter()
            .find(|r| r.name == resource.name)
            .zip(old_config.as_ref());
        let known = previous
            .map(|(resource, config)| fits(node, resource, config))
            .unwrap_or_default();
        found
            .iter_mut()
            .filter(|f| known.contains(f))
            .for_each(|f| f.severity = Severity::Warning);
        findings.extend(found);
    }
    // A lookup of the netlink family could load the module, with the wrong helper.
    let loaded = node_ops::modules::is_loaded("drbd").unwrap_or(true);
    let kernel = loaded
        .then(|| drbd_nl::Drbd::open()?.snapshot(Duration::from_secs(20)))
        .and_then(Result::ok);
    for running in kernel.iter().flat_map(|state| &state.resources) {
        let name = running.name.to_string();
        let same_store = |was: &Resource| {
            placement.resource(&name).is_ok_and(|now| {
                (&now.mount, &now.lxcpath, now.volume) == (&was.mount, &was.lxcpath, was.volume)
            })
        };
        let dropped = old_config
            .as_ref()
            .is_some_and(|old| old.resource(&name).is_some())
            && config.resource(&name).is_none();
        if dropped
            || before
                .iter()
                .any(|was| was.name == name && !same_store(was))
        {
            findings.push(Finding::error(
                Code::Serving,
                node,
                format!("{name} is up, and the change removes it or alters its `mount`, `lxcpath` or `volume`"),
                format!("run `failover stop {name}` and `failover down {name}` first"),
            ));
        }
    }
    findings
}

fn fits(host: &str, resource: &Resource, config: &Config) -> Vec<Finding> {
    let name = &resource.name;
    let Some((node, placed)) = resource
        .nodes
        .iter()
        .find(|(node, _)| drbd_conf::same_host(node, host))
    else {
        return Vec::new();
    };
    let view = match config.require(name).and_then(|r| r.for_node(node)) {
        Ok(view) => view,
        Err(e) => return vec![refusal(Code::DrbdConfUnusable, node, &invalid_drbd_conf(e))],
    };
    let conf = Conf::preview(config, Path::new("drbd.conf"), resource, node);
    let mut findings = agent::check_settings(&conf, resource, node);
    let mut error = |code, problem: String, remedy: &str| {
        findings.push(Finding::error(code, node, problem, remedy))
    };
    let address = placed.address;
    if !view
        .peers
        .iter()
        .flat_map(|peer| &peer.paths)
        .any(|(own, _)| own.socket.ip() == address)
    {
        error(
            Code::PlacementDisagreesWithDrbdConf,
            format!("drbd.conf does not give it the address {address} for {name}"),
            "use one address in both files",
        );
    } else if !config.global.disable_ip_verification
        && UdpSocket::bind((address, 0)).is_err_and(|e| e.kind() == ErrorKind::AddrNotAvailable)
    {
        error(
            Code::AddressNotHere,
            format!("no interface has the address {address}"),
            "configure it first",
        );
    }
    if view
        .peers
        .iter()
        .any(|peer| peer.net.flag("allow-two-primaries") == Some(true))
    {
        error(
            Code::DrbdConfPromotes,
            format!("{name} allows two Primaries, which would corrupt Btrfs"),
            "remove allow-two-primaries",
        );
    }
    if let Some(heartbeat) = resource.automatic.as_ref().and_then(|a| a.heartbeat)
        && let Some(user) = resource_at(config, node, SocketAddr::new(address, heartbeat.port))
    {
        error(
            Code::AgentSettings,
            format!(
                "{user} needs UDP port {}, the heartbeat port of {name}",
                heartbeat.port
            ),
            "choose a `heartbeat.port` that drbd.conf does not use",
        );
    }
    if !resource.has_data(node) {
        return findings;
    }
    for program in resource
        .fence
        .programs()
        .into_iter()
        .filter(|program| !program.is_file())
    {
        error(
            Code::ProgramMissing,
            format!("it lacks the fence program {}", program.display()),
            "install it first",
        );
    }
    for path in credentials(resource).iter().filter(|path| !path.is_file()) {
        error(
            Code::CannotBeRead,
            format!("it lacks {}", path.display()),
            "copy that file to it first",
        );
    }
    let addresses = || resource.containers.iter().flat_map(|c| &c.addresses);
    for address in addresses() {
        if !Path::new("/sys/class/net").join(&address.bridge).exists() {
            error(
                Code::BridgeMissing,
                format!("it has no bridge {}", address.bridge),
                "create it first",
            );
        }
    }
    for network in resource.client_networks() {
        if addresses().all(|address| address.bridge != network.interface)
            && !Path::new("/sys/class/net")
                .join(&network.interface)
                .exists()
        {
            error(
                Code::ClientNetworkDown,
                format!("it has no interface {}", network.interface),
                "correct `client_network`, or create the interface first",
            );
        }
    }
    findings.extend(resource.check_mount_options());
    findings
}

/// The DRBD resource that has this address on `node`.
fn resource_at<'a>(config: &'a Config, node: &str, address: SocketAddr) -> Option<&'a str> {
    config.resources.iter().find_map(|resource| {
        let view = resource.for_node(node).ok()?;
        let mut paths = view.peers.iter().flat_map(|peer| &peer.paths);
        paths
            .any(|(own, _)| own.socket == address)
            .then_some(resource.name.as_str())
    })
}

/// Returns the warnings.
pub(super) fn preflight(local: &Local) -> Result<Vec<String>> {
    let checked = ha_failover::setup::check(&local.cluster()?, true)?;
    let findings: Vec<_> = checked
        .into_iter()
        .flat_map(|resource| resource.findings)
        .collect();
    let lines: Vec<_> = findings.iter().map(ToString::to_string).collect();
    // The peer keys have just been installed, so a failed login is this operation's failure.
    if findings
        .iter()
        .any(|f| f.severity == Severity::Error || f.code == Code::NodeNotReached)
    {
        return Err(failed(lines.join("\n  ")));
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const DRBD_CONF: &str = "resource r0 { device /dev/drbd0; disk /dev/sdb; meta-disk internal;
        net { protocol C; } disk { fencing resource-and-stonith; }
        on a { address 127.0.0.1:7788; } on b { address 127.0.0.2:7788; } }";
    const PLACEMENT: &str = "version = 2
        [[resource]]
        name = 'r0'
        mount = '/srv/s'
        lxcpath = '/srv/s/c'
        node = [{ name = 'a', address = '127.0.0.1' }, { name = 'b', address = '127.0.0.2' }]
        client_network = [{ interface = 'lo' }]
        [resource.automatic]
        engine = 'etcd'
        endpoints = ['http://127.0.0.1:2379']
        heartbeat = { port = 7700 }
        timing = 'fast'
        lease = '16s'";

    #[test]
    fn settings_that_would_disable_automatic_failover_are_refused() {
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
        ] {
            let config = Config::parse(&DRBD_CONF.replace(from, to), "drbd.conf").unwrap();
            let placement =
                ha_failover::Placement::parse(&PLACEMENT.replace(from, to), "test").unwrap();
            let findings = fits("a", &placement.resources[0], &config);
            let errors = findings.iter().filter(|f| f.severity == Severity::Error);
            assert!(errors.map(|f| f.code).eq(expected), "{to}: {findings:?}");
        }
    }
}
