//! What replication costs: the bytes and the time of a commit, and the first sync.

mod database;
mod first_sync;
mod pair;

use anyhow::Result;

use crate::Options;
use crate::measured::Measured;
pub(crate) use database::{CLIENTS, commits};
pub(crate) use first_sync::{HEALTHY, creations};
pub(crate) use pair::Store;
use pair::{ACTIVE, Pair};

pub(crate) const SMALL_FILE: &str = "100 MiB file";
pub(crate) const LARGE_FILE: &str = "10 GiB file";
pub(crate) const WRITERS: &str = "8 writers";
const COMMITS: u32 = 600;

/// Counts the KiB that reach the disk for each overwrite of 16 KiB that is followed by `fdatasync`.
pub(crate) fn writes(options: &Options, measured: &mut Measured) {
    let all = [
        (SMALL_FILE, 1, 100),
        (WRITERS, 8, 100),
        (LARGE_FILE, 1, 10 << 10),
    ];
    let (loads, size) = if options.quick {
        (&all[..1], "256M")
    } else {
        (&all[..], "14G")
    };
    for store in Store::ALL {
        measured.attempt(store.name(), |measured| {
            let pair = Pair::boot(&[size], &["fio"])?;
            let dir = pair.make(store, 0)?;
            for &(load, writers, mib) in loads {
                let (kib, misses) = overwrite(&pair, &dir, writers, mib)?;
                measured.add(store.name(), load, kib);
                if load == LARGE_FILE {
                    measured.add(store.name(), "activity log misses there, %", misses);
                }
            }
            Ok(())
        });
    }
}

/// Returns the KiB per commit, and the updates of DRBD's activity log per 100 commits.
fn overwrite(pair: &Pair, dir: &str, writers: u32, mib: u32) -> Result<(f64, f64)> {
    let fill = format!(
        "cd {dir}; rm -f file.*
        for n in $(seq 0 {}); do dd if=/dev/zero of=file.$n bs=1M count={mib} conv=fsync status=none; done
        sync; sync",
        writers - 1
    );
    pair.run(ACTIVE, &fill)?;
    let before = pair.counters(0)?;
    // The final sync adds what Btrfs defers to its next transaction.
    let load = format!(
        "cd {dir}; fio --name=commits --filename_format='file.$jobnum' --numjobs={writers} --size={mib}M --rw=randwrite \
         --bs=16k --direct=1 --fdatasync=1 --number_ios={COMMITS} --minimal; sync"
    );
    pair.run(ACTIVE, &load)?;
    let (after, commits) = (pair.counters(0)?, f64::from(writers * COMMITS));
    Ok((
        (after.kib - before.kib) / commits,
        (after.log_updates - before.log_updates) / commits * 100.0,
    ))
}
