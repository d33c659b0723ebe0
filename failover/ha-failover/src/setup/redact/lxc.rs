//! Configurations of LXC, with the keys of all releases.
//!
//! `doctor` gives the masked lines to liblxc. So every valid value of a key that liblxc validates
//! must stay, and only keys that take free text may lose a valid one.

use std::path::Path;

use super::masker::{MASKED, Masker, split_while, trimmed, unquoted};
use super::shape::{
    among, is_address, is_identifier, is_keyword, is_name, is_number, is_path, resembles,
};
use super::{command, mounts};

const NUMBERS: &str = "aa_allow_incomplete apparmor.allow_incomplete apparmor.allow_nesting autodev \
    autodev.tmpfs.size cgroup.relative console.rotate ephemeral hook.version init.gid init.groups \
    init.uid init_gid init_uid keyring.session kmsg monitor.unshare no_new_privs pts pty.max \
    rootfs.managed sched.core seccomp.allow_nesting start.auto start.delay start.order tty tty.max";
const QUANTITIES: &str = "console.buffer.size console.size time.offset.boot time.offset.monotonic";
const NAMES: &str = "aa_profile apparmor.profile arch bdev.lvm.thin_pool bdev.lvm.vg haltsignal \
    log.level log.syslog loglevel monitor.signal.pdeath rebootsignal rootfs.backend se_context \
    selinux.context selinux.context.keyring signal.halt signal.reboot signal.stop stopsignal \
    syslog uts.name utsname";
const KEYWORD_LISTS: &str = "cap.drop cap.keep group mount.auto namespace.clone namespace.keep";
const PATHS: &str = "bdev.zfs.root console console.logfile console.path default_config devttydir \
    include init.cwd log.file logfile lxcpath mount mount.fstab pivotdir rootfs rootfs.mount \
    rootfs.path seccomp seccomp.profile tty.dir";
const COMMANDS: &str = "execute.cmd init.cmd init_cmd";

const NET_NUMBERS: &str =
    "l2proxy mtu veth.n_rxqueues veth.n_txqueues veth.vlan.tagged.id veth.vlan.id vlan.id";
const NET_KEYWORDS: &str = "flags ipvlan.isolation ipvlan.mode macvlan.mode type veth.mode";
const NET_ADDRESSES: &str = "hwaddr ipv4 ipv4.address ipv4.gateway ipv6 ipv6.address ipv6.gateway \
    veth.ipv4.route veth.ipv6.route";

/// What a key takes.
#[derive(Clone, Copy)]
enum Value {
    Word(fn(&str) -> bool),
    Words(fn(&str) -> bool),
    Path,
    Command,
    Variable,
    MountEntry,
    MountOptions,
}

/// `root` has the files that the configuration names.
pub(super) fn mask(out: &mut Masker<'_>, text: &str, root: Option<&Path>) {
    // liblxc stops at a NUL, and also ends a line at a carriage return.
    let (read, unread) = split_while(text, |c| c != '\0');
    for line in read.split_inclusive(['\n', '\r']) {
        // `doctor` names these as the reason why liblxc ignores a line.
        let is_invisible = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{fffd}');
        let (before, line) = split_while(line, is_invisible);
        let (_, line, after) = trimmed(line);
        out.keep(before);
        if line.starts_with("lxc.") {
            item(out, line, root);
        } else {
            out.hide_rest(line);
        }
        out.keep(after);
    }
    if let Some(unread) = unread.strip_prefix('\0') {
        out.keep("\0");
        out.hide(unread);
    }
}

