//! Records of differences that an online verify has found, as reported by the kernel's
//! `out-of-sync` handler.
//!
//! DRBD marks the blocks that differ. DRBD 9 with more than two replicas also marks blocks for
//! another reason, and only the handler's report distinguishes the two:
//! [`PeerFacts::unconfirmed`](ha_core::model::facts::PeerFacts::unconfirmed). Each resource has a directory,
//! with a file for each other node, named by its address.
//!
//! A record that cannot be read, or that names no peer, counts as a difference. Otherwise real
//! damage could be taken for harmless marks, and be resynced without a check of which replica is
//! correct.
//!
//! The records vanish at the next boot, when they are no longer needed: until this node has
//! connected to the others again, no data here counts as up to date, and when it connects, DRBD 9
//! resyncs the marked blocks or clears the marks. An interrupted verify leaves marks without a
//! report.
//!
//! Only DRBD's usermode helper needs this module.

use ha_core::stored;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;

use node_ops::files;

/// The runtime directory in which DRBD's `out-of-sync` handler records that an online verify has
/// found differences.
pub const DIR: &str = stored::DIFFERS.name;

/// The file name of a record for which DRBD named no peer. Such a record may concern any peer.
const UNKNOWN_PEER_FILE_NAME: &str = "any";

/// Records that this node's replica of a resource and that of `peer` differ.
///
/// # Errors
///
/// The system's error.
pub fn found(dir: &Path, resource: &str, peer: Option<IpAddr>, when: &str) -> node_ops::Result<()> {
    let dir = dir.join(resource);
    files::make_dirs(&dir, files::PRIVATE_DIR)?;
    files::replace(&dir.join(record_file_name(peer)), when.as_bytes())
}

/// Whether a difference from `peer` was already recorded within the last hour.
#[must_use]
pub fn is_recent(dir: &Path, resource: &str, peer: Option<IpAddr>) -> bool {
    let recorded_at =
        fs::metadata(dir.join(resource).join(record_file_name(peer))).and_then(|m| m.modified());
    recorded_at.is_ok_and(|at| at.elapsed().is_ok_and(|age| age.as_secs() < 3600))
}

/// Deletes the record of a difference from `peer`, because a resync between the two nodes is
/// starting, and repairs all marked blocks.
pub fn settled(dir: &Path, resource: &str, peer: Option<IpAddr>) {
    // The record may not exist, so an error is ignored.
    let _ = fs::remove_file(dir.join(resource).join(record_file_name(peer)));
}

/// Whether a verify may have found a difference to the node with one of these addresses.
pub(crate) fn may_have_found_difference(dir: &Path, resource: &str, addresses: &[IpAddr]) -> bool {
    match fs::read_dir(dir.join(resource)) {
        Ok(mut entries) => entries.any(|entry| {
            let peer_address = entry.map(|w| w.file_name().to_string_lossy().parse());
            !matches!(peer_address, Ok(Ok(address)) if !addresses.contains(&address))
        }),
        Err(e) => e.kind() != ErrorKind::NotFound,
    }
}

fn record_file_name(peer: Option<IpAddr>) -> String {
    peer.map_or_else(
        || UNKNOWN_PEER_FILE_NAME.to_owned(),
        |address| address.to_string(),
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn difference_found_by_verify_applies_to_the_named_peer_or_to_all_if_none_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let [one, other] = ["10.0.254.1", "fd00::2"].map(|a| a.parse::<IpAddr>().unwrap());
        let may_differ_from = |address| may_have_found_difference(dir.path(), "r0", &[address]);
        assert!(!may_differ_from(one) && !may_differ_from(other));
        found(dir.path(), "r0", Some(other), "then").unwrap();
        assert!(!may_differ_from(one) && may_differ_from(other));
        assert!(!may_have_found_difference(dir.path(), "r1", &[other]));
        settled(dir.path(), "r0", Some(one));
        assert!(may_differ_from(other));
        settled(dir.path(), "r0", Some(other));
        assert!(!may_differ_from(other));
        found(dir.path(), "r0", None, "then").unwrap();
        assert!(may_differ_from(one) && may_differ_from(other));
        // An unreadable record does not prove that there is no difference.
        fs::write(dir.path().join("r2"), "").unwrap();
        assert!(may_have_found_difference(dir.path(), "r2", &[one]));
    }
}
