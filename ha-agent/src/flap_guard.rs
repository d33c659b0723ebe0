//! The flap guard: blocks automatic recovery after too many failed starts or failovers.
//!
//! What it counts is in a file of the node, because the trouble that it counts may end the agent,
//! or the node.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use node_ops::files;
use serde::{Deserialize, Serialize};

use crate::runtime::log;

/// The pause after the first failed start. Each further one doubles it.
const FIRST: Duration = Duration::from_secs(15);
/// After so many failed starts in a row no more are tried.
const ATTEMPTS: u32 = 7;
/// How long a takeover counts.
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Counted {
    /// Starts that have failed in a row.
    failures: u32,
    /// The takeovers by this node: a name that tells one from the next, and when it began.
    takeovers: Vec<(String, SystemTime)>,
    /// Why nothing is tried until `failover resume`.
    given_up: Option<String>,
}

#[derive(Debug)]
pub(super) struct FlapGuard {
    resource: String,
    file: PathBuf,
    /// So many takeovers in an hour are allowed; 0: any number.
    most: u32,
    counted: Counted,
    /// After a failed start: until when nothing is tried, and why.
    pause: Option<(Duration, String)>,
}

impl FlapGuard {
    /// Goes on where the last agent of this node has ended. A file that cannot be read holds
    /// nothing.
    pub(super) fn load(state_dir: &Path, resource: &str, most: u32) -> Self {
        let file = state_dir.join(resource).join("agent-held.json");
        let bytes = std::fs::read(&file).unwrap_or_default();
        FlapGuard {
            resource: resource.to_owned(),
            file,
            most,
            counted: serde_json::from_slice(&bytes).unwrap_or_default(),
            pause: None,
        }
    }

    /// Why nothing is tried at `now`.
    pub(super) fn why(&self, now: Duration) -> Option<&str> {
        let pause = self.pause.as_ref().filter(|(until, _)| now < *until);
        let given_up = self.counted.given_up.as_deref();
        given_up.or(pause.map(|(_, why)| why.as_str()))
    }

    /// The reason with its remedy.
    pub(super) fn line(&self, now: Duration) -> Option<String> {
        let (why, name) = (self.why(now)?, &self.resource);
        Some(format!(
            "automatic recovery is blocked: {why}; run `failover resume {name}` to retry"
        ))
    }

    pub(super) fn start_failed(&mut self, now: Duration, why: String) {
        let failures = self.counted.failures.saturating_add(1);
        let given_up = (failures >= ATTEMPTS)
            .then(|| format!("start limit reached ({failures} starts have failed): {why}"));
        self.pause = Some((now + FIRST * 2_u32.pow(failures.min(ATTEMPTS) - 1), why));
        self.change(|counted| (counted.failures, counted.given_up) = (failures, given_up));
    }

    /// The service runs here, whoever has started it. Its takeovers still count.
    pub(super) fn serves(&mut self) {
        self.pause = None;
        self.change(|counted| (counted.failures, counted.given_up) = (0, None));
    }

    /// Counts a takeover, once for each `name`, or holds the resource if it is one too many.
    ///
    /// Only the time of day lasts over a reboot. If that jumps, takeovers are forgotten too early.
    pub(super) fn may_take_over(&mut self, name: &str, at: SystemTime) -> bool {
        let most = self.most;
        if most == 0 {
            return true;
        }
        self.change(|counted| {
            let all = &mut counted.takeovers;
            all.retain(|(_, then)| at.duration_since(*then).is_ok_and(|ago| ago < HOUR));
            if all.iter().any(|(known, _)| known == name) {
                return;
            }
            if u32::try_from(all.len()).is_ok_and(|count| count < most) {
                all.push((name.to_owned(), at));
            } else {
                counted.given_up = Some(format!(
                    "this node has reached its failover limit ({most} in an hour)"
                ));
            }
        });
        self.counted.given_up.is_none()
    }

    /// Resets all counts, on an operator's request.
    pub(super) fn resume(&mut self) {
        self.pause = None;
        self.change(|counted| *counted = Counted::default());
    }

    /// A file that cannot be written keeps no service from being taken over.
    fn change(&mut self, change: impl FnOnce(&mut Counted)) {
        let before = self.counted.clone();
        change(&mut self.counted);
        if self.counted == before {
            return;
        }
        let write = || -> Result<(), Box<dyn std::error::Error>> {
            files::make_dirs(
                self.file.parent().ok_or("no directory")?,
                files::PRIVATE_DIR,
            )?;
            let text = serde_json::to_vec(&self.counted)?;
            Ok(files::replace(&self.file, &text)?)
        };
        if let Err(e) = write() {
            let text = "cannot save the start and failover counts";
            log(&self.resource, &format!("{text}: {e}"));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    #[test]
    fn starts_that_fail_become_rare_and_end() {
        let dir = tempfile::tempdir().unwrap();
        let restarted = || FlapGuard::load(dir.path(), "r0", 0);
        for seconds in [15, 30, 60, 120, 240, 480] {
            let mut flap_guard = restarted();
            flap_guard.start_failed(NOW, "no mount".into());
            let until = NOW + Duration::from_secs(seconds);
            assert_eq!(
                flap_guard.why(until - Duration::from_secs(1)),
                Some("no mount")
            );
            assert_eq!(flap_guard.why(until), None);
        }
        restarted().start_failed(NOW, "no mount".into());
        let line = restarted().line(Duration::MAX).unwrap();
        assert!(line.contains("7 starts") && line.contains("`failover resume r0`"));
        restarted().resume();
        assert_eq!(restarted().counted, Counted::default());
    }

    #[test]
    fn too_many_takeovers_in_an_hour_hold_it_until_somebody_has_looked() {
        let dir = tempfile::tempdir().unwrap();
        let restarted = || FlapGuard::load(dir.path(), "r0", 2);
        let takes = |epoch: u64, minute: u32| {
            let mut flap_guard = restarted();
            let may = flap_guard.may_take_over(
                &epoch.to_string(),
                SystemTime::UNIX_EPOCH + HOUR / 60 * minute,
            );
            if may {
                flap_guard.serves();
            }
            may
        };
        // Another attempt is no other takeover, and the first one has ceased to count at the last.
        assert!(takes(1, 0) && takes(3, 10) && takes(3, 11) && takes(5, 60));
        assert!(!takes(7, 69));
        assert!(!takes(7, 6000));
        assert!(restarted().why(NOW).unwrap().contains("2 in an hour"));
        restarted().resume();
        assert!(takes(7, 6000) && takes(9, 6001));
        assert!(takes(11, 5), "the clock was set back");

        let mut any = FlapGuard::load(dir.path(), "r1", 0);
        assert!((0..100_u32).all(|epoch| any.may_take_over(&epoch.to_string(), SystemTime::now())));
    }

    #[test]
    fn reads_the_file_of_0_2() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/compat/0.2/stored/node1");
        let guard = FlapGuard::load(&dir, "r0", 2);
        assert!(!guard.counted.takeovers.is_empty());
        assert_eq!(
            serde_json::to_vec(&guard.counted).unwrap(),
            std::fs::read(&guard.file).unwrap()
        );
    }
}
