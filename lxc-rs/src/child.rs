//! A command that runs inside a container while the caller goes on.

use std::ffi::OsString;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::process::ExitStatus;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::attach::{AttachCommand, exit};
use crate::call::Call;
use crate::command_cgroup::CommandCgroup;
use crate::container::Container;
use crate::ended::{Ended, broken, ended};
use crate::error::{Error, ErrorKind, Result};
use crate::os::is_readable_within;
use crate::path::{ContainerName, LxcPath};
use crate::runner::{Helper, Next};
use crate::trace;
use crate::wire::{Attach, Event, KILL, Verb};

/// The caller's ends of a command's standard streams. Dropping `stdin` ends its input.
#[derive(Debug)]
pub struct Pipes<W = PipeWriter, R = PipeReader> {
    /// Its standard input.
    pub stdin: W,
    /// Its standard output.
    pub stdout: R,
    /// Its standard error.
    pub stderr: R,
}

impl Container {
    /// Starts a command inside the container with the caller's descriptors as
    /// standard input, output and error, and does not wait for its end. The
    /// command's own input ([`AttachCommand::stdin`]) is not used.
    ///
    /// A file keeps its owner and mode, but a privileged container can reopen it
    /// through `/proc` and change it. Pass pipes to a container that you do not trust.
    ///
    /// Blocks until the command is about to be executed. If it cannot be
    /// executed, [`AttachChild::wait`] returns the error.
    ///
    /// # Errors
    ///
    /// As [`Container::attach_run`]; [`ErrorKind::Timeout`] if it was not
    /// started by the deadline; it will not be started later.
    #[doc(alias = "lxc_attach_run_command")]
    pub fn attach_spawn(
        &self,
        command: &AttachCommand,
        stdio: [OwnedFd; 3],
        deadline: Duration,
    ) -> Result<AttachChild> {
        // The caller decides how long it may run.
        let mut command = command.clone();
        command.attach.has_handle = true;
        let mut call = self.attach_call(&command, Duration::MAX)?;
        call.dropped = None;
        let mut helper = call.begin(Some(stdio))?;
        call.deadline = deadline;
        helper.until(Instant::now().checked_add(deadline));
        let attached = helper
            .pidfd()
            .and_then(|pidfd| Ok((pidfd, helper.next(&[])?)));
        match attached {
            Ok((helper_pidfd, Next::Event(Event::Attached { pid, cgroup }))) => {
                helper.until(None);
                call.trace(None);
                Ok(AttachChild(Arc::new(Shared {
                    lxcpath: self.lxcpath().clone(),
                    container: self.name().clone(),
                    attach: command.attach.clone(),
                    pid: pid.cast_unsigned(),
                    cgroup: cgroup.map(|dir| CommandCgroup::at(OsString::from_vec(dir).into())),
                    helper_pidfd,
                    progress: Mutex::new((Some(helper), None)),
                })))
            }
            Ok((_, last)) => {
                exit(&call, &command.attach, ended(&call, helper, last))?.done()?;
                let error = call.error(ErrorKind::Helper, "it ended before it was started");
                Err(error.after_change())
            }
            Err(error) => Err(broken(&call, helper, error)),
        }
    }

    /// Like [`Container::attach_spawn`], with a new pipe for each standard stream.
    ///
    /// # Errors
    ///
    /// As [`Container::attach_spawn`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{AttachCommand, Container, LxcPath};
    /// use std::time::Duration;
    ///
    /// let db = Container::open(&LxcPath::new("/srv/store1/containers")?, "db")?;
    /// let (child, mut pipes) = db.attach_piped(&AttachCommand::new("pg_dumpall"), Duration::from_secs(30))?;
    /// std::io::copy(&mut pipes.stdout, &mut std::io::stdout())?;
    /// println!("{:?}", child.wait(Duration::from_secs(30))?);
    /// # Ok::<(), std::io::Error>(())
    /// ```
    pub fn attach_piped(
        &self,
        command: &AttachCommand,
        deadline: Duration,
    ) -> Result<(AttachChild, Pipes)> {
        let (pipes, stdio) = self.pipes()?;
        Ok((self.attach_spawn(command, stdio, deadline)?, pipes))
    }

