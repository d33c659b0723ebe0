//! A container whose monitor is a child of this program.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use bounded_read::Limit;

use crate::client::Client;
use crate::container::{Container, StartOptions};
use crate::ended::{Ended, broken, ended, wrong_answer};
use crate::error::{Error, ErrorKind, Result};
use crate::runner::{GRACE, Helper, Next};
use crate::state::{Outcome, State};
use crate::wire::{Reply, Verb};

/// How often the state is read while a container starts.
const POLL: Duration = Duration::from_millis(20);

impl Container {
    /// Starts the container with a monitor that is a child process of this
    /// program, and waits until init runs (or has run).
    ///
    /// liblxc's own start in the foreground turns the calling program into the
    /// monitor, and refuses if it has threads. Unlike [`Container::start`],
    /// this gives the exit status of init ([`Foreground::wait`]). Input is
    /// empty and output goes to the console, see [`Container::console_log`].
    ///
    /// # Errors
    ///
    /// As [`Container::start`]. If the start takes longer than the deadline,
    /// the result is [`ErrorKind::Timeout`], and the start continues.
    pub fn start_foreground<'a>(
        &'a self,
        options: &StartOptions,
        deadline: Duration,
    ) -> Result<Foreground<'a>> {
        self.check_start("start_foreground", options)?;
        let lock = self.lock_start("start_foreground", deadline)?;
        let deadline = lock.left;
        let verb = Verb::Foreground {
            launch: options.launch(),
        };
        // The helper runs as long as the container.
        let mut call = self.call("start_foreground", verb, Duration::MAX);
        call.edits.extend(options.edits().iter().cloned());
        let mut helper = call.begin(None)?;
        call.deadline = deadline;
        let begun = Instant::now();
        loop {
            helper.until(Some(Instant::now() + POLL));
            match helper.next(&[]) {
                Ok(Next::TimedOut) => {}
                Ok(last) => return self.ended(&call, ended(&call, helper, last)),
                Err(error) => return Err(broken(&call, helper, error)),
            }
            // If another process has started it, the helper reports that.
            let monitor = helper.pid();
            let is_up = move |client: &Client| {
                Ok(client.init_pid()?.and_then(parent) == Some(monitor) && client.state()?.is_up())
            };
            let left = deadline.saturating_sub(begun.elapsed()).max(GRACE);
            let is_up = self.client(call.name).within("state", left, is_up);
            let is_up = is_up.inspect_err(|error| call.trace(Some(error.kind())));
            if is_up.map_err(Error::after_change)? == Some(true) {
                call.trace(None);
                helper.until(None);
                return Ok(Foreground {
                    container: self,
                    helper: Some(helper),
                    status: None,
                });
            }
            if begun.elapsed() >= deadline {
                helper.detach();
                let detail = format!("it does not run after {deadline:?}");
                call.trace(Some(ErrorKind::Timeout));
                return Err(call.error(ErrorKind::Timeout, detail).after_change());
            }
        }
    }

    /// For a start that failed, or a container that has already ended.
    fn ended(&self, call: &crate::call::Call<'_>, ended: Ended) -> Result<Foreground<'_>> {
        let error = match ended {
            Ended::Reply(Reply::Exited { status }, _) => {
                return Ok(Foreground {
                    container: self,
                    helper: None,
                    status: Some(ExitStatus::from_raw(status)),
                });
            }
            ended => match self.outcome::<State>(call, ended).and_then(Outcome::done) {
                Err(error) => error,
                Ok(_) => wrong_answer(call),
            },
        };
        Err(self.explain(error))
    }
}

fn parent(pid: u32) -> Option<u32> {
    let status = bounded_read::read_to_string(format!("/proc/{pid}/status"), Limit::KERNEL).ok()?;
    let mut lines = status.lines();
    let parent = lines.find_map(|line| line.strip_prefix("PPid:"))?;
    parent.trim().parse().ok()
}

/// A running container whose monitor is a child process of this program.
///
/// When it is dropped, the container continues; the child process is collected
/// when it ends.
#[must_use = "dropping this leaves the container running"]
pub struct Foreground<'a> {
    container: &'a Container,
    /// `None` once the status is known.
    helper: Option<Helper>,
    status: Option<ExitStatus>,
}

impl Foreground<'_> {
    /// Waits until the container has ended and returns the exit status of its
    /// init; `None` if it still runs at the deadline. Zero means no waiting.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Helper`] if the monitor was killed, which also ends the
    /// container.
    pub fn wait(&mut self, deadline: Duration) -> Result<Option<ExitStatus>> {
        let Some(mut helper) = self.helper.take() else {
            return Ok(self.status);
        };
        let call = self
            .container
            .call("start_foreground", Verb::Check, deadline);
        let now = Instant::now();
        helper.until(now.checked_add(deadline.max(Duration::from_millis(1))));
        let last = match helper.next(&[]) {
            Ok(Next::TimedOut) => {
                helper.until(None);
                self.helper = Some(helper);
                return Ok(None);
            }
            Ok(last) => ended(&call, helper, last),
            Err(error) => return Err(broken(&call, helper, error)),
        };
        match last {
            Ended::Reply(Reply::Exited { status }, _) => {
                self.status = Some(ExitStatus::from_raw(status));
                Ok(self.status)
            }
            last => self
                .container
                .outcome::<State>(&call, last)?
                .done()
                .map(|_| None),
        }
    }
}

impl std::fmt::Debug for Foreground<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Foreground")
            .field("container", self.container.name())
            .field("status", &self.status)
            .finish_non_exhaustive()
    }
}

impl Drop for Foreground<'_> {
    fn drop(&mut self) {
        if let Some(helper) = self.helper.take() {
            helper.detach();
        }
    }
}
