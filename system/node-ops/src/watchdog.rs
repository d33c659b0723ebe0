//! The watchdog: a device that resets the machine when it is not fed in time.
//!
//! ```no_run
//! use node_ops::watchdog::Watchdog;
//! use std::{path::Path, thread, time::Duration};
//!
//! let mut watchdog = Watchdog::open(Path::new("/dev/watchdog"))?;
//! let timeout = watchdog.set_timeout(Duration::from_secs(10))?;
//! println!("{}: {timeout:?}", watchdog.identity());
//! for _ in 0..100 {
//!     watchdog.feed()?;
//!     thread::sleep(timeout / 3);
//! }
//! watchdog.disarm()?; // dropped without this, it resets the machine
//! # Ok::<(), node_ops::Error>(())
//! ```

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::{Error, ErrorKind, Result};
use crate::holder::{By, Holder, ProcessHolder, Use};
use crate::process;
use crate::sys;

/// A bit of `watchdog_info.options`, linux/watchdog.h.
const WDIOF_MAGICCLOSE: u32 = 0x100;

/// Timeouts that drivers have as their longest, in seconds.
const LONG: [u64; 5] = [65535, 3600, 600, 300, 60];

/// An open watchdog, which counts from its opening on.
#[derive(Debug)]
#[must_use = "dropping this without `disarm` resets the machine"]
pub struct Watchdog {
    file: File,
    path: PathBuf,
    identity: String,
    options: u32,
}

impl Watchdog {
    /// Opens the device, which arms it.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Busy`] when another program has it, which [`Error::holders`] names; [`ErrorKind::NotFound`];
    /// [`ErrorKind::Unsupported`] when it is no watchdog.
    pub fn open(path: &Path) -> Result<Self> {
        const OP: &str = "open watchdog";
        // Opening some other device could do anything.
        let kind = fs::metadata(path).map_err(Error::path(OP, path))?;
        if !std::os::unix::fs::FileTypeExt::is_char_device(&kind.file_type()) {
            let shown = path.display().to_string();
            return Err(Error::message(
                ErrorKind::Unsupported,
                OP,
                shown,
                "this is no character device",
            ));
        }
        let file = OpenOptions::new().write(true).open(path).map_err(|error| {
            let error = Error::path(OP, path)(error);
            match error.kind() {
                ErrorKind::Busy => error.with_holders(holders()),
                _ => error,
            }
        })?;
        let info = sys::watchdog_info(file.as_fd());
        let info = info.map_err(|errno| Error::os(OP, path.display().to_string(), errno))?;
        let name = info.identity.split(|byte| *byte == 0).next();
        Ok(Watchdog {
            file,
            path: path.to_owned(),
            identity: String::from_utf8_lossy(name.unwrap_or_default()).into_owned(),
            options: info.options,
        })
    }

    /// The name that the driver gives itself, such as `Software Watchdog`.
    #[must_use]
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// Whether [`Watchdog::disarm`] stops it; `None` if this kernel does not say so.
    ///
    /// A driver may be loaded with `nowayout`, which is the default of some distributions.
    ///
    /// # Kernel support
    ///
    /// `CONFIG_WATCHDOG_SYSFS`.
    #[must_use]
    pub fn can_be_disarmed(&self) -> Option<bool> {
        has_way_out(&self.path)
    }

    /// Whether any close stops it, so that it does not guard against the death of this process.
    #[must_use]
    pub fn stops_on_close(&self) -> bool {
        // `ipmi_watchdog` reports no options, but does wait for the magic character.
        self.options & WDIOF_MAGICCLOSE == 0
            && self.identity != "IPMI"
            && self.can_be_disarmed() != Some(false)
    }

    /// How long before its timeout the driver raises an interrupt, which may panic the kernel.
    #[must_use]
    pub fn pretimeout(&self) -> Duration {
        let seconds = sys::watchdog_pretimeout(self.file.as_fd()).unwrap_or(0);
        Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
    }

    /// Asks for this timeout, and returns the one that is in force: drivers round, and some have only one.
    /// Switches a [pretimeout](Watchdog::pretimeout) off if the driver allows it.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unsupported`] when the driver does not tell its timeout.
    pub fn set_timeout(&mut self, timeout: Duration) -> Result<Duration> {
        let seconds = libc::c_int::try_from(timeout.as_secs()).unwrap_or(libc::c_int::MAX);
        let fd = self.file.as_fd();
        if !self.pretimeout().is_zero() {
            // `pretimeout` reports a refusal.
            let _ = sys::watchdog_clear_pretimeout(fd);
        }
        // The option bits are unreliable. If the driver refuses, its own timeout stays in force.
        let actual = sys::watchdog_timeout(fd, Some(seconds.max(1)))
            .or_else(|_| sys::watchdog_timeout(fd, None));
        let actual = actual.map_err(|errno| self.error("set the timeout of", errno))?;
        Ok(Duration::from_secs(u64::try_from(actual).unwrap_or(0)))
    }

