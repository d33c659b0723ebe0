//! The configuration for a restore test, with which the copy writes to nothing outside itself.
//!
//! The saved configuration comes from the target, so only the settings that are known to grant nothing are taken from it.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};

use confined_fs::{Dir, Inode};
use ha_container::exposure::is_harmless;
use ha_container::{MountEntry, Place, Usage, id_range, identity, is_command};
use lxc_rs::ConfigFile;
use node_ops::paths::resolve_outside;

use crate::error::{Result, error};
use crate::note::RestoreNote;

/// The beginnings of the keys that affect only the container's own processes and namespaces.
const KEPT: [&str; 20] = [
    "lxc.apparmor.",
    "lxc.arch",
    "lxc.autodev",
    "lxc.cap.",
    "lxc.cgroup2.cpu.max",
    "lxc.cgroup2.memory.high",
    "lxc.cgroup2.memory.max",
    "lxc.cgroup2.pids.max",
    "lxc.environment",
    "lxc.hook.start",
    "lxc.init.",
    "lxc.no_new_privs",
    "lxc.pty.max",
    "lxc.seccomp.profile",
    "lxc.signal.",
    "lxc.sysctl.fs.mqueue.",
    "lxc.sysctl.kernel.msg",
    "lxc.sysctl.kernel.sem",
    "lxc.sysctl.kernel.shm",
    "lxc.uts.name",
];
/// The mount option with which a privileged container's files get their owners in the test's user namespace.
const SHIFTED: &str = "idmap=container";
/// File systems of which each mount is the container's own.
const PRIVATE: [&str; 7] = [
    "devpts",
    "hugetlbfs",
    "mqueue",
    "proc",
    "ramfs",
    "sysfs",
    "tmpfs",
];
/// Hooks of LXC's and lxcfs's packages, whose absence is not worth a remark.
const PACKAGED: [&str; 2] = ["/usr/share/lxc/", "/usr/share/lxcfs/"];

/// `flat` has the settings of `usage`, whose directory is the copy's.
pub(super) fn isolate(
    flat: &ConfigFile,
    usage: &Usage,
    notes: &mut Vec<RestoreNote>,
) -> Result<ConfigFile> {
    let (mut config, mut hooks) = (ConfigFile::default(), Vec::new());
    for item in flat.items() {
        if is_command(item.key) && item.key != "lxc.hook.start" {
            // It would run on the host, as root.
            let is_own = !PACKAGED
                .iter()
                .any(|dir| Path::new(item.value).starts_with(dir));
            hooks.extend((is_own && !hooks.contains(&item.key)).then_some(item.key));
        } else if KEPT.iter().any(|it| item.key.starts_with(it)) && !item.key.contains('/') {
            config.append(item.key, item.value);
        }
    }
    config.append("lxc.net.0.type", "empty");
    let is_shifted = !usage.is_unprivileged();
    if is_shifted {
        let ids = id_range::first_ids().ok_or_else(|| {
            error!(
                InvalidInput,
                "a restore test runs in a user namespace, and root has no subordinate IDs; add `root:1000000:65536` to \
                 /etc/subuid and /etc/subgid"
            )
        })?;
        id_range::map_to(&mut config, ids);
        // liblxc shifts the owners only for this driver.
        let rootfs =
            [OsStr::new("dir:"), usage.home().join("rootfs").as_os_str()].join(OsStr::new(""));
        config.append("lxc.rootfs.path", rootfs);
        config.append("lxc.rootfs.options", SHIFTED);
    } else {
        (usage.values("lxc.idmap")).for_each(|range| config.append("lxc.idmap", range));
        identity::set_rootfs(&mut config, usage.home());
    }
    let automatic = usage.values("lxc.mount.auto").filter_map(OsStr::to_str);
    for mount in automatic.flat_map(str::split_ascii_whitespace) {
        config.append(
            "lxc.mount.auto",
            match mount {
                "proc:rw" => "proc:mixed",
                "sys:rw" => "sys:mixed",
                _ if mount.starts_with("cgroup-full") => "cgroup:mixed",
                _ if mount.starts_with("shmounts") => continue,
                _ => mount,
            },
        );
    }
    let (mut skipped, mut bound) = (Vec::new(), Vec::new());
    for mount in usage.mounts() {
        match confine(mount, usage) {
            // Its processes need to write there.
            Some(kept)
                if kept.kind == "proc" && !kept.is_bind() && kept.target == Path::new("proc") =>
            {
                config.append("lxc.mount.auto", "proc:mixed");
            }
            Some(mut kept) => {
                kept.options
                    .retain(|it| !it.as_encoded_bytes().starts_with(b"idmap="));
                let is_own = kept.is_bind() && kept.source.starts_with(usage.home());
                kept.options
                    .extend((is_own && is_shifted).then(|| SHIFTED.into()));
                config.append(
                    "lxc.mount.entry",
                    confine_target(kept, usage, &mut bound).to_line(),
                );
            }
            None if mount.is_share() => skipped.push(mount.target.clone()),
            None => skipped.push(mount.source.clone()),
        }
    }
    notes.extend((!skipped.is_empty()).then_some(RestoreNote::MountsSkipped(skipped)));
    notes.extend(
        (!hooks.is_empty())
            .then(|| RestoreNote::HooksSkipped(hooks.into_iter().map(str::to_owned).collect())),
    );
    Ok(config)
}

