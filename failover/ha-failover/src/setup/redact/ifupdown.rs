//! `/etc/network/interfaces`.

use super::command;
use super::masker::{Masker, next_word};
use super::shape::{among, is_address, is_flag, is_identifier, is_name, is_number, is_path};

const COMMANDS: &str = "down post-down post-up pre-down pre-up up";
const INTERFACE_LISTS: &str = "allow-auto allow-hotplug allow-ovs auto bond-slaves bridge-ports \
    no-auto-down no-scripts ovs-bonds ovs-ports slaves";
const NAMES: &str = "bond-master bond-primary bridge-hw hostname mapping ovs-bridge ovs-type \
    vlan-raw-device vrf";
/// These take addresses, numbers, flags and [`VALUES`].
const SETTINGS: &str = "accept-ra address autoconf bond-downdelay bond-lacp-rate bond-miimon \
    bond-mode bond-updelay bond-xmit-hash-policy bridge-ageing bridge-fd bridge-hello \
    bridge-maxage bridge-maxwait bridge-pvid bridge-stp bridge-vids bridge-vlan-aware \
    bridge-waitport broadcast dad-attempts dns-nameserver dns-nameservers gateway hwaddress metric \
    mtu netmask network pointopoint privext scope vlan-id";
const VALUES: &str = "802.3ad active-backup balance-alb balance-rr balance-tlb balance-xor \
    broadcast ether fast global host layer2 layer2+3 layer3+4 link random slow";
const METHODS: &str = "6to4 auto bootp can dhcp inet inet6 inherits ipv4ll ipx loopback manual ppp \
    static tunnel v4tunnel wvdial";
/// The options of these add-ons are named, without their values.
const ADD_ONS: &str = "bond bridge dns ovs vlan vxlan wireless wpa";

pub(super) fn line(out: &mut Masker<'_>, line: &str) {
    let (gap, written, value) = next_word(line);
    let option = written.replace('_', "-");
    let harmless: fn(usize, &str) -> bool = match option.as_str() {
        "iface" => |at, word| at == 0 && is_name(word) || among(METHODS, word),
        "source" | "source-directory" => |_, word| is_path(&word.replace(['?', '!'], "*")),
        option if among(INTERFACE_LISTS, option) => |_, word| is_name(word),
        option if among(NAMES, option) => |at, word| at == 0 && is_name(word),
        option if among(SETTINGS, option) => {
            |_, word| is_address(word) || is_number(word) || is_flag(word) || among(VALUES, word)
        }
        option if among(COMMANDS, option) => {
            out.keep(gap);
            out.keep(written);
            return command::mask_network(out, value);
        }
        option if is_add_on(option) => |_, _| false,
        _ => return out.hide(line),
    };
    out.keep(gap);
    out.keep(written);
    out.words(value, harmless);
}

fn is_add_on(option: &str) -> bool {
    let add_on = option.split_once('-').map(|(add_on, _)| add_on);
    is_identifier(option) && add_on.is_some_and(|add_on| among(ADD_ONS, add_on))
}
