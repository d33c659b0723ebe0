//! Runs the command of a remote target, and kills it when it stalls.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::process::{Child, Command, Output, Stdio};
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
    pub(crate) fn open(
        mut command: Command,
        deadline: Duration,
    ) -> io::Result<(Self, PendingOutput)> {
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
        let output = PendingOutput {
            stdout: in_background(|| bounded_read::read_from(stdout, Limit::OUTPUT))?,
            stderr: in_background(|| bounded_read::drain(stderr, Limit::OUTPUT))?,
        };
        Ok((connection, output))
    }

    /// Closes the input and waits for the command. Fails with `TimedOut` if it has stalled.
    pub(crate) fn finish(mut self, output: &PendingOutput) -> io::Result<Output> {
        drop(self.child.stdin.take());
        let exits = || Process::open(self.child.id())?.wait(self.deadline);
        if self.stalled || !exits().map_err(io::Error::other)? {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(Output {
            status: self.child.wait()?,
            stdout: output
                .stdout
                .recv_timeout(self.deadline)
                .map_err(|_| io::ErrorKind::TimedOut)??,
            stderr: output.stderr.recv_timeout(STDERR_GRACE).unwrap_or_default(),
        })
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

fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Receiver<T>> {
    let (sender, result) = channel();
    thread::Builder::new().spawn(move || drop(sender.send(work())))?;
    Ok(result)
}
