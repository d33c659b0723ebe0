//! Exponential backoff for container restarts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use node_ops::files;

use crate::error::{Error, Result};

/// Limits how often a container is restarted. The delay doubles from 10 s up to 5 minutes.
#[derive(Clone, Debug)]
pub struct RestartBackoff {
    dir: PathBuf,
}

impl RestartBackoff {
    /// The pause after the first restart. It doubles with each further one.
    const FIRST: Duration = Duration::from_secs(10);
    const LONGEST: Duration = Duration::from_secs(300);
    /// After so long without a restart the earlier ones no longer count.
    const RESET_AFTER: Duration = Duration::from_secs(600);

    /// Keeps the restart times of `resource` under `dir`.
    #[must_use]
    pub fn new(dir: &Path, resource: &str) -> Self {
        let dir = dir.join(".restarts").join(resource);
        RestartBackoff { dir }
    }

    /// Returns whether the container may be restarted at `now`, the time since boot, and if so
    /// records the restart.
    ///
    /// # Errors
    ///
    /// [`System`](crate::ErrorKind::System) if `dir` is not writable.
    pub fn try_begin(&self, container: &str, now: Duration) -> Result<bool> {
        let path = self.dir.join(container);
        let noted = bounded_read::read(&path, bounded_read::Limit::STATE).unwrap_or_default();
        let pause = match serde_json::from_slice::<(Duration, Duration)>(&noted) {
            Ok((at, pause)) if now.saturating_sub(at) < pause => return Ok(false),
            Ok((at, pause)) if now.saturating_sub(at) < Self::RESET_AFTER => {
                pause.saturating_mul(2)
            }
            _ => Self::FIRST,
        };
        let note = (now, pause.min(Self::LONGEST));
        let text = serde_json::to_vec(&note).map_err(Error::system)?;
        files::make_dirs(&self.dir, files::PRIVATE_DIR)
            .and_then(|()| files::replace(&path, &text))
            .map_err(Error::system)?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn restarts_become_rarer() {
        let dir = tempfile::tempdir().unwrap();
        let begun = |container: &str, from: u64, to: u64| -> Vec<u64> {
            let restarts = RestartBackoff::new(dir.path(), "r0");
            let begins = |at: &u64| restarts.try_begin(container, Duration::from_secs(*at));
            (from..to).filter(|at| begins(at).unwrap()).collect()
        };
        assert_eq!(begun("db", 0, 1000), [0, 10, 30, 70, 150, 310, 610, 910]);
        assert_eq!(begun("app", 1000, 1011), [1000, 1010]);
        assert_eq!(begun("db", 1510, 1521), [1510, 1520]);
    }
}
