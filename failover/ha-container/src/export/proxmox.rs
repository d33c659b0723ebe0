//! Converts the `pct.conf` of a `vzdump` archive.

use super::settings::Export;

/// Keys that concern only Proxmox, or whose effect is in the container's own files.
const WITHOUT_EFFECT: &str = "cmode console debug description digest hostname lock nameserver onboot ostype parent \
                              protection searchdomain tags template timezone tty unused";

/// What Proxmox applies to a container that lacks these keys.
const DEFAULTS: [(&str, &str); 2] = [("memory", "512"), ("swap", "0")];

pub(super) fn convert(text: &str, has_firewall: bool) -> Export {
    let mut export = Export::default();
    // The sections describe snapshots and pending changes.
    let lines = text
        .lines()
        .map(str::trim)
        .take_while(|line| !line.starts_with('['));
    let lines = lines.filter(|line| !line.starts_with('#'));
    let items = lines.filter_map(|line| line.split_once([':', '=']));
    let items = Vec::from_iter(items.map(|(key, value)| (key.trim(), value.trim())));
    let first_net = items
        .iter()
        .map(|(key, _)| *key)
        .filter(|key| kind(key) == "net");
    let first_net = first_net.min_by_key(|key| (key.len(), *key));
    let mut cpus: Option<f64> = None;
    let is_unset = |(key, _): &(&str, &str)| items.iter().all(|(given, _)| given != key);
    for item @ (key, value) in items
        .iter()
        .copied()
        .chain(DEFAULTS.into_iter().filter(is_unset))
    {
        let mib = || value.parse::<u64>().ok()?.checked_mul(1 << 20);
        match kind(key) {
            "memory" => export.limit("memory.max", mib().filter(|it| *it > 0), item),
            "swap" => export.limit("memory.swap.max", mib(), item),
            "cpuunits" => {
                let weight = value.parse().ok().map(|it: u64| it.clamp(1, 10_000));
                export.limit("cpu.weight", weight, item);
            }
            "cpulimit" if value == "0" => {}
            "cores" | "cpulimit" => match value.parse::<f64>() {
                Ok(count) if count > 0.0 => cpus = Some(cpus.map_or(count, |it| it.min(count))),
                _ => export.ignore(key, value),
            },
            "unprivileged" => export.unprivileged = value == "1",
            "arch" => export.architecture(value),
            "entrypoint" if export.init("lxc.init.cmd", value) => {}
            "features" => properties(value).for_each(|it| feature(&mut export, it)),
            "net" if Some(key) == first_net => network(&mut export, key, value),
            "rootfs" => {
                let size = properties(value).filter(|(name, _)| *name == "size");
                size.for_each(|(_, size)| export.ignore("the size of rootfs", size));
            }
            // Such a volume's files are in the archive, and become part of the root file system.
            "mp" if !value.starts_with('/')
                && properties(value).any(|it| it == ("backup", "1")) =>
            {
                let limits = properties(value)
                    .filter(|(name, value)| *name == "size" || (*name, *value) == ("ro", "1"));
                limits.for_each(|(name, value)| export.ignore(key, &format!("{name}={value}")));
            }
            "mp" | "net" | "dev" | "hookscript" => export.lack(key, value),
            "startup" => export.ignore(key, value),
            _ if export.init(key, value) => {}
            "entrypoint" | "env" => export.lack_unseen(key),
            _ if key.starts_with("lxc.") => export.lack_unseen(key),
            other if WITHOUT_EFFECT.split(' ').any(|it| it == other) => {}
            // The rest of a value with a line break has no key.
            _ if !key
                .chars()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit()) => {}
            _ => export.ignore_unseen(key),
        }
    }
    if let Some(cpus) = cpus {
        export.limit_cpus(cpus);
    }
    if has_firewall {
        export.lack("firewall rules", "/etc/vzdump/pct.fw");
    }
    export
}

/// A key without its number.
fn kind(key: &str) -> &str {
    key.trim_end_matches(|c: char| c.is_ascii_digit())
}

fn properties(value: &str) -> impl Iterator<Item = (&str, &str)> {
    value.split(',').filter_map(|it| it.split_once('='))
}

