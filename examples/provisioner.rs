//! From blank disks to a replicated, mounted volume with a running container and a quota, and back.
//!
//! Each verb makes it so, and can be cancelled and repeated at any moment. Without arguments it boots two lab nodes and
//! runs itself on them, which needs neither root nor DRBD. On real nodes, adapt the constants and run as root:
//!
//! ```text
//! node2# provisioner replicate /dev/sdb
//! node1# provisioner serve /dev/sdb [CANCEL-AFTER-MS…]
//! node1# provisioner remove /dev/sdb      # erases the disk; then the same on node2
//! ```

#[path = "lab/provisioner.rs"]
mod lab;

use std::path::Path;
use std::time::Duration;

use btrfs_ops::{Bytes, Subvolume};
use drbd_conf::{MetaDisk, NodeView, ResourceFile, Section};
use drbd_nl::{AsyncDrbd, DiskState, Operation, ResourceName, State};
use lxc_rs::{AsyncContainer, CreateSpec, LxcPath, StartOptions};
use node_ops::mounts::{self, MountOptions, Overwrite};

type Result<T = bool> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const LIMIT: Duration = Duration::from_secs(120);
const NAME: &str = "volume1";
const DEVICE: &str = "/dev/drbd1";
const MOUNT: &str = "/srv/volume1";
const IMAGE: &str = "/run/image";

fn view(node: &str, disk: &str) -> Result<NodeView> {
    let resource = ResourceFile::new(NAME)
        .set(Section::Net, "protocol", "C")
        .set(Section::Disk, "c-fill-target", "2M")
        .volume(0, 1, disk, MetaDisk::Internal)
        .host("node1", "10.0.254.1:7801", Some(0))
        .host("node2", "10.0.254.2:7801", Some(1));
    Ok(resource.for_node(node)?)
}

/// Runs calls that have no async form. A repetition waits for them, like for any change of the resource.
async fn in_turn(drbd: &AsyncDrbd, work: impl FnOnce() -> Result + Send + 'static) -> Result {
    drbd.change(&NAME.parse()?, LIMIT, |_, _| work()).await?
}

async fn replicate(drbd: &AsyncDrbd, view: &NodeView) -> Result {
    Ok(view.ensure_metadata_async(drbd, LIMIT).await? | view.ensure_up_async(drbd, LIMIT).await?)
}

/// Makes this node the Primary of a resource that is in sync.
async fn promote(drbd: &AsyncDrbd) -> Result {
    let (resource, mut updates) = (ResourceName::new(NAME)?, drbd.watch().await?);
    // Only a peer that is connected and has told its state shows that no node has data yet.
    updates.wait_connect(&resource, LIMIT).await?;
    let is_new = |state: &State| state.resource(NAME).is_some_and(|it| it.day_zero().is_ok());
    let has_data = |state: &State| {
        let devices = state.resource(NAME).map(|it| &it.devices[..]);
        matches!(devices, Some([device]) if device.disk_state == DiskState::UpToDate)
    };
    let is_known = |state: &State| is_new(state) || has_data(state);
    updates.wait_for(LIMIT, is_known).await?;
    let name = resource.clone();
    let operation = match is_new(updates.state()) {
        true => Operation::InitializeFromHere { resource },
        false => Operation::Primary { resource },
    };
    let changed = drbd.ensure(&operation, LIMIT).await?;
    updates.wait_sync(&name, LIMIT).await?;
    Ok(changed)
}

fn mount() -> Result {
    let is_blank = mounts::find_btrfs(DEVICE.as_ref())?.is_none();
    if is_blank {
        mounts::mkfs_btrfs(DEVICE.as_ref(), NAME, Overwrite::Nothing, LIMIT)?;
    }
    std::fs::create_dir_all(MOUNT)?;
    let mounted = mounts::mount_btrfs(DEVICE.as_ref(), MOUNT.as_ref(), &MountOptions::new())?;
    Ok(is_blank | mounted.outcome.changed())
}