/// The mount as the copy may have it.
fn confine(mount: &MountEntry, usage: &Usage) -> Option<MountEntry> {
    let mut kept = mount.clone();
    if !mount.is_bind() {
        // They have the host's kernel settings.
        if mount.kind == "proc" || mount.kind == "sysfs" {
            kept.options.push("ro".into());
        }
        return PRIVATE
            .iter()
            .any(|kind| mount.kind == *kind)
            .then_some(kept);
    }
    let source = match mount.host_paths().pop() {
        Some((source, _)) => source,
        None => usage
            .home()
            .join("rootfs")
            .join(mount.source.strip_prefix("/").unwrap_or(&mount.source)),
    };
    // liblxc would follow a link that the container has made.
    kept.source = resolve_outside(&source, usage.home());
    kept.options.retain(|option| option != "relative");
    let inode = Inode::without_links(&kept.source)
        .ok()
        .filter(|inode| !inode.metadata().is_symlink());
    if kept.source.starts_with(usage.home()) {
        return inode.map(|_| kept);
    }
    let is_system = |used: &ha_container::Used| {
        used.is_mount() && used.path == source && usage.place(used) == Place::System
    };
    // A socket accepts connections on a read-only mount too.
    if !usage.paths().iter().any(is_system) || kept.source.starts_with("/run") {
        return None;
    }
    if kept.source.starts_with("/dev") {
        let harmless = inode?
            .special()
            .ok()?
            .is_some_and(|node| is_harmless(&node));
        return harmless.then_some(kept);
    }
    // `ro` does not apply to the mounts below.
    kept.options
        .retain(|option| !["rw", "bind", "rbind"].iter().any(|word| option == word));
    kept.options.extend(["bind".into(), "ro".into()]);
    Some(kept)
}

