//! Marker files in `/run`, one for each resync whose end is not confirmed yet.
//!
//! The target of a resync can finish and become UpToDate while the source misses that end, still
//! considers the target outdated, and continues alone. The target's marker must therefore stay
//! until the source confirms the end. Without it, the target could take over and lose the writes
//! that the source acknowledged alone.
//!
//! All data is in the file's name, `OBJECT@KIND@NONCE`. So a marker needs no free block, and the
//! answer about one resync cannot remove the marker of the next. A new marker is created before the
//! markers that it supersedes are removed, so that there is no moment without one.

use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use node_ops::files;

use ha_core::secret::nonce;
use ha_core::stored;

/// The runtime directory with the markers of unconfirmed resyncs.
pub const UNCONFIRMED_RESYNC_DIR: &str = stored::UNCONFIRMED.name;

/// What a marker waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerKind {
    /// This node received the resync, and needs the source's confirmation of its end.
    Target,
    /// This node sent the resync, and owes a confirmation to the peer with this address.
    Source(Option<IpAddr>),
    /// DRBD's handler waits until the generation that a resync will overwrite has been read.
    LookBeforeResync,
    /// DRBD's handler waits until the generation of a lost peer has been read.
    LookAfterLoss,
}

/// The file that marks a resync whose end the source has not yet confirmed to the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marker {
    path: PathBuf,
    /// What the marker awaits.
    pub kind: MarkerKind,
    /// A random number that distinguishes this resync from earlier and later resyncs.
    pub(crate) nonce: u128,
}

/// Returns the names by which the kernel refers to a resource in handler calls. DRBD 8.4 uses the
/// minors, and DRBD 9 the resource's name.
pub(crate) fn drbd_object_names(resource: &str, minors: impl Iterator<Item = u32>) -> Vec<String> {
    let minors = minors.map(|minor| format!("minor-{minor}"));
    minors.chain([resource.to_owned()]).collect()
}

impl Marker {
    /// Creates a marker, then removes the earlier markers for the same object and kind.
    pub fn create(dir: &Path, object: &str, kind: MarkerKind) -> io::Result<Self> {
        if object.contains('/') {
            return Err(io::Error::other(format!(
                "{object:?} is not a minor or resource"
            )));
        }
        let earlier_markers = Self::list(dir, &[object.to_owned()]);
        let nonce = nonce()?;
        let kind_name = match kind {
            MarkerKind::Target => "target".to_owned(),
            MarkerKind::LookBeforeResync => "before-resync".to_owned(),
            MarkerKind::LookAfterLoss => "after-loss".to_owned(),
            MarkerKind::Source(peer) => peer.map_or("source".to_owned(), |ip| ip.to_string()),
        };
        let path = dir.join(format!("{object}@{kind_name}@{nonce:032x}"));
        // The modification time `UNIX_EPOCH` means that no process has seen the resync's end yet.
        files::make_dirs(dir, files::PRIVATE_DIR)
            .and_then(|()| files::create_new(&path))
            .map_err(io::Error::other)?
            .set_modified(SystemTime::UNIX_EPOCH)?;
        earlier_markers
            .iter()
            .filter(|m| m.kind == kind)
            .for_each(Marker::remove);
        Ok(Marker { path, kind, nonce })
    }

    pub(crate) fn list(dir: &Path, objects: &[String]) -> Vec<Self> {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        Self::parse_from_paths(&entries.map(|e| e.path()).collect::<Vec<_>>(), objects)
    }

    /// Returns the markers about `objects` among the files `paths`.
    pub(crate) fn parse_from_paths<'a>(
        paths: impl IntoIterator<Item = &'a PathBuf>,
        objects: &[String],
    ) -> Vec<Self> {
        let parse_marker = |path: &PathBuf| {
            let mut parts = path.file_name()?.to_str()?.rsplitn(3, '@');
            let (nonce, kind, object) = (parts.next()?, parts.next()?, parts.next()?);
            objects.iter().find(|wanted| *wanted == object)?;
            Some(Marker {
                path: path.clone(),
                kind: match kind {
                    "target" => MarkerKind::Target,
                    "before-resync" => MarkerKind::LookBeforeResync,
                    "after-loss" => MarkerKind::LookAfterLoss,
                    peer => MarkerKind::Source(peer.parse().ok()),
                },
                nonce: u128::from_str_radix(nonce, 16).ok()?,
            })
        };
        paths.into_iter().filter_map(parse_marker).collect()
    }

    /// Returns the time since the resync ended, or `None` if the marker is gone. Call this only
    /// after the end: the first call by any process stores the present time as the marker's
    /// modification time.
    pub(crate) fn time_since_resync_end(&self) -> Option<Duration> {
        let file = File::open(&self.path).ok()?;
        let ended_at = file.metadata().and_then(|data| data.modified()).ok()?;
        if ended_at == SystemTime::UNIX_EPOCH {
            return file
                .set_modified(SystemTime::now())
                .ok()
                .map(|()| Duration::ZERO);
        }
        // If the clock was set back to before the resync's end, the end counts as long ago, so that
        // callers do not wait longer for the confirmation.
        Some(ended_at.elapsed().unwrap_or(Duration::MAX))
    }

    /// Whether the marker is still there.
    pub fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Removes the marker, if it is still there.
    pub fn remove(&self) {
        // An error is ignored: another process may have removed the marker already, and a marker
        // that stays errs on the safe side, by refusing a takeover.
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn late_confirmation_of_one_resync_keeps_the_marker_of_the_next_resync() {
        let dir = tempfile::tempdir().unwrap();
        let list = || Marker::list(dir.path(), &drbd_object_names("r0", [1].into_iter()));
        Marker::create(dir.path(), "minor-10", MarkerKind::Target).unwrap();
        Marker::create(dir.path(), "minor-1", MarkerKind::Target).unwrap();
        let [first] = list().try_into().unwrap();
        Marker::create(dir.path(), "minor-1", MarkerKind::Target).unwrap();
        first.remove();
        let [second] = list().try_into().unwrap();
        assert_ne!(first.nonce, second.nonce);
        assert_eq!(
            (
                first.time_since_resync_end(),
                second.time_since_resync_end()
            ),
            (None, Some(Duration::ZERO))
        );

        let peer = "fd00::2".parse().ok();
        Marker::create(dir.path(), "minor-1", MarkerKind::Source(peer)).unwrap();
        assert!(list().contains(&second));
        assert!(list().iter().any(|m| m.kind == MarkerKind::Source(peer)));
        assert!(Marker::create(dir.path(), "../r0", MarkerKind::Target).is_err());
    }
}
