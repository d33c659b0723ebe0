//! Facts about this host.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bounded_read::Limit;

use crate::error::{Error, ErrorKind, Result};

/// The host name of the calling thread's UTS namespace.
///
/// # Errors
///
/// None is known.
pub fn hostname() -> Result<OsString> {
    nix::unistd::gethostname().map_err(|e| Error::os("read", "host name", e))
}

/// The release of the running kernel, as `uname -r` prints it.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if /proc is not mounted.
pub fn kernel_release() -> Result<String> {
    read_line("/proc/sys/kernel/osrelease")
}

/// The id that the kernel generated when it booted. If it changes, the node has
/// been restarted.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if /proc is not mounted.
pub fn boot_id() -> Result<String> {
    read_line("/proc/sys/kernel/random/boot_id")
}

/// Memory that is available without swapping, in bytes (`MemAvailable`).
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if /proc is not mounted.
pub fn memory_available() -> Result<u64> {
    let path = Path::new("/proc/meminfo");
    let text =
        bounded_read::read_to_string(path, Limit::KERNEL).map_err(Error::path("read", path))?;
    available(&text).ok_or_else(|| {
        Error::message(
            ErrorKind::Malformed,
            "read",
            "/proc/meminfo",
            "no MemAvailable in kB",
        )
    })
}

fn available(meminfo: &str) -> Option<u64> {
    let line = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemAvailable:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

fn read_line(path: &str) -> Result<String> {
    let path = Path::new(path);
    let bytes = kernel_file(path).map_err(Error::path("read", path))?;
    Ok(String::from_utf8_lossy(&bytes).trim_end().to_owned())
}

/// Reads a file of `/proc` or `/sys`. The kernel does not tell their size, and [`std::fs::read`] begins with small pieces
/// then.
///
/// # Errors
///
/// Those of opening and reading it.
pub fn kernel_file(path: &Path) -> io::Result<Vec<u8>> {
    const PIECE: usize = 16 << 10;
    let mut file = File::open(path)?;
    let mut bytes = Vec::new();
    loop {
        let old = bytes.len();
        Limit::KERNEL.check(old as u64)?;
        bytes.resize(old + PIECE, 0);
        let read = file.read(&mut bytes[old..]);
        bytes.truncate(old + read.as_ref().copied().unwrap_or(0));
        match read {
            Ok(0) => return Ok(bytes),
            Err(e) if e.kind() != io::ErrorKind::Interrupted => return Err(e),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn available_memory_is_parsed_from_meminfo_in_bytes() {
        let text = "MemTotal:  100 kB\nMemAvailable:      42 kB\nSwapTotal: 0 kB\n";
        assert_eq!(available(text), Some(42 * 1024));
        assert_eq!(available("MemTotal: 1 kB\n"), None);
        assert_eq!(available("MemAvailable: x kB\n"), None);
        assert!(memory_available().unwrap() > 0);
    }

    #[test]
    fn kernel_release_boot_id_and_hostname_are_not_empty() {
        assert!(!kernel_release().unwrap().is_empty());
        assert_eq!(boot_id().unwrap().len(), 36);
        assert!(!hostname().unwrap().is_empty());
    }
}
