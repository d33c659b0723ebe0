//! The marker of a takeover: "a process on this node holds evidence that these nodes are off".
//!
//! DRBD's `fence-peer` handler answers from the marker that the peer is off, and DRBD then lets
//! this node write alone. A stale marker would give that answer about a peer that is running again,
//! and cause a split brain. So the marker must be valid only while the process that holds the
//! evidence promotes.
//!
//! A file alone would outlive that process. The marker is therefore a *lock* on a file, which the
//! kernel releases when the process ends. The file says what the lock means: which resource, which
//! nodes, in which epoch, until when. [`holds`] checks the lock and all of those fields, and treats
//! anything that it cannot check as invalid.
//!
//! Only DRBD's usermode helper needs this module.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use node_ops::files;
use serde::{Deserialize, Serialize};

use ha_core::clock::since_boot;
use ha_core::placement::listed;

/// The content of the locked file by which a running takeover tells DRBD's `fence-peer` handler
/// which nodes are off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Marker {
    /// The name of the resource that is being taken over.
    pub resource: String,
    /// The nodes that are confirmed off, with their DRBD addresses.
    pub off: BTreeMap<String, Vec<IpAddr>>,
    /// The resource can have only one peer (DRBD 8.4), so the marker also applies when DRBD names
    /// no peer, as it does when the connection is StandAlone.
    #[serde(default)]
    pub only_peer: bool,
    /// The epoch in this node's ledger when the takeover began. The marker becomes invalid once the
    /// takeover has recorded a new epoch there.
    pub epoch: u64,
    /// The path of this node's ledger, against which `epoch` is checked.
    pub ledger: PathBuf,
    /// The boot in which the marker was set.
    pub boot_id: String,
    /// When the marker expires, in milliseconds since boot, including suspension.
    pub until_ms: u64,
    /// The id of the process that runs the takeover and holds the evidence that the nodes are off.
    pub pid: u32,
    /// A description of the evidence that the nodes are off, for display.
    pub evidence: String,
}

/// Holds the lock of a marker. The marker is valid until this value is dropped, or until this
/// process ends.
#[derive(Debug)]
#[must_use = "dropping this takes the marker back"]
pub(crate) struct MarkerLock {
    file: Option<Flock<File>>,
    path: PathBuf,
}

impl Marker {
    /// Writes and locks the marker in `dir`.
    pub(crate) fn write_and_lock(&self, dir: &Path) -> io::Result<MarkerLock> {
        files::make_dirs(dir, files::PRIVATE_DIR).map_err(io::Error::other)?;
        let path = dir.join(&self.resource);
        let temporary_path = dir.join(format!(".{}.new", self.resource));
        remove_if_exists(&temporary_path)?;
        let file = files::create_new(&temporary_path).map_err(io::Error::other)?;
        let mut file = Flock::lock(file, FlockArg::LockExclusiveNonblock)
            .map_err(|(_, errno)| io::Error::from(errno))?;
        file.write_all(&serde_json::to_vec(self).map_err(io::Error::other)?)?;
        // The file gets its final name only when it is complete and locked, so that the handler
        // never reads a partial marker.
        fs::rename(&temporary_path, &path)?;
        Ok(MarkerLock {
            file: Some(file),
            path,
        })
    }
}

impl Drop for MarkerLock {
    fn drop(&mut self) {
        // Releasing the lock is what invalidates the marker. Removing the file only tidies up, so
        // an error is ignored.
        let _ = fs::remove_file(&self.path);
        drop(self.file.take());
    }
}

