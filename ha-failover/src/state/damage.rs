//! The verdict that a node's replica is damaged in blocks that a peer may have intact. No resync starts from it.
//!
//! It is a file in the resource's state directory. DRBD names a resource or a minor to its usermode helper, which has
//! no placement, so the runtime directory has a link for each name. Only that helper needs this module.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use node_ops::files;

/// Where the links are.
pub const DIR: &str = runtime_path!("damaged");
pub(crate) const FILE: &str = "damaged";
/// DRBD calls `fence-peer` at once after it has dropped a connection.
const VETO_LASTS: Duration = Duration::from_secs(30);

pub(crate) fn link(verdict: &Path, links: &[PathBuf]) -> io::Result<()> {
    for link in links {
        files::make_dirs(link.parent().unwrap_or(link), files::PRIVATE_DIR)
            .map_err(io::Error::other)?;
        match std::os::unix::fs::symlink(verdict, link) {
            Err(e) if e.kind() != ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
    }
    Ok(())
}

/// Removes the verdict about `object`, whose replica is about to be overwritten.
pub fn clear(dir: &Path, object: &str) {
    let _ = fs::canonicalize(dir.join(object)).and_then(fs::remove_file);
}

fn veto_file(dir: &Path, object: &str, peer: Option<IpAddr>) -> Option<PathBuf> {
    let verdict = fs::canonicalize(dir.join(object)).ok()?;
    let resource = verdict.parent()?.file_name()?.to_string_lossy();
    Some(dir.join(format!(
        ".vetoed-{resource}-{}",
        peer.map(|ip| ip.to_string()).unwrap_or_default()
    )))
}

/// Whether a resync from `object` must not start. If so, that is noted for [`take_veto`].
#[must_use]
pub fn veto(dir: &Path, object: &str, peer: Option<IpAddr>) -> bool {
    // DRBD 8.4 no longer names its peer once it is StandAlone. Without a note, I/O stays suspended.
    let notes = [peer, None]
        .into_iter()
        .filter_map(|peer| veto_file(dir, object, peer));
    notes.map(|file| drop(files::replace(&file, b""))).count() > 0
}

/// Whether a [`veto`] has just ended the connection. The handshake has outdated the peer then.
#[must_use]
pub fn take_veto(dir: &Path, object: &str, peer: Option<IpAddr>) -> bool {
    veto_file(dir, object, peer).is_some_and(|file| {
        let age = fs::metadata(&file)
            .and_then(|m| m.modified())
            .map(|at| at.elapsed());
        fs::remove_file(&file).is_ok() && matches!(age, Ok(Ok(age)) if age < VETO_LASTS)
    })
}
