//! Shell commands in hooks, handlers and network settings.

use super::masker::{Masker, next_word, split_while};
use super::shape::{among, is_absolute_path, is_address, is_name, is_number};

/// Any other first word without a directory could be a part of a secret.
const PROGRAMS: &str = "bash brctl bridge curl drbd-helper echo ethtool exit false ifconfig ip \
    ip6tables iptables logger modprobe mount nft ovs-vsctl route sh sleep sysctl systemctl tc true \
    umount wg wget";

/// Programs whose arguments stay as far as they are in the following lists.
const NETWORK_PROGRAMS: &str = "brctl ifconfig ip ovs-vsctl route";
const NETWORK_WORDS: &str = "-4 -6 -- --if-exists --may-exist -host -net a addr address bond brd \
    bridge broadcast default down dummy forward_delay from gw id l metric mtu netmask nomaster off \
    on promisc r route rule scope src stp_state table to txqueuelen type up veth via vlan \
    vlan_filtering >/dev/null 2>/dev/null 2>&1 &>/dev/null > 2> /dev/null";
/// These may be followed by the name of an interface.
const BEFORE_NAME: &str = "add add-br addbr del del-br delbr delete dev master name replace set \
    setfd show stp br-exists";
const BEFORE_TWO_NAMES: &str = "add-port addif del-port delif";

/// Keeps the program of a command, and returns what follows it.
pub(super) fn keep_program<'t>(out: &mut Masker<'_>, command: &'t str) -> &'t str {
    let (gap, word, _) = next_word(command);
    let (program, _) = split_while(word, |c| !is_operator(c));
    if !is_absolute_path(program) && !among(PROGRAMS, program) {
        return command;
    }
    let (kept, rest) = command.split_at(gap.len() + program.len());
    out.keep(kept);
    rest
}

/// Masks everything but the program.
pub(super) fn mask(out: &mut Masker<'_>, command: &str) {
    let rest = keep_program(out, command);
    if rest.starts_with(is_operator) {
        out.keep(" ");
    }
    out.hide_rest(rest);
}

/// Like [`mask`] for each command of a list, but keeps what sets up bridges, addresses and routes.
pub(super) fn mask_network(out: &mut Masker<'_>, mut commands: &str) {
    while !commands.is_empty() {
        let (command, rest) = commands.split_at(first_command(commands));
        let arguments = keep_program(out, command);
        let program = next_word(command).1.rsplit('/').next().unwrap_or_default();
        let known = arguments.len() < command.len() && among(NETWORK_PROGRAMS, program);
        let mut state = NetworkArguments {
            previous: "",
            names: usize::from(program == "ifconfig"),
        };
        out.words(arguments, |_, word| known && state.accepts(word));
        let (operator, rest) = split_while(rest, is_operator);
        out.keep(operator);
        commands = rest;
    }
}

pub(super) fn is_operator(c: char) -> bool {
    matches!(c, ';' | '&' | '|')
}

/// The length of the first command. After quoting or a comment its end is not known.
fn first_command(commands: &str) -> usize {
    for (at, c) in commands.char_indices() {
        let rest = &commands[at..];
        let continues = rest.starts_with("\\\n") || rest.starts_with("\\\r\n");
        if c == ';' || rest.starts_with("&&") || rest.starts_with("||") {
            return at;
        } else if "\"'`(#\\".contains(c) && !continues {
            break;
        }
    }
    commands.len()
}

struct NetworkArguments<'t> {
    previous: &'t str,
    /// How many names of interfaces may follow.
    names: usize,
}

impl<'t> NetworkArguments<'t> {
    fn accepts(&mut self, word: &'t str) -> bool {
        let previous = std::mem::replace(&mut self.previous, word);
        let expected = std::mem::take(&mut self.names);
        if among(BEFORE_TWO_NAMES, word) {
            self.names = 2;
        } else if among(BEFORE_NAME, word) || word == "link" {
            self.names = usize::from(word != "link" || previous == "add");
        } else if expected > 0 && is_name(word) {
            self.names = expected - 1;
        } else {
            return among(NETWORK_WORDS, word)
                || among("$IFACE ${IFACE} \"$IFACE\"", word)
                || is_address(word)
                || is_number(word) && word.len() <= 5;
        }
        true
    }
}