/// liblxc follows links when it creates a mount point. `bound` has the targets of the earlier bind mounts, which may
/// bring more links.
fn confine_target(mut mount: MountEntry, usage: &Usage, bound: &mut Vec<PathBuf>) -> MountEntry {
    let rootfs = usage.home().join("rootfs");
    let target = mount.target.strip_prefix(&rootfs).unwrap_or(&mount.target);
    let is_plain = |path: &Path| match Dir::open(&rootfs).and_then(|root| root.inode(path)) {
        Ok(inode) => !inode.metadata().is_symlink(),
        Err(error) => error.kind() == ErrorKind::NotFound,
    };
    let is_safe = target
        .components()
        .all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
        && is_plain(target)
        && !bound.iter().any(|dir| rootfs.join(target).starts_with(dir));
    bound.extend(mount.is_bind().then(|| rootfs.join(target)));
    if !is_safe {
        mount
            .options
            .retain(|option| !option.as_encoded_bytes().starts_with(b"create="));
        mount.options.push("optional".into());
    }
    mount
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn isolated_config_lets_the_container_write_nothing_on_the_host() {
        let dir = tempfile::tempdir().unwrap();
        let home = Dir::open(dir.path().canonicalize().unwrap()).unwrap();
        home.create_dirs("rootfs/own", 0o755).unwrap();
        home.create_special("rootfs/link", &confined_fs::Special::Link("/etc".into()))
            .unwrap();
        let isolated = |line: &str| {
            let spelled = |text: &str| text.replace("HOME", home.path().to_str().unwrap());
            let text = spelled(&format!(
                "lxc.idmap = u 0 1000 1\nlxc.rootfs.path = HOME/rootfs\n{line}"
            ));
            let flat = ConfigFile::parse(text.as_bytes());
            let config = isolate(&flat, &Usage::of(home.path(), &flat), &mut Vec::new()).unwrap();
            let always = ["lxc.idmap", "lxc.rootfs.path"];
            let added = config
                .items()
                .filter(|item| !always.contains(&item.key))
                .filter(|item| item.key != "lxc.net.0.type" || item.value != "empty");
            let values = added.map(|item| {
                item.value
                    .to_str()
                    .unwrap()
                    .replace(home.path().to_str().unwrap(), "HOME")
            });
            values.collect::<Vec<_>>().join("; ")
        };
        for dropped in [
            "lxc.mount.entry = /run/dbsock a none bind",
            "lxc.mount.entry = /run/dbsock a none bind,ro",
            "lxc.mount.entry = /usr/share a none bind",
            "lxc.mount.entry = /dev a none rbind",
            "lxc.mount.entry = /dev/shm a none bind",
            "lxc.mount.entry = /srv a tmpfs bind",
            "lxc.mount.entry = dev a devtmpfs",
            "lxc.mount.entry = nas:/a a nfs",
            "lxc.mount.entry = o a overlay lowerdir=/usr,upperdir=/srv/a,workdir=/srv/b",
            "lxc.mount.entry = HOME/rootfs/link a none bind",
            "lxc.mount.entry = HOME/rootfs/../.. a none bind",
            "lxc.mount.entry = link/ssh a none bind,relative",
            "lxc.mount.entry = HOME/missing a none bind",
            "lxc.mount.auto = shmounts:/srv/a",
            "lxc.hook.post-stop = rm /srv/a",
            "lxc.net.3.script.up = /srv/up",
            "lxc.net.0.type = none",
            "lxc.console.logfile = /var/log/a",
            "lxc.log.file = /var/log/a",
            "lxc.namespace.share.ipc = db",
            "lxc.cgroup2.devices.allow = b 8:16 rwm",
            "lxc.sysctl.vm.swappiness = 1",
            "lxc.cgroup2.pids.max/../../cgroup.freeze = 1",
            "lxc.rootfs.options = dev,suid",
            "lxc.prlimit.nice = 40",
            "lxc.a_key_of_a_later_release = 1",
        ] {
            assert_eq!(isolated(dropped), "", "{dropped}");
        }
        for (line, kept) in [
            (
                "lxc.mount.entry = /usr/share a none rbind,ro",
                "/usr/share a none ro,bind,ro",
            ),
            (
                "lxc.mount.entry = /proc/sys a none bind,optional",
                "/proc/sys a none optional,bind,ro",
            ),
            (
                "lxc.mount.entry = /dev/null a none bind",
                "/dev/null a none bind",
            ),
            (
                "lxc.mount.entry = own a none bind,relative",
                "HOME/rootfs/own a none bind",
            ),
            (
                "lxc.mount.entry = tmpfs a tmpfs size=1M",
                "tmpfs a tmpfs size=1M",
            ),
            ("lxc.mount.auto = proc:rw sys:ro", "proc:mixed; sys:ro"),
            ("lxc.mount.entry = proc proc proc nodev", "proc:mixed"),
            ("lxc.mount.entry = proc a proc rw", "proc a proc rw,ro"),
            (
                "lxc.mount.entry = t new/a tmpfs create=dir",
                "t new/a tmpfs create=dir",
            ),
            (
                "lxc.mount.entry = t link/a tmpfs create=dir",
                "t link/a tmpfs optional",
            ),
            (
                "lxc.mount.entry = t link tmpfs create=file",
                "t link tmpfs optional",
            ),
            (
                "lxc.mount.entry = HOME/rootfs a none bind\nlxc.mount.entry = t ./a/link/a tmpfs create=dir",
                "HOME/rootfs a none bind; t ./a/link/a tmpfs optional",
            ),
            ("lxc.hook.start = /inside", "/inside"),
        ] {
            assert_eq!(isolated(line), kept);
        }
    }
}
