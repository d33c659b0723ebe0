//! Shared by the tests: the reference program, a seeded generator, and images of killed primaries.
#![allow(dead_code, reason = "each test file uses a part")]
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

pub(crate) mod log;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Finds drbdmeta, or reports a skip. Plain files need no kernel module, so it runs on the host.
pub(crate) fn drbdmeta() -> Option<PathBuf> {
    testkit::drbd_utils::find("DRBDMETA", "drbdmeta")
}

/// How many cases a test tries: `DRBD_MD_CASES`, or this default.
pub(crate) fn cases(default: u64) -> u64 {
    let set = std::env::var("DRBD_MD_CASES").ok();
    set.and_then(|n| n.parse().ok()).unwrap_or(default)
}

/// A directory in memory where there is one: thousands of flushes cost nothing there.
pub(crate) fn scratch() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir()
        && let Ok(dir) = tempfile::tempdir_in(memory)
    {
        return dir;
    }
    tempfile::tempdir().unwrap()
}

/// Runs drbdmeta on a plain file.
pub(crate) fn run_drbdmeta(drbdmeta: &Path, format: &str, image: &Path, args: &[&str]) -> Output {
    run_drbdmeta_at(drbdmeta, format, image, "internal", args)
}

/// Runs drbdmeta on a plain file, with the metadata at another position.
pub(crate) fn run_drbdmeta_at(
    drbdmeta: &Path,
    format: &str,
    image: &Path,
    place: &str,
    args: &[&str],
) -> Output {
    // "-" as the DRBD device: no minor, no lock file, no request to the kernel.
    let mut command = Command::new(drbdmeta);
    command
        .args(["--force", "-", format])
        .arg(image)
        .arg(place)
        .args(args);
    loop {
        match command.output() {
            // A child process of another test that was started while drbdmeta was written has it
            // open until it runs its own program.
            Err(error) if error.kind() == std::io::ErrorKind::ExecutableFileBusy => {
                std::thread::yield_now();
            }
            output => return output.unwrap(),
        }
    }
}

/// A small generator of pseudo-random numbers, so that a failure is repeated by its seed.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Random {
        Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }
    pub(crate) fn next(&mut self) -> u64 {
        // xorshift64*
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }
    /// A number in `0..n`.
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        (self.next() >> 11) % n
    }
    pub(crate) fn chance(&mut self, one_in: u64) -> bool {
        self.below(one_in) == 0
    }
    pub(crate) fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len() as u64) as usize]
    }
}

/// First difference of two images, for messages.
pub(crate) fn difference(ours: &[u8], theirs: &[u8]) -> Option<String> {
    if ours == theirs {
        return None;
    }
    if ours.len() != theirs.len() {
        return Some(format!("lengths {} and {}", ours.len(), theirs.len()));
    }
    let at = ours.iter().zip(theirs).position(|(a, b)| a != b)?;
    let count = ours.iter().zip(theirs).filter(|(a, b)| a != b).count();
    let end = (at + 16).min(ours.len());
    Some(format!(
        "{count} bytes differ, first at {at} of {}: ours {:02x?}, theirs {:02x?}",
        ours.len(),
        &ours[at..end],
        &theirs[at..end]
    ))
}