    /// Lets it count from the beginning.
    ///
    /// # Errors
    ///
    /// When the driver refuses.
    pub fn feed(&self) -> Result<()> {
        sys::watchdog_feed(self.file.as_fd()).map_err(|errno| self.error("feed", errno))
    }

    /// Stops it and closes the device. One that cannot be stopped ([`Watchdog::can_be_disarmed`]) goes on counting, with
    /// the longest timeout that it has: somebody has to feed it from then on.
    ///
    /// # Errors
    ///
    /// When the device cannot be written to.
    pub fn disarm(mut self) -> Result<()> {
        // IPMI counts tenths of a second in 16 bits, and its driver does not check the range.
        let longest = if self.identity == "IPMI" {
            6553
        } else {
            u64::MAX
        };
        for seconds in LONG.map(|seconds| seconds.min(longest)) {
            let asked = Duration::from_secs(seconds);
            if self.set_timeout(asked).is_ok_and(|set| set == asked) {
                break;
            }
        }
        let written = self.file.write_all(b"V");
        written.map_err(Error::path("disarm watchdog", &self.path))
    }

    fn error(&self, op: &'static str, errno: nix::errno::Errno) -> Error {
        Error::os(op, self.path.display().to_string(), errno)
    }
}

/// Whether a watchdog may be stopped once it is open, by the settings of its driver; `None` if this kernel does not say
/// so. Does not open it.
#[must_use]
pub fn has_way_out(path: &Path) -> Option<bool> {
    let path = fs::canonicalize(path).ok()?;
    way_out_in(Path::new("/sys"), path.file_name()?.to_str()?)
}

fn way_out_in(sysfs: &Path, device: &str) -> Option<bool> {
    let class = sysfs.join("class/watchdog");
    // The old name belongs to the first device. If a driver outside the watchdog core has taken
    // it, the core numbers its devices from 1.
    let settings = match device {
        "watchdog" if class.join("watchdog0").exists() => class.join("watchdog0"),
        "watchdog" => sysfs.join("module/ipmi_watchdog/parameters"),
        name => class.join(name),
    };
    let nowayout = fs::read_to_string(settings.join("nowayout")).ok()?;
    Some(matches!(nowayout.trim(), "0" | "N"))
}

/// The processes that have a watchdog open, as far as the caller may see them.
#[must_use]
pub fn holders() -> Vec<Holder> {
    let held = |pid: &u32| {
        let dir = PathBuf::from(format!("/proc/{pid}"));
        let open = fs::read_dir(dir.join("fd")).ok()?.flatten();
        let uses = open.filter_map(|fd| {
            let path = fs::read_link(fd.path()).ok()?;
            let number = fd.file_name().to_str()?.parse().ok()?;
            let is_one = path.to_str()?.starts_with("/dev/watchdog");
            is_one.then_some(Use {
                by: By::Device(number),
                path,
                through_this_mount: false,
            })
        });
        let uses: Vec<Use> = uses.collect();
        let comm = fs::read_to_string(dir.join("comm")).unwrap_or_default();
        (!uses.is_empty()).then(|| {
            Holder::Process(ProcessHolder {
                pid: *pid,
                comm: comm.trim_end().into(),
                lxc_monitor: None,
                uses,
            })
        })
    };
    let all = process::all().unwrap_or_default();
    all.iter().filter_map(held).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn nowayout_is_read_from_the_driver_of_the_named_device() {
        let sysfs = tempfile::tempdir().unwrap();
        let set = |dir: &str, value: &str| {
            fs::create_dir_all(sysfs.path().join(dir)).unwrap();
            fs::write(sysfs.path().join(dir).join("nowayout"), value).unwrap();
            way_out_in(sysfs.path(), "watchdog")
        };
        assert_eq!(set("class/watchdog/watchdog1", "1\n"), None);
        assert_eq!(set("module/ipmi_watchdog/parameters", "N\n"), Some(true));
        assert_eq!(set("module/ipmi_watchdog/parameters", "Y\n"), Some(false));
        assert_eq!(set("class/watchdog/watchdog0", "0\n"), Some(true));
        assert_eq!(way_out_in(sysfs.path(), "watchdog1"), Some(false));
    }

    #[test]
    fn opening_a_file_that_is_no_watchdog_fails_and_leaves_it_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let error = Watchdog::open(&file).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
        fs::write(&file, "kept").unwrap();
        let error = Watchdog::open(&file).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
        assert_eq!(fs::read(&file).unwrap(), b"kept");
        // It takes anything that is written, and knows no request.
        let error = Watchdog::open(Path::new("/dev/null")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    }
}
