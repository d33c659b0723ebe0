//! The lines that give a machine its bridge and its replication address, for ifupdown or systemd-networkd.

use std::net::IpAddr;

use super::facts::MachineFacts;

const FROM_CONSOLE: &str = "# Run this on the console: a mistake ends the ssh session.";

fn file(path: &str, lines: &[String]) -> Vec<String> {
    [
        &[format!("cat >{path} <<'END'")],
        lines,
        &["END".to_owned()],
    ]
    .concat()
}

fn lines<const N: usize>(lines: [&str; N]) -> Vec<String> {
    lines.map(str::to_owned).into()
}

/// The bridge takes over the addresses of the interface that has the default route.
pub(super) fn bridge(facts: &MachineFacts, bridge: &str) -> Vec<String> {
    let port = facts.uplink.as_deref().unwrap_or("INTERFACE");
    let addresses = Vec::from_iter(facts.addresses_on(port));
    let uses_dhcp = addresses.is_empty() || facts.dynamic.iter().any(|it| it == port);
    let statics = |address: &str, gateway: &str| {
        let gateway = facts.gateway.iter().map(|it| format!("{gateway}{it}"));
        let all = addresses
            .iter()
            .map(|it| format!("{address}{it}"))
            .chain(gateway);
        Vec::from_iter(all.filter(|_| !uses_dhcp))
    };
    if facts.has_networkd {
        let (prefix, name) = (
            format!("/etc/systemd/network/05-{bridge}"),
            format!("Name={bridge}"),
        );
        let dhcp = Vec::from_iter(uses_dhcp.then(|| "DHCP=yes".to_owned()));
        return [
            // The bridge then has the MAC address of its port, and with that the same DHCP lease.
            file(
                &format!("{prefix}.netdev"),
                &lines(["[NetDev]", &name, "Kind=bridge", "MACAddress=none"]),
            ),
            file(
                &format!("{prefix}.link"),
                &lines([
                    "[Match]",
                    &format!("OriginalName={bridge}"),
                    "[Link]",
                    "MACAddressPolicy=none",
                ]),
            ),
            file(
                &format!("{prefix}-port.network"),
                &lines([
                    "[Match]",
                    &format!("Name={port}"),
                    "[Network]",
                    &format!("Bridge={bridge}"),
                ]),
            ),
            file(
                &format!("{prefix}.network"),
                &[
                    lines(["[Match]", &name, "[Network]"]),
                    dhcp,
                    statics("Address=", "Gateway="),
                ]
                .concat(),
            ),
            lines([
                &format!("# Copy any DNS= and IPv6 settings of {port} there."),
                FROM_CONSOLE,
                "systemctl restart systemd-networkd",
            ]),
        ]
        .concat();
    }
    let stanza = [
        lines([
            &format!("auto {bridge}"),
            &format!(
                "iface {bridge} inet {}",
                if uses_dhcp { "dhcp" } else { "static" }
            ),
        ]),
        statics("    address ", "    gateway "),
        lines([
            &format!("    bridge_ports {port}"),
            &format!("    bridge_hw {port}"),
            "    bridge_fd 0",
        ]),
    ];
    [
        file(
            &format!("/etc/network/interfaces.d/{bridge}"),
            &stanza.concat(),
        ),
        lines([
            FROM_CONSOLE,
            &format!("ifdown {port}"),
            &format!("# Now delete the stanzas of {port} from /etc/network/interfaces."),
            &format!("ifup {bridge}"),
        ]),
    ]
    .concat()
}

/// On the first network card that has no address yet.
pub(super) fn replication_address(facts: &MachineFacts, address: IpAddr) -> Vec<String> {
    let mut spare = facts
        .cards
        .iter()
        .filter(|card| facts.addresses_on(card).next().is_none());
    let card = spare.next().map_or("INTERFACE", String::as_str);
    let (family, cidr) = match address {
        IpAddr::V4(_) => ("inet", format!("{address}/24")),
        IpAddr::V6(_) => ("inet6", format!("{address}/64")),
    };
    let (path, content, activate) = match facts.has_networkd {
        true => (
            "/etc/systemd/network/05-replication.network",
            lines([
                "[Match]",
                &format!("Name={card}"),
                "[Network]",
                &format!("Address={cidr}"),
            ]),
            "networkctl reload".to_owned(),
        ),
        false => (
            "/etc/network/interfaces.d/replication",
            lines([
                &format!("auto {card}"),
                &format!("iface {card} {family} static"),
                &format!("    address {cidr}"),
            ]),
            format!("ifup {card}"),
        ),
    };
    [
        vec![format!("# If the replication link is on {card}:")],
        file(path, &content),
        vec![activate],
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATIC: &str = "uplink=eno1\ngateway=10.0.0.254\naddress=eno1 10.0.0.1/24\naddress=eno1 fe80::1/64\ncard=eno1\ncard=eno2\n";

    #[test]
    fn the_bridge_takes_over_the_settings_of_the_uplink() {
        let text = |facts: &str| bridge(&MachineFacts::parse(facts), "br0").join("\n");
        let stanza = "iface br0 inet static\n    address 10.0.0.1/24\n    gateway 10.0.0.254\n    bridge_ports eno1\n";
        assert!(text(STATIC).contains(stanza));
        assert!(
            text(&format!("{STATIC}dynamic=eno1")).contains("inet dhcp\n    bridge_ports eno1")
        );
        assert!(
            text(&format!("{STATIC}networkd=yes"))
                .contains("[Network]\nAddress=10.0.0.1/24\nGateway=10.0.0.254\nEND")
        );
    }

    #[test]
    fn the_replication_address_is_proposed_for_an_interface_that_has_no_address() {
        let lines = replication_address(&MachineFacts::parse(STATIC), [10, 0, 254, 1].into());
        assert_eq!(lines.last().map(String::as_str), Some("ifup eno2"));
    }
}