fn feature(export: &mut Export, (name, value): (&str, &str)) {
    match (name, value) {
        // LXC's own seccomp profile allows `keyctl`.
        (_, "0") | ("keyctl", _) => {}
        ("nesting", _) => export.allow_nesting(),
        ("fuse", _) => export.set(
            "lxc.mount.entry",
            &"/dev/fuse dev/fuse none bind,create=file,optional 0 0",
        ),
        _ => export.lack("features", &format!("{name}={value}")),
    }
}

fn network(export: &mut Export, key: &str, value: &str) {
    for (property, value) in properties(value) {
        match property {
            "ip" | "ip6" => export.addresses.extend(
                value
                    .split('/')
                    .next()
                    .and_then(|ip| ip.parse::<std::net::IpAddr>().ok()),
            ),
            // Rules for the firewall come in a file of their own.
            "bridge" | "firewall" | "gw" | "gw6" | "type" => {}
            "rate" => export.ignore(key, &format!("{property}={value}")),
            _ if export.interface(property, value) => {}
            _ => export.lack(key, &format!("{property}={value}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(export: &Export) -> Vec<String> {
        Vec::from_iter(
            export
                .settings
                .iter()
                .map(|(key, value)| format!("{key} = {value}")),
        )
    }

    #[test]
    fn limits_are_converted_and_unsupported_settings_are_reported() {
        let export = convert(
            "#a note: with a colon\narch: amd64\ncores: 4\ncpulimit: 1.5\nfeatures: keyctl=1,nesting=1,mknod=1\n\
             hostname: mail\nmemory: 2048\nswap: 0\nunprivileged: 1\nstartup: order=2\n\
             mp0: local:100/vm-100-disk-1.raw,mp=/srv,backup=1,size=8G\nmp1: /tank,mp=/tank\n\
             net10: name=eth1,bridge=vmbr1\n\
             net2: name=lan,bridge=vmbr0,hwaddr=BC:24:11:00:00:01,ip=10.0.0.5/24,ip6=auto,tag=30,type=veth\n\
             rootfs: local:100/vm-100-disk-0.raw,size=4G\nlxc.hook.pre-start: /bin/true\n\n[before]\nmemory: 1\n",
            false,
        );
        assert_eq!(
            settings(&export),
            [
                "lxc.apparmor.allow_nesting = 1",
                "lxc.cgroup2.memory.max = 2147483648",
                "lxc.cgroup2.memory.swap.max = 0",
                "lxc.net.0.name = lan",
                "lxc.cgroup2.cpu.max = 150000 100000",
            ]
        );
        assert_eq!(
            (export.mac, export.unprivileged),
            (Some([0xbc, 0x24, 0x11, 0, 0, 1]), true)
        );
        assert_eq!(export.addresses, [std::net::IpAddr::from([10, 0, 0, 5])]);
        assert_eq!(
            export.lacks,
            [
                "features: mknod=1",
                "mp1: /tank,mp=/tank",
                "net10: name=eth1,bridge=vmbr1",
                "net2: tag=30",
                "lxc.hook.pre-start",
            ]
        );
        assert_eq!(
            export.ignored,
            ["startup: order=2", "mp0: size=8G", "the size of rootfs: 4G"]
        );
    }

    #[test]
    fn defaults_and_the_entrypoint_are_converted_and_no_variable_is_repeated() {
        let export = convert(
            "entrypoint: /bin/serve -d\nenv: A=secret\0B=secret\nlxc.environment.runtime: C=secret\n\
             lxc.init.uid: 70\nfuture: secret\narch: riscv64\n",
            false,
        );
        assert_eq!(
            settings(&export),
            [
                "lxc.init.cmd = /bin/serve -d",
                "lxc.init.uid = 70",
                "lxc.cgroup2.memory.max = 536870912",
                "lxc.cgroup2.memory.swap.max = 0",
            ]
        );
        assert_eq!(export.lacks, ["env", "lxc.environment.runtime"]);
        assert_eq!(export.ignored, ["future"]);
        assert_eq!(export.foreign_architecture.as_deref(), Some("riscv64"));
    }

    #[test]
    fn invalid_values_are_reported_and_not_converted() {
        let export = convert(
            "memory: 99999999999999999\nswap: -1\ncores: NaN\nnet0: name=a b,mtu=x,hwaddr=01:00:00:00:00:01\n",
            true,
        );
        assert_eq!((settings(&export).len(), export.mac), (0, None));
        assert_eq!((export.ignored.len(), export.lacks.len()), (3, 4));
    }
}
