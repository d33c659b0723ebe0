//! Where an earlier look found nothing to tell: no operation that works or was interrupted, an
//! empty mount point. What has not changed since need not be read again to show how things are.
//!
//! Kept in memory below `/run`, so it is gone with the next boot. A plan that changes something
//! does not use it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use ha_core::files::{make_dirs, read_json, write_json};
use ha_core::runtime;
use ha_core::stored;

const FILE: &str = stored::QUIET_CACHE.name;

/// What changed later than this before a look may change again without getting another time.
const SETTLED: Duration = Duration::from_secs(2);

/// What the kernel shows of a file or directory, and what another content would change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Stamp {
    device: u64,
    inode: u64,
    size: u64,
    changed: (i64, i64),
}

impl Stamp {
    fn of(path: &Path) -> Option<Self> {
        let data = fs::metadata(path).ok()?;
        Some(Stamp {
            device: data.dev(),
            inode: data.ino(),
            size: data.size(),
            changed: (data.ctime(), data.ctime_nsec()),
        })
    }

    fn is_settled(&self) -> bool {
        let since = |seconds| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds));
        let changed = u64::try_from(self.changed.0).ok().and_then(since);
        let age = changed.and_then(|changed| changed.elapsed().ok());
        age.is_some_and(|age| age > SETTLED)
    }
}

#[derive(Debug)]
pub(super) struct IdleCache {
    file: PathBuf,
    known: BTreeMap<String, Stamp>,
    found: Mutex<BTreeMap<String, Stamp>>,
}

impl IdleCache {
    pub(super) fn known() -> Self {
        Self::in_file(&runtime::resolve(FILE))
    }

    fn in_file(file: &Path) -> Self {
        IdleCache {
            file: file.to_owned(),
            // Without it everything is read.
            known: read_json(file).ok().flatten().unwrap_or_default(),
            found: Mutex::default(),
        }
    }

    /// What `look` finds in `path`. It is not called where nothing was found before and nothing has
    /// changed since.
    pub(super) fn or<T: Default + PartialEq>(&self, path: &Path, look: impl FnOnce() -> T) -> T {
        let look = || Some(look()).filter(|found| *found != T::default());
        self.find(path, look).unwrap_or_default()
    }

    /// The same for a `look` that says by itself whether it found something.
    pub(super) fn find<T>(&self, path: &Path, look: impl FnOnce() -> Option<T>) -> Option<T> {
        let Some((name, stamp)) = path.to_str().zip(Stamp::of(path)) else {
            return look();
        };
        if self.known.get(name) == Some(&stamp) {
            return None;
        }
        let found = look();
        if found.is_none() && stamp.is_settled() {
            let mut all = self.found.lock().unwrap_or_else(PoisonError::into_inner);
            all.insert(name.to_owned(), stamp);
        }
        found
    }

    /// Keeps what was found for the next look.
    pub(super) fn keep(&self) {
        let found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        if found.is_empty() {
            return;
        }
        let mut all = self.known.clone();
        all.extend(found.iter().map(|(name, stamp)| (name.clone(), *stamp)));
        // Without it the next look reads everything again.
        let dir = self.file.parent().map_or(Ok(()), make_dirs);
        let _ = dir.and_then(|()| write_json(&self.file, &all));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// How many entries a directory has, and whether it was looked at for that.
    fn entries(kept: &Path, dir: &Path) -> (usize, bool) {
        let quiet = IdleCache::in_file(kept);
        let mut looked = false;
        let count = quiet.or(dir, || {
            looked = true;
            fs::read_dir(dir).unwrap().count()
        });
        quiet.keep();
        (count, looked)
    }

    #[test]
    fn directory_is_read_again_if_it_has_changed_or_the_cache_is_damaged() {
        let tmp = tempfile::tempdir().unwrap();
        let (kept, dir) = (tmp.path().join("run/quiet.json"), tmp.path().join("dir"));
        fs::create_dir(&dir).unwrap();
        // Changed too short a time ago, until it is not.
        assert_eq!(entries(&kept, &dir), (0, true));
        assert_eq!(entries(&kept, &dir), (0, true));
        while entries(&kept, &dir).1 {
            std::thread::sleep(Duration::from_millis(100));
        }
        fs::write(dir.join("file"), "").unwrap();
        assert_eq!(entries(&kept, &dir), (1, true));
        assert_eq!(entries(&kept, &dir), (1, true));
        fs::remove_file(dir.join("file")).unwrap();
        assert_eq!(entries(&kept, &dir), (0, true));
        // Damaged, it is of no use and does no harm.
        fs::write(&kept, "{").unwrap();
        assert_eq!(entries(&kept, &dir), (0, true));
    }
}
