//! A manual switchover with the core crates: promote, mount, start, snapshot; then the same on the other node.
//!
//! Without arguments it boots two lab nodes and runs itself on them, which needs neither root nor DRBD. On real nodes,
//! as root, with the containers in `MOUNT/containers`:
//!
//! ```text
//! node1# manual_failover deactivate r0 /srv/store1 mysql
//! node2# manual_failover activate r0 /srv/store1 mysql
//! ```
//!
//! It neither fences nor rolls back; `ha-failover` adds that.

mod lab;

use std::path::{Path, PathBuf};
use std::time::Duration;

use btrfs_ops::{Access, Scope, Subvolume};
use drbd_nl::{Drbd, ResourceName};
use lxc_rs::{Container, LxcPath, StartOptions, State};
use node_ops::mounts::{self, MountOptions};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const TIMEOUT: Duration = Duration::from_secs(60);
const USAGE: &str = "usage: manual_failover [activate|deactivate RESOURCE MOUNT CONTAINER]";

fn activate(resource: &ResourceName, mount: &Path, name: &str) -> Result {
    let drbd = Drbd::open()?;
    let state = drbd.snapshot(TIMEOUT)?;
    let device = state
        .resources
        .iter()
        .find(|r| r.name == *resource)
        .and_then(|r| r.devices.first());
    let device = device.ok_or_else(|| format!("{resource} is not up on this node"))?;
    let device = PathBuf::from(format!("/dev/drbd{}", device.minor));

    drbd.primary(resource, TIMEOUT)?.done()?;
    println!("promoted {resource}");
    mounts::mount_btrfs(&device, mount, &MountOptions::new())?;
    println!("mounted {} at {}", device.display(), mount.display());

    let lxcpath = mount.join("containers");
    let container = Container::open(&LxcPath::new(&lxcpath)?, name)?;
    container.start(&StartOptions::new(), TIMEOUT)?.done()?;
    println!("{name} is {}", container.state()?);

    let store = Subvolume::open(mount)?;
    let snapshot = format!("{name}@{:.3}", jiff::Timestamp::now());
    let rootfs = Subvolume::open(lxcpath.join(name).join("rootfs"))?;
    rootfs.snapshot(&store, snapshot, Access::ReadOnly)?;
    for subvolume in btrfs_ops::subvolumes(&store, Scope::Below)? {
        println!("subvolume {}", subvolume?.path.display());
    }
    Ok(())
}

fn deactivate(resource: &ResourceName, mount: &Path, name: &str) -> Result {
    let container = Container::open(&LxcPath::new(mount.join("containers"))?, name)?;
    if container.state()? != State::Stopped {
        container.shutdown(TIMEOUT)?.done()?;
    }
    println!("{name} is {}", container.state()?);
    mounts::unmount(mount)?.done()?;
    println!("unmounted {}", mount.display());
    Drbd::open()?.secondary(resource, TIMEOUT)?.done()?;
    println!("demoted {resource}");
    Ok(())
}

fn in_the_lab() -> Result {
    let lab = lab::boot()?;
    for (node, verb) in [
        ("node1", "activate"),
        ("node1", "deactivate"),
        ("node2", "activate"),
    ] {
        println!("\n{node}# manual_failover {verb} r0 /srv/store1 mysql");
        let command = lab::this_program()?.args([verb, "r0", "/srv/store1", "mysql"]);
        print!("{}", lab.node(node).run_ok(command)?.stdout_text());
    }
    Ok(())
}

fn main() -> Result {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [verb, resource, mount, name] = &arguments[..] else {
        return if arguments.is_empty() {
            in_the_lab()
        } else {
            Err(USAGE.into())
        };
    };
    match verb.as_str() {
        "activate" => activate(&ResourceName::new(resource)?, mount.as_ref(), name),
        "deactivate" => deactivate(&ResourceName::new(resource)?, mount.as_ref(), name),
        _ => Err(USAGE.into()),
    }
}