fn item(out: &mut Masker<'_>, line: &str, root: Option<&Path>) {
    let (key, rest) = split_while(line, |c| c.is_ascii_alphanumeric() || "._-".contains(c));
    out.keep(key);
    let (between, value) = split_while(rest, |c| c != '=');
    if !between.trim().is_empty() {
        // The line stays as invalid as it was: with a blank in its key, or without `=`.
        out.omit(rest);
        out.keep(&format!(" {MASKED}"));
        if !value.is_empty() {
            out.keep(&format!(" = {MASKED}"));
        }
        return;
    }
    let (blank, content, _) = trimmed(value.get(1..).unwrap_or_default());
    let (quote, content) = unquoted(content);
    for kept in [between, value.get(..1).unwrap_or_default(), blank, quote] {
        out.keep(kept);
    }
    let exists = |root: &Path| content.starts_with('/') && root.join(&content[1..]).exists();
    match Value::of(key.strip_prefix("lxc.").unwrap_or(key)) {
        Value::Word(harmless) => out.words(content, |at, word| at == 0 && harmless(word)),
        Value::Words(harmless) => out.words(content, |_, word| harmless(word)),
        // The name of a file may have any character.
        Value::Path if root.is_some_and(exists) => out.keep(content),
        Value::Path => out.words(content, |at, word| at == 0 && is_path(word)),
        Value::Command => command::mask(out, content),
        Value::Variable => variable(out, content),
        Value::MountEntry => mounts::lxc_entry(out, content),
        Value::MountOptions => mounts::options(out, content),
    }
    out.keep(quote);
}

fn variable(out: &mut Masker<'_>, setting: &str) {
    let is_inherited = setting.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    match setting.split_once('=') {
        Some((name, value)) if is_identifier(name) => {
            out.keep(name);
            out.keep("=");
            out.hide(value);
        }
        None if is_inherited => out.keep(setting),
        // liblxc would reject a name alone, because no such variable is set.
        _ => {
            out.omit(setting);
            out.keep(&format!("{MASKED}={MASKED}"));
        }
    }
}

impl Value {
    /// For a key that is not known. Newer releases mostly add switches.
    const UNKNOWN: Value = Value::Word(|word| among("0 1", word));

    /// `key` is without `lxc.`.
    fn of(key: &str) -> Value {
        let (family, part) = key.split_once('.').unwrap_or((key, ""));
        match family {
            _ if among(NUMBERS, key) => Value::Word(is_number),
            _ if among(QUANTITIES, key) => Value::Words(|word| {
                is_number(word) || among("auto b kb mb gb h m s ms us ns", &word.to_lowercase())
            }),
            _ if among(NAMES, key) => Value::Word(is_name),
            _ if among(KEYWORD_LISTS, key) => Value::Words(|word| {
                word.split(',').all(is_keyword) || word.starts_with("shmounts:") && is_path(word)
            }),
            _ if among(PATHS, key) => Value::Path,
            _ if among(COMMANDS, key) => Value::Command,
            "hook" => Value::Command,
            "environment" => Value::Variable,
            "mount" if part == "entry" => Value::MountEntry,
            "rootfs" if part == "options" => Value::MountOptions,
            "idmap" | "id_map" => Value::Words(|word| among("u g", word) || is_number(word)),
            "namespace" if part.starts_with("share.") => Value::Path,
            "seccomp" if part == "notify.proxy" => {
                Value::Word(|word| word.strip_prefix("unix:").is_some_and(is_path))
            }
            "cgroup" if part.starts_with("dir") => Value::Path,
            "cgroup" | "cgroup2" | "limit" | "prlimit" => Value::Words(is_limit),
            "proc" | "sysctl" => Value::Words(|word| is_number(word) && word.len() <= 10),
            _ if family == "net" || resembles(family, "network") => Value::of_network(part),
            _ => Value::UNKNOWN,
        }
    }

    fn of_network(part: &str) -> Value {
        let (_, part) = split_while(part, |c| c.is_ascii_digit() || c == '.');
        match part {
            "link" | "name" | "veth.pair" => Value::Word(is_name),
            "script.up" | "script.down" => Value::Command,
            _ if among(NET_NUMBERS, part) => Value::Word(|word| is_number(word) || word == "none"),
            _ if among(NET_KEYWORDS, part) => Value::Word(is_keyword),
            _ if among(NET_ADDRESSES, part) => {
                Value::Words(|word| is_address(word) || among("auto dev", word))
            }
            _ => Value::UNKNOWN,
        }
    }
}

/// A word of a resource limit or of a device rule, such as `1024:unlimited` or `c 1:* rwm`.
fn is_limit(word: &str) -> bool {
    const WORDS: &str = "* a b c default m max r rbps riops rm rw rwm unlimited w wbps wiops wm";
    word.split([':', '='])
        .all(|part| is_number(part) || among(WORDS, part))
}
