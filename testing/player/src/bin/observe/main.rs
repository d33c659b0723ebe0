//! Runs in a lab node, and writes its state as JSON. It changes nothing, apart from `--sync`.

mod kernel;
mod tree;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::Parser;
use player::observation::{
    Backups, Container, HOST_DIR, Kind, Observation, RETIRED, Replica, SERVICE_DIR, STREAMS, Store,
    Tree, VAULT, setting,
};

#[derive(Parser)]
struct Options {
    /// The file to write.
    output: PathBuf,
    /// Also reads the mounted stores.
    #[arg(long)]
    stores: bool,
    /// Flushes each store first, so that what is read is on the disks.
    #[arg(long)]
    sync: bool,
    /// Only reads this root file system.
    #[arg(long)]
    image: Option<PathBuf>,
}

fn main() -> io::Result<()> {
    let options = Options::parse();
    let json = match &options.image {
        Some(image) => serde_json::to_vec(&tree::root(image, fs::metadata(image)?.uid())?),
        None => serde_json::to_vec(&observe(&options)?),
    };
    fs::write(&options.output, json?)
}

fn observe(options: &Options) -> io::Result<Observation> {
    let processes = kernel::processes();
    let mut seen = Observation {
        host: tree::all(Path::new(HOST_DIR), 0)?,
        service: tree::all(Path::new(SERVICE_DIR), 0)?,
        replicas: kernel::replicas(&processes)?,
        commands: processes.commands,
        units: names(Path::new("/etc/systemd/system/multi-user.target.wants")),
        ..Observation::default()
    };
    for device in ["/dev/null", "/dev/urandom"] {
        (seen.host).insert(device.into(), tree::entry(Path::new(device), 0)?);
    }
    for (dir, endings) in [
        ("/etc/drbd.d", &[".res"][..]),
        ("/etc/ha-failover", &[".toml", "own.key"]),
    ] {
        let names = names(Path::new(dir)).into_iter();
        for name in names.filter(|name| endings.iter().any(|end| name.ends_with(end))) {
            let path = format!("{dir}/{name}");
            seen.files
                .extend(fs::read_to_string(&path).ok().map(|text| (path, text)));
        }
    }
    let kept = Path::new("/var/lib/ha-failover/.config");
    let rejected = names(kept)
        .into_iter()
        .filter(|name| name.ends_with(".rejected"));
    (seen.rejected).extend(rejected.flat_map(|name| fs::read_to_string(kept.join(name))));
    let mut targets = Vec::new();
    for top in [STREAMS, VAULT] {
        targets.extend((names(Path::new(top)).iter()).map(|store| format!("{top}/{store}")));
    }
    for replica in seen.replicas.values_mut() {
        let readable = options.stores && replica.primary && !replica.blocked;
        let Some(mount) = replica.mount.clone().filter(|_| readable) else {
            continue;
        };
        let store = store(Path::new(&mount), replica, options.sync);
        let local = format!("{mount}/backups");
        let listed = backups(Path::new(&local));
        // The agent may have taken the store away meanwhile.
        if kernel::mounts("self").iter().any(|it| it.point == mount) {
            replica.store = Some(store.map_err(|error| error.to_string()));
            seen.backups.insert(local, listed);
        }
    }
    for target in targets {
        let listed = backups(Path::new(&target));
        seen.backups.insert(target, listed);
    }
    Ok(seen)
}

/// The names in a directory that do not begin with a dot; none if it cannot be read.
fn names(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| !name.starts_with('.')).collect()
}

/// A backup is a directory or stream file that is named after its time.
fn backups(dir: &Path) -> Backups {
    let times = |container: &str| {
        let names = names(&dir.join(container)).into_iter();
        let times = names.map(|name| name.trim_end_matches(".stream").to_owned());
        let is_time =
            |name: &String| name.starts_with(|c: char| c.is_ascii_digit()) && !name.contains('.');
        times.filter(is_time).collect()
    };
    let containers = names(dir).into_iter();
    containers
        .map(|name| (name.clone(), times(&name)))
        .collect()
}

fn store(mount: &Path, replica: &Replica, sync: bool) -> io::Result<Store> {
    let held = File::open(mount)?;
    if sync {
        rustix::fs::syncfs(&held)?;
    }
    let mut store = Store {
        names: names(mount),
        ..Store::default()
    };
    for name in names(&mount.join("containers")) {
        let dir = mount.join("containers").join(&name);
        if dir.join("config").exists() {
            let container = container(&dir, replica.running.get(&name).copied())?;
            store.containers.insert(name, container);
        }
    }
    Ok(store)
}

fn container(dir: &Path, init: Option<u32>) -> io::Result<Container> {
    let config = fs::read_to_string(dir.join("config"))?;
    let map = setting(&config, "lxc.idmap").and_then(|map| map.split_whitespace().nth(2));
    let first_id = match map.and_then(|id| id.parse().ok()) {
        Some(id) => id,
        // The configuration of a move's original has no ID map, but its files keep their owners.
        None if config.starts_with(RETIRED) => {
            fs::metadata(dir.join("rootfs")).map_or(0, |root| root.uid())
        }
        None => 0,
    };
    Ok(Container {
        mode: fs::metadata(dir)?.mode() & 0o7777,
        root: root(dir, &config, first_id)?,
        beside: tree::read(dir, first_id, &|path| path.starts_with("data"))?,
        // It may stop meanwhile.
        mounted: init.and_then(|init| mounted(init).ok()),
        config,
    })
}

/// The root file system; of an overlay, its upper directory on top of the lower one.
fn root(dir: &Path, config: &str, first_id: u32) -> io::Result<Tree> {
    let layers = setting(config, "lxc.rootfs.path").and_then(|it| it.strip_prefix("overlay:"));
    let Some((lower, upper)) = layers.and_then(|it| it.split_once(':')) else {
        return tree::root(&dir.join("rootfs"), first_id);
    };
    let mut files = tree::root(Path::new(lower), first_id)?;
    files.extend(tree::root(Path::new(upper), first_id)?);
    // A deleted file is a device node without permissions in the upper directory.
    files.retain(|_, it| it.kind != Kind::Special || it.mode != 0);
    for file in files.values_mut() {
        (file.attributes).retain(|name, _| !name.starts_with("trusted.overlay."));
    }
    Ok(files)
}

fn mounted(init: u32) -> io::Result<Tree> {
    let mounts = kernel::mounts(&init.to_string());
    let points = mounts.iter().filter(|it| !it.deleted);
    let points = Vec::from_iter(points.filter_map(|it| it.point.strip_prefix("/mnt/")));
    let wanted = |path: &str| {
        let top = path.split('/').next().unwrap_or(path);
        top != "host" && points.contains(&top)
    };
    let tree = tree::read(Path::new(&format!("/proc/{init}/root/mnt")), 0, &wanted)?;
    let still_runs = !mounts.is_empty() && !kernel::mounts(&init.to_string()).is_empty();
    still_runs
        .then_some(tree)
        .ok_or(io::ErrorKind::NotFound.into())
}
