//! What a draft is made from.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;
use drbd_conf::Config;
use drbd_nl::{Drbd, Role};
use lxc_rs::{Rootfs, layout};
use node_ops::mounts::Mount;

use crate::control::peer::Ssh;
use ha_core::error::{Error, ErrorKind, Result};

/// The block devices of DRBD (`DRBD_MAJOR`, major.h).
const DRBD_MAJOR: u32 = 147;
/// Mount options that need not be carried over: the kernel's defaults, and what it detects, which may differ between the nodes.
const IMPLIED_OPTIONS: &str = "rw relatime seclabel ssd space_cache subvolid";
/// Mount options for a repair, which must not apply to every later mount, and those that a placement cannot have.
const DROPPED_OPTIONS: &str = "ro degraded clear_cache rescan_uuid_tree skip_balance rescue usebackuproot nologreplay noexec nosymfollow";
/// How far below a mount point containers are looked for.
const DEEP: u32 = 3;
/// How long DRBD may take to answer.
const ANSWER: Duration = Duration::from_secs(10);

/// This machine, as far as a placement is about it.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) node: String,
    pub(super) conf: Config,
    /// What is mounted from DRBD's devices.
    pub(super) mounts: Vec<Mounted>,
    pub(super) fstab: String,
    /// The resources in the kernel, by name.
    pub(super) running: BTreeMap<String, Running>,
    /// The names and addresses of other nodes to which ssh leads without a question.
    pub(super) reached: BTreeSet<String>,
    /// Where LXC looks for containers that nothing else is said of.
    pub(super) lxcpath: PathBuf,
}

#[derive(Clone, Debug)]
pub(super) struct Mounted {
    pub(super) minor: u32,
    pub(super) point: PathBuf,
    pub(super) fs_type: String,
    /// What of the file system is mounted.
    pub(super) subvolume: PathBuf,
    pub(super) options: Vec<String>,
    /// The options that the placement does not get.
    pub(super) dropped_options: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Running {
    pub(super) primary: bool,
    /// The other node that is Primary.
    pub(super) serves: Option<String>,
    /// The kernel holds its I/O.
    pub(super) suspended: bool,
}

impl Machine {
    pub(super) fn look(conf: Config) -> Result<Self> {
        let observe = |e: node_ops::Error| Error::host(ErrorKind::Observe, e);
        let node = node_ops::host::hostname().map_err(observe)?;
        let node = node.to_string_lossy().into_owned();
        let table = node_ops::mounts::table().map_err(observe)?;
        let system = lxc_rs::ConfigFile::read("/etc/lxc/lxc.conf").unwrap_or_default();
        let lxcpath = system.get("lxc.lxcpath").map(PathBuf::from);
        Ok(Machine {
            reached: reached(&conf, &node),
            running: running(&conf, &node)?,
            mounts: table.iter().filter_map(Mounted::of).collect(),
            fstab: bounded_read::read_to_string("/etc/fstab", Limit::CONFIG).unwrap_or_default(),
            lxcpath: lxcpath.unwrap_or_else(|| "/var/lib/lxc".into()),
            node,
            conf,
        })
    }

    /// The mount point that fstab gives a resource.
    pub(super) fn in_fstab<'a>(
        &self,
        resource: &str,
        devices: impl Iterator<Item = (u32, &'a Path)>,
    ) -> Option<PathBuf> {
        let by_resource = format!("/dev/drbd/by-res/{resource}/");
        let mut names: Vec<PathBuf> = Vec::new();
        for (minor, device) in devices {
            names.extend([device.to_owned(), format!("/dev/drbd{minor}").into()]);
        }
        let lines = self.fstab.lines().map(str::trim);
        let lines = lines.filter(|line| !line.starts_with('#'));
        lines
            .map(|line| line.split_whitespace().collect::<Vec<_>>())
            .find_map(|words| match words[..] {
                [device, point, ..] if point.starts_with('/') => {
                    let ours = device.starts_with(&by_resource)
                        || names.iter().any(|name| name == Path::new(device));
                    ours.then(|| point.into())
                }
                _ => None,
            })
    }

    /// How the mounts of a store would differ after a switchover.
    pub(super) fn mount_changes(&self, store: &Mounted) -> Vec<String> {
        let others = self
            .mounts
            .iter()
            .filter(|it| it.minor == store.minor && it.point != store.point);
        let others = others.map(|it| {
            let point = it.point.display();
            format!("the store is also mounted at {point}, which blocks a switchover, and is not mounted on the next node")
        });
        let options = store.dropped_options.iter();
        let options = options.map(|it| format!("the mount option `{it}` is not carried over"));
        others.chain(options).collect()
    }

