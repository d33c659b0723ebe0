//! Remembers the targets that a repository was sent to, in order to notice when one disappears.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use nix::errno::Errno;
use node_ops::{files, shown};

use crate::error::{At, Result, ensure, error};
use crate::target::{Target, TargetId};

const FILE: &str = ".targets.json";

pub(crate) struct KnownTargets {
    file: PathBuf,
    ids: BTreeSet<TargetId>,
}

impl KnownTargets {
    pub(crate) fn load(repository: &Path) -> Result<Self> {
        let file = repository.join(FILE);
        let ids = match bounded_read::read(&file, Limit::STATE) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => BTreeSet::new(),
            bytes => serde_json::from_slice(&bytes.at(&file)?).map_err(|e| {
                error!(
                    Damaged,
                    "{} is damaged; check that the target is mounted, then delete the file",
                    shown(&file)
                )
                .caused_by(e)
            })?,
        };
        Ok(Self { file, ids })
    }

    /// Has the next send accept a target without backups.
    pub(crate) fn forget_all(repository: &Path) -> Result<()> {
        let file = repository.join(FILE);
        match std::fs::remove_file(&file) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.at(&file),
        }
    }

    pub(crate) fn contains(&self, target: &Target) -> Result<bool> {
        Ok(self.ids.contains(&target.id()?))
    }

    /// Refuses a target that is not mounted, or has lost all its backups.
    pub(crate) fn require_available(&self, target: &Target) -> Result<()> {
        target.require_mounted()?;
        ensure!(
            target.is_new || !self.contains(target)? || target.holds_backups()?,
            TargetGone,
            "{target} held backups before, but is now missing or empty"
        );
        Ok(())
    }

    pub(crate) fn remember(&mut self, target: &Target) -> Result<()> {
        if !self.ids.insert(target.id()?) {
            return Ok(());
        }
        let text = serde_json::to_vec_pretty(&self.ids).at(&self.file)?;
        files::replace(&self.file, &text).or_else(|error| {
            // A read-only or full store must still be backed up. The next send tries again.
            let errno = error.raw_os_error().map(Errno::from_raw);
            let postponed = matches!(errno, Some(Errno::EROFS | Errno::ENOSPC | Errno::EDQUOT))
                || error.kind() == node_ops::ErrorKind::Busy;
            if postponed { Ok(()) } else { Err(error.into()) }
        })
    }
}
