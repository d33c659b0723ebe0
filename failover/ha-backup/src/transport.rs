//! Runs the command of a remote target, and kills it when it stalls.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::process::{Child, ChildStdout, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use bounded_read::Limit;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use node_ops::process::Process;

/// How long a process that the command left behind, such as an ssh master, may keep stderr open.
const STDERR_GRACE: Duration = Duration::from_secs(10);
const KILL_GRACE: Duration = Duration::from_secs(5);

/// A running command, with its standard input as a writer. Dropping it kills the command.
///
/// It stays in the caller's session, so that ssh can prompt on the terminal.
pub(crate) struct Connection {
    child: Child,
    deadline: Duration,
    stalled: bool,
}

/// The output of a [`Connection`], which is read in the background so that the command cannot block.
pub(crate) struct PendingOutput {
    stdout: Receiver<io::Result<Vec<u8>>>,
    stderr: Receiver<Vec<u8>>,
}

impl Connection {
    pub(crate) fn open(command: Command, deadline: Duration) -> io::Result<(Self, PendingOutput)> {
        let (connection, stdout, stderr) = Self::spawn(command, deadline)?;
        let stdout = in_background(|| bounded_read::read_from(stdout, Limit::OUTPUT))?;
        Ok((connection, PendingOutput { stdout, stderr }))
    }

    fn spawn(
        mut command: Command,
        deadline: Duration,
    ) -> io::Result<(Self, ChildStdout, Receiver<Vec<u8>>)> {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut connection = Self {
            child: command.spawn()?,
            deadline,
            stalled: false,
        };
        let child = &mut connection.child;
        fcntl(
            child.stdin.as_ref().expect("piped"),
            FcntlArg::F_SETFL(OFlag::O_NONBLOCK),
        )?;
        let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("piped");
        let stderr = in_background(|| bounded_read::drain(stderr, Limit::OUTPUT))?;
        Ok((connection, stdout, stderr))
    }

    /// Closes the input and waits for the command. Fails with `TimedOut` if it has stalled.
    pub(crate) fn finish(mut self, output: &PendingOutput) -> io::Result<Output> {
        Ok(Output {
            status: self.close(self.deadline)?,
            stdout: output
                .stdout
                .recv_timeout(self.deadline)
                .map_err(|_| io::ErrorKind::TimedOut)??,
            stderr: output.stderr.recv_timeout(STDERR_GRACE).unwrap_or_default(),
        })
    }

    fn close(&mut self, patience: Duration) -> io::Result<ExitStatus> {
        drop(self.child.stdin.take());
        if !self.stalled
            && let Some(status) = self.child.try_wait()?
        {
            return Ok(status);
        }
        let exits = || Process::open(self.child.id())?.wait(patience);
        if self.stalled || !exits().map_err(io::Error::other)? {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.child.wait()
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let stdin = self.child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        let timeout = PollTimeout::try_from(self.deadline).unwrap_or(PollTimeout::MAX);
        while !self.stalled {
            match stdin.write(bytes) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                written => return written,
            }
            self.stalled = poll(
                &mut [PollFd::new(stdin.as_fd(), PollFlags::POLLOUT)],
                timeout,
            )? == 0;
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // A process that hangs in the kernel survives the signal, and must not hold up the caller.
        if matches!(self.child.try_wait(), Ok(None)) && self.child.kill().is_ok() {
            let _ = Process::open(self.child.id()).and_then(|process| process.wait(KILL_GRACE));
            let _ = self.child.try_wait();
        }
    }
}

/// A running command that answers requests. Dropping it lets the command clean up, and then kills it.
pub(crate) struct Dialogue {
    connection: Connection,
    stdout: Option<ChildStdout>,
    stderr: Receiver<Vec<u8>>,
    /// How much longer than the deadline a read may take.
    pub(crate) allowance: Duration,
    /// The command has closed its input or output.
    hung_up: bool,
}

impl Dialogue {
    pub(crate) fn open(command: Command, deadline: Duration) -> io::Result<Self> {
        let (connection, stdout, stderr) = Connection::spawn(command, deadline)?;
        Ok(Self {
            connection,
            stdout: Some(stdout),
            stderr,
            allowance: Duration::ZERO,
            hung_up: false,
        })
    }

    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.connection.child.try_wait(), Ok(None))
    }

    /// The exit status and error output of a command that has hung up, or `TimedOut` if it has stalled.
    pub(crate) fn failure(mut self) -> Option<io::Result<(ExitStatus, Vec<u8>)>> {
        (self.hung_up || self.connection.stalled).then(|| {
            let status = self.connection.close(self.connection.deadline)?;
            let message = self.stderr.recv_timeout(STDERR_GRACE);
            Ok((status, message.unwrap_or_default()))
        })
    }
}

impl Read for Dialogue {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let stdout = self.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        let deadline = self.connection.deadline.saturating_add(self.allowance);
        let timeout = PollTimeout::try_from(deadline).unwrap_or(PollTimeout::MAX);
        if self.connection.stalled
            || poll(
                &mut [PollFd::new(stdout.as_fd(), PollFlags::POLLIN)],
                timeout,
            )? == 0
        {
            self.connection.stalled = true;
            return Err(io::ErrorKind::TimedOut.into());
        }
        let count = stdout.read(buffer)?;
        self.hung_up |= count == 0 && !buffer.is_empty();
        Ok(count)
    }
}

impl Write for Dialogue {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.connection.write(bytes);
        written.inspect_err(|e| self.hung_up |= e.kind() == io::ErrorKind::BrokenPipe)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Dialogue {
    fn drop(&mut self) {
        // A command that is still sending must not block.
        drop(self.stdout.take());
        let _ = self.connection.close(KILL_GRACE);
    }
}

fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Receiver<T>> {
    let (sender, result) = channel();
    thread::Builder::new().spawn(move || {
        // The caller decides when they may end the process.
        let _ = crate::freeze::block_signals();
        drop(sender.send(work()));
    })?;
    Ok(result)
}