/// Removes the marker files that a killed process has left. The caller must hold the resource's
/// lock, or it could remove the marker of a running takeover.
pub(crate) fn remove_stale_markers(dir: &Path, resource: &str) -> io::Result<()> {
    remove_if_exists(&dir.join(resource))?;
    remove_if_exists(&dir.join(format!(".{resource}.new")))
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Checks that a takeover on this node holds evidence, right now, that the peer of `resource` at
/// the address `peer` is off.
///
/// # Errors
///
/// The reason why no valid marker exists, for the log.
pub fn holds(dir: &Path, resource: &OsStr, peer: Option<IpAddr>) -> Result<Marker, String> {
    let is_plain_name = !resource.is_empty() && !resource.to_string_lossy().starts_with('.');
    if !is_plain_name || Path::new(resource).components().count() != 1 {
        return Err("invalid resource name".into());
    }
    let mut file = match File::options()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW)
        .open(dir.join(resource))
    {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            return Err("no takeover is running".into());
        }
        Err(e) => return Err(format!("its marker cannot be opened: {e}")),
    };
    let text = bounded_read::read_from(&mut file, Limit::STATE)
        .and_then(bounded_read::decode_text)
        .map_err(|e| format!("its marker cannot be read: {e}"))?;
    match Flock::lock(file, FlockArg::LockSharedNonblock) {
        Err((_, Errno::EWOULDBLOCK)) => {}
        Ok(_) => return Err("the marker belongs to a takeover that has ended".into()),
        Err((_, errno)) => return Err(format!("its marker's lock cannot be tested: {errno}")),
    }
    let marker: Marker =
        serde_json::from_str(&text).map_err(|e| format!("its marker is invalid: {e}"))?;
    if resource != marker.resource.as_str() {
        return Err(format!("the marker is about {}", marker.resource));
    }
    match peer {
        Some(peer) if marker.off.values().flatten().any(|a| *a == peer) => {}
        Some(peer) => {
            let powered_off_nodes: Vec<_> = marker.off.keys().collect();
            return Err(format!(
                "the marker is about {}, not {peer}",
                listed(&powered_off_nodes)
            ));
        }
        None if marker.only_peer => {}
        None => return Err("DRBD did not identify the peer".into()),
    }
    let boot_id = node_ops::host::boot_id().map_err(|e| format!("no boot id: {e}"))?;
    if boot_id != marker.boot_id {
        return Err("the marker is from an earlier boot".into());
    }
    let now_ms = since_boot().map_err(|e| format!("no clock: {e}"))?;
    if now_ms >= marker.until_ms {
        return Err("the marker has expired".into());
    }
    // The lock alone does not prove that the takeover is alive: a killed process keeps its files
    // open while one of its threads hangs in the kernel. So the process's state is checked too.
    let proc_stat =
        bounded_read::read_to_string(format!("/proc/{}/stat", marker.pid), Limit::KERNEL)
            .unwrap_or_default();
    let process_state = proc_stat.rsplit_once(") ").map(|(_, rest)| rest);
    if process_state.is_none_or(|state| state.starts_with(['Z', 'X', 'x'])) {
        return Err(format!("process {} has exited", marker.pid));
    }
    let epoch = read_ledger_epoch(&marker.ledger)?;
    if epoch != marker.epoch {
        return Err(format!(
            "the marker is about epoch {}, and it is {epoch} now",
            marker.epoch
        ));
    }
    Ok(marker)
}

