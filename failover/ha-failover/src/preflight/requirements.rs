//! What the containers need from their host, as the active node publishes it and a standby keeps
//! it.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ha_container::{MountEntry, Usage, command_words, is_command};
use ha_core::stored;
use lxc_rs::ConfigFile;

use super::report::Subject;
use super::{authentication, bounded, cache};
use crate::control::cluster::Cluster;
use ha_core::files::read_json;
use ha_core::model::preflight::{Published, Requirements, Setting};
use ha_core::placement::Resource;

const FILE: &str = stored::REQUIREMENTS.name;

/// The mount options that decide whether a source must exist. Others may hold credentials.
const MOUNT_OPTIONS: [&str; 6] = [
    "bind",
    "rbind",
    "optional",
    "relative",
    "create=dir",
    "create=file",
];

/// Reads the requirements of the resources whose store is mounted here and responds.
pub(crate) fn read_on_host(subjects: &[Subject<'_>]) -> Published {
    let readable = subjects.iter().filter_map(|&(resource, facts)| {
        // The UUID is unknown while I/O is suspended.
        let fsid = facts.mount.store.as_ref()?.fsid.clone()?;
        let stopped = facts.containers.iter().filter(|(_, it)| it.kept_stopped);
        let needs = Requirements {
            kept_stopped: stopped.map(|(name, _)| name.clone()).collect(),
            with_uplink: ha_node::node::probe::bridges_with_uplink(),
            fsid: Some(fsid),
            authentication: authentication::checksums(facts),
            ..Requirements::default()
        };
        Some((resource.clone(), needs))
    });
    let resources = readable.collect();
    let lock = cache::path("store-hangs");
    let read = bounded::map(&lock, bounded::LIMIT, resources, |(resource, needs)| {
        let placed = resource.containers.iter().filter(|c| !c.guest);
        let containers = placed.filter_map(|c| {
            let config = lxc_rs::layout::config(&resource.lxcpath.join(&c.name)).ok()?;
            Some((c.name.clone(), settings(&config, &resource.mount)))
        });
        let containers = containers.collect();
        // The store may have been unmounted meanwhile.
        let device = |path: &Path| std::fs::metadata(path).ok().map(|it| it.dev());
        let mounted = resource.lxcpath.is_dir()
            && device(&resource.mount) != device(&resource.mount.join(".."));
        mounted.then_some((
            resource.name,
            Requirements {
                containers,
                ..needs
            },
        ))
    });
    read.into_iter().flatten().collect()
}

/// Stores the published requirements, and completes them with those stored earlier. Returns those of a failover.
pub(super) fn latest(
    cluster: &Cluster,
    subjects: &[Subject<'_>],
    published: &Published,
) -> Published {
    let state_dir = &cluster.placement().local.state_dir;
    let of =
        |&(r, _): &Subject<'_>| Some((r.name.clone(), to_start(update(state_dir, r, published)?)));
    subjects.iter().filter_map(of).collect()
}

/// The stored requirements of a failover.
pub(super) fn stored(state_dir: &Path, resource: &Resource) -> Option<Requirements> {
    read(state_dir, resource).map(to_start)
}

fn to_start(mut all: Requirements) -> Requirements {
    all.containers
        .retain(|name, _| !all.kept_stopped.contains(name));
    all
}

fn read(state_dir: &Path, resource: &Resource) -> Option<Requirements> {
    read_json(&state_dir.join(&resource.name).join(FILE))
        .ok()
        .flatten()
}

/// The host's links that the containers use, by the requirements that this node has last stored.
#[must_use]
pub fn required_links(cluster: &Cluster, resource: &Resource) -> BTreeSet<String> {
    let stored = stored(&cluster.placement().local.state_dir, resource);
    stored.map_or_else(BTreeSet::new, |it| links(&it, resource))
}

/// The bridges and parent links of the placed containers.
pub(super) fn links(requirements: &Requirements, resource: &Resource) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for container in &resource.containers {
        let settings = requirements
            .containers
            .get(&container.name)
            .into_iter()
            .flatten();
        let mut config = ConfigFile::default();
        settings.for_each(|it| config.append(&it.key, &it.value));
        let usage = Usage::of(Path::new("/"), &config);
        for (number, ..) in usage.networks().filter(|(_, part, _)| *part == "link") {
            let value = |part| usage.value(&format!("lxc.net.{number}.{part}"))?.to_str();
            // A `phys` link leaves the host, and a routed veth needs none.
            if matches!(value("type"), Some("veth" | "macvlan" | "ipvlan" | "vlan"))
                && value("veth.mode") != Some("router")
            {
                all.extend(value("link").map(str::to_owned));
            }
        }
    }
    all
}

fn update(state_dir: &Path, resource: &Resource, published: &Published) -> Option<Requirements> {
    let mut new = published.get(&resource.name).cloned();
    if let Some(new) = &mut new {
        new.authentication.clear();
    }
    // Without ssh, nothing would ever update a stored copy.
    if resource.nodes.values().all(|node| node.ssh.is_none()) {
        return new;
    }
    let path = state_dir.join(&resource.name).join(FILE);
    let kept = read(state_dir, resource);
    if new.is_some() && new != kept {
        let text = serde_json::to_vec(&new).expect("own types always serialize");
        // Not `write_json`, which would spend the reserve. An unwritable directory has its own finding.
        let _ = node_ops::files::replace(&path, &text);
    }
    new.or(kept)
}

fn settings(config: &ConfigFile, mount: &Path) -> Vec<Setting> {
    let store = [mount.canonicalize().unwrap_or_else(|_| mount.to_owned())];
    let root = Path::new("/");
    // The standby reads its own copy of an include that is not in the store.
    let mut on_host = config.included_files(root);
    on_host.retain(|file| !leads_into(file, &store));
    let mut items = config.expanded(root);
    items.retain(|item| {
        item.file
            .as_ref()
            .is_none_or(|file| !on_host.contains(file))
    });
    let mut lines: Vec<_> = items
        .into_iter()
        .map(|item| (item.key, item.value))
        .collect();
    let usage = Usage::of(mount, config);
    if (usage.value("lxc.mount.fstab")).is_some_and(|fstab| leads_into(fstab.as_ref(), &store)) {
        let entries = usage.fstab().iter();
        lines.extend(entries.map(|entry| ("lxc.mount.entry".into(), entry.to_line())));
    }
    // A path that is not UTF-8 cannot be sent, and stays unchecked.
    let public = lines
        .iter()
        .filter_map(|(key, value)| public_setting(key, value.to_str()?));
    public.collect()
}

/// The part of an item that the checks need; `None` if there is none.
pub(super) fn public_setting(key: &str, value: &str) -> Option<Setting> {
    let value = match key {
        _ if value.is_empty() => String::new(),
        _ if key.starts_with("lxc.environment") => "NAME=value".to_owned(),
        "lxc.init.cmd" | "lxc.execute.cmd" => return None,
        "lxc.mount.entry" => {
            let mut entry = MountEntry::parse(value.as_bytes())?;
            entry
                .source
                .to_str()
                .filter(|s| !s.contains('@') || !s.contains("//"))?;
            entry
                .options
                .retain(|option| MOUNT_OPTIONS.iter().any(|known| option == known));
            entry.options.push("defaults".into());
            entry.to_line().into_string().ok()?
        }
        _ if is_command(key) => {
            let program = command_words(value.as_bytes())
                .into_iter()
                .next()?
                .into_string()
                .ok();
            program.filter(|word| word.starts_with('/') && !word.contains(char::is_whitespace))?
        }
        _ => value.to_owned(),
    };
    let key = key.to_owned();
    Some(Setting { key, value })
}

/// Whether `path` is below one of the canonical `mounts`, even through a link that dangles while
/// nothing is mounted.
pub(super) fn leads_into(path: &Path, mounts: &[PathBuf]) -> bool {
    let real = node_ops::paths::resolve(path);
    mounts.iter().any(|mount| real.starts_with(mount))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::fs;

    #[test]
    fn config_sent_to_the_peer_inlines_files_on_the_store_and_omits_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let (root, store) = (dir.path().display(), dir.path().join("store"));
        fs::create_dir(&store).unwrap();
        fs::write(store.join("net"), "lxc.net.0.link = shared0").unwrap();
        fs::write(store.join("fstab"), "//nas/a a cifs password=SECRET").unwrap();
        fs::write(dir.path().join("net"), "lxc.net.1.link = local0").unwrap();
        let config = format!(
            "lxc.include = {root}/store/net\nlxc.include = {root}/net\nlxc.mount.fstab = {root}/store/fstab\n\
             lxc.environment = A=SECRET\nlxc.init.cmd = /init SECRET\nlxc.hook.mount = /hook SECRET\n\
             lxc.net.0.script.up = A=SECRET up\nlxc.mount.entry = https://a:SECRET@nas b davfs rw\n"
        );
        let all = settings(&ConfigFile::parse(config.as_bytes()), &store);
        let sent = serde_json::to_string(&all).unwrap();
        for part in ["shared0", "//nas/a", "/hook", &format!("{root}/net")] {
            assert!(sent.contains(part), "{part}: {sent}");
        }
        assert!(
            !sent.contains("SECRET") && !sent.contains("local0"),
            "{sent}"
        );
    }

    #[test]
    fn dangling_symlink_into_the_store_counts_as_inside_and_a_symlink_loop_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        for (link, target, inside) in [
            ("a", "store/data", true),
            ("b", "a", true),
            ("c", "other", false),
            ("d", "d", false),
        ] {
            std::os::unix::fs::symlink(target, root.join(link)).unwrap();
            let found = leads_into(&root.join(link).join("x"), &[root.join("store")]);
            assert_eq!(found, inside, "{link}");
        }
    }
}
