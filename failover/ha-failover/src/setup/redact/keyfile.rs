//! Files of `KEY=VALUE` lines: mount units, networkd, NetworkManager and `/etc/default/lxc-net`.

use super::masker::{Masker, unquoted};
use super::mounts;
use super::shape::{
    among, is_absolute_path, is_address, is_flag, is_identifier, is_keyword, is_name, is_number,
    is_path,
};

/// The sections in which the following keys have their usual meaning. The keys of others, such as
/// NetworkManager's `[vpn-secrets]`, may be chosen freely.
const SECTIONS: &str = "Address Automount Bond Bridge Install Link Match Mount NetDev Network \
    Route Unit VLAN bond bridge connection ethernet ipv4 ipv6 vlan";
const NAMES: &str =
    "Bond Bridge LXC_BRIDGE LXC_DOMAIN VLAN controller interface-name master parent";
const NAME_LISTS: &str = "Name OriginalName";
const UNIT_LISTS: &str = "After Before BindsTo RequiredBy Requires WantedBy Wants";
const KEYWORDS: &str = "DHCP Kind Mode Type method mode port-type slave-type type";
const PATHS: &str = "LXC_DHCP_CONFILE Where";
/// These take addresses, numbers and flags.
const SETTINGS: &str = "Address DNS Destination ForwardDelaySec Gateway Id LXC_ADDR LXC_DHCP_MAX \
    LXC_DHCP_RANGE LXC_IPV6_ADDR LXC_IPV6_MASK LXC_IPV6_NAT LXC_IPV6_NETWORK LXC_NETMASK \
    LXC_NETWORK MACAddress MTUBytes Metric STP TimeoutSec USE_LXC_BRIDGE VLANFiltering address1 \
    address2 autoconnect dns gateway mac-address mtu stp";
const PROSE: &str = "Description Documentation id";

pub(super) fn mask(out: &mut Masker<'_>, text: &str) {
    let mut in_known_section = true;
    out.continued_lines(text, |out, line| {
        if let Some(section) = line.strip_prefix('[') {
            let name = section.strip_suffix(']').unwrap_or(section);
            in_known_section = among(SECTIONS, name);
            let is_word = name.chars().all(|c| c.is_ascii_alphabetic() || c == '-');
            out.keep("[");
            out.keep_if(in_known_section || is_word, name);
            return out.keep("]");
        }
        // The `=` at the end of a key in Base64 does not make it a setting.
        let is_setting = |(key, value): &(&str, &str)| {
            is_identifier(key.trim_end()) && !among("= ==", &format!("={value}"))
                || among("LXC_BRIDGE USE_LXC_BRIDGE", key)
        };
        let Some((key, value)) = line.split_once('=').filter(is_setting) else {
            return out.hide(line);
        };
        out.keep(key);
        out.keep("=");
        if in_known_section {
            setting(out, key.trim_end(), value);
        } else {
            out.hide(value);
        }
    });
}

fn setting(out: &mut Masker<'_>, key: &str, value: &str) {
    let is_setting = |part: &str| is_address(part) || is_number(part) || is_flag(part);
    match key {
        "Options" => mounts::options(out, value),
        _ if among(PROSE, key) => out.hide_prose(value),
        _ => out.words(value, |at, word| match (at, unquoted(word).1) {
            (0, "") => true,
            (0, word) if key == "What" => mounts::is_source(word),
            (0, word) if among(NAMES, key) => is_name(word),
            (0, word) if among(KEYWORDS, key) => is_keyword(word),
            (0, word) if among(PATHS, key) => is_absolute_path(word),
            (_, word) if among(NAME_LISTS, key) => is_name(word),
            (_, word) if among(UNIT_LISTS, key) => is_path(word) && word.contains('.'),
            (_, word) => among(SETTINGS, key) && word.split_terminator([',', ';']).all(is_setting),
        }),
    }
}