    /// The caller's ends, and the command's.
    pub(crate) fn pipes(&self) -> Result<(Pipes, [OwnedFd; 3])> {
        let pipe = || io::pipe().map_err(|error| self.io("attach", "no pipe", error));
        let ((input, stdin), (stdout, output), (stderr, errors)) = (pipe()?, pipe()?, pipe()?);
        let pipes = Pipes {
            stdin,
            stdout,
            stderr,
        };
        Ok((pipes, [input.into(), output.into(), errors.into()]))
    }
}

/// A command that runs inside a container. Its clones can wait for it and signal it from any thread or task.
///
/// When the last one is dropped, the command continues; it ends with the container.
#[derive(Clone)]
#[must_use = "dropping this leaves the command running"]
pub struct AttachChild(Arc<Shared>);

struct Shared {
    lxcpath: LxcPath,
    container: ContainerName,
    attach: Attach,
    pid: u32,
    cgroup: Option<CommandCgroup>,
    /// The helper ends with the command. Waiting for that needs no lock.
    helper_pidfd: OwnedFd,
    /// The helper, until it is known how it has ended.
    progress: Mutex<(Option<Helper>, Option<Ended>)>,
}

impl AttachChild {
    /// The process id, as this process sees it.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.0.pid
    }

    /// Sends a signal to the command; SIGKILL is [`AttachChild::kill`]. A later process with the same number never gets it.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotRunning`] if the command has ended.
    pub fn signal(&self, number: u8) -> Result<()> {
        let sent = self
            .progress()
            .0
            .as_mut()
            .and_then(|helper| helper.signal(number).ok());
        // The helper ends with the first process, and the cgroup with the last.
        let cgroup = self.0.cgroup.as_ref().filter(|_| number == KILL);
        let killed = cgroup.is_some_and(CommandCgroup::kill).then_some(());
        let sent = sent.or(killed).ok_or_else(|| {
            self.call("signal")
                .error(ErrorKind::NotRunning, "the command has ended")
        });
        trace::change("signal", self.0.container.as_str(), trace::failure(&sent));
        sent
    }

    /// Kills the command and all processes that it has started, as the deadline of [`Container::attach_run`] does.
    /// That also works after its first process has ended. Its pipes still have the output so far.
    ///
    /// # Errors
    ///
    /// As [`AttachChild::signal`].
    pub fn kill(&self) -> Result<()> {
        self.signal(KILL)
    }

    /// Waits until the command has ended. At the deadline it continues, and
    /// this can be called again. Zero means no waiting.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ExecFailed`] with the errno if it could not be executed,
    /// [`ErrorKind::Helper`].
    pub fn wait(&self, deadline: Duration) -> Result<Option<ExitStatus>> {
        is_readable_within(self.as_fd(), deadline)
            .then(|| self.status())
            .transpose()
    }

    /// Its helper must have ended.
    pub(crate) fn status(&self) -> Result<ExitStatus> {
        let (call, mut progress) = (self.call("attach"), self.progress());
        if let Some(mut helper) = progress.0.take() {
            let last = helper
                .next(&[])
                .unwrap_or_else(|error| Next::Died(error.to_string()));
            progress.1 = Some(ended(&call, helper, last));
        }
        let ended = progress.1.clone().unwrap_or(Ended::TimedOut(Vec::new()));
        exit(&call, &self.0.attach, ended)?.done()
    }

    #[cfg_attr(
        not(feature = "tokio"),
        allow(dead_code, reason = "for the async wait")
    )]
    pub(crate) fn io(&self, detail: &str, error: io::Error) -> Error {
        self.call("attach").error(ErrorKind::Io, detail).os(error)
    }

    fn call(&self, name: &'static str) -> Call<'_> {
        Call::new(
            name,
            &self.0.lxcpath,
            &self.0.container,
            Verb::Check,
            Duration::MAX,
        )
    }

    fn progress(&self) -> MutexGuard<'_, (Option<Helper>, Option<Ended>)> {
        (self.0.progress.lock()).unwrap_or_else(PoisonError::into_inner)
    }
}

/// It is readable once the command has ended.
impl AsFd for AttachChild {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.helper_pidfd.as_fd()
    }
}

impl std::fmt::Debug for AttachChild {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AttachChild")
            .field("container", &self.0.container)
            .field("pid", &self.0.pid)
            .finish_non_exhaustive()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let progress = self
            .progress
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(helper) = progress.0.take() {
            helper.detach();
        }
        if let Some(cgroup) = &self.cgroup {
            cgroup.dissolve(false);
        }
    }
}
