//! Moves restored data to its original paths: all of it, or none.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use confined_fs::{Dir, Loss};
use ha_container::subvolumes::remove_tree;

use crate::error::Result;
use crate::note::RestoreNote;

/// Copies that wait beside their places. Dropping this deletes those that have not been moved there.
#[derive(Default)]
pub(crate) struct Swaps(Vec<(Dir, OsString)>);

fn waiting(name: &OsStr) -> OsString {
    OsString::from_iter([".".as_ref(), stem(name), ".restoring".as_ref()])
}

/// The start of a name, which leaves room for a suffix within the 255 bytes of a file name.
fn stem(name: &OsStr) -> &OsStr {
    OsStr::from_bytes(&name.as_bytes()[..name.len().min(220)])
}

fn rename(dir: &Dir, from: &OsStr, to: &OsStr) -> Result<()> {
    Ok(dir.inode(from)?.unlocked(|| dir.rename(from, to))??)
}

impl Swaps {
    /// Has `copy` create the data for `path` under another name in its directory `dir`.
    pub(super) fn prepare(
        &mut self,
        dir: Dir,
        path: &Path,
        copy: impl FnOnce(&Dir, &Path) -> Result<Vec<Loss>>,
    ) -> Result<Vec<Loss>> {
        let name = path.file_name().unwrap_or_default();
        remove_tree(&dir, waiting(name))?;
        let copied = copy(&dir, waiting(name).as_ref());
        self.0.push((dir, name.to_owned()));
        copied
    }

    /// Moves the copies to their places, and then calls `last`. What is in the way gets the suffix `aside`, if there is
    /// one. After any failure, everything is moved back.
    pub(super) fn commit(
        &self,
        aside: Option<&str>,
        last: impl FnOnce() -> Result<()>,
    ) -> Result<Vec<RestoreNote>> {
        let (mut moves, mut notes) = (Vec::new(), Vec::new());
        for (dir, name) in &self.0 {
            if let (Some(aside), Some(_)) = (aside, dir.find(name)?) {
                let kept = OsString::from_iter([stem(name), OsStr::new(aside)]);
                notes.push(RestoreNote::DataSetAside(dir.path().join(&kept)));
                moves.push((dir, name.clone(), kept));
            }
            moves.push((dir, waiting(name), name.clone()));
        }
        let mut done = 0;
        let moved = (moves.iter())
            .try_for_each(|(dir, from, to)| rename(dir, from, to).map(|()| done += 1));
        let Err(error) = moved.and_then(|()| last()) else {
            return Ok(notes);
        };
        let mut back = moves.iter().take(done).rev();
        Err(
            match back.try_for_each(|(dir, from, to)| rename(dir, to, from)) {
                Ok(()) => error,
                Err(left) => error.context(format!("some mounted data stays restored: {left:#}")),
            },
        )
    }
}

impl Drop for Swaps {
    fn drop(&mut self) {
        for (dir, name) in &self.0 {
            // The next restore deletes what is left.
            let _ = remove_tree(dir, waiting(name));
        }
    }
}
