//! Proves that backups can be restored and started.

use std::path::Path;
use std::time::{Duration, Instant};

use ha_container::{Usage, parent_cgroup};
use lxc_rs::{AttachCommand, Container, ContainerName, LxcPath, StartOptions};
use node_ops::shown;

use crate::error::{Error, Result, ensure};
use crate::event::Observer;
use crate::freeze::block_signals;
use crate::note::RestoreNote;
use crate::repository::Repository;
use crate::restore::{Purpose, RestoreReport, RestoreSource, prepare_lxcpath, temporary_name};
use crate::staging::StagingDir;

/// Options of [`Repository::test_restore`].
#[derive(Clone, Debug)]
#[must_use]
pub struct TestOptions {
    snapshot: Option<String>,
    command: String,
    timeout: Duration,
}

impl Default for TestOptions {
    fn default() -> Self {
        Self {
            snapshot: None,
            command: "true".to_owned(),
            timeout: Duration::from_secs(60),
        }
    }
}

impl TestOptions {
    /// Tests this snapshot instead of the newest.
    pub fn snapshot(mut self, name: impl Into<String>) -> Self {
        self.snapshot = Some(name.into());
        self
    }

    /// Sets the shell command that must succeed in the container. The default is `true`.
    pub fn command(mut self, command: impl Into<String>) -> Self {
        self.command = command.into();
        self
    }

    /// Limits the start, the command and the stop, each separately. The default is 60 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

/// The result of [`Repository::test_restore`].
#[derive(Debug, Default)]
#[non_exhaustive]
#[must_use = "check `failures`"]
pub struct TestReport {
    /// The tests that passed.
    pub passed: Vec<PassedTest>,
    /// The tests that failed.
    pub failures: Vec<Error>,
}

/// A successful restore test of one container.
#[derive(Debug)]
#[non_exhaustive]
pub struct PassedTest {
    /// The restore of the temporary container.
    pub restore: RestoreReport,
    /// The command that succeeded.
    pub command: String,
    /// The duration of the restore alone.
    pub restore_time: Duration,
    /// The duration of the whole test.
    pub total_time: Duration,
    /// Why the test could not be recorded for [`Repository::status`], as on read-only media.
    pub record_error: Option<Error>,
}

impl Repository {
    /// Restores each container temporarily in `lxcpath`, starts it, runs a command and deletes it.
    ///
    /// The temporary container runs in a user namespace, has no network, and can write to nothing of the host: it mounts no host data, and no
    /// hook runs on the host. SIGINT, SIGTERM and SIGHUP are blocked in this thread while it exists.
    ///
    /// # Errors
    ///
    /// As for [`restore`](Self::restore); `Damaged` if the newest snapshot is, `Lxc` if the
    /// container does not start, and `TestFailed` if the command fails.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_backup::{Repository, TestOptions};
    ///
    /// let backups = Repository::new("/var/backups/store1").select(["web"]);
    /// let options = TestOptions::default().command("test -s /var/www/index.html");
    /// let report = backups.test_restore("/srv/store1/containers", &options, &mut ())?;
    /// assert!(report.failures.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn test_restore(
        &self,
        lxcpath: impl AsRef<Path>,
        options: &TestOptions,
        observer: &mut dyn Observer,
    ) -> Result<TestReport> {
        self.test_copies(None, lxcpath.as_ref(), options, observer)
    }

    /// A backup that does not fit into `lxcpath` is tested with its snapshot in the `sender`'s repository.
    pub(crate) fn test_copies(
        &self,
        sender: Option<&Self>,
        lxcpath: &Path,
        options: &TestOptions,
        observer: &mut dyn Observer,
    ) -> Result<TestReport> {
        let containers = self.selected()?;
        ensure!(
            !containers.is_empty(),
            NoSnapshot,
            "no snapshots in {}",
            self.place()
        );
        let lxcpath = prepare_lxcpath(lxcpath, observer)?;
        let mut report = TestReport::default();
        for container in &containers {
            match self.test_container(sender, container, &lxcpath, options, observer) {
                Ok(passed) => report.passed.push(passed),
                Err(error) => report.failures.push(error.context(shown(container))),
            }
            if report.failures.last().is_some_and(Error::is_stall) {
                break;
            }
        }
        if report.passed.is_empty() {
            Error::combine(&mut report.failures)?;
        }
        Ok(report)
    }

