//! Generates a container's LXC configuration.

use std::net::IpAddr;
use std::path::Path;

use ha_container::id_range;
use ha_failover::{Code, Finding, Result};
use lxc_rs::{ConfigFile, LxcPath};

use super::limits::is_supported;
use crate::base::error::{Context, failed};
use crate::model::blueprint::{ContainerNetwork, ContainerSource, CreateContainer};

const COMMON: &str = "/usr/share/lxc/config/common.conf";
const USERNS: &str = "/usr/share/lxc/config/userns.conf";
const PROCESS_LIMIT: &str = "lxc.cgroup2.pids.max";
/// Threads count too. systemd-nspawn has the same limit.
const MOST_PROCESSES: &str = "16384";
/// Keys that are not taken from the host's defaults or from a template.
const REPLACED: [&str; 3] = ["lxc.net", "lxc.idmap", "lxc.start.auto"];

/// The host's defaults may confine its containers, so only a file that does not exist counts as empty.
fn read_defaults(path: &Path) -> Result<ConfigFile> {
    match path.try_exists() {
        Ok(false) => Ok(ConfigFile::default()),
        _ => ConfigFile::read(path).context("cannot read the defaults for new containers"),
    }
}

/// Combines the host's defaults, what liblxc or the template has `written`, and the options.
pub(super) fn generate(new: &CreateContainer, written: ConfigFile) -> Result<ConfigFile> {
    let defaults = lxc_rs::global_config_item("lxc.default_config")
        .ok()
        .flatten();
    let defaults = defaults.map(|path| read_defaults(Path::new(&path)));
    let defaults = defaults.transpose()?.unwrap_or_default();
    let mut text = new.signature();
    // Comments are dropped, because liblxc repeats the template's arguments in them.
    for (file, item) in [&defaults, &written]
        .into_iter()
        .flat_map(|file| file.items().map(move |item| (file, item)))
    {
        let line = file.line(item.line).unwrap_or_default();
        // liblxc starts a template's configuration with the defaults.
        let is_repeated = std::ptr::eq(file, &written)
            && defaults
                .items()
                .any(|d| (&d.key, &d.value) == (&item.key, &item.value));
        if !is_repeated && !REPLACED.iter().any(|prefix| item.key.starts_with(prefix)) {
            text.extend([line.trim(), "\n"]);
        }
    }
    let mut config = ConfigFile::parse(text.as_bytes());
    if !matches!(new.source, ContainerSource::Template { .. }) && !include(&mut config, COMMON) {
        config.append("lxc.mount.auto", "cgroup:mixed proc:mixed sys:mixed");
        config.append("lxc.pty.max", "1024");
    }
    if new.unprivileged {
        let ids = id_range::first_ids().ok_or_else(|| failed("root has no subordinate IDs"))?;
        include(&mut config, USERNS);
        // With the writable /sys of that file, systemd-networkd waits for a udev that may never run.
        config.append("lxc.mount.auto", "sys:mixed");
        id_range::map_to(&mut config, ids);
    }
    if is_supported("pids.max") && config.get(PROCESS_LIMIT).is_none() {
        config.append(PROCESS_LIMIT, MOST_PROCESSES);
    }
    match &new.network {
        Some(network) => add_network(&mut config, network),
        None => config.append("lxc.net.0.type", "empty"),
    }
    for (key, value) in &new.converted {
        if key == PROCESS_LIMIT {
            config.remove(key);
        }
        config.append(key, value);
    }
    if needs_sigterm(new) && config.get("lxc.signal.halt").is_none() {
        config.append("lxc.signal.halt", "SIGTERM");
    }
    Ok(ConfigFile::parse(
        &[&config.to_bytes(), new.extra_config.as_bytes()].concat(),
    ))
}

/// Whether the container runs an application instead of an init system. As process 1, that would ignore LXC's SIGPWR.
fn needs_sigterm(new: &CreateContainer) -> bool {
    let is_init =
        |word: &str| word.ends_with("/init") || word == "init" || word.ends_with("systemd");
    (new.init_command()).is_some_and(|it| !it.split_whitespace().any(is_init))
}

fn include(config: &mut ConfigFile, file: &str) -> bool {
    let exists = Path::new(file).exists();
    if exists {
        config.append("lxc.include", file);
    }
    exists
}

fn add_network(config: &mut ConfigFile, network: &ContainerNetwork) {
    let mut set = |key: &str, value: &str| config.append(&format!("lxc.net.0.{key}"), value);
    let family = |ip: &IpAddr| if ip.is_ipv4() { "ipv4" } else { "ipv6" };
    set("type", "veth");
    set("name", "eth0");
    set("flags", "up");
    network.bridge.iter().for_each(|bridge| set("link", bridge));
    network
        .mac
        .iter()
        .for_each(|mac| set("hwaddr", &mac.to_string()));
    for address in &network.addresses {
        set(
            &format!("{}.address", family(&address.ip)),
            &address.to_string(),
        );
    }
    for gateway in &network.gateways {
        set(
            &format!("{}.gateway", family(gateway)),
            &gateway.to_string(),
        );
    }
}

/// Checks the user's settings.
pub(super) fn check_extra(lxcpath: &LxcPath, text: &str) -> Vec<Finding> {
    let problem = |line: &str| match line.split_once('=').map(|(key, _)| key.trim()) {
        // liblxc would see other lines than this check.
        _ if line.contains(['\r', '\0']) => {
            Some("it contains a bare CR or a NUL byte; save the file as UTF-8, with LF or CRLF")
        }
        _ if line.is_empty() || line.starts_with('#') => None,
        None => Some("it is not `key = value`"),
        Some(key) if key.starts_with("lxc.rootfs") || key == "lxc.ephemeral" => {
            Some("the root file system is always a permanent subvolume of the store")
        }
        Some(_) => None,
    };
    let own = text
        .lines()
        .zip(1..)
        .filter_map(|(line, number)| Some(format!("line {number}: {}", problem(line.trim())?)));
    let rejected = ConfigFile::parse(text.as_bytes()).check(lxcpath);
    own.chain(rejected.iter().map(ToString::to_string))
        .map(|what| {
            Finding::error(
                Code::ContainerConfig,
                "--config",
                what,
                "correct or remove the line",
            )
        })
        .chain(ineffective_limits(text))
        .collect()
}

/// liblxc ignores the limits of cgroup v1 on a host with v2.
fn ineffective_limits(text: &str) -> Vec<Finding> {
    let config = ConfigFile::parse(text.as_bytes());
    let is_unified = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let is_limit = |key: &str| {
        let controllers = ["blkio", "cpu", "cpuset", "hugetlb", "memory", "pids"];
        matches!(Vec::from_iter(key.split('.'))[..], ["lxc", "cgroup", it, _, ..] if controllers.contains(&it))
    };
    let ignored = config
        .items()
        .filter(|item| is_unified && is_limit(item.key));
    let warning = |key: &str| {
        let what = format!("{key} has no effect, because this host has cgroup v2");
        Finding::warning(
            Code::ContainerConfig,
            "--config",
            what,
            "use `lxc.cgroup2.`, as in lxc.cgroup2.memory.max",
        )
    };
    ignored.map(|item| warning(item.key)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn unreadable_lxc_defaults_are_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            read_defaults(&dir.path().join("absent"))
                .unwrap()
                .items()
                .count(),
            0
        );
        assert!(read_defaults(&crate::base::system::unreadable_path(dir.path())).is_err());
    }
}
