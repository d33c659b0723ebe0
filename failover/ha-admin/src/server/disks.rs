//! Inspects and clears this node's block devices.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use drbd_conf::MetaDisk;
use drbd_md::{Signature, Target, Uuid};
use drbd_nl::{Minor, Operation};
use ha_core::human;
use ha_failover::facts::{Disk, Role};
use ha_failover::{Node, Placement, Result};
use ha_node::state::ledger::StateDir;
use node_ops::partitions::{self, Label, Zeroing};

use super::local::{Local, when_unlocked};
use crate::base::error::{Context, failed};
use crate::base::system::{self, entries, file_name};
use crate::protocol::{DiskInfo, Format, Layout, ZeroProgress};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The work of one call, after which the operation can be cancelled.
const ZEROING: Duration = Duration::from_secs(5);

pub(super) fn inspect(local: &Local, path: &Path, slot: Option<u32>) -> Result<DiskInfo> {
    let device = match partitions::locate(path) {
        Some((disk, 1)) if !path.exists() && slot.is_none() => disk,
        _ => path.to_owned(),
    };
    let shown = device.display();
    let remedy = "`lsblk` lists the node's devices";
    fs::metadata(&device)
        .context(&shown)
        .map_err(|e| e.remedy(remedy))?;
    let real = partitions::sysfs(&device)
        .filter(|dir| device.is_absolute() && !file_name(dir).starts_with("drbd"));
    let real = real.ok_or_else(|| {
        failed(format!(
            "{shown} is not the path of a disk, partition or logical volume"
        ))
        .remedy(remedy)
    })?;
    if system::read_lossy(&real.join("ro"))?.is_some_and(|flag| flag.trim() == "1") {
        return Err(failed(format!("{shown} is read-only")));
    }
    let size = partitions::size(&device).context(&shown)?;
    let whole = partitions::disk(&device).ok();
    let mut layouts = Vec::new();
    if let Some((disk, first)) = whole.as_ref().zip(partitions::first_partition(&device)) {
        let first = if device == path {
            first
        } else {
            path.to_owned()
        };
        for (layout, label) in [(Layout::Gpt, Label::Gpt), (Layout::Msdos, Label::Msdos)] {
            layouts.extend(
                label
                    .capacity(disk)
                    .map(|size| (layout, first.clone(), size)),
            );
        }
    }

    let parts = whole.map(|disk| disk.partitions).unwrap_or_default();
    let mut found = signatures(&device, slot)?;
    // The partitions are listed in place of their table.
    found.retain(|s| parts.is_empty() || !["gpt", "dos", "PMBR"].contains(&s.name.as_str()));
    let only_drbd_metadata = parts.is_empty() && found.iter().all(is_drbd);
    let mut contents: Vec<_> = found.iter().map(ToString::to_string).collect();
    for part in &parts {
        let inside = signatures(&part.device, None)
            .map(|all| all.into_iter().map(|s| s.name).collect::<Vec<_>>());
        // A single blank partition is what an interrupted run leaves.
        if parts.len() > 1 || !inside.as_ref().is_ok_and(Vec::is_empty) {
            let details = [vec![human::bytes(part.size)], inside.unwrap_or_default()].concat();
            contents.push(format!(
                "partition {} ({})",
                part.number,
                details.join(", ")
            ));
        }
    }
    contents.extend(
        parts
            .iter()
            .map(|part| &part.device)
            .chain([&device])
            .filter_map(|device| replica_on(local, device)),
    );
    let real: Vec<_> = [real]
        .into_iter()
        .chain(
            parts
                .iter()
                .filter_map(|part| partitions::sysfs(&part.device)),
        )
        .collect();
    let above = real.iter().flat_map(|dir| entries(dir.join("holders")));
    let minors = above
        .filter_map(|holder| file_name(&holder).strip_prefix("drbd")?.parse().ok())
        .collect();
    let holders = node_ops::holders::of_disk(&device).context(&shown)?;
    // The slots of a metadata device are shared.
    let holders = holders
        .iter()
        .filter(|h| h.claims_device() && slot.is_none())
        .map(ToString::to_string)
        .collect();
    let configured = configured(local, &real, slot);
    Ok(DiskInfo {
        device,
        real,
        size,
        layouts,
        contents,
        only_drbd_metadata,
        holders,
        minors,
        configured,
    })
}

