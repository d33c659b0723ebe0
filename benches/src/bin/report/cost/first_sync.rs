//! From blank disks until a new store is healthy.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::pair::{ACTIVE, Pair};
use crate::Options;
use crate::measured::Measured;

pub(crate) const HEALTHY: &str = "until healthy, s";

/// The disks are sparse files that hold different old data on each node. `dm-delay` hides that they can zero themselves.
/// Discards are off there too, or that of `mkfs.btrfs` would end the resync early.
pub(crate) fn creations(options: &Options, measured: &mut Measured) {
    let all = [
        ("1 GiB, zeroed", 1_u64, "linear", ""),
        ("1 GiB, copied", 1, "delay", ""),
        (
            "1 GiB, copied with DRBD's max-buffers",
            1,
            "delay",
            "--drbd-option net.max-buffers=2048",
        ),
        ("1 TiB, zeroed", 1 << 10, "linear", ""),
    ];
    let (rows, runs) = if options.quick {
        (&all[..1], 1)
    } else {
        (&all[..], 3)
    };
    for &(row, gib, target, flags) in rows {
        measured.attempt(row, |measured| {
            (0..runs).try_for_each(|_| create(row, gib, target, flags, measured))
        });
    }
}

fn create(row: &str, gib: u64, target: &str, flags: &str, measured: &mut Measured) -> Result<()> {
    let pair = Pair::boot(&["3G"], &[])?;
    let (sectors, delay) = (gib << 21, if target == "delay" { "0" } else { "" });
    pair.on_both(&format!(
        "modprobe loop; modprobe dm-delay
        mkfs.ext4 -q -E nodiscard /dev/ubda; mkdir /run/host; mount /dev/ubda /run/host; truncate -s {gib}G /run/host/disk
        for n in $(seq 15); do
            dd if=/dev/urandom of=/run/host/disk bs=1M seek=$((n * {gib} * 64)) count=1 conv=notrunc status=none
        done
        losetup /dev/loop0 /run/host/disk
        [ {target} = linear ] || echo 0 >/sys/block/loop0/queue/discard_max_bytes
        dmsetup --noudevsync --noudevrules create disk --table \"0 {sectors} {target} /dev/loop0 0 {delay}\"
        sync"
    ))?;
    let started = Instant::now();
    pair.create(0, "/dev/dm-0", flags)?;
    measured.add(row, HEALTHY, started.elapsed().as_secs_f64());
    measured.add(row, "MiB sent", pair.drbd_counter(0, "ns")? / 1024.0);
    // Reading a TiB would take these nodes hours. `failover verify` would repair what it finds.
    if gib == 1 {
        pair.run(
            ACTIVE,
            "drbdsetup verify 0; while grep -q Verify /proc/drbd; do sleep 1; done",
        )?;
        let kib = pair.drbd_counter(0, "oos")?;
        ensure!(kib == 0.0, "{kib} KiB differ between the replicas");
    }
    Ok(())
}
