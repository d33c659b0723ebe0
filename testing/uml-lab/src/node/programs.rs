//! Runs programs in a node, and tests of the current test program.

use std::os::unix::ffi::OsStrExt;

use super::handle::Node;
use super::machine::PATH;
use crate::cache::host_error;
use crate::command::{Child, Command, Input};
use crate::error::{ErrorKind, Result};
use crate::output::Output;
use crate::protocol::{LINE_INPUT, Spawn, Stdin};

/// The lab's program in a node.
pub(super) const AGENT: &str = "/run/lab/agent";

impl Node {
    /// Runs a program to its end and returns its output.
    ///
    /// It is not an error if the program fails: check [`Output::status`], or
    /// use [`Node::run_ok`]. Many programs can run at once, from any number of
    /// threads.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Spawn`] if it cannot be started (with errno),
    /// [`ErrorKind::Deadline`] if it takes too long (its process group is
    /// killed, and [`Error::output`](crate::Error::output) has its output),
    /// [`ErrorKind::NodeDown`] if the node is down or lost meanwhile.
    pub fn run(&self, command: impl Into<Command>) -> Result<Output> {
        let command = command.into();
        let deadline = command.deadline;
        let child = self.spawn(command)?;
        child.wait(deadline).map_err(|error| self.explain(error))
    }

    /// Runs a program that is expected to succeed.
    ///
    /// # Errors
    ///
    /// As [`Node::run`], and [`ErrorKind::Failed`], with its output, if it
    /// ends with anything but exit code 0.
    pub fn run_ok(&self, command: impl Into<Command>) -> Result<Output> {
        let command = command.into();
        let name = command.name();
        let output = self.run(command)?;
        if output.status.success() {
            return Ok(output);
        }
        Err(self
            .error(ErrorKind::Failed, format!("run {name}"))
            .detail(output.status.to_string())
            .with_output(output))
    }

    /// Starts a program and returns while it is running. The command's deadline
    /// is not used.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Spawn`] if it cannot be started (with errno),
    /// [`ErrorKind::NodeDown`] if the node is down or lost meanwhile.
    pub fn spawn(&self, command: impl Into<Command>) -> Result<Child> {
        let command = command.into();
        let name = command.name();
        let link = self.link(&format!("run {name}"))?;
        let (stdin, now) = match command.stdin {
            Input::Null => (Stdin::Null, None),
            Input::Piped => (Stdin::Pipe, None),
            Input::Bytes(bytes) if bytes.len() <= LINE_INPUT => (Stdin::Pipe, Some(bytes)),
            Input::Bytes(bytes) => (Stdin::File(link.share.put(&bytes)?), None),
        };
        let mut env = vec![
            (b"PATH".to_vec(), PATH.as_bytes().to_vec()),
            (b"HOME".to_vec(), b"/root".to_vec()),
            (b"LANG".to_vec(), b"C.UTF-8".to_vec()),
            (b"TERM".to_vec(), b"dumb".to_vec()),
            (b"UML_LAB_NODE".to_vec(), self.name().as_bytes().to_vec()),
        ];
        let added = command.env.iter();
        env.extend(added.map(|(k, v)| (k.as_bytes().to_vec(), v.as_bytes().to_vec())));
        let spawn = Spawn {
            argv: command
                .argv
                .iter()
                .map(|arg| arg.as_bytes().to_vec())
                .collect(),
            env,
            cwd: command.cwd.as_bytes().to_vec(),
            stdin,
        };
        if spawn.argv.iter().map(Vec::len).sum::<usize>() > 128 * 1024 {
            return Err(self.error(
                ErrorKind::Invalid,
                format!("run {name}: arguments too long"),
            ));
        }
        let running = link
            .spawn(spawn, name)
            .map_err(|error| self.explain(error))?;
        let child = Child { running };
        if let Some(bytes) = now {
            child.write_stdin(&bytes)?;
            child.close_stdin()?;
        }
        Ok(child)
    }

    /// Runs the lab's program in the node, whose exit code is an errno.
    pub(super) fn agent(&self, step: &str, command: Command) -> Result<Vec<u8>> {
        let output = self.run(command)?;
        match output.status.code() {
            Some(0) => Ok(output.stdout),
            code => {
                let error = self.error(ErrorKind::Failed, step);
                Err(match code {
                    Some(errno @ 1..128) => error.os(std::io::Error::from_raw_os_error(errno)),
                    _ => error.detail(output.stderr_text()),
                })
            }
        }
    }

    /// Loads a kernel module with modprobe, with parameters like
    /// `"usermode_helper=/bin/true"`. It is not an error if it is already
    /// loaded.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Failed`] with the output of modprobe, and the errors of
    /// [`Node::run`].
    pub fn load_module<S: AsRef<std::ffi::OsStr>>(
        &self,
        name: &str,
        parameters: impl IntoIterator<Item = S>,
    ) -> Result<()> {
        self.run_ok(Command::new("/sbin/modprobe").arg(name).args(parameters))
            .map(drop)
    }

    /// Runs one test of the current test program inside the node.
    ///
    /// The node sees the host's files, so the executable exists there. The
    /// inner test is an ordinary `#[test]`, marked `#[ignore]` so that it does
    /// not run on the host. The variable `UML_LAB_NODE` contains its node's
    /// name.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Failed`], with its output, if it fails or if there is no
    /// test of this name, and the errors of [`Node::run`].
    pub fn run_test(&self, name: &str) -> Result<()> {
        self.run_test_with(name, |command| command)
    }

    /// Like [`Node::run_test`], with changes to environment, input or deadline.
    ///
    /// # Errors
    ///
    /// As [`Node::run_test`].
    pub fn run_test_with(&self, name: &str, change: impl FnOnce(Command) -> Command) -> Result<()> {
        let program =
            std::env::current_exe().map_err(|error| host_error("find this test", error))?;
        let mut command = Command::new(&program).args([
            "--exact",
            name,
            "--include-ignored",
            "--nocapture",
            "--test-threads=1",
        ]);
        if let Ok(dir) = std::env::current_dir() {
            command = command.current_dir(dir);
        }
        let output = self.run(change(command))?;
        let error = || self.error(ErrorKind::Failed, format!("test {name}"));
        if !output.status.success() {
            return Err(error()
                .detail(output.status.to_string())
                .with_output(output));
        }
        // For the test harness, a name without a match is a success.
        if !output.stdout_text().contains("running 1 test") {
            return Err(error()
                .detail("this test program has no such test")
                .with_output(output));
        }
        Ok(())
    }
}