/// Names the store whose file system a device holds, whatever the device is called now.
fn replica_on(local: &Local, device: &Path) -> Option<String> {
    let found = node_ops::mounts::find_btrfs(device).ok()??;
    let placement = Placement::load_or_last(&local.placement, None).ok()?;
    let is_on_it = |name: &str| {
        let fsid = StateDir::at(&placement.local.state_dir, name)
            .ledger()
            .ok()
            .and_then(|ledger| ledger.fsid);
        fsid.map_or(found.label == *name, |fsid| fsid == found.fsid.to_string())
    };
    placement
        .resources
        .iter()
        .find(|r| is_on_it(&r.name))
        .map(|r| format!("a replica of {}", r.name))
}

fn is_drbd(signature: &Signature) -> bool {
    signature.name.starts_with("drbd")
}

/// What a device holds, except for DRBD metadata that was never used.
fn signatures(device: &Path, slot: Option<u32>) -> Result<Vec<Signature>> {
    let targets = match slot {
        Some(slot) => vec![Target::indexed(device, slot)],
        None => vec![Target::internal(device), Target::flexible_external(device)],
    };
    let (mut all, mut unused) = (Vec::<Signature>::new(), Vec::new());
    for target in targets {
        let found = drbd_md::probe(&target).context(device.display())?;
        if found.metadata.is_some() {
            unused.push(drbd_md::read(&target).is_ok_and(|sb| {
                sb.current_uuid
                    .is_some_and(|uuid| uuid.same_generation(Uuid::JUST_CREATED))
            }));
        }
        all.extend(found.signatures);
    }
    // The probe for internal metadata takes external metadata for unidentified data.
    if all.iter().any(|s| is_drbd(s) && s.offset == 0) {
        all.retain(|s| s.name != "data");
    }
    all.retain(|s| !(is_drbd(s) && unused == [true]));
    all.sort_by_key(|s| s.offset);
    all.dedup_by_key(|s| s.offset);
    Ok(all)
}

/// The volumes that drbd.conf puts on any of these devices.
fn configured(local: &Local, devices: &[PathBuf], slot: Option<u32>) -> Vec<(String, u32)> {
    let Ok(config) = drbd_conf::Config::load(local.settings().drbd_conf) else {
        return Vec::new();
    };
    let among = |path: &Path| partitions::sysfs(path).is_some_and(|real| devices.contains(&real));
    let mut all = Vec::new();
    for view in config
        .resources
        .iter()
        .filter_map(|r| r.for_node(&local.name).ok())
    {
        for volume in &view.volumes {
            let metadata = match &volume.meta_disk {
                Some(MetaDisk::Flexible(path)) => among(path),
                Some(MetaDisk::Indexed(path, index)) => {
                    among(path) && slot.is_none_or(|slot| slot == *index)
                }
                _ => false,
            };
            if metadata || volume.disk.as_deref().is_some_and(among) {
                all.push((view.resource.to_string(), volume.number));
            }
        }
    }
    all
}

