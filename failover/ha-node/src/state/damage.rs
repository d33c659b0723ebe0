//! The verdict that a node's replica is damaged in blocks that a peer may have intact.
//!
//! While the verdict exists, no resync may start from this replica, because it would replace the
//! peer's good blocks with bad blocks. A verdict file that cannot be read or parsed therefore still
//! counts as a verdict.
//!
//! The verdict is a file in the resource's state directory, so that it survives a reboot. The
//! runtime directory has links to it for DRBD's usermode helper.

use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;
use node_ops::files;

use ha_core::model::records::damage::{Damage, DamageReason};
use ha_core::runtime;
use ha_core::stored;

/// The runtime directory with links to the files that record that a replica may be damaged.
pub const DIR: &str = stored::DAMAGED_LINKS.name;
/// The name of the file, in a resource's state directory, that records that its replica may be
/// damaged.
pub(crate) const VERDICT_FILE: &str = stored::DAMAGED.name;
/// How long the file by which [`veto`] notes a refused resync stays valid for [`take_veto`]. DRBD
/// calls `fence-peer` right after it has dropped a connection, so an older file belongs to another
/// disconnect.
const REFUSED_RESYNC_NOTE_LIFETIME: Duration = Duration::from_secs(30);

/// Reads the verdict of damage, and returns `None` only if its file does not exist. An
/// unreadable file still counts as a verdict, with an unknown reason. So does a file of release
/// 0.2.2, which holds only a timestamp.
pub(crate) fn read_verdict(path: &Path) -> Option<Damage> {
    let since = match bounded_read::read_to_string(path, Limit::STATE) {
        Err(e) if e.kind() == ErrorKind::NotFound => return None,
        Ok(text) => match serde_json::from_str(&text) {
            Ok(verdict) => return Some(verdict),
            Err(_) => text.parse::<jiff::Timestamp>().ok().map(|_| text),
        },
        Err(_) => None,
    };
    let mut verdict = Damage::new(DamageReason::Unknown, None);
    verdict.since = since.unwrap_or_else(|| "an unknown time".into());
    Some(verdict)
}

/// Returns the path of the file that exists once the usermode helper has refused, in this boot, a
/// resync from this resource.
pub(crate) fn refused_resync_marker_path(resource: &str) -> PathBuf {
    runtime::resolve(DIR).join(format!(".refused-{resource}"))
}

/// Removes the verdict of damage of `object` (a DRBD resource name or minor), because a resync is
/// about to overwrite its replica.
pub fn clear(dir: &Path, object: &str) {
    let _ = fs::canonicalize(dir.join(object)).and_then(fs::remove_file);
}

/// Returns the path of the file that notes a refused resync to `peer`, or `None` if the replica of
/// `object` (a DRBD resource name or minor) has no verdict of damage.
fn refused_resync_note_path(dir: &Path, object: &str, peer: Option<IpAddr>) -> Option<PathBuf> {
    let verdict = fs::canonicalize(dir.join(object)).ok()?;
    let resource = verdict.parent()?.file_name()?.to_string_lossy();
    Some(dir.join(format!(
        ".vetoed-{resource}-{}",
        peer.map(|ip| ip.to_string()).unwrap_or_default()
    )))
}

/// Whether a resync from `object` (a DRBD resource name or minor) must be refused because its
/// replica may be damaged. A refusal is noted in a file for [`take_veto`].
#[must_use]
pub fn veto(dir: &Path, object: &str, peer: Option<IpAddr>) -> bool {
    // The `fence-peer` handler looks the refusal up by the peer's address, and leaves I/O suspended
    // if it finds none. DRBD 8.4 passes no address once it is StandAlone, so the refusal is noted
    // both with and without the address.
    let refusal_note_paths = [peer, None]
        .into_iter()
        .filter_map(|peer| refused_resync_note_path(dir, object, peer));
    refusal_note_paths
        .map(|file| drop(files::replace(&file, b"")))
        .count()
        > 0
}

/// Whether the connection has just ended because [`veto`] refused a resync. DRBD's handshake has
/// then already outdated the peer. Removes the file that notes the refusal, so that it counts only
/// once.
#[must_use]
pub fn take_veto(dir: &Path, object: &str, peer: Option<IpAddr>) -> bool {
    refused_resync_note_path(dir, object, peer).is_some_and(|file| {
        let age = fs::metadata(&file)
            .and_then(|m| m.modified())
            .map(|at| at.elapsed());
        fs::remove_file(&file).is_ok()
            && matches!(age, Ok(Ok(age)) if age < REFUSED_RESYNC_NOTE_LIFETIME)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn damage_file_of_any_release_or_with_broken_json_still_counts_as_damage() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(VERDICT_FILE);
        assert_eq!(read_verdict(&path), None);
        for (text, since, reason) in [
            (
                "2027-01-02T03:04:05.678Z",
                "2027-01-02T03:04:05.678Z",
                DamageReason::Unknown,
            ),
            (
                r#"{"since": "then", "reason": "took-over"}"#,
                "then",
                DamageReason::TookOver,
            ),
            (
                r#"{"since": "then", "reason": "a-later-one"}"#,
                "then",
                DamageReason::Unknown,
            ),
            ("{\"sin", "an unknown time", DamageReason::Unknown),
        ] {
            fs::write(&path, text).unwrap();
            let verdict = read_verdict(&path).unwrap();
            assert_eq!((&*verdict.since, verdict.reason), (since, reason));
            assert!(!verdict.scrub_can_decide());
        }
    }
}
