//! The lines that move the settings of a machine's uplink to a new bridge.
//!
//! A mistake takes the machine off the network. So they are made from the uplink's own configuration, and only if every
//! line of that is understood.

use std::collections::BTreeMap;

use super::facts::MachineFacts;
use super::network::{file, lines as owned};
use crate::base::ssh::quoted;

const FROM_CONSOLE: &str = "# Run this on the console: a mistake ends the ssh session.";

/// The beginnings of ifupdown's options that belong to an address, and of those that belong to the link.
const OF_ADDRESS: &str =
    "accept-ra address autoconf broadcast dns- gateway metric netmask network privext";
const OF_LINK: &str = "bond- hwaddress slaves vlan-raw-device";
/// The keys of networkd's `[Network]` that put the link into or below another device, apart from `VLAN`.
const STACKING: &str =
    "BatmanAdvanced Bond Bridge IPoIB IPVLAN IPVTAP MACsec MACVLAN MACVTAP Tunnel VRF VXLAN Xfrm";

/// Commands, or else a comment that says what is needed.
pub(super) fn lines(facts: &MachineFacts, bridge: &str) -> Vec<String> {
    let Some(port) = facts.uplink.as_deref() else {
        return vec![format!(
            "# Create {bridge}, with the interface of the clients' network as its port."
        )];
    };
    let commands = match facts.uplink_kind.as_deref() {
        Some("bridge") => {
            return vec![format!(
                "# Its bridge is {port}. Give the bridge the same name on all nodes."
            )];
        }
        // ifupdown would fail to create the bridge after the port has lost its addresses.
        _ if !facts.interfaces.is_empty() && !facts.has_bridge_utils => {
            return owned([
                "apt install bridge-utils",
                "# Then run this check again: it prints the lines for the bridge.",
            ]);
        }
        None | Some("bond" | "vlan") if facts.network_file.is_empty() => {
            ifupdown(facts, port, bridge)
        }
        None | Some("bond" | "vlan") => networkd(facts, port, bridge),
        Some(_) => None,
    };
    let is_safe = |all: &Vec<String>| !all.iter().any(|line| line.contains(char::is_control));
    commands.filter(is_safe).unwrap_or_else(|| {
        vec![
            format!("# Create {bridge}, with the interface of the clients' network as its port."),
            format!("# If that is {port}, move its addresses and routes to the bridge, and keep its other settings."),
            format!("# The configuration of {port} is not one that this command can convert."),
        ]
    })
}

/// Takes the addresses from the port, which stays up.
fn flush(port: &str) -> String {
    format!("ip address flush dev {port} scope global; ip -6 route flush default dev {port}")
}