pub(super) fn format(
    local: &Local,
    resource: &str,
    volume: Option<u16>,
    disks: &[Format],
) -> Result<()> {
    for Format {
        device,
        layout,
        contents,
        ..
    } in disks
    {
        let slot = if let Layout::Slot(slot) = layout {
            Some(*slot)
        } else {
            None
        };
        if let Some(new) = inspect(local, device, slot)?
            .contents
            .iter()
            .find(|found| !contents.contains(found))
        {
            return Err(failed(format!(
                "{} now holds {new}, which the plan did not name",
                device.display()
            )));
        }
    }
    let _lock = match volume {
        Some(volume) => {
            let mut node = local.cluster()?.node(resource)?;
            let lock = when_unlocked(|| node.records().lock(&format!("replace-disk {resource}")))?;
            detach(&mut node, volume)?;
            Some(lock)
        }
        None => None,
    };
    for Format {
        device,
        layout,
        slots,
        ..
    } in disks
    {
        let (shown, mut backing) = (device.display(), device.clone());
        match *layout {
            Layout::Gpt => {
                backing = partitions::create(device, Label::Gpt, TIMEOUT)
                    .context(&shown)?
                    .device
            }
            Layout::Msdos => {
                backing = partitions::create(device, Label::Msdos, TIMEOUT)
                    .context(&shown)?
                    .device
            }
            Layout::Unpartitioned => partitions::erase(device, TIMEOUT).context(&shown)?,
            Layout::Slot(slot) => match drbd_md::wipe(&Target::indexed(device, slot)) {
                Err(e) if e.kind() != drbd_md::ErrorKind::NoMetadata => {
                    return Err(e).context(shown);
                }
                _ => {}
            },
        }
        if let Some(slots) = slots {
            drbd_md::create(
                &Target::internal(backing),
                &drbd_md::CreateOptions::v09(*slots),
            )
            .context(shown)?;
        }
    }
    Ok(())
}

pub(super) fn zero(local: &Local, device: &Path, from: u64) -> Result<ZeroProgress> {
    let (shown, info) = (device.display(), inspect(local, device, None)?);
    if let Some(found) = info.contents.first() {
        return Err(failed(format!(
            "{shown} now holds {found}, which the plan did not name"
        )));
    }
    // The first call only shows whether every node can do it.
    let duration = if from == 0 { Duration::ZERO } else { ZEROING };
    Ok(match partitions::zero(device, from, duration) {
        Ok(Zeroing::Done) => ZeroProgress::Done,
        Ok(Zeroing::Reached(offset)) => ZeroProgress::Reached {
            offset,
            size: info.size,
        },
        Ok(_) => ZeroProgress::Impossible(format!("{shown} cannot zero itself")),
        Err(e) if e.kind() == node_ops::ErrorKind::Busy => return Err(e).context(shown),
        // Some controllers offer the command, and then reject it.
        Err(e) => ZeroProgress::Impossible(e.to_string()),
    })
}

pub(super) fn node_size(local: &Local, resource: &str) -> Result<Option<u64>> {
    let node = local.cluster()?.node(resource)?;
    if !node.store_mounted()? {
        return Ok(None);
    }
    let mount = &node.resource().mount;
    let store = fs::File::open(mount).context(mount.display())?;
    let info = btrfs_ops::filesystem_info(&store).context(mount.display())?;
    Ok(Some(info.node_size.0))
}

/// Detaches a standby's disk. The connection stays up, so the active node does not suspend its I/O.
fn detach(node: &mut Node, volume: u16) -> Result<()> {
    let name = node.resource().name.clone();
    let Some(drbd) = node.drbd()? else {
        return Ok(());
    };
    if drbd.role == Role::Primary {
        return Err(failed(format!("{name} has become active on this node")));
    }
    let Some(attached) = drbd
        .volumes
        .get(&volume)
        .filter(|v| v.disk != Disk::Diskless)
    else {
        return node.operation().give_up_replica(volume);
    };
    if crate::model::replica::may_be_last_replica(&drbd, volume) {
        return Err(failed(format!(
            "no connected peer has an UpToDate replica of {name}, so the old disk is kept"
        ))
        .remedy(format!(
            "restore the connection, or run `failover down {name}` on that node"
        )));
    }
    node.operation().give_up_replica(volume)?;
    let operation = Operation::Detach {
        minor: Minor(attached.minor),
    };
    drbd_nl::Drbd::open()
        .and_then(|kernel| kernel.run(&operation, TIMEOUT)?.done())
        .context("cannot detach the old disk")?;
    // The kernel releases the devices a moment later.
    let (below, started) = (
        format!("/sys/block/drbd{}/slaves", attached.minor),
        Instant::now(),
    );
    while !entries(&below).is_empty() && started.elapsed() < TIMEOUT {
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
