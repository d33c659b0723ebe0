//! The restarts of containers that have exited, kept between the runs of `monitor`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_core::model::recovery::{Attempts, Check, Policy};
use node_ops::files;

use crate::error::{Error, Result};

/// Limits how often a container is restarted. The delay doubles from 10 s up to 5 minutes.
#[derive(Clone, Debug)]
pub struct RestartBackoff {
    dir: PathBuf,
}

impl RestartBackoff {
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
        let mut attempts: Attempts = serde_json::from_slice(&noted).unwrap_or_default();
        let policy = Policy::default();
        // Only exits are reported, so the container has run since the last one.
        attempts.observe(&policy, now, Check::Passed);
        let is_due = attempts.observe(&policy, now, Check::Exited).restart;
        if is_due {
            attempts.restart(&policy, now);
        }
        let text = serde_json::to_vec(&attempts).map_err(Error::system)?;
        files::make_dirs(&self.dir, files::PRIVATE_DIR)
            .and_then(|()| files::replace(&path, &text))
            .map_err(Error::system)?;
        Ok(is_due)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn restarts_of_each_container_back_off_up_to_five_minutes() {
        let dir = tempfile::tempdir().unwrap();
        let begun = |container: &str, from: u64, to: u64| -> Vec<u64> {
            let restarts = RestartBackoff::new(dir.path(), "r0");
            let begins = |at: &u64| restarts.try_begin(container, Duration::from_secs(*at));
            (from..to).filter(|at| begins(at).unwrap()).collect()
        };
        assert_eq!(begun("db", 0, 1000), [0, 10, 30, 70, 150, 310, 610, 910]);
        assert_eq!(begun("app", 1000, 1011), [1000, 1010]);
        assert_eq!(begun("db", 1600, 1611), [1600, 1610]);
    }
}
