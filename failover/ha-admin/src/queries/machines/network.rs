//! The lines that give a machine its replication address, for ifupdown or systemd-networkd.

use std::net::IpAddr;

use super::facts::MachineFacts;

pub(super) fn file(path: &str, lines: &[String]) -> Vec<String> {
    [
        &[format!("cat >{path} <<'END'")],
        lines,
        &["END".to_owned()],
    ]
    .concat()
}

pub(super) fn lines<const N: usize>(lines: [&str; N]) -> Vec<String> {
    lines.map(str::to_owned).into()
}

/// On the first network card that has no address yet.
pub(super) fn replication_address(facts: &MachineFacts, address: IpAddr) -> Vec<String> {
    let mut spare = facts
        .cards
        .iter()
        .filter(|card| facts.addresses_on(card).next().is_none());
    let Some(card) = spare
        .next()
        .filter(|_| facts.has_networkd || facts.has_ifupdown)
    else {
        return vec![format!(
            "# Give the interface of the replication link the address {address}."
        )];
    };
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

    const STATIC: &str =
        "ifupdown=yes\naddress=eno1 10.0.0.1/24\naddress=eno1 fe80::1/64\ncard=eno1\ncard=eno2\n";

    #[test]
    fn the_replication_address_is_proposed_for_an_interface_that_has_no_address() {
        let lines = replication_address(&MachineFacts::parse(STATIC), [10, 0, 254, 1].into());
        assert_eq!(lines.last().map(String::as_str), Some("ifup eno2"));
    }
}