    fn test_container(
        &self,
        sender: Option<&Self>,
        container: &str,
        lxcpath: &LxcPath,
        options: &TestOptions,
        observer: &mut dyn Observer,
    ) -> Result<PassedTest> {
        let started = Instant::now();
        let name = temporary_name(container, "restore-test")?;
        let source = RestoreSource::new(container, options.snapshot.as_deref());
        let point = self.point(source, Purpose::Test)?;
        let (staging, restore) = match point.stage(lxcpath, &name, Purpose::Test, observer) {
            Err(error) if error.is_lack_of_space() => {
                let source = RestoreSource::new(container, Some(&point.name));
                let near = sender.and_then(|it| it.point(source, Purpose::Test).ok());
                let near = near.filter(|it| it.entry.state.origin() == point.entry.state.origin());
                let (staging, mut restore) =
                    near.ok_or(error)?
                        .stage(lxcpath, &name, Purpose::Test, observer)?;
                restore.notes.push(RestoreNote::NotDownloaded);
                (staging, restore)
            }
            staged => staged?,
        };
        let restore_time = started.elapsed();
        // A signal would leave the copy running.
        let mask = block_signals();
        let tested = start_and_run(&staging, &name, &options.command, options.timeout);
        // Always clean up, but report the test's error first.
        let tested = tested.and(staging.remove());
        let _ = mask.map(|mask| mask.thread_set_mask());
        tested?;
        let total_time = started.elapsed();
        let recorded = self.record_test(container, &restore.snapshot);
        Ok(PassedTest {
            restore,
            command: options.command.clone(),
            restore_time,
            total_time,
            record_error: recorded.err(),
        })
    }
}

/// A container must not be able to forge or flood log lines.
fn one_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    shown(&*bounded_read::excerpt(text.trim())).to_string()
}

fn start_and_run(
    staging: &StagingDir,
    name: &ContainerName,
    command: &str,
    timeout: Duration,
) -> Result<()> {
    let lxcpath = LxcPath::new(staging.lxcpath())?;
    let container = Container::open(&lxcpath, name.as_str())?;
    // The same options with which the original starts.
    let options = StartOptions::new().ignored_rootfs_options();
    let options = parent_cgroup::join(&Usage::read(&container.dir())?, options);
    let tested = (|| -> Result<()> {
        container.start(&options, timeout)?.done()?;
        let output = container
            .attach_run(&AttachCommand::shell(command), timeout)?
            .done()?;
        ensure!(
            output.status.success(),
            TestFailed,
            "the command failed in the restored container: {}; its output: {}",
            output.status,
            one_line(&output.stderr)
        );
        Ok(())
    })();
    let stopped = container.stop(timeout).and_then(|outcome| outcome.done());
    tested?;
    Ok(stopped?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::restore::HOST_NAME_MAX;

    #[test]
    fn temporary_name_of_a_restore_test_never_exceeds_the_host_name_limit() {
        let name_of = |it: &str| temporary_name(it, "restore-test").unwrap().to_string();
        assert_eq!(
            name_of("web"),
            format!("web-restore-test-{}", std::process::id())
        );
        for letter in ["a", "ä", "語"] {
            for length in 1..=ContainerName::MAX / letter.len() {
                let name = name_of(&letter.repeat(length));
                assert!(name.len() <= HOST_NAME_MAX && name.starts_with(letter));
            }
        }
    }

    #[test]
    fn container_output_is_cut_to_one_short_line_without_control_characters() {
        let line = one_line(&b"a\nweb: passed\r\x1b[2K\xff".repeat(10_000));
        assert!(
            !line.contains(char::is_control) && line.len() < 4000,
            "{line}"
        );
    }
}
