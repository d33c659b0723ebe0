//! The keys of liblxc, for machines without liblxc.

use crate::sys::Version;

/// The release that the tables below are from;
/// `the_recorded_key_tables_match_liblxc` compares them with it.
pub(crate) const RECORDED: Version = Version {
    major: 5,
    minor: 0,
    micro: 2,
};

/// The keys that liblxc lists. Those in [`FAMILIES`] have a further part that
/// users choose.
#[rustfmt::skip]
pub(crate) const KEYS: &[&str] = &[
    "lxc.apparmor.allow_incomplete",
    "lxc.apparmor.allow_nesting",
    "lxc.apparmor.profile",
    "lxc.apparmor.raw",
    "lxc.arch",
    "lxc.autodev",
    "lxc.autodev.tmpfs.size",
    "lxc.cap.drop",
    "lxc.cap.keep",
    "lxc.cgroup",
    "lxc.cgroup.dir",
    "lxc.cgroup.dir.container",
    "lxc.cgroup.dir.container.inner",
    "lxc.cgroup.dir.monitor",
    "lxc.cgroup.dir.monitor.pivot",
    "lxc.cgroup.relative",
    "lxc.cgroup2",
    "lxc.console.buffer.size",
    "lxc.console.logfile",
    "lxc.console.path",
    "lxc.console.rotate",
    "lxc.console.size",
    "lxc.environment",
    "lxc.ephemeral",
    "lxc.execute.cmd",
    "lxc.group",
    "lxc.hook",
    "lxc.hook.autodev",
    "lxc.hook.clone",
    "lxc.hook.destroy",
    "lxc.hook.mount",
    "lxc.hook.post-stop",
    "lxc.hook.pre-mount",
    "lxc.hook.pre-start",
    "lxc.hook.start",
    "lxc.hook.start-host",
    "lxc.hook.stop",
    "lxc.hook.version",
    "lxc.idmap",
    "lxc.include",
    "lxc.init.cmd",
    "lxc.init.cwd",
    "lxc.init.gid",
    "lxc.init.groups",
    "lxc.init.uid",
    "lxc.keyring.session",
    "lxc.log.file",
    "lxc.log.level",
    "lxc.log.syslog",
    "lxc.monitor.signal.pdeath",
    "lxc.monitor.unshare",
    "lxc.mount.auto",
    "lxc.mount.entry",
    "lxc.mount.fstab",
    "lxc.namespace.clone",
    "lxc.namespace.keep",
    "lxc.net",
    "lxc.no_new_privs",
    "lxc.prlimit",
    "lxc.proc",
    "lxc.pty.max",
    "lxc.rootfs.managed",
    "lxc.rootfs.mount",
    "lxc.rootfs.options",
    "lxc.rootfs.path",
    "lxc.sched.core",
    "lxc.seccomp.allow_nesting",
    "lxc.seccomp.notify.cookie",
    "lxc.seccomp.notify.proxy",
    "lxc.seccomp.profile",
    "lxc.selinux.context",
    "lxc.selinux.context.keyring",
    "lxc.signal.halt",
    "lxc.signal.reboot",
    "lxc.signal.stop",
    "lxc.start.auto",
    "lxc.start.delay",
    "lxc.start.order",
    "lxc.sysctl",
    "lxc.time.offset.boot",
    "lxc.time.offset.monotonic",
    "lxc.tty.dir",
    "lxc.tty.max",
    "lxc.uts.name",
];

/// Keys with a further part; without it only an empty value is accepted.
pub(crate) const FAMILIES: &[&str] = &[
    "lxc.cgroup",
    "lxc.cgroup2",
    "lxc.prlimit",
    "lxc.proc",
    "lxc.sysctl",
];

/// The keys of a network, which liblxc cannot list.
#[rustfmt::skip]
pub(crate) const NET: &[&str] = &[
    "flags",
    "hwaddr",
    "ipv4.address",
    "ipv4.gateway",
    "ipv6.address",
    "ipv6.gateway",
    "ipvlan.isolation",
    "ipvlan.mode",
    "l2proxy",
    "link",
    "macvlan.mode",
    "mtu",
    "name",
    "script.down",
    "script.up",
    "type",
    "veth.ipv4.route",
    "veth.ipv6.route",
    "veth.mode",
    "veth.n_rxqueues",
    "veth.n_txqueues",
    "veth.pair",
    "veth.vlan.id",
    "veth.vlan.tagged.id",
    "vlan.id",
];

/// What `lxc.namespace.share.` takes.
pub(crate) const NAMESPACES: &[&str] =
    &["cgroup", "ipc", "mnt", "net", "pid", "time", "user", "uts"];

/// Syslog facilities that liblxc accepts, ignoring case.
pub(crate) const FACILITIES: &[&str] = &[
    "daemon", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
];

/// Whether the recorded release accepts a key, according to the table.
pub(crate) fn by_table(key: &str, empty: bool) -> bool {
    if let Some(part) = key.strip_prefix("lxc.net.") {
        return match network_part(part) {
            // The network as a whole can only be cleared.
            Some("") => empty,
            Some(_) => true,
            None => false,
        };
    }
    if let Some(namespace) = key.strip_prefix("lxc.namespace.share.") {
        return NAMESPACES.contains(&namespace);
    }
    // Some take an empty part.
    let mut parts = FAMILIES
        .iter()
        .filter_map(|family| key.strip_prefix(family));
    if parts.any(|part| part.starts_with('.')) {
        return true;
    }
    let bare = FAMILIES.contains(&key) || ["lxc.net", "lxc.hook"].contains(&key);
    KEYS.contains(&key) && (empty || !bare)
}

pub(crate) fn is_part_of(key: &str, family: &str) -> bool {
    let part = key
        .strip_prefix(family)
        .and_then(|part| part.strip_prefix('.'));
    part.is_some_and(|part| !part.is_empty())
}

/// The part of a network key after its number; empty for the network as a
/// whole.
pub(crate) fn network_part(text: &str) -> Option<&str> {
    let (number, part) = match text.split_once('.') {
        Some((number, part)) if NET.contains(&part) => (number, part),
        Some(_) => return None,
        None => (text, ""),
    };
    let digits = number.bytes().all(|byte| byte.is_ascii_digit());
    // The counter is an int.
    let number = number
        .parse::<u32>()
        .ok()
        .filter(|number| *number < i32::MAX.cast_unsigned());
    number.filter(|_| digits).map(|_| part)
}
