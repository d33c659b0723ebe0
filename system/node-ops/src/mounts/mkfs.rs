//! Creates a Btrfs. The only place where this crate starts a program.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use bounded_read::Limit;

use super::btrfs::{BtrfsOnDevice, Fsid, find_btrfs};
use super::source::check_device;
use crate::error::{Error, ErrorKind, Result};
use crate::process::Process;

const OP: &str = "make Btrfs on";

/// What may be overwritten by a new file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwrite {
    /// Nothing: refuses a device with anything that `mkfs.btrfs` recognises.
    Nothing,
    /// The Btrfs with this UUID, and nothing else.
    Btrfs(Fsid),
}

/// Departures from the defaults of `mkfs.btrfs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MkfsOptions {
    /// The size of a metadata node in bytes: a power of two, from the sector size to 64 KiB.
    pub node_size: Option<u32>,
    /// Does not discard the whole device first.
    pub no_discard: bool,
}

/// Creates a Btrfs on `device` with the program `mkfs.btrfs`, and reads back
/// the result. An empty `label` means none.
///
/// With [`Overwrite::Nothing`], this function refuses a device with a Btrfs,
/// and the program, which runs without `-f`, refuses other file systems and
/// partition tables.
///
/// # Errors
///
/// [`ErrorKind::HasData`], [`ErrorKind::NotBlockDevice`],
/// [`ErrorKind::NotReady`] for a DRBD device that is Secondary,
/// [`ErrorKind::InvalidArgument`] for a label that is too long,
/// [`ErrorKind::ProgramFailed`] with the program's error output,
/// [`ErrorKind::TimedOut`]: the program was killed, and the content of the
/// device is undefined.
///
/// # Privileges
///
/// Write permission on the device.
pub fn mkfs_btrfs(
    device: &Path,
    label: impl AsRef<OsStr>,
    overwrite: Overwrite,
    timeout: Duration,
) -> Result<BtrfsOnDevice> {
    mkfs_btrfs_with(device, label, overwrite, MkfsOptions::default(), timeout)
}

/// [`mkfs_btrfs`] with options.
///
/// # Errors
///
/// As [`mkfs_btrfs`].
pub fn mkfs_btrfs_with(
    device: &Path,
    label: impl AsRef<OsStr>,
    overwrite: Overwrite,
    options: MkfsOptions,
    timeout: Duration,
) -> Result<BtrfsOnDevice> {
    let label = label.as_ref();
    let shown = || device.display().to_string();
    if label.len() > 255 || label.as_bytes().iter().any(|b| matches!(b, 0 | b'\n')) {
        let text = "a label has at most 255 bytes, and no NUL or newline";
        return Err(Error::message(
            ErrorKind::InvalidArgument,
            OP,
            shown(),
            text,
        ));
    }
    check_device(OP, device)?;
    let force = match (find_btrfs(device)?, overwrite) {
        (None, Overwrite::Nothing) => false,
        (Some(found), Overwrite::Btrfs(named)) if found.fsid == named => true,
        (Some(found), _) => {
            let label = found.label.display();
            let text = format!("it holds a Btrfs, {} with label {label:?}", found.fsid);
            return Err(Error::message(ErrorKind::HasData, OP, shown(), text));
        }
        (None, Overwrite::Btrfs(named)) => {
            let text = format!("the Btrfs to overwrite, {named}, is not there");
            return Err(Error::message(
                ErrorKind::WrongFileSystem,
                OP,
                shown(),
                text,
            ));
        }
    };
    let mut arguments: Vec<OsString> = vec!["--quiet".into()];
    if force {
        arguments.push("--force".into());
    }
    if let Some(bytes) = options.node_size {
        arguments.push(format!("--nodesize={bytes}").into());
    }
    if options.no_discard {
        arguments.push("--nodiscard".into());
    }
    if !label.is_empty() {
        arguments.extend(["--label".into(), label.to_owned()]);
    }
    arguments.extend(["--".into(), device.into()]);
    run(device, &arguments, timeout)?;
    find_btrfs(device)
        .map_err(Error::after_change)?
        .ok_or_else(|| {
            let text = "mkfs.btrfs succeeded, but there is no Btrfs on the device";
            Error::message(ErrorKind::WrongFileSystem, OP, shown(), text).after_change()
        })
}

/// The path of the program. PATH is not used, because it belongs to the caller.
fn program() -> Result<PathBuf> {
    let places = [
        "/usr/sbin/mkfs.btrfs",
        "/sbin/mkfs.btrfs",
        "/usr/bin/mkfs.btrfs",
    ];
    places
        .iter()
        .map(PathBuf::from)
        .find(|path| path.exists())
        .ok_or_else(|| {
            let text = format!("install btrfs-progs; looked at {}", places.join(", "));
            Error::message(ErrorKind::NotFound, "start", "mkfs.btrfs", text)
        })
}

fn run(device: &Path, arguments: &[OsString], timeout: Duration) -> Result<()> {
    let program = program()?;
    let shown = || device.display().to_string();
    let mut child = Command::new(&program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(Error::path("start", &program))?;
    let stderr = child.stderr.take();
    // Read in a thread, so that the program is never blocked by a full pipe.
    let reader = thread::spawn(move || {
        stderr.map_or_else(Vec::new, |pipe| bounded_read::drain(pipe, Limit::OUTPUT))
    });
    let ended = Process::open(child.id()).and_then(|process| process.wait(timeout));
    let in_time = matches!(ended, Ok(true));
    if !in_time {
        // Only fails if it has just ended.
        let _ = child.kill();
    }
    let status = child
        .wait()
        .map_err(Error::path("wait for", &program))
        .map_err(Error::after_change)?;
    let text = reader.join().unwrap_or_default();
    ended.map_err(Error::after_change)?;
    if !in_time {
        let text = format!("{} was killed after {timeout:?}", program.display());
        return Err(Error::message(ErrorKind::TimedOut, OP, shown(), text).after_change());
    }
    if status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&text);
    let refused = text.contains("appears to contain");
    let text = format!(
        "{} ended with {status}: {}",
        program.display(),
        text.trim_end()
    );
    Err(if refused {
        Error::message(ErrorKind::HasData, OP, shown(), text)
    } else {
        Error::message(ErrorKind::ProgramFailed, OP, shown(), text).after_change()
    })
}