    /// Directories of containers that are not in the store, and whose root file systems are.
    pub(super) fn outside(&self, mount: &Path) -> Vec<String> {
        let below = |path: &Path| {
            let real = path.canonicalize();
            real.as_deref().unwrap_or(path).starts_with(mount)
        };
        let names = layout::containers(&self.lxcpath).unwrap_or_default();
        let dirs = names.iter().map(|name| self.lxcpath.join(name));
        dirs.filter(|dir| !below(dir))
            .filter(|dir| {
                let config = layout::config(dir).unwrap_or_default();
                let rootfs = Rootfs::of_items(&config.expanded(Path::new("/")));
                rootfs.is_some_and(|rootfs| rootfs.layers().into_iter().any(below))
            })
            .map(|dir| dir.display().to_string())
            .collect()
    }
}

impl Mounted {
    fn of(mount: &Mount) -> Option<Self> {
        let device = mount.source_device().filter(|d| d.major == DRBD_MAJOR)?;
        let options = [&mount.options, &mount.super_options].map(|o| o.to_string_lossy());
        let is_among = |option: &str, names: &str| {
            let word = option.split('=').next().unwrap_or_default();
            names.split(' ').any(|name| name == word)
        };
        let options = options.iter().flat_map(|all| all.split(','));
        let chosen = options.filter(|it| !is_among(it, IMPLIED_OPTIONS) && *it != "subvol=/");
        let (mut dropped_options, options): (Vec<_>, _) = chosen
            .map(str::to_owned)
            .partition(|it| is_among(it, DROPPED_OPTIONS));
        dropped_options.dedup();
        Some(Mounted {
            minor: device.minor,
            point: mount.mount_point.clone(),
            fs_type: mount.fs_type.to_string_lossy().into_owned(),
            subvolume: mount.root.clone(),
            options,
            dropped_options,
        })
    }
}

/// What DRBD has; nothing while its module is not loaded.
fn running(conf: &Config, node: &str) -> Result<BTreeMap<String, Running>> {
    let state = match Drbd::open().and_then(|drbd| drbd.snapshot(ANSWER)) {
        Ok(state) => state,
        Err(e) if e.kind() == drbd_nl::ErrorKind::ModuleNotLoaded => return Ok(BTreeMap::new()),
        Err(e) => {
            let kind = match e.kind() {
                drbd_nl::ErrorKind::Permission => ErrorKind::Permission,
                _ => ErrorKind::Observe,
            };
            return Err(Error::new(kind, "DRBD's state cannot be read").caused_by(e));
        }
    };
    let seen = state.resources.iter().map(|resource| {
        let mut others = resource.connections.iter();
        let serves = others.find(|c| c.peer_role == Role::Primary);
        // DRBD 8.4 has one connection, and no name for it.
        let view = conf.resource(&resource.name);
        let view = view.and_then(|r| r.for_node(node).ok());
        let only = view.and_then(|v| Some(v.peers.first()?.name.to_string()));
        let running = Running {
            primary: resource.role == Role::Primary,
            serves: serves.and_then(|c| {
                let name = c.name.as_ref().and_then(|name| name.as_str());
                name.map(str::to_owned).or(only)
            }),
            suspended: resource.suspended.any(),
        };
        (resource.name.to_string(), running)
    });
    Ok(seen.collect())
}

/// Tries the names of the other nodes, and their addresses, all at once.
fn reached(conf: &Config, node: &str) -> BTreeSet<String> {
    let views = conf.resources.iter().filter_map(|r| r.for_node(node).ok());
    let ways: BTreeSet<String> = views
        .flat_map(|view| view.peers)
        .flat_map(|peer| {
            let addresses = peer.paths.iter().map(|(_, theirs)| theirs.socket.ip());
            let addresses: Vec<_> = addresses.map(|ip| ip.to_string()).collect();
            [peer.name.to_string()].into_iter().chain(addresses)
        })
        .collect();
    std::thread::scope(|scope| {
        let tried: Vec<_> = ways
            .iter()
            .map(|way| (way, scope.spawn(move || Ssh::leads_to(way))))
            .collect();
        let tried = tried.into_iter();
        tried
            .filter_map(|(way, tried)| tried.join().unwrap_or(false).then(|| way.clone()))
            .collect()
    })
}

/// The directories below a mounted store that hold containers, with their names.
pub(super) fn lxcpaths(mount: &Path) -> Vec<(PathBuf, Vec<String>)> {
    let mut found = Vec::new();
    below(mount, 0, &mut found);
    found
}

fn below(dir: &Path, depth: u32, found: &mut Vec<(PathBuf, Vec<String>)>) {
    let mut names = layout::containers(dir).unwrap_or_default();
    // Other programs call a file `config`, too.
    names.retain(|name| {
        let config = layout::config(&dir.join(name)).unwrap_or_default();
        let mut items = config.items();
        items.any(|item| item.key.starts_with("lxc."))
    });
    if depth < DEEP {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if directory && !name.starts_with('.') && !names.contains(&name) {
                below(&entry.path(), depth + 1, found);
            }
        }
    }
    if !names.is_empty() {
        found.push((dir.to_owned(), names));
    }
}