fn ifupdown(facts: &MachineFacts, port: &str, bridge: &str) -> Option<Vec<String>> {
    let is_own = |name: &str| name.split(':').next() == Some(port);
    let starts = |key: &str, known: &str| known.split(' ').any(|it| key.starts_with(it));
    let (mut replaced, mut stanzas) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    let (mut of_port, mut is_in_stanza, mut uses_dhcp) = (Vec::new(), false, false);
    for line in &facts.interfaces {
        let (path, rest) = line.split_once(':')?;
        let (number, text) = rest.split_once(':')?;
        let words = Vec::from_iter(text.split_whitespace());
        let (key, option) = (
            words.first().map(|it| it.replace('_', "-")),
            format!("    {}", words.join(" ")),
        );
        match (key.as_deref().unwrap_or_default(), &words[..]) {
            ("", _) => continue,
            ("iface", &[_, name, family, method]) if is_own(name) => {
                ["static", "dhcp", "auto"].contains(&method).then_some(())?;
                (is_in_stanza, uses_dhcp) = (true, uses_dhcp || method == "dhcp");
                stanzas.push(format!("iface {bridge} {family} {method}"));
            }
            ("iface" | "mapping", [_, name, ..]) if is_own(name) => return None,
            // An alias becomes a further address of the bridge.
            ("auto" | "allow-hotplug", [_, name]) if is_own(name) && *name != port => {
                is_in_stanza = false
            }
            (key, _)
                if starts(key, "allow- auto iface mapping no- rename source")
                    && key != "autoconf" =>
            {
                is_in_stanza = false;
                continue;
            }
            _ if !is_in_stanza => continue,
            ("mtu", _) => {
                of_port.push(option.clone());
                stanzas.push(option);
            }
            (key, _) if starts(key, OF_ADDRESS) => stanzas.push(option),
            (key, _) if starts(key, OF_LINK) => of_port.push(option),
            _ => return None,
        }
        replaced
            .entry(path)
            .or_default()
            .push(format!("{number}s/^/#/"));
    }
    // Stopping the DHCP client takes the link down, after which a bond may not get its members back.
    let is_bond = facts.uplink_kind.as_deref() == Some("bond");
    let [(path, edits)] = &Vec::from_iter(replaced)[..] else {
        return None;
    };
    let first = stanzas.first().filter(|_| !(uses_dhcp && is_bond))?.clone();
    let bridging = [
        format!("auto {bridge}"),
        first,
        format!("    bridge_ports {port}"),
        format!("    bridge_hw {port}"),
        "    bridge_fd 0".to_owned(),
    ];
    let (path, manual) = (quoted(path), format!("iface {port} inet manual"));
    let (release, raise) = match uses_dhcp {
        true => (format!("ifdown {port}"), format!("ifup {port} {bridge}")),
        false => (flush(port), format!("ifup {bridge}")),
    };
    let edit = format!("sed -i {} {path}", quoted(&edits.join(";")));
    let commands = [
        &owned([
            FROM_CONSOLE,
            &release,
            &edit,
            &format!("cat >>{path} <<'END'"),
            "",
            &manual,
        ]),
        &of_port,
        &bridging[..],
        &stanzas[1..],
        &owned(["END", &raise]),
    ];
    Some(commands.concat())
}

fn networkd(facts: &MachineFacts, port: &str, bridge: &str) -> Option<Vec<String>> {
    (!facts.network_has_drop_ins).then_some(())?;
    let (name, mut section) = (format!("Name={bridge}"), "");
    let mut of_bridge = owned(["[Match]", &name]);
    let mut of_port = owned([
        "[Match]",
        &format!("Name={port}"),
        "[Network]",
        &format!("Bridge={bridge}"),
    ]);
    let mut of_link = Vec::new();
    for line in facts.network_file.iter().map(|line| line.trim()) {
        if line.starts_with('[') {
            section = line;
        }
        let key = line.split_once('=').map_or(line, |(key, _)| key.trim());
        match (section, key) {
            _ if line.is_empty() || line.starts_with(['#', ';']) => {}
            ("[Match]", _) => {}
            (_, "END" | "MACAddress") => return None,
            ("[Network]", "VLAN") => of_port.push(line.to_owned()),
            ("[Network]", _) if STACKING.split(' ').any(|it| it == key) => return None,
            ("[Link]", "[Link]" | "MTUBytes") => {
                of_link.push(line.to_owned());
                of_bridge.push(line.to_owned());
            }
            _ => of_bridge.push(line.to_owned()),
        }
    }
    let prefix = format!("/etc/systemd/network/05-{bridge}");
    let original_name = format!("OriginalName={bridge}");
    let commands = [
        // The bridge then has the MAC address of its port.
        file(
            &format!("{prefix}.netdev"),
            &owned(["[NetDev]", &name, "Kind=bridge", "MACAddress=none"]),
        ),
        file(
            &format!("{prefix}.link"),
            &owned(["[Match]", &original_name, "[Link]", "MACAddressPolicy=none"]),
        ),
        file(
            &format!("/etc/systemd/network/00-{bridge}-port.network"),
            &[of_port, of_link].concat(),
        ),
        file(&format!("{prefix}.network"), &of_bridge),
        owned([
            FROM_CONSOLE,
            &flush(port),
            "systemctl restart systemd-networkd",
        ]),
    ];
    Some(commands.concat())
}
