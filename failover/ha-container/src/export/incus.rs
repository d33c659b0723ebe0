//! Converts the `index.yaml` or `backup.yaml` of an export of Incus or LXD.

use std::collections::BTreeMap;
use std::io;

use yaml_rust2::scanner::{Scanner, Token, TokenType};
use yaml_rust2::{Yaml, YamlLoader};

use super::settings::Export;
use crate::error::invalid;

/// The beginnings of the keys that concern only Incus.
const WITHOUT_EFFECT: [&str; 9] = [
    "boot.autostart",
    "cloud-init.",
    "cluster.",
    "image.",
    "migration.",
    "security.protection.",
    "snapshots.",
    "user.",
    "volatile.",
];

/// The properties of a device that tell which one it is, and hold no secret.
const HARMLESS: [&str; 7] = [
    "connect", "listen", "network", "parent", "path", "source", "type",
];

type Table = BTreeMap<String, String>;

pub(super) fn convert(text: &str) -> io::Result<Export> {
    // The exports have no aliases, which could expand without bound.
    if Scanner::new(text.chars()).any(|Token(_, token)| matches!(token, TokenType::Alias(_))) {
        return Err(invalid("the description of the export has YAML aliases"));
    }
    let documents = YamlLoader::load_from_str(text)
        .map_err(|error| invalid(format!("the description of the export is damaged: {error}")))?;
    let top = documents.first().unwrap_or(&Yaml::Null);
    // The index has the content of the other file under this key.
    let backup = first_of(top, &["config"]).unwrap_or(top);
    let instance = first_of(backup, &["container", "instance"]).unwrap_or(&Yaml::Null);
    let part = |keys| first_of(instance, keys).unwrap_or(&Yaml::Null);
    let config = table(part(&["expanded_config", "config"]));

    let mut export = Export {
        unprivileged: !config
            .get("security.privileged")
            .is_some_and(|it| is_true(it)),
        ..Export::default()
    };
    for (key, value) in &config {
        setting(&mut export, key, value);
    }
    memory(&mut export, &config);
    scalar(&instance["architecture"]).inspect(|name| export.architecture(name));
    let devices = part(&["expanded_devices", "devices"])
        .as_hash()
        .into_iter()
        .flatten();
    let devices =
        BTreeMap::from_iter(devices.filter_map(|(name, it)| Some((scalar(name)?, table(it)))));
    let mut has_interface = false;
    for (name, device) in &devices {
        let property = |key: &str| device.get(key).map_or("", String::as_str);
        match property("type") {
            "none" => {}
            "disk" if property("path") == "/" => {
                device
                    .get("size")
                    .iter()
                    .for_each(|size| export.ignore("the size of the root disk", size));
            }
            "nic" if !std::mem::replace(&mut has_interface, true) => {
                interface(&mut export, name, device, &config)
            }
            _ => {
                let shown = device
                    .iter()
                    .filter(|(key, _)| HARMLESS.contains(&key.as_str()));
                let all = Vec::from_iter(shown.map(|(key, value)| format!("{key}={value}")));
                export.lack(&format!("device {name}"), &all.join(","));
            }
        }
    }
    if let Some(count @ 1..) = backup["snapshots"].as_vec().map(Vec::len) {
        export.lack("snapshots", &count.to_string());
    }
    Ok(export)
}

fn setting(export: &mut Export, key: &str, value: &str) {
    match key {
        "limits.memory" | "limits.memory.enforce" | "limits.memory.swap" => {}
        "limits.processes" => export.limit("pids.max", value.parse().ok(), (key, value)),
        "limits.cpu" => match value.parse::<u16>() {
            Ok(count @ 1..) => export.limit_cpus(count.into()),
            _ => export.ignore(key, value),
        },
        "security.nesting" if is_true(value) => export.allow_nesting(),
        "security.nesting" | "security.privileged" => {}
        _ if WITHOUT_EFFECT.iter().any(|it| key.starts_with(it)) => {}
        _ if key.starts_with("oci.") && export.init(&init_key(key), value) => {}
        _ if key.starts_with("environment.") => export.lack(key, "a variable"),
        _ if key.starts_with("linux.") => export.lack(key, value),
        _ if ["oci.", "raw.", "systemd."]
            .iter()
            .any(|it| key.starts_with(it)) =>
        {
            export.lack_unseen(key)
        }
        _ if ["boot.", "limits.", "security."]
            .iter()
            .any(|it| key.starts_with(it)) =>
        {
            export.ignore(key, value)
        }
        _ => export.ignore_unseen(key),
    }
}

