//! The real tests with which an `enable` ends.

use std::net::{IpAddr, ToSocketAddrs};
use std::process::Command;
use std::time::Duration;

use ha_failover::Result;
use ha_failover::placement::Fence;
use ha_node::fence;

use super::local::Local;
use super::named;
use crate::base::error::failed;
use crate::base::system;
use crate::model::units::STATUSD;

/// Logs in to the device of each peer, and reads its power state.
pub(super) fn fence_devices(local: &Local) -> Result<Vec<String>> {
    let cluster = local.cluster()?;
    let (mut tested, own) = (Vec::new(), own_bmc_addresses());
    for resource in cluster
        .placement()
        .resources
        .iter()
        .filter(|r| r.has_data(cluster.name()))
    {
        for peer in resource
            .others(cluster.name())
            .into_iter()
            .filter(|peer| resource.has_data(peer))
        {
            if !tested.contains(&(peer, &resource.fence)) {
                if let Some(own) = own
                    .iter()
                    .find(|own| has_address(&resource.fence, peer, **own))
                {
                    let why = format!("{own} is the BMC of {}, not of {peer}", cluster.name());
                    return Err(failed(why).remedy("give each node the address of its own BMC"));
                }
                fence::check_device(resource, peer).map_err(|finding| {
                    failed(finding.evidence.clone()).remedy(finding.remedy.clone())
                })?;
                tested.push((peer, &resource.fence));
            }
        }
    }
    let describe = |(peer, fence): &(&str, &Fence)| match fence {
        Fence::Agent { .. } if own.is_empty() => format!(
            "the device reports {peer} as on; whether it is this node's own BMC is unknown, because `ipmitool lan print` shows none"
        ),
        _ => format!("the device reports {peer} as on"),
    };
    Ok(tested.iter().map(describe).collect())
}

/// Asks this machine's BMC through the kernel, which needs no login. There are none without a BMC or without `ipmitool`.
fn own_bmc_addresses() -> Vec<IpAddr> {
    let Some(first) = address_of_channel(None) else {
        return Vec::new();
    };
    // A dedicated port and a shared one are different channels.
    let others = (1..=11).filter_map(|channel| address_of_channel(Some(channel)));
    others.chain([first]).collect()
}

fn address_of_channel(channel: Option<u8>) -> Option<IpAddr> {
    let mut command = Command::new("ipmitool");
    let command = command.args(["-I", "open", "lan", "print"]);
    command.args(channel.map(|number| number.to_string()));
    let (_, output) = node_ops::program::run_for_output(command, Duration::from_secs(20)).ok()?;
    let output = String::from_utf8_lossy(&output);
    let mut fields = output.lines().filter_map(|line| line.split_once(':'));
    let (_, address) = fields.find(|(name, _)| name.trim() == "IP Address")?;
    address.trim().parse().ok()
}

fn has_address(fence: &Fence, node: &str, address: IpAddr) -> bool {
    let Fence::Agent { nodes, .. } = fence else {
        return false;
    };
    let Some(parameters) = nodes.get(node).map(|device| &device.parameters) else {
        return false;
    };
    // One controller can serve several machines, which these parameters select.
    let is_shared = ["plug", "port", "target", "ipport"]
        .iter()
        .any(|key| parameters.contains_key(*key));
    let hosts = ["ip", "ipaddr"]
        .iter()
        .filter_map(|key| parameters.get(*key));
    let mut addresses = hosts
        .flat_map(|host| (host.expose(), 0).to_socket_addrs())
        .flatten();
    !is_shared && addresses.any(|it| it.ip() == address)
}

pub(super) fn notification(local: &Local) -> Result<Vec<String>> {
    if named::receivers().is_empty() {
        return Ok(vec![
            "there is no receiver, so notifications are only logged; add one with --notify".into(),
        ]);
    }
    let unit = system::run(Command::new("systemctl").args(["cat", "--", STATUSD]))?;
    system::run(
        Command::new("systemd-run")
            .args(["--quiet", "--wait", "--pipe", "--collect"])
            // The running service keeps its user and its directories.
            .args(["--property=User=ha-failover-statusd", "--property=RuntimeDirectoryPreserve=yes"])
            .args(restrictions(&unit).iter().map(|setting| format!("--property={setting}")))
            .arg("--")
            .arg(local.program.with_file_name("failover-statusd"))
            .arg("--test-notification"),
    )
    .map_err(|e| {
        e.remedy(format!(
            "correct the receiver; a program runs as the unprivileged user of {STATUSD}, without /home and /root, and cannot write files"
        ))
    })?;
    Ok(vec!["each receiver has accepted it".into()])
}

/// The settings of a service and its drop-ins, except for what it runs and when.
fn restrictions(unit: &str) -> Vec<String> {
    let (mut section, mut settings) = ("", Vec::new());
    let unit = unit.replace("\\\n", " ");
    for line in unit.lines().map(str::trim) {
        if line.starts_with('[') {
            section = line;
        }
        let is_skipped = ["#", ";", "Exec", "Restart", "Standard", "Type"]
            .iter()
            .any(|it| line.starts_with(it));
        let setting = line
            .split_once('=')
            .filter(|_| section == "[Service]" && !is_skipped);
        settings.extend(setting.map(|(key, value)| format!("{}={}", key.trim(), value.trim())));
    }
    settings
}