/// Reads only the epoch from a ledger file. A missing ledger has epoch 0.
fn read_ledger_epoch(ledger: &Path) -> Result<u64, String> {
    #[derive(Deserialize)]
    struct LedgerEpoch {
        #[serde(default)]
        epoch: u64,
    }
    match bounded_read::read(ledger, Limit::STATE) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(e) => Err(format!("{}: {e}", ledger.display())),
        Ok(bytes) => serde_json::from_slice::<LedgerEpoch>(&bytes)
            .map(|l| l.epoch)
            .map_err(|e| format!("{}: {e}", ledger.display())),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 254, 1));

    fn marker(dir: &Path) -> Marker {
        fs::write(dir.join("ledger.json"), r#"{"epoch": 3}"#).unwrap();
        Marker {
            resource: "r0".into(),
            off: [("node1".into(), vec![PEER])].into(),
            only_peer: false,
            epoch: 3,
            ledger: dir.join("ledger.json"),
            boot_id: node_ops::host::boot_id().unwrap(),
            until_ms: since_boot().unwrap() + 600_000,
            pid: std::process::id(),
            evidence: "tests".into(),
        }
    }

    fn why(dir: &Path, resource: &str, peer: Option<IpAddr>) -> String {
        holds(dir, OsStr::new(resource), peer).unwrap_err()
    }

    #[test]
    fn takeover_marker_is_valid_only_while_its_lock_is_held() {
        let dir = tempfile::tempdir().unwrap();
        let set = marker(dir.path());
        assert_eq!(why(dir.path(), "r0", Some(PEER)), "no takeover is running");
        let held = set.write_and_lock(dir.path()).unwrap();
        assert_eq!(
            holds(dir.path(), OsStr::new("r0"), Some(PEER)).unwrap(),
            set
        );
        drop(held);
        assert_eq!(why(dir.path(), "r0", Some(PEER)), "no takeover is running");
    }

    #[test]
    fn marker_with_wrong_resource_peer_epoch_boot_or_expiry_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let right = marker(dir.path());
        let zombie = std::process::Command::new("true").spawn().unwrap();
        let stat = format!("/proc/{}/stat", zombie.id());
        while !fs::read_to_string(&stat).unwrap().contains(") Z ") {
            std::thread::yield_now();
        }
        let with = |change: &dyn Fn(&mut Marker)| {
            let mut marker = right.clone();
            change(&mut marker);
            marker
        };
        let wrong: [(Marker, &str); 6] = [
            (
                with(&|m| m.resource = "r1".into()),
                "no takeover is running",
            ),
            (with(&|m| m.off.clear()), "not 10.0.254.1"),
            (with(&|m| m.epoch = 2), "about epoch 2, and it is 3"),
            (with(&|m| m.boot_id = "b".into()), "earlier boot"),
            (with(&|m| m.until_ms = 1), "expired"),
            (with(&|m| m.pid = zombie.id()), "has exited"),
        ];
        for (marker, says) in wrong {
            let _held = marker.write_and_lock(dir.path()).unwrap();
            let why = why(dir.path(), "r0", Some(PEER));
            assert!(why.contains(says), "{says}: {why}");
        }
        // A takeover with an operator's statement disconnects first, and DRBD 8.4 then has no address to name.
        let only = with(&|m| m.only_peer = true);
        let held = only.write_and_lock(dir.path()).unwrap();
        assert_eq!(holds(dir.path(), OsStr::new("r0"), None).unwrap(), only);
        let other = "10.0.254.9".parse().ok();
        assert!(why(dir.path(), "r0", other).contains("not 10.0.254.9"));
        drop(held);
        let _held = right.write_and_lock(dir.path()).unwrap();
        assert!(why(dir.path(), "r0", None).contains("did not identify"));
        // A copy of the marker under another resource's name has no lock, and is not valid.
        fs::copy(dir.path().join("r0"), dir.path().join("r2")).unwrap();
        assert!(why(dir.path(), "r2", Some(PEER)).contains("has ended"));
        for name in ["", "..", "../r0", ".r0.new", "/r0"] {
            assert_eq!(why(dir.path(), name, Some(PEER)), "invalid resource name");
        }
        let mut zombie = zombie;
        zombie.wait().unwrap();
    }

    #[test]
    #[ignore = "runs where the host has slept"]
    fn inner_child_process_of_the_suspend_test_prints_the_time_since_boot() {
        println!("clock {}", since_boot().unwrap());
    }

    /// Reads the clock in a time namespace whose boot is earlier, as if the host had been suspended
    /// since. A clock that ignored suspension would read the same there as here.
    #[test]
    fn time_since_boot_includes_time_in_suspend() {
        const SLEPT: u64 = 100_000;
        let before = since_boot().unwrap();
        let told = std::process::Command::new("unshare")
            .args(["--user", "--map-root-user", "--time", "--fork"])
            .args(["--boottime", &SLEPT.to_string()])
            .arg(std::env::current_exe().unwrap())
            .args(["--exact", "--ignored", "--nocapture"])
            .arg("state::marker::tests::inner_child_process_of_the_suspend_test_prints_the_time_since_boot")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&told.stdout);
        let clock = text.split("clock ").nth(1).and_then(|t| t.lines().next());
        let Some(now) = clock.and_then(|now| now.parse::<u64>().ok()) else {
            let required = std::env::var_os("LAB_REQUIRED").is_some_and(|value| value == "1");
            assert!(!required, "{told:?}");
            // The notice is written directly to stderr, because the test harness captures
            // `eprintln!`.
            let test = std::thread::current().name().unwrap_or_default().to_owned();
            let _ = writeln!(io::stderr(), "\nSKIPPED: {test}: no time namespace");
            return;
        };
        assert!(now >= before + SLEPT * 1000, "{before} {now}");
    }

    /// A killed process leaves the marker's file without a lock.
    #[test]
    fn unlocked_marker_of_a_killed_process_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let set = marker(dir.path());
        fs::write(dir.path().join("r0"), serde_json::to_vec(&set).unwrap()).unwrap();
        assert!(why(dir.path(), "r0", Some(PEER)).contains("has ended"));
        std::os::unix::fs::symlink(dir.path().join("r0"), dir.path().join("r3")).unwrap();
        assert!(why(dir.path(), "r3", Some(PEER)).contains("cannot be opened"));
        remove_stale_markers(dir.path(), "r0").unwrap();
        assert_eq!(why(dir.path(), "r0", Some(PEER)), "no takeover is running");
        // A new marker replaces a leftover file.
        fs::write(dir.path().join("r0"), "anything").unwrap();
        let held = set.write_and_lock(dir.path()).unwrap();
        assert!(holds(dir.path(), OsStr::new("r0"), Some(PEER)).is_ok());
        drop(held);
    }
}
