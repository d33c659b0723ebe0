//! Keeps a node's disks going.
//!
//! The kernel learns from a socket that disk requests are complete, and sometimes misses that (seen
//! on 6.1, in one of seven first syncs of DRBD; `link.rs` explains why). Everything that waits for
//! a disk then stops until the next request of any disk is complete: for seconds, or for ever. So
//! there is a disk that only this module uses, by reading it now and then.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::thread;
use std::time::Duration;

/// The disk; the lab provides its file for every node.
const DISK: &str = "/dev/ubdp";
/// Two readers alternate, so that one can continue if the answer of the other was missed.
const READERS: u32 = 2;
const PERIOD: Duration = Duration::from_millis(600);
/// `O_DIRECT` of x86_64: bypasses the page cache.
const O_DIRECT: i32 = 0o40_000;

#[repr(align(4096))]
struct Block([u8; 4096]);

/// Starts the readers. Called after the signals of process 1 were blocked, because threads inherit
/// that. Does nothing in a kernel without the disk.
pub(crate) fn begin() {
    for n in 0..READERS {
        let Ok(disk) = OpenOptions::new()
            .read(true)
            .custom_flags(O_DIRECT)
            .open(DISK)
        else {
            return;
        };
        let reader = move || {
            thread::sleep(PERIOD * n / READERS);
            read_now_and_then(&disk);
        };
        let thread = thread::Builder::new().name("kick".into());
        if let Err(error) = thread.stack_size(64 << 10).spawn(reader) {
            eprintln!("uml-lab: disks are not watched: {error}");
        }
    }
}

fn read_now_and_then(disk: &File) {
    let mut block = Box::new(Block([0; 4096]));
    loop {
        // Only its completion matters.
        let _ = disk.read_at(&mut block.0, 0);
        thread::sleep(PERIOD);
    }
}
