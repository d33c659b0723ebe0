//! Starts an empty container on a standby, with a real one's ID map, kinds of network and parent directories. That
//! finds needs which no list has, such as a kernel module that can no longer be loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::Path;
use std::time::Duration;

use ha_container::Usage;
use lxc_rs::{ConfigFile, Container, IdMap, LxcPath, Outcome, StartOptions};

use super::cache::{self, Entry};
use super::report::{Reports, Subject, is_active};
use crate::control::cluster::Cluster;
use ha_core::error::{Result, chain};
use ha_core::finding::{Code, Finding};
use ha_core::model::preflight::{Published, Requirements, Reuse};
use ha_core::model::readiness::Blocks;
use ha_core::placement::Resource;
use ha_core::runtime;
use ha_node::state::lock::Lock;

/// Seconds until a passed rehearsal is repeated, and a failed one.
const PASS_LASTS: u64 = 3600;
const FAILURE_LASTS: u64 = 60;
/// The cache entry of a rehearsal in the background, and for how many seconds it prevents another.
const STARTED: &str = "rehearsal-started";
const START_LASTS: u64 = 60;
const DEADLINE: Duration = Duration::from_secs(15);
const NAME: &str = "ha-rehearsal";

/// The settings of an empty container, with the first real one that has them.
type Profiles = BTreeMap<Vec<(String, String)>, String>;

struct Rehearsal<'a> {
    resource: &'a Resource,
    profiles: Profiles,
    inputs: u64,
}