async fn serve(drbd: &AsyncDrbd, view: &NodeView) -> Result {
    let mut changed =
        replicate(drbd, view).await? | promote(drbd).await? | in_turn(drbd, mount).await?;
    let lxcpath = LxcPath::new(MOUNT)?;
    let web = AsyncContainer::new(&lxcpath, "web".parse()?);
    let spec = CreateSpec::new(web.name().clone())
        .config("lxc.net.0.type", "empty")
        .tree(IMAGE);
    changed |= AsyncContainer::ensure_created(&lxcpath, spec, LIMIT).await?;
    let rootfs = web.dir().join("rootfs");
    let limit = || {
        Ok(btrfs_ops::ensure_limit(
            &Subvolume::open(rootfs)?,
            Some(Bytes(20 << 20)),
        )?)
    };
    changed |= in_turn(drbd, limit).await?;
    Ok(changed | web.ensure_running(&StartOptions::new(), LIMIT).await?)
}

async fn remove(drbd: &AsyncDrbd, view: &NodeView, disk: String) -> Result {
    let mut changed = false;
    if Path::new(MOUNT).exists() {
        let web = AsyncContainer::new(&LxcPath::new(MOUNT)?, "web".parse()?);
        changed |= web.ensure_destroyed(LIMIT).await?;
        changed |= in_turn(drbd, || Ok(mounts::unmount(MOUNT.as_ref())?.changed())).await?;
    }
    changed |= view.ensure_down_async(drbd, LIMIT).await?;
    let erase = move || {
        let is_replica = drbd_md::probe(&drbd_md::Target::internal(&disk))?
            .metadata
            .is_some();
        if is_replica {
            node_ops::partitions::erase(disk.as_ref(), LIMIT)?;
        }
        Ok(is_replica)
    };
    Ok(changed | in_turn(drbd, erase).await?)
}

#[tokio::main(flavor = "current_thread")]
async fn on_this_node(verb: &str, disk: &str, cancellations: &[String]) -> Result<()> {
    node_ops::modules::load("drbd", &[("usermode_helper", "/bin/true")])?.done()?;
    let view = view(&node_ops::host::hostname()?.to_string_lossy(), disk)?;
    let drbd = AsyncDrbd::open().await?;
    let attempt = async || match verb {
        "replicate" => replicate(&drbd, &view).await,
        "serve" => serve(&drbd, &view).await,
        "remove" => remove(&drbd, &view, disk.to_owned()).await,
        _ => Err(format!("{verb}: the verbs are replicate, serve and remove").into()),
    };
    let mut times = cancellations.iter();
    loop {
        let time = times.next().map_or(Ok(u64::MAX), |ms| ms.parse())?;
        match tokio::time::timeout(Duration::from_millis(time), attempt()).await {
            Ok(changed) => {
                println!("{}", if changed? { "changed" } else { "unchanged" });
                return Ok(());
            }
            Err(_) => println!("cancelled after {time} ms"),
        }
    }
}

fn main() -> Result<()> {
    match &Vec::from_iter(std::env::args().skip(1))[..] {
        [] => lab::provision(),
        [verb, disk, cancellations @ ..] => on_this_node(verb, disk, cancellations),
        _ => Err("usage: provisioner [replicate|serve|remove DISK [CANCEL-AFTER-MS…]]".into()),
    }
}

#[cfg(test)]
#[tokio::test]
async fn first_promotion_initializes_the_volume_and_a_second_changes_nothing() -> Result<()> {
    let cluster = drbd_nl::testing::FakeCluster::new(drbd_nl::Dialect::V9, ["node1", "node2"]);
    for node in ["node1", "node2"] {
        cluster.add_disk(node, "/dev/sdb", 1 << 20);
        assert!(replicate(&cluster.drbd(node)?.into(), &view(node, "/dev/sdb")?).await?);
    }
    let drbd = cluster.drbd("node1")?.into();
    assert!(promote(&drbd).await?);
    assert!(cluster.state("node2").resources[0].is_in_sync());
    assert!(!(replicate(&drbd, &view("node1", "/dev/sdb")?).await? | promote(&drbd).await?));
    Ok(())
}