fn init_key(key: &str) -> String {
    key.replace("oci.entrypoint", "oci.cmd")
        .replace("oci.", "lxc.init.")
}

/// With a memory limit, Incus allows no swap unless that has a size of its own.
fn memory(export: &mut Export, config: &Table) {
    let Some(limit) = config.get("limits.memory") else {
        return;
    };
    let is_soft = (config.get("limits.memory.enforce")).is_some_and(|it| it == "soft");
    let file = if is_soft { "memory.high" } else { "memory.max" };
    export.limit(file, bytes(limit), ("limits.memory", limit));
    if !is_soft && bytes(limit).is_some() {
        let swap = config.get("limits.memory.swap").filter(|it| !is_true(it));
        let swap = swap.and_then(|it| bytes(it)).unwrap_or(0);
        export.set("lxc.cgroup2.memory.swap.max", &swap);
    }
}

fn interface(export: &mut Export, name: &str, device: &Table, config: &Table) {
    for property in ["hwaddr", "name"]
        .into_iter()
        .filter(|it| !device.contains_key(*it))
    {
        let generated = config.get(&format!("volatile.{name}.{property}"));
        generated
            .iter()
            .for_each(|value| _ = export.interface(property, value));
    }
    for (property, value) in device {
        let (key, shown) = (format!("device {name}"), format!("{property}={value}"));
        match property.as_str() {
            "type" | "network" | "nictype" | "parent" => {}
            _ if export.interface(property, value) => {}
            _ if property.starts_with("vlan") || property.starts_with("security.") => {
                export.lack(&key, &shown)
            }
            _ => export.ignore(&key, &shown),
        }
    }
}

fn first_of<'a>(parent: &'a Yaml, keys: &[&str]) -> Option<&'a Yaml> {
    keys.iter().map(|key| &parent[*key]).find(|it| it.is_hash())
}

fn table(yaml: &Yaml) -> Table {
    let entries = yaml.as_hash().into_iter().flatten();
    entries
        .filter_map(|(key, value)| scalar(key).zip(scalar(value)))
        .collect()
}

fn scalar(yaml: &Yaml) -> Option<String> {
    match yaml {
        Yaml::String(text) | Yaml::Real(text) => Some(text.clone()),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(flag) => Some(flag.to_string()),
        _ => None,
    }
}

fn is_true(value: &str) -> bool {
    ["true", "1", "yes", "on"]
        .iter()
        .any(|it| value.eq_ignore_ascii_case(it))
}

/// A size such as `512MB` or `2GiB`.
fn bytes(value: &str) -> Option<u64> {
    parse_size::parse_size(value).ok().filter(|it| *it > 0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const BACKUP: &str = "container:
  config:
    limits.memory: 1GB
  expanded_config:
    environment.TOKEN: secret
    image.os: Debian
    limits.cpu: \"2\"
    limits.cpu.allowance: 50%
    limits.memory: 2GiB
    raw.lxc: lxc.environment = KEY=secret
    volatile.eth0.hwaddr: 00:16:3e:00:00:07
  expanded_devices:
    data:
      path: /data
      source: /tank
      type: disk
    eth0:
      name: eth0
      network: incusbr0
      type: nic
    root:
      path: /
      type: disk
snapshots:
- name: snap0
";

    #[test]
    fn the_backup_file_and_the_index_file_convert_to_the_same_settings() {
        let export = convert(BACKUP).unwrap();
        let settings = Vec::from_iter(export.settings.iter().map(|(_, value)| value.as_str()));
        assert_eq!(settings, ["200000 100000", "2147483648", "0"]);
        assert_eq!(
            (export.mac, export.unprivileged),
            (Some([0, 0x16, 0x3e, 0, 0, 7]), true)
        );
        assert_eq!(
            export.lacks,
            [
                "environment.TOKEN: a variable",
                "raw.lxc",
                "device data: path=/data,source=/tank,type=disk",
                "snapshots: 1"
            ]
        );
        assert_eq!(export.ignored, ["limits.cpu.allowance: 50%"]);
        let index = format!("name: web\nconfig:\n  {}", BACKUP.replace('\n', "\n  "));
        assert_eq!(convert(&index).unwrap(), export);
    }

    #[test]
    fn malformed_yaml_and_aliases_are_refused() {
        for text in ["a: &a [1]\nb: [*a, *a]", "a: [1", "\ta:\n b"] {
            assert!(convert(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_have_decimal_and_binary_units() {
        let sizes = ["512MB", "1 KiB", "7", "50%", "99999999999TiB", "GB"].map(bytes);
        assert_eq!(
            sizes,
            [Some(512_000_000), Some(1024), Some(7), None, None, None]
        );
    }
}