/// Adds the cached results. Missing ones are obtained now if `reuse` allows no result, and otherwise in the background.
pub(super) fn check(
    cluster: &Cluster,
    subjects: &[Subject<'_>],
    known: &Published,
    reuse: Reuse,
    reports: &mut Reports,
) {
    let mut due = false;
    for (resource, facts) in subjects {
        let report = reports.entry(resource.name.clone()).or_default();
        // A known fault would only be reported twice, and a hung path would hang the rehearsal.
        let hopeless = report
            .findings
            .iter()
            .any(|f| f.blocks() >= Blocks::Container);
        let needs = known
            .get(&resource.name)
            .filter(|_| report.requirements_checked && !hopeless);
        let Some(rehearsal) = needs
            .filter(|_| !is_active(facts))
            .and_then(|n| Rehearsal::new(resource, n))
        else {
            continue;
        };
        let cached = rehearsal.cached();
        let failed = cached
            .as_ref()
            .is_some_and(|entry| !entry.findings.is_empty());
        let entry = if reuse == Reuse::Nothing || (reuse == Reuse::Passes && failed) {
            rehearsal.run().or(cached)
        } else {
            due |= reuse == Reuse::Recent && !cached.as_ref().is_some_and(is_recent);
            cached
        };
        report.rehearsal_age_s = entry.as_ref().map(Entry::age_s);
        report
            .findings
            .extend(entry.into_iter().flat_map(|entry| entry.findings));
    }
    if let Some(start) = cluster.rehearser.as_ref().filter(|_| due)
        && Entry::read(STARTED, 0).is_none_or(|started| started.age_s() >= START_LASTS)
    {
        Entry::new(0, Vec::new()).store(STARTED);
        start();
    }
}

/// Rehearses each store of which this node is a standby, unless that was done recently. Later
/// [`status`](crate::status) queries show the results. Blocks for about a second for each kind of container.
///
/// # Errors
///
/// If the cluster is simulated.
pub fn rehearse(cluster: &Cluster) -> Result<()> {
    cluster.require_host("a rehearsal")?;
    let placement = cluster.placement();
    for resource in placement
        .resources
        .iter()
        .filter(|r| r.has_data(cluster.name()))
    {
        let drbd = cluster.node(&resource.name)?.drbd().ok().flatten();
        let needs = super::requirements::stored(&placement.local.state_dir, resource);
        if drbd.is_some_and(|drbd| drbd.primary_peer().is_some())
            && let Some(rehearsal) = needs.and_then(|needs| Rehearsal::new(resource, &needs))
            && !rehearsal.cached().as_ref().is_some_and(is_recent)
        {
            cluster
                .guard
                .begin(ha_node::child::MAIN, "rehearse", DEADLINE * 60);
            rehearsal.run();
        }
    }
    cache::remove(STARTED);
    Ok(())
}

fn is_recent(entry: &Entry) -> bool {
    entry.age_s()
        < if entry.findings.is_empty() {
            PASS_LASTS
        } else {
            FAILURE_LASTS
        }
}

impl<'a> Rehearsal<'a> {
    fn new(resource: &'a Resource, needs: &Requirements) -> Option<Self> {
        let mut profiles = Profiles::new();
        for container in &resource.containers {
            let mut config = ConfigFile::default();
            let Some(settings) = needs.containers.get(&container.name) else {
                continue;
            };
            settings
                .iter()
                .for_each(|s| config.append(&s.key, &s.value));
            let profile = profile(&Usage::of(Path::new("/"), &config));
            profiles
                .entry(profile)
                .or_insert_with(|| container.name.clone());
        }
        let access = |dir: &Path| fs::metadata(dir).ok().map(|m| (m.mode(), m.uid(), m.gid()));
        let parents: Vec<_> = resource.mount.ancestors().skip(1).map(access).collect();
        // A kernel upgrade removes the running kernel's modules.
        let stamps = [
            "/lib/modules",
            "/etc/ld.so.cache",
            "/etc/subuid",
            "/etc/subgid",
        ]
        .map(cache::stamp);
        let inputs = cache::hash((&profiles, &resource.mount, parents, stamps));
        (!profiles.is_empty()).then_some(Rehearsal {
            resource,
            profiles,
            inputs,
        })
    }

    fn name(&self) -> String {
        format!("rehearsal-{}", self.resource.name)
    }

    fn cached(&self) -> Option<Entry> {
        Entry::read(&self.name(), self.inputs)
    }

    /// Returns `None` if another rehearsal is running, or this one could not be set up.
    fn run(&self) -> Option<Entry> {
        let lock = cache::path("rehearsal");
        ha_core::files::make_dirs(&lock).ok()?;
        let _lock = Lock::take(&lock, "rehearse").ok()?;
        let mut findings = Vec::new();
        for (settings, container) in &self.profiles {
            findings.extend(start_empty(settings, &self.resource.mount).ok()?.map(|why| {
                Finding::error(
                    Code::RequirementMissing,
                    format!("container {container}"),
                    format!("an empty container with its ID map, networks and parent directories does not start: {why}"),
                    "remove that cause; `failover init --check` tries again",
                )
            }));
        }
        Some(Entry::new(self.inputs, findings).store(&self.name()))
    }
}

/// The settings that decide what a start needs from the kernel. The interfaces stay down, and have no addresses.
fn profile(usage: &Usage) -> Vec<(String, String)> {
    const OF_NETWORK: [&str; 5] = ["type", "link", "veth.mode", "macvlan.mode", "ipvlan.mode"];
    let value = |key: &str| Some((key.to_owned(), usage.value(key)?.to_str()?.to_owned()));
    let mut settings = Vec::from_iter(value("lxc.apparmor.profile"));
    let mut networks = BTreeSet::new();
    for setting in usage.settings() {
        match setting.key.split('.').collect::<Vec<_>>()[..] {
            ["lxc", "idmap"] => settings.push((
                setting.key.clone(),
                setting.value.to_string_lossy().into_owned(),
            )),
            ["lxc", "net", number, "type"] => _ = networks.insert(number),
            _ => {}
        }
    }
    for number in networks {
        let of = |part: &str| value(&format!("lxc.net.{number}.{part}"));
        // The other kinds would take an interface or a VLAN from the host.
        if of("type").is_some_and(|(_, kind)| ["veth", "macvlan", "ipvlan"].contains(&&*kind)) {
            settings.extend(OF_NETWORK.into_iter().filter_map(of));
        }
    }
    if settings.iter().all(|(key, _)| !key.starts_with("lxc.net.")) {
        settings.push(("lxc.net.0.type".into(), "empty".into()));
    }
    settings
}

/// Returns why the start failed. One that times out proves nothing.
fn start_empty(settings: &[(String, String)], mount: &Path) -> std::io::Result<Option<String>> {
    // Beside the runtime directory, which a container's mapped root may not enter.
    let lxcpath = runtime::resolve("/run/ha-failover/rehearsal");
    let lxcpath = lxcpath
        .parent()
        .unwrap_or(&lxcpath)
        .with_extension("rehearsal");
    let open = || LxcPath::spelled(&lxcpath).and_then(|path| Container::open(&path, NAME));
    // A killed rehearsal may have left it running.
    let _ = open().map(|container| container.stop(DEADLINE));
    let (home, root) = (lxcpath.join(NAME), lxcpath.join(NAME).join("rootfs"));
    let make = |dir: &Path| node_ops::files::make_dirs(dir, 0o755).map_err(std::io::Error::other);
    [&lxcpath, &home, &root]
        .into_iter()
        .try_for_each(|dir| make(dir))?;
    ["dev", "proc", "store"]
        .into_iter()
        .try_for_each(|dir| make(&root.join(dir)))?;
    let maps = settings.iter().filter(|(key, _)| key == "lxc.idmap");
    let map = IdMap::of(maps.map(|(_, value)| value.as_ref()));
    let (user, group) = map.map_or((None, None), |map| (map.user(0), map.group(0)));
    lchown(&root, user.or(Some(0)), group.or(Some(0)))?;
    let mut config = ConfigFile::default();
    let mut bind = |source: &Path, target: &str, how: &str| {
        let source = source
            .to_string_lossy()
            .replace('\\', "\\134")
            .replace(' ', "\\040")
            .replace('\t', "\\011");
        config.append(
            "lxc.mount.entry",
            format!("{source} {target} none {how} 0 0"),
        );
    };
    // The host's own programs provide an init.
    for name in ["usr", "bin", "lib", "lib64"] {
        let source = Path::new("/").join(name);
        match fs::read_link(&source) {
            Ok(_) if root.join(name).is_symlink() => {}
            Ok(target) => symlink(target, root.join(name))?,
            Err(_) if source.is_dir() => {
                make(&root.join(name))?;
                bind(&source, name, "rbind");
            }
            Err(_) => {}
        }
    }
    // Reaching the mount point needs the same rights as reaching a root file system below it.
    if mount.is_dir() {
        bind(mount, "store", "bind");
    }
    config.append("lxc.rootfs.path", format!("dir:{}", root.display()));
    config.append("lxc.init.cmd", "/bin/sleep 20");
    config.append("lxc.console.path", "none");
    settings
        .iter()
        .for_each(|(key, value)| config.append(key, value));
    node_ops::files::replace(&home.join("config"), &config.to_bytes())
        .map_err(std::io::Error::other)?;
    let container = open().map_err(std::io::Error::other)?;
    let started = container.start(&StartOptions::new(), DEADLINE);
    let _ = container.stop(DEADLINE);
    match started {
        Ok(Outcome::Done(())) => Ok(None),
        Err(e) if e.kind() != lxc_rs::ErrorKind::Timeout => Ok(Some(chain(&e))),
        _ => Err(std::io::ErrorKind::TimedOut.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rehearsal_has_no_address_hook_or_interface_of_the_host() {
        let config = ConfigFile::parse(
            b"lxc.idmap = u 0 100000 65536\nlxc.hook.pre-start = /bin/hook\nlxc.net.0.type = phys\nlxc.net.0.link = eth1\n\
              lxc.net.1.type = veth\nlxc.net.1.link = br0\nlxc.net.1.flags = up\nlxc.net.1.hwaddr = 00:16:3e:00:00:14\n\
              lxc.net.1.ipv4.address = 10.1.0.20/24\nlxc.net.1.veth.pair = veth-app\n",
        );
        let expected = [
            ("lxc.idmap", "u 0 100000 65536"),
            ("lxc.net.1.type", "veth"),
            ("lxc.net.1.link", "br0"),
        ];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(profile(&Usage::of(Path::new("/"), &config)), expected);
    }
}
