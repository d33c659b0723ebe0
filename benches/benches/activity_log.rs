//! How long does it take to apply a full activity log after a crash?
//!
//! Unit: milliseconds, median of all samples, for 1237 extents that are spread over a sparse file of 1 and 16 TiB.
//! Rival: `drbdmeta apply-al` on an equal file. Aim: half its time.
//!
//! `cargo bench -p benches --bench activity_log`

#[path = "../../system/drbd-md/tests/common/log.rs"]
#[allow(dead_code, reason = "shared with drbd-md's tests")]
mod log;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use benches::versus::{Result, Versus, run};
use drbd_md::{CreateOptions, Target};

const EXTENTS: usize = 1237;

/// Makes a disk as a crashed Primary leaves it.
fn crashed(path: &Path, bytes: u64) -> Result<()> {
    const UNCLEAN: [u8; 8] = [0, 0, 0, 0x13, 0x83, 0x74, 0x02, 0x6c];
    let file = File::create(path)?;
    file.set_len(bytes)?;
    let created = drbd_md::create(&Target::internal(path), &CreateOptions::default())?;
    let (mut log, mut image) = (log::Log::new(EXTENTS, 1, 8, 0), vec![0; 8 * 4096]);
    let step = created.usable.0 / 8192 / EXTENTS as u64;
    let updates = Vec::from_iter((0..EXTENTS).map(|slot| (slot, (slot as u64 * step) as u32)));
    for some in updates.chunks(64).chain([&[][..]; 8]) {
        log.transaction(&mut image, some);
    }
    file.write_all_at(&image, created.offset - image.len() as u64)?;
    // The superblock begins with the size, and has its flags and magic number at 0x38.
    file.write_all_at(&created.usable.0.to_be_bytes(), created.offset)?;
    file.write_all_at(&UNCLEAN, created.offset + 0x38)?;
    Ok(file.sync_all()?)
}

fn main() -> Result<()> {
    let drbdmeta = uml_lab::unpack_packages(["drbd-utils"])?.join("usr/sbin/drbdmeta");
    let disk = std::env::current_exe()?.with_extension("disk");
    let (samples, sizes) = if benches::once() {
        (1, &[64][..])
    } else {
        (5, &[1 << 10, (16 << 10) - 1][..])
    };
    for gib in sizes {
        let mut apply = Versus::new(format!("apply, {gib} GiB"), 0.5);
        for _ in 0..samples {
            crashed(&disk, gib << 30)?;
            let applied = apply.ours(|| drbd_md::apply_activity_log(&Target::internal(&disk)))?;
            assert_eq!(applied.extents.len(), EXTENTS);
            crashed(&disk, gib << 30)?;
            apply.theirs(|| {
                run(Command::new(&drbdmeta)
                    .args(["--force", "-", "v08"])
                    .arg(&disk)
                    .args(["internal", "apply-al"]))
            })?;
        }
        println!("{apply}");
    }
    Ok(fs::remove_file(disk)?)
}
